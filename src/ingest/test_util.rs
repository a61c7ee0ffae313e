//! Builders of sample trades, symbols and instruments for tests.

mod lone_repair;

pub use lone_repair::{LoneRepair, with_repair};

use crate::model::{Instrument, PairStatus, Side, Source, Symbol, Trade, VenueId};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;

pub fn symbol(text: &str) -> Symbol {
    text.parse().expect("a symbol")
}

pub fn source() -> Source {
    Source { venue: VenueId::Kraken, symbol: symbol("BTC/USD") }
}

/// Returns a BTC/USD trade whose time is `id` seconds after 1970.
pub fn trade(id: u64) -> Trade {
    Trade {
        source: source(),
        id: TradeId(id),
        price: 1_000_000 + (id as i64 * 37) % 101,
        qty: 1 + (id as i64 * 13) % 17,
        price_scale: 1,
        qty_scale: 8,
        taker: Side::Buy,
        at_us: Micros(id * 1_000_000),
    }
}

/// Returns a traded pair whose quantities have eight decimals.
pub fn instrument(pair: &str, price_scale: u8) -> Instrument {
    Instrument { symbol: symbol(pair), price_scale, qty_scale: 8, status: PairStatus::Trading }
}
