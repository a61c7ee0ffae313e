//! Deciding: may this scope move there, in this way, now? Always with every predicate.
//!
//! The controller, `simulate`, `explain` and `apply` itself call [`decide`]. It answers *act*, *ask*
//! or *refuse*. A hard predicate that is inconclusive refuses; a soft one is shown. A refusal comes with
//! the smallest set of changes after which it would be a go.
//!
//! Next: `decide/view.rs` for the predicates, `loss.rs` for the two lags, `change.rs` for what would
//! turn a refusal.

mod loss;
mod view;

pub use loss::{age, behind};

use crate::machine::Machine;
use crate::model::change::Change;
use crate::model::decision::{Choice, Decision, PredicateName};
use crate::model::loss::Loss;
use crate::model::plan::Plan;
use crate::model::promotion::{Kind, Promotion, PromotionId};
use crate::model::refusal::Refusal;
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::{Actor, OperatorId};
use crate::types::region::RegionName;
use view::View;

/// Who asks, and so what holds it up: a mode, a rest and a budget bind the controller's own acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The controller by itself.
    Controller,
    /// A person, now.
    Person(OperatorId),
    /// The controller for somebody who agreed to it before: to a time, or to the drain that it follows from.
    /// A pause holds it up as well: people may not have known of it.
    Before(OperatorId),
}

impl Requester {
    /// The person who stands behind it.
    pub fn person(&self) -> Option<&OperatorId> {
        match self {
            Self::Controller => None,
            Self::Person(id) | Self::Before(id) => Some(id),
        }
    }
}

impl From<Option<OperatorId>> for Requester {
    fn from(person: Option<OperatorId>) -> Self {
        person.map_or(Self::Controller, Self::Person)
    }
}

/// What is being asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    /// Kind.
    pub kind: Kind,
    /// The scope.
    pub scope: ScopeId,
    /// The target.
    pub to: RegionName,
    /// Who asks; a person counts as one.
    pub by: Requester,
    /// The promotion this is about, once there is one: its people count.
    pub promotion: Option<PromotionId>,
}

impl MoveRequest {
    /// The question a promotion put.
    pub fn of(promotion: &Promotion) -> Self {
        Self {
            kind: promotion.kind,
            scope: promotion.scope.clone(),
            to: promotion.to.clone(),
            by: match &promotion.requester {
                Actor::Person(id) => Requester::Person(id.clone()),
                _ if promotion.was_agreed_before() => {
                    let first = promotion.approvals.keys().next();
                    first.map_or(Requester::Controller, |id| Requester::Before(id.clone()))
                }
                _ => Requester::Controller,
            },
            promotion: Some(promotion.id),
        }
    }
}

/// Decides. Pure: the same machine and question give the same answer on every node, today or replayed.
///
/// # Errors
/// Questions that make no sense: an unknown scope, a region that keeps no copy, data that may not
/// leave its region, a target that holds the scope's lease.
pub fn decide(machine: &Machine, ask: &MoveRequest) -> Result<Decision, Refusal> {
    let scope = machine.scopes().get(&ask.scope).ok_or_else(|| Refusal::NoScope {
        scope: ask.scope.clone(),
        known: machine.scopes().keys().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    })?;
    makes_sense(machine, scope, ask)?;
    let mut decision = judge(machine, scope, ask);
    decision.changes = changes(machine, scope, ask, &decision);
    Ok(decision)
}

/// The decision without what would turn it.
fn judge(machine: &Machine, scope: &Scope, ask: &MoveRequest) -> Decision {
    let view = View::new(machine, scope, ask);
    let loss = match ask.kind {
        _ if scope.id.is_application() => Loss::unknown(),
        Kind::Switchover => Loss::none(),
        Kind::Failover | Kind::Emergency => loss::at_risk(machine, scope, &ask.to),
    };
    let mut predicates = vec![view.holder(), view.primary()];
    predicates.extend(view.witnesses());
    predicates.extend([
        view.token(),
        view.lease(),
        view.candidate(),
        view.sinks(),
        view.behind(&loss),
        view.age(&loss),
        view.checks(),
        view.link(),
        view.clock(),
        view.pause(),
        view.mode(),
        view.cooldown(),
        view.people(),
    ]);
    let only_assigns = ask.kind == Kind::Switchover && machine.is_job(scope);
    if only_assigns {
        use PredicateName::{Candidate, Checks, Clock, Lease, Primary, Sinks};
        predicates
            .retain(|it| !matches!(it.name, Primary | Lease | Candidate | Sinks | Checks | Clock));
        predicates.insert(1, view.between_runs());
    }
    predicates.extend(view.restore());
    predicates.extend(view.drain());
    let version = match machine.cluster() {
        // The program of that version binds whatever is configured.
        Some(cluster) if cluster.version < 2 => cluster.config.version,
        _ => scope.policy.fingerprint().into(),
    };
    let plan = Plan::new(&scope.id, ask.kind, (&scope.assigned, &ask.to), &scope.policy, version);
    let plan = if only_assigns { plan.assignment_only() } else { plan };
    let (needed, missing) = view.people_counts();
    let blocked = predicates.iter().any(|p| p.blocks() && p.name != PredicateName::People);
    let choice = match (blocked, missing) {
        (true, _) => Choice::Refuse,
        (false, 0) => Choice::Act,
        (false, _) => Choice::Ask,
    };
    Decision {
        choice,
        kind: ask.kind,
        scope: scope.id.clone(),
        from: scope.assigned.clone(),
        to: ask.to.clone(),
        predicates,
        loss,
        plan,
        people: (needed, missing),
        changes: Vec::new(),
    }
}

