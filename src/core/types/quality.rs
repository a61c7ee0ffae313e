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

/// The judgement of a span of data or of a value that is derived from it, from best to worst.
///
/// Invariant: a verdict is proven only if it names its evidence. The default, and the combination of no verdicts, are
/// unknown. Combining verdicts never improves one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataVerdict {
    Proven(DataEvidence),
    Unproven(UnprovenReason),
}

/// The evidence that no trade of a span is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataEvidence {
    /// The venue's ids are consecutive up to its next trade, or up to its latest one.
    TradeIds,
    /// The venue's own candles cover the span.
    VenueCandles,
}

/// The reason why a span of data is not proven complete, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnprovenReason {
    /// A factor needs earlier candles than are stored.
    ShortHistory,
    /// The interval is still open, or the venue's confirmation is pending.
    Unconfirmed,
    /// The span was imported, and its trade ids do not prove that it is complete.
    Imported,
    /// A value was derived from candles that are too long, too few, or lack the quote volume.
    Estimated,
    /// The span has left the warm tier. Each candle in the cold tables has its own quality.
    Archived,
    /// The venue's confirmation is overdue.
    Overdue,
    /// Nothing was recording the source.
    NotRecorded,
    /// The span is older than its scope's retention.
    Expired,
    /// The data could not be examined, as when the tables are not loaded yet.
    Unavailable,
    /// Imported rows differ from the venue's candles.
    Contradicted,
    /// The prices before and after a large step may be those of different assets.
    PriceBreak,
    /// A candle differs from the trades that this region received.
    Disputed,
    /// Trades are known to be missing and may still be recovered.
    Repairing,
    /// A candle is damaged, or was written while the writer's clock was in quarantine.
    Withheld,
    Lost,
}

impl DataVerdict {
    /// Returns the worse of this verdict and a further doubt.
    #[must_use]
    pub fn with_doubt(self, doubt: Option<UnprovenReason>) -> Self {
        doubt.map_or(self, |it| self.max(Self::Unproven(it)))
    }

    pub fn doubt(self) -> Option<UnprovenReason> {
        match self {
            Self::Proven(_) => None,
            Self::Unproven(reason) => Some(reason),
        }
    }

    pub fn is_proven(self) -> bool {
        matches!(self, Self::Proven(_))
    }

    pub fn quality(self) -> Quality {
        self.doubt().map_or(Quality::Proven, UnprovenReason::quality)
    }

    /// Returns the `reason` text that readers receive, which is empty for proven data.
    pub fn reason(self) -> &'static str {
        self.doubt().map_or("", UnprovenReason::as_str)
    }

    /// Returns whether no value may be derived from the data.
    pub fn voids_values(self) -> bool {
        self.doubt().is_some_and(UnprovenReason::voids_values)
    }
}

impl Default for DataVerdict {
    fn default() -> Self {
        Self::Unproven(UnprovenReason::Unavailable)
    }
}

impl From<UnprovenReason> for DataVerdict {
    fn from(reason: UnprovenReason) -> Self {
        Self::Unproven(reason)
    }
}

/// Combines the verdicts of a value's inputs.
impl FromIterator<Self> for DataVerdict {
    fn from_iter<I: IntoIterator<Item = Self>>(inputs: I) -> Self {
        inputs.into_iter().max().unwrap_or_default()
    }
}

impl Quality {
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
    /// Returns the `reason` text that readers receive.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ShortHistory => "history too short",
            Self::Unconfirmed => "not confirmed yet",
            Self::Imported => "imported without proof",
            Self::Estimated => "estimated",
            Self::Archived => "proven per candle",
            Self::Overdue => "no recent confirmation",
            Self::NotRecorded => "not recorded",
            Self::Expired => "older than the retention",
            Self::Unavailable => "not available",
            Self::Contradicted => "contradicted by the venue",
            Self::PriceBreak => "price break",
            Self::Disputed => "differs from its trades",
            Self::Repairing => "being repaired",
            Self::Withheld => "withheld",
            Self::Lost => "trades lost",
        }
    }

    /// Returns whether this reason for doubting a span of data forbids deriving any value from the span.
    pub fn voids_values(self) -> bool {
        self.quality() >= Quality::Unknown
    }

    fn quality(self) -> Quality {
        match self {
            Self::ShortHistory
            | Self::Unconfirmed
            | Self::Imported
            | Self::Estimated
            | Self::Archived => Quality::Provisional,
            Self::Overdue
            | Self::NotRecorded
            | Self::Expired
            | Self::Unavailable
            | Self::Contradicted
            | Self::PriceBreak
            | Self::Disputed
            | Self::Repairing
            | Self::Withheld => Quality::Unknown,
            Self::Lost => Quality::Lost,
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_proven_only_if_it_has_inputs_and_all_are_proven() {
        let of = |inputs: &[DataVerdict]| inputs.iter().copied().collect::<DataVerdict>().quality();
        let proven = DataVerdict::Proven(DataEvidence::VenueCandles);
        assert_eq!(of(&[]), Quality::Unknown);
        assert_eq!(of(&[proven, DataVerdict::default()]), Quality::Unknown);
        assert_eq!(of(&[proven, UnprovenReason::ShortHistory.into()]), Quality::Provisional);
        assert_eq!(of(&[proven, DataVerdict::Proven(DataEvidence::TradeIds)]), Quality::Proven);
        assert_eq!(DataVerdict::default().with_doubt(None).quality(), Quality::Unknown);
    }
}
