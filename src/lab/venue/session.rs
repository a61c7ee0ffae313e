//! One WebSocket connection: requests in, acknowledgements and market frames out.
//!
//! Faults act here, on what this connection would have been sent, so that one client can be made to
//! lose what another receives. The path of its URL says whose protocol is spoken: `/stream` is Binance's,
//! `/coinbase` Coinbase's, what begins with `/okx/` is OKX's, and all else Kraken's.

use super::book::checksum;
use super::frames::{self, Envelope};
use super::market::{Event, Market, Watch};
use super::pair::{PAIRS, by_dashed, by_symbol};
use super::{Client, Counters, Shared, binance, coinbase, okx};
use crate::protocol::{VenueChannel, VenueFault};
use cryptorun_platform::clock::BootTime;
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// A connection without a subscription is closed after this long without a request.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A reader that takes nothing for this long is closed.
const SEND_MAX: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: usize = 64 * 1024;
const SYMBOLS_MAX: usize = 64;

/// Whose protocol a connection speaks.
#[derive(Clone, Copy)]
enum Dialect {
    Kraken,
    Binance,
    Coinbase {
        /// The number of the next frame.
        next: u64,
    },
    Okx,
}

impl Dialect {
    fn of(path: &str) -> Self {
        match path {
            "/stream" => Self::Binance,
            "/coinbase" => Self::Coinbase { next: 0 },
            "/okx/public" | "/okx/business" => Self::Okx,
            _ => Self::Kraken,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Kraken => "kraken",
            Self::Binance => "binance",
            Self::Coinbase { .. } => "coinbase",
            Self::Okx => "okx",
        }
    }
}

/// What is still to be done to frames of a channel.
#[derive(Default)]
struct Bent {
    drop: u32,
    double: u32,
    swap: u32,
    cut: u32,
    /// Goes after the next one.
    held: Option<Utf8Bytes>,
}

/// Whether there was one left.
fn take(left: &mut u32) -> bool {
    let any = *left > 0;
    *left -= u32::from(any);
    any
}

/// Of a venue that tells every level, as far down as books are made here.
const ALL_LEVELS: usize = 1_000;

/// Why a connection ended.
enum End {
    /// By the peer, by an error, or by a fault: nothing more can be said to it.
    Gone,
    Shutdown,
}

/// Never without a time.
async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

pub async fn serve(stream: TcpStream, number: u64, shared: Arc<Shared>, stop: CancellationToken) {
    let Some((socket, name, dialect)) = accept(stream).await else { return };
    let client = Client { name, venue: dialect.name() };
    let session = Session {
        events: shared.market.listen(),
        stalled_until: shared.stalled_until(&client),
        market: shared.market.clone(),
        heartbeat_at: Instant::now() + HEARTBEAT_EVERY,
        idle_at: Instant::now() + IDLE_MAX,
        ends_at: None,
        shared,
        socket,
        client,
        dialect,
        books: BTreeMap::new(),
        trades: BTreeMap::new(),
        instruments: false,
        books_bent: Bent::default(),
        trades_bent: Bent::default(),
        corrupt: 0,
    };
    session.run(number, stop).await;
}

/// The WebSocket handshake, and the client's name if its URL has `?client=NAME`.
async fn accept(
    stream: TcpStream,
) -> Option<(WebSocketStream<TcpStream>, Option<String>, Dialect)> {
    use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
    let _ = stream.set_nodelay(true);
    let config = WebSocketConfig::default()
        .max_message_size(Some(REQUEST_BYTES_MAX))
        .max_frame_size(Some(REQUEST_BYTES_MAX));
    let (mut client, mut dialect) = (None, Dialect::Kraken);
    #[allow(clippy::result_large_err)] // The signature is tungstenite's.
    let read_name = |request: &Request, response: Response| -> Result<Response, ErrorResponse> {
        let query = request.uri().query().unwrap_or_default();
        dialect = Dialect::of(request.uri().path());
        client = query.split('&').find_map(|part| part.strip_prefix("client=")).map(str::to_owned);
        Ok(response)
    };
    let handshake =
        tokio_tungstenite::accept_hdr_async_with_config(stream, read_name, Some(config));
    match tokio::time::timeout(HANDSHAKE_MAX, handshake).await {
        Ok(Ok(socket)) => Some((socket, client, dialect)),
        Ok(Err(error)) => {
            tracing::debug!(%error, "handshake failed");
            None
        }
        Err(_) => None,
    }
}

