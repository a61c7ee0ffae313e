//! Two payloads under one trade id, and which of them counts.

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

/// What chose between the payloads; a later variant overrules an earlier one. Variants are sent by number.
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
