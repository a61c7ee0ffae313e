//! Requests for history from the venues, and their progress.

use cryptorun_core::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};

/// A fetch as the tables keep it, so that the next holder can continue it. The latest plan of an import counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FetchPlan {
    pub kind: FetchKind,
    /// The sources, such as `kraken:BTC/USD`. Empty for the look-back, which follows the scope's sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
    pub since: WallTime,
    pub until: WallTime,
    /// The interval of the candles. Without it, they are hourly, or longer where the venue has no hourly ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<String>,
    /// The user who cancelled the fetch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    /// The history that the fetch did not get. It is set when the fetch ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum FetchKind {
    /// The candles that the holder fetches by itself to fill the scope's `lookback`.
    Lookback,
    #[default]
    Candles,
    Trades,
}

/// The body of `POST /v1/cold/fetches`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FetchRequest {
    /// An import id, such as `I-3f9a1c27e0`. Repeating a request with the same id starts no second fetch.
    pub id: Option<String>,
    /// `lookback` resumes a look-back that was cancelled or reverted, and ignores the selection below.
    pub kind: FetchKind,
    pub since: Option<WallTime>,
    /// The default is the present.
    pub until: Option<WallTime>,
    /// Pairs, and patterns such as `*/USD`. The default is the pairs that the scope follows.
    pub symbols: Vec<String>,
    /// The default is the scope's venues.
    pub venues: Vec<String>,
    pub interval: Option<String>,
    /// Whether to return the plan without starting it.
    pub dry_run: bool,
}

/// `GET /v1/cold/fetches`: the look-back or a requested fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FetchStatus {
    /// The import id. Empty in a dry run, and for a look-back that has not needed to fetch anything.
    pub id: String,
    pub kind: FetchKind,
    pub state: FetchState,
    /// The user who requested the fetch.
    pub by: String,
    pub since: WallTime,
    pub until: WallTime,
    pub interval: Option<String>,
    /// The number of sources.
    pub sources: u64,
    /// The number of sources that need no further request. For the look-back, only the week that factors use counts.
    pub sources_ready: u64,
    /// The size of the whole work: requests for candles, or thousandths of each source's time span for trades.
    pub steps: u64,
    pub steps_left: u64,
    /// The estimated time until the fetch is done.
    pub time_left: Option<Millis>,
    /// The number of candles or trades that the fetch has stored.
    pub rows: u64,
    /// Why the fetch is delayed or stopped.
    pub problem: Option<String>,
    pub omissions: Vec<Omission>,
    /// For the look-back, the number of missed trades that the feeds have yet to fetch. Its candles stand in for them, so
    /// they do not keep it from being `done`.
    #[serde(default)]
    pub trades_left: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum FetchState {
    /// The result of a dry run.
    Planned,
    #[default]
    Running,
    /// Everything that the venues offer is stored. The look-back runs again when more is needed.
    Done,
    Cancelled,
    Reverted,
}

/// History that was requested and not fetched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Omission {
    /// The first few of the affected sources.
    pub sources: Vec<String>,
    /// The number of affected sources.
    pub count: u64,
    /// Whether a request failed, as opposed to the venue not offering that history.
    pub is_failure: bool,
    /// The missing history, and another way to get it.
    pub reason: String,
}

impl FetchStatus {
    /// Returns the finished share of the work, which is 100 only if nothing is left.
    pub fn percent(&self) -> u64 {
        let done = self.steps.saturating_sub(self.steps_left).saturating_mul(100);
        done.checked_div(self.steps).unwrap_or(if self.state == FetchState::Done { 100 } else { 0 })
    }
}

impl FetchKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lookback => "look-back",
            Self::Candles => "candles",
            Self::Trades => "trades",
        }
    }
}

impl FetchState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Running => "running",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::Reverted => "reverted",
        }
    }
}
