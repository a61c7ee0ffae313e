//! Tests that the simulator reproduces the behaviours of real venues, on both WebSocket and REST.

use super::{RunningVenue, TIMEOUT, start_with_slow_books as start};
use crate::http::{self, LabHttpError};
use crate::protocol::{Exchange, ListedTrade, PairFault, VenueFault};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream};

const FOREVER_MS: u64 = 3_600_000;

struct Stream(WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Stream {
    async fn open(venue: &RunningVenue, exchange: Exchange, client: &str) -> Result<Self, Error> {
        let path = ["v2", "stream", "coinbase", "okx/business"][exchange as usize];
        let url = format!("ws://{}/{path}?client={client}", venue.websocket);
        Ok(Self(tokio_tungstenite::connect_async(url).await?.0))
    }

    /// Subscribes to the trades of BTC/USD, and waits for the first trade.
    async fn subscribe_to_trades(venue: &RunningVenue, exchange: Exchange) -> Self {
        let mut stream = Self::open(venue, exchange, "one").await.unwrap();
        stream.send(subscription(exchange)).await;
        stream.read_until(|frame| !extract_trade_ids(frame).is_empty()).await;
        stream
    }

    async fn send(&mut self, request: Value) {
        self.0.send(Message::text(request.to_string())).await.unwrap();
    }

    /// Returns the next frame, or `None` once the connection has ended.
    async fn next(&mut self) -> Option<Value> {
        let message = tokio::time::timeout(TIMEOUT, self.0.next()).await.unwrap()?.ok()?;
        serde_json::from_str(message.to_text().ok()?).ok()
    }

    async fn read_until(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let frame = self.next().await.unwrap();
            if is_wanted(&frame) {
                return frame;
            }
        }
    }

    /// Reads trades until their ids are not consecutive, and returns the ids on both sides of the jump.
    async fn next_id_jump(&mut self, mut last: u64) -> (u64, u64) {
        loop {
            let mut found = extract_trade_ids(&self.next().await.unwrap());
            found.sort_unstable();
            for id in found {
                if id != last + 1 {
                    return (last, id);
                }
                last = id;
            }
        }
    }

    async fn last_id(&mut self) -> u64 {
        extract_trade_ids(&self.read_until(|frame| !extract_trade_ids(frame).is_empty()).await)
            .into_iter()
            .max()
            .unwrap()
    }
}

fn subscription(exchange: Exchange) -> Value {
    match exchange {
        Exchange::Kraken => json!({ "method": "subscribe", "req_id": 1,
            "params": { "channel": "trade", "symbol": ["BTC/USD"] } }),
        Exchange::Binance | Exchange::BinanceCom => {
            json!({ "method": "SUBSCRIBE", "params": ["btcusd@aggTrade"], "id": 1 })
        }
        Exchange::Coinbase => {
            json!({ "type": "subscribe", "channel": "market_trades", "product_ids": ["BTC-USD"] })
        }
        Exchange::Okx => {
            json!({ "op": "subscribe", "args": [{ "channel": "trades-all", "instId": "BTC-USD" }] })
        }
    }
}

/// Returns the trade ids in a frame or a page of any venue.
fn extract_trade_ids(value: &Value) -> Vec<u64> {
    let number = |id: &Value| id.as_u64().or_else(|| id.as_str()?.parse().ok());
    match value {
        Value::Array(row) if row.len() == 7 && row[0].is_string() => {
            Vec::from_iter(number(&row[6]))
        }
        Value::Array(rows) => rows.iter().flat_map(extract_trade_ids).collect(),
        Value::Object(fields) => {
            let id = ["trade_id", "tradeId", "a"].iter().find_map(|key| number(fields.get(*key)?));
            id.map_or_else(|| fields.values().flat_map(extract_trade_ids).collect(), |id| vec![id])
        }
        _ => Vec::new(),
    }
}

