//! Decides whether a scope may move to a region now, by evaluating every predicate.
//!
//! The controller, `simulate`, `explain` and `apply` all call [`decide`]. The result is *act*, *ask* (for approval) or
//! *refuse*. An inconclusive hard predicate refuses the move; a soft one is only shown. A refusal includes the smallest
//! set of changes that would allow the move.

mod loss;
mod view;

use crate::model::decision::Unmet;
use crate::model::refusal::Problem;
pub use loss::{missing_data, newest_data_age};

use crate::machine::Machine;
use crate::machine::diagnose::degraded_holder;
use crate::model::change::{Change, smallest_change_set};
use crate::model::decision::{Choice, Decision, PredicateName};
use crate::model::loss::Loss;
use crate::model::plan::Plan;
use crate::model::promotion::{Kind, Promotion, PromotionId};
use crate::model::refusal::Refusal;
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::{Actor, OperatorId};
use crate::types::region::RegionName;
use view::DecisionInputs;

/// The origin of a move request. The mode, the cooldown and the daily budget restrict only the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The controller, on its own initiative.
    Controller,
    /// A user, directly.
    Person(OperatorId),
    /// The controller, on behalf of a user who approved a scheduled switchover or a region drain. A pause also blocks
    /// such a request, because the approvers may not have known about the pause.
    PreApproved(OperatorId),
}

impl Requester {
    /// Returns the user who is responsible for the request, if any.
    pub fn person(&self) -> Option<&OperatorId> {
        match self {
            Self::Controller => None,
            Self::Person(id) | Self::PreApproved(id) => Some(id),
        }
    }
}

impl From<Option<OperatorId>> for Requester {
    fn from(person: Option<OperatorId>) -> Self {
        person.map_or(Self::Controller, Self::Person)
    }
}

/// A request to move a scope to a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    pub kind: Kind,
    pub scope: ScopeId,
    pub to: RegionName,
    /// A requesting user counts as one approver.
    pub by: Requester,
    /// The promotion for this move, once it exists. Its approvals are counted.
    pub promotion: Option<PromotionId>,
}

impl MoveRequest {
    /// Returns a request that has no promotion yet.
    pub fn new(kind: Kind, scope: &ScopeId, to: &RegionName, by: Requester) -> Self {
        Self { kind, scope: scope.clone(), to: to.clone(), by, promotion: None }
    }

    /// Returns the request that a promotion represents.
    pub fn of(promotion: &Promotion) -> Self {
        Self {
            kind: promotion.kind,
            scope: promotion.scope.clone(),
            to: promotion.to.clone(),
            by: match &promotion.requester {
                Actor::Person(id) => Requester::Person(id.clone()),
                _ if promotion.is_preapproved() => {
                    let first = promotion.approvals.keys().next();
                    first.map_or(Requester::Controller, |id| Requester::PreApproved(id.clone()))
                }
                _ => Requester::Controller,
            },
            promotion: Some(promotion.id),
        }
    }
}

/// Evaluates a move request. The same state and request give the same decision on every node, live or in a replay.
///
/// # Errors
/// The scope is unknown, the target is not a member, residency forbids the move, or the scope is already assigned to
/// the target and the request is not for a grant in place.
pub fn decide(machine: &Machine, request: &MoveRequest) -> Result<Decision, Refusal> {
    let scope = machine.scope(&request.scope)?;
    validate_request(machine, scope, request)?;
    let mut decision = evaluate_predicates(machine, scope, request);
    decision.changes = required_changes(machine, scope, request, &decision);
    Ok(decision)
}

/// Returns the first reason for which a move would be refused now, apart from missing approvals.
pub fn obstacle(machine: &Machine, request: &MoveRequest) -> Option<Problem> {
    match decide(machine, request) {
        Ok(decision) => {
            decision.blocking().next().map(|it| Problem::Unmet { condition: Box::new(it.clone()) })
        }
        Err(refusal) => Some(Problem::Refused { refusal: Box::new(refusal) }),
    }
}

