//! The health check of `lease run`: a shell command that is repeated while the program runs.

use super::guard::{Guard, ProgramExit};
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::stream::{self, BoxStream, StreamExt};
use std::ffi::OsString;
use std::time::Duration;

/// The program is restarted after this many failed checks in a row.
pub const FAILURES_MAX: u32 = 3;

/// How a health check failed.
#[derive(Debug, thiserror::Error)]
pub enum HealthError {
    #[error("could not start: {0}")]
    CannotStart(#[from] std::io::Error),
    #[error("timed out")]
    TimedOut,
    #[error("exited with code {0}")]
    Exited(u8),
}

/// Returns a stream of health check results, which never yields if there is no command.
pub fn run_health_checks(
    command: Option<OsString>,
    interval: Duration,
    environment: Vec<(&'static str, String)>,
) -> BoxStream<'static, Result<(), HealthError>> {
    let Some(command) = command else { return stream::pending().boxed() };
    let results =
        stream::repeat((command, environment)).then(move |(command, environment)| async move {
            tokio::time::sleep(interval).await;
            check(command, interval, &environment).await
        });
    results.boxed()
}

/// Runs the health check command in a guard process, which kills the command's processes at the timeout or when the
/// future is dropped.
async fn check(
    command: OsString,
    timeout: Duration,
    environment: &[(&str, String)],
) -> Result<(), HealthError> {
    let shell = ["/bin/sh".into(), "-c".into(), command];
    let mut guard =
        Guard::spawn(&shell, environment, SystemClock.boot() + timeout, Duration::ZERO)?;
    // Always pass an exit status to `finish`. Given `None`, it kills all descendants of this process, including the
    // user's program.
    let ending = guard.wait_for_exit().await.unwrap_or(ProgramExit::Expired);
    guard.finish(Some(ending)).await;
    match ending {
        ProgramExit::Exited(0) => Ok(()),
        ProgramExit::Expired => Err(HealthError::TimedOut),
        other => Err(HealthError::Exited(other.code())),
    }
}
