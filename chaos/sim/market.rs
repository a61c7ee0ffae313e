//! The venue's own list of trades: the source of truth for every check of stored data.
//!
//! A trade is a function of its symbol and id, so the list is the same for every caller at any time.

use crate::clock::START_WALL_MS;
use crate::world::World;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::{Side, Source, Trade, VenueId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub(crate) const MINUTE_US: u64 = 60_000_000;
pub(crate) const PRICE_SCALE: u8 = 1;
pub(crate) const QTY_SCALE: u8 = 8;

/// The symbols, each with the mean time between its trades in microseconds. The last symbol trades rarely.
const SYMBOLS: [(&str, u64); 3] =
    [("BTC/USD", 1_000_000), ("ETH/USD", 3_000_000), ("XMR/USD", 27_000_000)];
/// A symbol without a trade in most minutes. Only long runs follow it.
pub(crate) const QUIET_SYMBOL: (&str, u64) = ("ZEC/USD", 20 * MINUTE_US);
/// A symbol that no worker follows. Its trades begin days before the run, and are only imported.
const IMPORTED_SYMBOL: (&str, u64) = ("OLD/USD", 20_000_000);
const IMPORTED_AGE_US: u64 = 3 * 24 * 60 * MINUTE_US;

/// The faults that are currently injected into the venue.
#[derive(Default)]
pub(crate) struct VenueState {
    /// Regions that can reach neither the venue's stream nor its history.
    pub disconnected_regions: BTreeSet<u64>,
    /// While set, only this region's stream carries trades. The other streams silently omit them.
    pub streams_only_to: Option<u64>,
    /// Whether the venue's streams carry no trades, although its history still lists them.
    pub are_streams_silent: bool,
    pub is_history_down: bool,
    /// A pair for which the streams carry no trades, and requests fail.
    pub stuck_source: Option<Source>,
    /// Whether requests for missing trades by id are blocked, both to the venue and to other regions.
    pub are_repairs_blocked: bool,
    /// For each source, the trade id up to which the venue has dropped trades from its history.
    pub history_dropped_up_to: BTreeMap<Source, u64>,
}

impl VenueState {
    /// Returns the ids of the trades that the venue's history lists at `now_us`.
    pub fn listed_ids(&self, source: &Source, now_us: u64) -> IdSet {
        let forgotten_to = self.history_dropped_up_to.get(source).copied().unwrap_or(0);
        IdSet::span(TradeId::ZERO, TradeId(last_id(source, now_us)))
            .without(&IdSet::span(TradeId::ZERO, TradeId(forgotten_to)))
    }
}

/// Returns every source, busiest first.
pub(crate) fn sources() -> Vec<Source> {
    let symbols = SYMBOLS.iter().filter_map(|(symbol, _)| symbol.parse().ok());
    symbols.map(|symbol| Source { venue: VenueId::Kraken, symbol }).collect()
}

pub(crate) fn imported_source() -> Source {
    Source { symbol: IMPORTED_SYMBOL.0.parse().expect("a valid symbol"), ..busiest_source() }
}

/// Returns the source with the most trades.
pub(crate) fn busiest_source() -> Source {
    sources().swap_remove(0)
}

/// Returns the venue's wall clock in microseconds. That clock is always accurate.
pub(crate) fn now_us(world: &World) -> u64 {
    run_start_us() + u64::try_from(world.now().as_micros()).unwrap_or(0)
}

/// Returns the trade with this id. Ids start at 1, and trade `n` occurs in the `n`th interval of the symbol's mean time
/// between trades.
pub(crate) fn trade(source: &Source, id: u64) -> Trade {
    let period_us = mean_trade_interval_us(source);
    let noise = (id ^ period_us).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    Trade {
        source: source.clone(),
        id: TradeId(id),
        price: 1_000 + (noise % 17).cast_signed(),
        qty: 1 + (noise % 1_000).cast_signed(),
        price_scale: PRICE_SCALE,
        qty_scale: QTY_SCALE,
        taker: if noise.is_multiple_of(3) { Side::Sell } else { Side::Buy },
        at_us: Micros(
            first_interval_us(source) + id.saturating_sub(1) * period_us + noise % (period_us / 2),
        ),
    }
}

pub(crate) fn trades(source: &Source, ids: &IdSet) -> Vec<Trade> {
    ids.ranges().flat_map(|ids| ids.each()).map(|id| trade(source, id.0)).collect()
}

/// Returns the id of the last trade at or before `at_us`, or 0.
pub(crate) fn last_id(source: &Source, at_us: u64) -> u64 {
    let Some(elapsed_us) = at_us.checked_sub(first_interval_us(source)) else { return 0 };
    let id = 1 + elapsed_us / mean_trade_interval_us(source);
    id - u64::from(trade(source, id).at_us > Micros(at_us))
}

/// Returns the ids of the trades within `times_us`, including future ones.
pub(crate) fn ids_within(source: &Source, times_us: Range<u64>) -> IdSet {
    let before =
        |at_us: u64| IdSet::span(TradeId::ZERO, TradeId(last_id(source, at_us.saturating_sub(1))));
    before(times_us.end).without(&before(times_us.start))
}

fn mean_trade_interval_us(source: &Source) -> u64 {
    let known = SYMBOLS
        .iter()
        .chain([&QUIET_SYMBOL, &IMPORTED_SYMBOL])
        .find(|(symbol, _)| *symbol == source.symbol.as_str());
    known.map_or(MINUTE_US, |(_, period_us)| *period_us)
}

fn first_interval_us(source: &Source) -> u64 {
    run_start_us() - if source.symbol.as_str() == IMPORTED_SYMBOL.0 { IMPORTED_AGE_US } else { 0 }
}

fn run_start_us() -> u64 {
    START_WALL_MS.cast_unsigned() * 1000
}
