//! Reconciliation: merging the forks that diverged when a scope moved, as far as rules can resolve them.
//!
//! A fork's rows are whole candles, and each records the trades that it contains, so forks and current data can be
//! merged without counting a trade twice. The controller or a user orders the merge of certain forks. The scope's holder
//! performs it under its own token, and reports the result for each row.
//!
//! Invariants:
//!  1. No data is removed: forks are kept, and a current row only gains trades.
//!  2. Each row of a fork has exactly one result, so the counts add up to [`Fates::rows`].
//!  3. The same forks give the same result in any order, and a repeated merge changes nothing.

use crate::model::report::Fork;
use crate::model::scope::ScopeId;
use crate::model::users::OperatorId;
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::text::FreeText;
use crate::types::time::{Stamp, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

/// The forks that each region keeps.
pub type ForksByRegion = BTreeMap<RegionName, Vec<Fork>>;

/// Returns a hash that identifies a set of forks. It is equal if the same regions keep the same forks, in any order.
pub fn digest(forks: &ForksByRegion) -> Hash {
    let mut lines: Vec<String> = forks
        .iter()
        .flat_map(|(region, forks)| forks.iter().map(move |fork| (region, fork)))
        .map(|(region, fork)| {
            let Fork { name, token, from_seq, to_seq, rows, bytes } = fork;
            format!("{region} {name} {token} {from_seq} {to_seq} {rows} {bytes}\n")
        })
        .collect();
    lines.sort();
    Hash::of(format!("forks 1\n{}", lines.concat()).as_bytes())
}

/// The results of merging the rows of forks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Fates {
    /// The number of fork rows with trades that the current data lacked and now includes.
    pub merged: u64,
    /// Rows equal to the current data.
    pub duplicate: u64,
    /// Rows whose trades are all in the current data or in another fork row.
    pub superseded: u64,
    /// Rows that contradict the current data. They are kept for review and not served.
    pub quarantined: u64,
}

impl Fates {
    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        let Self { merged, duplicate, superseded, quarantined } = self;
        merged + duplicate + superseded + quarantined
    }
}

impl AddAssign for Fates {
    fn add_assign(&mut self, more: Self) {
        self.merged += more.merged;
        self.duplicate += more.duplicate;
        self.superseded += more.superseded;
        self.quarantined += more.quarantined;
    }
}

impl fmt::Display for Fates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { merged, duplicate, superseded, quarantined } = self;
        write!(
            f,
            "{} rows: {merged} merged, {duplicate} duplicate, {superseded} superseded, {quarantined} quarantined",
            self.rows()
        )
    }
}

/// An order for a scope's holder to merge forks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Order {
    /// The log index of the order, which identifies it.
    pub id: u64,
    /// The [`digest`] of the forks to merge.
    pub forks: Hash,
    /// Whether no user has inspected the forks, so that they may add only what the venue confirms.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_automatic: bool,
}

/// The holder's report on a merge order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconcileResult {
    /// The id of the merge order.
    pub order: u64,
    /// Whether the merge succeeded, with its counts or the cause of its failure.
    pub end: End,
}

/// The result of a merge order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ReconciliationEnd))]
pub enum End {
    /// Every row was processed.
    Settled {
        /// The number of fork rows with each outcome, such as merged or duplicate.
        fates: Fates,
        /// The number of trades that were added.
        trades: u64,
        /// The chain's end after the merge.
        at: Position,
    },
    /// The merge failed and changed nothing.
    Failed { why: String },
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settled { fates, trades, at } => {
                write!(f, "{fates}; {trades} trades that were missing, by record {}", at.seq)
            }
            Self::Failed { why } => write!(f, "nothing was changed: {why}"),
        }
    }
}

/// The latest merge of a scope's forks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Reconciliation {
    pub scope: ScopeId,
    /// The order that was sent to the scope's holder.
    pub order: Order,
    /// The user who made the request, or `controller`.
    pub by: OperatorId,
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub reason: FreeText,
    pub at: Stamp,
    /// The result and its time; absent while the order waits for the holder.
    pub ended: Option<(End, Stamp)>,
}

impl Reconciliation {
    /// Returns when the holder finished the merge, unless it is open or has failed.
    pub fn merged_at(&self) -> Option<WallTime> {
        match &self.ended {
            Some((End::Settled { .. }, at)) => Some(at.wall),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::token::Token;

    #[test]
    fn digest_depends_on_fork_content_but_not_order() {
        let fork = |epoch, rows| Fork {
            name: format!("warm-global-0.{epoch}"),
            token: Token { incarnation: 0, epoch },
            from_seq: 1,
            to_seq: 2,
            rows,
            bytes: 10,
        };
        let of = |region: &str, forks: Vec<Fork>| ForksByRegion::from([(region.into(), forks)]);
        let seen = digest(&of("us-east-1", vec![fork(1, 3), fork(2, 4)]));
        assert_eq!(seen, digest(&of("us-east-1", vec![fork(2, 4), fork(1, 3)])));
        assert_ne!(seen, digest(&of("us-west-2", vec![fork(1, 3), fork(2, 4)])));
        assert_ne!(seen, digest(&of("us-east-1", vec![fork(1, 3), fork(2, 5)])));
    }
}
