//! Binance's `klines`, which reach back to a pair's listing.
//!
//! A row is `[time, open, high, low, close, volume, end, quote volume, trades, taker buy volume, ..]`.

use super::spec::binance_pair_name;
use crate::candles::{CandleApi, CandleRequest, Row, VenueCandle, parse_rows};
use crate::model::Symbol;
use crate::venue::DecodeError;
use cryptorun_core::types::market_time::Micros;

pub(super) const API: CandleApi = CandleApi {
    path,
    rows: parse_rows,
    time_unit_us: Micros(1_000),
    candle,
    finished_column: None,
};

/// Omits `startTime`, so that a short list means that the venue has no earlier candle.
fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    let interval = match request.minutes {
        1_440 => "1d".to_owned(),
        minutes @ 60.. => format!("{}h", minutes / 60),
        minutes => format!("{minutes}m"),
    };
    let (pair, last_ms) =
        (binance_pair_name(symbol), request.times_us.end.saturating_sub(Micros(1)).wall().0);
    let limit = request.count();
    format!("/api/v3/klines?symbol={pair}&interval={interval}&endTime={last_ms}&limit={limit}")
}

fn candle(row: &Row<'_>) -> Result<VenueCandle, DecodeError> {
    Ok(VenueCandle {
        quote_volume: Some(row.decimal(7)?),
        trades: Some(row.integer(8)?),
        taker_buy_volume: Some(row.decimal(9)?),
        ..row.candle([1, 2, 3, 4, 5])?
    })
}
