//! Diagnoses holders that cannot write, and copies that fail validation.

use super::{Class, Diagnosis};
use crate::machine::Machine;
use crate::model::checks::Check;
use crate::model::decision::Evidence;
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::Session;
use crate::model::severity::Severity;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// How many records a replica may lag and still count as caught up. Reports are made at different moments, and a holder
/// may write a batch and a compaction at once.
const RECORDS_IN_FLIGHT: u64 = 2;

/// Returns a diagnosis if the scope's holder reports that its writes fail.
///
/// It is confirmed at once: the worker has already retried before it reports this.
pub fn degraded_holder(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    let session = machine.live_session(&machine.live_lease(&scope.id)?.holder)?;
    let cause = session.report.scopes.get(&scope.id)?.read_only_cause()?;
    let since = session.stalled.get(&scope.id).map(|stall| stall.since);
    let class = Class::HolderDegraded { scope: scope.id.clone(), region: session.region.clone() };
    let lasting = since.map_or(Millis::ZERO, |since| machine.now().log.since(since));
    let evidence =
        Evidence::CannotWrite { worker: session.key.worker.clone(), cause: cause.to_owned() };
    Some(Diagnosis::new(class, Severity::Page, lasting, vec![evidence]))
}

pub(super) fn failed_checks(machine: &Machine) -> Vec<Diagnosis> {
    let mut found: BTreeMap<(&ScopeId, &RegionName), Diagnosis> = BTreeMap::new();
    for session in machine.live_workers() {
        for (scope, report) in &session.report.scopes {
            for (check, cause) in report.failures().filter(|(check, _)| check.is_about_integrity())
            {
                let (region, seen_in) = match (check, holder(machine, scope)) {
                    // Without a holder no trades are written, and a missing holder has its own diagnosis.
                    (Check::Coverage, None) => continue,
                    (Check::Coverage, Some(holder))
                        if is_gap_caused_by_holder(machine, scope, holder) =>
                    {
                        (&holder.region, Some(session.region.clone()))
                    }
                    _ => (&session.region, None),
                };
                let diagnosis = found.entry((scope, region)).or_insert_with(|| {
                    let class = Class::CheckFailed { scope: scope.clone(), region: region.clone() };
                    Diagnosis::new(class, Severity::Ticket, Millis::ZERO, Vec::new())
                });
                diagnosis.evidence.push(Evidence::CheckFailed {
                    check,
                    seen_in,
                    cause: cause.to_string(),
                });
                if report.is_escalated {
                    diagnosis.severity = Severity::Page;
                }
            }
        }
    }
    found.into_values().collect()
}

/// Returns whether a copy at most lacks trades, and has no damage.
pub fn is_only_late(machine: &Machine, scope: &ScopeId, region: &RegionName) -> bool {
    let mut failures = machine.sink_of(region, scope).into_iter().flat_map(|it| it.1.failures());
    !failures.any(|(check, _)| check.means_faulty_copy())
}

fn holder<'a>(machine: &'a Machine, scope: &ScopeId) -> Option<&'a Session> {
    machine.live_session(&machine.live_lease(scope)?.holder)
}

/// Returns whether every replica lacks trades although it has all of the holder's records. In that case the holder
/// never wrote those trades.
fn is_gap_caused_by_holder(machine: &Machine, scope: &ScopeId, holder: &Session) -> bool {
    let written = holder.report.scopes.get(scope).map_or(0, |report| report.end.seq);
    let replicas = machine.live_workers().filter(|session| session.region != holder.region);
    let mut reports = replicas.filter_map(|session| session.report.scopes.get(scope)).peekable();
    reports.peek().is_some()
        && reports.all(|report| {
            report.end.seq + RECORDS_IN_FLIGHT >= written
                && report.fails(Check::Coverage)
                && !report.fails(Check::Chain)
        })
}

/// Returns whether a region's copies have been checked again since the region was cut off, and none differs from
/// another region's copy.
pub fn are_copies_verified(machine: &Machine, region: &RegionName) -> bool {
    let sessions = machine.live_workers().filter(|session| session.region == *region);
    sessions.flat_map(|session| session.report.scopes.values()).all(|report| {
        report.validation.is_none_or(|validated| validated.is_current)
            && report.failures().all(|(check, _)| check != Check::Digest)
    })
}
