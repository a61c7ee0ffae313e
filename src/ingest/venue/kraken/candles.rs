//! Kraken's `OHLC`, which lists only the newest 720 candles of each interval. The last of them is unfinished.
//!
//! A row is `[time, open, high, low, close, vwap, volume, count]`. The average price is rounded, so no quote volume is
//! derived from it.

use super::rest::parse_rest_result;
use super::spec::{is_tokenized, rest_name};
use crate::candles::{CandleApi, CandleRequest, Row, VenueCandle, malformed, parse_rows};
use crate::model::Symbol;
use crate::venue::{Channel, DecodeError};
use cryptorun_core::types::market_time::Micros;
use serde_json::value::RawValue;

pub(super) const API: CandleApi =
    CandleApi { path, rows, time_unit_us: Micros::SECOND, candle, finished_column: None };

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    // `since` is exclusive.
    let since = request.times_us.start.saturating_sub(request.interval_us()) / 1_000_000;
    let class = if is_tokenized(symbol) { "&asset_class=tokenized_asset" } else { "" };
    let (pair, minutes) = (rest_name(symbol), request.minutes);
    format!("/0/public/OHLC?pair={pair}&interval={minutes}&since={since}{class}")
}

fn rows(body: &[u8]) -> Result<Vec<&RawValue>, DecodeError> {
    let mut result = parse_rest_result(Channel::Trade, body)?.into_iter();
    let (_, list) = result.find(|(key, _)| key != "last").ok_or_else(malformed)?;
    parse_rows(list.get().as_bytes())
}

fn candle(row: &Row<'_>) -> Result<VenueCandle, DecodeError> {
    Ok(VenueCandle { trades: Some(row.integer(7)?), ..row.candle([1, 2, 3, 4, 6])? })
}
