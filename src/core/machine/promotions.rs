//! Promotion commands: request, deny and cancel, and the start and end of each step.

use super::leases::finish;
use super::{ApplyContext, Machine};
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::audit::sentence;
use crate::model::checks::{self, CHECKS_SINCE};
use crate::model::command::{
    Answer, Cancel, Deny, Done, Outcome, RequestPromotion, StepDone, StepFailed, StepStarted,
};
use crate::model::config::LIVENESS_SINCE;
use crate::model::decision::Decision;
use crate::model::plan::Step;
use crate::model::promotion::{self, Kind, Promotion, PromotionId, State, StepRecord, StepState};
use crate::model::record::RecordKey;
use crate::model::refusal::Refusal;
use crate::model::scope::{Mode, Phase, Scope};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

impl Machine {
    pub(super) fn request_promotion(
        &mut self,
        context: &mut ApplyContext,
        ask: &RequestPromotion,
    ) -> Answer {
        let scope = self.scope(&ask.scope)?;
        let (by, people) = match context.actor {
            Actor::Person(id) => {
                self.allowed(id, Role::Operator, &ask.scope, Some(&ask.to))?;
                let (at, reason) = (context.at, ask.reason.clone());
                let approval = promotion::Approval { at, reason, certificate: None };
                (Requester::Person(id.clone()), BTreeMap::from([(id.clone(), approval)]))
            }
            Actor::Controller => match self.advance_approvers(scope, &ask.to, context) {
                Some((by, names)) if ask.kind == Kind::Switchover => (Requester::Before(by), names),
                _ => (Requester::Controller, BTreeMap::new()),
            },
            other => {
                return Err(Refusal::NotAllowed { who: other.to_string(), role: Role::Operator });
            }
        };
        if by.person().is_some() && ask.kind == Kind::Emergency && is_blank(&ask.reason) {
            return Err(Refusal::ReasonMissing { what: "an emergency".to_owned() });
        }
        self.named_holder_holds(scope, ask.from.as_ref())?;
        self.nothing_in_the_way(ask)?;
        let decision = decide::decide(
            self,
            &MoveRequest {
                kind: ask.kind,
                scope: ask.scope.clone(),
                to: ask.to.clone(),
                by,
                promotion: None,
            },
        )?;
        if decision.blocking().next().is_some() {
            return Err(Refusal::Predicates {
                kind: ask.kind,
                scope: ask.scope.clone(),
                to: ask.to.clone(),
                predicates: decision.predicates,
            });
        }
        let plan = decision.plan.hash();
        if let Some(named) = ask.plan.filter(|named| *named != plan) {
            return Err(Refusal::PlanChanged { named: named.short(), current: plan.short() });
        }
        let id = self.open_promotion(context, ask, decision, people);
        if *context.actor == Actor::Controller && ask.kind == Kind::Switchover {
            self.unschedule(context, &ask.scope);
        }
        let people_missing = self.promotion(id)?.people_missing();
        Ok(Outcome::Promotion { id, people_missing })
    }

