//! The data that a promotion loses or could lose.

use crate::model::application::NOT_TRACKED;
use crate::model::scope::{ScopeId, Tier};
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The data that is or could be lost: what the primary had and the candidate lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Loss {
    pub known: bool,
    /// The number of missing records.
    pub records: u64,
    /// The number of missing rows: candles of a warm scope, or trades of a cold one.
    pub rows: u64,
    /// The time span that the missing records cover.
    pub span: Millis,
    /// The sequence number of the first missing record.
    pub from_seq: u64,
    /// The sequence number of the last missing record.
    pub to_seq: u64,
    /// How long the holder may have kept writing after its last report. Those writes are unknown until it returns.
    /// Zero for a switchover.
    #[serde(default)]
    pub unreported: Millis,
}

impl Loss {
    /// Returns a loss that is known to be zero.
    pub fn none() -> Self {
        Self { known: true, ..Self::default() }
    }

    pub fn unknown() -> Self {
        Self::default()
    }

    /// Returns whether this loss is greater than the approved `ceiling`.
    pub fn exceeds(&self, ceiling: &Self) -> bool {
        match (self.known, ceiling.known) {
            (_, false) => false, // An approved unknown loss covers any loss.
            (false, true) => true,
            (true, true) => self.records > ceiling.records || self.rows > ceiling.rows,
        }
    }

    /// Describes the loss in the unit that a tier's users count in: trades or candles.
    pub fn describe(&self, tier: Tier) -> String {
        let known = match (self.known, self.records, tier) {
            (.., Tier::App) => return NOT_TRACKED.to_owned(),
            (false, ..) => return "unknown".to_owned(),
            (true, 0, _) => "0".to_owned(),
            (true, _, Tier::Hot) => "0 trades".to_owned(),
            (true, ..) => {
                format!("at most {}, over {}", format_row_count(tier, self.rows), self.span)
            }
        };
        match self.unreported {
            Millis::ZERO => known,
            span => format!("{known}, and what was written in the {span} after its last report"),
        }
    }

    /// Formats the loss as it is written into audit entries.
    pub fn audit_text(&self, scope: &ScopeId) -> String {
        if scope.is_application() { NOT_TRACKED.to_owned() } else { self.to_string() }
    }
}

/// Formats the loss. The wording must not change, because it is hashed into the audit chain.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.known, self.records) {
            (false, _) => return f.write_str("unknown"),
            (true, 0) => f.write_str("0")?,
            (true, records) => write!(
                f,
                "at most {} rows, {} (records {}–{}, {records})",
                self.rows, self.span, self.from_seq, self.to_seq
            )?,
        }
        match self.unreported {
            Millis::ZERO => Ok(()),
            span => write!(f, ", and what was written in the {span} after its last report"),
        }
    }
}

/// Names a number of a tier's rows, such as `12 candles`.
pub fn format_row_count(tier: Tier, rows: u64) -> String {
    let unit = if tier == Tier::Warm { "candle" } else { "trade" };
    format!("{rows} {unit}{}", if rows == 1 { "" } else { "s" })
}
