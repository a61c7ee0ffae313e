//! The step runner: derives from the state machine the commands that the leader's controller should propose next.
//!
//! The current leader calls it after every applied entry and every second. It keeps no state: the next leader computes
//! the same commands from the same state, so a promotion continues after any change of leader. Proposing a command
//! twice is harmless, because `apply` refuses the second.

mod validation;

use crate::controller::{drills, feed_stand_in, scheduler};
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::machine::diagnose::{self, Diagnosis};
use crate::machine::{Machine, drain_plan, traffic};
use crate::model::command::{
    self, Command, CommandResult, Done, Entry, Grant, RequestPromotion, Reserve, Rollback,
    StepDone, StepFailed, StepStarted,
};
use crate::model::decision::{Choice, Predicate, PredicateName, Verdict};
use crate::model::plan::Step;
use crate::model::promotion::{
    Kind, Measured, Missing, Promotion, PromotionId, Reason, State, StepFailure, StepNote,
    StepRecord, StepState,
};
use crate::model::scope::{Mode, Phase, Reservation, Scope, SinkRole};
use crate::model::session::{Session, SessionKey};
use crate::model::users::Actor;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::sync::Arc;

/// How long a new grant inside the scope's assigned region waits for that region's sink to reject older tokens. After
/// this time the attempt is rolled back and retried.
const REGRANT_SEAL_MAX: Millis = Millis::secs(30);
/// How long a switchover's drain step waits for a second replica, once the target has received the holder's last
/// record.
const SECOND_REPLICA_WAIT: Millis = Millis::secs(5);

/// Returns the commands to propose now as [`crate::model::users::Actor::Controller`].
pub fn due_commands(machine: &Machine) -> Vec<Command> {
    let mut commands = Vec::new();
    for scope in machine.scopes().values() {
        let running =
            machine.open_promotions().filter(|p| p.scope == scope.id && p.state == State::Running);
        let mut moving = false;
        for promotion in running {
            // A job that has started to run is not interrupted: its switchover counts as moving the scope only between
            // two runs.
            moving |=
                !promotion.is_past_grant() && (scope.is_idle() || !promotion.plan.only_assigns());
            commands.extend(next_step_command(machine, scope, promotion));
        }
        if !moving {
            commands.extend(regrant(machine, scope));
            commands.extend(machine.automatic_merge(scope).map(Command::Reconcile));
            // A drill's failover is already approved, so users are not asked for another one.
            match drills::next_command(machine, scope) {
                Some(command) if is_drill_step_possible(machine, &command) => {
                    commands.push(command)
                }
                _ => {
                    commands.extend(request_failover(machine, scope));
                    commands.extend(request_automatic_switchover(machine, scope));
                }
            }
        }
    }
    let reason = Some("a new cluster has this protection".to_owned());
    commands.extend(
        machine
            .missing_protection()
            .map(|change| Command::ProposeRules(command::ProposeRules { change, reason })),
    );
    commands
}

/// Returns whether `apply` would accept a drill's command. A refused one must not hold up a failover.
fn is_drill_step_possible(machine: &Machine, command: &Command) -> bool {
    apply_as_controller(&mut machine.clone_without_history(), 0, command).is_ok()
}

/// Returns whether any promotion is running and not yet granted. Writes to its scope have stopped or soon will, and its
/// progress depends on the workers' reports.
pub fn is_any_promotion_under_way(machine: &Machine) -> bool {
    machine.open_promotions().any(|p| p.state == State::Running && !p.is_past_grant())
}

/// The maximum number of planning iterations in [`plan_ahead`]. A promotion needs six iterations between two responses
/// from workers.
const MAX_LOOKAHEAD_ROUNDS: usize = 16;

/// Returns the commands that `next` yields now, and those that it would yield afterwards if nothing intervened. They
/// may be proposed together in this order, so that a chain of steps takes one commit instead of one per step.
///
/// While a promotion is under way, `in_flight` (the entries that the leader has appended but not yet seen committed) is
/// taken into account too. A command that a report allows is then proposed right after that report, and both take one
/// commit.
///
/// A speculative command is included only if a copy of the state machine accepted it. If the real state has changed
/// meanwhile, `apply` refuses the commands that no longer fit, as it does for a late leader. If an entry is lost from
/// the log, so are the entries after it.
pub fn plan_ahead<'a>(
    machine: &Machine,
    index: u64,
    in_flight: impl IntoIterator<Item = &'a Arc<Entry>>,
    next: impl Fn(&Machine) -> Vec<Command>,
) -> Vec<Command> {
    let (copy, mut ahead) = (|| machine.clone_without_history(), None);
    if is_any_promotion_under_way(machine) {
        for entry in in_flight.into_iter().filter(|entry| machine.may_change_state(&entry.command))
        {
            ahead.get_or_insert_with(copy).apply(index, entry);
        }
    }
    let mut wanted = next(ahead.as_ref().unwrap_or(machine));
    let mut proposed = Vec::new();
    for round in 0..MAX_LOOKAHEAD_ROUNDS {
        let before = proposed.len();
        for command in wanted {
            let is_accepted =
                apply_as_controller(ahead.get_or_insert_with(copy), index, &command).is_ok();
            if is_accepted || round == 0 {
                proposed.push(command);
            }
        }
        if proposed.len() == before {
            break;
        }
        wanted = next(ahead.as_ref().unwrap_or(machine));
        wanted.retain(|command| !proposed.contains(command));
    }
    proposed
}

