//! Enhanced alerting: after a region reconnects or forks are merged, integrity checks run more often and a failure
//! pages an operator. This lasts until the checks have passed several times in a row.

use std::time::Duration;
use tokio::time::Instant;

pub const VALIDATION_INTERVAL: Duration = Duration::from_secs(10);
const REQUIRED_PASSES: u32 = 6;
/// How long a check must keep failing before it pages an operator. The delay is needed because a replica that is still
/// catching up fails the `coverage` check for a few seconds.
const ESCALATE_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
pub struct EnhancedAlerting {
    consecutive_passes: u32,
    failing_since: Option<Instant>,
}

impl EnhancedAlerting {
    /// Returns the state after one validation, or `None` once enough consecutive validations have passed.
    pub fn after_validation(self, is_compared: bool, is_failing: bool) -> Option<Self> {
        let consecutive_passes =
            if is_compared && !is_failing { self.consecutive_passes + 1 } else { 0 };
        let failing_since = is_failing.then(|| self.failing_since.unwrap_or_else(Instant::now));
        (consecutive_passes < REQUIRED_PASSES).then_some(Self { consecutive_passes, failing_since })
    }

    pub fn is_escalated(self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= ESCALATE_AFTER)
    }
}
