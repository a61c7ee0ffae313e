//! Promotion commands: request, deny and cancel, and the start and end of each step.

pub(super) mod actual_loss;
mod approvals;
mod break_glass;
mod pauses;
pub mod silence;
pub mod traffic;

use super::leases::{finish_step, not_at_step, wrong_phase};
use super::{ApplyContext, Machine};
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::approvals::Approvals;
use crate::model::audit::sentence;
use crate::model::audit::sentence::AuditFact;
use crate::model::break_glass::BrokenGlass;
use crate::model::checks;
use crate::model::command::{
    Cancel, CommandResult, Deny, Done, Outcome, RequestPromotion, StepDone, StepFailed, StepStarted,
};
use crate::model::decision::Decision;
use crate::model::plan::Step;
use crate::model::promotion::{
    self, Kind, Promotion, PromotionId, Reason, State, StepFailure, StepNote, StepRecord, StepState,
};
use crate::model::record::RecordKey;
use crate::model::refusal::{Needs, Operation, Refusal};
use crate::model::scope::{Mode, Phase, Scope};
use crate::model::statement::{ProposalId, SignedStatement};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PromotionsState {
    pub(super) all: BTreeMap<PromotionId, Promotion>,
    pub(super) unreviewed_break_glass: BTreeMap<PromotionId, BrokenGlass>,
}

impl Machine {
    pub fn promotions(&self) -> &BTreeMap<PromotionId, Promotion> {
        &self.promotions.all
    }

