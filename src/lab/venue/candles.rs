//! Sums a pair's published trades into candles and 24-hour statistics.
//!
//! Invariant: every figure is computed from the trades of the schedule, so it equals the sum of the trades that the
//! venue streams and lists. The cost of a request follows the number of its trades.

use super::pair::{Pair, format_fixed};
use super::profile::PairListingStatus;
use super::schedule::{SimulatedTrade, TradeSchedule};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

pub const HOUR_US: u64 = 3_600_000_000;
pub const DAY_US: u64 = 24 * HOUR_US;
/// The time from the Unix epoch, a Thursday, to the first Monday.
pub const FIRST_MONDAY_US: u64 = 4 * DAY_US;

/// A sum of fewer trades is computed again instead of being cached.
const CACHED_TRADES_MIN: u64 = 32;
/// The maximum number of cached sums of a pair: two of the largest pages.
const CACHED_SUMS_MAX: usize = 2_048;

/// The sums of whole hours and longer candles, by the schedule positions of their trades. Published trades never change.
pub type SumCache = Arc<Mutex<BTreeMap<(u64, u64), TradeSum>>>;

/// The sum of consecutive trades. Without trades, all four prices are the previous trade's, or 0 if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TradeSum {
    pub trades: u64,
    pub open: i64,
    pub high: i64,
    pub low: i64,
    pub close: i64,
    pub volume: i128,
    /// The sum of price times quantity, with the decimals of both.
    pub quote_volume: i128,
    pub buy_volume: i128,
    pub buy_quote_volume: i128,
}

impl TradeSum {
    /// Returns the volume-weighted mean price, rounded down to a tick, or 0 without trades.
    pub fn mean_price(&self) -> i64 {
        self.quote_volume.checked_div(self.volume).unwrap_or(0) as i64
    }

    fn flat(price: i64) -> Self {
        Self { open: price, high: price, low: price, close: price, ..Self::default() }
    }

    fn followed_by(self, later: Self) -> Self {
        match (self.trades, later.trades) {
            (0, _) => later,
            (_, 0) => self,
            _ => Self {
                trades: self.trades + later.trades,
                open: self.open,
                high: self.high.max(later.high),
                low: self.low.min(later.low),
                close: later.close,
                volume: self.volume + later.volume,
                quote_volume: self.quote_volume + later.quote_volume,
                buy_volume: self.buy_volume + later.buy_volume,
                buy_quote_volume: self.buy_quote_volume + later.buy_quote_volume,
            },
        }
    }
}

/// The boundaries of a venue's candles: every `length_us`, counted from `offset_us` after the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct CandleGrid {
    pub length_us: u64,
    pub offset_us: u64,
}

impl CandleGrid {
    pub fn minutes(minutes: u64) -> Self {
        Self { length_us: minutes * 60_000_000, offset_us: 0 }
    }

    /// Returns the start of the candle that contains `us`.
    pub fn start_of(self, us: u64) -> u64 {
        us - us.saturating_sub(self.offset_us) % self.length_us
    }
}

/// The end of a range from which a page of limited size is taken.
#[derive(Clone, Copy, Debug)]
pub enum CandlePage {
    Oldest(u64),
    Newest(u64),
}

pub struct SimulatedCandle {
    pub start_us: u64,
    pub sum: TradeSum,
}

/// A pair's trades up to one instant. It is a copy, so that long sums do not hold the market's lock.
pub struct PairHistory {
    /// The pair, with the precision of all prices in sums.
    pub pair: Pair,
    pub listing_status: PairListingStatus,
    pub now_us: u64,
    /// The best bid and ask, each with its quantity.
    pub best: [(i64, i64); 2],
    /// The venue's id of the last trade.
    pub last_id: u64,
    pub schedule: TradeSchedule,
    pub cache: SumCache,
}

