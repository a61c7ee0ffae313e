//! Polling and failure reporting for the checks that the demo and the scenarios run against a lab.

use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::tls::error_chain;
use std::fmt::{self, Display};
use std::time::Duration;

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub type Result<T = (), E = ProbeError> = std::result::Result<T, E>;

/// The reason why a check failed or could not run. The reason is only ever printed.
///
/// Every error converts into a `ProbeError`, which therefore cannot implement `Error` itself.
#[derive(Debug)]
pub struct ProbeError(String);

impl ProbeError {
    pub fn new(reason: impl Display) -> Self {
        Self(reason.to_string())
    }
}

impl Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<E: std::error::Error> From<E> for ProbeError {
    fn from(error: E) -> Self {
        Self(error_chain(&error))
    }
}

pub trait OrFail<T> {
    /// Converts a missing value into a [`ProbeError`].
    fn or_fail(self, reason: impl Display) -> Result<T>;
}

impl<T> OrFail<T> for Option<T> {
    fn or_fail(self, reason: impl Display) -> Result<T> {
        self.ok_or_else(|| ProbeError::new(reason))
    }
}

pub fn fail<T>(reason: impl Display) -> Result<T> {
    Err(ProbeError::new(reason))
}

/// Fails with `reason` unless the condition holds.
pub fn ensure(holds: bool, reason: impl Display) -> Result {
    holds.then_some(()).or_fail(reason)
}

pub fn now() -> BootTime {
    SystemClock.boot()
}

pub fn since(then: BootTime) -> Millis {
    (now() - then).into()
}

/// Sleeps until `span` has passed since `then`.
pub async fn sleep_until_elapsed(then: BootTime, span: Millis) {
    tokio::time::sleep(span.to_duration().saturating_sub(now() - then)).await;
}

/// Calls `probe` until it succeeds. Returns its last failure if that takes longer than `within`.
pub async fn poll<T>(within: Millis, mut probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let begun = now();
    loop {
        match probe().await {
            Err(_) if since(begun) <= within => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Like [`poll`], but a failure also names the awaited `event`.
pub async fn wait_for<T>(
    event: &str,
    within: Millis,
    probe: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let timed_out = |last| ProbeError(format!("{event}: not within {within}; last seen: {last}"));
    poll(within, probe).await.map_err(timed_out)
}
