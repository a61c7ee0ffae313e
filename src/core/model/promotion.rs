//! Promotions: requested changes of a scope's assigned region.
//!
//! A request is cheap to make and has no effect while it waits. Users approve it one by one, and each approval is bound
//! to the [`BoundFacts`]. With enough approvals the steps run ([`crate::controller::steps`]); the grant is the point of
//! no return. After `Reserve`, a promotion always ends as `done`, `rolled_back` or `superseded`.

mod causes;
mod difference;

use crate::model::approvals::Approvals;
use crate::model::rules::RuleId;
use crate::types::fact::clauses;
pub use causes::{CopyState, Missing, Reason, StepFailure, StepNote};
pub use difference::{Difference, TermChange};

use crate::model::decision::{PredicateName, Verdict};
use crate::model::loss::Loss;
use crate::model::plan::{Plan, Step};
use crate::model::scope::ScopeId;
use crate::model::session::SessionKey;
use crate::model::users::{Actor, OperatorId};
use crate::types::parse::ParseError;
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::text::FreeText;
use crate::types::time::{LogTime, Millis, Stamp, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The grace period after a step's deadline. The controller ends most steps at their deadline, and needs time to commit
/// that.
const OVERDUE_AFTER: Millis = Millis::secs(3);

/// A promotion's id, displayed as `P-7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PromotionId(pub u64);

impl fmt::Display for PromotionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("P-{}", self.0))
    }
}

impl FromStr for PromotionId {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.strip_prefix(['P', 'p'])
            .and_then(|rest| rest.strip_prefix('-'))
            .and_then(|number| number.parse().ok().map(Self))
            .ok_or_else(|| ParseError::malformed(text, "a promotion like P-7"))
    }
}

crate::types::text::text_serde!(PromotionId);

/// The kind of promotion. It is fixed when the promotion is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Kind {
    /// The old primary is reachable. Nothing is lost, or the promotion is rolled back.
    Switchover,
    /// The holder is lost, and the data that the target lacks is known and small.
    Failover,
    /// The holder is gone or unhealthy and the gap is large, old or unknown.
    Emergency,
}

impl Kind {
    /// All kinds, the least costly first.
    pub const ALL: [Self; 3] = [Self::Switchover, Self::Failover, Self::Emergency];

    /// Returns the name that operators type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
            Self::Emergency => "emergency",
        }
    }

    /// Returns the indefinite article for the kind's name: `a` or `an`.
    pub fn article(self) -> &'static str {
        match self {
            Self::Switchover | Self::Failover => "a",
            Self::Emergency => "an",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Kind {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let kind = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        kind.ok_or_else(|| {
            ParseError::unknown_name("kind", text, "switchover, failover, emergency")
        })
    }
}

/// The terms of a promotion that users approve, such as its plan and its maximum data loss. A change to any of them
/// voids the approvals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BoundFacts {
    pub assignment_version: u64,
    pub from: RegionName,
    pub to: RegionName,
    pub kind: Kind,
    /// Hash of the plan: steps, sinks, policy version.
    pub plan: Hash,
    /// Whether each mandatory condition held. The measured values behind the verdicts are not included.
    pub verdicts: BTreeMap<PredicateName, Verdict>,
    /// The largest data loss that the approvals accept.
    pub loss_ceiling: Loss,
}

impl BoundFacts {
    /// Returns the approved terms that differ in `now`. The target and the kind are fixed, the conditions are checked
    /// again instead of compared, and a smaller loss is not a difference.
    pub fn differences(&self, now: &Self) -> Vec<Difference> {
        let has_moved = self.assignment_version != now.assignment_version;
        let moved =
            has_moved.then(|| Difference::moved(self.assignment_version, now.assignment_version));
        let changes = [
            (self.from != now.from)
                .then(|| TermChange::Holder { was: self.from.clone(), now: now.from.clone() }),
            (self.plan != now.plan).then_some(TermChange::Plan { was: self.plan, now: now.plan }),
            now.loss_ceiling.exceeds(&self.loss_ceiling).then(|| TermChange::Loss {
                was: self.loss_ceiling.clone(),
                now: now.loss_ceiling.clone(),
            }),
        ];
        moved.into_iter().chain(changes.into_iter().flatten().map(Difference::from)).collect()
    }
}

