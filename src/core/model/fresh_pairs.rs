//! The share of a venue's pairs whose candles have a recent proof.
//!
//! A copy's age is that of its freshest pair, so it does not show that part of the market is missing.

use crate::model::slo::{Level, Objective, parts_per_million};
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

/// The pairs of one venue in one copy of a warm scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FreshPairs {
    pub venue: String,
    /// The number of pairs whose confirmation is not overdue.
    pub fresh: u64,
    /// The number of followed pairs that the venue trades.
    pub all: u64,
    /// The median of the times up to which the other pairs are proven.
    pub stale_since: Option<WallTime>,
}

impl FreshPairs {
    /// Returns the share of fresh pairs in parts per million.
    pub fn share(&self) -> u64 {
        parts_per_million(self.fresh, self.all)
    }

    pub fn stale(&self) -> u64 {
        self.all.saturating_sub(self.fresh)
    }

    pub fn level(&self) -> Level {
        Objective::FreshPairs.thresholds().level(self.share())
    }

    pub fn is_within_target(&self) -> bool {
        Objective::FreshPairs.thresholds().is_within_target(self.share())
    }
}
