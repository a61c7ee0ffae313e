//! Downloads assignments that have a universe, and records changes of a universe.
//!
//! Such an assignment can have megabytes. A renewal's response therefore only announces its version, so that a slow
//! transfer never delays a lease.

use super::SessionClient;
use crate::session::control::{Answer, get, post};
use cryptorun_core::model::config::market::Assignment;
use cryptorun_core::model::universe::UniverseChange;
use cryptorun_core::wire::Accepted;
use cryptorun_platform::boxed;
use std::time::Duration;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(20);

impl SessionClient {
    /// Records a change of the pairs in a scope that this worker holds. A repeated change is refused.
    ///
    /// # Errors
    /// The change is not known to be committed, for the returned reason.
    #[boxed]
    pub async fn record_universe(&self, change: &UniverseChange) -> Result<(), String> {
        let session = self.session().ok_or("this worker has no session with the cluster")?;
        let call = post(format!("/v1/sessions/{session}/universe"), change);
        let response = self.caller.ask::<Accepted>(call, TRANSFER_TIMEOUT).await;
        self.state.renew_now();
        match response {
            Answer::Done(_) => Ok(()),
            Answer::Refused(problem) => Err(problem.detail),
            Answer::NoAnswer(failed) => Err(failed.to_string()),
        }
    }

    /// Downloads the assignment whenever a response announces a newer one. The next renewal repeats the announcement,
    /// and so retries a failed download.
    pub(super) async fn download_assignments(&self) {
        loop {
            self.assignment_is_outdated.notified().await;
            match self.caller.ask::<Assignment>(get("/v1/assignment"), TRANSFER_TIMEOUT).await {
                Answer::Done(assignment) => self.state.set_assignment(assignment),
                Answer::Refused(problem) => {
                    tracing::warn!(error = problem.detail, "cannot download the assignment");
                }
                Answer::NoAnswer(error) => tracing::warn!(%error, "cannot download the assignment"),
            }
        }
    }
}
