//! Suspends all leases while the clock that measures them runs at a wrong rate.

use super::state::SessionState;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::RateMeter;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const RATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the boot clock's rate with the hardware oscillator until `stop` is cancelled.
#[boxed]
pub async fn watch_clocks(platform: Platform, state: Arc<SessionState>, stop: CancellationToken) {
    let mut meter = RateMeter::default();
    while !stop.is_cancelled() {
        let allowed = state
            .timing()
            .map_or(i64::MAX, |timing| i64::from(timing.rate_error_permille) * 1000 / 2);
        let off = meter.observe(platform.clock.as_ref()).filter(|ppm| ppm.abs() > allowed);
        state.suspend(off.map(|_| format!("the boot clock runs off by more than {allowed} ppm")));
        tokio::select! {
            () = tokio::time::sleep(RATE_CHECK_INTERVAL) => {}
            () = stop.cancelled() => {}
        }
    }
}
