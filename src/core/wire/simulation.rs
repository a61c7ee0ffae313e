//! API types for `POST /v1/simulations`, which replays recorded reports to show what would have been decided.

use crate::controller::refusal_ledger::RefusedSpan;
use crate::model::config::ClusterConfig;
use crate::model::decision::Decision;
use crate::model::loss::Loss;
use crate::model::promotion::{Kind, PromotionId};
use crate::model::scope::{ScopeId, Tier};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `POST /v1/simulations`: replays recorded reports through the decision logic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SimulationRequest {
    pub tier: Tier,
    #[serde(default = "super::default_group")]
    pub group: String,
    /// The region that would lose the scope, by name or alias.
    pub from: String,
    /// The region that would receive the scope.
    pub to: String,
    pub start: WallTime,
    pub end: WallTime,
    /// A configuration whose limits and scope policy are simulated too, for comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Box<ClusterConfig>>,
}

/// `GET /v1/incident`: the recorded reports of a time window, for replay elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Incident {
    pub start: WallTime,
    pub end: WallTime,
    /// The recorded lines by day, such as `2026-01-02`.
    pub days: BTreeMap<String, Vec<String>>,
}

/// The result of a simulation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Simulation {
    pub scope: ScopeId,
    pub from: RegionName,
    pub to: RegionName,
    /// Reports replayed.
    pub reports: u64,
    /// The times of the first and last report.
    pub covered: Option<(WallTime, WallTime)>,
    /// Each change of decision.
    pub moments: Vec<SimulatedMoment>,
    /// Hash over all decisions, equal on every node for the same reports.
    pub decisions: Hash,
    /// Reports that regions recorded without a quorum. They never influenced a decision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<LateReports>,
    /// The promotions that the controller would have requested or executed, to any region.
    #[serde(default)]
    pub asks: Vec<SimulatedAsk>,
    /// The promotions that the controller would have requested under the compared configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_policy: Option<Vec<SimulatedAsk>>,
}

/// A promotion that the controller would have requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SimulatedAsk {
    /// The time at which the promotion's cause began.
    pub at: WallTime,
    /// The time at which the promotion's cause or the window ended.
    pub until: WallTime,
    pub kind: Kind,
    pub to: RegionName,
    /// Whether the promotion would have run without approval (mode `auto`).
    pub alone: bool,
    pub reason: String,
    pub loss: Loss,
    /// The events that actually followed the time at which the promotion would have been requested.
    pub then: Afterwards,
}

/// The events that actually followed the time at which a simulated promotion would have been requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Afterwards {
    /// The holder recovered and kept the scope.
    CameBack,
    /// A promotion moved the scope.
    Moved,
    /// The simulated time window ended before the holder recovered or the scope moved.
    Open,
}

impl SimulatedAsk {
    /// Returns whether the holder recovered and kept the scope, so that the promotion was not needed.
    pub fn was_unnecessary(&self) -> bool {
        self.then == Afterwards::CameBack
    }
}

/// Reports that a region recorded without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LateReports {
    pub region: RegionName,
    pub reports: u64,
    /// The times of the first and last report, by the region's clock.
    pub span: (WallTime, WallTime),
    /// The regions whose nodes this region's node could not reach, each with the longest outage.
    pub unreached: BTreeMap<RegionName, Millis>,
}

/// A moment at which the decision changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SimulatedMoment {
    pub at: WallTime,
    /// The decision that would have been made.
    pub decision: Decision,
    /// The promotion that was actually opened at that time, if any.
    pub opened: Option<PromotionId>,
}

/// `GET /v1/refusals`: why an unhealthy scope did not move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Refusals {
    pub scope: ScopeId,
    /// The first and last recorded state in the window; absent if there is none.
    pub covered: Option<(WallTime, WallTime)>,
    /// The refusals, by start time.
    pub refusals: Vec<RefusedSpan>,
    /// The number of earlier refusals that are omitted.
    pub left_out: u64,
}