/// The smallest set of changes after which it would go: another kind that is open, where there is
/// one, or what the predicates need together. With the people that it takes then.
fn changes(
    machine: &Machine,
    scope: &Scope,
    ask: &MoveRequest,
    decision: &Decision,
) -> Vec<Change> {
    let people = |missing| (missing > 0).then_some(Change::MorePeople { missing });
    if decision.choice == Choice::Refuse && ask.promotion.is_none() {
        let others = Kind::ALL.into_iter().filter(|kind| *kind != ask.kind);
        let open = others
            .map(|kind| judge(machine, scope, &MoveRequest { kind, ..ask.clone() }))
            .find(|other| other.choice != Choice::Refuse);
        if let Some(other) = open {
            let ask_for = Change::AskFor { kind: other.kind };
            return [ask_for].into_iter().chain(people(other.people.1)).collect();
        }
    }
    let wanted = decision.blocking().map(|predicate| &predicate.turned_by);
    let Some(mut changes) = crate::model::change::smallest(wanted) else { return Vec::new() };
    let missing = match changes.contains(&Change::PersonAsks) {
        // Who asks is one of them; a mode that acts alone does so for the controller only.
        true => scope.policy.people.saturating_sub(1),
        false => decision.people.1,
    };
    changes.extend(people(missing));
    changes
}

/// The kind that fits what is: a switchover while the holder answers, a failover while its gap is
/// known and small, else an emergency.
pub fn fitting_kind(machine: &Machine, id: &ScopeId, to: &RegionName) -> Kind {
    let Some(scope) = machine.scopes().get(id) else { return Kind::Switchover };
    if holder_answers(machine, scope) {
        return Kind::Switchover;
    }
    let loss = behind(machine, scope, to);
    match id.is_application() || loss.known && loss.span < machine.limits().behind_max {
        true => Kind::Failover,
        false => Kind::Emergency,
    }
}

fn makes_sense(machine: &Machine, scope: &Scope, ask: &MoveRequest) -> Result<(), Refusal> {
    if let Some(home) = scope.policy.residency.as_ref().filter(|home| **home != ask.to) {
        return Err(Refusal::Residency {
            scope: scope.id.clone(),
            to: ask.to.clone(),
            home: home.clone(),
        });
    }
    if !scope.policy.members.contains(&ask.to) {
        let members: Vec<String> = scope.policy.members.iter().map(ToString::to_string).collect();
        return Err(Refusal::NotAMember {
            region: ask.to.clone(),
            scope: scope.id.clone(),
            members: members.join(", "),
        });
    }
    if scope.assigned == ask.to && ask.promotion.is_none() && !is_in_place(machine, scope, ask) {
        return Err(Refusal::AlreadyThere { to: ask.to.clone(), scope: scope.id.clone() });
    }
    Ok(())
}

/// Returns whether a user asks to grant a vacant scope to the region that it is assigned to.
fn is_in_place(machine: &Machine, scope: &Scope, ask: &MoveRequest) -> bool {
    let is_asked = match ask.promotion {
        Some(id) => machine.promotions().get(&id).is_some_and(|it| it.from == it.to),
        None => ask.by.person().is_some() && machine.live_lease(&scope.id).is_none(),
    };
    machine.has_cluster_version(4) && scope.assigned == ask.to && is_asked
}

/// The holder has a live lease, its last report is fresh, and it can write a barrier.
fn holder_answers(machine: &Machine, scope: &Scope) -> bool {
    machine.live_lease(&scope.id).is_some()
        && machine.sink_of(&scope.assigned, &scope.id).is_some()
        && crate::machine::diagnose::degraded_holder(machine, scope).is_none()
}