/// The state of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum State {
    /// Waiting for approvals.
    Waiting,
    /// Approved; its steps are running.
    Running,
    /// Finished, with this outcome.
    Ended(PromotionOutcome),
}

/// The way in which a request ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PromotionOutcome {
    /// The scope moved to the target.
    Done,
    /// Undone before the grant; the old holder resumes or the scope is vacant.
    RolledBack { why: StepFailure },
    /// Another promotion replaced this promotion.
    Superseded {
        /// The promotion that replaced this one.
        by: PromotionId,
    },
    /// An approver denied the promotion.
    Denied { by: OperatorId, why: String },
    /// The requester or an approver withdrew the promotion.
    Cancelled { by: Actor },
    /// The promotion was not approved in time.
    Expired,
    /// Something that users approved, such as the plan or the maximum loss, changed.
    Void {
        /// The values that changed, each with its approved and its current value.
        differences: Vec<Difference>,
    },
}

impl PromotionOutcome {
    /// The [`PromotionOutcome::as_str`] name of every outcome.
    pub const NAMES: [&str; 7] =
        ["done", "rolled_back", "superseded", "denied", "cancelled", "expired", "void"];

    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::RolledBack { .. } => "rolled_back",
            Self::Superseded { .. } => "superseded",
            Self::Denied { .. } => "denied",
            Self::Cancelled { .. } => "cancelled",
            Self::Expired => "expired",
            Self::Void { .. } => "void",
        }
    }

    /// Returns what ended the promotion.
    pub fn cause(&self) -> String {
        match self {
            Self::Done => "the scope is in the target region".to_owned(),
            Self::RolledBack { why } => why.raw(),
            Self::Superseded { by } => format!("by {by}"),
            Self::Denied { by, why } => format!("by {by}: {why}"),
            Self::Cancelled { by } => format!("by {by}"),
            Self::Expired => "it was not approved in time".to_owned(),
            Self::Void { differences } => clauses(differences.iter().map(|it| &it.change)),
        }
    }
}

impl fmt::Display for PromotionOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, cause) = (self.as_str(), FreeText::from(self.cause()));
        match self {
            Self::Done | Self::Expired => f.pad(name),
            Self::RolledBack { .. } => write!(f, "rolled back: {cause}"),
            Self::Void { .. } => write!(f, "{name}: {cause}"),
            Self::Superseded { .. } | Self::Denied { .. } | Self::Cancelled { .. } => {
                write!(f, "{name} {cause}")
            }
        }
    }
}

/// The state of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum StepState {
    /// Not started.
    Pending,
    /// The step is in progress.
    Started,
    /// Finished.
    Done {
        /// A summary for `replication history`.
        note: StepNote,
    },
    /// Skipped because there was nothing to do.
    Skipped { why: StepNote },
    /// Failed permanently.
    Failed { why: StepFailure },
}

/// The record of one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepRecord {
    pub step: Step,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    pub state: StepState,
    pub started: Option<Stamp>,
    pub ended: Option<Stamp>,
}

/// Measurements of a promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Measured {
    /// The time from the old holder's last visible write to the new holder's first, according to their write journals.
    /// If the old holder was lost, the time is counted from its last renewal.
    pub write_pause_ms: Option<u64>,
    /// The time from the last approval until the scope was active.
    pub move_ms: Option<u64>,
    /// The number of lost records. Known once every unreached region has returned and reported its forks.
    pub lost_records: Option<u64>,
    /// The number of rows in the lost records.
    pub lost_rows: Option<u64>,
}

