//! Serves recordings as their venues did: a WebSocket listener, and REST for lists, books and trades.
//!
//! Every recording is stretched to the same length, and all regions receive it at the same times. A
//! subscription starts with all earlier frames of its pair.

use super::recording::{Frame, MILLIS_PLACEHOLDER, RFC3339_PLACEHOLDER, Recording, items, text};
use axum::extract::{Query, State};
use axum::http::Uri;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::probe::Result;
use cryptorun_lab::protocol::Exchange::{self, Binance, Coinbase, Kraken, Okx};
use cryptorun_lab::protocol::VenueChannel::{self, Book, Trade};
use cryptorun_lab::venue::rfc3339;
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::{Request, Response};

/// Time for the lab to start before playback begins.
const START_DELAY: Millis = Millis::secs(10);
/// How long the playback of every recording takes. This equals six batch intervals of the warm tier.
const PLAYBACK_DURATION: Millis = Millis::secs(120);
const TICK: Duration = Duration::from_millis(20);
const TICKS_PER_HEARTBEAT: u64 = 50;

pub struct Replay {
    pub recordings: Vec<Recording>,
    pub websocket: SocketAddr,
    pub rest: SocketAddr,
    /// When the servers started. Playback times are relative to it.
    started_at: WallTime,
    /// How often each frame with a checksum was sent, keyed by client and venue, and then by the frame's index.
    sent: Mutex<BTreeMap<(String, Exchange), BTreeMap<usize, u64>>>,
}

impl Replay {
    /// Starts the WebSocket and REST servers, which run until the returned set is dropped.
    pub async fn serve(recordings: Vec<Recording>) -> Result<(Arc<Self>, JoinSet<()>)> {
        let (sockets, requests) =
            (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
        let (websocket, rest, started_at) =
            (sockets.local_addr()?, requests.local_addr()?, SystemClock.wall());
        let replay =
            Arc::new(Self { recordings, websocket, rest, started_at, sent: Mutex::default() });
        let (mut servers, shared) = (JoinSet::new(), Arc::clone(&replay));
        let routes = axum::Router::new().fallback(respond).with_state(Arc::clone(&replay));
        servers.spawn(async move { drop(axum::serve(requests, routes).await) });
        servers.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = sockets.accept().await {
                connections.spawn(serve_connection(Arc::clone(&shared), stream));
            }
        });
        Ok((replay, servers))
    }

    pub fn time_left(&self) -> Millis {
        (self.started_at + START_DELAY + PLAYBACK_DURATION).since(SystemClock.wall())
    }

    /// Returns how many frames with a checksum a client was sent more than once.
    pub fn repeated_checksums(&self, client: &str, exchange: Exchange) -> u64 {
        let sent = self.sent();
        sent.get(&(client.to_owned(), exchange))
            .into_iter()
            .flatten()
            .map(|(_, times)| times - 1)
            .sum()
    }

    fn sent(&self) -> MutexGuard<'_, BTreeMap<(String, Exchange), BTreeMap<usize, u64>>> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn recording(&self, exchange: Exchange) -> Option<&Recording> {
        self.recordings.iter().find(|it| it.exchange == exchange)
    }

    fn send_time(&self, frame: &Frame) -> WallTime {
        match frame.relative_time {
            0.0 => self.started_at,
            at => self.started_at + START_DELAY + Millis((at * PLAYBACK_DURATION.0 as f64) as u64),
        }
    }

    fn fill_timestamps(&self, frame: &Frame, text: &str) -> String {
        let ms = self.send_time(frame).0;
        text.replace(MILLIS_PLACEHOLDER, &ms.to_string())
            .replace(RFC3339_PLACEHOLDER, &rfc3339(ms * 1_000))
    }

    /// Returns the trades of a pair that have been played back so far, as comma-separated JSON values.
    fn trades_json(&self, exchange: Exchange, pair: &str) -> String {
        let frames = self.recording(exchange).into_iter().flat_map(|it| &it.frames);
        let past = frames.filter(|it| it.pair == pair && self.send_time(it) <= SystemClock.wall());
        let rows = past.flat_map(|it| {
            it.rest_trades.iter().map(|row| self.fill_timestamps(it, &row.to_string()))
        });
        rows.collect::<Vec<_>>().join(",")
    }
}

