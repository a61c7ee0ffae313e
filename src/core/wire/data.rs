//! API types for the coverage, validation results and service levels that a worker reports.

use super::{HotTrade, IdSpan};
use crate::model::checks::CheckStatus;
use crate::model::scope::ScopeId;
use crate::model::slo::Objective;
use crate::types::quality::Quality;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;

/// `GET /v1/data/coverage`: which trades of one venue and symbol a region holds in one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SourceCoverage {
    /// The region of the responding worker.
    pub region: RegionName,
    /// The scope; `hot/REGION` stands for the region's event log.
    pub scope: ScopeId,
    pub venue: String,
    pub symbol: String,
    /// The overall state of the source's coverage.
    pub state: CoverageState,
    /// The trade ids that should be stored by now; absent before the first trade.
    pub expected: Option<IdSpan>,
    /// Expected trades that are not stored and may still be recovered.
    pub holes: Vec<MissingTrades>,
    /// Trades that no region and no venue could supply.
    pub lost: Vec<MissingTrades>,
    /// Every trade before this time is stored, or is known to be lost.
    pub confirmed_to: WallTime,
    /// The time since `confirmed_to`.
    #[serde(default)]
    pub staleness: Option<Millis>,
    /// The worst quality among the trades that should be stored by now. Absent in responses of workers before 0.4.0.
    #[serde(default)]
    pub quality: Option<Quality>,
}

/// The state of one source in one scope, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum CoverageState {
    /// Every expected trade is stored.
    Complete,
    /// Every expected trade is stored, and the venue confirms that there was no recent trade.
    Quiet,
    /// Some trades are lost for good; all others are stored.
    Lost,
    /// The region has no recent confirmation from the venue or from another region.
    Unknown,
    /// Some trades are missing and are being fetched.
    Repairing,
}

impl fmt::Display for CoverageState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Complete => "complete",
            Self::Quiet => "quiet",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
            Self::Repairing => "repairing",
        })
    }
}

/// Consecutive trades that are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MissingTrades {
    pub ids: IdSpan,
    /// The earliest possible time of the missing trades.
    pub from: WallTime,
    /// The latest possible time of the missing trades.
    pub to: WallTime,
}

/// `GET /v1/data/conflicts`: two regions had different trades under one id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TradeConflict {
    pub venue: String,
    pub symbol: String,
    /// The version of the trade that is served.
    pub kept: HotTrade,
    /// The conflicting version of the trade.
    pub other: HotTrade,
    /// The rule that chose between the two trades: `venue`, `timestamp_wins` or `primary_region_wins`. It is
    /// `manual_review` if both trades are kept.
    pub decided_by: String,
}

/// `GET /v1/data/checks`: the validation results of one region's copy of a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeChecks {
    /// The region of the responding worker.
    pub region: RegionName,
    pub scope: ScopeId,
    /// The latest result of each check.
    pub checks: Vec<CheckStatus>,
}

/// `GET /v1/slo`: one service level as a worker measures it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SloSample {
    /// The region of the responding worker.
    pub region: RegionName,
    pub objective: Objective,
    /// The worst value, in milliseconds or parts per million; absent where there is too little to measure.
    pub value: Option<u64>,
    /// The symbol, scope or table that has the worst value.
    pub subject: String,
    /// How long the current breach has lasted.
    pub breached_for: Option<Millis>,
    /// How long the last finished breach lasted.
    pub last_recovery: Option<Millis>,
}
