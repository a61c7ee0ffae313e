//! Serves one WebSocket connection: receives requests, and sends acknowledgements and market data.
//!
//! The URL path selects the venue: its name, as in `/coinbase` or `/okx/…`, or `/stream` for Binance.US. Any other path
//! is Kraken. Each venue's module handles its requests. Frame faults are applied per connection, so one client can lose
//! frames that another receives.

mod delays;
mod frame_faults;

use super::limits::Limit;
use super::market::{
    MarketEvent, SimulatedBookFrame, SimulatedBookSnapshot, SimulatedMarket, TradeFrame,
};
use super::shared::{Counters, SimulatorClient, SimulatorState};
use super::{binance, coinbase, kraken, okx};
use crate::protocol::{Exchange, VenueChannel, VenueFault};
use axum::http::StatusCode;
use cryptorun_platform::clock::BootTime;
use delays::DelayedFrames;
use frame_faults::FrameFaults;
use futures_util::{SinkExt, StreamExt};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A connection without a subscription is closed after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The connection is closed if a send blocks for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const EVENTS_PER_WRITE_MAX: usize = 1_024;
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// The connection is closed if a fault has delayed more than this many of its requests.
const DELAYED_REQUESTS_MAX: usize = 1_000;

pub enum SessionCloseReason {
    /// Closed by the peer, an error or a fault. No more frames can be sent.
    Disconnected,
    Shutdown,
}

/// The result of a session's step. An error ends the session.
pub type SessionResult<T = ()> = Result<T, SessionCloseReason>;

pub struct BookSubscription {
    pub depth: usize,
    /// The number of the last order book update that was sent.
    step: u64,
    _token: Arc<()>,
}

pub struct SimulatorSession {
    pub shared: Arc<SimulatorState>,
    pub market: Arc<SimulatedMarket>,
    events: broadcast::Receiver<MarketEvent>,
    socket: WebSocketStream<TcpStream>,
    client: SimulatorClient,
    pub connection_id: u64,
    pub books: BTreeMap<usize, BookSubscription>,
    /// For each subscribed pair, the position in the trade schedule of the last trade that was sent.
    pub trades: BTreeMap<usize, u64>,
    /// Whether the client subscribed to Kraken's instruments or to Coinbase's heartbeats.
    pub has_status_subscription: bool,
    /// The sequence number of the next Coinbase frame.
    pub sequence: u64,
    heartbeat_at: Instant,
    idle_at: Instant,
    ends_at: Option<Instant>,
    stalled_until: BootTime,
    faults: FrameFaults,
    delayed_frames: DelayedFrames,
    /// Requests that a fault delays, each with the time at which it is handled.
    delayed_requests: VecDeque<(Instant, String)>,
    last_delay: Duration,
}

pub async fn serve(
    stream: TcpStream,
    connection_id: u64,
    shared: Arc<SimulatorState>,
    stop: CancellationToken,
) {
    let Some((socket, client)) = accept(stream, &shared).await else { return };
    let market = shared.market(client.exchange).clone();
    let session = SimulatorSession {
        events: market.subscribe(),
        stalled_until: shared.stalled_until(&client),
        market,
        heartbeat_at: Instant::now() + HEARTBEAT_INTERVAL,
        idle_at: Instant::now() + IDLE_TIMEOUT,
        ends_at: None,
        shared,
        socket,
        client,
        connection_id,
        books: BTreeMap::new(),
        trades: BTreeMap::new(),
        has_status_subscription: false,
        sequence: 0,
        faults: FrameFaults::default(),
        delayed_frames: DelayedFrames::default(),
        delayed_requests: VecDeque::new(),
        last_delay: Duration::ZERO,
    };
    session.run(stop).await;
}

