//! Users' decisions about price breaks, which table versions store.

use crate::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BreakVerdict {
    /// The earlier prices are not comparable, so factors use only later ones.
    Confirmed,
    /// The step is a real move of the same asset.
    Dismissed,
}

/// `POST /v1/cold/breaks`: a user's decision about a source's breaks in one hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BreakDecision {
    pub venue: String,
    pub symbol: String,
    /// The start of the first minute with a new price.
    pub time: WallTime,
    pub verdict: BreakVerdict,
}

impl BreakVerdict {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Confirmed => "confirmed",
            Self::Dismissed => "dismissed",
        }
    }
}

impl BreakDecision {
    /// Returns the name by which the tables know the source.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    /// Returns whether the decision is about a break at `at_us`. Finer candles may move a break within its hour.
    pub fn is_about(&self, at_us: Micros) -> bool {
        Interval::Hour.floor(self.time.micros()) == Interval::Hour.floor(at_us)
    }
}
