//! A conflict between two trades that have the same id but different contents, and its resolution.

use crate::ingest::model::Trade;
use cryptorun_core::types::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    pub kept: Trade,
    pub other: Trade,
    pub decided_by: Decider,
    pub found_at: WallTime,
}

/// The rule that chose between two conflicting versions of a trade. A variant listed later overrules one listed
/// earlier. Variants are serialized by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Decider {
    /// Neither version was chosen: each region keeps its own version of the trade, and users review the conflict.
    ManualReview,
    Timestamp,
    PrimaryRegion,
    Venue,
}

impl Conflict {
    /// Returns whether a version was chosen, so that `kept` replaces `other` in every region.
    pub fn is_decided(&self) -> bool {
        self.decided_by != Decider::ManualReview
    }
}