/// Performs the WebSocket handshake, unless the venue is down or the client connects too often.
async fn accept(
    stream: TcpStream,
    shared: &SimulatorState,
) -> Option<(WebSocketStream<TcpStream>, SimulatorClient)> {
    let _ = stream.set_nodelay(true);
    let config = WebSocketConfig::default()
        .max_message_size(Some(REQUEST_BYTES_MAX))
        .max_frame_size(Some(REQUEST_BYTES_MAX));
    let mut client = None;
    #[allow(clippy::result_large_err)] // tungstenite requires this signature.
    let admit = |request: &Request, response: Response| -> Result<Response, ErrorResponse> {
        let Some(status) = refusal(shared, client.insert(client_of(request))) else {
            return Ok(response);
        };
        let mut refused = ErrorResponse::new(None);
        *refused.status_mut() = status;
        Err(refused)
    };
    let handshake = tokio_tungstenite::accept_hdr_async_with_config(stream, admit, Some(config));
    let socket = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.ok()?;
    socket.inspect_err(|error| tracing::debug!(%error, "handshake failed")).ok().zip(client)
}

fn client_of(request: &Request) -> SimulatorClient {
    let mut query = request.uri().query().unwrap_or_default().split('&');
    let exchange = match request.uri().path() {
        "/stream" | "/binance" => Exchange::Binance,
        "/binance.com" => Exchange::BinanceCom,
        "/coinbase" => Exchange::Coinbase,
        "/okx/public" | "/okx/business" => Exchange::Okx,
        _ => Exchange::Kraken,
    };
    SimulatorClient {
        name: query.find_map(|part| part.strip_prefix("client=")).map(str::to_owned),
        exchange,
    }
}

fn refusal(shared: &SimulatorState, client: &SimulatorClient) -> Option<StatusCode> {
    if let Some(status) = shared.block_status(client, false) {
        return Some(status);
    }
    if client.exchange != Exchange::Kraken && shared.market(client.exchange).is_in_maintenance() {
        return Some(StatusCode::SERVICE_UNAVAILABLE);
    }
    let limit = match client.exchange {
        Exchange::Kraken => kraken::CONNECTION_LIMIT,
        Exchange::Binance | Exchange::BinanceCom => binance::CONNECTION_LIMIT,
        Exchange::Coinbase => coinbase::CONNECTION_LIMIT,
        Exchange::Okx => okx::CONNECTION_LIMIT,
    };
    let spent = shared.limits.spend(limit, client.name.as_ref()?, 1);
    spent.is_err().then_some(StatusCode::TOO_MANY_REQUESTS)
}

