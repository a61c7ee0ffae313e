//! Region drains. A drain begins when it is approved, and ends when the last scope has returned.

use crate::machine::{ApplyContext, Machine, diagnose, drain_plan};
use crate::model::command::{CommandResult, Outcome, RestoreRegion};
use crate::model::drain::{Drain, Stage};
use crate::model::promotion::PromotionId;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::report::RegionRecord;
use crate::model::rules::RuleChange;
use crate::model::scope::{PAUSE_MAX, Scope, ScopeId};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::{Link, RegionName};
use crate::types::text::{comma_list, raw_reason};
use crate::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

impl Machine {
    /// Returns the drains of regions that are drained or whose scopes are returning.
    pub fn drains(&self) -> &BTreeMap<RegionName, Drain> {
        &self.planned.drains
    }

    /// Returns whether a region is drained, and therefore accepts neither scopes nor Raft leadership.
    pub fn is_cordoned(&self, region: &RegionName) -> bool {
        self.planned.drains.get(region).is_some_and(|drain| drain.is_cordoned(self.clock.now))
    }

    /// Returns a region's unexpired drain, which silences the region's alerts.
    pub fn silencing_drain(&self, region: &RegionName) -> Option<&Drain> {
        self.planned.drains.get(region).filter(|drain| !drain.is_over(self.clock.now))
    }

    /// Checks that a region may be drained now for the given duration.
    ///
    /// # Errors
    /// The region or the duration is invalid, or the drain would leave no quorum.
    pub fn may_drain(&self, region: &RegionName, span: Millis) -> Result<(), Refusal> {
        let refuse = |why| Err(Operation::Drain { region: region.clone() }.refuse(why));
        if !self.health.regions.contains_key(region) {
            return refuse(Problem::UnknownRegion);
        }
        if span == Millis::ZERO || span > PAUSE_MAX {
            return refuse(Problem::Duration { span, max: PAUSE_MAX });
        }
        let now = self.clock.now;
        if let Some(drain) = self.planned.drains.values().find(|drain| !drain.is_over(now)) {
            let (other, rule, until) = (&drain.region, drain.rule, drain.until_wall);
            return refuse(match other == region {
                true => Problem::Drained { until, rule },
                false => Problem::OtherDrained { other: other.clone(), until, rule },
            });
        }
        let lost = |other: &&RegionName| {
            *other != region && diagnose::region_lost(self, other).is_some_and(|d| d.confirmed)
        };
        match self.health.regions.keys().find(lost) {
            Some(other) => refuse(Problem::OtherLost { other: other.clone() }),
            None => Ok(()),
        }
    }

    /// Checks that every movable scope of a region has an allowed target.
    pub(in crate::machine) fn require_drain_targets(
        &self,
        region: &RegionName,
        by: &OperatorId,
    ) -> Result<(), Refusal> {
        let stuck = drain_plan::plan_moves(self, region, by).into_iter().find_map(|it| {
            Some(Problem::NoTarget {
                scope: it.scope,
                why: Box::new(it.why.filter(|_| !it.stays)?),
            })
        });
        stuck.map_or(Ok(()), |why| Err(Operation::Drain { region: region.clone() }.refuse(why)))
    }

    /// Starts an approved drain.
    pub(in crate::machine) fn begin_drain(
        &mut self,
        context: &mut ApplyContext,
        rule: &RuleChange,
        region: &RegionName,
        span: Millis,
    ) {
        let Actor::Person(by) = &rule.requester else { return };
        // Scopes that an earlier drain moved away, and that have not returned, must still return.
        let left =
            self.planned.drains.get(region).map(|drain| drain.left.clone()).unwrap_or_default();
        let drain = Drain {
            region: region.clone(),
            rule: rule.id,
            by: by.clone(),
            reason: rule.reason.clone(),
            people: rule.approvals.clone(),
            at: context.at,
            until_log: context.now() + span,
            // Rounded up to a second, because users read this time.
            until_wall: WallTime((context.at.wall + span).0.div_ceil(1000) * 1000),
            left,
            stage: Stage::Away,
        };
        let why = raw_reason(&rule.reason);
        let detail = format!("until {} by {}: {why}", drain.until_wall, rule.id);
        context.mark_record_changed(RecordKey::Drain(region.clone()));
        self.planned.drains.insert(region.clone(), drain);
        self.append_audit(context, "drain", region.as_str(), &detail);
    }

