//! The share of a venue's pairs whose candles have a recent proof.
//!
//! A copy's age is that of its freshest pair, so it does not show that part of the market is missing. The counts travel
//! in [`ScopeReport::checks`], because the report is a released format.

use crate::model::decision::Verdict;
use crate::model::report::ScopeReport;
use crate::model::slo::{Level, Objective, parts_per_million};
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

const KEY_PREFIX: &str = "pairs ";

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

impl ScopeReport {
    pub fn add_fresh_pairs(&mut self, FreshPairs { venue, fresh, all, stale_since }: &FreshPairs) {
        let since = stale_since.unwrap_or_default().0;
        self.checks.insert(format!("{KEY_PREFIX}{venue} {fresh} {all} {since}"), Verdict::Yes);
    }

    pub fn fresh_pairs(&self) -> impl Iterator<Item = FreshPairs> {
        self.checks.keys().filter_map(|key| {
            let mut words = key.strip_prefix(KEY_PREFIX)?.split(' ');
            let venue = words.next()?.to_owned();
            let mut number = || words.next()?.parse().ok();
            let (fresh, all, since) = (number()?, number()?, number()?);
            let stale_since = (since > 0).then_some(WallTime(since));
            Some(FreshPairs { venue, fresh, all, stale_since })
        })
    }
}
