//! The promotion steps that concern data: validation before the drain and after the activation, and cache invalidation.

use super::StepRun;
use crate::model::checks;
use crate::model::command::Command;
use crate::model::promotion::Kind;
use crate::model::report::ScopeReport;
use crate::model::scope::{SinkRole, Tier};
use crate::types::feature::{CACHE_INVALIDATION_SINCE, CHECKS_SINCE};
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// How long a failover waits for fresh validation results from its target. The scope has no writer meanwhile.
const FAILOVER_WAIT: Millis = Millis::secs(3);
/// How long a switchover waits for fresh validation results. Shorter than the deadline of `preflight`.
const SWITCHOVER_WAIT: Millis = Millis::secs(8);
/// How long the steps after the grant wait for other regions to follow, validate and repair.
const REPLICA_WAIT: Millis = Millis::secs(20);

impl StepRun<'_> {
    /// Returns a summary of the target region's data checks for the step's history note, or `None` while the step must
    /// keep waiting for them.
    pub(super) fn target_validation(&self) -> Option<String> {
        let report = self.sink_session_and_report(&self.promotion.to).map(|(_, report)| report);
        let Some(report) = report.filter(|report| report.validation_progress().is_some()) else {
            return Some(String::new());
        };
        let to = &self.promotion.to;
        if self.has_validated(report) {
            return Some(format!("; {to}: {}", report.summary()));
        }
        let planned = self.promotion.kind == Kind::Switchover;
        let wait = if planned { SWITCHOVER_WAIT } else { FAILOVER_WAIT };
        (self.elapsed() > wait).then(|| {
            format!("; validation in {to} inconclusive after {wait}, before: {}", report.summary())
        })
    }

    /// Confirms that every reachable region has dropped the cache entries of earlier tokens.
    pub(super) fn invalidate_caches(&self) -> Option<Command> {
        if !self.machine.has_cluster_version(CACHE_INVALIDATION_SINCE) {
            return Some(self.skip("no cache is configured"));
        }
        if self.scope.id.tier != Tier::Warm {
            return Some(self.skip("this tier has no cache"));
        }
        let token = self.promotion.token?;
        let cached = |region: &RegionName| {
            self.sink_session_and_report(region).and_then(|(_, it)| it.cache_token())
        };
        let members = || self.scope.policy.members.iter();
        if members().all(|region| cached(region).is_none()) {
            return Some(self.skip("no worker reports its cache"));
        }
        let (dropped, others): (Vec<_>, Vec<_>) =
            members().partition(|region| cached(region).is_some_and(|it| it >= token));
        if others.iter().any(|region| cached(region).is_some()) && self.elapsed() <= REPLICA_WAIT {
            return None;
        }
        let mut note = format!("dropped in {}", format_region_names(&dropped));
        if !others.is_empty() {
            note.push_str(&format!("; not confirmed by {}", format_region_names(&others)));
        }
        Some(self.done(note))
    }

    /// Waits until every reachable copy follows the new epoch and has been validated since.
    pub(super) fn validate(&self) -> Option<Command> {
        if self.scope.id.is_application() {
            return Some(self.skip("an application's data is not tracked"));
        }
        let (token, start) = (self.promotion.token?, self.promotion.start?);
        let (mut notes, mut behind, mut is_pending, mut has_failed) =
            (vec![], vec![], false, false);
        for region in &self.scope.policy.members {
            let Some((_, report)) = self.sink_session_and_report(region) else {
                behind.extend(Some(region).filter(|region| **region != self.promotion.to));
                continue;
            };
            let follows = report.token >= token
                && report.end.seq > start.seq
                && report.role != SinkRole::Fenced;
            if !follows && *region != self.promotion.to {
                is_pending = true;
                behind.push(region);
            } else if self.has_validated(report) {
                has_failed |= report.failures().any(|(check, _)| check.blocks(Kind::Switchover));
                notes.push(format!("{region}: {}", report.summary()));
            } else if report.validation_progress().is_some() {
                is_pending = true;
                notes.push(format!("{region}: inconclusive (no result in time)"));
            }
        }
        // The wait also gives a damaged copy time to repair itself.
        if (is_pending || has_failed) && self.elapsed() <= REPLICA_WAIT {
            return None;
        }
        let following = match behind.is_empty() {
            true => "every sink follows".to_owned(),
            false => format!("not following yet: {}", format_region_names(&behind)),
        };
        notes.insert(0, following);
        let note = notes.join(" · ");
        Some(if has_failed { self.failed(note) } else { self.done(note) })
    }

    /// Returns whether a worker's report contains the results of the round of data checks that this step requested.
    fn has_validated(&self, report: &ScopeReport) -> bool {
        let requested = checks::validation_round_number(self.promotion.id, self.record.step);
        let finished =
            report.validation_progress().map(|validated| validated.validation_round_number);
        self.machine.has_cluster_version(CHECKS_SINCE)
            && requested.is_some()
            && finished >= requested
    }
}

fn format_region_names(regions: &[&RegionName]) -> String {
    match regions {
        [] => "no region".to_owned(),
        _ => regions.iter().map(|region| region.as_str()).collect::<Vec<_>>().join(", "),
    }
}
