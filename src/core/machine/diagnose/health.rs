//! Computes a region's health as one number, for dashboards and load balancers.

use super::{
    CLOCK_CRITICAL_MS, CLOCK_TARGET_MS, CLOCK_WARN_MS, clocks, other_regions, region_report_age,
};
use crate::machine::Machine;
use crate::model::report::{DiskState, RegionFault, RegionRecord};
use crate::types::link_stats::Path;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// Returns a region's health in permille, and the named inputs of which it is the minimum.
pub fn health(machine: &Machine, region: &RegionName) -> (u32, BTreeMap<String, u32>) {
    let mut inputs = BTreeMap::new();
    let Some(record) = machine.regions().get(region) else { return (0, inputs) };
    let limit = machine.limits().report_fresh;
    let has_fresh_report = region_report_age(machine, record).is_some_and(|age| age < limit);
    inputs.insert("heartbeat".to_owned(), if has_fresh_report { 1000 } else { 0 });
    let watchers: Vec<&RegionRecord> = other_regions(machine, region).collect();
    let permille = |up: usize, all: usize| u32::try_from(up * 1000 / all.max(1)).unwrap_or(0);
    if !watchers.is_empty() {
        let up = |path: Option<&Path>| path.is_none_or(|path| path.down_for() == Millis::ZERO);
        let control = watchers.iter().filter(|w| up(w.report.control.get(region))).count();
        let data = watchers.iter().filter(|w| up(w.report.data.get(region))).count();
        inputs.insert("control_reach".to_owned(), permille(control, watchers.len()));
        inputs.insert("data_reach".to_owned(), permille(data, watchers.len()));
    }
    let disk = match record.report.disk {
        DiskState::Ok => 1000,
        DiskState::Slow => 500,
        DiskState::Full | DiskState::Failed => 0,
    };
    inputs.insert("disk".to_owned(), disk);
    let errors = record.report.answers.errors_permille();
    inputs.insert("errors".to_owned(), 1000u32.saturating_sub(errors));
    let clock = match clocks::worst_offset(machine, region)
        .map_or(0, |(offset, _)| offset.lower_bound_ms())
    {
        off if off <= CLOCK_TARGET_MS => 1000,
        off if off <= CLOCK_WARN_MS => 800,
        off if off <= CLOCK_CRITICAL_MS => 500,
        _ => 0,
    };
    inputs.insert("clock".to_owned(), clock);
    let late = record.troubles.contains_key(&RegionFault::Load);
    inputs.insert("load".to_owned(), if late { 500 } else { 1000 });
    let feeds = &record.report.feeds;
    if !feeds.is_empty() {
        let live = feeds.values().filter(|feed| feed.live).count();
        inputs.insert("feeds".to_owned(), permille(live, feeds.len()).max(100));
    }
    (inputs.values().copied().min().unwrap_or(0), inputs)
}
