//! The approval model: promotion requests, approvals, denials and expiry, with promotions that run to completion.
//!
//! The state machine, step runner, held leases and directives are production code. Workers follow their directives, are
//! always caught up and write no data; sinks have their own model. Three users request, approve, deny and cancel in any
//! order, and several requests can be pending. Workers can leave and be replaced, and a holder can become read-only. An
//! approval can expire by LogTime, by the leader's wall clock, or by both.

mod explore;
mod trace;

use crate::cluster::{Applier, Cluster, RenewalNumbers, Step, TimeOffset};
use crate::digest::Digested;
use crate::facts::{CoverageCounts, Fact};
use crate::mutants::Mutant;
use crate::setup;
use cryptorun_core::controller::directive::{self, HandOver, Want};
use cryptorun_core::model::command::{Command, EndSession, Handover, Outcome, Release};
use cryptorun_core::model::config::Limits;
use cryptorun_core::model::held_leases::HeldLeases;
use cryptorun_core::model::plan::Step as PlanStep;
use cryptorun_core::model::promotion::{
    Kind, Promotion, PromotionId, PromotionOutcome, State as Stage,
};
use cryptorun_core::model::report::{ScopeReport, Sealed};
use cryptorun_core::model::scope::{Mode, Scope, ScopeId, SinkRole};
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::position::{Hash as Digest, Position};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, Profile, Timing, WallTime};
use cryptorun_core::types::token::Token;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Limits on the exploration. Within them, actions can occur in any order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Number of switchover requests.
    pub switchovers: u8,
    /// Number of requests for a failover or an emergency promotion, also to the scope's own region.
    pub failovers: u8,
    /// Number of approvals sent, whether accepted or rejected.
    pub approvals: u8,
    /// Number of denials and cancellations.
    pub denials: u8,
    /// Number of time jumps. Each jump advances the log's clock (LogTime), the wall clock or both by just over half an
    /// approval's lifetime.
    pub time_jumps: u8,
    /// Number of workers that may end their session.
    pub worker_departures: u8,
    /// Number of workers that may start with an empty disk in a region whose worker has left.
    pub replacements: u8,
    /// Number of holders that may become read-only, so that the controller requests a failover.
    pub read_only_holders: u8,
    /// Whether the controller may fail the scope over without approval, within [`DAILY_BUDGET`].
    pub is_mode_auto: bool,
}

impl Bounds {
    fn mode(&self) -> Mode {
        if self.is_mode_auto { Mode::Auto } else { Mode::Approve }
    }
}

/// The number of failovers that the controller may make without approval.
pub const DAILY_BUDGET: u32 = 1;

/// Slightly more than half of an approval's lifetime.
const WAIT_STEP: Millis = Millis::mins(16);

/// Returns timing settings under which no session expires during the time jumps, because this model does not check
/// lease expiry.
fn timing() -> Timing {
    Timing { ttl: Millis::mins(24 * 60), ..Timing::of(Profile::Wan) }
}

fn limits() -> Limits {
    Limits {
        report_fresh: Millis::mins(24 * 60),
        detection: Millis::mins(24 * 60),
        cooldown: Millis::ZERO,
        daily_budget: DAILY_BUDGET,
        regrant_window: Millis::ZERO,
        ..Limits::default()
    }
}

/// The certificate name and the user behind each identity. The last identity is a second certificate of the first user;
/// it is configured only when a deliberate bug (a mutant) is injected.
pub const IDENTITIES: [(&str, &str); 4] =
    [("ana", "ana"), ("ben", "ben"), ("eve", "eve"), ("ana-2", "ana")];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub cluster: Cluster,
    pub workers: [Option<Worker>; 3],
    pub requests: Vec<Request>,
    /// The first approval rule that a grant or an approval violated.
    pub violation: Option<ApprovalViolation>,
    /// How many more times each bounded action may occur.
    pub budget: Bounds,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Worker {
    pub leases: Digested<HeldLeases>,
    /// The token under which the worker writes or replicates.
    pub token: Token,
    /// Number of records in the worker's sink. Each epoch writes only its opening record.
    pub record_count: u64,
    pub sealed_at_token: Option<Token>,
    pub is_drained: bool,
    pub is_read_only: bool,
}