struct Session {
    shared: Arc<Shared>,
    market: Arc<Market>,
    events: broadcast::Receiver<Event>,
    socket: WebSocketStream<TcpStream>,
    client: Client,
    dialect: Dialect,
    /// By pair: depth, the last step that was told, and what keeps the frames coming.
    books: BTreeMap<usize, (usize, u64, Watch)>,
    /// By pair: the highest id told.
    trades: BTreeMap<usize, u64>,
    instruments: bool,
    heartbeat_at: Instant,
    idle_at: Instant,
    ends_at: Option<Instant>,
    stalled_until: BootTime,
    books_bent: Bent,
    trades_bent: Bent,
    corrupt: u32,
}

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

impl Session {
    async fn run(mut self, number: u64, stop: CancellationToken) {
        if let Dialect::Kraken = self.dialect
            && self.answer(frames::banner(number).into()).await.is_err()
        {
            return;
        }
        let end = loop {
            let step = tokio::select! {
                biased;
                () = stop.cancelled() => Err(End::Shutdown),
                message = self.socket.next() => self.receive(message).await,
                event = self.events.recv() => self.publish(event).await,
                () = until(self.ends_at) => Err(End::Shutdown),
                () = tokio::time::sleep_until(self.heartbeat_at) => self.tick().await,
            };
            if let Err(end) = step {
                break end;
            }
        };
        if matches!(end, End::Shutdown) {
            let _ = tokio::time::timeout(Duration::from_millis(200), self.socket.close(None)).await;
        }
    }

    async fn receive(
        &mut self,
        message: Option<Result<Message, tokio_tungstenite::tungstenite::Error>>,
    ) -> Result<(), End> {
        self.idle_at = Instant::now() + IDLE_MAX;
        match message {
            Some(Ok(Message::Text(text))) => match self.dialect {
                Dialect::Kraken => self.request(&text).await,
                Dialect::Binance => self.binance_request(&text).await,
                Dialect::Coinbase { .. } => self.coinbase_request(&text).await,
                Dialect::Okx => self.okx_request(&text).await,
            },
            Some(Ok(Message::Binary(_))) => {
                let at_us = self.catch_up().await?;
                self.malformed(at_us).await
            }
            Some(Ok(Message::Close(_))) | Some(Err(_)) | None => Err(End::Gone),
            Some(Ok(_)) => self.flush().await, // A ping: the library has queued the pong.
        }
    }

