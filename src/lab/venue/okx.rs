//! Simulates OKX: its WebSocket channels for books and individual trades, and its REST routes.

mod statistics;

use super::book::{BookLevels, PriceAndQuantity};
use super::limits::Limit;
use super::market::{SimulatedBookSnapshot, TradeListRow};
use super::pair::{Pair, PairName, format_fixed};
use super::profile::PairListingStatus;
use super::rest::{Cost, Params, number_param, trade_range_from_params};
use super::schedule::SimulatedTrade;
use super::session::{SessionResult, SimulatorSession};
use super::shared::{SharedState, SimulatorState};
use crate::protocol::Exchange::Okx;
use crate::protocol::VenueChannel;
use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

pub const CONNECTION_LIMIT: Limit = Limit::new("okx connections", 3, 1);
const SUBSCRIPTION_LIMIT: Limit = Limit::new("okx subscription requests", 480, 3_600);
const BOOK_LEVELS: usize = 400;
const TRADES_MAX: u64 = 100;
const LATEST_TRADES_MAX: u64 = 500;

#[derive(Deserialize)]
struct Request {
    id: Option<String>,
    op: String,
    args: Vec<Argument>,
}

#[derive(Deserialize)]
struct Argument {
    channel: String,
    #[serde(rename = "instId")]
    product: String,
}

impl SimulatorSession {
    pub(super) async fn okx_request(&mut self, text: &str) -> SessionResult {
        if text == "ping" {
            return self.send_response("pong".to_owned()).await;
        }
        self.count_for_connection(SUBSCRIPTION_LIMIT)?;
        let Ok(Request { id, op, args }) = serde_json::from_str(text) else {
            return self.send_response(refusal(None, "60012", "Invalid request")).await;
        };
        for Argument { channel, product } in args {
            let index = match op.as_str() {
                "subscribe" => self.market.subscribable(PairName::Dashed(&product)),
                _ => self.market.listed(PairName::Dashed(&product)),
            };
            let Some(index) = index else {
                let text =
                    format!("Wrong URL or channel:{channel},instId:{product} doesn't exist.");
                self.send_response(refusal(id.as_deref(), "60018", &text)).await?;
                continue;
            };
            let arg = json!({ "channel": channel, "instId": product });
            let response = json!({ "id": id, "event": op, "arg": arg, "connId": "a4d3ae55" });
            self.send_response(response.to_string()).await?;
            match (channel.as_str(), op.as_str()) {
                ("books", "subscribe") => {
                    let SimulatedBookSnapshot { pair, top_levels, step, at_us } =
                        self.watch_book(index, BOOK_LEVELS);
                    let snapshot = book_frame(&pair, &top_levels, None, step, at_us);
                    self.send_market_data(VenueChannel::Book, 0, snapshot).await?;
                }
                ("trades-all", "subscribe") => {
                    self.trades.insert(index, self.market.last_published(index));
                }
                ("books", _) => drop(self.books.remove(&index)),
                _ => drop(self.trades.remove(&index)),
            }
        }
        Ok(())
    }
}

fn refusal(id: Option<&str>, code: &str, message: &str) -> String {
    json!({ "id": id, "event": "error", "code": code, "msg": message, "connId": "a4d3ae55" })
        .to_string()
}

/// Returns the notice that OKX sends a minute before it closes a connection.
pub fn closing_notice() -> String {
    let text = "The connection will soon be closed for a service upgrade. Please reconnect.";
    json!({ "event": "notice", "code": "64008", "msg": text, "connId": "a4d3ae55" }).to_string()
}

/// Returns a book update from sequence id `before` to `last`, or a snapshot if `before` is `None`.
pub fn book_frame(
    pair: &Pair,
    changes: &BookLevels,
    before: Option<u64>,
    last: u64,
    now_us: u64,
) -> String {
    let levels = |levels: &[PriceAndQuantity]| -> Vec<[String; 4]> {
        let level = |(price, qty): &PriceAndQuantity| {
            let (price, qty) =
                (format_fixed(*price, pair.price_decimals), format_fixed(*qty, pair.qty_decimals));
            [price, qty, "0".into(), "1".into()]
        };
        levels.iter().map(level).collect()
    };
    let action = if before.is_some() { "update" } else { "snapshot" };
    let before = before.map_or(json!(-1), Value::from);
    let data = json!({ "asks": levels(&changes.asks), "bids": levels(&changes.bids),
        "ts": (now_us / 1_000).to_string(), "checksum": 0, "seqId": last, "prevSeqId": before });
    let arg = json!({ "channel": "books", "instId": pair.dashed_name() });
    json!({ "arg": arg, "action": action, "data": [data] }).to_string()
}