/// A requested, running or ended move of a scope to a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Promotion {
    pub id: PromotionId,
    pub kind: Kind,
    pub scope: ScopeId,
    pub from: RegionName,
    pub to: RegionName,
    pub requester: Actor,
    /// The requester's reason, if one was given.
    pub reason: Option<Reason>,
    /// The drill that requested the promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<RuleId>,
    /// The time of the request.
    pub opened: Stamp,
    /// The expiry of the request in log time. The request expires as soon as this time or `expires_wall` has passed.
    pub expires_log: LogTime,
    /// The expiry of the request in wall-clock time.
    pub expires_wall: WallTime,
    /// The terms that users approve, such as the plan and the maximum data loss. A change to any of them voids the
    /// approvals.
    pub bound: BoundFacts,
    pub plan: Plan,
    /// Hash of the evidence (predicates with their values) at the request.
    pub evidence: Hash,
    /// The number of distinct approvers needed.
    pub people_needed: u32,
    /// The number of approvals that breaking glass took off `people_needed`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waived_approvals: u32,
    /// The approvals. Without signed approvals, a user's own request counts as one.
    pub approvals: Approvals,
    pub state: State,
    /// The time of the first delivered notification.
    pub rung: Option<Stamp>,
    /// The time of the last needed approval.
    pub agreed: Option<Stamp>,
    /// The token that was reserved for the promotion.
    pub token: Option<Token>,
    /// The session that will hold the lease.
    pub candidate: Option<SessionKey>,
    pub steps: Vec<StepRecord>,
    /// The position of the old holder's last record in a switchover, once the holder has stopped writing.
    pub barrier: Option<Position>,
    /// Where the new epoch starts.
    pub start: Option<Position>,
    /// The regions whose sinks could not be reached and told to reject older tokens.
    pub unsealed: Vec<RegionName>,
    /// The latest estimate of the possible loss.
    pub loss: Loss,
    pub measured: Measured,
    pub ended: Option<Stamp>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Promotion {
    /// Returns the number of approvals still needed.
    pub fn approvals_missing(&self) -> u32 {
        self.people_needed.saturating_sub(self.approvals.count())
    }

    /// Returns whether the promotion is waiting or running.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, State::Ended(_))
    }

    /// Returns whether the lease was granted, after which only another promotion can move the scope back.
    pub fn is_past_grant(&self) -> bool {
        self.start.is_some()
    }

    /// Returns whether the promotion needs no approvals of its own. That is true of a scheduled switchover and of a
    /// move for a region drain, which are both approved in advance, and of a change of the feed that serves a region.
    /// These and the moves of a drill are the only switchovers that the controller requests.
    pub fn is_preapproved(&self) -> bool {
        self.requester == Actor::Controller && self.kind == Kind::Switchover || self.is_of_drill()
    }

    pub fn is_of_drill(&self) -> bool {
        self.drill.is_some()
    }

    pub fn was_rolled_back(&self) -> bool {
        matches!(self.state, State::Ended(PromotionOutcome::RolledBack { .. }))
    }

    /// Returns whether a user denied or cancelled the promotion.
    pub fn was_denied_or_cancelled(&self) -> bool {
        matches!(
            &self.state,
            State::Ended(PromotionOutcome::Denied { .. } | PromotionOutcome::Cancelled { .. })
        )
    }

    /// Returns the record of a step, or `None` if the plan does not include the step.
    pub fn step(&self, step: Step) -> Option<&StepRecord> {
        self.steps.iter().find(|record| record.step == step)
    }

    /// Returns the first step that is pending or started.
    pub fn current_step(&self) -> Option<&StepRecord> {
        self.steps
            .iter()
            .find(|record| matches!(record.state, StepState::Pending | StepState::Started))
    }

    /// Returns the current step of a running promotion if it is overdue, and the time at which it became overdue.
    pub fn overdue(&self, now: LogTime, session_expiry: Millis) -> Option<(Step, LogTime)> {
        let record = self.current_step().filter(|_| self.state == State::Running)?;
        let previous_end = self.steps.iter().filter_map(|it| it.ended).max_by_key(|at| at.log);
        let begun = record.started.or(previous_end).or(self.agreed)?;
        let due = begun.log + record.step.deadline(session_expiry) + OVERDUE_AFTER;
        (now > due).then_some((record.step, due))
    }

    /// Returns whether the promotion is running and `step` is in progress.
    pub fn is_at_step(&self, step: Step) -> bool {
        self.state == State::Running
            && self.current_step().is_some_and(|r| r.step == step && r.state == StepState::Started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_list_covers_every_outcome() {
        let (by, why) = (OperatorId::from("ana"), String::new());
        let all = [
            PromotionOutcome::Done,
            PromotionOutcome::RolledBack { why: why.clone().into() },
            PromotionOutcome::Superseded { by: PromotionId(7) },
            PromotionOutcome::Denied { by: by.clone(), why },
            PromotionOutcome::Cancelled { by: Actor::Person(by) },
            PromotionOutcome::Expired,
            PromotionOutcome::Void { differences: Vec::new() },
        ];
        assert_eq!(all.each_ref().map(PromotionOutcome::as_str), PromotionOutcome::NAMES);
    }
}
