//! Records the regions' reports and links.

use crate::machine::{ApplyContext, Machine, diagnose};
use crate::model::command::{CommandResult, Outcome, Report, SetLink};
use crate::model::record::RecordKey;
use crate::model::refusal::unknown_region;
use crate::model::report::RegionRecord;
use crate::model::users::{Actor, Role};
use crate::types::region::{Link, RegionName};
use crate::types::time::LogTime;

impl Machine {
    /// Returns the time of a region's last status report, unless that is too old to describe the present.
    pub fn fresh_report_time(&self, region: &RegionRecord) -> Option<LogTime> {
        region.reported_at.filter(|at| self.now().log.since(*at) < self.limits().report_fresh)
    }

    pub(in crate::machine) fn record_region_report(
        &mut self,
        context: &mut ApplyContext,
        report: &Report,
    ) -> CommandResult {
        let sender = match (context.actor, &self.cluster) {
            (Actor::Node(id), Some(cluster)) => cluster.config.region_of(*id),
            _ => None,
        };
        if sender != Some(&report.region) {
            return Err(context.not_allowed(Role::Admin));
        }
        let now = context.now();
        let fresh = self.limits().report_fresh;
        let Some(record) = self.health.regions.get_mut(&report.region) else {
            return Err(unknown_region(&report.region));
        };
        if record.reported_at.is_none_or(|last| now.since(last) >= fresh) {
            record.troubles.clear(); // Faults may have ended during the gap between reports.
        }
        record.report = report.report.clone();
        record.reported_at = Some(now);
        self.update_quarantine(context, &report.region);
        let troubles = diagnose::current_faults(self, &report.region);
        if let Some(record) = self.health.regions.get_mut(&report.region) {
            record.troubles.retain(|fault, _| troubles.contains(fault));
            for fault in troubles {
                let reported_since = record.report.fault_start(&fault, now);
                let since = record.troubles.entry(fault).or_insert(reported_since);
                *since = reported_since.min(*since);
            }
        }
        context.mark_record_changed(RecordKey::Region(report.region.clone()));
        Ok(Outcome::Done)
    }

    /// Starts or ends a region's clock quarantine after a report, and updates the workers' directives.
    fn update_quarantine(&mut self, context: &mut ApplyContext, region: &RegionName) {
        let wrong_at = diagnose::last_clock_fault(self, region);
        let Some(record) = self.health.regions.get_mut(region) else { return };
        let before = std::mem::replace(&mut record.clock_wrong_at, wrong_at);
        let (action, detail) = match (before, wrong_at) {
            (None, Some(_)) => ("quarantine", "its clock is off: nothing it stamped tells an age"),
            (Some(_), None) => ("quarantine_over", "its clock has been right for a minute"),
            _ => return,
        };
        self.append_audit(context, action, region.as_str(), detail);
        context.mark_directives_changed();
    }

    /// Returns the regions whose clocks are too wrong for their timestamps to be used.
    pub fn quarantined(&self) -> impl Iterator<Item = &RegionName> {
        self.health
            .regions
            .values()
            .filter(|r| r.clock_wrong_at.is_some())
            .map(|record| &record.name)
    }

    pub fn is_quarantined(&self, region: &RegionName) -> bool {
        self.health.regions.get(region).is_some_and(|record| record.clock_wrong_at.is_some())
    }

    pub(in crate::machine) fn set_link(
        &mut self,
        context: &mut ApplyContext,
        set: &SetLink,
    ) -> CommandResult {
        context.require_controller()?;
        let Some(record) = self.health.regions.get_mut(&set.region) else {
            return Err(unknown_region(&set.region));
        };
        let before = record.link;
        record.link = set.link;
        context.mark_record_changed(RecordKey::Region(set.region.clone()));
        if std::mem::discriminant(&before) != std::mem::discriminant(&set.link) {
            let link_state = match set.link {
                Link::Connected => "connected",
                Link::Isolated { .. } => "isolated",
                Link::Reconciling { .. } => "reconciling",
            };
            self.append_audit(context, "link", set.region.as_str(), link_state);
            self.end_drains(context);
        }
        Ok(Outcome::Done)
    }
}
