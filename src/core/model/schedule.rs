//! Scheduled switchovers: approved in advance, and started at a set time.
//!
//! Users approve the target and the time, not the cluster's state at that time. The switchover is then requested like
//! any other, with their approvals, and runs only if every condition holds. After [`ATTEMPT_WINDOW`] it counts as
//! missed: users are notified, and the scope does not move.

use crate::model::approvals::Approvals;
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::text::FreeText;
use crate::types::time::{Millis, Stamp, WallTime};
use serde::{Deserialize, Serialize};

/// How long after its scheduled time a switchover is still attempted.
pub const ATTEMPT_WINDOW: Millis = Millis::mins(30);
/// How far ahead a switchover may be scheduled.
pub const SCHEDULE_AHEAD_MAX: Millis = Millis::mins(7 * 24 * 60);

/// An approved, scheduled switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Scheduled {
    pub scope: ScopeId,
    pub to: RegionName,
    /// The scheduled time, by the leader's wall clock.
    pub at: WallTime,
    /// The approved rule change.
    pub rule: RuleId,
    /// The user who made the request.
    pub by: OperatorId,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub reason: Option<FreeText>,
    /// The approvals, by user.
    pub people: Approvals,
    /// The time at which the attempts were abandoned.
    pub missed: Option<Stamp>,
}

impl Scheduled {
    /// Returns whether the scheduled time has come and the switchover is not marked as missed.
    pub fn is_due(&self, now: Stamp) -> bool {
        self.missed.is_none() && now.wall >= self.at
    }
}