async fn respond(
    State(replay): State<Arc<Replay>>,
    Query(query): Query<BTreeMap<String, String>>,
    uri: Uri,
) -> String {
    let param = |key: &str| query.get(key).map_or("", String::as_str);
    let listing =
        |exchange| replay.recording(exchange).map(|it| it.pair_listing.clone()).unwrap_or_default();
    match uri.path() {
        "/0/public/Trades" => {
            json!({ "error": [], "result": { "PAIR": [], "last": "0" } }).to_string()
        }
        "/api/v3/exchangeInfo" => listing(Binance),
        "/api/v3/aggTrades" => format!("[{}]", replay.trades_json(Binance, param("symbol"))),
        "/api/v3/depth" => {
            let book = replay.recording(Binance).and_then(|it| it.books.get(param("symbol")));
            book.map(Value::to_string).unwrap_or_default()
        }
        "/products" => listing(Coinbase),
        "/api/v5/public/instruments" => listing(Okx),
        "/api/v5/market/trades" => {
            format!(r#"{{"code":"0","data":[{}]}}"#, replay.trades_json(Okx, param("instId")))
        }
        path => format!(
            "[{}]",
            replay.trades_json(Coinbase, path.split('/').nth(2).unwrap_or_default())
        ),
    }
}

async fn serve_connection(replay: Arc<Replay>, stream: TcpStream) -> Option<()> {
    let mut uri = Uri::default();
    #[allow(clippy::result_large_err)] // The callback's signature is required by tungstenite.
    let read_uri = |request: &Request, response: Response| {
        uri = request.uri().clone();
        Ok(response)
    };
    let mut socket = tokio_tungstenite::accept_hdr_async(stream, read_uri).await.ok()?;
    let exchange =
        Exchange::OF_DEMO.into_iter().find(|it| uri.path()[1..].starts_with(it.name()))?;
    let mut subscriber = Subscriber {
        replay: &replay,
        recording: replay.recording(exchange)?,
        client: uri.query()?.trim_start_matches("client=").to_owned(),
        next_frame_index: BTreeMap::new(),
        sequence: 0,
        outgoing: Vec::new(),
    };
    let (mut ticks, mut count) = (tokio::time::interval(TICK), 0_u64);
    loop {
        let request = tokio::select! {
            message = socket.next() => Some(message?.ok()?),
            _ = ticks.tick() => None,
        };
        let now = SystemClock.wall();
        subscriber.send_due(now);
        count += u64::from(request.is_none());
        match request {
            Some(request) => subscriber.handle_request(request.to_text().ok()?, now),
            None if count.is_multiple_of(TICKS_PER_HEARTBEAT) => subscriber.heartbeat(now),
            None => {}
        }
        for text in subscriber.outgoing.drain(..) {
            socket.send(Message::text(text)).await.ok()?;
        }
    }
}

struct Subscriber<'a> {
    replay: &'a Replay,
    recording: &'a Recording,
    client: String,
    /// The index of the next frame to consider sending, for each subscribed channel and pair.
    next_frame_index: BTreeMap<(VenueChannel, String), usize>,
    /// The sequence number of the next Coinbase frame.
    sequence: u64,
    /// The frames waiting to be sent.
    outgoing: Vec<String>,
}

