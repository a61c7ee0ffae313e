//! Scheduled jobs: every region starts a process on the same schedule, and at most one of them runs the job per period.
//!
//! The cluster does not know the schedule. A process skips the period if another process was granted the lease after
//! this one started, or at most `wait` earlier (see [`Candidate::acquire_once`]). Each run needs a lease grant, so two
//! processes that start within `wait` of each other never both run.

use super::candidate_state::ChangeWatcher;
use super::{Candidate, LeaseError, Tenure};
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::application::JobState;
use cryptorun_core::model::job::JobResult;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::BootTime;
use std::sync::atomic::Ordering;
use std::time::Duration;

const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
const RESULT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of waiting for permission to run a scheduled job in the current period.
pub enum Turn {
    /// This process runs the job. When the job has finished, call [`Candidate::report_exit_code`], drop the [`Tenure`]
    /// and call [`Candidate::leave`].
    Run(Tenure),
    /// Another process, in the given region, was granted the lease to run the job in this period.
    Served(RegionName),
    /// No process was granted the lease to run the job before the wait ended.
    Missed,
    /// No node responded in time, for the given reason.
    Unreachable(String),
}

impl Candidate {
    /// Waits up to `wait` until this process or another is granted the lease to run a scheduled job in the current
    /// period.
    ///
    /// Call this right after [`Candidate::join`]. The job's period must be longer than twice `wait`.
    ///
    /// # Errors
    /// As for [`Candidate::acquire`].
    pub async fn acquire_once(&self, wait: Duration) -> Result<Turn, LeaseError> {
        let (candidate, state) = (&self.shared, &self.shared.state);
        candidate.set_job(JobState::Due);
        let (started, mut changes) = (candidate.clock.boot(), ChangeWatcher::of(candidate));
        let mut timeout = std::pin::pin!(tokio::time::sleep(wait));
        let mut granted = None;
        loop {
            if let Some(region) = self.region_that_ran_this_period(started, wait) {
                candidate.set_job(JobState::Granted);
                return Ok(Turn::Served(region));
            }
            if let Some(tenure) = granted {
                return Ok(Turn::Run(tenure));
            }
            tokio::select! {
                biased;
                tenure = self.acquire() => granted = Some(tenure?),
                () = changes.next() => {}
                () = &mut timeout => return Ok(match state.answered_ago() {
                    Some(_) if !state.is_cut_off() => Turn::Missed,
                    _ => Turn::Unreachable(state.trouble().unwrap_or_else(|| "timed out".to_owned())),
                }),
            }
        }
    }

    /// Records the exit code of a job that this process has run. Any code but 0 pages until a later run succeeds.
    ///
    /// Call this before [`Candidate::leave`]. It waits up to three seconds for the cluster.
    pub async fn report_exit_code(&self, code: u8) {
        self.report_job_result(JobResult::Exited(code)).await;
    }

    /// Records that a period was skipped, after [`Turn::Missed`]. This pages until a later run succeeds.
    pub async fn report_skipped(&self) {
        self.report_job_result(JobResult::Skipped).await;
    }

    async fn report_job_result(&self, result: JobResult) {
        let state = &self.shared.state;
        self.shared.set_job_result(result);
        let renewals = state.renewals();
        let committed =
            || renewals.answered.load(Ordering::Relaxed) + renewals.retried.load(Ordering::Relaxed);
        // The renewal that is under way may have been built without the result.
        let needed = committed() + 2;
        let wait = async {
            while committed() < needed {
                state.renew_now();
                tokio::time::sleep(RESULT_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RESULT_TIMEOUT, wait).await.is_err() {
            tracing::error!("the cluster has not confirmed the job's result");
        }
    }

    /// Returns the region of another process that was granted the scope in this period.
    fn region_that_ran_this_period(&self, started: BootTime, wait: Duration) -> Option<RegionName> {
        let (candidate, state) = (&self.shared, &self.shared.state);
        let directive = state.directive(&candidate.scope)?;
        let period = Millis::from(candidate.clock.boot() - started + wait);
        let mut epochs = directive.epochs.iter().rev().peekable();
        let own = epochs.next_if(
            |it| matches!(directive.want, Want::Primary { token, .. } if token == it.token),
        );
        let last = epochs.next()?;
        // If this process has been granted the lease, also compare the two grants' `LogTime`, which stays correct even
        // if the wall clocks are wrong. A restore sets that clock back to the backup's.
        let is_recent = state.cluster_time().since(last.at.wall) <= period
            || own.is_some_and(|own| {
                own.token.incarnation == last.token.incarnation
                    && own.at.log.since(last.at.log) <= period
            });
        is_recent.then(|| last.region.clone())
    }
}
