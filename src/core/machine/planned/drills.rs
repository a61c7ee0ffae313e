//! The state of recurring drills. The controller decides each step (`controller/drills.rs`); this module checks that the
//! approved plan covers it, and keeps the measurements.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome, RequestPromotion};
use crate::model::drill::{
    Drill, DrillEvent, DrillFault, DrillMove, DrillPlan, DrillReport, DrillResult, INTERVAL_MAX,
    RecordDrill, WINDOW_MIN,
};
use crate::model::promotion::{Kind, PromotionId, PromotionOutcome, State, StepState};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::rules::{RuleChange, RuleId, RuleOutcome};
use crate::model::scope::{ScopeId, Tier};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::time::Millis;
use std::collections::BTreeMap;

impl Machine {
    /// Returns the approved drills, at most one per scope.
    pub fn drills(&self) -> &BTreeMap<ScopeId, Drill> {
        &self.planned.drills
    }

    pub(in crate::machine) fn may_add_drill(&self, plan: &DrillPlan) -> Result<(), Refusal> {
        let DrillPlan { scope: id, home, to, at, every, window } = plan;
        let refuse = |why| Err(Operation::Drill { scope: id.clone() }.refuse(why));
        match self.planned.drills.get(id) {
            Some(other) => refuse(Problem::HasDrill { rule: other.rule }),
            _ if id.tier == Tier::Hot => refuse(Problem::HotDrill),
            _ if self.scope(id)?.assigned != *home => {
                refuse(Problem::NotAtHome { home: home.clone() })
            }
            _ if home == to => refuse(Problem::AlreadyIn { to: to.clone() }),
            _ if *every > INTERVAL_MAX => refuse(Problem::IntervalTooLong { max: INTERVAL_MAX }),
            _ if window > every || *window < WINDOW_MIN => {
                refuse(Problem::Window { min: WINDOW_MIN })
            }
            _ => self.may_schedule(id, to, *at),
        }
    }

    pub(in crate::machine) fn add_drill(
        &mut self,
        context: &mut ApplyContext,
        rule: &RuleChange,
        plan: &DrillPlan,
    ) {
        let Actor::Person(by) = &rule.requester else { return };
        let drill = Drill {
            plan: plan.clone(),
            rule: rule.id,
            by: by.clone(),
            people: rule.approvals.clone(),
            due: plan.at,
            moves: Vec::new(),
            last: None,
            failed: None,
        };
        context.mark_record_changed(RecordKey::Drill(plan.scope.clone()));
        self.planned.drills.insert(plan.scope.clone(), drill);
    }

    /// Returns the drill whose approvals cover a request of the controller.
    pub(in crate::machine) fn covering_drill(
        &self,
        request: &RequestPromotion,
    ) -> Result<&Drill, Refusal> {
        let refuse = |why| Operation::Drill { scope: request.scope.clone() }.refuse(why);
        let drill =
            self.planned.drills.get(&request.scope).ok_or_else(|| refuse(Problem::NoDrill))?;
        let (plan, scope, now) = (&drill.plan, self.scope(&request.scope)?, self.clock.now.wall);
        let is_covered = match drill.moves.last() {
            None => {
                (&scope.assigned, &request.to, request.kind)
                    == (&plan.home, &plan.to, Kind::Switchover)
                    && (drill.due..plan.after_thirds(drill.due, 1)).contains(&now)
            }
            Some(last) => {
                (&scope.assigned, &request.to) == (&plan.to, &plan.home)
                    && request.kind != Kind::Emergency
                    && last.ended_at.is_some()
            }
        };
        if !is_covered {
            return Err(refuse(Problem::NotCovered));
        }
        if drill.people.len() < scope.policy.people as usize {
            return Err(refuse(Problem::TooFewApprovals));
        }
        for who in drill.people.keys() {
            self.require_role(who, Role::Operator, &request.scope, Some(&request.to))?;
        }
        Ok(drill)
    }

    /// Adds a promotion to its scope's current run.
    pub(in crate::machine) fn begin_drill_move(
        &mut self,
        context: &mut ApplyContext,
        request: &RequestPromotion,
        id: PromotionId,
    ) {
        let holds_by = self.leases.scopes.get(&request.scope).and_then(|it| it.epoch()?.promotion);
        let requested_at = context.at.wall;
        self.change_drill(context, &request.scope, |drill| {
            // A return that was rolled back also makes the target take the lease again.
            let is_first_return = drill.moves.len() == 1;
            if let Some(out) = drill.moves.first_mut()
                && (request.kind == Kind::Failover
                    || is_first_return && holds_by != Some(out.promotion))
            {
                out.failure
                    .get_or_insert_with(|| DrillFault::TargetFailed { region: out.to.clone() });
            }
            drill.moves.push(DrillMove {
                promotion: id,
                to: request.to.clone(),
                requested_at,
                ended_at: None,
                write_pause_ms: None,
                fresh_ms: None,
                failure: None,
            });
        });
    }

