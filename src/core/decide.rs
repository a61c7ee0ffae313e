//! Deciding: may this scope move there, in this way, now? Always with every predicate.
//!
//! The controller, `simulate`, `explain` and `apply` itself call [`decide`]. It answers *act*, *ask*
//! or *refuse*. A hard predicate that is inconclusive refuses; a soft one is shown. A refusal comes with
//! the smallest set of changes after which it would be a go.
//!
//! Next: `decide/view.rs` for the predicates, `loss.rs` for the two lags, `change.rs` for what would
//! turn a refusal.

mod change;
mod loss;
mod view;

pub use change::{Change, Ways};
pub use loss::{Loss, age, behind, rows_of};

use crate::machine::Machine;
use crate::people::{Actor, OperatorId};
use crate::plan::Plan;
use crate::promotion::{Kind, Promotion, PromotionId};
use crate::refusal::Refusal;
use crate::region::RegionName;
use crate::scope::{Scope, ScopeId};
use crate::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;
use view::View;

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Verdict {
    /// The condition holds.
    Yes,
    /// The condition does not hold.
    No,
    /// The evidence is missing.
    Inconclusive,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Inconclusive => "inconclusive",
        })
    }
}

/// The conditions that a promotion is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PredicateName {
    /// The target keeps a copy, and residency allows the data there.
    Residency,
    /// The region named as holder is the one assigned.
    Holder,
    /// The old holder is reachable (switchover) or lost (failover).
    Primary,
    /// The regions that report the loss are themselves healthy.
    Witnesses,
    /// No sink has seen a token above the cluster's.
    Token,
    /// The lease is live (switchover), or has expired or will expire.
    Lease,
    /// The target's worker has a live session and a fresh report.
    Candidate,
    /// Enough sinks can be sealed.
    Sinks,
    /// The amount of the primary's data that the target lacks.
    Behind,
    /// The age of the target's newest data.
    Age,
    /// The validation checks of the target's data.
    Checks,
    /// The target is not draining its queues after a partition.
    Link,
    /// Clocks are within their limits.
    Clock,
    /// The scope is not paused.
    Pause,
    /// The scope's mode allows the controller to act.
    Mode,
    /// The controller's cooldown has passed.
    Cooldown,
    /// Enough users have approved.
    People,
    /// A restored cluster is allowed to grant leases.
    Restore,
    /// The target is not drained.
    Drain,
}

impl PredicateName {
    /// The word in tables and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Residency => "residency",
            Self::Holder => "holder",
            Self::Primary => "primary",
            Self::Witnesses => "witnesses",
            Self::Token => "token",
            Self::Lease => "lease",
            Self::Candidate => "candidate",
            Self::Sinks => "sinks",
            Self::Behind => "behind",
            Self::Age => "age",
            Self::Checks => "checks",
            Self::Link => "link",
            Self::Clock => "clock",
            Self::Pause => "pause",
            Self::Mode => "mode",
            Self::Cooldown => "cooldown",
            Self::People => "people",
            Self::Restore => "restore",
            Self::Drain => "drain",
        }
    }
}

impl fmt::Display for PredicateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// One condition of a decision, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Predicate {
    /// The predicate.
    pub name: PredicateName,
    /// The observed value.
    pub value: String,
    /// The required value.
    pub threshold: String,
    /// The source of the value.
    pub source: String,
    /// The age of the value.
    pub age: Option<Millis>,
    /// The result.
    pub verdict: Verdict,
    /// Whether a failure blocks the promotion.
    pub hard: bool,
    /// Alternative sets of changes that would make the predicate hold.
    pub turned_by: Ways,
}

impl Predicate {
    /// Whether it refuses.
    pub fn blocks(&self) -> bool {
        self.hard && self.verdict != Verdict::Yes
    }

    /// Returns one line for users.
    pub fn summary(&self) -> String {
        format!("{}: {} (needs: {})", self.name, self.value, self.threshold)
    }
}

/// Hashed into the audit chain; users are shown [`Predicate::summary`].
impl fmt::Display for Predicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}, needs {}", self.name, self.value, self.threshold)
    }
}

/// The decided action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Choice {
    /// Proceed.
    Act,
    /// Open a request and wait for approvals.
    Ask,
    /// Refuse.
    Refuse,
}

/// A decision with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Decision {
    /// The decided action.
    pub choice: Choice,
    /// The kind of promotion.
    pub kind: Kind,
    /// The scope.
    pub scope: ScopeId,
    /// The source region.
    pub from: RegionName,
    /// The target region.
    pub to: RegionName,
    /// Every predicate.
    pub predicates: Vec<Predicate>,
    /// The possible data loss.
    pub loss: Loss,
    /// The plan that would run.
    pub plan: Plan,
    /// The number of approvals needed, and the number still missing.
    pub people: (u32, u32),
    /// The smallest set of changes that would allow the promotion; empty if it is allowed or cannot become so.
    pub changes: Vec<Change>,
}

impl Decision {
    /// Predicates that refuse, people aside.
    pub fn blocking(&self) -> impl Iterator<Item = &Predicate> {
        self.predicates.iter().filter(|p| p.blocks() && p.name != PredicateName::People)
    }
}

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
    let Some(mut changes) = change::smallest(wanted) else { return Vec::new() };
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
        && crate::diagnose::degraded_holder(machine, scope).is_none()
}