fn trades_path(exchange: Exchange) -> &'static str {
    [
        "/0/public/Trades?pair=XBTUSD",
        "/api/v3/aggTrades?symbol=BTCUSD",
        "/products/BTC-USD/trades?",
        "/api/v5/market/history-trades?instId=BTC-USD",
    ][exchange as usize]
}

/// Fetches the REST page that should contain the two trades in `pair`, and returns its ids, oldest first.
async fn rest_page_ids(venue: &RunningVenue, exchange: Exchange, pair: &[ListedTrade]) -> Vec<u64> {
    let query = match exchange {
        Exchange::Kraken => format!("count=2&since={}", pair[0].at_us * 1_000 - 1),
        Exchange::Binance | Exchange::BinanceCom => format!("limit=2&fromId={}", pair[0].id),
        Exchange::Coinbase | Exchange::Okx => format!("limit=2&after={}", pair[1].id + 1),
    };
    let path = format!("{}&{query}", trades_path(exchange));
    let mut found = extract_trade_ids(&http::get(venue.rest, &path, TIMEOUT).await.unwrap());
    if matches!(exchange, Exchange::Coinbase | Exchange::Okx) {
        found.reverse();
    }
    found
}

/// Returns the trade with this id and the next one, from the control API's reference list.
async fn trade_and_successor(
    venue: &RunningVenue,
    exchange: Exchange,
    id: u64,
) -> Vec<ListedTrade> {
    let listed = venue.recent_trades(exchange, TIMEOUT).await;
    listed.into_iter().skip_while(|trade| trade.id != id).take(2).collect()
}

fn btc_fault(venue: Exchange, kind: PairFault, ms: u64) -> VenueFault {
    VenueFault::Pair { venue, symbol: "BTC/USD".into(), kind, ms }
}

#[tokio::test]
async fn skipped_ids_are_absent_from_stream_and_rest() {
    let venue = start().await;
    for exchange in Exchange::OF_DEMO {
        let mut stream = Stream::subscribe_to_trades(&venue, exchange).await;
        let last = stream.last_id().await;
        let symbol = "BTC/USD".into();
        venue.fault(VenueFault::SkipIds { venue: exchange, symbol, ids: 1_500 }).await;
        let (before, after) = stream.next_id_jump(last).await;
        assert_eq!(after - before, 1_501, "{exchange:?}");
        let pair = trade_and_successor(&venue, exchange, before).await;
        assert_eq!(rest_page_ids(&venue, exchange, &pair).await, [before, after], "{exchange:?}");
    }
    venue.stop().await;
}

#[tokio::test]
async fn only_kraken_lists_the_old_numbering_after_a_restart() {
    let venue = start().await;
    for exchange in Exchange::OF_DEMO {
        let mut stream = Stream::subscribe_to_trades(&venue, exchange).await;
        let last = stream.last_id().await;
        venue.fault(btc_fault(exchange, PairFault::RestartIds, 0)).await;
        let (before, after) = stream.next_id_jump(last).await;
        let pair = trade_and_successor(&venue, exchange, before).await;
        assert_eq!((after, pair[0].series, pair[1].series, pair[1].id), (1, 0, 1, 1));
        let listed = match exchange {
            Exchange::Kraken => vec![before, 1],
            Exchange::Binance | Exchange::BinanceCom => vec![],
            Exchange::Coinbase | Exchange::Okx => vec![1],
        };
        assert_eq!(rest_page_ids(&venue, exchange, &pair).await, listed, "{exchange:?}");
    }
    venue.stop().await;
}

#[tokio::test]
async fn silent_trades_are_listed_until_the_history_is_forgotten() {
    let venue = start().await;
    for exchange in Exchange::OF_DEMO {
        let mut stream = Stream::subscribe_to_trades(&venue, exchange).await;
        let last = stream.last_id().await;
        venue.fault(btc_fault(exchange, PairFault::SilentTrades, 300)).await;
        let (before, after) = stream.next_id_jump(last).await;
        assert!(after > before + 10, "{exchange:?}: {before}, {after}");
        let pair = trade_and_successor(&venue, exchange, before).await;
        let listed = rest_page_ids(&venue, exchange, &pair).await;
        assert_eq!(listed, [before, before + 1], "{exchange:?}");
        venue.fault(btc_fault(exchange, PairFault::ForgetHistory, 0)).await;
        let listed = rest_page_ids(&venue, exchange, &pair).await;
        assert!(listed.iter().all(|id| *id >= after), "{exchange:?}: {listed:?}");
    }
    venue.stop().await;
}

