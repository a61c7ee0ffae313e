//! Starts and stops an assembled worker's tasks.

use super::{EVENT_LOG_FOLDER, Worker};
use crate::app::run::WorkerError;
use crate::ingest::feed::FeedEvent;
use crate::query::service_levels;
use crate::query::worker_state::WorkerState;
use crate::replication::{access, probe};
use crate::scope::roster;
use crate::storage::{event_log, removed_scopes, watchdog};
use crate::supervisor::job;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::clock_rate::watch_clocks;
use cryptorun_platform::Platform;
use cryptorun_platform::spawn::Task;
use cryptorun_platform::tls::error_chain;
use futures_util::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Handles to a running worker's tasks.
pub struct RunningWorker {
    client: Arc<SessionClient>,
    /// Stops the scopes and the background jobs that feed them.
    work_stop: CancellationToken,
    /// Stops the session and its support tasks, which the scopes need while they shut down.
    session_stop: CancellationToken,
    /// The tasks that run the scopes and track missing trades. They must finish before the session ends.
    work_tasks: Vec<Task>,
    renewal_task: Task,
    /// The task that saves the pinned roster, which must finish before the data folder is unlocked.
    roster_task: Task,
    failures: mpsc::Receiver<WorkerError>,
}

impl Worker {
    /// Starts all tasks. Must be called only once.
    pub fn start(&mut self) -> RunningWorker {
        let WorkerState {
            platform,
            supervisor,
            session: state,
            client,
            regions,
            hot,
            metrics,
            region,
            ..
        } = self.shared.clone();
        let (spawn, work_stop, session_stop) =
            (&platform.spawn, CancellationToken::new(), CancellationToken::new());
        let (failed, failures) = mpsc::channel(1);
        let fail = |what: &'static str, failure: BoxFuture<'static, Option<String>>| {
            let (failed, stop) = (failed.clone(), session_stop.clone());
            let watch = async move {
                if let Some(Some(why)) = stop.run_until_cancelled(failure).await {
                    drop(failed.try_send(WorkerError::Failed { what, why }));
                }
            };
            spawn.spawn("failure", Box::pin(watch));
        };
        let mut folders = vec![PathBuf::from(EVENT_LOG_FOLDER)];
        for (id, handle) in self.shared.handles.iter() {
            let sink = handle.sink.clone();
            fail("a scope's log", Box::pin(async move { Some(sink.wait_for_failure().await) }));
            folders.push(removed_scopes::scope_folder(id).join("log"));
        }
        fail("the data folder", Box::pin(watch_folders(platform.clone(), folders)));
        let stop = || session_stop.clone();
        if let Some((events, comparisons)) = self.inputs.take() {
            fail(
                "the queue",
                Box::pin(store_events(self.shared.clone(), events, work_stop.clone())),
            );
            let report = Arc::clone(&client).report_comparison(comparisons);
            let report = stop().run_until_cancelled_owned(report);
            spawn.spawn("compared", Box::pin(async { _ = report.await }));
        }
        spawn.spawn("peers", Box::pin(track_peer_addresses(self.shared.clone(), stop())));
        spawn.spawn(
            "people",
            access::persist_user_table(
                platform.clone(),
                supervisor.health.clone(),
                state.clone(),
                stop(),
            ),
        );
        let guard = &self.shared.roster;
        let roster_task = spawn.spawn(
            "roster",
            roster::file::persist(guard, platform.clone(), supervisor.health.clone(), stop()),
        );
        spawn.spawn("roster", roster::offer::run(guard, client.clone(), stop()));
        if let Some(identity) = self.identity.take() {
            spawn.spawn("roster", identity.offer(guard.clone(), client.clone(), stop()));
        }
        spawn.spawn("roster", guard.clone().log_refusals(stop()));
        spawn.spawn("residency", self.shared.access.clone().log_residency_conflicts(stop()));
        spawn.spawn("clocks", Box::pin(watch_clocks(platform.clone(), state, stop())));
        spawn.spawn("probe", probe::run(platform.clone(), regions, region, metrics, stop()));
        let renewal_task = spawn.spawn("session", Box::pin(Arc::clone(&client).run(stop())));

        let shared = self.shared.clone();
        let own = [
            job("hot", |stop| hot.run(stop)),
            job("service-levels", |stop| service_levels::run(shared, stop)),
        ];
        for job in self.jobs.drain(..).chain(own) {
            supervisor.start(job, &work_stop);
        }
        let coverage = Arc::clone(&self.shared.coverage);
        let awaited = self.scope_jobs.drain(..).map(|run| ("scope", run));
        let awaited = awaited.chain([job("coverage", |stop| coverage.run(stop))]);
        let work_tasks = awaited.map(|job| supervisor.start(job, &work_stop)).collect();
        RunningWorker {
            client,
            work_stop,
            session_stop,
            work_tasks,
            renewal_task,
            roster_task,
            failures,
        }
    }
}

impl RunningWorker {
    /// Waits for a fatal error and returns it.
    pub async fn wait_for_failure(&mut self) -> WorkerError {
        tokio::select! {
            problem = self.client.rejected() => WorkerError::Duplicate(problem.detail),
            Some(failure) = self.failures.recv() => failure,
        }
    }

    /// Waits for the scopes to write their last batch and release their leases, then ends the session with the cluster.
    pub async fn stop(self) {
        self.work_stop.cancel();
        for task in self.work_tasks {
            task.join().await;
        }
        self.client.end().await;
        self.session_stop.cancel();
        self.renewal_task.join().await;
        self.roster_task.join().await;
    }
}

/// Waits until one of the log folders has been deleted, and returns an error message that says so.
async fn watch_folders(platform: Platform, folders: Vec<PathBuf>) -> Option<String> {
    let gone = watchdog::wait_for_missing_folder(&platform, &folders).await;
    let gone = gone.display();
    Some(format!("{gone} is gone; start the worker again to copy its data from other regions"))
}

/// Appends the feeds' events to the event log and passes them to the hot tier. Returns the error message if a failure
/// stops this task.
async fn store_events(
    worker: WorkerState,
    mut events: mpsc::Receiver<FeedEvent>,
    stopping: CancellationToken,
) -> Option<String> {
    let ended = event_log::append_feed(&worker.log, &mut events, &worker, &stopping).await;
    ended.err().map(|error| error_chain(&error))
}

impl event_log::FeedObserver for WorkerState {
    fn on_received(&self, events: &[FeedEvent]) {
        self.hot.on_received(events);
    }

    fn on_durable(&self, events: &[FeedEvent], bytes: u64) {
        self.hot.on_durable(events, bytes);
    }
}

/// Updates peer addresses from each directive. Runs as its own task, so that a busy scope cannot delay it.
async fn track_peer_addresses(worker: WorkerState, stop: CancellationToken) {
    let mut directives = worker.session.watch_directives();
    loop {
        let current = Arc::clone(&directives.borrow_and_update());
        let kept =
            current.values().filter(|directive| worker.handles.contains_key(&directive.scope));
        kept.for_each(|directive| worker.regions.register_peers(directive));
        let Some(Ok(())) = stop.run_until_cancelled(directives.changed()).await else { return };
    }
}
