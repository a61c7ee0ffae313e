//! Coinbase Exchange's `candles`, which lists every candle with trades between two times.
//!
//! A row is `[time, low, high, open, close, volume]`, with unquoted numbers.

use crate::candles::{CandleApi, CandleRequest, Row, VenueCandle, parse_rows};
use crate::fields::format_dashed;
use crate::model::Symbol;
use crate::venue::DecodeError;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;

pub(super) const API: CandleApi = CandleApi {
    path,
    rows: parse_rows,
    time_unit_us: Micros::SECOND,
    candle,
    finished_column: None,
};

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    // `end` is inclusive. For a single candle it is a second later, so that it differs from `start`.
    let start = request.times_us.start.wall();
    let end = request.times_us.end.saturating_sub(request.interval_us()).wall();
    let end = end.max(WallTime(start.0 + 1_000));
    let (product, seconds) = (format_dashed(symbol), request.minutes * 60);
    format!("/products/{product}/candles?granularity={seconds}&start={start}&end={end}")
}

fn candle(row: &Row<'_>) -> Result<VenueCandle, DecodeError> {
    row.candle([3, 2, 1, 4, 5])
}
