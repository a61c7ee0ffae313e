//! The venue-independent data model: trades, book levels and instruments in fixed point.
//!
//! Every region identifies a trade by (venue, symbol, venue id), which makes deduplication and gap repair exact set
//! operations. Times are the venue's own, in microseconds; the receive time is never used instead.

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::decimal::{SCALE_MAX, rescale};

pub use cryptorun_core::types::symbol::Symbol;

macro_rules! venue_ids {
    ($($variant:ident $code:literal $name:literal $spec:path;)*) => {
        /// A venue that has an adapter for live data. This is a fixed list, because the values appear in metric labels
        /// and stored rows.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum VenueId {
            $(#[serde(rename = $name)] $variant,)*
        }

        impl VenueId {
            /// All venues, in the order of their codes.
            pub const ALL: [Self; [$($code),*].len()] = [$(Self::$variant),*];

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the number that identifies the venue on disk.
            pub fn code(self) -> u8 {
                match self {
                    $(Self::$variant => $code,)*
                }
            }
        }
    };
}
cryptorun_core::with_venues!(venue_ids);

impl VenueId {
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|venue| venue.code() == code)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no venue '{name}'; known: {known}", known = VenueId::ALL.map(VenueId::as_str).join(", "))]
pub struct UnknownVenue {
    name: String,
}

impl FromStr for VenueId {
    type Err = UnknownVenue;

    fn from_str(text: &str) -> Result<Self, UnknownVenue> {
        let name = text.trim().to_ascii_lowercase();
        let name = cryptorun_core::types::symbol::venue_alias(&name);
        let venue = Self::ALL.into_iter().find(|venue| venue.as_str() == name);
        venue.ok_or_else(|| UnknownVenue { name: text.to_owned() })
    }
}

impl fmt::Display for VenueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A pair at a venue. Watermarks, gaps and candles are kept per source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Source {
    pub venue: VenueId,
    pub symbol: Symbol,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.venue, self.symbol)
    }
}

/// A pair's precision and status as declared by the venue. The precision is needed to parse the pair's numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instrument {
    pub symbol: Symbol,
    pub price_scale: u8,
    pub qty_scale: u8,
    pub status: PairStatus,
}

/// A pair's status in the venue's listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PairStatus {
    Trading,
    /// Only some order types are accepted; market data is still published.
    Restricted,
    Suspended,
    Delisted,
}

impl PairStatus {
    /// Returns whether the venue publishes market data for the pair.
    pub fn has_data(self) -> bool {
        matches!(self, Self::Trading | Self::Restricted)
    }
}

/// The side that took liquidity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    Buy,
    Sell,
}

impl Side {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trade {
    pub source: Source,
    /// The venue's trade id, plus an offset that grows each time the venue restarts its numbering; see
    /// [`crate::series`].
    pub id: TradeId,
    pub price: i64,
    pub qty: i64,
    pub price_scale: u8,
    pub qty_scale: u8,
    pub taker: Side,
    /// The venue's time in microseconds since 1970. Finer digits are truncated, so that a trade falls into the same
    /// candle whether it arrives by stream, by REST or from another region.
    pub at_us: Micros,
}

impl Trade {
    /// Returns the price in units of 10^-18, as candles and tickers are read.
    pub fn wide_price(&self) -> i128 {
        rescale(self.price.into(), self.price_scale, SCALE_MAX).unwrap_or(i128::MAX)
    }

    /// Returns the quantity in units of 10^-18.
    pub fn wide_qty(&self) -> i128 {
        rescale(self.qty.into(), self.qty_scale, SCALE_MAX).unwrap_or(i128::MAX)
    }
}

/// A price level with its current quantity. In an update, a zero quantity deletes the level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BookLevel {
    pub price: i64,
    pub qty: i64,
}

impl BookLevel {
    /// The quantity of a level whose numbers are too large or unreadable.
    pub const UNKNOWN_QTY: i64 = i64::MAX;

    pub fn is_known(self) -> bool {
        self.qty != Self::UNKNOWN_QTY
    }
}

/// The best levels of a verified book.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quote {
    pub bid: BookLevel,
    pub ask: BookLevel,
    pub price_scale: u8,
    pub qty_scale: u8,
    /// The venue's time of the last book update; 0 if the venue has not sent a time yet.
    pub at_us: Micros,
}

pub type IdRange = crate::range_set::Span<TradeId>;
