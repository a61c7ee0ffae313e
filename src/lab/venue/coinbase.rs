//! Simulates Coinbase: the sequenced WebSocket frames of Advanced Trade, and the REST routes of Coinbase Exchange.

mod statistics;

use super::book::{BookLevels, PriceAndQuantity};
use super::limits::Limit;
use super::market::{ALL_LEVELS, SimulatedBookSnapshot, TradeListRow};
use super::pair::{Pair, PairName, format_fixed};
use super::profile::PairListingStatus;
use super::rest::{Cost, Params, number_param, trade_range_from_params};
use super::schedule::SimulatedTrade;
use super::session::{SessionResult, SimulatorSession};
use super::shared::SimulatorState;
use super::stamp::rfc3339;
use crate::protocol::Exchange::Coinbase;
use crate::protocol::VenueChannel;
use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

pub const CONNECTION_LIMIT: Limit = Limit::new("coinbase connections", 8, 1);
/// The REST rate limit: ten requests a second, in bursts of up to fifteen.
pub const REQUEST_COST: Cost<'static> = (Limit::new("coinbase requests", 25, 2), "", 1);
const MESSAGE_LIMIT: Limit = Limit::new("coinbase messages", 8, 1);
const BOOKS_MAX: usize = 30;
const TRADES_MAX: u64 = 1_000;

#[derive(Deserialize)]
struct Request {
    #[serde(rename = "type")]
    kind: String,
    channel: String,
    #[serde(default)]
    product_ids: Vec<String>,
}

impl SimulatorSession {
    pub(super) async fn coinbase_request(&mut self, text: &str) -> SessionResult {
        self.count_for_client(MESSAGE_LIMIT)?;
        let refusal = |message: &str| json!({ "type": "error", "message": message }).to_string();
        let Ok(request) = serde_json::from_str::<Request>(text) else {
            return self.send_response(refusal("Malformed JSON")).await;
        };
        let (subscribe, at_us) = (request.kind == "subscribe", self.catch_up().await?);
        let named: Vec<usize> = request
            .product_ids
            .iter()
            .filter_map(|it| self.market.listed(PairName::Dashed(it)))
            .collect();
        let added = named.iter().filter(|index| !self.books.contains_key(index)).count();
        if subscribe && request.channel == "level2" && self.books.len() + added > BOOKS_MAX {
            self.shared.limits.count_exceeded("coinbase books");
            return self
                .send_response(refusal("too many L2 streams requested in a single session"))
                .await;
        }
        let mut snapshots = Vec::new();
        for index in named {
            let pair = self.market.pair(index);
            // A product that the venue does not serve is omitted from the response.
            let is_served =
                subscribe && self.market.subscribable(PairName::Symbol(pair.symbol)).is_some();
            match (request.channel.as_str(), is_served) {
                ("level2", true) => {
                    let SimulatedBookSnapshot { pair, top_levels, .. } =
                        self.watch_book(index, ALL_LEVELS);
                    let event = book_event(&pair, "snapshot", &top_levels, at_us);
                    snapshots.push((VenueChannel::Book, "l2_data", event));
                }
                ("market_trades", true) => {
                    let (recent, last) = self.market.recent_trades(index);
                    self.trades.insert(index, last);
                    let event = trades_event(&pair, "snapshot", &recent);
                    snapshots.push((VenueChannel::Trade, "market_trades", event));
                }
                ("level2", false) => drop(self.books.remove(&index)),
                ("market_trades", false) => drop(self.trades.remove(&index)),
                _ => {}
            }
        }
        self.has_status_subscription |= request.channel == "heartbeats" && subscribe;
        let dashed = |index: &usize| self.market.pair(*index).dashed_name();
        let all = json!({ "level2": Vec::from_iter(self.books.keys().map(dashed)),
            "market_trades": Vec::from_iter(self.trades.keys().map(dashed)) });
        let response =
            self.sequenced_frame("subscriptions", json!({ "subscriptions": all }), at_us);
        self.send_response(response).await?;
        for (channel, name, event) in snapshots {
            let text = self.sequenced_frame(name, event, at_us);
            self.send_market_data(channel, 0, text).await?;
        }
        Ok(())
    }

