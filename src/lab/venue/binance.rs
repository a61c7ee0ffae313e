//! Simulates Binance.US and binance.com: the combined WebSocket streams and the REST routes that a client needs.
//!
//! Both have the same routes, so a REST request to binance.com has the parameter `venue=binance.com`.

mod statistics;

use super::book::{BookLevels, PriceAndQuantity};
use super::limits::Limit;
use super::market::{ALL_LEVELS, SimulatedBookSnapshot, TradeListRow};
use super::pair::{Pair, PairName, format_fixed};
use super::profile::PairListingStatus;
use super::rest::{Cost, Params, number_param};
use super::schedule::SimulatedTrade;
use super::session::{SessionResult, SimulatorSession};
use super::shared::{SharedState, SimulatorState};
use crate::protocol::Exchange;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

pub const CONNECTION_LIMIT: Limit = Limit::new("binance connections", 300, 300);
const MESSAGE_LIMIT: Limit = Limit::new("binance messages", 5, 1);
const REQUEST_WEIGHT_LIMIT: Limit = Limit::new("binance request weight", 1_200, 60);
const GLOBAL_WEIGHT_LIMIT: Limit = Limit::new("binance.com request weight", 6_000, 60);
/// Binance ignores messages that are longer than this.
const MESSAGE_BYTES_MAX: usize = 4_096;
const TRADES_MAX: u64 = 1_000;
const DEPTH_MAX: u64 = 5_000;

#[derive(Deserialize)]
struct Request {
    method: String,
    #[serde(default)]
    params: Vec<String>,
    id: u64,
}

impl SimulatorSession {
    pub(super) async fn binance_request(&mut self, text: &str) -> SessionResult {
        self.count_for_connection(MESSAGE_LIMIT)?;
        if text.len() > MESSAGE_BYTES_MAX {
            self.shared.limits.count_exceeded("binance message size");
            return Ok(());
        }
        let Ok(request) = serde_json::from_str::<Request>(text) else {
            let refusal = json!({ "code": 3, "msg": "Invalid JSON: expected value" });
            return self.send_response(refusal.to_string()).await;
        };
        let answer = |result: Value| json!({ "result": result, "id": request.id }).to_string();
        let subscribe = match request.method.as_str() {
            "SUBSCRIBE" => true,
            "UNSUBSCRIBE" => false,
            _ => return self.send_response(answer(json!([]))).await,
        };
        for (name, kind) in request.params.iter().filter_map(|stream| stream.split_once('@')) {
            let name = PairName::Joined(&name.to_uppercase());
            let Some(index) = self.market.listed(name) else { continue };
            // Binance acknowledges any stream name, and sends nothing for a stream that it does not serve.
            match (kind, subscribe && self.market.subscribable(name).is_some()) {
                ("aggTrade", true) => {
                    self.trades.insert(index, self.market.last_published(index));
                }
                ("aggTrade", false) => drop(self.trades.remove(&index)),
                ("depth@100ms", true) => drop(self.watch_book(index, ALL_LEVELS)),
                ("depth@100ms", false) => drop(self.books.remove(&index)),
                _ => {}
            }
        }
        self.send_response(answer(Value::Null)).await
    }
}

pub fn trade_frame(pair: &Pair, trade: &SimulatedTrade) -> String {
    let mut data = trade_json(pair, trade);
    data["e"] = "aggTrade".into();
    data["E"] = (trade.at_us / 1_000).into();
    data["s"] = binance_name(pair).into();
    combined_stream_frame(pair, "aggTrade", data)
}

/// Returns a depth update that covers the update ids `before + 1..=last`.
pub fn book_frame(pair: &Pair, changes: &BookLevels, before: u64, last: u64, at_us: u64) -> String {
    let data = json!({ "e": "depthUpdate", "E": at_us / 1_000, "s": binance_name(pair), "U": before + 1,
        "u": last, "b": levels(pair, &changes.bids), "a": levels(pair, &changes.asks) });
    combined_stream_frame(pair, "depth@100ms", data)
}

pub fn routes() -> Router<Arc<SimulatorState>> {
    Router::new()
        .route("/api/v3/exchangeInfo", get(pairs))
        .route("/api/v3/depth", get(depth))
        .route("/api/v3/aggTrades", get(trades))
        .route("/api/v3/klines", get(statistics::candles))
        .route("/api/v3/ticker/24hr", get(statistics::tickers))
}

pub fn request_cost(path: &str, params: &Params) -> Cost<'static> {
    let weight = match (path, number_param(params, "limit").unwrap_or(100)) {
        ("/api/v3/exchangeInfo", _) | ("/api/v3/depth", 501..=1_000) => 10,
        ("/api/v3/depth", 101..=500) => 5,
        ("/api/v3/depth", 1_001..) => 50,
        ("/api/v3/ticker/24hr", _) => statistics::tickers_weight(params),
        _ => 1,
    };
    match (exchange_of(params), path) {
        (Exchange::Binance, _) => (REQUEST_WEIGHT_LIMIT, "", weight),
        (_, "/api/v3/depth") => (GLOBAL_WEIGHT_LIMIT, "", 5 * weight),
        (_, "/api/v3/aggTrades") => (GLOBAL_WEIGHT_LIMIT, "", 4),
        _ => (GLOBAL_WEIGHT_LIMIT, "", 2 * weight),
    }
}