/// Returns the log position after the given number of records.
fn position(records: u64) -> Position {
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&records.to_le_bytes());
    Position { seq: records, hash: Digest(hash) }
}

/// The user actions on one promotion, recorded independently of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub id: u64,
    /// Whether the controller made the request in mode `auto`.
    pub is_automatic: bool,
    /// The users who approved, each with the scope's assignment version at the time of approval.
    pub approvers: BTreeSet<(&'static str, u64)>,
    /// Number of time jumps since the request was opened: first on the log's clock (LogTime), then on the wall clock.
    pub age_in_time_jumps: (u8, u8),
    /// Whether the promotion was denied or cancelled before a fencing token was reserved for it.
    pub denied: bool,
    pub granted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ApprovalViolation {
    TooFewApprovers,
    AssignmentChangedSinceApproval,
    ApprovedAfterExpiry,
    UsedTwice,
    GrantedAfterDenial,
}

pub struct ApprovalModel {
    pub bounds: Bounds,
    pub mutant: Option<Mutant>,
    pub coverage: Arc<CoverageCounts>,
    pub applier: Arc<Applier>,
    scope: ScopeId,
}

impl ApprovalModel {
    pub fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let (applier, coverage) = Applier::new(mutant, RenewalNumbers::Capped);
        Self { bounds, mutant, coverage, applier, scope: setup::warm_scope() }
    }

    fn scope<'a>(&self, cluster: &'a Cluster) -> &'a Scope {
        &cluster.machine().scopes()[&self.scope]
    }

    fn apply(
        &self,
        state: &mut State,
        ahead: TimeOffset,
        actor: &Actor,
        command: &Command,
    ) -> Step {
        let before = state.cluster.clone();
        let step = self.applier.apply(&before, ahead, actor, command);
        state.cluster = step.cluster.clone();
        if let (Command::RequestPromotion(_), Ok(Outcome::Promotion { id, .. })) =
            (command, &*step.outcome)
        {
            state.requests.push(Request {
                id: id.0,
                is_automatic: *actor == Actor::Controller && self.bounds.is_mode_auto,
                approvers: BTreeSet::new(),
                age_in_time_jumps: (0, 0),
                denied: false,
                granted: false,
            });
        }
        self.check_grant(state, &before);
        step
    }

    fn apply_now(&self, state: &mut State, actor: &Actor, command: &Command) -> Step {
        self.apply(state, TimeOffset::default(), actor, command)
    }

    /// If the last entry granted a promotion, checks that the promotion had valid approvals, and records any violation.
    fn check_grant(&self, state: &mut State, before: &Cluster) {
        let (old_scope, new_scope) = (self.scope(before), self.scope(&state.cluster));
        let done = |p: &Promotion| {
            p.kind == Kind::Switchover && p.state == Stage::Ended(PromotionOutcome::Done)
        };
        if state.cluster.machine().promotions().values().any(done) {
            self.coverage.record_reached(Fact::SwitchoverDone);
        }
        if new_scope.history.len() == old_scope.history.len() {
            return;
        }
        let Some(id) = new_scope.epoch().and_then(|epoch| epoch.promotion) else { return };
        self.coverage.record_reached(match state.cluster.machine().promotions()[&id].kind {
            Kind::Switchover => Fact::SwitchoverGranted,
            Kind::Failover | Kind::Emergency => Fact::FailoverGranted,
        });
        let version = old_scope.assignment_version;
        let spent = state.requests.iter().filter(|it| it.is_automatic && it.granted).count();
        let Some(request) = state.requests.iter_mut().find(|request| request.id == id.0) else {
            return;
        };
        let humans: BTreeSet<&str> = request.approvers.iter().map(|(human, _)| *human).collect();
        let is_within_budget = request.is_automatic && spent < DAILY_BUDGET as usize;
        let wrong = if humans.len() < 2 && !is_within_budget {
            Some(ApprovalViolation::TooFewApprovers)
        } else if request.granted {
            Some(ApprovalViolation::UsedTwice)
        } else if request.denied {
            Some(ApprovalViolation::GrantedAfterDenial)
        } else if request.approvers.iter().any(|(_, bound)| *bound != version) {
            Some(ApprovalViolation::AssignmentChangedSinceApproval)
        } else {
            None
        };
        request.granted = true;
        state.violation = state.violation.or(wrong);
    }

    /// Lets each worker act on its directive and report its state, then applies the controller's proposals.
    fn run_workers_and_controller(&self, state: &mut State) {
        for at in 0..state.workers.len() {
            self.apply_directives(state, at);
            self.renew(state, at);
        }
        for command in state.cluster.clone().controller_proposals() {
            self.apply_now(state, &Actor::Controller, command);
        }
    }

    fn apply_directives(&self, state: &mut State, at: usize) {
        let Some(worker) = &mut state.workers[at] else { return };
        let session = worker.leases.session().clone();
        let directives = directive::directives_for_session(state.cluster.machine(), &session);
        for directive in directives {
            match directive.want {
                Want::Idle => {}
                Want::FetchTail { to, .. } => worker.record_count = to.seq,
                Want::Primary { token, start } => {
                    (worker.sealed_at_token, worker.is_drained) = (None, false);
                    let holds = worker.leases.may_act(&self.scope, 0) == Some(token);
                    if holds && worker.token < token {
                        (worker.token, worker.record_count) = (token, start.seq + 1);
                    }
                }
                Want::Replica { upstream, token } => {
                    return self.become_replica(state, at, upstream.as_ref(), token);
                }
                Want::Drain { .. } => worker.is_drained = true,
                Want::Seal { token } => worker.sealed_at_token = Some(token),
                Want::HandOver(HandOver { promotion, token, end, seal }) => {
                    worker.sealed_at_token = seal.or(worker.sealed_at_token);
                    if worker.leases.update(|it| it.relinquish(&self.scope)).is_none() {
                        return;
                    }
                    let session = session.clone();
                    let handover = Handover { session, promotion, token, end };
                    let actor = Actor::Worker(handover.session.worker.to_string());
                    let step = self.apply_now(state, &actor, &Command::Handover(handover));
                    if let (Err(_), Some(worker)) = (&*step.outcome, &mut state.workers[at]) {
                        worker.leases.update(|it| it.undo_relinquish(&self.scope, token));
                    }
                    return;
                }
            }
        }
    }

    /// Makes the worker a caught-up replica, and releases any superseded lease that it still holds.
    fn become_replica(
        &self,
        state: &mut State,
        at: usize,
        upstream: Option<&RegionName>,
        token: Token,
    ) {
        let up = upstream.and_then(|name| setup::regions().iter().position(|r| r == name));
        let upstream_records =
            up.and_then(|up| state.workers[up].as_ref()).map(|worker| worker.record_count);
        let Some(worker) = &mut state.workers[at] else { return };
        (worker.sealed_at_token, worker.is_drained) = (None, false);
        worker.token = worker.token.max(token);
        worker.record_count = upstream_records.unwrap_or(worker.record_count);
        let Some(held) = worker.leases.update(|it| it.relinquish(&self.scope)) else { return };
        let session = worker.leases.session().clone();
        let (scope, end) = (self.scope.clone(), position(worker.record_count));
        let actor = Actor::Worker(session.worker.to_string());
        let release = Release { session, scope, token: held, end, keep_for: None };
        self.apply_now(state, &actor, &Command::Release(release));
    }

    fn renew(&self, state: &mut State, at: usize) {
        let Some(worker) = &state.workers[at] else { return };
        let token = worker.leases.may_act(&self.scope, 0);
        let mut report = ScopeReport {
            role: if token.is_some() { SinkRole::Primary } else { SinkRole::Replica },
            token: worker.token,
            highest: worker.sealed_at_token.unwrap_or(worker.token),
            end: position(worker.record_count),
            sealed_at: setup::last_record_time(worker.record_count),
            sealed: worker
                .sealed_at_token
                .map(|token| Sealed { token, end: position(worker.record_count) }),
            barrier: worker.is_drained.then_some(position(worker.record_count)),
            first_visible: token.map(|_| WallTime(0)),
            ..ScopeReport::default()
        };
        if worker.is_read_only {
            setup::set_read_only(&mut report);
        }
        let known = state.cluster.machine().sessions().get(worker.leases.session());
        let same =
            known.is_some_and(|session| session.report.scopes.get(&self.scope) == Some(&report));
        let lease = state.cluster.machine().live_lease(&self.scope);
        let listed = lease
            .is_some_and(|it| it.holder == *worker.leases.session() && it.withheld_from.is_none());
        if same && (!listed || token.is_some()) {
            return; // Skip the renewal, because neither the worker's report nor its lease has changed.
        }
        let session = worker.leases.session();
        let actor = Actor::Worker(session.worker.to_string());
        let renew = setup::next_renewal(&state.cluster, session, setup::worker_report(report));
        let step = self.apply_now(state, &actor, &renew);
        if let (Ok(Outcome::Renewed(renewed)), Some(worker)) =
            (&*step.outcome, &mut state.workers[at])
        {
            setup::apply_response(&mut worker.leases, renewed);
        }
    }

    fn open_session(&self, state: &mut State, at: usize, boot: u64) {
        let region = setup::regions()[at].clone();
        let session = SessionKey { worker: region.0.clone(), boot };
        let actor = Actor::Worker(region.to_string());
        let step = self.apply_now(state, &actor, &setup::open_session(session, region));
        if let Ok(Outcome::Renewed(renewed)) = &*step.outcome {
            let leases = Digested::new(HeldLeases::new(timing(), renewed));
            let worker = Worker {
                leases,
                token: Token::NONE,
                record_count: 0,
                sealed_at_token: None,
                is_drained: false,
                is_read_only: false,
            };
            state.workers[at] = Some(worker);
        }
    }

    fn end_session(&self, state: &mut State, at: usize) {
        let Some(worker) = state.workers[at].take() else { return };
        let session = worker.leases.session().clone();
        let actor = Actor::Worker(session.worker.to_string());
        self.apply_now(state, &actor, &Command::EndSession(EndSession { session }));
    }

    fn person(identity: usize) -> Actor {
        Actor::Person(OperatorId::from(IDENTITIES[identity].0))
    }

    /// Records an accepted approval, and a violation if the request should already have expired.
    fn record_approval(&self, state: &mut State, id: PromotionId, identity: usize) {
        let version = self.scope(&state.cluster).assignment_version;
        let Some(request) = state.requests.iter_mut().find(|request| request.id == id.0) else {
            return;
        };
        request.approvers.insert((IDENTITIES[identity].1, version));
        if request.age_in_time_jumps.0 >= 2 || request.age_in_time_jumps.1 >= 2 {
            state.violation = state.violation.or(Some(ApprovalViolation::ApprovedAfterExpiry));
        }
    }
}

/// Returns whether a promotion is waiting for approval or can still be denied or cancelled.
fn is_open(promotion: &Promotion) -> bool {
    match promotion.state {
        Stage::Waiting => true,
        Stage::Running => promotion.step(PlanStep::Reserve).is_some() && promotion.token.is_none(),
        Stage::Ended(_) => false,
    }
}