impl Subscriber<'_> {
    fn send_due(&mut self, now: WallTime) {
        let (replay, recording, mut due) = (self.replay, self.recording, Vec::new());
        for ((channel, pair), next) in &mut self.next_frame_index {
            for (index, frame) in recording.frames.iter().enumerate().skip(*next) {
                if frame.channel == *channel && frame.pair == *pair {
                    if replay.send_time(frame) > now {
                        break;
                    }
                    due.push(index);
                }
                *next = index + 1;
            }
        }
        due.sort_unstable();
        for (index, frame) in due.into_iter().map(|index| (index, &recording.frames[index])) {
            let text = replay.fill_timestamps(frame, &frame.text);
            match (recording.exchange, frame.channel) {
                (Coinbase, Book) => {
                    self.push_coinbase_frame("l2_data", &text, replay.send_time(frame))
                }
                (Coinbase, Trade) => {
                    self.push_coinbase_frame("market_trades", &text, replay.send_time(frame))
                }
                _ => self.outgoing.push(text),
            }
            if frame.has_checksum {
                let key = (self.client.clone(), recording.exchange);
                *replay.sent().entry(key).or_default().entry(index).or_default() += 1;
            }
        }
    }

    fn heartbeat(&mut self, now: WallTime) {
        match self.recording.exchange {
            Kraken => self.outgoing.push(json!({ "channel": "heartbeat" }).to_string()),
            Coinbase => self.push_coinbase_frame("heartbeats", "{}", now),
            Binance | Exchange::BinanceCom | Okx => {}
        }
    }

    fn handle_request(&mut self, request: &str, now: WallTime) {
        let Ok(request) = serde_json::from_str::<Value>(request) else {
            return self.outgoing.push("pong".to_owned()); // OKX's ping is not JSON.
        };
        let (method, params) = (text(&request["method"]), &request["params"]);
        match self.recording.exchange {
            Kraken if method == "ping" => {
                let pong = json!({ "method": "pong", "time_out": rfc3339(now.0 * 1_000) });
                self.outgoing.push(pong.to_string());
            }
            Kraken if params["channel"] == "instrument" => {
                self.outgoing.push(self.recording.pair_listing.clone())
            }
            Kraken => {
                for pair in items(&params["symbol"]) {
                    let is_book = params["channel"] == "book";
                    self.set_subscription(is_book, text(pair), method == "subscribe");
                    let result = json!({ "channel": params["channel"], "symbol": pair });
                    self.outgoing.push(
                        json!({ "method": method, "success": true, "result": result }).to_string(),
                    );
                }
            }
            Binance | Exchange::BinanceCom => {
                for (pair, kind) in items(params).filter_map(|it| text(it).split_once('@')) {
                    let is_book = kind != "aggTrade";
                    self.set_subscription(is_book, &pair.to_uppercase(), method == "SUBSCRIBE");
                }
                self.outgoing.push(json!({ "result": null, "id": request["id"] }).to_string());
            }
            Coinbase => {
                for pair in items(&request["product_ids"]) {
                    let is_book = request["channel"] == "level2";
                    self.set_subscription(is_book, text(pair), request["type"] == "subscribe");
                }
                let of = |channel| {
                    Vec::from_iter(
                        self.next_frame_index.keys().filter(|it| it.0 == channel).map(|it| &it.1),
                    )
                };
                let all =
                    json!({ "subscriptions": { "level2": of(Book), "market_trades": of(Trade) } });
                self.push_coinbase_frame("subscriptions", &all.to_string(), now);
            }
            Okx => {
                for arg in items(&request["args"]) {
                    let (is_book, pair) = (arg["channel"] == "books", text(&arg["instId"]));
                    self.set_subscription(is_book, pair, request["op"] == "subscribe");
                    self.outgoing.push(json!({ "event": request["op"], "arg": arg }).to_string());
                }
            }
        }
    }

    fn set_subscription(&mut self, is_book: bool, pair: &str, is_subscribed: bool) {
        let key = (if is_book { Book } else { Trade }, pair.to_owned());
        match is_subscribed {
            true => self.next_frame_index.insert(key, 0),
            false => self.next_frame_index.remove(&key),
        };
    }

    fn push_coinbase_frame(&mut self, channel: &str, event: &str, at: WallTime) {
        let (time, number) = (rfc3339(at.0 * 1_000), self.sequence);
        self.sequence += 1;
        self.outgoing.push(format!(
            r#"{{"channel":"{channel}","timestamp":"{time}","sequence_num":{number},"events":[{event}]}}"#
        ));
    }
}
