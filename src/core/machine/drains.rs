//! Drains of regions: begun when people agree, ended when the last scope is back.

use super::{ApplyContext, Machine};
use crate::machine::diagnose;
use crate::machine::drain_plan;
use crate::model::command::{Answer, Outcome, RestoreRegion};
use crate::model::drain::{Drain, Stage};
use crate::model::promotion::PromotionId;
use crate::model::record::RecordKey;
use crate::model::refusal::Refusal;
use crate::model::report::RegionRecord;
use crate::model::rules::RuleChange;
use crate::model::scope::{PAUSE_MAX, Scope, ScopeId};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::{Link, RegionName};
use crate::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

impl Machine {
    /// Regions that are drained, or take back what left them.
    pub fn drains(&self) -> &BTreeMap<RegionName, Drain> {
        &self.drains
    }

    /// Whether a region takes no scope and no lead, because it is drained.
    pub fn is_cordoned(&self, region: &RegionName) -> bool {
        self.drains.get(region).is_some_and(|drain| drain.is_cordoned(self.clock.now))
    }

    /// The drain of a region about which nobody is to be woken.
    pub fn quiet(&self, region: &RegionName) -> Option<&Drain> {
        self.drains.get(region).filter(|drain| !drain.is_over(self.clock.now))
    }

    /// Whether a region may be drained for so long now.
    pub(super) fn may_drain(&self, region: &RegionName, span: Millis) -> Result<(), Refusal> {
        let no = |why: String| Err(Refusal::Invalid { what: format!("draining {region}"), why });
        if !self.regions.contains_key(region) {
            return no("it is not configured".to_owned());
        }
        if span == Millis::ZERO || span > PAUSE_MAX {
            let (span, most) = (self.typed(span), self.typed(PAUSE_MAX));
            return no(format!("{span} is not between 1 ms and {most}"));
        }
        let now = self.clock.now;
        if let Some(drain) = self.drains.values().find(|drain| !drain.is_over(now)) {
            let (other, rule, until) = (&drain.region, drain.rule, drain.until_wall);
            return no(match other == region {
                true => format!("it is drained until {until} ({rule})"),
                false => format!(
                    "{other} is, until {until} ({rule}), and two at once would leave no quorum: \
                     cryptorun region restore {other}"
                ),
            });
        }
        let lost = |other: &&RegionName| {
            *other != region && diagnose::region_lost(self, other).is_some_and(|d| d.confirmed)
        };
        match self.regions.keys().find(lost) {
            Some(other) => no(format!("{other} is lost, and two would leave no quorum")),
            None => Ok(()),
        }
    }

    /// Whether everything that may move has somewhere to go.
    pub(super) fn may_empty(&self, region: &RegionName, by: &OperatorId) -> Result<(), Refusal> {
        let stuck = drain_plan::planned(self, region, by)
            .into_iter()
            .find(|scope| scope.to.is_none() && !scope.stays);
        let Some(scope) = stuck else { return Ok(()) };
        let why = format!("{} has nowhere to go: {}", scope.scope, scope.why.unwrap_or_default());
        Err(Refusal::Invalid { what: format!("draining {region}"), why })
    }

    /// People have agreed to it.
    pub(super) fn begin_drain(
        &mut self,
        context: &mut ApplyContext,
        rule: &RuleChange,
        region: &RegionName,
        span: Millis,
    ) {
        let Actor::Person(by) = &rule.requester else { return };
        // What an earlier one moved away, and nobody took back, is still to come home.
        let left = self.drains.get(region).map(|drain| drain.left.clone()).unwrap_or_default();
        let drain = Drain {
            region: region.clone(),
            rule: rule.id,
            by: by.clone(),
            reason: rule.reason.clone(),
            people: rule.approvals.clone(),
            at: context.at,
            until_log: context.now() + span,
            // People read it.
            until_wall: WallTime((context.at.wall + span).0.div_ceil(1000) * 1000),
            left,
            stage: Stage::Away,
        };
        let why = rule.reason.as_deref().unwrap_or("none given");
        let detail = format!("until {} by {}: {why}", drain.until_wall, rule.id);
        context.touch(RecordKey::Drain(region.clone()));
        self.drains.insert(region.clone(), drain);
        self.note(context, "drain", region.as_str(), &detail);
    }

    /// The work there is over: what left comes back, under the names of those who agreed to the drain.
    pub(super) fn restore_region(
        &mut self,
        context: &mut ApplyContext,
        restore: &RestoreRegion,
    ) -> Answer {
        let who = context.person(Role::Operator)?;
        self.allowed_everywhere(&who, Role::Operator)?;
        let region = &restore.region;
        let Some(drain) = self.drains.get_mut(region) else {
            let what = format!("restoring {region}");
            return Err(Refusal::Invalid { what, why: "it is not drained".to_owned() });
        };
        drain.stage = Stage::Back;
        let left: Vec<String> = drain.left.iter().map(ToString::to_string).collect();
        let back = if left.is_empty() { "nothing had left".to_owned() } else { left.join(", ") };
        context.touch(RecordKey::Drain(region.clone()));
        self.note(context, "restore_region", region.as_str(), &format!("to come back: {back}"));
        self.end_drains(context);
        Ok(Outcome::Done)
    }

    /// The drain that stands behind a switchover that the controller asks for.
    pub(super) fn drain_behind(&self, scope: &Scope, to: &RegionName) -> Option<&Drain> {
        self.drains.values().find(|drain| drain.covers(scope, to, self.clock.now))
    }

    /// A promotion brought a scope from one region to another: it left, came home, or was moved on by
    /// somebody who wants it there.
    pub(super) fn scope_moved(
        &mut self,
        context: &mut ApplyContext,
        id: &ScopeId,
        from: &RegionName,
        by: PromotionId,
    ) {
        let Some(promotion) = self.promotions.get(&by) else { return };
        let promotion = promotion.clone();
        let follows = self.drains.values().any(|drain| drain.asked_for(&promotion));
        let by_person = matches!(promotion.requester, Actor::Person(_))
            || (promotion.was_agreed_before() && !follows); // At a time that people agreed to.
        let mut changed = Vec::new();
        for drain in self.drains.values_mut() {
            let touched = match drain.asked_for(&promotion) && *from == drain.region {
                true => drain.left.insert(id.clone()),
                false if promotion.to == drain.region || by_person => drain.left.remove(id),
                false => false,
            };
            changed.extend(touched.then(|| drain.region.clone()));
        }
        changed.into_iter().for_each(|region| context.touch(RecordKey::Drain(region)));
        self.end_drains(context);
    }

    /// Those whose last scope is back, once their region talks again: until then it is still the work there
    /// that keeps it away.
    pub(super) fn end_drains(&mut self, context: &mut ApplyContext) {
        let away = |region: &RegionName| {
            let record: Option<&RegionRecord> = self.regions.get(region);
            record.is_some_and(|record| matches!(record.link, Link::Isolated { .. }))
        };
        let back = |drain: &&Drain| {
            drain.stage == Stage::Back && drain.left.is_empty() && !away(&drain.region)
        };
        let ended: Vec<RegionName> =
            self.drains.values().filter(back).map(|drain| drain.region.clone()).collect();
        for region in ended {
            self.drains.remove(&region);
            context.touch(RecordKey::Drain(region.clone()));
            self.note(context, "restored_region", region.as_str(), "it has what was its own");
        }
    }
}
