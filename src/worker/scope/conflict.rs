//! A conflict between two payloads with the same trade id, and its resolution.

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

/// The rule that chose between the payloads; a later variant overrules an earlier one. Variants are serialized by
/// index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Decider {
    /// Nothing was chosen: each region keeps its payload, and users review the conflict.
    ManualReview,
    Timestamp,
    PrimaryRegion,
    Venue,
}

impl Conflict {
    /// Returns whether `kept` replaces the other payload everywhere.
    pub fn is_decided(&self) -> bool {
        self.decided_by != Decider::ManualReview
    }
}