    /// Ends a region's maintenance. Its scopes return under the approvals that were given for the drain.
    pub(in crate::machine) fn restore_region(
        &mut self,
        context: &mut ApplyContext,
        restore: &RestoreRegion,
    ) -> CommandResult {
        let who = context.require_user(Role::Operator)?;
        self.require_global_role(&who, Role::Operator)?;
        let region = &restore.region;
        let Some(drain) = self.planned.drains.get_mut(region) else {
            return Err(Operation::EndDrain { region: region.clone() }.refuse(Problem::NotDrained));
        };
        drain.stage = Stage::Back;
        let back = if drain.left.is_empty() {
            "nothing had left".to_owned()
        } else {
            comma_list(&drain.left)
        };
        context.mark_record_changed(RecordKey::Drain(region.clone()));
        let detail = format!("to come back: {back}");
        self.append_audit(context, "restore_region", region.as_str(), &detail);
        self.end_drains(context);
        Ok(Outcome::Done)
    }

    /// Returns the region drain whose approvals also authorize the controller's switchover of a scope to the region
    /// `to`.
    pub(super) fn covering_drain(&self, scope: &Scope, to: &RegionName) -> Option<&Drain> {
        self.planned.drains.values().find(|drain| drain.authorizes_move(scope, to, self.clock.now))
    }

    /// Updates the drains after a promotion has moved a scope. The scope may have left a drained region, returned to
    /// it, or been moved elsewhere by a user, in which case it does not return.
    pub(in crate::machine) fn update_drains_after_move(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        from: &RegionName,
        by: PromotionId,
    ) {
        let Some(promotion) = self.promotions.all.get(&by) else { return };
        let promotion = promotion.clone();
        let follows = self.planned.drains.values().any(|drain| drain.is_origin_of(&promotion));
        let by_user = matches!(promotion.requester, Actor::Person(_))
            || (promotion.is_preapproved() && !follows); // Users scheduled this switchover.
        let mut changed = Vec::new();
        for drain in self.planned.drains.values_mut() {
            let touched = match drain.is_origin_of(&promotion) && *from == drain.region {
                true => drain.left.insert(id.clone()),
                false if promotion.to == drain.region || by_user => drain.left.remove(id),
                false => false,
            };
            changed.extend(touched.then(|| drain.region.clone()));
        }
        changed
            .into_iter()
            .for_each(|region| context.mark_record_changed(RecordKey::Drain(region)));
        self.end_drains(context);
    }

    /// Ends the drains whose scopes have all returned. A drain stays while its region is isolated, because the
    /// maintenance still explains the isolation.
    pub(in crate::machine) fn end_drains(&mut self, context: &mut ApplyContext) {
        let is_isolated = |region: &RegionName| {
            let record: Option<&RegionRecord> = self.health.regions.get(region);
            record.is_some_and(|record| matches!(record.link, Link::Isolated { .. }))
        };
        let back = |drain: &&Drain| {
            drain.stage == Stage::Back && drain.left.is_empty() && !is_isolated(&drain.region)
        };
        let ended: Vec<RegionName> =
            self.planned.drains.values().filter(back).map(|drain| drain.region.clone()).collect();
        for region in ended {
            self.planned.drains.remove(&region);
            context.mark_record_changed(RecordKey::Drain(region.clone()));
            let detail = "it has what was its own";
            self.append_audit(context, "restored_region", region.as_str(), detail);
        }
    }
}
