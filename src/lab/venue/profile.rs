//! The activity of each pair at each venue: a few busy pairs, and a long tail.
//!
//! | position in `PAIRS` | trades | book |
//! |---|---|---|
//! | 0, 1 | several a second | dense, 3,000 levels a side |
//! | 2 to 5 | one in 1 to 4 s | 1,100 levels |
//! | from 6 | one in 15 s to 16 min; every tenth once a day; every tenth never | 60 levels; every seventh is static |
//!
//! From position 6 on, each venue also lacks some pairs, and has delisted or suspended others. `whole.rs`
//! describes the whole market.

use super::pair::{PAIRS, Pair};
use super::schedule::seeded_hash;
use super::whole::{self, PairTraits};
use crate::protocol::Exchange;
use std::time::Duration;

const FIRST_MODERATE_PAIR: usize = 2;
const FIRST_QUIET_PAIR: usize = 6;

/// The number of pairs in a simulated market and their activity. It must not change when the simulator is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarketShape {
    /// A few busy pairs and many rarely traded ones, as listed in this module's documentation. The trade rate is
    /// multiplied by `busy`.
    Realistic { pairs: usize, busy: u32 },
    /// Every pair is traded at every venue, at the same rates.
    Uniform { pairs: usize, activity: Activity },
    /// Pairs with plausible names, in order of turnover, with volatile prices and deep books.
    Whole { pairs: usize, realism: Realism },
}

/// The properties of real venues that a whole market has on request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Realism {
    /// OKX quotes its dollar pairs in USDC.
    pub quotes: bool,
    /// Every book changes 14 times a second, as in a recording of ordinary pairs at Kraken.
    pub books: bool,
}

/// Everything that determines a pair's trades and book at one venue, besides the seed.
#[derive(Clone, Copy, Debug)]
pub struct PairProfile {
    pub pair: Pair,
    pub activity: Activity,
    pub listing_status: PairListingStatus,
    /// The traits of a pair in the whole market, or of a new listing.
    pub traits: Option<PairTraits>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// The mean time between two book changes, or `None` if the book never changes.
    pub book_every: Option<Duration>,
    /// The mean time between two trades, or `None` if the pair never trades.
    pub trade_every: Option<Duration>,
    /// The number of levels on each side of the book.
    pub levels: usize,
}

/// A pair's status in a venue's list of instruments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairListingStatus {
    Trading,
    Suspended,
    Delisted,
    /// The venue does not list the pair.
    Absent,
}

impl MarketShape {
    /// Returns a market without quiet pairs, whose books change as often as with [`Realism::books`].
    pub fn uniformly_busy(pairs: usize) -> Self {
        let second = Duration::from_secs(1);
        let activity =
            Activity { book_every: Some(second / 14), trade_every: Some(second * 3), levels: 60 };
        Self::Uniform { pairs, activity }
    }

    pub fn pairs(self) -> usize {
        match self {
            Self::Realistic { pairs, .. }
            | Self::Uniform { pairs, .. }
            | Self::Whole { pairs, .. } => pairs,
        }
    }

    /// Returns the symbol of the pair at a position.
    pub fn symbol(self, pair: usize) -> &'static str {
        self.profile(Exchange::Kraken, pair).pair.symbol
    }

    pub(super) fn profile(self, exchange: Exchange, pair: usize) -> PairProfile {
        let activity = match self {
            Self::Whole { realism, .. } => return whole::profile(exchange, pair, realism),
            Self::Uniform { activity, .. } => activity,
            Self::Realistic { busy, .. } => {
                let usual = realistic_activity(exchange, pair);
                Activity { trade_every: usual.trade_every.map(|it| it / busy.max(1)), ..usual }
            }
        };
        let listing_status = self.listing_status(exchange, pair);
        PairProfile { pair: PAIRS[pair], activity, listing_status, traits: None }
    }

    pub fn listing_status(self, exchange: Exchange, pair: usize) -> PairListingStatus {
        if matches!(self, Self::Whole { .. }) {
            return whole::listing_status(exchange, pair);
        }
        if pair < FIRST_QUIET_PAIR || matches!(self, Self::Uniform { .. }) {
            return PairListingStatus::Trading;
        }
        // Each venue shifts this pattern by three pairs, so a pair is absent, delisted or suspended at no more than one
        // venue.
        match (pair + 3 * exchange as usize) % 24 {
            0 => PairListingStatus::Absent,
            1 => PairListingStatus::Delisted,
            2 => PairListingStatus::Suspended,
            _ => PairListingStatus::Trading,
        }
    }

    /// Returns how long after an event the venue publishes it.
    pub fn publishing_delay(self, exchange: Exchange) -> Duration {
        Duration::from_millis(match (self, exchange) {
            (Self::Uniform { .. }, _) | (_, Exchange::Kraken) => 0,
            (_, Exchange::Coinbase) => 15,
            (_, Exchange::Binance | Exchange::BinanceCom) => 40,
            (_, Exchange::Okx) => 120,
        })
    }
}

fn realistic_activity(exchange: Exchange, pair: usize) -> Activity {
    let draw = seeded_hash(exchange as u64, 11, pair as u64);
    let second = Duration::from_secs(1);
    if pair < FIRST_MODERATE_PAIR {
        // Binance and OKX publish book changes every 100 ms.
        let (changes, trades) = match exchange {
            Exchange::Kraken => [(52, 5), (26, 3)][pair],
            Exchange::Binance | Exchange::BinanceCom => [(10, 2), (10, 1)][pair],
            Exchange::Coinbase => [(20, 8), (15, 4)][pair],
            Exchange::Okx => [(10, 3), (10, 2)][pair],
        };
        let (book_every, trade_every) = (Some(second / changes), Some(second / trades));
        return Activity { book_every, trade_every, levels: 3_000 };
    }
    if pair < FIRST_QUIET_PAIR {
        let trade_every = Some(second * (1 + draw % 4) as u32);
        return Activity { book_every: Some(second / 2), trade_every, levels: 1_100 };
    }
    let trade_every = match pair % 10 {
        9 => None,
        8 => Some(second * 86_400),
        _ => Some(second * (15 << (draw % 7))),
    };
    let book_every = (!pair.is_multiple_of(7)).then(|| second * (2 << ((draw >> 8) % 5)));
    Activity { book_every, trade_every, levels: 60 }
}
