//! Scheduled jobs: every region starts a process on the same schedule, and at most one of them runs the job per period.
//!
//! The cluster does not know the schedule. A process skips the period if another process was granted the lease after
//! this one started, or at most `wait` earlier (see [`Candidate::acquire_once`]). Each run needs a lease grant, so two
//! processes that start within `wait` of each other never both run.

use super::candidate_state::ChangeWatcher;
use super::{Candidate, LeaseError, Tenure};
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::application::JobState;
use cryptorun_core::types::feature::LIVENESS_SINCE;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The result of waiting for permission to run a scheduled job in the current period.
pub enum Turn {
    /// This process runs the job. When the job has finished, drop the [`Tenure`] and call [`Candidate::leave`].
    Run(Tenure),
    /// Another process, in the given region, was granted the lease to run the job in this period.
    Served(RegionName),
    /// No process was granted the lease to run the job before the wait ended.
    Missed,
    /// No node responded in time, for the given reason.
    Unreachable(String),
    /// The cluster version does not support jobs.
    Unsupported,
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
            if state
                .directive(&candidate.scope)
                .is_some_and(|it| it.cluster_version < LIVENESS_SINCE)
            {
                return Ok(Turn::Unsupported);
            }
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
        // if the wall clocks are wrong.
        let is_recent = state.cluster_time().since(last.at.wall) <= period
            || own.is_some_and(|own| own.at.log.since(last.at.log) <= period);
        is_recent.then(|| last.region.clone())
    }
}
