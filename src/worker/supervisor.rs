//! The supervisor of the worker's background tasks.
//!
//! Every task is started through the [`Supervisor`], which notices a panic or an early end. A task that works on storage
//! also records the result of each attempt in a [`TaskHealth`]. A lasting failure fails the check `tasks` of the copies
//! that depend on the task.

use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::lock;
use cryptorun_platform::spawn::{self, Spawn};
use cryptorun_platform::tls::error_chain;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// A failure is lasting once every attempt has failed for this long.
const LASTING: Duration = Duration::from_secs(20);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A task that runs until its token is cancelled.
pub type Job = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + Send>;

/// Work on storage that is repeated in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackgroundTask {
    Publishing,
    FileScan,
    FileScrub,
    TableLogScrub,
    /// The holder's work on its tables.
    Writer(WriterTask),
    StoreScrub,
    LogTrim,
    EventLogScrub,
    EventLogRetention,
    Fanout,
    Saving,
    /// The task with this name has ended, and will not run again.
    Stopped(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriterTask {
    CandleArchive,
    Compaction(&'static str),
    Correction,
    CsvCopy,
    Expiry,
    Fetch,
    ImportUpkeep,
}

/// The failures of the tasks that work at one place. Clones share them, and so do the handles from [`Self::at`].
#[derive(Clone)]
pub struct TaskHealth {
    place: Arc<str>,
    failures: Arc<Mutex<Failures>>,
}

/// By task and place.
type Failures = BTreeMap<(BackgroundTask, Arc<str>), Failure>;

struct Failure {
    since: Instant,
    attempts: u32,
    is_lasting: bool,
    cause: String,
}

/// Starts the worker's tasks.
pub struct Supervisor {
    spawn: Arc<dyn Spawn>,
    /// The health of the tasks that belong to no scope.
    pub health: TaskHealth,
}

/// Boxes a task and pairs it with its name.
pub(crate) fn job<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    run: impl FnOnce(CancellationToken) -> F + Send + 'static,
) -> (&'static str, Job) {
    (name, Box::new(|stop| Box::pin(run(stop))))
}

impl BackgroundTask {
    pub fn describe(self) -> String {
        String::from(match self {
            Self::Publishing => "publishing table versions",
            Self::FileScan => "the scan for missing files",
            Self::FileScrub => "the scrub of table files",
            Self::TableLogScrub => "the scrub of table logs",
            Self::Writer(WriterTask::CandleArchive) => "archiving candles",
            Self::Writer(WriterTask::Compaction(table)) => return format!("compaction of {table}"),
            Self::Writer(WriterTask::Correction) => "correcting a trade",
            Self::Writer(WriterTask::CsvCopy) => "writing CSV copies",
            Self::Writer(WriterTask::Expiry) => "removing expired rows",
            Self::Writer(WriterTask::Fetch) => "storing fetched history",
            Self::Writer(WriterTask::ImportUpkeep) => "updating imported rows",
            Self::StoreScrub => "the scrub of the store",
            Self::LogTrim => "trimming the batch log",
            Self::EventLogScrub => "the scrub of the event log",
            Self::EventLogRetention => "deleting old events",
            Self::Fanout => "reading events for a broker",
            Self::Saving => "saving a file",
            Self::Stopped(name) => return format!("the task `{name}`"),
        })
    }
}

impl TaskHealth {
    pub fn new(place: impl Display) -> Self {
        Self { place: place.to_string().into(), failures: Arc::default() }
    }

    /// Returns a handle for the tasks at another path or address.
    #[must_use]
    pub fn at(&self, place: impl Display) -> Self {
        Self { place: place.to_string().into(), failures: Arc::clone(&self.failures) }
    }

    /// Records the result of an attempt. The caller must try again after a failure, or record that nothing is left to do.
    pub fn record<T, E: Error + 'static>(
        &self,
        task: BackgroundTask,
        result: Result<T, E>,
    ) -> Option<T> {
        match &result {
            Ok(_) => self.succeeded(task),
            Err(error) => self.failed(task, error_chain(error)),
        }
        result.ok()
    }

    pub fn succeeded(&self, task: BackgroundTask) {
        if lock(&self.failures).remove(&(task, Arc::clone(&self.place))).is_some() {
            tracing::info!(task = task.describe(), place = &*self.place, "a task works again");
        }
    }

    /// Repeats an attempt until it succeeds.
    pub async fn retry<T, E, F>(&self, task: BackgroundTask, mut attempt: impl FnMut() -> F) -> T
    where
        E: Error + 'static,
        F: Future<Output = Result<T, E>>,
    {
        loop {
            match self.record(task, attempt().await) {
                Some(value) => return value,
                None => sleep(self.retry_delay(task).unwrap_or_default()).await,
            }
        }
    }

    /// Returns how long to wait before the next attempt, if the last one has failed.
    pub fn retry_delay(&self, task: BackgroundTask) -> Option<Duration> {
        let attempts = lock(&self.failures).get(&(task, Arc::clone(&self.place)))?.attempts;
        Some(exponential_delay(RETRY_MIN, attempts - 1, RETRY_MAX))
    }

    /// Forgets the failures of the holder's tasks, when this worker stops writing.
    pub fn end_writer_tasks(&self) {
        lock(&self.failures).retain(|(task, _), _| !matches!(task, BackgroundTask::Writer(_)));
    }

    /// Describes each lasting failure, with its task, its place and its cause.
    pub fn lasting_failures(&self) -> Vec<String> {
        let failures = lock(&self.failures);
        let lasting = failures.iter().filter(|(_, it)| it.is_lasting);
        lasting
            .map(|((task, place), it)| {
                format!("{} fails at {place}: {}", task.describe(), it.cause)
            })
            .collect()
    }

    fn failed(&self, task: BackgroundTask, cause: String) {
        let (mut failures, place) = (lock(&self.failures), &*self.place);
        let failure = failures.entry((task, Arc::clone(&self.place))).or_insert_with(|| {
            tracing::warn!(task = task.describe(), place, cause, "a task has failed; retrying");
            Failure { since: Instant::now(), attempts: 0, is_lasting: false, cause: String::new() }
        });
        if !failure.is_lasting
            && (matches!(task, BackgroundTask::Stopped(_)) || failure.since.elapsed() >= LASTING)
        {
            tracing::error!(task = task.describe(), place, cause, "a task keeps failing");
            failure.is_lasting = true;
        }
        (failure.attempts, failure.cause) = (failure.attempts.saturating_add(1), cause);
    }
}

