//! OKX's candles and 24-hour statistics (`tickers`).

use super::{named_pair, success_response, unknown_instrument_response};
use crate::protocol::Exchange::Okx;
use crate::venue::candles::{
    CandleGrid, CandlePage, DAY_US, FIRST_MONDAY_US, HOUR_US, PairHistory, SimulatedCandle,
};
use crate::venue::profile::PairListingStatus;
use crate::venue::rest::{Params, compute, number_param, trim_zeros};
use crate::venue::shared::{SharedState, SimulatorState};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

const CANDLES_MAX: u64 = 300;
/// The number of candles that the route `candles` reaches. `history-candles` reaches all.
const RECENT_CANDLES: u64 = 1_440;
/// Bars of six hours and more follow the clock in Hong Kong, unless their name ends in `utc`.
const HONG_KONG_AHEAD_US: u64 = 8 * HOUR_US;

pub(super) async fn recent_candles(
    State(shared): SharedState,
    Query(params): Query<Params>,
) -> Response {
    candle_page(&shared, &params, RECENT_CANDLES).await
}

pub(super) async fn candle_history(
    State(shared): SharedState,
    Query(params): Query<Params>,
) -> Response {
    candle_page(&shared, &params, u64::MAX).await
}

pub(super) async fn tickers(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let mut histories = match params.get("instType").map(String::as_str) {
        Some("SPOT") => shared.market(Okx).histories(),
        Some("SWAP" | "FUTURES" | "OPTION") => Vec::new(),
        Some(_) => return parameter_error("instType"),
        None => return bad_request("50014", "Parameter instType can not be empty."),
    };
    histories.retain(|it| it.listing_status != PairListingStatus::Delisted);
    compute(move || success_response(histories.iter().map(ticker).collect())).await
}

/// Lists the newest candles that start later than `before` and earlier than `after`, newest first. Only the last
/// `depth` candles can be reached.
async fn candle_page(shared: &SimulatorState, params: &Params, depth: u64) -> Response {
    let Some(index) = named_pair(shared, params) else { return unknown_instrument_response() };
    let Some(grid) = grid(params.get("bar").map_or("1m", String::as_str)) else {
        return parameter_error("bar");
    };
    let is_unreadable =
        |key: &&str| params.contains_key(*key) && number_param(params, key).is_none();
    if let Some(key) = ["before", "after", "limit"].into_iter().find(is_unreadable) {
        return parameter_error(key);
    }
    let history = shared.market(Okx).history(index);
    let time_us = |key| number_param(params, key).map(|ms| ms.saturating_mul(1_000));
    let unfinished_us = grid.start_of(history.now_us);
    let oldest_us = unfinished_us.saturating_sub((depth - 1).saturating_mul(grid.length_us));
    let starts = time_us("before").map_or(0, |us| us.saturating_add(1)).max(oldest_us)
        ..time_us("after").unwrap_or(u64::MAX).min(history.trading_end_us());
    let limit = number_param(params, "limit").unwrap_or(100).clamp(1, CANDLES_MAX);
    compute(move || {
        let row = |SimulatedCandle { start_us, sum }| {
            let [open, high, low, close] = [sum.open, sum.high, sum.low, sum.close]
                .map(|price| trim_zeros(history.price_text(price)));
            let volume = trim_zeros(history.volume_text(sum.volume));
            let quote_volume = trim_zeros(history.quote_volume_text(sum.quote_volume));
            let confirm = if start_us < unfinished_us { "1" } else { "0" };
            json!([
                (start_us / 1_000).to_string(),
                open,
                high,
                low,
                close,
                volume,
                quote_volume,
                quote_volume,
                confirm
            ])
        };
        let candles = history.candles(grid, starts, CandlePage::Newest(limit));
        success_response(candles.into_iter().rev().map(row).collect())
    })
    .await
}

fn ticker(history: &PairHistory) -> Value {
    let (sum, [bid, ask]) = (history.last_day(), history.best);
    let price = |price| trim_zeros(history.price_text(price));
    let volume = |volume: i128| trim_zeros(history.volume_text(volume));
    let day_open = |offset_us| {
        let day = CandleGrid { length_us: DAY_US, offset_us };
        price(history.since(day.start_of(history.now_us)).open)
    };
    json!({ "instType": "SPOT", "instId": history.pair.dashed_name(), "last": price(sum.close),
        "lastSz": volume(history.last_trade().map_or(0, |trade| trade.qty.into())),
        "askPx": price(ask.0), "askSz": volume(ask.1.into()),
        "bidPx": price(bid.0), "bidSz": volume(bid.1.into()),
        "open24h": price(sum.open), "high24h": price(sum.high), "low24h": price(sum.low),
        "volCcy24h": trim_zeros(history.quote_volume_text(sum.quote_volume)),
        "vol24h": volume(sum.volume), "ts": (history.now_us / 1_000).to_string(),
        "sodUtc0": day_open(0), "sodUtc8": day_open(DAY_US - HONG_KONG_AHEAD_US) })
}

/// Returns the grid of a bar. Seconds and calendar months are not simulated.
fn grid(bar: &str) -> Option<CandleGrid> {
    let in_utc = bar.strip_suffix("utc");
    let (minutes, offset_us) = match (in_utc.unwrap_or(bar), in_utc) {
        ("1m", None) => (1, 0),
        ("3m", None) => (3, 0),
        ("5m", None) => (5, 0),
        ("15m", None) => (15, 0),
        ("30m", None) => (30, 0),
        ("1H", None) => (60, 0),
        ("2H", None) => (120, 0),
        ("4H", None) => (240, 0),
        ("6H", _) => (360, 0),
        ("12H", _) => (720, 0),
        ("1D", _) => (1_440, 0),
        ("2D", _) => (2_880, 0),
        ("3D", _) => (4_320, 0),
        ("1W", _) => (10_080, FIRST_MONDAY_US),
        _ => return None,
    };
    let length_us = CandleGrid::minutes(minutes).length_us;
    let ahead_us = if in_utc.is_some() { 0 } else { HONG_KONG_AHEAD_US % length_us };
    Some(CandleGrid { length_us, offset_us: (offset_us + length_us - ahead_us) % length_us })
}

fn parameter_error(key: &str) -> Response {
    bad_request("51000", &format!("Parameter {key} error"))
}

fn bad_request(code: &str, message: &str) -> Response {
    let body = json!({ "code": code, "msg": message, "data": [] });
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}