async fn sleep_until_or_forever(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

impl SimulatorSession {
    async fn run(mut self, stop: CancellationToken) {
        if self.client.exchange == Exchange::Kraken {
            let banner = kraken::frames::status(self.connection_id, self.shared.kraken_status());
            if self.send_response(banner).await.and(self.flush().await).is_err() {
                return;
            }
        }
        self.delayed_frames.faults = self.shared.frame_delays(self.client.exchange);
        let end = loop {
            let delayed_until = self.delayed_requests.front().map(|(due, _)| *due);
            let step = tokio::select! {
                biased;
                () = stop.cancelled() => Err(SessionCloseReason::Shutdown),
                message = self.socket.next() => self.receive(message).await,
                () = sleep_until_or_forever(delayed_until) => match self.delayed_requests.pop_front() {
                    Some((_, text)) => self.handle_request(&text).await,
                    None => Ok(()),
                },
                () = sleep_until_or_forever(self.delayed_frames.next_due()) => self.publish_delayed().await,
                event = self.events.recv() => match self.publish(event).await {
                    Ok(()) => self.publish_pending(EVENTS_PER_WRITE_MAX).await,
                    failed => failed,
                },
                () = sleep_until_or_forever(self.ends_at) => Err(SessionCloseReason::Shutdown),
                () = tokio::time::sleep_until(self.heartbeat_at) => self.tick().await,
            };
            if let Err(end) = step.and(self.flush().await) {
                break end;
            }
        };
        if matches!(end, SessionCloseReason::Shutdown) {
            let _ = tokio::time::timeout(Duration::from_millis(200), self.socket.close(None)).await;
        }
    }

    async fn receive(&mut self, message: Option<Result<Message, Error>>) -> SessionResult {
        self.idle_at = Instant::now() + IDLE_TIMEOUT;
        match message {
            Some(Ok(Message::Text(text))) => self.request_or_delay(&text).await,
            Some(Ok(Message::Binary(_))) => self.kraken_request("").await,
            Some(Ok(Message::Close(_))) | Some(Err(_)) | None => {
                Err(SessionCloseReason::Disconnected)
            }
            Some(Ok(_)) => Ok(()), // For a ping, tungstenite has already queued the pong.
        }
    }

    /// Handles a request now, unless it is a subscription that a fault delays.
    async fn request_or_delay(&mut self, text: &str) -> SessionResult {
        let delay = self.shared.ack_delay(self.client.exchange);
        let is_delayed = delay.is_some() || !self.delayed_requests.is_empty();
        if !is_delayed || !text.to_lowercase().contains("subscribe\"") {
            return self.handle_request(text).await;
        }
        // Preserve the order and spacing of requests, so that the delay does not make them exceed a rate limit.
        let delay = delay.unwrap_or(self.last_delay);
        self.last_delay = delay;
        self.delayed_requests.push_back((Instant::now() + delay, text.to_owned()));
        let has_room = self.delayed_requests.len() <= DELAYED_REQUESTS_MAX;
        if has_room { Ok(()) } else { Err(SessionCloseReason::Disconnected) }
    }

    async fn handle_request(&mut self, text: &str) -> SessionResult {
        match self.client.exchange {
            Exchange::Kraken => self.kraken_request(text).await,
            Exchange::Binance | Exchange::BinanceCom => self.binance_request(text).await,
            Exchange::Coinbase => self.coinbase_request(text).await,
            Exchange::Okx => self.okx_request(text).await,
        }
    }

    /// Counts a message against a per-connection rate limit. Fails if the limit is exceeded.
    pub fn count_for_connection(&self, limit: Limit) -> SessionResult {
        self.charge_rate_limit(
            limit,
            self.client.name.as_ref().map(|_| self.connection_id.to_string()),
        )
    }

    /// Counts a message against a limit for all connections of this client.
    pub fn count_for_client(&self, limit: Limit) -> SessionResult {
        self.charge_rate_limit(limit, self.client.name.clone())
    }

    fn charge_rate_limit(&self, limit: Limit, key: Option<String>) -> SessionResult {
        key.map_or(Ok(()), |key| {
            self.shared.limits.spend(limit, &key, 1).map_err(|_| SessionCloseReason::Disconnected)
        })
    }

    /// Sends all pending market events to the client. Returns the market time up to which events have been sent, which
    /// is safe to use as a response's timestamp.
    pub async fn catch_up(&mut self) -> SessionResult<u64> {
        let at_us = self.market.advance();
        self.publish_pending(usize::MAX).await.map(|()| at_us)
    }

    async fn publish_pending(&mut self, events_max: usize) -> SessionResult {
        for _ in 0..events_max {
            match self.events.try_recv() {
                Ok(event) => self.publish(Ok(event)).await?,
                Err(TryRecvError::Lagged(frames)) => {
                    self.publish(Err(RecvError::Lagged(frames))).await?
                }
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        Ok(())
    }

    /// Subscribes to a book, and returns the snapshot to which the following updates apply.
    pub fn watch_book(&mut self, index: usize, depth: usize) -> SimulatedBookSnapshot {
        let (snapshot, _token) = self.market.watch_book(index, depth);
        self.books.insert(index, BookSubscription { depth, step: snapshot.step, _token });
        snapshot
    }

    async fn publish(&mut self, event: Result<MarketEvent, RecvError>) -> SessionResult {
        let (now, seed) = (self.shared.clock.boot(), self.connection_id);
        match event.map(|it| self.delayed_frames.pass(it, now, seed)).transpose() {
            Some(event) => self.publish_now(event).await,
            None => Ok(()),
        }
    }

    async fn publish_delayed(&mut self) -> SessionResult {
        while let Some(event) = self.delayed_frames.pop_due() {
            self.publish_now(Ok(event)).await?;
        }
        Ok(())
    }

    async fn publish_now(&mut self, event: Result<MarketEvent, RecvError>) -> SessionResult {
        let is_kraken = self.client.exchange == Exchange::Kraken;
        match event {
            Ok(MarketEvent::Book(frame)) => self.publish_book(&frame).await,
            Ok(MarketEvent::Trades(frame)) => self.publish_trades(&frame).await,
            Ok(MarketEvent::Listing(pair, listing_status))
                if is_kraken && self.has_status_subscription =>
            {
                let update = kraken::frames::instruments("update", &[(pair, listing_status)]);
                self.send_response(update).await
            }
            Ok(MarketEvent::Listing(..)) => Ok(()),
            Ok(MarketEvent::Maintenance(begun)) if is_kraken => {
                let system = if begun { "maintenance" } else { "online" };
                self.send_response(kraken::frames::status(self.connection_id, system)).await
            }
            Ok(MarketEvent::Fault(fault))
                if is_kraken && matches!(*fault, VenueFault::LimitOnly { .. }) =>
            {
                self.send_response(kraken::frames::status(self.connection_id, "limit_only")).await
            }
            Ok(MarketEvent::Maintenance(_)) => Err(SessionCloseReason::Shutdown),
            Ok(MarketEvent::Fault(fault)) => self.apply_fault(&fault).await,
            Err(RecvError::Lagged(frames)) => {
                tracing::warn!(frames, client = self.client.name.as_deref(), "slow reader closed");
                Counters::add(&self.shared.counters.slow_readers, 1);
                Err(SessionCloseReason::Disconnected)
            }
            Err(RecvError::Closed) => Err(SessionCloseReason::Shutdown),
        }
    }

    async fn publish_book(&mut self, frame: &SimulatedBookFrame) -> SessionResult {
        let SimulatedBookFrame { pair, changes, step, at_us, .. } = frame;
        let before = match self.books.get_mut(&frame.pair_index) {
            Some(book) if book.depth == frame.depth && *step > book.step => {
                std::mem::replace(&mut book.step, *step)
            }
            _ => return Ok(()),
        };
        // While a bad book fault is active, the frame must fail the venue's own integrity check: Kraken's checksum,
        // Binance's and OKX's sequence ids, or, for Coinbase, the rule that bids are below asks.
        let is_bad = self.market.has_bad_book(frame.pair_index);
        let claimed_before = before + u64::from(is_bad);
        let text = match self.client.exchange {
            Exchange::Kraken => {
                let is_corrupt =
                    !self.stalled() && self.faults.should_corrupt(&self.shared.counters);
                let checksum = frame.checksum ^ u32::from(is_bad || is_corrupt);
                kraken::frames::book(pair, "update", changes, checksum, *at_us)
            }
            Exchange::Binance | Exchange::BinanceCom => binance::book_frame(
                pair,
                changes,
                claimed_before,
                *step + u64::from(is_bad),
                *at_us,
            ),
            Exchange::Okx => okx::book_frame(pair, changes, Some(claimed_before), *step, *at_us),
            Exchange::Coinbase => {
                let mut changes = changes.clone();
                changes.bids.extend(is_bad.then_some((2 * pair.central_price, 1)));
                let event = coinbase::book_event(pair, "update", &changes, *at_us);
                self.sequenced_frame("l2_data", event, *at_us)
            }
        };
        self.send_market_data(VenueChannel::Book, 0, text).await
    }

    async fn publish_trades(&mut self, frame: &TradeFrame) -> SessionResult {
        let (Some(last), Some(newest)) =
            (self.trades.get_mut(&frame.pair_index), frame.trades.last())
        else {
            return Ok(());
        };
        if newest.number <= *last {
            return Ok(());
        }
        *last = newest.number;
        let (pair, trades) = (&self.market.pair(frame.pair_index), &frame.trades);
        let text = match self.client.exchange {
            Exchange::Kraken => kraken::frames::trades(pair, "update", trades),
            Exchange::Binance | Exchange::BinanceCom => {
                for trade in trades {
                    self.send_market_data(
                        VenueChannel::Trade,
                        1,
                        binance::trade_frame(pair, trade),
                    )
                    .await?;
                }
                return Ok(());
            }
            Exchange::Okx => okx::trades_frame(pair, trades),
            Exchange::Coinbase => {
                let event = coinbase::trades_event(pair, "update", trades);
                self.sequenced_frame("market_trades", event, newest.at_us)
            }
        };
        self.send_market_data(VenueChannel::Trade, trades.len() as u64, text).await
    }

    async fn apply_fault(&mut self, fault: &VenueFault) -> SessionResult {
        if !self.client.matches_filter(fault.client()) {
            return Ok(());
        }
        match fault {
            VenueFault::Stall { .. } => {
                self.stalled_until = self.shared.stalled_until(&self.client);
            }
            VenueFault::Delay { .. } => {
                self.delayed_frames.faults = self.shared.frame_delays(self.client.exchange);
            }
            VenueFault::Disconnect { .. } => {
                Counters::add(&self.shared.counters.disconnected, 1);
                return Err(SessionCloseReason::Disconnected);
            }
            VenueFault::Block { .. } if self.shared.block_status(&self.client, false).is_some() => {
                return Err(SessionCloseReason::Disconnected);
            }
            VenueFault::Retire { ms, .. } => {
                self.ends_at = Some(Instant::now() + Duration::from_millis(*ms));
                if self.client.exchange == Exchange::Okx {
                    self.send_response(okx::closing_notice()).await?;
                }
            }
            other => self.faults.add(other),
        }
        Ok(())
    }

    /// Sends a market data frame that contains `trades` trades, subject to the active faults.
    pub async fn send_market_data(
        &mut self,
        channel: VenueChannel,
        trades: u64,
        text: String,
    ) -> SessionResult {
        if self.stalled() {
            Counters::add(&self.shared.counters.frames_stalled, 1);
            return Ok(());
        }
        for text in self.faults.apply(channel, trades, text, &self.shared.counters) {
            self.send(text).await?;
        }
        Ok(())
    }

    pub async fn send_response(&mut self, text: String) -> SessionResult {
        Counters::add(&self.shared.counters.response, 1);
        self.send(text).await
    }

    async fn tick(&mut self) -> SessionResult {
        self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        if !self.has_status_subscription && self.books.is_empty() && self.trades.is_empty() {
            let is_idle = Instant::now() > self.idle_at;
            return if is_idle { Err(SessionCloseReason::Shutdown) } else { Ok(()) };
        }
        let heartbeat = match self.client.exchange {
            _ if self.stalled() => return Ok(()),
            Exchange::Binance | Exchange::BinanceCom | Exchange::Okx => return Ok(()), // These venues send no heartbeats.
            Exchange::Kraken => kraken::frames::HEARTBEAT.to_owned(),
            Exchange::Coinbase => {
                let at_us = self.catch_up().await?;
                self.sequenced_frame("heartbeats", json!({ "heartbeat_counter": 1 }), at_us)
            }
        };
        Counters::add(&self.shared.counters.heartbeat, 1);
        self.send(heartbeat).await
    }

    /// Queues a frame. The session's loop writes it.
    async fn send(&mut self, text: String) -> SessionResult {
        self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        match tokio::time::timeout(SEND_TIMEOUT, self.socket.feed(Message::text(text))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(SessionCloseReason::Disconnected),
            Err(_) => {
                Counters::add(&self.shared.counters.slow_readers, 1);
                Err(SessionCloseReason::Disconnected)
            }
        }
    }

    async fn flush(&mut self) -> SessionResult {
        match tokio::time::timeout(SEND_TIMEOUT, self.socket.flush()).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(SessionCloseReason::Disconnected),
        }
    }

    fn stalled(&self) -> bool {
        self.shared.clock.boot() < self.stalled_until
    }
}
