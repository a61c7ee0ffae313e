//! Rule changes (`R-n`): changes to the cluster's rules, which need approvals as promotions do.
//!
//! One user proposes a change, and others approve exactly that change. It is applied in the same log entry as the last
//! approval. A proposal never changes while it waits, and becomes void if the state that it was based on changes.

use crate::model::approvals::Approvals;
use crate::model::config::ClusterId;
use crate::model::config::edit::Edit;
use crate::model::data_act::DataPermit;
use crate::model::drill::DrillPlan;
use crate::model::membership::MemberChange;
use crate::model::refusal::{Problem, Refusal};
use crate::model::roster::change::RosterChange;
use crate::model::scope::ScopeId;
use crate::model::statement::action;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::fact::facts;
use crate::types::parse::ParseError;
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::text::FreeText;
use crate::types::time::{LogTime, Millis, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// How long after its approval a permitted change may be carried out.
const PERMIT_LIFETIME: Millis = Millis::days(1);

/// A rule change's id, displayed as `R-7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleId(pub u64);

impl fmt::Display for RuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("R-{}", self.0))
    }
}

impl FromStr for RuleId {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.strip_prefix(['R', 'r'])
            .and_then(|rest| rest.strip_prefix('-'))
            .and_then(|number| number.parse().ok().map(Self))
            .ok_or_else(|| ParseError::malformed(text, "a rule change like R-7"))
    }
}

crate::types::text::text_serde!(RuleId);

/// The requested change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RuleDiff {
    /// Finalised an upgrade under an earlier release. It occurs only in the history, and cannot be requested.
    ClusterVersion { from: u32, to: u32 },
    /// Allows a restored cluster to grant leases.
    Restore {
        /// The cluster that the backup was taken of.
        from: ClusterId,
        /// Hash of the backup.
        backup: Hash,
        /// The time at which the backup was taken.
        taken: Stamp,
    },
    /// Drains a region. Its scopes move away and return when the drain ends.
    Drain {
        region: RegionName,
        /// The maximum duration.
        span: Millis,
    },
    /// Schedules a switchover.
    Switchover { scope: ScopeId, to: RegionName, at: WallTime },
    /// Changes the configuration.
    Configuration {
        /// The edits, which are applied atomically.
        edits: Vec<Edit>,
    },
    /// Take over the data that workers have from an earlier cluster.
    Adopt,
    /// Changes the roster.
    Roster(RosterChange),
    /// Permits a change of the voters.
    Members(MemberChange),
    /// Schedules a recurring switchover and its return.
    Drill(DrillPlan),
    /// Permits a worker to destroy stored history.
    Data(DataPermit),
}

impl RuleDiff {
    /// Returns the role that a user needs to propose this change.
    pub fn proposer_role(&self) -> Role {
        match self {
            Self::Drain { .. } | Self::Switchover { .. } | Self::Drill(_) => Role::Operator,
            Self::ClusterVersion { .. }
            | Self::Restore { .. }
            | Self::Configuration { .. }
            | Self::Adopt
            | Self::Members(_)
            | Self::Data(_) => Role::Admin,
            Self::Roster(change) => change.proposer_role(),
        }
    }

    /// Returns the `action` of this change's statement.
    pub fn action(&self) -> &'static str {
        match self {
            Self::ClusterVersion { .. } => action::UPGRADE,
            Self::Restore { .. } => action::RESTORE,
            Self::Drain { .. } => action::DRAIN,
            Self::Switchover { .. } => action::SCHEDULE,
            Self::Drill(_) => action::DRILL,
            Self::Configuration { .. } => action::CONFIGURE,
            Self::Adopt => action::ADOPT,
            Self::Roster(_) => action::CHANGE_ROSTER,
            Self::Members(_) => action::CHANGE_MEMBERS,
            Self::Data(_) => action::DESTROY_DATA,
        }
    }

    /// Returns the change of the voters that this change permits.
    pub fn member_change(&self) -> Option<MemberChange> {
        match self {
            Self::Members(change) => Some(change.clone()),
            Self::Roster(RosterChange::Admit { node, .. }) => node.clone().map(MemberChange::Set),
            _ => None,
        }
    }

    /// Returns whether this change can wait for working hours, so that its request pages no one.
    pub fn is_routine(&self) -> bool {
        self.is_scheduled()
            || matches!(
                self,
                Self::Drain { .. }
                    | Self::Configuration { .. }
                    | Self::Data(_)
                    | Self::Roster(RosterChange::AddKey { .. })
            )
    }

    /// Returns whether this change replaces lost keys.
    pub fn is_recovery(&self) -> bool {
        matches!(self, Self::Roster(RosterChange::Recover { .. }))
    }

    /// Returns whether a waiting request for this change keeps users from requesting `other`.
    pub(crate) fn blocks(&self, other: &Self) -> bool {
        match self {
            // A suspension must not wait behind a new user's key.
            Self::Roster(_) | Self::Members(_) | Self::Data(_) => self == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Returns whether the last approval only schedules this change, so that it can still be cancelled afterwards.
    pub fn is_scheduled(&self) -> bool {
        matches!(self, Self::Switchover { .. } | Self::Drill(_))
    }
}

impl fmt::Display for RuleDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterVersion { from, to } => {
                write!(f, "finish the upgrade from cluster version {from} to {to}")
            }
            Self::Restore { from, backup, taken } => write!(
                f,
                "let this cluster, restored from backup {} of {from} taken at {}, grant leases",
                backup.short(),
                taken.wall
            ),
            Self::Adopt => f.write_str("adopt the workers' data from an earlier cluster"),
            Self::Roster(change) => change.fmt(f),
            Self::Members(change) => change.fmt(f),
            Self::Drill(plan) => plan.fmt(f),
            Self::Data(permit) => permit.fmt(f),
            Self::Drain { region, span } => write!(f, "drain {region} for {span} at most"),
            Self::Switchover { scope, to, at } => write!(f, "move {scope} to {to} at {at}"),
            Self::Configuration { edits } => {
                let lines: Vec<String> = edits.iter().map(ToString::to_string).collect();
                f.write_str(&lines.join("; "))
            }
        }
    }
}