impl Supervisor {
    /// `data` names the worker's data folder.
    pub fn new(spawn: Arc<dyn Spawn>, data: impl Display) -> Arc<Self> {
        Arc::new(Self { spawn, health: TaskHealth::new(data) })
    }

    /// Starts a job that must run until `stop`.
    pub fn start(&self, (name, job): (&'static str, Job), stop: &CancellationToken) -> spawn::Task {
        let (running, stop, health) = (job(stop.clone()), stop.clone(), self.health.clone());
        let watched = running.map(move |()| {
            if !stop.is_cancelled() {
                health.failed(
                    BackgroundTask::Stopped(name),
                    "it has ended; restart the worker".to_owned(),
                );
            }
        });
        self.spawn(name, Box::pin(watched))
    }
}

impl Spawn for Supervisor {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> spawn::Task {
        let health = self.health.clone();
        let watched = AssertUnwindSafe(task).catch_unwind().map(move |ended| {
            if let Err(panic) = ended {
                let cause = "it has panicked; restart the worker, and report the panic in its log";
                health.failed(BackgroundTask::Stopped(name), cause.to_owned());
                resume_unwind(panic);
            }
        });
        self.spawn.spawn(name, Box::pin(watched))
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, bool> {
        self.spawn.blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::spawn::TokioSpawn;
    use std::io;

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_series_of_failures_is_lasting() {
        let health = TaskHealth::new("/data/queue");
        for (second, succeeds, is_lasting) in [
            (0, false, false),
            (15, true, false),
            (30, false, false),
            (45, false, false),
            (60, false, true),
            (75, true, false),
        ] {
            health.record(
                BackgroundTask::Fanout,
                if succeeds { Ok(()) } else { Err(io::Error::other("bad sector")) },
            );
            let expected = ["reading events for a broker fails at /data/queue: bad sector"];
            assert_eq!(
                health.lasting_failures(),
                expected[..usize::from(is_lasting)],
                "at {second}"
            );
            sleep(Duration::from_secs(15)).await;
        }
    }

    #[tokio::test]
    async fn panic_and_early_end_are_lasting_but_a_stop_is_no_failure() {
        let (supervisor, stop) =
            (Supervisor::new(Arc::new(TokioSpawn), "/data"), CancellationToken::new());
        let patient = supervisor.start(job("patient", CancellationToken::cancelled_owned), &stop);
        supervisor.start(job("hasty", |_| async {}), &stop).join().await;
        assert!(!supervisor.spawn("faulty", Box::pin(async { panic!("a fault") })).join().await);
        stop.cancel();
        patient.join().await;
        let failures = supervisor.health.lasting_failures();
        assert!(
            matches!(&failures[..], [a, b] if a.contains("`faulty`") && b.contains("`hasty`")),
            "{failures:?}"
        );
    }
}