/// Applies a command as the controller, at the state machine's current time.
pub(crate) fn apply_as_controller(
    machine: &mut Machine,
    index: u64,
    command: &Command,
) -> CommandResult {
    let (stamp, command) = (machine.now(), command.clone());
    let entry = Entry { stamp, actor: Actor::Controller, via: None, request: None, command };
    machine.apply(index, &entry).answer
}

/// Returns a switchover request that needs no new approval: a scheduled switchover, part of a region drain, or a change
/// of the feed that serves a region.
fn request_automatic_switchover(machine: &Machine, scope: &Scope) -> Option<Command> {
    let (to, reason) = scheduler::next_move(machine, scope)
        .or_else(|| drain_plan::next_move(machine, scope))
        .or_else(|| feed_stand_in::next_move(machine, scope))?;
    Some(promotion_request(scope, Kind::Switchover, to, reason))
}

pub(super) fn promotion_request(
    scope: &Scope,
    kind: Kind,
    to: RegionName,
    reason: Reason,
) -> Command {
    let (scope, from, reason) = (scope.id.clone(), Some(scope.assigned.clone()), Some(reason));
    Command::RequestPromotion(RequestPromotion { kind, scope, from, to, reason, plan: None })
}

fn rollback(scope: &Scope, promotion: Option<PromotionId>, why: StepFailure) -> Command {
    Command::Rollback(Rollback { scope: scope.id.clone(), promotion, why })
}

/// Returns the next command of a grant inside the assigned region: reserve, wait for its sink to seal, then grant.
fn regrant(machine: &Machine, scope: &Scope) -> Option<Command> {
    if let Some(reservation) = &scope.reservation {
        return finish_regrant(machine, scope, reservation);
    }
    if scope.phase != Phase::Vacant || scope.lease.is_some() || scope.moving.is_some() {
        return None;
    }
    let (session, _) = machine.sink_of(&scope.assigned, &scope.id)?;
    if !machine.is_eligible_for_regrant(scope, session) {
        return None; // For example, the sink lacks records or the worker keeps crashing. A grant then needs approval.
    }
    Some(Command::Reserve(Reserve {
        scope: scope.id.clone(),
        promotion: None,
        candidate: session.key.clone(),
    }))
}

fn finish_regrant(machine: &Machine, scope: &Scope, reservation: &Reservation) -> Option<Command> {
    if reservation.promotion.is_some() {
        return None;
    }
    let waited = machine.now().log.since(reservation.at);
    let gone = machine.live_session(&reservation.candidate).is_none();
    if gone || waited > REGRANT_SEAL_MAX {
        let why = if gone { StepFailure::NoCandidate } else { StepFailure::NotFenced };
        return Some(rollback(scope, None, why));
    }
    let sealed = machine.sealed_end_positions(scope, reservation).contains_key(&reservation.region);
    let ready = sealed && scope.lease_blocking_grant().is_none();
    ready.then(|| Command::Grant(Grant { scope: scope.id.clone(), token: reservation.token }))
}

/// Requests a failover or an emergency when the holder is lost, read-only or stalled, and again if a request expires
/// while the cause persists.
fn request_failover(machine: &Machine, scope: &Scope) -> Option<Command> {
    let waiting = machine
        .open_promotions()
        .any(|p| p.scope == scope.id && p.state == State::Waiting && p.kind != Kind::Switchover);
    if waiting {
        return None;
    }
    let SuggestedMove { kind, to, cause } = suggest_move(machine, scope)?;
    let limit = reached_limit(machine, scope, kind, &to).map(Box::new);
    Some(promotion_request(
        scope,
        kind,
        to,
        Reason::Fault { class: cause.class, evidence: cause.evidence, limit },
    ))
}

