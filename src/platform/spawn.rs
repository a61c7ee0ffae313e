//! Injectable task spawning: Tokio in production, and a deterministic scope in the simulator.

use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

pub trait Spawn: Send + Sync + 'static {
    /// Spawns a task. `name` is a debugging label and need not be unique.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Task;

    /// Runs blocking work, such as disk I/O, on a separate thread. The simulator runs it inline, because thread
    /// scheduling is nondeterministic. Resolves to `false` if the work did not complete.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, bool> {
        let running = tokio::task::spawn_blocking(work);
        Box::pin(async move { running.await.is_ok() })
    }
}

/// Handle to a spawned task. Dropping it detaches the task.
#[derive(Debug)]
pub struct Task(JoinHandle<()>);

impl Task {
    pub fn abort(&self) {
        self.0.abort();
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits for the task to end. Returns `false` if it was aborted or panicked.
    pub async fn join(self) -> bool {
        self.0.await.is_ok()
    }
}

impl From<JoinHandle<()>> for Task {
    fn from(handle: JoinHandle<()>) -> Self {
        Self(handle)
    }
}

/// Spawns tasks on the caller's Tokio runtime.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) -> Task {
        tokio::spawn(task).into()
    }
}

/// Spawns tasks on threads of their own, so that they cannot delay the caller's runtime.
#[derive(Debug)]
pub struct ThreadPool {
    handle: Handle,
    /// `None` only while the pool is dropped.
    runtime: Option<Runtime>,
}

impl ThreadPool {
    pub fn new(name: &str, threads: usize) -> std::io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name(name)
            .enable_all()
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Calls `work` as if on this pool, so that the pool gets the sockets and the tasks that it creates.
    pub fn within<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.handle.enter();
        work()
    }

    /// Works like [`Self::within`], for a future.
    pub async fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|context| self.within(|| future.as_mut().poll(context))).await
    }
}

impl Spawn for ThreadPool {
    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) -> Task {
        self.handle.spawn(task).into()
    }
}

impl Drop for ThreadPool {
    /// Does not wait for the threads, because a task may drop the pool.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Returns the number of cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn join_returns_false_for_an_aborted_task() {
        let spawn = TokioSpawn;
        let stuck = spawn.spawn("stuck", Box::pin(std::future::pending()));
        assert!(!stuck.is_finished());
        stuck.abort();
        assert!(!stuck.join().await);
        assert!(spawn.spawn("brief", Box::pin(async {})).join().await);
    }
}
