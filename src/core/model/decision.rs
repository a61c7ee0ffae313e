//! The result of evaluating a promotion: each predicate, its verdict, and the choice that follows.

mod conditions;

pub use conditions::{Evidence, Observed, Required, Source, Unmet};

use crate::model::change::{Change, ChangeAlternatives};
use crate::model::loss::Loss;
use crate::model::plan::Plan;
use crate::model::promotion::Kind;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Whether a condition holds.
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
    /// The region that the request names as the holder is the scope's assigned region.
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
    /// Enough sinks are reachable to fence off the old holder.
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
    /// Returns the name in tables and JSON.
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
    pub name: PredicateName,
    /// The observed value.
    pub value: Observed,
    /// The required value.
    pub threshold: Required,
    /// The source of the value.
    pub source: Source,
    /// Why the condition blocks the promotion, if the two values alone do not explain it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmet: Option<Unmet>,
    /// The age of the value.
    pub age: Option<Millis>,
    pub verdict: Verdict,
    /// Whether the promotion is blocked if this condition does not hold.
    pub hard: bool,
    /// Alternative sets of changes that would make the predicate hold.
    pub turned_by: ChangeAlternatives,
}

impl Predicate {
    /// Returns whether this predicate blocks the promotion: it is hard, and its verdict is not `yes`.
    pub fn blocks(&self) -> bool {
        self.hard && self.verdict != Verdict::Yes
    }

    /// Returns a one-line description for users.
    pub fn summary(&self) -> String {
        if let Some(unmet) = &self.unmet {
            return unmet.to_string();
        }
        let subject = match self.name {
            PredicateName::Primary => "current holder",
            PredicateName::Candidate => "target region",
            PredicateName::Sinks => "reachable copies of the data",
            PredicateName::Behind => "the target's lag behind the holder",
            PredicateName::Age => "age of the target's data",
            PredicateName::Checks => "checks of the target's data",
            PredicateName::Clock => "clock offset",
            PredicateName::People => "approvers",
            other => other.as_str(),
        };
        format!("{subject}: {} (needs: {})", self.value, self.threshold)
    }
}

/// The action that follows from the predicates of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Choice {
    /// The promotion proceeds without further approval.
    Act,
    /// Open a request and wait for approvals.
    Ask,
    /// The promotion is refused.
    Refuse,
}

/// A decision with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Decision {
    pub choice: Choice,
    pub kind: Kind,
    pub scope: ScopeId,
    pub from: RegionName,
    pub to: RegionName,
    pub predicates: Vec<Predicate>,
    pub loss: Loss,
    /// The plan that would run.
    pub plan: Plan,
    /// The number of approvals needed, and the number still missing.
    pub people: (u32, u32),
    /// The smallest set of changes that would allow the promotion; empty if it is allowed or cannot become so.
    pub changes: Vec<Change>,
}

impl Decision {
    /// Returns the predicates that block the promotion, except the one for missing approvals.
    pub fn blocking(&self) -> impl Iterator<Item = &Predicate> {
        self.predicates.iter().filter(|p| p.blocks() && p.name != PredicateName::People)
    }
}
