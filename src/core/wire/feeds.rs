//! `GET /v1/hot/feeds`: the state of a worker's connections to venues.

use crate::types::region::RegionName;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One venue as one worker receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotFeed {
    /// The region of the responding worker.
    pub region: RegionName,
    pub venue: String,
    /// Whether trades arrive.
    pub state: HotFeedState,
    /// The reason why no trades arrive, if none do.
    pub why: Option<String>,
    /// Connections opened since the worker started.
    pub connections: u64,
    /// Time left of a pause of REST requests that the venue asked for.
    pub rest_paused: Millis,
    /// The venue's limit, while it is below the built-in pace of REST requests.
    pub rest_limit: Option<RestLimit>,
    /// Pairs that the venue's tickers prove without a request of their own.
    pub proven_in_bulk: u64,
    /// Why the tickers are not used for that.
    pub ticker_problem: Option<String>,
    /// Frames that could not be read since the worker started.
    pub unreadable_frames: u64,
    /// Pairs configured for the venue.
    pub pairs: u64,
    /// Book checksums that matched.
    pub checksums_passed: u64,
    /// Book checksums that did not match.
    pub checksums_failed: u64,
    /// Pairs that are not streamed now.
    pub set_aside: Vec<SetAsidePair>,
}

/// A pace of REST requests that the venue's refusals have lowered. Binance counts the weights of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestLimit {
    /// Requests a minute.
    pub per_minute: u32,
    /// Requests a minute without the limit.
    pub built_in_per_minute: u32,
}

/// The state of a venue's feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum HotFeedState {
    /// A connection works.
    Live,
    /// The venue reports maintenance.
    Maintenance,
    /// No connection works.
    Down,
    /// No connection has been attempted: the venue is disabled here, or the worker is starting.
    NotConnected,
}

impl fmt::Display for HotFeedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Live => "live",
            Self::Maintenance => "maintenance",
            Self::Down => "down",
            Self::NotConnected => "not connected",
        })
    }
}

/// A pair that is not streamed because of a fault, and is retried later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SetAsidePair {
    /// The venue's name for the pair.
    pub symbol: String,
    /// `unlisted`, `delisted`, `suspended`, `refused` or `book`.
    pub cause: String,
    /// A description of `cause` for users.
    pub reason: String,
}