    pub(super) fn change_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        change: impl FnOnce(&mut Promotion),
    ) {
        if let Some(promotion) = self.promotions.all.get_mut(&id) {
            change(promotion);
            context.mark_record_changed(RecordKey::Promotion(id));
        }
    }

    pub(super) fn request_promotion(
        &mut self,
        context: &mut ApplyContext,
        request: &RequestPromotion,
    ) -> CommandResult {
        let scope = self.scope(&request.scope)?;
        let mut signed_in_advance = None;
        let is_of_drill = *context.actor == Actor::Controller
            && matches!(request.reason, Some(Reason::Drill { .. }));
        let (by, people) = match context.actor {
            Actor::Person(id) => {
                self.require_role(id, Role::Operator, &request.scope, Some(&request.to))?;
                let reason = request.reason.as_ref().map(|it| it.raw().into());
                let own = Approvals::of_requester(id, reason, context.at, self.roster().is_some());
                (Requester::Person(id.clone()), own)
            }
            Actor::Controller if is_of_drill => {
                let drill = self.covering_drill(request)?;
                signed_in_advance = self.advance_approval(drill.rule, scope, &request.to)?;
                let people = drill.people.inherited(drill.rule, context.at);
                (Requester::PreApproved(drill.by.clone()), people)
            }
            Actor::Controller => {
                match self.preapproved_requester_and_approvals(scope, &request.to, context) {
                    Some((rule, by, names)) if request.kind == Kind::Switchover => {
                        signed_in_advance = self.advance_approval(rule, scope, &request.to)?;
                        (Requester::PreApproved(by), names)
                    }
                    _ => (Requester::Controller, Approvals::default()),
                }
            }
            _ => return Err(context.not_allowed(Role::Operator)),
        };
        if by.person().is_some() && request.kind == Kind::Emergency {
            Operation::Emergency
                .require_reason(&request.reason.as_ref().map(Reason::raw).unwrap_or_default())?;
        }
        self.require_named_holder(scope, request.from.as_ref())?;
        self.require_no_conflicting_promotion(request)?;
        let wanted = MoveRequest::new(request.kind, &request.scope, &request.to, by);
        let decision = decide::decide(self, &wanted)?;
        if decision.blocking().next().is_some() {
            return Err(Refusal::Predicates {
                kind: request.kind,
                scope: request.scope.clone(),
                to: request.to.clone(),
                predicates: decision.predicates,
            });
        }
        let plan = decision.plan.hash();
        if let Some(named) = request.plan.filter(|named| *named != plan) {
            return Err(Refusal::PlanChanged { named: named.short(), current: plan });
        }
        if is_of_drill {
            self.begin_drill_move(context, request, PromotionId(self.clock.next_promotion));
        }
        let id = self.open_promotion(context, request, decision, people, signed_in_advance);
        if *context.actor == Actor::Controller && request.kind == Kind::Switchover && !is_of_drill {
            self.unschedule(context, &request.scope);
        }
        let people_missing = self.promotion(id)?.approvals_missing();
        Ok(Outcome::Promotion { id, people_missing })
    }

    fn open_promotion(
        &mut self,
        context: &mut ApplyContext,
        request: &RequestPromotion,
        decision: Decision,
        approvals: Approvals,
        signed_in_advance: Option<SignedStatement>,
    ) -> PromotionId {
        let id = PromotionId(self.clock.next_promotion);
        self.clock.next_promotion += 1;
        let limits = self.limits();
        let mode = self.leases.scopes.get(&request.scope).map(|scope| scope.mode);
        let is_automatic = *context.actor == Actor::Controller
            && mode == Some(Mode::Auto)
            && (request.kind == Kind::Switchover || decision.people.0 == 0);
        let evidence = sentence::evidence(&decision, context.wording);
        let pending = |&step: &Step| StepRecord {
            step,
            attempt: 1,
            state: StepState::Pending,
            started: None,
            ended: None,
        };
        let promotion = Promotion {
            waived_approvals: 0,
            id,
            kind: request.kind,
            scope: request.scope.clone(),
            from: decision.from.clone(),
            to: request.to.clone(),
            requester: context.actor.clone(),
            reason: request.reason.clone().filter(|reason| !reason.raw().trim().is_empty()),
            drill: match (context.actor, &request.reason) {
                (Actor::Controller, Some(Reason::Drill { rule, .. })) => Some(*rule),
                _ => None,
            },
            opened: context.at,
            expires_log: context.now() + limits.approval,
            expires_wall: context.at.wall + limits.approval,
            bound: self.approval_terms(&decision),
            steps: decision.plan.steps.iter().map(pending).collect(),
            plan: decision.plan,
            evidence: Hash::of(evidence.as_bytes()),
            people_needed: if is_automatic { 0 } else { decision.people.0 },
            approvals,
            state: State::Waiting,
            rung: None,
            agreed: None,
            token: None,
            candidate: None,
            barrier: None,
            start: None,
            unsealed: Vec::new(),
            loss: decision.loss,
            measured: Default::default(),
            ended: None,
        };
        let missing = promotion.approvals_missing();
        let detail = sentence::RequestSummary::of(&promotion).to_string();
        let advance_approvals: Vec<(OperatorId, String)> = match context.actor {
            Actor::Person(_) => Vec::new(), // The user is already audited as the requester.
            _ => promotion
                .approvals
                .iter()
                .map(|(who, a)| {
                    (
                        who.clone(),
                        sentence::format_approval(&promotion, a.reason.as_ref().map(|it| it.raw())),
                    )
                })
                .collect(),
        };
        context.mark_record_changed(RecordKey::Promotion(id));
        self.promotions.all.insert(id, promotion);
        self.index_record(&RecordKey::Promotion(id));
        self.append_audit(context, "request", &id.to_string(), &detail);
        self.append_audit(context, "evidence", &id.to_string(), &evidence);
        match signed_in_advance {
            Some(signed) => self.store_statement(context, ProposalId::Promotion(id), signed),
            None if missing > 0 => self.state_promotion(context, id),
            None => {}
        }
        for (who, detail) in advance_approvals {
            self.append_audit_as(context, Actor::Person(who), "approve", &id.to_string(), &detail);
        }
        if missing == 0 {
            self.start_promotion(context, id);
        }
        id
    }

    pub(super) fn deny(&mut self, context: &mut ApplyContext, deny: &Deny) -> CommandResult {
        let by = context.require_user(Role::Approver)?;
        let promotion = self.promotion(deny.promotion)?.clone();
        self.require_role(&by, Role::Approver, &promotion.scope, Some(&promotion.to))?;
        Operation::Deny { request: ProposalId::Promotion(promotion.id) }
            .require_reason(&deny.reason)?;
        self.require_before_reserve(&promotion)?;
        let why = deny.reason.clone();
        self.stop_early(context, &promotion, promotion::PromotionOutcome::Denied { by, why });
        Ok(Outcome::Done)
    }

    pub(super) fn cancel(&mut self, context: &mut ApplyContext, cancel: &Cancel) -> CommandResult {
        let by = context.require_user(Role::Operator)?;
        let promotion = self.promotion(cancel.promotion)?.clone();
        let own = promotion.requester == *context.actor;
        let role = if own { Role::Operator } else { Role::Approver };
        self.require_role(&by, role, &promotion.scope, Some(&promotion.to))?;
        self.require_before_reserve(&promotion)?;
        let by = context.actor.clone();
        self.stop_early(context, &promotion, promotion::PromotionOutcome::Cancelled { by });
        self.append_cancel_reason(context, promotion.id, cancel.reason.as_deref());
        Ok(Outcome::Done)
    }

    /// Ends a promotion before its `Reserve` step. A holder that was told to stop writing resumes.
    fn stop_early(
        &mut self,
        context: &mut ApplyContext,
        promotion: &Promotion,
        outcome: promotion::PromotionOutcome,
    ) {
        if self
            .leases
            .scopes
            .get(&promotion.scope)
            .is_some_and(|it| it.moving == Some(promotion.id))
        {
            self.change_scope(context, &promotion.scope, |scope| {
                scope.moving = None;
                if scope.phase == Phase::Draining {
                    scope.phase = Phase::Active;
                }
            });
        }
        self.end_promotion(context, promotion.id, outcome);
    }

    pub(super) fn end_promotion(
        &mut self,
        context: &mut ApplyContext,
        id: PromotionId,
        outcome: promotion::PromotionOutcome,
    ) {
        let at = context.at;
        let (action, detail) =
            (outcome.as_str(), (context.wording)(AuditFact::PromotionEnd(&outcome)));
        self.change_promotion(context, id, |promotion| {
            promotion.state = State::Ended(outcome);
            promotion.ended = Some(at);
        });
        self.append_end_audit(context, action, id, &detail);
        self.end_drill_move(context, id);
    }

    pub(super) fn step_started(
        &mut self,
        context: &mut ApplyContext,
        step: &StepStarted,
    ) -> CommandResult {
        context.require_controller()?;
        let promotion = self.promotion(step.promotion)?;
        self.require_step(promotion, step.step, step.attempt, &StepState::Pending)?;
        let scope = promotion.scope.clone();
        if step.step == Step::Drain {
            if self.live_lease(&scope).is_none() {
                return Err(wrong_phase(self.scope(&scope)?, Needs::LiveLease));
            }
            self.change_scope(context, &scope, |scope| {
                scope.phase = Phase::Draining;
                scope.moving = Some(step.promotion);
            });
        } else {
            // Workers' directives depend on the step.
            self.change_scope(context, &scope, |_| {});
        }
        let at = context.at;
        self.change_promotion(context, step.promotion, |promotion| {
            if let Some(record) = promotion.steps.iter_mut().find(|r| r.step == step.step) {
                record.state = StepState::Started;
                record.started = Some(at);
            }
        });
        Ok(Outcome::Done)
    }

    pub(super) fn step_done(
        &mut self,
        context: &mut ApplyContext,
        done: &StepDone,
    ) -> CommandResult {
        context.require_controller()?;
        let promotion = self.promotion(done.promotion)?.clone();
        self.require_step(&promotion, done.step, done.attempt, &StepState::Started)?;
        let at = context.at;
        let wrong = || not_at_step(done.promotion, done.step);
        let note = match (&done.done, done.step) {
            (Done::Barrier(end), Step::Drain) => {
                self.verify_barrier(&promotion, *end)?;
                self.change_promotion(context, promotion.id, |p| p.barrier = Some(*end));
                StepNote::Barrier { end: *end }
            }
            (Done::Sealed { unsealed, .. }, Step::Seal) => {
                self.record_seals(context, promotion.id, unsealed)?
            }
            // `Drain` and `Seal` need their own result types. `Reserve` and `Grant` are finished by their own commands.
            (_, Step::Drain | Step::Seal | Step::Reserve | Step::Grant) => return Err(wrong()),
            (Done::Note(note), Step::Report) if promotion.plan.only_assigns() => {
                self.assign_idle_job_scope(context, &promotion)?;
                note.clone()
            }
            (Done::Note(note), _) => note.clone(),
            (Done::Skipped(why), _) => {
                let why = why.clone();
                self.change_promotion(context, promotion.id, |promotion| {
                    if let Some(record) = promotion.steps.iter_mut().find(|r| r.step == done.step) {
                        record.state = StepState::Skipped { why };
                        record.ended = Some(at);
                    }
                });
                return Ok(Outcome::Done);
            }
            _ => return Err(wrong()),
        };
        let is_validation = checks::validation_round_number(promotion.id, done.step).is_some();
        if is_validation {
            let detail = format!("{}: {}", done.step, note.raw());
            self.append_audit(context, "validated", &promotion.id.to_string(), &detail);
        }
        let measured = self.measure_durations(&promotion, done.step, context);
        self.change_promotion(context, promotion.id, |promotion| {
            finish_step(promotion, done.step, at, note);
            if let Some(measured) = measured {
                promotion.measured = measured;
            }
        });
        self.change_scope(context, &promotion.scope, |_| {});
        if done.step == Step::Report {
            self.record_known_losses(context, &promotion.scope);
            self.end_promotion(context, promotion.id, promotion::PromotionOutcome::Done);
        }
        Ok(Outcome::Done)
    }

    /// Assigns a job's scope to the promotion's target while the job is between two runs. No lease exists, so no writer
    /// is affected.
    fn assign_idle_job_scope(
        &mut self,
        context: &mut ApplyContext,
        promotion: &Promotion,
    ) -> Result<(), Refusal> {
        let Promotion { id, scope, from, to, .. } = promotion;
        let found = self.scope(scope)?;
        if !found.is_idle() {
            return Err(wrong_phase(found, Needs::IdleJob));
        }
        if let Some(difference) = self.insufficient_signatures(promotion) {
            return Err(Refusal::Void { promotion: *id, differences: vec![difference] });
        }
        self.change_scope(context, scope, |scope| {
            scope.assigned = to.clone();
            scope.assignment_version += 1;
        });
        self.record_proof(context, ProposalId::Promotion(*id), scope);
        self.update_drains_after_move(context, scope, from, *id);
        self.supersede_waiting_promotions(context, scope, *id);
        Ok(())
    }

    pub(super) fn step_failed(
        &mut self,
        context: &mut ApplyContext,
        failed: &StepFailed,
    ) -> CommandResult {
        context.require_controller()?;
        let promotion = self.promotion(failed.promotion)?.clone();
        self.require_step(&promotion, failed.step, failed.attempt, &StepState::Started)?;
        let at = context.at;
        self.change_promotion(context, failed.promotion, |promotion| {
            if let Some(record) = promotion.steps.iter_mut().find(|r| r.step == failed.step) {
                record.state = StepState::Failed { why: failed.why.clone() };
                record.ended = Some(at);
            }
        });
        let why = StepFailure::Step { step: failed.step, why: Box::new(failed.why.clone()) };
        if !promotion.is_past_grant() {
            self.roll_back_promotion(context, failed.promotion, why);
        } else if failed.step == Step::Validate {
            self.append_audit(context, "validated", &promotion.id.to_string(), &why.raw());
        }
        Ok(Outcome::Done)
    }

    /// Checks that the holder reports `end` as the last record that it wrote before it stopped, and that the target's
    /// copy ends there too.
    fn verify_barrier(&self, promotion: &Promotion, end: Position) -> Result<(), Refusal> {
        let report = |region: &RegionName| self.sink_of(region, &promotion.scope).map(|(_, r)| r);
        let stopped = report(&promotion.from).and_then(|report| report.barrier);
        let target = report(&promotion.to).map(|report| report.end).unwrap_or_default();
        if stopped == Some(end) && target == end {
            return Ok(());
        }
        Err(Refusal::TailMissing { has: target.seq, needs: end.seq })
    }

    /// Returns the promotion's measured durations as far as they are known at the end of a step. The length of the
    /// write pause is computed from the sinks' timestamps if they are available.
    fn measure_durations(
        &self,
        promotion: &Promotion,
        step: Step,
        context: &ApplyContext,
    ) -> Option<promotion::Measured> {
        let mut measured = promotion.measured.clone();
        match step {
            // Later steps overwrite the time at which the scope lost its holder, so record the length of the outage so
            // far.
            Step::Preflight => {
                let scope = self
                    .leases
                    .scopes
                    .get(&promotion.scope)
                    .filter(|it| it.lease.is_none() && !it.is_idle())?;
                let unrenewed =
                    if scope.kept_until.is_some() { Millis::ZERO } else { self.timing()?.ttl };
                measured.write_pause_ms =
                    Some(context.now().since(scope.phase_since).0 + unrenewed.0);
            }
            Step::Activate => {
                let preflight = promotion.steps.iter().find(|it| it.step == Step::Preflight);
                let outage = measured.write_pause_ms.zip(preflight.and_then(|it| it.ended));
                let outage = outage.map(|(before, at)| before + context.now().since(at.log).0);
                let of = |region| self.sink_of(region, &promotion.scope).map(|(_, r)| r);
                let first = of(&promotion.to).and_then(|report| report.first_visible);
                let last = of(&promotion.from).and_then(|report| report.last_visible);
                measured.write_pause_ms =
                    first.zip(last).map(|(first, last)| first.since(last).0).or(outage);
                measured.move_ms = promotion.agreed.map(|at| context.now().since(at.log).0);
            }
            _ => return None,
        }
        Some(measured)
    }

    pub(super) fn promotion(&self, id: PromotionId) -> Result<&Promotion, Refusal> {
        self.promotions.all.get(&id).ok_or(Refusal::NoPromotion { promotion: id })
    }

    fn require_step(
        &self,
        promotion: &Promotion,
        step: Step,
        attempt: u32,
        state: &StepState,
    ) -> Result<(), Refusal> {
        let is_current = promotion.state == State::Running
            && promotion
                .current_step()
                .is_some_and(|r| r.step == step && r.attempt == attempt && r.state == *state);
        if is_current { Ok(()) } else { Err(not_at_step(promotion.id, step)) }
    }

    fn require_before_reserve(&self, promotion: &Promotion) -> Result<(), Refusal> {
        match &promotion.state {
            State::Ended(outcome) => {
                Err(Refusal::Ended { promotion: promotion.id, outcome: outcome.clone() })
            }
            _ if promotion.token.is_some() => {
                Err(Refusal::TooLate { promotion: promotion.id, step: Some(Step::Reserve) })
            }
            _ => Ok(()),
        }
    }

    fn require_named_holder(
        &self,
        scope: &Scope,
        named: Option<&RegionName>,
    ) -> Result<(), Refusal> {
        let Some(from) = named.filter(|from| **from != scope.assigned) else { return Ok(()) };
        Err(Refusal::NotTheHolder {
            from: from.clone(),
            scope: scope.id.clone(),
            holder: scope.assigned.clone(),
            epoch: scope.epoch().cloned().map(Box::new),
        })
    }

    /// Checks that no other promotion is moving the scope, and that no identical request is waiting.
    fn require_no_conflicting_promotion(&self, request: &RequestPromotion) -> Result<(), Refusal> {
        for other in self.open_promotions().filter(|p| p.is_open() && p.scope == request.scope) {
            let running = other.state == State::Running && !other.is_past_grant();
            if running {
                return Err(Refusal::Moving { scope: request.scope.clone(), promotion: other.id });
            }
            if other.state == State::Waiting && other.kind == request.kind && other.to == request.to
            {
                return Err(Refusal::AlreadyAsked { promotion: other.id });
            }
        }
        Ok(())
    }
}
