//! Notices that a time daemon slows the clock that measures the leases.

use super::state::SessionState;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Wakes the tasks that wait for a lease's deadline whenever a slew has moved it, until `stop` is cancelled.
#[boxed]
pub async fn watch_clocks(_platform: Platform, state: Arc<SessionState>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        state.announce_moved_deadlines();
    }
}
