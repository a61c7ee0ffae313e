//! Simulates Coinbase: the sequenced WebSocket frames of Advanced Trade, and the REST routes of Coinbase Exchange.

use super::book::{Level, Window};
use super::limits::Limit;
use super::market::{ALL_LEVELS, Row, Snapshot};
use super::pair::{PAIRS, Pair, by_dashed, fixed};
use super::profile::Standing;
use super::rest::{BAD_QTY, Cost, Params, between_ids, number};
use super::schedule::Trade;
use super::session::{End, Session};
use super::shared::Shared;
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

pub const CONNECTIONS: Limit = Limit::new("coinbase connections", 8, 1);
/// The REST rate limit: ten requests a second, in bursts of up to fifteen.
pub const COST: Cost<'static> = (Limit::new("coinbase requests", 25, 2), "", 1);
const MESSAGES: Limit = Limit::new("coinbase messages", 8, 1);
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

impl Session {
    pub(super) async fn coinbase_request(&mut self, text: &str) -> Result<(), End> {
        self.count_for_client(MESSAGES)?;
        let refusal = |message: &str| json!({ "type": "error", "message": message }).to_string();
        let Ok(request) = serde_json::from_str::<Request>(text) else {
            return self.answer(refusal("Malformed JSON")).await;
        };
        let (subscribe, at_us) = (request.kind == "subscribe", self.catch_up().await?);
        let named: Vec<usize> = request.product_ids.iter().filter_map(|it| by_dashed(it)).collect();
        let added = named.iter().filter(|index| !self.books.contains_key(index)).count();
        if subscribe && request.channel == "level2" && self.books.len() + added > BOOKS_MAX {
            self.shared.limits.count_exceeded("coinbase books");
            return self.answer(refusal("too many L2 streams requested in a single session")).await;
        }
        let mut snapshots = Vec::new();
        for index in named {
            // A product that the venue does not serve is omitted from the response.
            let is_served = subscribe && self.market.subscribable(Some(index)).is_some();
            match (request.channel.as_str(), is_served) {
                ("level2", true) => {
                    let Snapshot { pair, window, .. } = self.watch_book(index, ALL_LEVELS);
                    let event = book(&pair, "snapshot", &window, at_us);
                    snapshots.push((VenueChannel::Book, "l2_data", event));
                }
                ("market_trades", true) => {
                    let (recent, last) = self.market.recent_trades(index);
                    self.trades.insert(index, last);
                    let event = trades(&PAIRS[index], "snapshot", &recent);
                    snapshots.push((VenueChannel::Trade, "market_trades", event));
                }
                ("level2", false) => drop(self.books.remove(&index)),
                ("market_trades", false) => drop(self.trades.remove(&index)),
                _ => {}
            }
        }
        self.has_side_channel |= request.channel == "heartbeats" && subscribe;
        let dashed = |index: &usize| PAIRS[*index].dashed();
        let all = json!({ "level2": Vec::from_iter(self.books.keys().map(dashed)),
            "market_trades": Vec::from_iter(self.trades.keys().map(dashed)) });
        let answer = self.numbered("subscriptions", json!({ "subscriptions": all }), at_us);
        self.answer(answer).await?;
        for (channel, name, event) in snapshots {
            let text = self.numbered(name, event, at_us);
            self.data(channel, 0, text).await?;
        }
        Ok(())
    }

    /// Wraps an event in a frame with the next sequence number. A frame that a fault drops still uses its number.
    pub(super) fn numbered(&mut self, channel: &str, event: Value, at_us: u64) -> String {
        self.sequence += 1;
        json!({ "channel": channel, "client_id": "", "timestamp": rfc3339(at_us),
            "sequence_num": self.sequence - 1, "events": [event] })
        .to_string()
    }
}

pub fn book(pair: &Pair, kind: &str, changes: &Window, at_us: u64) -> Value {
    let time = rfc3339(at_us);
    let level = |side: &str, (price, qty): &Level| {
        json!({ "side": side, "event_time": time,
            "price_level": fixed(*price, pair.price_decimals),
            "new_quantity": fixed(*qty, pair.qty_decimals) })
    };
    let bids = changes.bids.iter().map(|it| level("bid", it));
    let updates: Vec<Value> =
        bids.chain(changes.asks.iter().map(|it| level("offer", it))).collect();
    json!({ "type": kind, "product_id": pair.dashed(), "updates": updates })
}

/// Returns a `market_trades` event with the newest trade first, as Coinbase sends it.
pub fn trades(pair: &Pair, kind: &str, trades: &[Trade]) -> Value {
    let trade = |trade: &Trade| {
        let mut row = listed(pair, trade);
        row["trade_id"] = trade.id.to_string().into();
        row["product_id"] = pair.dashed().into();
        row["side"] = if trade.buy { "SELL" } else { "BUY" }.into();
        row
    };
    let trades: Vec<Value> = trades.iter().rev().map(trade).collect();
    json!({ "type": kind, "trades": trades })
}

pub fn routes() -> Router<Arc<Shared>> {
    Router::new()
        .route("/products", get(products))
        .route("/products/{product}/trades", get(trade_page))
}

async fn products(State(shared): State<Arc<Shared>>) -> Response {
    let product = |(pair, standing): (Pair, Standing)| {
        let status = if standing == Standing::Delisted { "delisted" } else { "online" };
        json!({ "id": pair.dashed(), "base_currency": pair.base, "quote_currency": pair.quote,
            "quote_increment": fixed(1, pair.price_decimals),
            "base_increment": fixed(1, pair.qty_decimals), "status": status,
            "trading_disabled": standing != Standing::Trading })
    };
    let listing = shared.market(Coinbase).listing();
    axum::Json(listing.into_iter().map(product).collect::<Vec<_>>()).into_response()
}

/// Lists the trades with ids between `before` and `after`, newest first.
async fn trade_page(
    State(shared): State<Arc<Shared>>,
    Path(product): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    let market = shared.market(Coinbase);
    let Some(index) = market.listed(by_dashed(&product)) else {
        return (StatusCode::NOT_FOUND, axum::Json(json!({ "message": "NotFound" })))
            .into_response();
    };
    let limit = number(&params, "limit").unwrap_or(TRADES_MAX).clamp(1, TRADES_MAX);
    let rows = market.newest_rows(index, between_ids(market, index, &params), limit);
    let cursors = rows.first().zip(rows.last()).map(|(oldest, newest)| {
        [("cb-after", oldest.trade.id.to_string()), ("cb-before", newest.trade.id.to_string())]
    });
    let row = |Row { trade, is_bad }: Row| {
        let mut row = listed(&PAIRS[index], &trade);
        if is_bad {
            row["size"] = BAD_QTY.into();
        }
        row
    };
    (cursors, axum::Json(rows.into_iter().rev().map(row).collect::<Vec<_>>())).into_response()
}

/// Returns a trade as JSON. Coinbase reports the maker's side.
fn listed(pair: &Pair, trade: &Trade) -> Value {
    json!({ "time": rfc3339(trade.at_us), "trade_id": trade.id,
        "price": fixed(trade.price, trade.price_decimals),
        "size": fixed(trade.qty, pair.qty_decimals), "side": if trade.buy { "sell" } else { "buy" } })
}
