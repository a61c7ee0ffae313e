//! Binance's candles (`klines`) and 24-hour statistics (`ticker/24hr`).

use super::{
    binance_name, error_response, exchange_of, format_eight_decimals, invalid_symbol_response,
    named_pair,
};
use crate::venue::candles::{
    CandleGrid, CandlePage, DAY_US, FIRST_MONDAY_US, PairHistory, SimulatedCandle,
};
use crate::venue::pair::PairName;
use crate::venue::rest::{Params, compute, number_param};
use crate::venue::shared::SharedState;
use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

const CANDLES_MAX: u64 = 1_000;

pub(super) async fn candles(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let Some(index) = named_pair(&shared, &params) else { return invalid_symbol_response() };
    let Some(grid) = params.get("interval").and_then(|name| grid(name)) else {
        return error_response(-1120, "Invalid interval.");
    };
    let is_unreadable =
        |key: &&str| params.contains_key(*key) && number_param(&params, key).is_none();
    if let Some(key) = ["startTime", "endTime", "limit"].into_iter().find(is_unreadable) {
        return error_response(-1100, &format!("Illegal characters found in parameter '{key}'."));
    }
    let time_us = |key| number_param(&params, key).map(|ms| ms.saturating_mul(1_000));
    let (from_us, to_us) = (time_us("startTime"), time_us("endTime").unwrap_or(u64::MAX));
    if from_us > Some(to_us) {
        return error_response(-1023, "Start time is greater than end time.");
    }
    let limit = number_param(&params, "limit").unwrap_or(500).clamp(1, CANDLES_MAX);
    let page = from_us.map_or(CandlePage::Newest(limit), |_| CandlePage::Oldest(limit));
    let history = shared.market(exchange_of(&params)).history(index);
    compute(move || {
        let row = |SimulatedCandle { start_us, sum }| {
            let [open, high, low, close] =
                [sum.open, sum.high, sum.low, sum.close].map(|it| price(&history, it));
            json!([
                start_us / 1_000,
                open,
                high,
                low,
                close,
                volume(&history, sum.volume),
                (start_us + grid.length_us) / 1_000 - 1,
                history.quote_volume_text(sum.quote_volume),
                sum.trades,
                volume(&history, sum.buy_volume),
                history.quote_volume_text(sum.buy_quote_volume),
                "0"
            ])
        };
        let starts = from_us.unwrap_or(0)..to_us.saturating_add(1).min(history.trading_end_us());
        Json(Vec::from_iter(history.candles(grid, starts, page).into_iter().map(row)))
            .into_response()
    })
    .await
}

/// Returns the statistics of `symbol`, or a list of those of `symbols` or of all pairs, including halted ones.
pub(super) async fn tickers(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let market = shared.market(exchange_of(&params));
    let history = |name: &String| Some(market.history(market.listed(PairName::Joined(name))?));
    let histories = match (params.get("symbol"), named_symbols(&params)) {
        (Some(name), _) => history(name).map(|it| vec![it]),
        (None, Some(names)) => names.iter().map(history).collect(),
        (None, None) if params.contains_key("symbols") => None,
        (None, None) => Some(market.histories()),
    };
    let Some(histories) = histories else { return invalid_symbol_response() };
    compute(move || match &histories[..] {
        [only] if params.contains_key("symbol") => Json(ticker(only)).into_response(),
        all => Json(Vec::from_iter(all.iter().map(ticker))).into_response(),
    })
    .await
}

pub(super) fn tickers_weight(params: &Params) -> u32 {
    match named_symbols(params).map(|names| names.len()) {
        _ if params.contains_key("symbol") => 1,
        Some(..=20) => 1,
        Some(21..=100) => 20,
        _ => 40,
    }
}

fn named_symbols(params: &Params) -> Option<Vec<String>> {
    serde_json::from_str(params.get("symbols")?).ok()
}

fn ticker(history: &PairHistory) -> Value {
    let (sum, [bid, ask], now_ms) = (history.last_day(), history.best, history.now_us / 1_000);
    let (price, volume) = (|it| price(history, it), |it: i128| volume(history, it));
    let percent = 100.0 * (sum.close - sum.open) as f64 / sum.open.max(1) as f64;
    let (first_id, last_id) = match (sum.trades as i64, history.last_id as i64) {
        (0, _) => (-1, -1),
        (trades, last) => ((last - trades + 1).max(1), last),
    };
    json!({ "symbol": binance_name(&history.pair), "priceChange": price(sum.close - sum.open),
        "priceChangePercent": format!("{percent:.3}"), "weightedAvgPrice": price(sum.mean_price()),
        "prevClosePrice": price(sum.open), "lastPrice": price(sum.close),
        "lastQty": volume(history.last_trade().map_or(0, |trade| trade.qty.into())),
        "bidPrice": price(bid.0), "bidQty": volume(bid.1.into()),
        "askPrice": price(ask.0), "askQty": volume(ask.1.into()),
        "openPrice": price(sum.open), "highPrice": price(sum.high), "lowPrice": price(sum.low),
        "volume": volume(sum.volume), "quoteVolume": history.quote_volume_text(sum.quote_volume),
        "openTime": now_ms - DAY_US / 1_000, "closeTime": now_ms,
        "firstId": first_id, "lastId": last_id, "count": sum.trades })
}

/// Returns the grid of an interval. Calendar months are not simulated.
fn grid(interval: &str) -> Option<CandleGrid> {
    Some(CandleGrid::minutes(match interval {
        "1m" => 1,
        "3m" => 3,
        "5m" => 5,
        "15m" => 15,
        "30m" => 30,
        "1h" => 60,
        "2h" => 120,
        "4h" => 240,
        "6h" => 360,
        "8h" => 480,
        "12h" => 720,
        "1d" => 1_440,
        "3d" => 4_320,
        "1w" => return Some(CandleGrid { length_us: 7 * DAY_US, offset_us: FIRST_MONDAY_US }),
        _ => return None,
    }))
}

fn price(history: &PairHistory, price: i64) -> String {
    format_eight_decimals(price, history.pair.price_decimals)
}

fn volume(history: &PairHistory, volume: i128) -> String {
    format_eight_decimals(volume, history.pair.qty_decimals)
}
