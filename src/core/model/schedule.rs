//! A switchover at a time: people agree to it by day, and it goes by night.
//!
//! They agree to where and when, not to what the world will be like. At that time it is asked for like any
//! other, under their names, and every condition holds or it does not go. After [`WINDOW`] it has been
//! missed: people are told, and nothing moves.
//!
//! Next: `machine/schedule.rs`.

use crate::model::promotion::Approval;
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::time::{Millis, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// For so long it is tried.
pub const WINDOW: Millis = Millis::mins(30);
/// Nobody knows what a later night needs.
pub const AHEAD_MAX: Millis = Millis::mins(7 * 24 * 60);

/// An approved, scheduled switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Scheduled {
    /// The scope.
    pub scope: ScopeId,
    /// The target region.
    pub to: RegionName,
    /// When, by the leader's wall clock.
    pub at: WallTime,
    /// The approved rule change.
    pub rule: RuleId,
    /// The requester.
    pub by: OperatorId,
    /// The reason.
    pub reason: Option<String>,
    /// The approvers.
    pub people: BTreeMap<OperatorId, Approval>,
    /// The time at which the attempts were abandoned.
    pub missed: Option<Stamp>,
}

impl Scheduled {
    /// Whether it shall go now.
    pub fn is_due(&self, now: Stamp) -> bool {
        self.missed.is_none() && now.wall >= self.at
    }
}
