//! The interface between the crash tests and a component under test.

use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::tls::error_chain;
use cryptorun_worker::storage::findings::Findings;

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

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The component refused to start, or started without the damaged data, and gave this reason.
    #[error("start refused: {0}")]
    Refused(String),
    /// The component started, but its state differs from the acknowledged one.
    #[error("{0}")]
    DataLost(String),
}

impl RecoveryError {
    pub fn refused(error: impl std::error::Error) -> Self {
        Self::Refused(error_chain(&error))
    }

    pub fn lost(error: impl std::error::Error) -> Self {
        Self::DataLost(error_chain(&error))
    }
}

/// Returns an error if a worker's log reported damage when it was opened. In production, other regions would supply the
/// damaged records.
pub fn ensure_undamaged(findings: &Findings) -> Result<(), RecoveryError> {
    let result = findings.result();
    let unrepaired = result.is_failure().then(|| result.cause().to_owned());
    let cause = unrepaired.or_else(|| findings.take_unreported());
    cause.map_or(Ok(()), |cause| Err(RecoveryError::Refused(cause)))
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