#[tokio::test]
async fn blocked_region_is_rejected_and_others_get_dated_responses() {
    let venue = start().await;
    for exchange in Exchange::OF_DEMO {
        let block = |status, rest_only| {
            let region = Some("one".into());
            VenueFault::Block { venue: exchange, status, ms: FOREVER_MS, region, rest_only }
        };
        let mut stream = Stream::subscribe_to_trades(&venue, exchange).await;
        venue.fault(block(403, true)).await;
        let path = format!("{}&client=one", trades_path(exchange));
        let refused = http::get::<Value>(venue.rest, &path, TIMEOUT).await;
        assert!(matches!(refused, Err(LabHttpError::Refused { status: 403, .. })), "{refused:?}");
        Stream::subscribe_to_trades(&venue, exchange).await;

        venue.fault(block(451, false)).await;
        while stream.next().await.is_some() {}
        let refused = Stream::open(&venue, exchange, "one").await.err();
        assert!(matches!(&refused, Some(Error::Http(it)) if it.status() == 451), "{refused:?}");

        let (mut socket, mut response) =
            (TcpStream::connect(venue.rest).await.unwrap(), String::new());
        let request = format!("GET {}&client=two HTTP/1.0\r\n\r\n", trades_path(exchange));
        socket.write_all(request.as_bytes()).await.unwrap();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        assert!(response.contains("\r\ndate: "), "{response}");
    }
    venue.stop().await;
}

#[tokio::test]
async fn subscriptions_are_acknowledged_late_and_pings_at_once() {
    let venue = start().await;
    let late =
        |delay_ms| VenueFault::LateAcks { venue: Exchange::Kraken, ms: FOREVER_MS, delay_ms };
    venue.fault(late(500)).await;
    let mut stream = Stream::open(&venue, Exchange::Kraken, "one").await.unwrap();
    let sent = Instant::now();
    // Send both requests in one write, so that a slow machine cannot delay the ping past the acknowledgement.
    stream.0.feed(Message::text(subscription(Exchange::Kraken).to_string())).await.unwrap();
    stream.send(json!({ "method": "ping" })).await;
    assert_eq!(stream.read_until(|frame| frame["method"].is_string()).await["method"], "pong");
    assert_eq!(stream.read_until(|frame| frame["method"].is_string()).await["success"], true);
    assert!(sent.elapsed() >= Duration::from_millis(500));
    venue.stop().await;
}

#[tokio::test]
async fn kraken_refuses_a_burst_and_binance_ignores_a_long_message() {
    let venue = start().await;
    let mut kraken = Stream::open(&venue, Exchange::Kraken, "one").await.unwrap();
    for req_id in 1..=200 {
        kraken.send(json!({ "method": "ping", "req_id": req_id })).await;
    }
    let refusal = kraken.read_until(|frame| frame["success"] == false).await;
    assert_eq!(refusal["error"], "Exceeded msg rate");
    assert_eq!(refusal["symbol"], Value::Null);
    assert!(refusal["req_id"].as_u64() > Some(15), "{refusal}");

    let mut binance = Stream::open(&venue, Exchange::Binance, "one").await.unwrap();
    let streams = vec!["btcusd@aggTrade"; 300];
    binance.send(json!({ "method": "SUBSCRIBE", "params": streams, "id": 9 })).await;
    binance.send(subscription(Exchange::Binance)).await;
    assert_eq!(binance.next().await.unwrap()["id"], 1);
    let exceeded = venue.status().await.limits_exceeded;
    assert_eq!(Vec::from_iter(exceeded.keys()), ["binance message size", "kraken messages"]);
    venue.stop().await;
}