    fn open_promotion(
        &mut self,
        context: &mut ApplyContext,
        ask: &RequestPromotion,
        decision: Decision,
        approvals: BTreeMap<OperatorId, promotion::Approval>,
    ) -> PromotionId {
        let id = PromotionId(self.clock.next_promotion);
        self.clock.next_promotion += 1;
        let limits = self.limits();
        let mode = self.scopes.get(&ask.scope).map(|scope| scope.mode);
        let alone = *context.actor == Actor::Controller
            && mode == Some(Mode::Auto)
            && (ask.kind == Kind::Switchover || decision.people.0 == 0);
        let evidence = sentence::evidence(&decision);
        let bundle = Hash::of(evidence.as_bytes());
        let promotion = Promotion {
            id,
            kind: ask.kind,
            scope: ask.scope.clone(),
            from: decision.from.clone(),
            to: ask.to.clone(),
            requester: context.actor.clone(),
            reason: ask.reason.clone().filter(|reason| !reason.trim().is_empty()),
            opened: context.at,
            expires_log: context.now() + limits.approval,
            expires_wall: context.at.wall + limits.approval,
            bound: self.bound(&decision),
            steps: decision
                .plan
                .steps
                .iter()
                .map(|step| StepRecord {
                    step: *step,
                    attempt: 1,
                    state: StepState::Pending,
                    started: None,
                    ended: None,
                })
                .collect(),
            plan: decision.plan,
            evidence: bundle,
            people_needed: if alone { 0 } else { decision.people.0 },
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
        let missing = promotion.people_missing();
        let detail = sentence::RequestSummary::of(&promotion).to_string();
        let along: Vec<(OperatorId, String)> = match context.actor {
            Actor::Person(_) => Vec::new(), // The user is already audited as the requester.
            _ => promotion
                .approvals
                .iter()
                .map(|(who, a)| (who.clone(), sentence::approval(&promotion, a.reason.as_deref())))
                .collect(),
        };
        context.touch(RecordKey::Promotion(id));
        self.promotions.insert(id, promotion);
        self.index_record(&RecordKey::Promotion(id));
        self.note(context, "request", &id.to_string(), &detail);
        self.note(context, "evidence", &id.to_string(), &evidence);
        for (who, detail) in along {
            self.note_as(context, Actor::Person(who), "approve", &id.to_string(), &detail);
        }
        if missing == 0 {
            self.agree(context, id);
        }
        id
    }

    pub(super) fn deny(&mut self, context: &mut ApplyContext, deny: &Deny) -> Answer {
        let by = context.person(Role::Approver)?;
        let promotion = self.promotion(deny.promotion)?.clone();
        self.allowed(&by, Role::Approver, &promotion.scope, Some(&promotion.to))?;
        if deny.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing { what: format!("denying {}", promotion.id) });
        }
        self.before_reserve(&promotion)?;
        let why = deny.reason.clone();
        self.stop_early(context, &promotion, promotion::Outcome::Denied { by, why });
        Ok(Outcome::Done)
    }

    pub(super) fn cancel(&mut self, context: &mut ApplyContext, cancel: &Cancel) -> Answer {
        let by = context.person(Role::Operator)?;
        let promotion = self.promotion(cancel.promotion)?.clone();
        let own = promotion.requester == *context.actor;
        let role = if own { Role::Operator } else { Role::Approver };
        self.allowed(&by, role, &promotion.scope, Some(&promotion.to))?;
        self.before_reserve(&promotion)?;
        let by = context.actor.clone();
        self.stop_early(context, &promotion, promotion::Outcome::Cancelled { by });
        Ok(Outcome::Done)
    }

    /// Ends a promotion before `Reserve`. A draining holder resumes writing.
    fn stop_early(
        &mut self,
        context: &mut ApplyContext,
        promotion: &Promotion,
        outcome: promotion::Outcome,
    ) {
        let draining = self
            .scopes
            .get(&promotion.scope)
            .is_some_and(|scope| scope.moving == Some(promotion.id));
        if draining {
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
        outcome: promotion::Outcome,
    ) {
        let at = context.at;
        let (word, detail) = (outcome.as_str(), describe(&outcome));
        self.change_promotion(context, id, |promotion| {
            promotion.state = State::Ended(outcome);
            promotion.ended = Some(at);
        });
        match context.actor {
            Actor::Node(_) => self.note_time(context, word, &id.to_string(), &detail), // A node is the actor only for a tick.
            _ => self.note(context, word, &id.to_string(), &detail),
        }
    }

    pub(super) fn step_started(
        &mut self,
        context: &mut ApplyContext,
        step: &StepStarted,
    ) -> Answer {
        context.controller_only()?;
        let promotion = self.promotion(step.promotion)?;
        self.at_step(promotion, step.step, step.attempt, &StepState::Pending)?;
        let scope = promotion.scope.clone();
        if step.step == Step::Drain {
            if self.live_lease(&scope).is_none() {
                return Err(Refusal::WrongPhase {
                    scope: scope.clone(),
                    phase: self.scope(&scope)?.phase.to_string(),
                    needs: "a live lease".to_owned(),
                });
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

    pub(super) fn step_done(&mut self, context: &mut ApplyContext, done: &StepDone) -> Answer {
        context.controller_only()?;
        let promotion = self.promotion(done.promotion)?.clone();
        self.at_step(&promotion, done.step, done.attempt, &StepState::Started)?;
        let at = context.at;
        let wrong =
            || Refusal::NotAtStep { promotion: done.promotion, step: done.step.to_string() };
        let note = match (&done.done, done.step) {
            (Done::Barrier(end), Step::Drain) => {
                self.barrier_holds(&promotion, *end)?;
                self.change_promotion(context, promotion.id, |p| p.barrier = Some(*end));
                format!("barrier after record {end}")
            }
            (Done::Sealed { unsealed, .. }, Step::Seal) => {
                self.sealed(context, promotion.id, unsealed)?
            }
            // `Drain` and `Seal` need their own result types. `Reserve` and `Grant` are finished by their own commands.
            (_, Step::Drain | Step::Seal | Step::Reserve | Step::Grant) => return Err(wrong()),
            (Done::Note(note), Step::Report) if promotion.plan.only_assigns() => {
                self.assign_idle(context, &promotion)?;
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
        let is_validation = checks::round(promotion.id, done.step).is_some();
        if is_validation && self.has_cluster_version(CHECKS_SINCE) {
            let detail = format!("{}: {note}", done.step);
            self.note(context, "validated", &promotion.id.to_string(), &detail);
        }
        let measured = self.measure(&promotion, done.step, context);
        self.change_promotion(context, promotion.id, |promotion| {
            finish(promotion, done.step, at, note);
            if let Some(measured) = measured {
                promotion.measured = measured;
            }
        });
        self.change_scope(context, &promotion.scope, |_| {});
        if done.step == Step::Report {
            self.settle(context, &promotion.scope);
            self.end_promotion(context, promotion.id, promotion::Outcome::Done);
        }
        Ok(Outcome::Done)
    }

    /// Moves a job's scope between two runs. No lease exists, so no writer is affected.
    fn assign_idle(
        &mut self,
        context: &mut ApplyContext,
        promotion: &Promotion,
    ) -> Result<(), Refusal> {
        let Promotion { id, scope, from, to, .. } = promotion;
        let found = self.scope(scope)?;
        if !found.is_idle() {
            let (phase, needs) = (found.phase.to_string(), "a job between two runs".to_owned());
            return Err(Refusal::WrongPhase { scope: scope.clone(), phase, needs });
        }
        self.change_scope(context, scope, |scope| {
            scope.assigned = to.clone();
            scope.assignment_version += 1;
        });
        self.scope_moved(context, scope, from, *id);
        self.end_rivals(context, scope, *id);
        Ok(())
    }

    pub(super) fn step_failed(
        &mut self,
        context: &mut ApplyContext,
        failed: &StepFailed,
    ) -> Answer {
        context.controller_only()?;
        let promotion = self.promotion(failed.promotion)?.clone();
        self.at_step(&promotion, failed.step, failed.attempt, &StepState::Started)?;
        let at = context.at;
        self.change_promotion(context, failed.promotion, |promotion| {
            if let Some(record) = promotion.steps.iter_mut().find(|r| r.step == failed.step) {
                record.state = StepState::Failed { why: failed.why.clone() };
                record.ended = Some(at);
            }
        });
        if !promotion.is_past_grant() {
            let why = format!("{} failed: {}", failed.step, failed.why);
            self.undo(context, failed.promotion, &why);
        } else if failed.step == Step::Validate && self.has_cluster_version(CHECKS_SINCE) {
            let detail = format!("{} failed: {}", failed.step, failed.why);
            self.note(context, "validated", &promotion.id.to_string(), &detail);
        }
        Ok(Outcome::Done)
    }

    /// Checks that the holder reports `end` as its barrier, and that the target's copy ends there too.
    fn barrier_holds(
        &self,
        promotion: &Promotion,
        end: crate::types::position::Position,
    ) -> Result<(), Refusal> {
        let report = |region: &RegionName| self.sink_of(region, &promotion.scope).map(|(_, r)| r);
        let stopped = report(&promotion.from).and_then(|report| report.barrier);
        let target = report(&promotion.to).map(|report| report.end).unwrap_or_default();
        if stopped == Some(end) && target == end {
            return Ok(());
        }
        Err(Refusal::TailMissing { has: target.seq, needs: end.seq })
    }

    /// Returns the timings known at the end of a step. The write pause uses the sinks' timestamps if available.
    fn measure(
        &self,
        promotion: &Promotion,
        step: Step,
        context: &ApplyContext,
    ) -> Option<promotion::Measured> {
        let mut measured = promotion.measured.clone();
        match step {
            // The scope will not remember when it became vacant, so record the outage up to this point.
            Step::Preflight if self.has_cluster_version(LIVENESS_SINCE) => {
                let scope = self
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
        self.promotions.get(&id).ok_or(Refusal::NoPromotion { promotion: id })
    }

    fn at_step(
        &self,
        promotion: &Promotion,
        step: Step,
        attempt: u32,
        state: &StepState,
    ) -> Result<(), Refusal> {
        let at = promotion.state == State::Running
            && promotion
                .current()
                .is_some_and(|r| r.step == step && r.attempt == attempt && r.state == *state);
        if at {
            return Ok(());
        }
        Err(Refusal::NotAtStep { promotion: promotion.id, step: step.to_string() })
    }

    fn before_reserve(&self, promotion: &Promotion) -> Result<(), Refusal> {
        match &promotion.state {
            State::Ended(outcome) => Err(Refusal::Ended {
                promotion: promotion.id,
                outcome: outcome.as_str().to_owned(),
            }),
            _ if promotion.token.is_some() => Err(Refusal::TooLate {
                promotion: promotion.id,
                step: Step::Reserve.to_string(),
                hint: "let it end, then ask for a promotion back".to_owned(),
            }),
            _ => Ok(()),
        }
    }

    fn named_holder_holds(&self, scope: &Scope, named: Option<&RegionName>) -> Result<(), Refusal> {
        let Some(from) = named.filter(|from| **from != scope.assigned) else { return Ok(()) };
        let epoch = scope.epoch();
        Err(Refusal::NotTheHolder {
            from: from.clone(),
            scope: scope.id.clone(),
            holder: scope.assigned.clone(),
            epoch: epoch.map_or(0, |epoch| epoch.token.epoch),
            detail: epoch.map_or(String::new(), |epoch| {
                let promotion = epoch.promotion.map(|p| format!(", {p}")).unwrap_or_default();
                format!(" ({}{promotion})", epoch.at.wall)
            }),
        })
    }

    /// Checks that no other promotion is moving the scope, and that no identical request is waiting.
    fn nothing_in_the_way(&self, ask: &RequestPromotion) -> Result<(), Refusal> {
        for other in self.open_promotions().filter(|p| p.is_open() && p.scope == ask.scope) {
            let running = other.state == State::Running && !other.is_past_grant();
            if running {
                return Err(Refusal::Moving { scope: ask.scope.clone(), promotion: other.id });
            }
            if other.state == State::Waiting && other.kind == ask.kind && other.to == ask.to {
                return Err(Refusal::AlreadyAsked { promotion: other.id });
            }
        }
        Ok(())
    }
}

pub(super) fn is_blank(reason: &Option<String>) -> bool {
    reason.as_deref().is_none_or(|text| text.trim().is_empty())
}

fn describe(outcome: &promotion::Outcome) -> String {
    use promotion::Outcome as End;
    match outcome {
        End::Done => "the scope is where it should be".to_owned(),
        End::RolledBack { why } => why.clone(),
        End::Superseded { by } => format!("by {by}"),
        End::Denied { by, why } => format!("by {by}: {why}"),
        End::Cancelled { by } => format!("by {by}"),
        End::Expired => "nobody agreed in time".to_owned(),
        End::Void { differences } => differences
            .iter()
            .map(|d| format!("{} was {}, is {}", d.field, d.bound, d.now))
            .collect::<Vec<_>>()
            .join("; "),
    }
}
