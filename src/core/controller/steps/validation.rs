//! The promotion steps that concern data: validation before the drain and after the activation, and cache invalidation.

use super::StepRun;
use crate::model::checks;
use crate::model::command::Command;
use crate::model::promotion::{CopyState, Kind, StepFailure, StepNote};
use crate::model::report::ScopeReport;
use crate::model::scope::{SinkRole, Tier};
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// How long a failover waits for fresh validation results from its target. The scope has no writer meanwhile.
const FAILOVER_WAIT: Millis = Millis::secs(3);
/// How long a switchover waits for fresh validation results. Shorter than the deadline of `preflight`.
const SWITCHOVER_WAIT: Millis = Millis::secs(8);
/// How long the steps after the grant wait for other regions to follow, validate and repair.
const REPLICA_WAIT: Millis = Millis::secs(20);

impl StepRun<'_> {
    /// Returns the results of the target's checks, if it runs any, or `None` while the step must keep waiting for them.
    pub(super) fn target_validation(&self) -> Option<Option<CopyState>> {
        let report = self.sink_session_and_report(&self.promotion.to).map(|(_, report)| report);
        let Some(report) = report.filter(|report| report.validation.is_some()) else {
            return Some(None);
        };
        let (region, results) = (self.promotion.to.clone(), report.result_list());
        if self.has_validated(report) {
            return Some(Some(CopyState::Checked { region, results }));
        }
        let planned = self.promotion.kind == Kind::Switchover;
        let wait = if planned { SWITCHOVER_WAIT } else { FAILOVER_WAIT };
        (self.elapsed() > wait).then_some(Some(CopyState::Outdated {
            region,
            waited: wait,
            results,
        }))
    }

    /// Confirms that every reachable region has dropped the cache entries of earlier tokens.
    pub(super) fn invalidate_caches(&self) -> Option<Command> {
        if self.scope.id.tier != Tier::Warm {
            return Some(self.skip(StepNote::NoCache));
        }
        let token = self.promotion.token?;
        let cached = |region: &RegionName| {
            self.sink_session_and_report(region).and_then(|(_, it)| it.cache_token)
        };
        let members = || self.scope.policy.members.iter();
        if members().all(|region| cached(region).is_none()) {
            return Some(self.skip(StepNote::NoCacheReported));
        }
        let (dropped, others): (Vec<_>, Vec<_>) =
            members().cloned().partition(|region| cached(region).is_some_and(|it| it >= token));
        if others.iter().any(|region| cached(region).is_some()) && self.elapsed() <= REPLICA_WAIT {
            return None;
        }
        Some(self.done(StepNote::CachesDropped { dropped, unconfirmed: others }))
    }

    /// Waits until every reachable copy follows the new epoch and has been validated since.
    pub(super) fn validate(&self) -> Option<Command> {
        if self.scope.id.is_application() {
            return Some(self.skip(StepNote::NotTracked));
        }
        let (token, start) = (self.promotion.token?, self.promotion.start?);
        let (mut notes, mut behind, mut is_pending, mut has_failed) =
            (vec![], vec![], false, false);
        for region in &self.scope.policy.members {
            let Some((_, report)) = self.sink_session_and_report(region) else {
                behind.extend(Some(region).filter(|region| **region != self.promotion.to).cloned());
                continue;
            };
            let follows = report.token >= token
                && report.end.seq > start.seq
                && report.role != SinkRole::Fenced;
            if !follows && *region != self.promotion.to {
                is_pending = true;
                behind.push(region.clone());
            } else if self.has_validated(report) {
                has_failed |= report.failures().any(|(check, _)| check.blocks(Kind::Switchover));
                notes.push(CopyState::Checked {
                    region: region.clone(),
                    results: report.result_list(),
                });
            } else if report.validation.is_some() {
                is_pending = true;
                notes.push(CopyState::Late { region: region.clone() });
            }
        }
        // The wait also gives a damaged copy time to repair itself.
        if (is_pending || has_failed) && self.elapsed() <= REPLICA_WAIT {
            return None;
        }
        let note = StepNote::Validated { behind, copies: notes };
        Some(if has_failed {
            self.failed(StepFailure::Invalid { results: note })
        } else {
            self.done(note)
        })
    }

    /// Returns whether a worker's report contains the results of the round of data checks that this step requested.
    fn has_validated(&self, report: &ScopeReport) -> bool {
        let requested = checks::validation_round_number(self.promotion.id, self.record.step);
        let finished = report.validation.map(|validated| validated.validation_round_number);
        requested.is_some() && finished >= requested
    }
}