    async fn request(&mut self, text: &str) -> Result<(), End> {
        let in_us = self.market.now_us();
        let out_us = self.catch_up().await?;
        let Ok(request) = serde_json::from_str::<Request>(text) else {
            return self.malformed(out_us).await;
        };
        let envelope = Envelope { req_id: request.req_id, in_us, out_us };
        let subscribe = match request.method.as_str() {
            "ping" => return self.answer(envelope.pong().into()).await,
            "subscribe" => true,
            "unsubscribe" => false,
            other => {
                let refusal = envelope.refused(other, None, "Event(s) not found");
                return self.answer(refusal.into()).await;
            }
        };
        let params = request.params;
        match params.channel.as_deref() {
            Some("instrument") => {
                self.instrument(subscribe, params.snapshot != Some(false), envelope).await
            }
            Some(channel @ ("book" | "trade")) => {
                if params.symbol.is_empty() || params.symbol.len() > SYMBOLS_MAX {
                    let error = if params.symbol.is_empty() {
                        "Symbol(s) not found"
                    } else {
                        "Too many symbols"
                    };
                    let refusal = envelope.refused(&request.method, None, error);
                    return self.answer(refusal.into()).await;
                }
                for symbol in &params.symbol {
                    match (self.market.own(by_symbol(symbol)), subscribe) {
                        (None, _) => {
                            let error = format!("Currency pair not supported {symbol}");
                            let refusal = envelope.refused(&request.method, Some(symbol), &error);
                            self.answer(refusal.into()).await?;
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
                self.answer(refusal.into()).await
            }
        }
    }

    async fn malformed(&mut self, at_us: u64) -> Result<(), End> {
        let envelope = Envelope { req_id: None, in_us: at_us, out_us: at_us };
        self.answer(envelope.refused("error", None, "Malformed request").into()).await
    }

    /// Sends every trade up to the instant it returns, which an answer may then tell as the time.
    async fn catch_up(&mut self) -> Result<u64, End> {
        let at_us = self.market.send_trades();
        loop {
            match self.events.try_recv() {
                Ok(event) => self.publish(Ok(event)).await?,
                Err(TryRecvError::Lagged(frames)) => {
                    self.publish(Err(RecvError::Lagged(frames))).await?;
                }
                Err(TryRecvError::Empty | TryRecvError::Closed) => return Ok(at_us),
            }
        }
    }

    async fn subscribe(
        &mut self,
        channel: &str,
        pair: usize,
        params: &Params,
        envelope: &Envelope,
    ) -> Result<(), End> {
        let symbol = PAIRS[pair].symbol;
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
            return self.answer(envelope.refused("subscribe", Some(symbol), error).into()).await;
        }
        if book {
            let wanted = params.snapshot != Some(false);
            let result =
                json!({"channel": "book", "depth": depth, "snapshot": wanted, "symbol": symbol});
            self.answer(envelope.accepted("subscribe", result).into()).await?;
            let (window, step, watch) = self.market.watch_book(pair, depth);
            self.books.insert(pair, (depth, step, watch));
            if wanted {
                let (sum, at_us) = (checksum(&window), self.market.now_us());
                let snapshot = frames::book(&PAIRS[pair], "snapshot", &window, sum, at_us).into();
                self.data(VenueChannel::Book, 0, snapshot, None).await?;
            }
        } else {
            let wanted = params.snapshot.unwrap_or(false); // The documented default, unlike the book.
            let result = json!({"channel": "trade", "snapshot": wanted, "symbol": symbol});
            self.answer(envelope.accepted("subscribe", result).into()).await?;
            let (trades, last) = self.market.recent_trades(pair);
            self.trades.insert(pair, last);
            if wanted {
                let snapshot = frames::trades(&PAIRS[pair], "snapshot", &trades).into();
                self.data(VenueChannel::Trade, super::market::SNAPSHOT_TRADES, snapshot, None)
                    .await?;
            }
        }
        Ok(())
    }

    async fn unsubscribe(
        &mut self,
        channel: &str,
        pair: usize,
        envelope: &Envelope,
    ) -> Result<(), End> {
        let symbol = PAIRS[pair].symbol;
        let result = if channel == "book" {
            let removed = self.books.remove(&pair);
            removed.map(|(depth, ..)| json!({"channel": "book", "depth": depth, "symbol": symbol}))
        } else {
            let removed = self.trades.remove(&pair);
            removed.map(|_| json!({"channel": "trade", "symbol": symbol}))
        };
        let answer = match result {
            Some(result) => envelope.accepted("unsubscribe", result),
            None => envelope.refused("unsubscribe", Some(symbol), "Subscription Not Found"),
        };
        self.answer(answer.into()).await
    }

    async fn instrument(
        &mut self,
        subscribe: bool,
        snapshot: bool,
        envelope: Envelope,
    ) -> Result<(), End> {
        let method = if subscribe { "subscribe" } else { "unsubscribe" };
        if self.instruments == subscribe {
            let error = if subscribe { "Already subscribed" } else { "Subscription Not Found" };
            return self.answer(envelope.refused(method, None, error).into()).await;
        }
        self.instruments = subscribe;
        let result = if subscribe {
            json!({"channel": "instrument", "snapshot": snapshot})
        } else {
            json!({"channel": "instrument"})
        };
        self.answer(envelope.accepted(method, result).into()).await?;
        if subscribe && snapshot {
            self.answer(frames::instruments().into()).await?;
        }
        Ok(())
    }

    async fn publish(&mut self, event: Result<Event, RecvError>) -> Result<(), End> {
        match event {
            Ok(Event::Book(frame)) => {
                let before = match self.books.get_mut(&frame.pair) {
                    Some((depth, step, _)) if *depth == frame.depth && frame.step > *step => {
                        std::mem::replace(step, frame.step)
                    }
                    _ => return Ok(()),
                };
                let (pair, now_us) = (&PAIRS[frame.pair], self.market.now_us());
                let (text, sum) = match self.dialect {
                    Dialect::Kraken => (frame.text.clone(), Some(frame.checksum)),
                    Dialect::Binance => {
                        let (changes, last) = (&frame.changes, frame.step);
                        (binance::book(pair, changes, before, last, now_us).into(), None)
                    }
                    Dialect::Okx => {
                        let (changes, last) = (&frame.changes, frame.step);
                        (okx::book(pair, changes, Some(before), last, now_us).into(), None)
                    }
                    Dialect::Coinbase { .. } => {
                        let event = coinbase::book(pair, "update", &frame.changes, now_us);
                        (self.numbered("l2_data", event), None)
                    }
                };
                self.data(VenueChannel::Book, 0, text, sum).await
            }
            Ok(Event::Trades(frame)) => {
                match self.trades.get_mut(&frame.pair) {
                    Some(last) if frame.last > *last => *last = frame.last,
                    _ => return Ok(()),
                }
                let (pair, count) = (&PAIRS[frame.pair], frame.trades.len() as u64);
                let text = match self.dialect {
                    Dialect::Kraken => frame.text.clone(),
                    Dialect::Binance => {
                        for trade in &frame.trades {
                            let text = binance::trade(pair, trade, self.market.now_us()).into();
                            self.data(VenueChannel::Trade, 1, text, None).await?;
                        }
                        return Ok(());
                    }
                    Dialect::Okx => okx::trades(pair, &frame.trades).into(),
                    Dialect::Coinbase { .. } => {
                        let event = coinbase::trades(pair, "update", &frame.trades);
                        self.numbered("market_trades", event)
                    }
                };
                self.data(VenueChannel::Trade, count, text, None).await
            }
            Ok(Event::Fault(fault)) => self.fault(&fault).await,
            Err(RecvError::Lagged(frames)) => {
                tracing::warn!(frames, client = self.client.name.as_deref(), "slow reader closed");
                Counters::add(&self.shared.counters.slow_readers, 1);
                Err(End::Gone)
            }
            Err(RecvError::Closed) => Err(End::Shutdown),
        }
    }

    async fn fault(&mut self, fault: &VenueFault) -> Result<(), End> {
        if !self.client.is_called(fault.client()) {
            return Ok(());
        }
        match fault {
            VenueFault::Drop { channel, frames, .. } => self.bent(*channel).drop += frames,
            VenueFault::Double { channel, frames, .. } => self.bent(*channel).double += frames,
            VenueFault::Swap { channel, frames, .. } => self.bent(*channel).swap += frames,
            VenueFault::Cut { channel, frames, .. } => self.bent(*channel).cut += frames,
            VenueFault::CorruptChecksum { frames, .. } => {
                self.corrupt = self.corrupt.saturating_add(*frames);
            }
            VenueFault::Stall { .. } => {
                self.stalled_until = self.shared.stalled_until(&self.client);
            }
            VenueFault::Disconnect { .. } => {
                Counters::add(&self.shared.counters.disconnected, 1);
                return Err(End::Gone);
            }
            VenueFault::Retire { ms, .. } => {
                self.ends_at = Some(Instant::now() + Duration::from_millis(*ms));
                if let Dialect::Okx = self.dialect {
                    self.answer(okx::notice().into()).await?;
                }
            }
        }
        Ok(())
    }

    /// Sends a market frame unless a fault takes it.
    async fn data(
        &mut self,
        channel: VenueChannel,
        trades: u64,
        mut text: Utf8Bytes,
        checksum: Option<u32>,
    ) -> Result<(), End> {
        let counters = &self.shared.counters;
        if self.stalled() {
            Counters::add(&counters.frames_stalled, 1);
            return Ok(());
        }
        let (bent, dropped, sent) = match channel {
            VenueChannel::Book => (&mut self.books_bent, &counters.book_dropped, &counters.book),
            VenueChannel::Trade => {
                (&mut self.trades_bent, &counters.trade_dropped, &counters.trade)
            }
        };
        if take(&mut bent.drop) {
            Counters::add(dropped, 1);
            Counters::add(&counters.trades_dropped, trades);
            return Ok(());
        }
        if let Some(checksum) = checksum.filter(|_| self.corrupt > 0) {
            self.corrupt -= 1;
            Counters::add(&counters.corrupted, 1);
            text = frames::with_wrong_checksum(&text, checksum).into();
        }
        Counters::add(sent, 1);
        if bent.held.is_none() && take(&mut bent.swap) {
            Counters::add(&counters.bent, 1);
            bent.held = Some(text);
            return Ok(());
        }
        if take(&mut bent.cut) {
            Counters::add(&counters.bent, 1);
            text = text.as_str()[..text.len() / 2].into();
        }
        let again = take(&mut bent.double).then(|| text.clone());
        Counters::add(&counters.bent, again.is_some().into());
        let late = bent.held.take();
        self.send(text).await?;
        for text in again.into_iter().chain(late) {
            self.send(text).await?;
        }
        Ok(())
    }

    fn bent(&mut self, channel: VenueChannel) -> &mut Bent {
        match channel {
            VenueChannel::Book => &mut self.books_bent,
            VenueChannel::Trade => &mut self.trades_bent,
        }
    }

    async fn binance_request(&mut self, text: &str) -> Result<(), End> {
        let Ok(request) = serde_json::from_str::<binance::Request>(text) else {
            let refusal = json!({ "code": 3, "msg": "Invalid JSON: expected value" });
            return self.answer(refusal.to_string().into()).await;
        };
        let subscribe = match request.method.as_str() {
            "SUBSCRIBE" => true,
            "UNSUBSCRIBE" => false,
            _ => return self.answer(binance::answer(request.id, json!([])).into()).await,
        };
        // What is acknowledged goes on from now, so nothing is told before.
        self.answer(binance::answer(request.id, json!(null)).into()).await?;
        for stream in request.params.iter().filter_map(|name| binance::stream(name, &self.market)) {
            match stream {
                binance::Stream::Trades(pair) if subscribe => {
                    self.trades.insert(pair, self.market.last_published_id(pair));
                }
                binance::Stream::Book(pair) if subscribe => {
                    let (_, step, watch) = self.market.watch_book(pair, ALL_LEVELS);
                    self.books.insert(pair, (ALL_LEVELS, step, watch));
                }
                binance::Stream::Trades(pair) => drop(self.trades.remove(&pair)),
                binance::Stream::Book(pair) => drop(self.books.remove(&pair)),
            }
        }
        Ok(())
    }

    async fn coinbase_request(&mut self, text: &str) -> Result<(), End> {
        let Ok(request) = serde_json::from_str::<coinbase::Request>(text) else {
            return self.answer(coinbase::refusal("Malformed JSON").into()).await;
        };
        let subscribe = request.kind == "subscribe";
        let mut begun = Vec::new();
        for pair in request.product_ids.iter().filter_map(|name| self.market.own(by_dashed(name))) {
            let now_us = self.market.now_us();
            match (request.channel.as_str(), subscribe) {
                ("level2", true) => {
                    let (window, step, watch) = self.market.watch_book(pair, ALL_LEVELS);
                    self.books.insert(pair, (ALL_LEVELS, step, watch));
                    let event = coinbase::book(&PAIRS[pair], "snapshot", &window, now_us);
                    begun.push((VenueChannel::Book, "l2_data", event));
                }
                ("market_trades", true) => {
                    let (trades, last) = self.market.recent_trades(pair);
                    self.trades.insert(pair, last);
                    let event = coinbase::trades(&PAIRS[pair], "snapshot", &trades);
                    begun.push((VenueChannel::Trade, "market_trades", event));
                }
                ("level2", false) => drop(self.books.remove(&pair)),
                ("market_trades", false) => drop(self.trades.remove(&pair)),
                _ => {}
            }
        }
        self.instruments |= request.channel == "heartbeats" && subscribe;
        let names = |pairs: Vec<&usize>| -> Vec<String> {
            pairs.into_iter().map(|pair| PAIRS[*pair].dashed()).collect()
        };
        let all = json!({ "level2": names(self.books.keys().collect()),
            "market_trades": names(self.trades.keys().collect()) });
        let answer = self.numbered("subscriptions", json!({ "subscriptions": all }));
        self.answer(answer).await?;
        for (channel, name, event) in begun {
            let text = self.numbered(name, event);
            self.data(channel, 0, text, None).await?;
        }
        Ok(())
    }

    async fn okx_request(&mut self, text: &str) -> Result<(), End> {
        if text == "ping" {
            return self.answer(Utf8Bytes::from_static("pong")).await;
        }
        let Ok(request) = serde_json::from_str::<okx::Request>(text) else {
            return self.answer(okx::refusal(None, "60012", "Invalid request").into()).await;
        };
        let id = request.id.as_deref();
        for argument in &request.args {
            let Some(pair) = self.market.own(by_dashed(&argument.product)) else {
                let refusal = okx::refusal(id, "60018", "Wrong URL or channel or instId");
                self.answer(refusal.into()).await?;
                continue;
            };
            self.answer(okx::answer(&request.op, id, argument).into()).await?;
            match (argument.channel.as_str(), request.op.as_str()) {
                ("books", "subscribe") => {
                    let (window, step, watch) = self.market.watch_book(pair, ALL_LEVELS);
                    self.books.insert(pair, (ALL_LEVELS, step, watch));
                    let now_us = self.market.now_us();
                    let text = okx::book(&PAIRS[pair], &window, None, step, now_us);
                    self.data(VenueChannel::Book, 0, text.into(), None).await?;
                }
                ("trades-all", "subscribe") => {
                    self.trades.insert(pair, self.market.last_published_id(pair));
                }
                ("books", _) => drop(self.books.remove(&pair)),
                _ => drop(self.trades.remove(&pair)),
            }
        }
        Ok(())
    }

    /// A frame of Coinbase's; one that a fault takes has its number too.
    fn numbered(&mut self, channel: &str, event: serde_json::Value) -> Utf8Bytes {
        let number = match &mut self.dialect {
            Dialect::Coinbase { next } => std::mem::replace(next, *next + 1),
            Dialect::Kraken | Dialect::Binance | Dialect::Okx => 0,
        };
        coinbase::frame(channel, number, self.market.now_us(), event).into()
    }

    async fn answer(&mut self, text: Utf8Bytes) -> Result<(), End> {
        Counters::add(&self.shared.counters.answer, 1);
        self.send(text).await
    }

    async fn tick(&mut self) -> Result<(), End> {
        let subscribed = self.instruments || !self.books.is_empty() || !self.trades.is_empty();
        if !subscribed {
            self.heartbeat_at = Instant::now() + HEARTBEAT_EVERY;
            return if Instant::now() > self.idle_at { Err(End::Shutdown) } else { Ok(()) };
        }
        if self.stalled() {
            self.heartbeat_at = Instant::now() + HEARTBEAT_EVERY;
            return Ok(());
        }
        let heartbeat = match self.dialect {
            Dialect::Kraken => Utf8Bytes::from_static(frames::HEARTBEAT),
            Dialect::Binance | Dialect::Okx => {
                self.heartbeat_at = Instant::now() + HEARTBEAT_EVERY;
                return Ok(()); // They have none.
            }
            Dialect::Coinbase { .. } => {
                self.numbered("heartbeats", json!({ "heartbeat_counter": 1 }))
            }
        };
        Counters::add(&self.shared.counters.heartbeat, 1);
        self.send(heartbeat).await
    }

    async fn send(&mut self, text: Utf8Bytes) -> Result<(), End> {
        self.heartbeat_at = Instant::now() + HEARTBEAT_EVERY;
        let sending = self.socket.send(Message::Text(text));
        match tokio::time::timeout(SEND_MAX, sending).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(End::Gone),
            Err(_) => {
                self.shared.counters.slow_readers.fetch_add(1, Ordering::Relaxed);
                Err(End::Gone)
            }
        }
    }

    async fn flush(&mut self) -> Result<(), End> {
        match tokio::time::timeout(SEND_MAX, self.socket.flush()).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(End::Gone),
        }
    }

    fn stalled(&self) -> bool {
        self.shared.clock.boot() < self.stalled_until
    }
}
