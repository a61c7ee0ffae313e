//! Detects wrong wall clocks by comparing the offsets that the other regions measure.
//!
//! Two clocks that disagree do not show which one is wrong; a third clock does. A region's offset is therefore the
//! smallest that *all* other regions measure, and zero if they disagree on the direction. Once a clock is known to be
//! wrong, one other region is enough to confirm that it still is, because the third may be lost at that moment.

use super::other_regions;
use crate::machine::Machine;
use crate::model::report::RegionFault;
use crate::types::clock_offset::Offset;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Millis};

/// Offset, in milliseconds, past which a clock misses its target.
pub const CLOCK_TARGET_MS: u64 = 100;
/// Offset above which an operator should check the clock.
pub const CLOCK_WARN_MS: u64 = 500;
/// The clock offset above which a region cannot be a promotion target, and its observations of other regions no longer
/// count as reliable.
pub const CLOCK_CRITICAL_MS: u64 = 1000;

/// Offset above which a region is quarantined: its timestamps are not used to compute ages.
pub const CLOCK_QUARANTINE_MS: u64 = 10_000;
/// How long a quarantined clock must be correct before the quarantine ends.
pub const CLOCK_RECOVERY_PERIOD: Millis = Millis::secs(60);

/// Returns when a quarantined region's clock was last wrong, or `None` if the region should not be quarantined.
pub fn last_clock_fault(machine: &Machine, region: &RegionName) -> Option<LogTime> {
    let (before, now) = (machine.regions().get(region)?.clock_wrong_at, machine.now().log);
    let off = worst_offset(machine, region).map_or(0, |(offset, _)| offset.lower_bound_ms());
    let bound = if before.is_some() { CLOCK_CRITICAL_MS } else { CLOCK_QUARANTINE_MS };
    match off > bound {
        true => Some(now),
        false => before.filter(|at| now.since(*at) < CLOCK_RECOVERY_PERIOD),
    }
}

/// Returns the clock offset of a region's node, or `None` if too few other regions have measured it.
pub fn node_clock_offset(machine: &Machine, region: &RegionName) -> Option<Offset> {
    let measured: Vec<Offset> = other_regions(machine, region)
        .filter_map(|witness| {
            // Ignore the offset of a node that no longer responds: its clock may have been corrected since.
            let is_responsive = witness.report.control.get(region)?.down_for() == Millis::ZERO;
            witness.report.offsets.get(region).filter(|_| is_responsive).copied()
        })
        .collect();
    let known = || machine.regions().get(region)?.troubles.get(&RegionFault::Clock);
    if measured.is_empty() || (measured.len() == 1 && known().is_none()) {
        return None;
    }
    let agreed = |sign: i64| measured.iter().all(|offset| offset.ms.signum() == sign);
    if !agreed(1) && !agreed(-1) {
        return Some(Offset::default());
    }
    measured.into_iter().min_by_key(|offset| offset.lower_bound_ms())
}

/// Returns the largest clock offset among a region's node and workers, and the name of that process.
pub fn worst_offset(machine: &Machine, region: &RegionName) -> Option<(Offset, String)> {
    let node = node_clock_offset(machine, region);
    let node_ms = node.map_or(0, |offset| offset.ms);
    let workers = machine.live_workers().filter(|session| session.region == *region);
    let workers = workers.map(|session| {
        // A worker measures its clock offset against the node that it renews with. That is usually its own region's
        // node, whose clock may be wrong too.
        let reported_ms = session.report.clock_offset_ms;
        let ms = [reported_ms, reported_ms.saturating_add(node_ms)]
            .into_iter()
            .min_by_key(|ms| ms.unsigned_abs());
        let within_ms = session.report.clock_within_ms + node.map_or(0, |offset| offset.within_ms);
        let offset = Offset { ms: ms.unwrap_or(reported_ms), within_ms };
        (offset, format!("worker {}", session.key.worker))
    });
    let node = node.map(|offset| (offset, format!("the node of {region}")));
    node.into_iter().chain(workers).max_by_key(|(offset, _)| offset.lower_bound_ms())
}