/// The state of a rule change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RuleState {
    /// Waiting for approvals.
    Waiting,
    /// Finished, with this outcome.
    Ended(RuleOutcome),
}

/// The way in which a request ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RuleOutcome {
    /// The change was applied.
    Applied,
    /// An approver denied the rule change.
    Denied { by: OperatorId, why: String },
    /// The rule change was withdrawn.
    Cancelled { by: OperatorId },
    /// The rule change was not approved in time.
    Expired,
    /// The change no longer fits the cluster's state.
    Void { why: VoidCause },
}

facts! {
    /// The reason why a rule change is void.
    VoidCause {
        Refused { refusal: Box<Refusal> } => "{refusal}";
        Invalid { why: Problem } => "{why}";
        RequesterSuspended => "its requester is suspended";
        Restored => "the cluster was restored from a backup";
        Missed { scope: ScopeId, to: RegionName, at: WallTime } => "{scope} did not go to {to} at {at}";
    }
}

impl From<Refusal> for RuleOutcome {
    fn from(refusal: Refusal) -> Self {
        Self::Void { why: VoidCause::Refused { refusal: Box::new(refusal) } }
    }
}

impl From<Problem> for RuleOutcome {
    fn from(why: Problem) -> Self {
        Self::Void { why: VoidCause::Invalid { why } }
    }
}

impl RuleOutcome {
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Denied { .. } => "denied",
            Self::Cancelled { .. } => "cancelled",
            Self::Expired => "expired",
            Self::Void { .. } => "void",
        }
    }
}

impl fmt::Display for RuleOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied | Self::Expired => f.pad(self.as_str()),
            Self::Denied { by, why } => write!(f, "denied by {by}: {why}"),
            Self::Cancelled { by } => write!(f, "cancelled by {by}"),
            Self::Void { why } => write!(f, "void: {why}"),
        }
    }
}

/// A requested rule change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleChange {
    pub id: RuleId,
    pub change: RuleDiff,
    /// The requester. Without signed approvals, a user's own request counts as an approval.
    pub requester: Actor,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub reason: Option<FreeText>,
    /// The time of the request.
    pub opened: Stamp,
    /// The expiry in log time and in wall time, of which the first to pass applies; absent if the request does not
    /// expire.
    pub expires: Option<(LogTime, WallTime)>,
    /// The number of distinct approvers needed.
    pub people_needed: u32,
    pub approvals: Approvals,
    pub state: RuleState,
    pub ended: Option<Stamp>,
}

impl RuleChange {
    /// Returns whether the rule change is waiting for approvals.
    pub fn is_open(&self) -> bool {
        self.state == RuleState::Waiting
    }

    /// Returns whether a recovery has the signature that it needs to take effect after its delay.
    pub fn is_signed_for_recovery(&self) -> bool {
        !self.approvals.is_empty()
            || matches!(self.change, RuleDiff::Roster(RosterChange::Recover { unsigned: true, .. }))
    }

    /// Returns whether the rule change was applied so recently that the change which it permits may still be made.
    pub(crate) fn is_valid_permit(&self, now: Stamp) -> bool {
        let age = |at: Stamp| now.log.since(at.log).max(now.wall.since(at.wall));
        self.state == RuleState::Ended(RuleOutcome::Applied)
            && self.ended.is_some_and(|at| age(at) < PERMIT_LIFETIME)
    }

    /// Returns the number of approvals still needed.
    pub fn approvals_missing(&self) -> u32 {
        self.people_needed.saturating_sub(self.approvals.count())
    }
}
