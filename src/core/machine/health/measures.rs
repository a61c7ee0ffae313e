//! Measures of a scope that diagnoses, effects and views share.

use crate::machine::Machine;
use crate::machine::decide::newest_data_age;
use crate::model::report::ScopeReport;
use crate::model::scope::{KeptUntil, Phase, Scope, Tier};
use crate::types::time::{Millis, WallTime};

/// The longest time that a due job waits for its own region to start it. The limit is short because the job's processes
/// do not wait long for the lease.
const JOB_DETECTION_MAX: Millis = Millis::secs(10);

impl Machine {
    /// Returns how long a scope has lacked a holder that it should have, and how long it may.
    pub(crate) fn vacancy(&self, scope: &Scope) -> Option<(Millis, Millis)> {
        if scope.phase != Phase::Vacant || scope.history.is_empty() {
            return None;
        }
        let (now, detection) = (self.now().log, self.detection_time(&scope.id));
        let (since, limit) = match scope.kept_until {
            _ if scope.is_idle() => (self.awaited_since(scope)?, detection.min(JOB_DETECTION_MAX)),
            Some(KeptUntil::Time(until)) if now < until => return None,
            _ => (scope.phase_since, detection),
        };
        Some((now.since(since), limit))
    }

    /// Returns the age of a copy's newest proven data, if it is known. It grows while nothing new is proven, whatever the
    /// cause.
    pub fn proven_age(&self, scope: &Scope, report: &ScopeReport, now: WallTime) -> Option<Millis> {
        let of_record = newest_data_age(self, scope, report, now)?;
        let has_proofs = matches!(scope.id.tier, Tier::Warm | Tier::Cold) && report.watermark.0 > 0;
        let proven_to = report.published_to.unwrap_or(report.watermark);
        if has_proofs { proven_to.age_at(now) } else { Some(of_record) }
    }
}
