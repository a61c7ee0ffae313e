//! Takes the backups that the cluster orders from this worker, and reports their state.
//!
//! A backup runs as a child process. In this process, closing a store's file would release SQLite's locks on it, and a
//! volume that hangs would hold one of the worker's threads.

use super::backup_states;
use crate::app::report::ReportSources;
use crate::app::settings::WorkerSettings;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::lock;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const TIME_LIMIT: Duration = Duration::from_secs(20 * 60 * 60);
/// The pause after a backup grows while the order stays, because even a failed attempt may store much.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// A failure is reported until a day later, when another region may have taken over.
const FAILURE_KEPT: Duration = Duration::from_secs(25 * 60 * 60);

pub(crate) struct BackupSchedule {
    pub settings_file: PathBuf,
    pub settings: Arc<WorkerSettings>,
    pub has_destination: bool,
    pub reporter: Arc<ReportSources>,
}

impl BackupSchedule {
    pub async fn run(self) {
        let failure = Mutex::default();
        tokio::join!(self.report(&failure), self.follow_orders(&failure));
    }

    /// Keeps the states in the worker's reports. A report does not read them itself, because a disk may hang.
    async fn report(&self, failure: &Mutex<Option<(Instant, String)>>) {
        loop {
            let (settings, has_destination) = (Arc::clone(&self.settings), self.has_destination);
            let read = move || backup_states(&settings, has_destination);
            let Some(mut states) = crate::run_blocking(&*self.reporter.spawn, read).await else {
                return;
            };
            if let Some((_, cause)) =
                lock(failure).as_ref().filter(|it| it.0.elapsed() < FAILURE_KEPT)
            {
                states.values_mut().for_each(|it| it.set_failure(cause));
            }
            *lock(&self.reporter.backups) = states;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn follow_orders(&self, failure: &Mutex<Option<(Instant, String)>>) {
        let mut attempts = 0;
        loop {
            sleep(POLL_INTERVAL).await;
            let directives = Arc::clone(&self.reporter.session.watch_directives().borrow());
            if !self.has_destination || !directives.values().any(|it| it.back_up) {
                attempts = 0;
                continue;
            }
            let result = self.back_up().await;
            match &result {
                Ok(()) => tracing::info!("a backup was taken"),
                Err(cause) => tracing::error!(cause, "the backup failed"),
            }
            *lock(failure) = result.err().map(|cause| (Instant::now(), cause));
            sleep(exponential_delay(PAUSE_MIN, attempts, PAUSE_MAX)).await;
            attempts += 1;
        }
    }

    async fn back_up(&self) -> Result<(), String> {
        let mut command =
            tokio::process::Command::new(cryptorun_platform::processes::own_program());
        command.args(["backup", "create", "--scheduled", "--config"]).arg(&self.settings_file);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output =
            timeout(TIME_LIMIT, output).await.map_err(|_| "it has not ended within 20 hours")?;
        let output = output.map_err(|error| format!("cannot start `cryptorun backup`: {error}"))?;
        let cause = String::from_utf8_lossy(&output.stdout);
        match cause.trim() {
            _ if output.status.success() => Ok(()),
            "" => Err(format!("`cryptorun backup` ended with {}", output.status)),
            cause => Err(cause.to_owned()),
        }
    }
}
