//! Lets a request outlast a leader election.

use std::time::Duration;
use tokio::time::Instant;

/// The longest election of the slowest timing profile, with round trips of 300 ms.
const ELECTION_MAX: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(200);

/// Decides whether a request makes another pass over the endpoints.
pub(super) struct ElectionWait {
    until: Option<Instant>,
    is_suspected: bool,
}

impl ElectionWait {
    pub fn new(is_enabled: bool) -> Self {
        Self { until: is_enabled.then(|| Instant::now() + ELECTION_MAX), is_suspected: false }
    }

    /// Records that a node reaches no leader. Without such a response, the cluster is down or out of reach, and waiting
    /// would only delay the error.
    pub fn suspect(&mut self) {
        self.is_suspected = true;
    }

    /// Ends a failed pass. Returns `true` after a pause if an election may still be in progress.
    pub async fn pause(&mut self) -> bool {
        let may_end = std::mem::take(&mut self.is_suspected)
            && self.until.is_some_and(|until| Instant::now() < until);
        if may_end {
            tokio::time::sleep(PAUSE).await;
        }
        may_end
    }
}