/// Returns the condition that explains why a failover in mode `auto` needs approval, if the controller's cooldown or daily
/// budget forbids an automatic one.
fn reached_limit(
    machine: &Machine,
    scope: &Scope,
    kind: Kind,
    to: &RegionName,
) -> Option<Predicate> {
    let request = MoveRequest::new(kind, &scope.id, to, Requester::Controller);
    let decision = decide::decide(machine, &request).ok()?;
    let is_limit =
        |it: &&Predicate| it.name == PredicateName::Cooldown && it.verdict == Verdict::No;
    decision.predicates.iter().find(is_limit).filter(|_| decision.choice == Choice::Ask).cloned()
}

/// A move that the controller would request.
pub struct SuggestedMove {
    pub kind: Kind,
    pub to: RegionName,
    /// The diagnosis that justifies the move.
    pub cause: Diagnosis,
}

/// Returns the move that the controller would request now, ignoring requests that already wait.
pub fn suggest_move(machine: &Machine, scope: &Scope) -> Option<SuggestedMove> {
    if scope.mode == Mode::Observe || scope.policy.members.len() < 2 {
        return None;
    }
    let cause = diagnose::failover_cause(machine, scope).filter(|found| found.confirmed)?;
    let (kind, to) = best_candidate(machine, scope)?;
    Some(SuggestedMove { kind, to, cause })
}

/// Returns the kind and the target of the controller's best move. A failover ranks above an emergency promotion, then
/// the target with the most data wins, and then the configured order of the members decides.
fn best_candidate(machine: &Machine, scope: &Scope) -> Option<(Kind, RegionName)> {
    let mut found: Vec<_> = Vec::new();
    for kind in [Kind::Failover, Kind::Emergency] {
        for (rank, to) in
            scope.policy.members.iter().enumerate().filter(|(_, to)| **to != scope.assigned)
        {
            let request = MoveRequest::new(kind, &scope.id, to, Requester::Controller);
            if decide::decide(machine, &request).is_ok_and(|it| it.choice != Choice::Refuse) {
                let end = machine.sink_of(to, &scope.id).map_or(0, |(_, report)| report.end.seq);
                found.push((kind, std::cmp::Reverse(end), rank, to.clone()));
            }
        }
    }
    found.into_iter().min().map(|(kind, _, _, to)| (kind, to))
}

/// Returns the next command of a running promotion.
fn next_step_command(machine: &Machine, scope: &Scope, promotion: &Promotion) -> Option<Command> {
    let record = promotion.current_step()?;
    if record.state == StepState::Pending {
        if record.step == Step::Drain && machine.live_lease(&scope.id).is_none() {
            // There is no holder to stop, and waiting would block a regrant of the scope.
            return Some(rollback(scope, Some(promotion.id), StepFailure::LeaseEndedEarly));
        }
        return Some(Command::StepStarted(StepStarted {
            promotion: promotion.id,
            step: record.step,
            attempt: record.attempt,
        }));
    }
    let run = StepRun { machine, scope, promotion, record };
    let next = match record.step {
        Step::Preflight => run.preflight(),
        Step::Drain => run.drain(),
        Step::Reserve => run.reserve(),
        Step::Seal => run.with_reservation(StepRun::seal),
        Step::FetchTail => run.with_reservation(StepRun::fetch_tail),
        Step::Grant => run.with_reservation(StepRun::grant),
        Step::Activate => run.activate(),
        Step::InvalidateCaches => run.invalidate_caches(),
        Step::Redirect => run.redirect(),
        Step::Validate => run.validate(),
        Step::Report if promotion.plan.only_assigns() => match scope.is_idle() {
            true => Some(run.done(StepNote::NextRun { region: promotion.to.clone() })),
            false => run.fail_if_late(Missing::JobEnd),
        },
        Step::Report => Some(run.done(run.summary())),
    };
    next.or_else(|| run.finish_if_lease_ended())
}

/// The current step of a promotion, evaluated at the state machine's time.
struct StepRun<'a> {
    machine: &'a Machine,
    scope: &'a Scope,
    promotion: &'a Promotion,
    record: &'a StepRecord,
}

impl<'a> StepRun<'a> {
    fn done(&self, note: StepNote) -> Command {
        self.finish_with(Done::Note(note))
    }

    fn skip(&self, why: StepNote) -> Command {
        self.finish_with(Done::Skipped(why))
    }

    fn finish_with(&self, done: Done) -> Command {
        Command::StepDone(StepDone {
            promotion: self.promotion.id,
            step: self.record.step,
            attempt: self.record.attempt,
            done,
        })
    }

    fn failed(&self, why: StepFailure) -> Command {
        Command::StepFailed(StepFailed {
            promotion: self.promotion.id,
            step: self.record.step,
            attempt: self.record.attempt,
            why,
        })
    }

