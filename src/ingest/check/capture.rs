//! Records an exchange with a venue: its lists, the streams of some pairs, their candles, and a burst of requests.

use crate::candles::{self, CandleOffer, CandleRequest};
use crate::model::{Instrument, Source, Symbol};
use crate::recording::{Entry, Event, Purpose, RecordedResponse, Recording};
use crate::rest::{Priority, RestClient, RestRequest, RestResponse};
use crate::settings::VenueSettings;
use crate::socket::{CloseReason, Connector, Socket, SocketEvent, VenueAddress};
use crate::tickers;
use crate::venue::{Channel, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::{Dial, UrlError};
use cryptorun_platform::tls::error_chain;
use cryptorun_platform::web::Web;
use cryptorun_platform::{boxed, lock};
use futures_util::future::join_all;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;

/// The number of requests that test the rate limit, and the most time that they may take.
pub(super) const PACE_REQUESTS: usize = 60;
const PACE_TIMEOUT: Duration = Duration::from_secs(12);
/// The pairs are sampled from this many of the most traded, which is what `start` follows.
const RANKED_PAIRS: usize = 200;
/// The number of further pairs whose trades are streamed, to test the tickers.
const BUSY_PAIRS: usize = 20;
/// The number of times that the tickers and the busiest pair's list are read while the streams run.
const ROUNDS: u32 = 5;
pub(super) const BOOK_LEVELS: usize = 1_000;
/// The time for a subscription to begin, and for the last trades to arrive.
const STREAM_MARGIN: Duration = Duration::from_secs(2);
const PING_EVERY: Duration = Duration::from_secs(5);
/// The longest pause after a rate limit that is waited out.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The time after the planned end at which the requests are given up.
const OVERTIME_MAX: Duration = Duration::from_secs(60);
const RECORDED_HEADERS: [&str; 6] =
    ["date", "age", "cache-control", "content-encoding", "content-type", "retry-after"];
/// A replaying lab states the recording host's time in this header.
const RECORDED_AT_HEADER: &str = "x-recorded-at-ms";

pub struct CaptureOptions {
    /// The pairs to compare. If empty, they are two busy ones, an ordinary one, a quiet one and a very cheap one.
    pub symbols: Vec<Symbol>,
    /// How long the streams are read.
    pub duration: Duration,
}

pub struct Capture {
    settings: VenueSettings,
    connector: Connector,
    /// Each connection's path below the WebSocket address, and its whole address.
    streams: Vec<(&'static str, VenueAddress)>,
    entries: Mutex<Vec<Entry>>,
}

impl Capture {
    pub fn new(
        clock: Arc<dyn Clock>,
        dial: Arc<dyn Dial>,
        web: Arc<dyn Web>,
        settings: &VenueSettings,
    ) -> Result<Self, UrlError> {
        let kinds = settings.venue.spec().connections.iter().zip(settings.connection_kinds());
        let streams = kinds.map(|(kind, (url, _))| Ok((kind.path, VenueAddress::of(&url)?)));
        Ok(Self {
            settings: settings.clone(),
            streams: streams.collect::<Result<_, UrlError>>()?,
            connector: Connector::new(clock, dial, web, settings)?,
            entries: Mutex::default(),
        })
    }

    /// Opens and closes each of the venue's streams, and returns why one cannot be opened.
    #[boxed]
    pub async fn try_streams(&self) -> Result<(), String> {
        for (_, address) in &self.streams {
            let socket = Socket::connect(&self.connector, address).await;
            socket.map_err(|error| error_chain(&error))?.close().await;
        }
        Ok(())
    }

    /// Records the exchange. Whatever fails is part of the recording. The error is a named pair that the venue does not
    /// trade.
    #[boxed]
    pub async fn run(&self, options: &CaptureOptions) -> Result<(), Symbol> {
        let ranked = self.rank_pairs().await;
        let sampled = sample(&ranked, &options.symbols);
        if ranked.is_empty() {
            return Ok(());
        }
        if let Some(unlisted) =
            options.symbols.iter().find(|it| sampled.iter().all(|own| own.symbol != **it))
        {
            return Err(unlisted.clone());
        }
        let others = ranked.iter().take(BUSY_PAIRS).filter(|it| !sampled.contains(it));
        let streamed: Vec<&Instrument> = sampled.iter().copied().chain(others).collect();
        let streams =
            join_all((0..self.streams.len()).map(|it| self.stream(it, &streamed, &sampled)));
        let compare =
            timeout(options.duration + OVERTIME_MAX, self.compare(&sampled, options.duration));
        tokio::select! {
            _ = compare => {}
            // Without a stream, REST is still worth measuring.
            _ = async { streams.await; std::future::pending::<()>().await } => {}
        }
        self.wait_out_pause().await;
        let adapter = self.settings.adapter();
        let requests = ranked.iter().take(RANKED_PAIRS).cycle().take(PACE_REQUESTS).map(|it| {
            self.get(Purpose::Pace, Some(&it.symbol), adapter.latest_trades_path(&it.symbol))
        });
        _ = timeout(PACE_TIMEOUT, join_all(requests.collect::<Vec<_>>())).await;
        Ok(())
    }

    /// Returns everything that has been recorded so far.
    pub fn recording(&self) -> Recording {
        Recording { venue: self.settings.venue, entries: lock(&self.entries).clone() }
    }

    /// Returns the trading pairs: those quoted in dollars first, and each kind by turnover.
    async fn rank_pairs(&self) -> Vec<Instrument> {
        let (adapter, spec) = (self.settings.adapter(), self.settings.venue.spec());
        let Some(list) = self.get(Purpose::Pairs, None, adapter.pairs_path().to_owned()).await
        else {
            return Vec::new();
        };
        let mut pairs = adapter.decode_pairs(&list.body).unwrap_or_default();
        pairs.retain(|it| it.status.has_data());
        let statuses = pairs.iter().map(|it| (it.symbol.clone(), it.status)).collect();
        let names = (spec.ticker_api.names)(&statuses, &list.body);
        let response = self.get(Purpose::Tickers, None, spec.ticker_api.path.to_owned()).await;
        let turnovers = response.and_then(|it| tickers::decode(&spec.ticker_api, &it, &names).ok());
        let turnovers = turnovers.unwrap_or_default();
        let quote = spec.dollar_quote(pairs.iter().map(|it| &it.symbol));
        let rank = |it: &Instrument| {
            let turnover = turnovers.get(&it.symbol).copied().unwrap_or(0.0);
            std::cmp::Reverse((Some(it.symbol.quote()) == quote, turnover as u64))
        };
        pairs.sort_by_cached_key(rank);
        pairs
    }

    /// Sends the requests whose responses are compared with the streams.
    async fn compare(&self, sampled: &[&Instrument], duration: Duration) {
        let (adapter, venue, begun) =
            (self.settings.adapter(), self.settings.venue, Instant::now());
        let latest_trades =
            |symbol| self.get(Purpose::Trades, Some(symbol), adapter.latest_trades_path(symbol));
        sleep(STREAM_MARGIN).await;
        for Instrument { symbol, .. } in sampled {
            if let Some(path) = adapter.book_path(symbol, BOOK_LEVELS) {
                self.get(Purpose::Book, Some(symbol), path).await;
            }
            latest_trades(symbol).await;
        }
        for round in 1..=ROUNDS {
            sleep_until(begun + duration * round / ROUNDS).await;
            let tickers = &venue.spec().ticker_api;
            if tickers.counts.is_some() {
                self.get(Purpose::Tickers, None, tickers.path.to_owned()).await;
            }
            latest_trades(&sampled[0].symbol).await;
        }
        let candles_of = async |Instrument { symbol, .. }: &Instrument| {
            let path = adapter.latest_trades_path(symbol);
            let response = self.get(Purpose::Trades, Some(symbol), path).await;
            let now = response.map_or(self.connector.clock.wall(), |it| it.at);
            for (purpose, minutes) in [(Purpose::MinuteCandles, 1), (Purpose::HourCandles, 60)] {
                let request = newest_page(CandleOffer::of(venue), minutes, now);
                let path = candles::path(&Source { venue, symbol: symbol.clone() }, &request);
                self.get(purpose, Some(symbol), path).await;
            }
        };
        join_all(sampled.iter().map(|it| candles_of(it)).collect::<Vec<_>>()).await;
        sleep(STREAM_MARGIN).await;
    }

    /// Subscribes to the trades of `streamed` and the books of `sampled`, and records the frames.
    async fn stream(&self, index: usize, streamed: &[&Instrument], sampled: &[&Instrument]) {
        let mut adapter = (self.settings.venue.spec().connections[index].new_adapter)();
        streamed.iter().for_each(|it| adapter.set_instrument((*it).clone()));
        adapter.set_book_depth(BOOK_LEVELS);
        let mut messages = adapter.opening_messages();
        for channel in adapter.capabilities().channels {
            let pairs = if *channel == Channel::Book { sampled } else { streamed };
            let symbols: Vec<Symbol> = pairs.iter().map(|it| it.symbol.clone()).collect();
            messages.extend(adapter.subscribe(*channel, &symbols));
        }
        let (path, address) = &self.streams[index];
        let Err(end) = self.read_stream((path, address), &mut *adapter, messages).await;
        let status =
            if let CloseReason::Refused { status, .. } = end { Some(status) } else { None };
        self.record(Event::Closed { stream: (*path).to_owned(), error: error_chain(&end), status });
    }

    async fn read_stream(
        &self,
        (path, address): (&str, &VenueAddress),
        adapter: &mut dyn VenueAdapter,
        mut messages: Vec<String>,
    ) -> Result<Infallible, CloseReason> {
        let (mut socket, stream) =
            (Socket::connect(&self.connector, address).await?, || path.to_owned());
        self.record(Event::Connected { stream: stream() });
        let mut ping_at = Instant::now() + PING_EVERY;
        loop {
            for text in messages.drain(..) {
                self.record(Event::Sent { stream: stream(), text: text.clone() });
                socket.send(text).await?;
            }
            match socket.next().await? {
                SocketEvent::Message(frame @ (Message::Text(_) | Message::Binary(_))) => {
                    let text = String::from_utf8_lossy(&frame.into_data()).into_owned();
                    self.record(Event::Received { stream: stream(), text });
                }
                SocketEvent::Tick if Instant::now() >= ping_at => {
                    ping_at += PING_EVERY;
                    messages.extend(adapter.ping());
                }
                _ => {}
            }
        }
    }

    /// Sends a request and records its outcome. Returns the response if it is a success.
    async fn get(
        &self,
        purpose: Purpose,
        symbol: Option<&Symbol>,
        path: String,
    ) -> Option<RestResponse> {
        if purpose != Purpose::Pace {
            self.wait_out_pause().await;
        }
        let rest = &self.connector.rest;
        let (entry, response) = record_request(rest, purpose, symbol, &rest.request(&path)).await;
        lock(&self.entries).push(entry);
        response
    }

    async fn wait_out_pause(&self) {
        let pause = self.connector.rest.paused_until() - self.connector.clock.boot();
        if pause <= PAUSE_MAX {
            sleep(pause).await;
        }
    }

    fn record(&self, event: Event) {
        lock(&self.entries).push(Entry { at_ms: self.connector.clock.wall().0, event });
    }
}

/// Sends a request, and returns the entry for its outcome, and the response if it is a success.
pub(super) async fn record_request(
    rest: &RestClient,
    purpose: Purpose,
    symbol: Option<&Symbol>,
    request: &RestRequest,
) -> (Entry, Option<RestResponse>) {
    let (path, pair) = (request.path.clone(), symbol.map_or("", Symbol::as_str));
    let (response, _, sent_at) = match rest.exchange(Priority::Listing, pair, request).await {
        Ok(exchanged) => exchanged,
        Err(error) => {
            let event = Event::Failed { purpose, path, error: error.to_string() };
            return (Entry { at_ms: rest.wall_time().0, event }, None);
        }
    };
    let header = |name: &str| response.headers.get(name)?.to_str().ok();
    let headers = RECORDED_HEADERS.into_iter().filter_map(|name| Some((name, header(name)?)));
    let event = Event::Response(RecordedResponse {
        purpose,
        symbol: symbol.cloned(),
        path,
        status: response.status.as_u16(),
        headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        sent_bytes: response.sent_bytes,
        body: String::from_utf8_lossy(&response.body).into_owned(),
    });
    let at_ms = header(RECORDED_AT_HEADER).and_then(|it| it.parse().ok());
    let entry = Entry { at_ms: at_ms.unwrap_or(rest.wall_time().0), event };
    let at = response.current_at().unwrap_or(sent_at);
    (entry, response.status.is_success().then_some(RestResponse { body: response.body, at }))
}

/// Returns the request for the page of candles that ends with the unfinished one.
pub(super) fn newest_page(offer: CandleOffer, minutes: u64, now: WallTime) -> CandleRequest {
    let interval_us = minutes * Micros::MINUTE;
    let end_us = (now.micros() / interval_us + 1) * interval_us;
    CandleRequest {
        minutes,
        times_us: end_us.saturating_sub(offer.page_size * interval_us)..end_us,
    }
}

/// Returns the pairs to compare, the busiest first.
fn sample<'a>(ranked: &'a [Instrument], named: &[Symbol]) -> Vec<&'a Instrument> {
    if !named.is_empty() {
        return ranked.iter().filter(|it| named.contains(&it.symbol)).collect();
    }
    let quote = ranked.first().map(|it| it.symbol.quote());
    let followed = ranked.iter().take(RANKED_PAIRS).filter(|it| Some(it.symbol.quote()) == quote);
    let (count, cheapest) =
        (followed.clone().count(), followed.clone().max_by_key(|it| it.price_scale));
    let places = [0, 1, count / 4, count.saturating_sub(1)];
    let chosen =
        followed.enumerate().filter(|(place, it)| places.contains(place) || Some(*it) == cheapest);
    chosen.map(|(_, it)| it).collect()
}