impl PairHistory {
    /// Returns a page of the candles that start within `starts`, oldest first. Candles exist from the first trade up
    /// to the unfinished one, also for intervals without trades.
    pub fn candles(
        &self,
        grid: CandleGrid,
        starts: Range<u64>,
        page: CandlePage,
    ) -> Vec<SimulatedCandle> {
        let (first_trade_us, length_us) = (self.schedule.at_us(1), grid.length_us);
        let (from_us, to_us) = (starts.start, starts.end.min(self.now_us + 1));
        if first_trade_us > self.now_us || from_us >= to_us {
            return Vec::new();
        }
        let first = grid.start_of(from_us + length_us - 1).max(grid.start_of(first_trade_us));
        let count = to_us.saturating_sub(first).div_ceil(length_us);
        let numbers = match page {
            CandlePage::Oldest(limit) => 0..count.min(limit),
            CandlePage::Newest(limit) => count.saturating_sub(limit)..count,
        };
        let candle = |number| {
            let start_us = first + number * length_us;
            SimulatedCandle { start_us, sum: self.sum(start_us..start_us + length_us) }
        };
        numbers.map(candle).collect()
    }

    /// Returns the time from which a venue that makes no candles for a halted pair has none.
    pub fn trading_end_us(&self) -> u64 {
        match self.last_trade() {
            Some(trade) if self.listing_status != PairListingStatus::Trading => trade.at_us + 1,
            _ => u64::MAX,
        }
    }

    /// Sums the trades of the last 24 hours.
    pub fn last_day(&self) -> TradeSum {
        self.since(self.now_us - DAY_US)
    }

    /// Sums the trades from `from_us` on. It goes hour by hour, so that the next call finds most sums cached.
    pub fn since(&self, from_us: u64) -> TradeSum {
        let hours = from_us / HOUR_US..=self.now_us / HOUR_US;
        let sums = hours.map(|hour| self.sum(from_us.max(hour * HOUR_US)..(hour + 1) * HOUR_US));
        sums.fold(TradeSum::default(), TradeSum::followed_by)
    }

    pub fn last_trade(&self) -> Option<SimulatedTrade> {
        let last = self.schedule.last_trade_at(self.now_us);
        (last > 0).then(|| self.schedule.trade(last))
    }

    pub fn price_text(&self, price: i64) -> String {
        format_fixed(price, self.pair.price_decimals)
    }

    pub fn volume_text(&self, volume: impl Into<i128>) -> String {
        format_fixed(volume, self.pair.qty_decimals)
    }

    pub fn quote_volume_text(&self, volume: i128) -> String {
        format_fixed(volume, self.pair.price_decimals + self.pair.qty_decimals)
    }

    fn sum(&self, times: Range<u64>) -> TradeSum {
        let before = |us: u64| self.schedule.last_trade_at(us.saturating_sub(1).min(self.now_us));
        let (previous, last) = (before(times.start), before(times.end));
        if previous == last {
            let price = |number| self.price_of(&self.schedule.trade(number));
            return TradeSum::flat(if last == 0 { 0 } else { price(last) });
        }
        let is_reused = times.end - times.start >= HOUR_US && times.end <= self.now_us;
        if !is_reused || last - previous < CACHED_TRADES_MIN {
            return self.add_up(previous + 1..last + 1);
        }
        // The lock is held while adding up, so that a client that repeats a slow request shares the work.
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= CACHED_SUMS_MAX {
            cache.clear();
        }
        *cache.entry((previous, last)).or_insert_with(|| self.add_up(previous + 1..last + 1))
    }

    fn add_up(&self, numbers: Range<u64>) -> TradeSum {
        let mut sum = TradeSum { low: i64::MAX, ..TradeSum::default() };
        for trade in self.schedule.trades(numbers) {
            let (price, qty) = (self.price_of(&trade), trade.qty as i128);
            if sum.trades == 0 {
                sum.open = price;
            }
            (sum.high, sum.low, sum.close) = (sum.high.max(price), sum.low.min(price), price);
            let cost = price as i128 * qty;
            sum.trades += 1;
            sum.volume += qty;
            sum.quote_volume += cost;
            if trade.buy {
                sum.buy_volume += qty;
                sum.buy_quote_volume += cost;
            }
        }
        sum
    }

    /// Returns a trade's price in the pair's usual ticks, also if a fault had made the tick ten times as large.
    fn price_of(&self, trade: &SimulatedTrade) -> i64 {
        if trade.price_decimals < self.pair.price_decimals { trade.price * 10 } else { trade.price }
    }
}
