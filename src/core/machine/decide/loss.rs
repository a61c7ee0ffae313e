//! What a move may cost: how much of what the primary had is missing, and how old what is there is.
//!
//! Two lags: *age* grows by itself once the primary is gone and drives alerts and the
//! emergency line; *behind* freezes then and shrinks as the tail is fetched, and is what the gate of a
//! failover stands on.

use crate::machine::Machine;
use crate::model::loss::Loss;
use crate::model::report::ScopeReport;
use crate::model::scope::Scope;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};

/// How much of what the old primary is known to have had a region is missing.
///
/// It freezes when the primary dies and shrinks as the tail is fetched.
pub fn behind(machine: &Machine, scope: &Scope, region: &RegionName) -> Loss {
    if scope.id.is_application() {
        return Loss::unknown();
    }
    if scope.history.is_empty() {
        return Loss::none();
    }
    let Some((_, has)) = machine.sink_of(region, &scope.id) else { return Loss::unknown() };
    // The last committed report of the holder, or any sink's copy that goes further.
    let known = scope.last_known.as_ref().map(|k| (k.end.seq, k.rows, k.sealed_at));
    let copies = scope
        .policy
        .members
        .iter()
        .filter(|member| *member != region)
        .filter_map(|member| machine.sink_of(member, &scope.id))
        .map(|(_, report)| (report.end.seq, report.rows, report.sealed_at));
    let Some((end, rows, sealed_at)) = known.into_iter().chain(copies).max() else {
        return Loss::unknown();
    };
    if end <= has.end.seq {
        return Loss::none();
    }
    Loss {
        known: true,
        records: end - has.end.seq,
        rows: rows.saturating_sub(has.rows),
        span: sealed_at.since(has.sealed_at),
        from_seq: has.end.seq + 1,
        to_seq: end,
        unreported: Millis::ZERO,
    }
}

/// What a move away from a holder that does not answer may cost: what it is known to have had, and
/// whatever it wrote between its last report and its deadline.
pub(super) fn at_risk(machine: &Machine, scope: &Scope, to: &RegionName) -> Loss {
    let loss = behind(machine, scope, to);
    let ttl = machine.timing().map(|timing| timing.ttl).unwrap_or_default();
    let unreported = if scope.history.is_empty() { Millis::ZERO } else { ttl };
    Loss { unreported, ..loss }
}

/// Age of a sink's newest data. The clock that stamped it is its writer's: corrected by what is measured of
/// it, and where that one is in quarantine the venue's time counts instead.
pub fn age(
    machine: &Machine,
    scope: &Scope,
    report: &ScopeReport,
    now: WallTime,
) -> Option<Millis> {
    if report.sealed_at.0 == 0 {
        return None;
    }
    let wrote = scope.history.iter().rev().find(|epoch| epoch.start.seq < report.end.seq);
    let writer = wrote.map(|epoch| &epoch.region);
    if writer.is_some_and(|region| machine.is_quarantined(region)) {
        return Some(now.since(report.watermark));
    }
    let session = writer.and_then(|region| machine.sink_of(region, &scope.id));
    let ahead = session.map_or(0, |(session, _)| session.report.clock_offset_ms);
    let age = i128::from(now.0) + i128::from(ahead) - i128::from(report.sealed_at.0);
    Some(Millis(u64::try_from(age.max(0)).unwrap_or(u64::MAX)))
}