    /// Copies the result of an ended promotion into the drill that requested it, if any.
    pub(in crate::machine) fn end_drill_move(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
    ) {
        let Some(promotion) = self.promotions.all.get(&id).filter(|it| it.is_of_drill()) else {
            return;
        };
        let failed_step = promotion.steps.iter().find_map(|it| match &it.state {
            StepState::Failed { why } => {
                Some(DrillFault::StepFailed { promotion: id, step: it.step, why: why.clone() })
            }
            _ => None,
        });
        let failure = failed_step.or(match &promotion.state {
            State::Ended(PromotionOutcome::Done) | State::Waiting | State::Running => None,
            State::Ended(outcome) => {
                Some(DrillFault::Ended { promotion: id, outcome: outcome.clone() })
            }
        });
        let (scope, pause, at) =
            (promotion.scope.clone(), promotion.measured.write_pause_ms, context.at.wall);
        self.change_drill(context, &scope, |drill| {
            if let Some(it) = drill.moves.iter_mut().find(|it| it.promotion == id) {
                (it.ended_at, it.write_pause_ms, it.failure) = (Some(at), pause, failure);
            }
        });
    }

    pub(in crate::machine) fn record_drill(
        &mut self,
        context: &mut ApplyContext,
        record: &RecordDrill,
    ) -> CommandResult {
        context.require_controller()?;
        let (scope, now) = (&record.scope, context.at);
        let outdated = || Operation::Drill { scope: scope.clone() }.refuse(Problem::StepOver);
        let mut drill = self
            .planned
            .drills
            .get(scope)
            .filter(|it| it.due == record.due)
            .ok_or_else(outdated)?
            .clone();
        match &record.event {
            DrillEvent::Fresh(id) => {
                let last = drill
                    .moves
                    .last_mut()
                    .filter(|it| it.promotion == *id && it.fresh_ms.is_none());
                let last = last.ok_or_else(outdated)?;
                last.fresh_ms = Some(now.wall.since(last.requested_at).0);
            }
            DrillEvent::Ended { result, why } => {
                let is_open = drill.moves.last().is_some_and(|it| it.ended_at.is_none());
                if is_open || drill.moves.is_empty() != (*result == DrillResult::Skipped) {
                    return Err(outdated());
                }
                let (moves, fresh_target) =
                    (std::mem::take(&mut drill.moves), drill.plan.fresh_target());
                let report = DrillReport {
                    ended: now,
                    result: *result,
                    why: why.clone(),
                    moves,
                    fresh_target,
                };
                self.append_audit(
                    context,
                    "drill",
                    &scope.to_string(),
                    &format!("{} {report}", drill.rule),
                );
                match result {
                    DrillResult::Passed => drill.failed = None,
                    DrillResult::Failed => drill.failed = Some(report.clone()),
                    DrillResult::Skipped => {}
                }
                // Runs that could no longer start, because this one or an outage took so long, are left out.
                let late = now.wall.since(drill.plan.after_thirds(drill.due, 1)).0;
                let every = drill.plan.every.0;
                (drill.due, drill.last) =
                    (drill.due + Millis((late / every + 1) * every), Some(report));
            }
        }
        self.change_drill(context, scope, |it| *it = drill);
        Ok(Outcome::Done)
    }

    /// Ends the drill that a rule change approved. Returns `false` if there is none.
    pub(in crate::machine) fn cancel_drill(
        &mut self,
        context: &mut ApplyContext,
        who: &OperatorId,
        rule: RuleId,
    ) -> Result<bool, Refusal> {
        let Some(drill) = self.planned.drills.values().find(|it| it.rule == rule) else {
            return Ok(false);
        };
        if drill.by != *who {
            self.require_global_role(who, Role::Approver)?;
        }
        let scope = drill.plan.scope.clone();
        self.planned.drills.remove(&scope);
        self.append_audit(
            context,
            "cancelled",
            &rule.to_string(),
            &format!("{scope} stays where it is"),
        );
        context.mark_record_changed(RecordKey::Drill(scope));
        self.set_rule_outcome(context, rule, RuleOutcome::Cancelled { by: who.clone() });
        Ok(true)
    }

    /// Drops the run that a restored drill had in progress. Its schedule goes on.
    pub(in crate::machine) fn reset_drills(&mut self, context: &mut ApplyContext) {
        for scope in self.planned.drills.keys().cloned().collect::<Vec<_>>() {
            self.change_drill(context, &scope, |drill| drill.moves.clear());
        }
    }

    /// Removes the drills of retired scopes.
    pub(in crate::machine) fn forget_drills(&mut self, context: &mut ApplyContext) {
        for (id, _) in
            self.planned.drills.extract_if(.., |id, _| !self.leases.scopes.contains_key(id))
        {
            context.mark_record_changed(RecordKey::Drill(id));
        }
    }

    fn change_drill(
        &mut self,
        context: &mut ApplyContext,
        scope: &ScopeId,
        change: impl FnOnce(&mut Drill),
    ) {
        if let Some(drill) = self.planned.drills.get_mut(scope) {
            change(drill);
            context.mark_record_changed(RecordKey::Drill(scope.clone()));
        }
    }
}
