//! The result of comparing one region's trades with those of other regions.

use crate::model::command::truncate_text;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of an anti-entropy comparison. It contains no prices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ComparedTrades {
    /// The regions that were compared with.
    pub with: Vec<RegionName>,
    /// The number of the reporting region's trades that were compared.
    pub compared: u64,
    /// The number of missing trades that the reporting region received.
    pub received: u64,
    /// The number of trades that other regions lacked and were sent.
    pub sent: u64,
    /// The bytes transferred.
    pub bytes: u64,
    /// Trades that differed between regions.
    pub conflicts: u64,
    /// Descriptions of the first conflicts; at most [`ComparedTrades::NAMED_MAX`].
    pub named: Vec<String>,
}

impl ComparedTrades {
    /// The maximum number of conflicts in `named`. Further conflicts are only counted.
    pub const NAMED_MAX: usize = 10;
    /// The maximum length of an item of `named`. The state machine refuses a longer item.
    pub const NAME_BYTES_MAX: usize = 512;

    /// Counts a trade that differs between regions, and lists its description if there is room.
    pub fn add_conflict(&mut self, conflict: &str) {
        self.conflicts += 1;
        if self.named.len() < Self::NAMED_MAX {
            self.named.push(truncate_text(conflict, Self::NAME_BYTES_MAX));
        }
    }

    /// Returns whether `named` is within the limits on count and length.
    pub fn is_within_limits(&self) -> bool {
        let short = |name: &String| name.len() <= Self::NAME_BYTES_MAX;
        self.named.len() <= Self::NAMED_MAX && self.named.iter().all(short)
    }
}

impl fmt::Display for ComparedTrades {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { with, compared, received, sent, bytes, conflicts, named } = self;
        write!(
            f,
            "{compared} trades compared with {}: {received} were missing here, {sent} there; {bytes} bytes",
            comma_list(with)
        )?;
        match conflicts {
            0 => Ok(()),
            _ => write!(f, "; {conflicts} were not the same: {}", named.join("; ")),
        }
    }
}
