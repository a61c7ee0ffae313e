//! Kraken's `OHLC`, which lists only the newest 720 candles of each interval. The last of them is unfinished.
//!
//! A row is `[time, open, high, low, close, vwap, volume, count]`. The average price is rounded, so no quote volume is
//! derived from it.

use super::rest::parse_rest_result;
use super::spec::{SPEC, is_tokenized, rest_name};
use crate::candles::{
    CandleApi, CandleList, CandleRequest, Row, VenueCandle, malformed, parse_rows,
};
use crate::model::Symbol;
use crate::venue::{Channel, DecodeError};

pub(super) const API: CandleApi = CandleApi { path, decode };

fn path(symbol: &Symbol, request: &CandleRequest) -> String {
    // `since` is exclusive.
    let since = request.times_us.start.saturating_sub(request.interval_us()) / 1_000_000;
    let class = if is_tokenized(symbol) { "&asset_class=tokenized_asset" } else { "" };
    let (pair, minutes) = (rest_name(symbol), request.minutes);
    format!("/0/public/OHLC?pair={pair}&interval={minutes}&since={since}{class}")
}

fn decode(request: &CandleRequest, body: &[u8], now_us: u64) -> Result<CandleList, DecodeError> {
    let result = parse_rest_result(Channel::Trade, body)?;
    let (_, list) = result.iter().find(|(key, _)| *key != "last").ok_or_else(malformed)?;
    let candle = |row: &Row<'_>| {
        Ok(VenueCandle { trades: Some(row.integer(7)?), ..row.candle(1_000_000, [1, 2, 3, 4, 6])? })
    };
    let rows: Vec<VenueCandle> = parse_rows(list.get().as_bytes())?
        .iter()
        .map(candle)
        .collect::<Result<_, DecodeError>>()?;
    let opens = || rows.iter().map(|it| it.open_us);
    let unfinished_us = opens().max().unwrap_or(request.floor(now_us));
    // A list that is not full has every candle of the last 720 intervals, even if it begins later.
    let window_us = unfinished_us
        .max(request.floor(now_us))
        .saturating_sub(SPEC.candle_offer.page_size * request.interval_us());
    let from_us = match opens().min() {
        Some(first_us) if rows.len() as u64 > SPEC.candle_offer.page_size => first_us,
        first_us => first_us.unwrap_or(window_us).min(window_us),
    };
    Ok(CandleList { rows, complete_us: from_us..unfinished_us })
}
