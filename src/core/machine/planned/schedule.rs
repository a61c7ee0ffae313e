//! Scheduled switchovers. Each is kept until it starts, is cancelled or is missed.

use crate::machine::{ApplyContext, Machine};
use crate::model::approvals::Approvals;
use crate::model::notify::NOTICE_AGE_MAX;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::rules::{self, RuleChange, RuleId, VoidCause};
use crate::model::schedule::{ATTEMPT_WINDOW, SCHEDULE_AHEAD_MAX, Scheduled};
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::RegionName;
use crate::types::time::WallTime;
use std::collections::BTreeMap;

impl Machine {
    /// Returns the approved scheduled switchovers, at most one per scope.
    pub fn schedule(&self) -> &BTreeMap<ScopeId, Scheduled> {
        &self.planned.schedule
    }

    /// Checks that a switchover of a scope to a region may be scheduled for the given time.
    pub(in crate::machine) fn may_schedule(
        &self,
        id: &ScopeId,
        to: &RegionName,
        at: WallTime,
    ) -> Result<(), Refusal> {
        let refuse = |why| Err(Operation::Schedule { scope: id.clone(), at }.refuse(why));
        let policy = &self.scope(id)?.policy;
        let home = policy.residency.as_ref().is_none_or(|home| home == to);
        let now = self.clock.now.wall;
        match self.planned.schedule.get(id).filter(|other| other.missed.is_none()) {
            _ if !home || !policy.members.contains(to) => {
                refuse(Problem::NotAMember { to: to.clone() })
            }
            _ if at <= now => refuse(Problem::InThePast { now }),
            _ if at > now + SCHEDULE_AHEAD_MAX => {
                refuse(Problem::TooFarAhead { max: SCHEDULE_AHEAD_MAX })
            }
            Some(other) => {
                refuse(Problem::Scheduled { to: other.to.clone(), at: other.at, rule: other.rule })
            }
            None => Ok(()),
        }
    }

    /// Stores a scheduled switchover that has been approved.
    pub(in crate::machine) fn add_scheduled(
        &mut self,
        context: &mut ApplyContext,
        rule: &RuleChange,
        (scope, to, at): (&ScopeId, &RegionName, WallTime),
    ) {
        let Actor::Person(by) = &rule.requester else { return };
        let scheduled = Scheduled {
            scope: scope.clone(),
            to: to.clone(),
            at,
            rule: rule.id,
            by: by.clone(),
            reason: rule.reason.clone(),
            people: rule.approvals.clone(),
            missed: None,
        };
        context.mark_record_changed(RecordKey::Scheduled(scope.clone()));
        self.planned.schedule.insert(scope.clone(), scheduled);
    }

    /// Returns the rule change, its requester and its approvals for a switchover that the controller requests, taken
    /// from the scheduled switchover or the drain that it carries out.
    pub(in crate::machine) fn preapproved_requester_and_approvals(
        &self,
        scope: &Scope,
        to: &RegionName,
        context: &ApplyContext,
    ) -> Option<(RuleId, OperatorId, Approvals)> {
        let scheduled =
            self.planned.schedule.get(&scope.id).filter(|it| it.is_due(context.at) && it.to == *to);
        if let Some(it) = scheduled {
            let approvals = it.people.inherited(it.rule, context.at);
            return Some((it.rule, it.by.clone(), approvals));
        }
        let drain = self.covering_drain(scope, to)?;
        Some((drain.rule, drain.by.clone(), drain.people.inherited(drain.rule, context.at)))
    }

    /// Removes a scope's scheduled switchover, once it has a promotion or is no longer wanted.
    pub(in crate::machine) fn unschedule(&mut self, context: &mut ApplyContext, scope: &ScopeId) {
        if self.planned.schedule.remove(scope).is_some() {
            context.mark_record_changed(RecordKey::Scheduled(scope.clone()));
        }
    }

    /// Cancels the switchover that a rule change scheduled. Returns `false` if there is none.
    pub(in crate::machine) fn cancel_scheduled(
        &mut self,
        context: &mut ApplyContext,
        who: &OperatorId,
        rule: RuleId,
    ) -> Result<bool, Refusal> {
        let Some(found) = self.planned.schedule.values().find(|it| it.rule == rule) else {
            return Ok(false);
        };
        if found.by != *who {
            self.require_global_role(who, Role::Approver)?;
        }
        let scope = found.scope.clone();
        let detail = format!("{scope} stays where it is");
        self.append_audit(context, "cancelled", &rule.to_string(), &detail);
        self.unschedule(context, &scope);
        self.set_rule_outcome(context, rule, rules::RuleOutcome::Cancelled { by: who.clone() });
        Ok(true)
    }

    /// Marks scheduled switchovers as missed when their start window has passed, and removes missed ones that are too
    /// old to notify about.
    pub(in crate::machine) fn expire_scheduled(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        let over = |it: &&Scheduled| match it.missed {
            None => now.wall >= it.at + ATTEMPT_WINDOW,
            Some(missed) => now.log.since(missed.log) >= NOTICE_AGE_MAX,
        };
        let all: Vec<Scheduled> = self.planned.schedule.values().filter(over).cloned().collect();
        for it in all {
            if it.missed.is_some() {
                self.unschedule(context, &it.scope);
                continue;
            }
            let why = VoidCause::Missed { scope: it.scope.clone(), to: it.to.clone(), at: it.at };
            self.append_timed_audit(context, "missed", &it.rule.to_string(), &why.raw());
            self.set_rule_outcome(context, it.rule, rules::RuleOutcome::Void { why });
            context.mark_record_changed(RecordKey::Scheduled(it.scope.clone()));
            self.planned.schedule.insert(it.scope.clone(), Scheduled { missed: Some(now), ..it });
        }
    }
}
