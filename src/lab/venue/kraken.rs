//! Handles requests of Kraken's WebSocket v2 protocol.

pub mod frames;
pub mod rest;
mod statistics;

use super::book::checksum;
use super::limits::Limit;
use super::market::SimulatedBookSnapshot;
use super::pair::PairName;
use super::session::{SessionResult, SimulatorSession};
use crate::protocol::VenueChannel;
use frames::Envelope;
use serde::Deserialize;
use serde_json::json;

pub const CONNECTION_LIMIT: Limit = Limit::new("kraken connections", 150, 600);
/// The rate limit for WebSocket messages. Kraken does not publish this limit, but its users reach it at 15 to 20
/// messages a second.
const MESSAGE_LIMIT: Limit = Limit::new("kraken messages", 15, 1);
const SYMBOLS_MAX: usize = 64;

#[derive(Deserialize)]
struct Request {
    method: String,
    #[serde(default)]
    params: Params,
    req_id: Option<u64>,
}

#[derive(Deserialize, Default)]
struct Params {
    channel: Option<String>,
    #[serde(default)]
    symbol: Vec<String>,
    depth: Option<usize>,
    snapshot: Option<bool>,
}

impl SimulatorSession {
    pub(super) async fn kraken_request(&mut self, text: &str) -> SessionResult {
        let received_at_us = self.market.now_us();
        let sent_at_us = self.catch_up().await?;
        let Ok(request) = serde_json::from_str::<Request>(text) else {
            let envelope = Envelope { req_id: None, received_at_us: sent_at_us, sent_at_us };
            return self.send_response(envelope.refused("error", None, "Malformed request")).await;
        };
        let envelope = Envelope { req_id: request.req_id, received_at_us, sent_at_us };
        if self.count_for_connection(MESSAGE_LIMIT).is_err() {
            let refusal = envelope.refused(&request.method, None, "Exceeded msg rate");
            return self.send_response(refusal).await;
        }
        let subscribe = match request.method.as_str() {
            "ping" => return self.send_response(envelope.pong()).await,
            "subscribe" => true,
            "unsubscribe" => false,
            other => {
                let refusal = envelope.refused(other, None, "Event(s) not found");
                return self.send_response(refusal).await;
            }
        };
        let params = request.params;
        match params.channel.as_deref() {
            Some("instrument") => {
                self.handle_instrument_request(subscribe, params.snapshot != Some(false), envelope)
                    .await
            }
            Some(channel @ ("book" | "trade")) => {
                if params.symbol.is_empty() || params.symbol.len() > SYMBOLS_MAX {
                    let error = if params.symbol.is_empty() {
                        "Symbol(s) not found"
                    } else {
                        "Too many symbols"
                    };
                    let refusal = envelope.refused(&request.method, None, error);
                    return self.send_response(refusal).await;
                }
                for symbol in &params.symbol {
                    let pair = match subscribe {
                        true => self.market.subscribable(PairName::Symbol(symbol)),
                        false => self.market.listed(PairName::Symbol(symbol)),
                    };
                    match (pair, subscribe) {
                        (None, _) => {
                            let error = format!("Currency pair not supported {symbol}");
                            let refusal = envelope.refused(&request.method, Some(symbol), &error);
                            self.send_response(refusal).await?;
                        }
                        (Some(pair), true) => {
                            self.subscribe(channel, pair, &params, &envelope).await?;
                        }
                        (Some(pair), false) => self.unsubscribe(channel, pair, &envelope).await?,
                    }
                }
                Ok(())
            }
            other => {
                let error = format!("Channel not supported {}", other.unwrap_or_default());
                let refusal = envelope.refused(&request.method, None, error.trim_end());
                self.send_response(refusal).await
            }
        }
    }

    async fn subscribe(
        &mut self,
        channel: &str,
        pair: usize,
        params: &Params,
        envelope: &Envelope,
    ) -> SessionResult {
        let symbol = self.market.pair(pair).symbol;
        let book = channel == "book";
        let taken =
            if book { self.books.contains_key(&pair) } else { self.trades.contains_key(&pair) };
        let depth = params.depth.unwrap_or(10);
        let error = match (taken, book && !self.market.serves_depth(pair, depth)) {
            (true, _) => Some("Already subscribed"),
            (false, true) => Some("Subscription depth not supported"),
            (false, false) => None,
        };
        if let Some(error) = error {
            return self.send_response(envelope.refused("subscribe", Some(symbol), error)).await;
        }
        if book {
            let wanted = params.snapshot != Some(false);
            let result =
                json!({"channel": "book", "depth": depth, "snapshot": wanted, "symbol": symbol});
            self.send_response(envelope.accepted("subscribe", result)).await?;
            let SimulatedBookSnapshot { pair: listed, top_levels, at_us, .. } =
                self.watch_book(pair, depth);
            if wanted {
                let sum = checksum(&top_levels) ^ u32::from(self.market.has_bad_book(pair));
                let snapshot = frames::book(&listed, "snapshot", &top_levels, sum, at_us);
                self.send_market_data(VenueChannel::Book, 0, snapshot).await?;
            }
        } else {
            let wanted = params.snapshot.unwrap_or(false); // Kraken sends no trade snapshot unless the client asks for one. For books, the default is to send a snapshot.
            let result = json!({"channel": "trade", "snapshot": wanted, "symbol": symbol});
            self.send_response(envelope.accepted("subscribe", result)).await?;
            let (trades, last) = self.market.recent_trades(pair);
            self.trades.insert(pair, last);
            if wanted {
                let snapshot = frames::trades(&self.market.pair(pair), "snapshot", &trades);
                self.send_market_data(VenueChannel::Trade, trades.len() as u64, snapshot).await?;
            }
        }
        Ok(())
    }

    async fn unsubscribe(
        &mut self,
        channel: &str,
        pair: usize,
        envelope: &Envelope,
    ) -> SessionResult {
        let symbol = self.market.pair(pair).symbol;
        let result = if channel == "book" {
            let removed = self.books.remove(&pair);
            removed.map(|book| json!({"channel": "book", "depth": book.depth, "symbol": symbol}))
        } else {
            let removed = self.trades.remove(&pair);
            removed.map(|_| json!({"channel": "trade", "symbol": symbol}))
        };
        let response = match result {
            Some(result) => envelope.accepted("unsubscribe", result),
            None => envelope.refused("unsubscribe", Some(symbol), "Subscription Not Found"),
        };
        self.send_response(response).await
    }

    async fn handle_instrument_request(
        &mut self,
        subscribe: bool,
        snapshot: bool,
        envelope: Envelope,
    ) -> SessionResult {
        let method = if subscribe { "subscribe" } else { "unsubscribe" };
        if self.has_status_subscription == subscribe {
            let error = if subscribe { "Already subscribed" } else { "Subscription Not Found" };
            return self.send_response(envelope.refused(method, None, error)).await;
        }
        self.has_status_subscription = subscribe;
        let result = if subscribe {
            json!({"channel": "instrument", "snapshot": snapshot})
        } else {
            json!({"channel": "instrument"})
        };
        self.send_response(envelope.accepted(method, result)).await?;
        if subscribe && snapshot {
            self.send_response(frames::instruments("snapshot", &self.market.listing())).await?;
        }
        Ok(())
    }
}
