//! Draining a region: what may move leaves it, nobody is notified about it, and in the end it takes back
//! what was its own.
//!
//! People agree once, to the region, the time and the reason (`R-n`, [`crate::model::rules`]). Each switchover
//! away follows from that, and each one back, and carries their names; the step runner asks for them
//! ([`crate::controller::steps`]).
//!
//! What always holds:
//!  1. one region is drained at a time: two would leave no quorum;
//!  2. until its time is over or it is restored, the region takes no scope and shall not lead, and what
//!     is wrong there wakes nobody;
//!  3. a scope that a person moved on meanwhile stays where that person wanted it.
//!
//! Deliberately absent: stopping anything. That is for whoever works there.
//! Next: `machine/drains.rs` for how a drain begins and ends, `drain/moves.rs` for where scopes go.

use crate::model::promotion::{Approval, Promotion};
use crate::model::rules::{self, RuleId};
use crate::model::scope::{Scope, ScopeId};
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::time::{LogTime, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A region that is drained, or whose scopes are returning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Drain {
    /// The region.
    pub region: RegionName,
    /// The approved rule change.
    pub rule: RuleId,
    /// The requester.
    pub by: OperatorId,
    /// The reason.
    pub reason: Option<String>,
    /// The approvers. Their approval covers each switchover of the drain.
    pub people: BTreeMap<OperatorId, Approval>,
    /// The start of the drain.
    pub at: Stamp,
    /// The end, in log time. It ends when both clocks have passed their limit.
    pub until_log: LogTime,
    /// The end, in wall-clock time.
    pub until_wall: WallTime,
    /// The scopes that moved away and will return.
    pub left: BTreeSet<ScopeId>,
    /// The current stage.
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
    /// A protection ends when both clocks have passed.
    pub fn is_over(&self, now: Stamp) -> bool {
        now.log >= self.until_log && now.wall >= self.until_wall
    }

    /// Whether the region takes no scope and no lead.
    pub fn is_cordoned(&self, now: Stamp) -> bool {
        self.stage == Stage::Away && !self.is_over(now)
    }

    /// Whether a promotion follows from it: those who agreed to it stand under that, and for it.
    pub fn asked_for(&self, promotion: &Promotion) -> bool {
        let names = || rules::names(&self.people, self.rule, promotion.opened);
        promotion.was_agreed_before() && promotion.approvals == names()
    }

    /// Whether it stands behind a scope's move to that region.
    pub fn covers(&self, scope: &Scope, to: &RegionName, now: Stamp) -> bool {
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
    /// The scope.
    pub scope: ScopeId,
    /// The target; absent if the scope stays.
    pub to: Option<RegionName>,
    /// Why it stays.
    pub why: Option<String>,
    /// Whether the scope must stay because no other region may keep it.
    pub stays: bool,
}
