//! Region drains: the movable scopes leave a region for maintenance, its alerts are silenced, and the scopes return
//! afterwards.
//!
//! Users approve the region, the duration and the reason once, as a rule change ([`crate::model::rules`]). The step
//! runner ([`crate::controller::steps`]) requests each switchover out of the region and back, and each carries those
//! approvals. A drain stops no process: that is left to the operator.
//!
//! Invariants:
//!  1. Only one region is drained at a time, because two would leave no quorum.
//!  2. Until the drain expires or the region is restored, the region receives no scope, should not be the Raft leader,
//!     and its faults page no one.
//!  3. A scope that a user moves elsewhere during the drain stays where the user moved it.

use crate::model::approvals::Approvals;
use crate::model::promotion::Promotion;
use crate::model::refusal::Problem;
use crate::model::rules::RuleId;
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::text::FreeText;
use crate::types::time::{LogTime, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A region that is drained, or whose scopes are returning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Drain {
    pub region: RegionName,
    /// The approved rule change.
    pub rule: RuleId,
    /// The user who made the request.
    pub by: OperatorId,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub reason: Option<FreeText>,
    /// The approvers. Their approval covers each switchover of the drain.
    pub people: Approvals,
    /// The start of the drain.
    pub at: Stamp,
    /// The end of the drain in log time. The drain expires only once both `until_log` and `until_wall` have passed.
    pub until_log: LogTime,
    /// The end of the drain in wall-clock time.
    pub until_wall: WallTime,
    /// The scopes that moved away and will return.
    pub left: BTreeSet<ScopeId>,
    pub stage: Stage,
}

/// The direction in which a drain moves scopes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = DrainStage))]
pub enum Stage {
    /// Out of the region.
    Away,
    /// Back to the region.
    Back,
}

impl Drain {
    /// Returns whether the drain has expired. A drain is a protection, so both log time and wall time must have reached
    /// its end.
    pub fn is_over(&self, now: Stamp) -> bool {
        now.log >= self.until_log && now.wall >= self.until_wall
    }

    /// Returns whether the region is currently excluded from receiving scopes and Raft leadership.
    pub fn is_cordoned(&self, now: Stamp) -> bool {
        self.stage == Stage::Away && !self.is_over(now)
    }

    /// Returns whether a promotion was requested for this drain: it is preapproved, with exactly this drain's
    /// approvals.
    pub fn is_origin_of(&self, promotion: &Promotion) -> bool {
        let names = || self.people.inherited(self.rule, promotion.opened);
        promotion.is_preapproved() && promotion.approvals == names()
    }

    /// Returns whether this drain's approvals cover moving `scope` to the region `to`.
    pub fn authorizes_move(&self, scope: &Scope, to: &RegionName, now: Stamp) -> bool {
        match self.stage {
            Stage::Away => {
                !self.is_over(now) && scope.assigned == self.region && *to != self.region
            }
            Stage::Back => {
                self.left.contains(&scope.id) && scope.assigned != self.region && *to == self.region
            }
        }
    }
}

/// The effect of a drain on one scope that the region holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = DrainMove))]
pub struct Move {
    pub scope: ScopeId,
    /// The target; absent if the scope stays.
    pub to: Option<RegionName>,
    /// The reason why the scope has no target.
    pub why: Option<Problem>,
    /// Whether the scope must stay because no other region may keep it.
    pub stays: bool,
}
