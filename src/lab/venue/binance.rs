//! The same market in Binance's words: combined streams, and the REST answers that a client needs beside them.

use super::Shared;
use super::book::{Level, Window};
use super::market::Market;
use super::pair::{PAIRS, Pair, fixed};
use super::schedule::Trade;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

const LIMIT_MAX: u64 = 1_000;

#[derive(Deserialize)]
pub struct Request {
    pub method: String,
    #[serde(default)]
    pub params: Vec<String>,
    pub id: u64,
}

/// What a stream is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Trades(usize),
    Book(usize),
}

/// None for one that this venue does not have; the real one then sends nothing.
pub fn stream(name: &str, market: &Market) -> Option<Stream> {
    let (pair, kind) = name.split_once('@')?;
    let pair = market.own(by_name(&pair.to_uppercase()))?;
    match kind {
        "aggTrade" => Some(Stream::Trades(pair)),
        "depth@100ms" => Some(Stream::Book(pair)),
        _ => None,
    }
}

pub fn answer(id: u64, result: Value) -> String {
    json!({ "result": result, "id": id }).to_string()
}

pub fn trade(pair: &Pair, trade: &Trade, now_us: u64) -> String {
    let mut data = listed(pair, trade);
    data["e"] = "aggTrade".into();
    data["E"] = (now_us / 1_000).into();
    data["s"] = name(pair).into();
    combined(pair, "aggTrade", data)
}

/// Changes behind `before`, up to `last`.
pub fn book(pair: &Pair, changes: &Window, before: u64, last: u64, now_us: u64) -> String {
    let data = json!({ "e": "depthUpdate", "E": now_us / 1_000, "s": name(pair), "U": before + 1,
        "u": last, "b": levels(pair, &changes.bids), "a": levels(pair, &changes.asks) });
    combined(pair, "depth@100ms", data)
}

fn combined(pair: &Pair, kind: &str, data: Value) -> String {
    let stream = format!("{}@{kind}", name(pair).to_lowercase());
    json!({ "stream": stream, "data": data }).to_string()
}

fn name(pair: &Pair) -> String {
    format!("{}{}", pair.base, pair.quote)
}

fn by_name(text: &str) -> Option<usize> {
    PAIRS.iter().position(|pair| name(pair) == text)
}

/// Numbers have eight decimals, whatever the pair's precision is.
fn number(value: i64, decimals: u8) -> String {
    fixed(value * 10i64.pow(u32::from(8 - decimals)), 8)
}

fn levels(pair: &Pair, levels: &[Level]) -> Vec<[String; 2]> {
    let level = |(price, qty): &Level| {
        [number(*price, pair.price_decimals), number(*qty, pair.qty_decimals)]
    };
    levels.iter().map(level).collect()
}

fn listed(pair: &Pair, trade: &Trade) -> Value {
    json!({ "a": trade.id, "p": number(trade.price, pair.price_decimals),
        "q": number(trade.qty, pair.qty_decimals), "f": trade.id, "l": trade.id,
        "T": trade.at_us / 1_000, "m": !trade.buy, "M": true })
}

pub fn rest(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/api/v3/exchangeInfo", get(pairs))
        .route("/api/v3/depth", get(depth))
        .route("/api/v3/aggTrades", get(trades))
        .with_state(shared)
}

async fn pairs() -> Response {
    let pair = |pair: &Pair| {
        json!({ "symbol": name(pair), "status": "TRADING", "baseAsset": pair.base,
            "baseAssetPrecision": 8, "quoteAsset": pair.quote, "quotePrecision": 8, "filters": [
                { "filterType": "PRICE_FILTER", "tickSize": number(1, pair.price_decimals) },
                { "filterType": "LOT_SIZE", "stepSize": number(1, pair.qty_decimals) }] })
    };
    let pairs: Vec<Value> = PAIRS.iter().map(pair).collect();
    axum::Json(json!({ "timezone": "UTC", "symbols": pairs })).into_response()
}

type Params = Query<BTreeMap<String, String>>;

fn asked(params: &BTreeMap<String, String>, key: &str) -> Option<u64> {
    params.get(key)?.parse().ok()
}

async fn depth(State(shared): State<Arc<Shared>>, Query(params): Params) -> Response {
    let named = params.get("symbol").and_then(|name| by_name(name));
    let Some(at) = shared.market.own(named) else { return invalid() };
    let limit = asked(&params, "limit").unwrap_or(100).clamp(1, LIMIT_MAX);
    let (window, step) = shared.market.window_at(at, limit as usize);
    let pair = &PAIRS[at];
    axum::Json(json!({ "lastUpdateId": step, "bids": levels(pair, &window.bids),
        "asks": levels(pair, &window.asks) }))
    .into_response()
}

async fn trades(State(shared): State<Arc<Shared>>, Query(params): Params) -> Response {
    let named = params.get("symbol").and_then(|name| by_name(name));
    let Some(at) = shared.market.own(named) else { return invalid() };
    let limit = asked(&params, "limit").unwrap_or(500).clamp(1, LIMIT_MAX);
    let (schedule, newest) = (shared.market.schedule(at), shared.market.last_published_id(at));
    let first = match (asked(&params, "fromId"), asked(&params, "startTime")) {
        (Some(id), _) => id.max(1),
        (None, Some(ms)) => schedule.last_at((ms * 1_000).saturating_sub(1)) + 1,
        (None, None) => (newest + 1).saturating_sub(limit).max(1),
    };
    let ids = first..=newest.min(first.saturating_add(limit - 1));
    let rows: Vec<Value> = ids.map(|id| listed(&PAIRS[at], &schedule.trade(id))).collect();
    axum::Json(rows).into_response()
}

fn invalid() -> Response {
    let body = json!({ "code": -1121, "msg": "Invalid symbol." });
    (StatusCode::BAD_REQUEST, axum::Json(body)).into_response()
}