/// Evaluates every condition of a move. The returned decision does not yet list the `changes` that would allow a
/// refused move.
fn evaluate_predicates(machine: &Machine, scope: &Scope, request: &MoveRequest) -> Decision {
    let view = DecisionInputs::new(machine, scope, request);
    let loss = match request.kind {
        _ if scope.id.is_application() => Loss::unknown(),
        Kind::Switchover => Loss::none(),
        Kind::Failover | Kind::Emergency => loss::possible_loss(machine, scope, &request.to),
    };
    let mut predicates = vec![view.holder_predicate(), view.primary_predicate()];
    predicates.extend(view.observers_predicate());
    predicates.extend([
        view.token_predicate(),
        view.lease_predicate(),
        view.candidate_predicate(),
        view.sinks_predicate(),
        view.behind_predicate(&loss),
        view.age_predicate(&loss),
        view.checks_predicate(),
        view.link_predicate(),
        view.clock_predicate(),
        view.pause_predicate(),
        view.mode_predicate(),
        view.cooldown_predicate(),
        view.approvals_predicate(),
    ]);
    let only_assigns = request.kind == Kind::Switchover && machine.is_job(scope);
    if only_assigns {
        use PredicateName::{Candidate, Checks, Clock, Lease, Primary, Sinks};
        predicates
            .retain(|it| !matches!(it.name, Primary | Lease | Candidate | Sinks | Checks | Clock));
        predicates.insert(1, view.job_idle_predicate());
    }
    predicates.extend(view.restore_predicate());
    predicates.extend(view.drain_predicate());
    for predicate in predicates.iter_mut().filter(|it| it.blocks()) {
        predicate.unmet = Unmet::of(&predicate.value, &predicate.threshold);
    }
    let version = scope.policy.fingerprint().into();
    let plan =
        Plan::new(&scope.id, request.kind, (&scope.assigned, &request.to), &scope.policy, version);
    let plan = if only_assigns { plan.assignment_only() } else { plan };
    let (needed, missing) = view.approval_counts();
    let blocked = predicates.iter().any(|p| p.blocks() && p.name != PredicateName::People);
    let choice = match (blocked, missing) {
        (true, _) => Choice::Refuse,
        (false, 0) => Choice::Act,
        (false, _) => Choice::Ask,
    };
    Decision {
        choice,
        kind: request.kind,
        scope: scope.id.clone(),
        from: scope.assigned.clone(),
        to: request.to.clone(),
        predicates,
        loss,
        plan,
        people: (needed, missing),
        changes: Vec::new(),
    }
}

/// Returns the smallest set of changes that would allow the move: another kind of promotion if one is allowed, or else
/// the changes that the blocking predicates need together. Includes the approvals that would still be missing.
fn required_changes(
    machine: &Machine,
    scope: &Scope,
    request: &MoveRequest,
    decision: &Decision,
) -> Vec<Change> {
    let people = |missing| (missing > 0).then_some(Change::MorePeople { missing });
    if decision.choice == Choice::Refuse && request.promotion.is_none() {
        let others = Kind::ALL.into_iter().filter(|kind| *kind != request.kind);
        let allowed = others
            .map(|kind| {
                evaluate_predicates(machine, scope, &MoveRequest { kind, ..request.clone() })
            })
            .find(|other| other.choice != Choice::Refuse);
        if let Some(other) = allowed {
            let ask_for = Change::AskFor { kind: other.kind };
            return [ask_for].into_iter().chain(people(other.people.1)).collect();
        }
    }
    let wanted = decision.blocking().map(|predicate| &predicate.turned_by);
    let Some(mut changes) = smallest_change_set(wanted) else {
        return Vec::new();
    };
    let missing = match changes.contains(&Change::PersonAsks) {
        // The requesting user counts as one approver. Mode `auto` waives approval only for the controller.
        true => scope.policy.people.saturating_sub(1),
        false => decision.people.1,
    };
    changes.extend(people(missing));
    changes
}

/// Returns the kind of promotion that fits the current state: a switchover while the holder responds, a failover while
/// the loss is known and small, and otherwise an emergency.
pub fn applicable_kind(machine: &Machine, id: &ScopeId, to: &RegionName) -> Kind {
    let Some(scope) = machine.scopes().get(id) else { return Kind::Switchover };
    if is_holder_responsive(machine, scope) {
        return Kind::Switchover;
    }
    let loss = missing_data(machine, scope, to);
    match id.is_application() || loss.known && loss.span < machine.limits().behind_max {
        true => Kind::Failover,
        false => Kind::Emergency,
    }
}

fn validate_request(
    machine: &Machine,
    scope: &Scope,
    request: &MoveRequest,
) -> Result<(), Refusal> {
    if let Some(home) = scope.policy.residency.as_ref().filter(|home| **home != request.to) {
        return Err(Refusal::Residency {
            scope: scope.id.clone(),
            to: request.to.clone(),
            home: home.clone(),
        });
    }
    machine.require_member(scope, &request.to)?;
    if scope.assigned == request.to
        && request.promotion.is_none()
        && !is_grant_in_assigned_region(machine, scope, request)
    {
        return Err(Refusal::AlreadyThere { to: request.to.clone(), scope: scope.id.clone() });
    }
    Ok(())
}

/// Returns whether a user asks to grant a vacant scope to the region that it is assigned to.
fn is_grant_in_assigned_region(machine: &Machine, scope: &Scope, request: &MoveRequest) -> bool {
    let is_requested = match request.promotion {
        Some(id) => machine.promotions().get(&id).is_some_and(|it| it.from == it.to),
        None => request.by.person().is_some() && machine.live_lease(&scope.id).is_none(),
    };
    scope.assigned == request.to && is_requested
}

/// Returns whether the holder has a live lease and a fresh report, and can write a barrier.
fn is_holder_responsive(machine: &Machine, scope: &Scope) -> bool {
    machine.live_lease(&scope.id).is_some()
        && machine.sink_of(&scope.assigned, &scope.id).is_some()
        && degraded_holder(machine, scope).is_none()
}
