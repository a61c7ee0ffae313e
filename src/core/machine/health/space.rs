//! Keeps the trend of each volume. Workers renew through any node, so their volumes are watched while their own is down.

use crate::machine::{ApplyContext, Machine};
use crate::model::disk_space::DiskSpace;
use crate::model::record::RecordKey;
use crate::model::report::RegionRecord;
use crate::types::time::Millis;

const SAMPLE_INTERVAL: Millis = Millis::secs(10);
/// How long the trend of a volume outlasts its process's reports.
const TREND_KEPT: Millis = Millis::mins(60);

impl Machine {
    pub(in crate::machine) fn record_disk_space(&mut self, context: &mut ApplyContext) {
        let now = context.now();
        let measured = |region: &RegionRecord| {
            let node = region.report.space.filter(|_| self.fresh_report_time(region).is_some());
            let workers = self.live_workers().filter(|it| it.region == region.name);
            let workers =
                workers.filter_map(|it| Some((it.key.worker.to_string(), it.report.space?)));
            let is_due = |(process, _): &(String, DiskSpace)| {
                region.space.get(process).is_none_or(|it| now.since(it.seen) >= SAMPLE_INTERVAL)
            };
            let all = workers.chain(node.map(|it| ("node".to_owned(), it)));
            all.filter(is_due).collect::<Vec<_>>()
        };
        let due: Vec<_> = self.regions().values().map(measured).collect();
        for (region, spaces) in self.health.regions.values_mut().zip(due) {
            for (process, space) in spaces {
                region.space.entry(process).or_default().record(space, now);
                region.space.retain(|_, it| now.since(it.seen) < TREND_KEPT);
                context.mark_record_changed(RecordKey::Region(region.name.clone()));
            }
        }
    }
}
