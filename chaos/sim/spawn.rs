//! Groups the tasks of a simulated process, so that they can be frozen or killed together.

use cryptorun_platform::lock;
use cryptorun_platform::segments::WriterMode;
use cryptorun_platform::spawn::{Spawn, Task, TokioSpawn};
use futures_util::future::BoxFuture;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The number of polls at one simulated instant after which a task is considered to be spinning.
const POLLS_MAX: u32 = 1_000_000;

/// The tasks of a simulated process, from its start until it ends.
#[derive(Default)]
pub(crate) struct TaskGroup {
    frozen: AtomicBool,
    /// The number of polls that the current freeze has blocked.
    blocked_polls: AtomicU64,
    /// The name of a task that is frozen on its own.
    frozen_task: Mutex<Option<&'static str>>,
    waiting: Mutex<Vec<Waker>>,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl TaskGroup {
    pub fn freeze(&self) {
        self.frozen.store(true, Ordering::Relaxed);
    }

    /// Freezes the task with this name, while the others keep running.
    pub fn freeze_one(&self, task: &'static str) {
        *lock(&self.frozen_task) = Some(task);
    }

    /// Resumes all tasks, and returns the number of polls that were blocked.
    pub fn thaw(&self) -> u64 {
        self.frozen.store(false, Ordering::Relaxed);
        *lock(&self.frozen_task) = None;
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        waiting.into_iter().for_each(Waker::wake);
        self.blocked_polls.swap(0, Ordering::Relaxed)
    }

    /// Aborts all tasks, like `kill -9`.
    pub fn abort_all(&self) {
        for task in std::mem::take(&mut *lock(&self.tasks)) {
            task.abort();
        }
    }
}

/// Spawns tasks into a [`TaskGroup`], with randomness that derives from the run's seed.
pub(crate) struct SimSpawn(pub Arc<TaskGroup>);

impl Spawn for SimSpawn {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Task {
        let gated = FreezableTask {
            name,
            task,
            group: self.0.clone(),
            last_poll_and_repeats: (Instant::now(), 0),
        };
        let handle = cryptorun_raft::runtime::spawn(gated);
        let mut tasks = lock(&self.0.tasks);
        if tasks.len() > 256 {
            tasks.retain(|task| !task.is_finished());
        }
        tasks.push(handle.abort_handle());
        drop(tasks);
        handle.into()
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, bool> {
        work();
        Box::pin(std::future::ready(true))
    }
}

struct FreezableTask {
    name: &'static str,
    task: BoxFuture<'static, ()>,
    group: Arc<TaskGroup>,
    /// The instant of the last poll, and the number of repeated polls at that instant.
    last_poll_and_repeats: (Instant, u32),
}

impl Future for FreezableTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let stuck = || *lock(&self.group.frozen_task) == Some(self.name);
        if self.group.frozen.load(Ordering::Relaxed) || stuck() {
            self.group.blocked_polls.fetch_add(1, Ordering::Relaxed);
            lock(&self.group.waiting).push(context.waker().clone());
            return Poll::Pending;
        }
        let (at, polls) = self.last_poll_and_repeats;
        let now = Instant::now();
        self.last_poll_and_repeats = (now, if at == now { polls + 1 } else { 0 });
        assert!(polls < POLLS_MAX, "{} spins, and no time passes", self.name);
        self.task.as_mut().poll(context)
    }
}

/// Returns a log writer mode that runs as a task, and whose syncs take a millisecond.
pub(crate) fn task_writer() -> WriterMode {
    let sync_delay = Arc::new(|| Duration::from_millis(1));
    WriterMode::Task { spawn: Arc::new(TokioSpawn), sync_delay }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn spinning_task_is_terminated() {
        let spins = Box::pin(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        let ends = async { SimSpawn(Arc::default()).spawn("spins", spins).join().await };
        assert!(
            !cryptorun_raft::runtime::seeded(1, ends).await,
            "a spinning task must be terminated"
        );
    }
}