    /// Wraps an event in a frame with the next sequence number. If a fault drops the frame, its number is still used
    /// up, so the client sees a gap.
    pub(super) fn sequenced_frame(&mut self, channel: &str, event: Value, at_us: u64) -> String {
        self.sequence += 1;
        json!({ "channel": channel, "client_id": "", "timestamp": rfc3339(at_us),
            "sequence_num": self.sequence - 1, "events": [event] })
        .to_string()
    }
}

pub fn book_event(pair: &Pair, kind: &str, changes: &BookLevels, at_us: u64) -> Value {
    let time = rfc3339(at_us);
    let level = |side: &str, (price, qty): &PriceAndQuantity| {
        json!({ "side": side, "event_time": time,
            "price_level": format_fixed(*price, pair.price_decimals),
            "new_quantity": format_fixed(*qty, pair.qty_decimals) })
    };
    let bids = changes.bids.iter().map(|it| level("bid", it));
    let updates: Vec<Value> =
        bids.chain(changes.asks.iter().map(|it| level("offer", it))).collect();
    json!({ "type": kind, "product_id": pair.dashed_name(), "updates": updates })
}

/// Returns a `market_trades` event with the newest trade first, as Coinbase sends it.
pub fn trades_event(pair: &Pair, kind: &str, trades: &[SimulatedTrade]) -> Value {
    let trade = |trade: &SimulatedTrade| {
        let mut row = trade_json(pair, trade);
        row["trade_id"] = trade.id.to_string().into();
        row["product_id"] = pair.dashed_name().into();
        row["side"] = if trade.buy { "SELL" } else { "BUY" }.into();
        row
    };
    let trades: Vec<Value> = trades.iter().rev().map(trade).collect();
    json!({ "type": kind, "trades": trades })
}

pub fn routes() -> Router<Arc<SimulatorState>> {
    Router::new()
        .route("/products", get(products))
        .route("/products/{product}/trades", get(trade_page))
        .route("/products/{product}/candles", get(statistics::candles))
        .route("/products/{product}/stats", get(statistics::product_stats))
        .route("/products/stats", get(statistics::all_stats))
}

async fn products(State(shared): State<Arc<SimulatorState>>) -> Response {
    let product = |(pair, listing_status): (Pair, PairListingStatus)| {
        let status =
            if listing_status == PairListingStatus::Delisted { "delisted" } else { "online" };
        json!({ "id": pair.dashed_name(), "base_currency": pair.base, "quote_currency": pair.quote,
            "quote_increment": format_fixed(1, pair.price_decimals),
            "base_increment": format_fixed(1, pair.qty_decimals), "status": status,
            "trading_disabled": listing_status != PairListingStatus::Trading })
    };
    let listing = shared.market(Coinbase).listing();
    axum::Json(listing.into_iter().map(product).collect::<Vec<_>>()).into_response()
}

/// Lists the trades with ids between `before` and `after`, newest first.
async fn trade_page(
    State(shared): State<Arc<SimulatorState>>,
    Path(product): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    let market = shared.market(Coinbase);
    let Some(index) = market.listed(PairName::Dashed(&product)) else {
        return not_found_response();
    };
    let pair = market.pair(index);
    let limit = number_param(&params, "limit").unwrap_or(TRADES_MAX).clamp(1, TRADES_MAX);
    let rows = market.newest_rows(index, trade_range_from_params(market, index, &params), limit);
    let cursors = rows.first().zip(rows.last()).map(|(oldest, newest)| {
        [("cb-after", oldest.trade.id.to_string()), ("cb-before", newest.trade.id.to_string())]
    });
    let row = |row: TradeListRow| row.to_json("size", |trade| trade_json(&pair, trade));
    (cursors, axum::Json(rows.into_iter().rev().map(row).collect::<Vec<_>>())).into_response()
}

fn not_found_response() -> Response {
    error_response(StatusCode::NOT_FOUND, "NotFound")
}

fn error_response(status: StatusCode, message: &str) -> Response {
    (status, axum::Json(json!({ "message": message }))).into_response()
}

/// Returns a trade as JSON. Coinbase reports the maker's side.
fn trade_json(pair: &Pair, trade: &SimulatedTrade) -> Value {
    json!({ "time": rfc3339(trade.at_us), "trade_id": trade.id,
        "price": format_fixed(trade.price, trade.price_decimals),
        "size": format_fixed(trade.qty, pair.qty_decimals), "side": if trade.buy { "sell" } else { "buy" } })
}