    fn elapsed(&self) -> Millis {
        self.record.started.map_or(Millis::ZERO, |at| self.machine.now().log.since(at.log))
    }

    fn is_past_deadline(&self) -> bool {
        self.elapsed() > self.record.step.deadline(self.machine.session_expiry())
    }

    fn fail_if_late(&self, missing: Missing) -> Option<Command> {
        self.is_past_deadline()
            .then(|| self.failed(StepFailure::Late { missing, waited: self.elapsed() }))
    }

    /// Returns a region's copy, unless it is unreachable, or is excluded from moves and not the target's.
    fn sink_session_and_report(
        &self,
        region: &RegionName,
    ) -> Option<(&'a Session, &'a crate::model::report::ScopeReport)> {
        match *region == self.promotion.to {
            true => self.machine.sink_of(region, &self.scope.id),
            false => self.machine.usable_sink_of(region, &self.scope.id),
        }
    }

    fn has_usable_sink(&self, region: &RegionName) -> bool {
        self.sink_session_and_report(region).is_some()
    }

    fn candidate(&self) -> Option<SessionKey> {
        self.sink_session_and_report(&self.promotion.to).map(|(session, _)| session.key.clone())
    }

    fn preflight(&self) -> Option<Command> {
        let decision = match decide::decide(self.machine, &MoveRequest::of(self.promotion)) {
            Ok(decision) => decision,
            Err(refusal) => {
                return Some(self.failed(StepFailure::Refused { refusal: Box::new(refusal) }));
            }
        };
        let target = self.target_validation()?;
        let blocking: Vec<Predicate> = decision.blocking().cloned().collect();
        if !blocking.is_empty() {
            // Wait until the deadline, so that a brief worker outage does not discard the approvals.
            return self
                .is_past_deadline()
                .then(|| self.failed(StepFailure::Unmet { conditions: blocking }));
        }
        if let Some(refusal_reason) = traffic::driver_refusal(self.machine, self.promotion) {
            return Some(self.failed(refusal_reason));
        }
        let unanswered = traffic::pending_drivers(self.machine, self.promotion);
        let drivers: Vec<_> = unanswered.into_iter().map(|call| call.driver).collect();
        match (drivers.is_empty(), self.is_past_deadline()) {
            (false, false) => None,
            (false, true) if self.promotion.kind == Kind::Switchover => {
                Some(self.failed(StepFailure::DriversSilent { drivers }))
            }
            _ => Some(self.done(StepNote::Allowed {
                conditions: decision.predicates.len(),
                target,
                silent_drivers: drivers,
            })),
        }
    }

    fn drain(&self) -> Option<Command> {
        if self.machine.live_lease(&self.scope.id).is_none() {
            return Some(self.failed(StepFailure::LeaseExpired));
        }
        let barrier = self
            .sink_session_and_report(&self.promotion.from)
            .and_then(|(_, report)| report.barrier);
        let Some(barrier) = barrier else { return self.fail_if_late(Missing::Barrier) };
        let has = |region: &RegionName| {
            self.sink_session_and_report(region).is_some_and(|(_, r)| r.end == barrier)
        };
        let members = self.scope.policy.members.iter();
        let mut other_replicas = members
            .filter(|r| **r != self.promotion.from && **r != self.promotion.to)
            .filter(|r| self.has_usable_sink(r))
            .peekable();
        let second = other_replicas.peek().is_none()
            || other_replicas.any(has)
            || self.elapsed() > SECOND_REPLICA_WAIT;
        if has(&self.promotion.to) && second {
            return Some(self.finish_with(Done::Barrier(barrier)));
        }
        self.fail_if_late(Missing::BarrierAtTarget)
    }

    fn reserve(&self) -> Option<Command> {
        if self.scope.reservation.as_ref().is_some_and(|r| r.promotion.is_none()) {
            // An approved promotion takes precedence over an unfinished grant inside the scope's current region.
            return Some(rollback(
                self.scope,
                None,
                StepFailure::Preempted { by: self.promotion.id },
            ));
        }
        match self.candidate() {
            Some(candidate) if !self.is_past_deadline() => Some(Command::Reserve(Reserve {
                scope: self.scope.id.clone(),
                promotion: Some(self.promotion.id),
                candidate,
            })),
            _ => self.fail_if_late(Missing::Token),
        }
    }