pub fn trades_frame(pair: &Pair, trades: &[SimulatedTrade]) -> String {
    let data: Vec<Value> = trades.iter().map(|trade| trade_json(pair, trade)).collect();
    let arg = json!({ "channel": "trades-all", "instId": pair.dashed_name() });
    json!({ "arg": arg, "data": data }).to_string()
}

fn trade_json(pair: &Pair, trade: &SimulatedTrade) -> Value {
    json!({ "instId": pair.dashed_name(), "tradeId": trade.id.to_string(),
        "px": format_fixed(trade.price, trade.price_decimals), "sz": format_fixed(trade.qty, pair.qty_decimals),
        "side": if trade.buy { "buy" } else { "sell" }, "ts": (trade.at_us / 1_000).to_string() })
}

pub fn routes() -> Router<Arc<SimulatorState>> {
    Router::new()
        .route("/api/v5/public/instruments", get(instruments))
        .route("/api/v5/market/trades", get(latest_trades))
        .route("/api/v5/market/history-trades", get(trade_history))
        .route("/api/v5/market/candles", get(statistics::recent_candles))
        .route("/api/v5/market/history-candles", get(statistics::candle_history))
        .route("/api/v5/market/tickers", get(statistics::tickers))
}

/// Returns a request's rate limit cost. Each route has its own limit.
pub fn request_cost(path: &str) -> Cost<'_> {
    let weight = match path {
        "/api/v5/market/trades" => 100,
        "/api/v5/market/candles" => 40,
        _ => 20,
    };
    (Limit::new("okx requests", weight, 2), path, 1)
}

/// Lists the instruments. OKX omits delisted pairs.
async fn instruments(State(shared): State<Arc<SimulatorState>>) -> Response {
    let pair = |(pair, listing_status): (Pair, PairListingStatus)| {
        let state = match listing_status {
            PairListingStatus::Trading => "live",
            PairListingStatus::Suspended => "suspend",
            PairListingStatus::Delisted | PairListingStatus::Absent => return None,
        };
        Some(json!({ "instType": "SPOT", "instId": pair.dashed_name(), "baseCcy": pair.base,
            "quoteCcy": pair.quote, "tickSz": format_fixed(1, pair.price_decimals),
            "lotSz": format_fixed(1, pair.qty_decimals), "state": state }))
    };
    success_response(shared.market(Okx).listing().into_iter().filter_map(pair).collect())
}

/// Lists the latest trades. This route has no pagination.
async fn latest_trades(State(shared): SharedState, Query(mut params): Query<Params>) -> Response {
    params.retain(|key, _| key == "instId" || key == "limit");
    trade_page(&shared, &params, LATEST_TRADES_MAX)
}

async fn trade_history(State(shared): SharedState, Query(params): Query<Params>) -> Response {
    trade_page(&shared, &params, TRADES_MAX)
}

/// Lists the trades with ids between `before` and `after`, newest first. With `type=2`, `after` is a timestamp.
fn trade_page(shared: &SimulatorState, params: &Params, limit_max: u64) -> Response {
    let market = shared.market(Okx);
    let Some(index) = named_pair(shared, params) else { return unknown_instrument_response() };
    let pair = market.pair(index);
    let limit = number_param(params, "limit").unwrap_or(TRADES_MAX).clamp(1, limit_max);
    let numbers = match (number_param(params, "type"), number_param(params, "after")) {
        (Some(2), Some(ms)) => 1..market.first_trade_at(index, ms.saturating_mul(1_000)),
        _ => trade_range_from_params(market, index, params),
    };
    let rows = market.newest_rows(index, numbers, limit);
    let row = |row: TradeListRow| row.to_json("sz", |trade| trade_json(&pair, trade));
    success_response(rows.into_iter().rev().map(row).collect())
}

fn named_pair(shared: &SimulatorState, params: &Params) -> Option<usize> {
    shared.market(Okx).listed(PairName::Dashed(params.get("instId")?))
}

fn unknown_instrument_response() -> Response {
    let refusal = json!({ "code": "51001", "msg": "Instrument ID does not exist", "data": [] });
    axum::Json(refusal).into_response()
}

fn success_response(data: Vec<Value>) -> Response {
    axum::Json(json!({ "code": "0", "msg": "", "data": data })).into_response()
}