pub fn exchange_of(params: &Params) -> Exchange {
    let is_global = params.get("venue").is_some_and(|it| it == Exchange::BinanceCom.name());
    if is_global { Exchange::BinanceCom } else { Exchange::Binance }
}

async fn pairs(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let pair = |(pair, listing_status): (Pair, PairListingStatus)| {
        // Binance keeps a delisted pair in its list, with the status `BREAK`.
        let status = match listing_status {
            PairListingStatus::Trading => "TRADING",
            PairListingStatus::Suspended => "HALT",
            PairListingStatus::Delisted | PairListingStatus::Absent => "BREAK",
        };
        json!({ "symbol": binance_name(&pair), "status": status, "baseAsset": pair.base,
            "baseAssetPrecision": 8, "quoteAsset": pair.quote, "quotePrecision": 8, "filters": [
                { "filterType": "PRICE_FILTER", "tickSize": format_eight_decimals(1, pair.price_decimals) },
                { "filterType": "LOT_SIZE", "stepSize": format_eight_decimals(1, pair.qty_decimals) }] })
    };
    let pairs: Vec<Value> =
        shared.market(exchange_of(&params)).listing().into_iter().map(pair).collect();
    axum::Json(json!({ "timezone": "UTC", "symbols": pairs })).into_response()
}

async fn depth(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let Some(index) = named_pair(&shared, &params) else { return invalid_symbol_response() };
    let limit = number_param(&params, "limit").unwrap_or(100).clamp(1, DEPTH_MAX) as usize;
    let SimulatedBookSnapshot { pair, top_levels, step, .. } =
        shared.market(exchange_of(&params)).snapshot(index, limit);
    axum::Json(json!({ "lastUpdateId": step, "bids": levels(&pair, &top_levels.bids),
        "asks": levels(&pair, &top_levels.asks) }))
    .into_response()
}

async fn trades(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    let Some(index) = named_pair(&shared, &params) else { return invalid_symbol_response() };
    let market = shared.market(exchange_of(&params));
    let limit = number_param(&params, "limit").unwrap_or(500).clamp(1, TRADES_MAX);
    let at = |ms: u64| market.first_trade_at(index, ms.saturating_mul(1_000));
    let from_id = number_param(&params, "fromId").map(|id| market.first_trade_from_id(index, id));
    let end = number_param(&params, "endTime").map_or(u64::MAX, |ms| at(ms.saturating_add(1)));
    let rows = match from_id.or_else(|| number_param(&params, "startTime").map(at)) {
        Some(first) => market.oldest_rows(index, first..end, limit),
        None => market.newest_rows(index, 1..end, limit),
    };
    let pair = market.pair(index);
    let row = |row: TradeListRow| row.to_json("q", |trade| trade_json(&pair, trade));
    axum::Json(rows.into_iter().map(row).collect::<Vec<_>>()).into_response()
}

fn named_pair(shared: &SimulatorState, params: &Params) -> Option<usize> {
    shared.market(exchange_of(params)).listed(PairName::Joined(params.get("symbol")?))
}

fn invalid_symbol_response() -> Response {
    error_response(-1121, "Invalid symbol.")
}

fn error_response(code: i32, message: &str) -> Response {
    let body = json!({ "code": code, "msg": message });
    (StatusCode::BAD_REQUEST, axum::Json(body)).into_response()
}

fn combined_stream_frame(pair: &Pair, kind: &str, data: Value) -> String {
    let stream = format!("{}@{kind}", binance_name(pair).to_lowercase());
    json!({ "stream": stream, "data": data }).to_string()
}

fn binance_name(pair: &Pair) -> String {
    format!("{}{}", pair.base, pair.quote)
}

/// Formats a number with eight decimals, as Binance does regardless of the pair's precision.
fn format_eight_decimals(value: impl Into<i128>, decimals: u8) -> String {
    format_fixed(value.into() * 10i128.pow(u32::from(8 - decimals)), 8)
}

fn levels(pair: &Pair, levels: &[PriceAndQuantity]) -> Vec<[String; 2]> {
    let level = |(price, qty): &PriceAndQuantity| {
        [
            format_eight_decimals(*price, pair.price_decimals),
            format_eight_decimals(*qty, pair.qty_decimals),
        ]
    };
    levels.iter().map(level).collect()
}

fn trade_json(pair: &Pair, trade: &SimulatedTrade) -> Value {
    json!({ "a": trade.id, "p": format_eight_decimals(trade.price, trade.price_decimals),
        "q": format_eight_decimals(trade.qty, pair.qty_decimals), "f": trade.id, "l": trade.id,
        "T": trade.at_us / 1_000, "m": !trade.buy, "M": true })
}
