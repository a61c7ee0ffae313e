//! Coinbase Exchange's `candles`, which lists every candle with trades between two times.
//!
//! A row is `[time, low, high, open, close, volume]`, with unquoted numbers.

use crate::candles::{CandleApi, CandleList, CandleRequest, Row, parse_rows};
use crate::fields::format_dashed;
use crate::model::Symbol;
use crate::venue::DecodeError;
use cryptorun_core::types::time::WallTime;

pub(super) const API: CandleApi = CandleApi { path, decode };

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    // `end` is inclusive. For a single candle it is a second later, so that it differs from `start`.
    let start = WallTime(request.times_us.start / 1_000);
    let end = WallTime(request.times_us.end.saturating_sub(request.interval_us()) / 1_000);
    let end = end.max(WallTime(start.0 + 1_000));
    let (product, seconds) = (format_dashed(symbol), request.minutes * 60);
    format!("/products/{product}/candles?granularity={seconds}&start={start}&end={end}")
}

fn decode(request: &CandleRequest, body: &[u8], _now_us: u64) -> Result<CandleList, DecodeError> {
    let candle = |row: &Row<'_>| row.candle(1_000_000, [3, 2, 1, 4, 5]);
    let rows = parse_rows(body)?.iter().map(candle).collect::<Result<_, _>>()?;
    Ok(CandleList { rows, complete_us: request.times_us.clone() })
}
