//! Data quality: how far a reader can trust a span of market data, and why.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of a span of one source's trades, from best to worst. A derived value has the worst state of its inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Quality {
    /// Consecutive trade ids or the venue's own history prove that no trade is missing.
    Proven,
    /// The trades were received, but it is not yet known whether any are missing.
    Provisional,
    /// The trades were not recorded, are not served, or are being repaired.
    Unknown,
    /// Some trades of the span cannot be recovered from any region or venue.
    Lost,
}

/// The reason why a span of data is not proven complete, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnprovenReason {
    /// The interval is still open, or the venue's confirmation is pending.
    Unconfirmed,
    /// The span was imported, and its trade ids do not prove that it is complete.
    Imported,
    /// A value was derived from candles that are too long, or that lack the quote volume.
    Estimated,
    /// The span has left the warm tier. Each candle in the cold tables has its own quality.
    Archived,
    /// The venue's confirmation is overdue.
    Overdue,
    /// Nothing was recording the source.
    NotRecorded,
    /// The span is older than its scope's retention.
    Expired,
    /// The prices before and after a large step may be those of different assets.
    PriceBreak,
    /// Trades are known to be missing and may still be recovered.
    Repairing,
    /// A candle is damaged, or was written while the writer's clock was in quarantine.
    Withheld,
    Lost,
}

impl Quality {
    /// Returns the quality of a span of data, given the reason why it is not known to be complete. `None` means that no
    /// trade is missing.
    pub fn of(reason: Option<UnprovenReason>) -> Self {
        match reason {
            None => Self::Proven,
            Some(
                UnprovenReason::Unconfirmed
                | UnprovenReason::Imported
                | UnprovenReason::Estimated
                | UnprovenReason::Archived,
            ) => Self::Provisional,
            Some(
                UnprovenReason::Overdue
                | UnprovenReason::NotRecorded
                | UnprovenReason::Expired
                | UnprovenReason::PriceBreak
                | UnprovenReason::Repairing
                | UnprovenReason::Withheld,
            ) => Self::Unknown,
            Some(UnprovenReason::Lost) => Self::Lost,
        }
    }

    /// Returns the name in JSON and CSV.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Proven => "proven",
            Self::Provisional => "provisional",
            Self::Unknown => "unknown",
            Self::Lost => "lost",
        }
    }
}

impl UnprovenReason {
    /// Returns the `reason` text that readers receive. The text is empty for `None`, which means that no trade is
    /// missing.
    pub fn reason(reason: Option<Self>) -> &'static str {
        match reason {
            None => "",
            Some(Self::Unconfirmed) => "not confirmed yet",
            Some(Self::Imported) => "imported without proof",
            Some(Self::Estimated) => "estimated",
            Some(Self::Archived) => "proven per candle",
            Some(Self::Overdue) => "no recent confirmation",
            Some(Self::NotRecorded) => "not recorded",
            Some(Self::Expired) => "older than the retention",
            Some(Self::PriceBreak) => "price break",
            Some(Self::Repairing) => "being repaired",
            Some(Self::Withheld) => "withheld",
            Some(Self::Lost) => "trades lost",
        }
    }

    /// Returns whether this reason for doubting a span of data forbids deriving any value from the span.
    pub fn voids_values(self) -> bool {
        Quality::of(Some(self)) >= Quality::Unknown
    }
}

/// Returns whether one price is at least 1.8 times the other, as after a split of one unit into two.
pub fn is_large_step(a: i128, b: i128) -> bool {
    a.max(b).saturating_mul(5) >= a.min(b).saturating_mul(9)
}

impl fmt::Display for Quality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
