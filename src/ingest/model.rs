//! What every venue's frames turn into: trades, book levels and instruments in fixed point.
//!
//! A trade is known by (venue, symbol, venue id) everywhere in the program, in every region: that
//! is what makes de-duplication and gap repair exact set arithmetic. Times are the venue's own, in
//! microseconds; a receive time never stands in for one.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use cryptorun_core::types::symbol::Symbol;

/// Where data comes from. Closed, because metric labels and stored rows are made of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VenueId {
    Kraken,
    /// Binance.US, whose pairs are paid in dollars.
    Binance,
    Coinbase,
    Okx,
}

impl VenueId {
    /// In the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Kraken, Self::Binance, Self::Coinbase, Self::Okx];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kraken => "kraken",
            Self::Binance => "binance",
            Self::Coinbase => "coinbase",
            Self::Okx => "okx",
        }
    }

    /// The number that stands for it on disk. Never reused.
    pub fn code(self) -> u8 {
        match self {
            Self::Kraken => 1,
            Self::Binance => 2,
            Self::Coinbase => 3,
            Self::Okx => 4,
        }
    }

    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|venue| venue.code() == code)
    }

    /// Returns by how much the stream's and REST's time of one trade may differ. Kraken keeps nanoseconds, and its REST
    /// API prints them as a binary double, which can round into the next microsecond.
    pub fn time_tolerance_us(self) -> u64 {
        match self {
            Self::Kraken => 1,
            Self::Binance | Self::Coinbase | Self::Okx => 0,
        }
    }

    /// The first cluster version whose programs all know it.
    pub fn since(self) -> u32 {
        match self {
            Self::Kraken => 1,
            Self::Binance | Self::Coinbase | Self::Okx => 3,
        }
    }
}

impl FromStr for VenueId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.trim().to_ascii_lowercase();
        let name = cryptorun_core::types::symbol::venue_alias(&name);
        let named = |venue: &Self| venue.as_str() == name;
        Self::ALL.into_iter().find(named).ok_or_else(|| {
            let known = Self::ALL.map(Self::as_str).join(", ");
            format!("no venue '{text}'; known: {known}")
        })
    }
}

impl fmt::Display for VenueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One stream of trades: what watermarks, gaps and candles are kept by.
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

/// The precision a venue declares for a pair. Without it no number of that pair can be read.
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
    /// The venue's id, in its series (`series.rs`).
    pub id: u64,
    pub price: i64,
    pub qty: i64,
    pub price_scale: u8,
    pub qty_scale: u8,
    pub taker: Side,
    /// Venue time, microseconds since 1970; finer digits are cut off, so that every way a trade
    /// arrives by (stream, REST, a peer) puts it into the same candle.
    pub at_us: u64,
}

/// A price level with the quantity that now stands there; zero deletes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level {
    pub price: i64,
    pub qty: i64,
}

/// The best levels of a verified book.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quote {
    pub bid: Level,
    pub ask: Level,
    pub price_scale: u8,
    pub qty_scale: u8,
    /// Venue time of the last change in the book; 0 where the venue has not said one yet.
    pub at_us: u64,
}

/// Ids from `first` to `last`, both included; never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdRange {
    pub first: u64,
    pub last: u64,
}

impl IdRange {
    pub fn contains(&self, id: u64) -> bool {
        (self.first..=self.last).contains(&id)
    }

    /// How many ids it covers.
    pub fn count(&self) -> u64 {
        (self.last - self.first).saturating_add(1)
    }
}

impl fmt::Display for IdRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..={}", self.first, self.last)
    }
}