    /// Runs a step that needs the promotion's reservation and a live candidate, and fails it if either is gone.
    fn with_reservation(
        &self,
        step: fn(&Self, &Reservation) -> Option<Command>,
    ) -> Option<Command> {
        match self.scope.reservation.as_ref().filter(|r| r.promotion == Some(self.promotion.id)) {
            None => Some(self.failed(StepFailure::NoReservation)),
            Some(reservation) if self.machine.live_session(&reservation.candidate).is_none() => {
                Some(self.failed(StepFailure::NoCandidate))
            }
            Some(reservation) => step(self, reservation),
        }
    }

    fn seal(&self, reservation: &Reservation) -> Option<Command> {
        let ends = self.machine.sealed_end_positions(self.scope, reservation);
        let from = &self.promotion.from;
        let planned = self.promotion.kind == Kind::Switchover;
        if planned && !ends.contains_key(from) && !self.has_usable_sink(from) {
            // The unreachable holder may resume writing when its drain deadline passes, so zero loss cannot be
            // guaranteed.
            return Some(self.failed(StepFailure::HolderSilent));
        }
        // A required sink that has stopped reporting, or is excluded, is listed as unsealed, and not waited for.
        let (waiting, silent): (Vec<_>, Vec<_>) = reservation
            .required
            .iter()
            .filter(|region| !ends.contains_key(*region))
            .cloned()
            .partition(|region| self.has_usable_sink(region) || *region == reservation.region);
        if waiting.is_empty() && ends.len() >= self.scope.sinks_needed() {
            return Some(self.finish_with(Done::Sealed { unsealed: silent }));
        }
        self.fail_if_late(Missing::Seals)
    }

    fn fetch_tail(&self, reservation: &Reservation) -> Option<Command> {
        let tail = reservation.highest_sealed_end();
        let before = reservation.sealed.get(&reservation.region).copied().unwrap_or_default();
        let session = self.machine.live_session(&reservation.candidate)?;
        let has = session.report.scopes.get(&self.scope.id).map(|r| r.end).unwrap_or_default();
        if has == tail {
            let fetched = tail.seq.saturating_sub(before.seq);
            return Some(self.done(StepNote::Fetched { records: fetched }));
        }
        self.fail_if_late(Missing::Tail)
    }

    fn grant(&self, reservation: &Reservation) -> Option<Command> {
        match self.scope.lease_blocking_grant() {
            // Wait until the holder hands over or its lease expires.
            Some(_) => self.fail_if_late(Missing::LeaseEnd),
            None if self.is_past_deadline() => self.fail_if_late(Missing::Grant),
            None => Some(Command::Grant(Grant {
                scope: self.scope.id.clone(),
                token: reservation.token,
            })),
        }
    }

    fn activate(&self) -> Option<Command> {
        let token = self.promotion.token?;
        let (session, report) = self.sink_session_and_report(&self.promotion.to)?;
        let writes = report.role == SinkRole::Primary
            && report.token >= token
            && report.first_visible.is_some();
        writes.then(|| {
            self.done(StepNote::Writes { worker: session.key.worker.clone(), token: report.token })
        })
    }

    /// Ends the current step if the newly granted lease has already expired or been released. The scope without a
    /// holder is then diagnosed separately.
    fn finish_if_lease_ended(&self) -> Option<Command> {
        let has_ended = self.promotion.is_past_grant()
            && self.scope.lease.is_none()
            && self.scope.reservation.is_none();
        has_ended.then(|| match (self.scope.kept_until, self.record.step) {
            (None, Step::Activate) => self.failed(StepFailure::NewLeaseExpired),
            (None, _) => self.skip(StepNote::LeaseExpired),
            (Some(_), _) => self.skip(StepNote::LeaseReleased),
        })
    }

    /// Waits for the traffic drivers until the deadline. A late driver is retried afterwards and blocks nothing,
    /// because the scope has already moved.
    fn redirect(&self) -> Option<Command> {
        let drivers = self.machine.cluster().map_or(0, |cluster| cluster.config.traffic.len());
        if drivers == 0 {
            return Some(self.skip(StepNote::NoDriver));
        }
        let behind = traffic::pending_redirects(self.machine, self.scope);
        if behind.is_empty() {
            return Some(self.done(StepNote::Redirected { drivers }));
        }
        let drivers = behind.into_iter().map(|call| (call.driver, call.failed)).collect();
        self.is_past_deadline().then(|| self.done(StepNote::NotRedirected { drivers }))
    }

    fn summary(&self) -> StepNote {
        let Promotion { measured: Measured { write_pause_ms, move_ms, .. }, loss, .. } =
            self.promotion;
        StepNote::Summary {
            write_pause_ms: *write_pause_ms,
            move_ms: *move_ms,
            loss: loss.clone(),
            tier: self.scope.id.tier,
        }
    }
}
