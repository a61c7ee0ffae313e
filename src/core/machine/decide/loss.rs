//! Estimates the data loss of a move.
//!
//! There are two measures of lag. *Age* keeps growing once the primary is gone; it drives alerts and the emergency
//! threshold. *Behind* stops growing then, and shrinks as the tail is fetched; it decides whether a failover is
//! allowed.

use crate::machine::Machine;
use crate::model::loss::Loss;
use crate::model::report::ScopeReport;
use crate::model::scope::Scope;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};

/// Returns how much known data a region lacks: the old primary's, and what survived a restore in any region's tables.
pub fn missing_data(machine: &Machine, scope: &Scope, region: &RegionName) -> Loss {
    let loss = missing_records(machine, scope, region);
    let Some((_, copy)) = machine.sink_of(region, &scope.id) else { return loss };
    let newer = machine.reporting_sinks(scope).filter_map(|(_, report)| report.newer_history);
    let lacked = newer.filter(|it| it.is_fork || it.newest > copy.sealed_at);
    match lacked.max_by_key(|it| it.trades) {
        // The span stays, because it decides whether a failover is allowed, and no move destroys this history.
        Some(newer) if loss.known => {
            let records = loss.records.saturating_add(newer.versions);
            Loss {
                records,
                rows: loss.rows.saturating_add(newer.trades),
                from_seq: copy.end.seq.saturating_add(1),
                to_seq: copy.end.seq.saturating_add(records),
                ..loss
            }
        }
        _ => loss,
    }
}

/// Returns the records of the scope's log that a region lacks.
fn missing_records(machine: &Machine, scope: &Scope, region: &RegionName) -> Loss {
    if scope.id.is_application() {
        return Loss::unknown();
    }
    let Some(first_epoch) = scope.history.first() else { return Loss::none() };
    let Some((_, copy)) = machine.sink_of(region, &scope.id) else { return Loss::unknown() };
    // Compare with the holder's last committed report, or with any sink's copy that is longer.
    let known = scope.last_known.as_ref().map(|k| (k.end.seq, k.rows, k.sealed_at));
    let others = machine.reporting_sinks(scope).filter(|(member, _)| *member != region);
    let copies = others.map(|(_, report)| (report.end.seq, report.rows, report.sealed_at));
    let Some((end, rows, sealed_at)) = known.into_iter().chain(copies).max() else {
        return Loss::unknown();
    };
    if end <= copy.end.seq {
        return Loss::none();
    }
    let span = match copy.sealed_at.0 == 0 {
        // An empty copy lacks everything. The data can be older than the first epoch that is still listed, so the
        // span is never short enough for a failover.
        true => sealed_at.since(first_epoch.at.wall).max(machine.limits().behind_max),
        false => sealed_at.since(copy.sealed_at),
    };
    Loss {
        known: true,
        records: end - copy.end.seq,
        rows: rows.saturating_sub(copy.rows),
        span,
        from_seq: copy.end.seq + 1,
        to_seq: end,
        unreported: Millis::ZERO,
    }
}

/// Returns the possible loss of a move away from an unresponsive holder: the known data that the target lacks, plus any
/// writes between the holder's last report and its lease deadline.
pub(super) fn possible_loss(machine: &Machine, scope: &Scope, to: &RegionName) -> Loss {
    let loss = missing_data(machine, scope, to);
    let ttl = machine.timing().map(|timing| timing.ttl).unwrap_or_default();
    let unreported = if scope.history.is_empty() { Millis::ZERO } else { ttl };
    Loss { unreported, ..loss }
}

/// Returns the age of a sink's newest data. The writer's clock stamped that data, so the age is corrected by the
/// writer's measured clock offset. If that clock is quarantined, the venue's time is used instead. Data
/// that is dated in the future has an unknown age.
pub fn newest_data_age(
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
        return report.watermark.age_at(now);
    }
    let session = writer.and_then(|region| machine.sink_of(region, &scope.id));
    let ahead = session.map_or(0, |(session, _)| session.report.clock_offset_ms);
    report.sealed_at.age_at(WallTime(now.0.saturating_add_signed(ahead)))
}
