//! The interface between the crash tests and a component under test.

use cryptorun_platform::disk::SimDisk;
use cryptorun_worker::storage::findings::Findings;
use std::future::Future;

/// A component that persists data, with a workload and a recovery check.
pub trait Component: Sync {
    /// The workload's record of the writes that were sent and of those that were acknowledged.
    type Expected: Sync;

    fn name(&self) -> &'static str;

    /// Runs the workload until it completes or the disk fails.
    fn run(&self, disk: &SimDisk) -> Self::Expected;

    /// Restarts the component on `disk`. It must have all acknowledged data, have no data that was never sent, and
    /// accept new writes.
    fn check(&self, disk: &SimDisk, expected: &Self::Expected) -> Result<(), RecoveryError>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryError {
    /// The component refused to start, or started without the damaged data, and gave this reason.
    Refused(String),
    /// The component started, but its state differs from the acknowledged one.
    Lost(String),
}

/// Fails with the damage that a worker's log has reported, if any. In production, other regions supply the damaged
/// records.
pub fn ensure_undamaged(findings: &Findings) -> Result<(), RecoveryError> {
    let result = findings.take_result();
    match result.is_failure() {
        true => Err(RecoveryError::Refused(result.cause().to_owned())),
        false => Ok(()),
    }
}

/// Formats an error and all of its sources on one line.
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

/// Runs a future on a new runtime with paused time. Tasks that are still running when it completes are dropped.
pub(crate) fn block_on_paused<T>(future: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    match runtime {
        Ok(runtime) => runtime.block_on(cryptorun_raft::runtime::seeded(1, future)),
        Err(error) => panic!("no runtime: {error}"),
    }
}
