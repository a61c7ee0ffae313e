//! The intake: the state machine of one venue connection. It takes frames and the time, and returns actions.
//!
//! It has no socket and no clock; `session.rs` supplies both. This file routes frames and REST responses to the pairs'
//! streams. Submodules track the venue's list of pairs, send subscriptions, and check the connection's liveness.
//!
//! ```text
//! Disconnected → AwaitingInstruments → Subscribing → Live
//!       ↑_________________|_________________|_________|   silence, lost frames, no acknowledgement
//! ```

mod bulk_proof;
mod listing;
mod liveness;
mod pairs;
mod requests;
mod witness;

pub use bulk_proof::{BULK_PROOF_PAIRS_MIN, TICKER_LAG_US};

use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::BootTime;

use super::decimal::DecimalError;
use super::delay::DelayEstimator;
use super::feed::{BookGap, ConnectionPhase, FeedEvent, FeedReport, UnreadableFrame};
use super::lag::LagAllowance;
use super::lateness::Lateness;
use super::model::{Source, Symbol, Trade};
use super::pace::MessageBudget;
use super::region_updates::RegionUpdate;
use super::rest::{Priority, RestResponse};
use super::sequence::ResumePoints;
use super::stream::{LIST_LAG_US, Stream, SubscriptionFailure};
use super::tickers::decode_counts;
use super::venue::{Capabilities, Channel, DecodeError, VenueAdapter, VenueEvent};
use bulk_proof::BulkProof;
use listing::Listing;
use liveness::Liveness;
use requests::Requests;
use witness::Witness;

/// The time within which the venue must acknowledge a subscription request.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long before the venue's maximum connection age a replacement is prepared.
const REPLACEMENT_LEAD_TIME: Duration = Duration::from_secs(3_600);
const REPLACE_RETRY_INTERVAL: Duration = Duration::from_secs(180);

/// How often the venue is pinged for its time, so that the watermark advances in a quiet market.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A venue timestamp that is more than this far ahead of the local clock does not advance the watermark. One of the two
/// clocks is wrong, and a wrong watermark would close candles permanently.
const VENUE_CLOCK_AHEAD_MAX_US: Micros = Micros::secs(10);

/// A list that is further behind the stream is a fault of its own pair, and does not delay the proof of the others.
const LIST_LAG_MAX_US: Micros = Micros::MINUTE;

/// The number of unreadable frames that are kept for a report, and the bytes of each.
const UNREADABLE_FRAMES_MAX: usize = 16;
const UNREADABLE_FRAME_BYTES_MAX: usize = 256 << 10;

/// The current time: monotonic for measuring durations, and wall clock for comparing with venue timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    pub boot: BootTime,
    pub wall: WallTime,
}

impl Now {
    /// Returns the venue timestamp `at_us`, or `None` if it is implausibly far ahead of the local clock.
    pub(crate) fn plausible_venue_time(self, at_us: Micros) -> Option<Micros> {
        (at_us <= self.wall.micros().saturating_add(VENUE_CLOCK_AHEAD_MAX_US)).then_some(at_us)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntakeAction {
    Send(String),
    Emit(FeedEvent),
    Fetch(Fetch),
    /// Drop the connection and reconnect.
    Reconnect(EndReason),
    /// Prepare a replacement connection, and switch to it before this one ends.
    PrepareReplacement,
}

impl IntakeAction {
    pub(crate) fn fetch(
        symbol: &Symbol,
        kind: FetchKind,
        path: String,
        priority: Priority,
    ) -> Self {
        Self::Fetch(Fetch { symbol: symbol.clone(), kind, path, priority })
    }
}

/// The actions that the [`Intake`] state machine asks its caller to execute, in order.
pub type Actions = Vec<IntakeAction>;

/// A REST request. At most one per symbol and kind is in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    pub symbol: Symbol,
    pub kind: FetchKind,
    pub path: String,
    pub priority: Priority,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchKind {
    LatestTrades,
    /// A page of trades that is searched for the first trade after the venue restarted its numbering.
    SeriesStart,
    Instrument,
    Book,
    /// The tickers of all pairs.
    Tickers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EndReason {
    #[error("no message for longer than the venue is ever silent")]
    Silence,
    #[error("frames of this connection were lost")]
    FramesLost,
    #[error("requests were not acknowledged in time")]
    NotAcknowledged,
    #[error("the pairs' precision could not be learnt")]
    NoInstruments,
    #[error("the stream answers requests but delivers no market data")]
    Stalled,
}

pub struct Intake {
    venue: Box<dyn VenueAdapter>,
    capabilities: Capabilities,
    streams: BTreeMap<Symbol, Stream>,
    depth: Option<usize>,
    /// Whether all books but one are only sampled.
    samples_books: bool,
    phase: ConnectionPhase,
    connected_at: BootTime,
    listing: Listing,
    requests: Requests,
    message_budget: MessageBudget,
    liveness: Liveness,
    bulk: BulkProof,
    list_lag: LagAllowance,
    witness: Witness,
    /// The latest venue time received on this connection.
    latest_venue_time_us: Micros,
    lateness: Lateness,
    /// How far the watermarks trail the venue's time, as of the last tick.
    wait_us: Micros,
    /// The time to which the watermarks were last advanced.
    watermark_us: Micros,
    next_ping: BootTime,
    /// When to start preparing a replacement connection.
    replace_at: Option<BootTime>,
    delay: DelayEstimator,
    report_counters: FeedReport,
    events: Vec<VenueEvent>,
}

impl Intake {
    /// Creates the state machine for one connection. `resume` gives the end of each symbol's stored trades, so that
    /// missed trades are detected.
    pub fn new(
        venue: Box<dyn VenueAdapter>,
        symbols: &[Symbol],
        depth: impl Into<Option<usize>>,
        resume: &ResumePoints,
    ) -> Self {
        let (capabilities, depth) = (venue.capabilities(), depth.into());
        let stream = |symbol: &Symbol| {
            let stream = Stream::of_venue(&capabilities, symbol.clone(), depth, resume.get(symbol));
            (symbol.clone(), stream)
        };
        Self {
            streams: symbols.iter().map(stream).collect(),
            venue,
            capabilities,
            depth,
            samples_books: false,
            phase: ConnectionPhase::Disconnected,
            connected_at: BootTime::default(),
            listing: Listing::default(),
            requests: Requests::default(),
            message_budget: MessageBudget::default(),
            liveness: Liveness::default(),
            bulk: BulkProof::default(),
            list_lag: LagAllowance::new(LIST_LAG_US),
            witness: Witness::default(),
            latest_venue_time_us: Micros::ZERO,
            lateness: Lateness::default(),
            wait_us: Micros::ZERO,
            watermark_us: Micros::ZERO,
            next_ping: BootTime::default(),
            replace_at: None,
            delay: DelayEstimator::default(),
            report_counters: FeedReport {
                venue: Some(capabilities.venue),
                ..FeedReport::default()
            },
            events: Vec::new(),
        }
    }

    /// Makes this connection share `message_budget` with the venue's other connections.
    pub fn with_message_budget(self, message_budget: MessageBudget) -> Self {
        Self { message_budget, ..self }
    }

    pub fn with_sampled_books(self, samples_books: bool) -> Self {
        Self { samples_books, ..self }
    }

    pub fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    #[cfg(test)]
    pub(crate) fn venue(&self) -> &dyn VenueAdapter {
        self.venue.as_ref()
    }

    pub fn connected(&mut self, now: Now, out: &mut Actions) {
        self.report_counters.connections += 1;
        (self.phase, self.connected_at, self.latest_venue_time_us) =
            (ConnectionPhase::AwaitingInstruments, now.boot, Micros::ZERO);
        self.listing.connected(now.boot, self.capabilities.streams_instruments);
        self.requests = Requests::default();
        self.liveness.connected(now.boot);
        self.bulk.is_requested = false;
        self.next_ping = now.boot + PING_EVERY;
        let max_age = self.capabilities.max_connection_age;
        self.replace_at = max_age.map(|age| now.boot + age.saturating_sub(REPLACEMENT_LEAD_TIME));
        self.streams.values_mut().for_each(|stream| stream.connected(now.boot));
        let messages = self.venue.opening_messages();
        self.message_budget.spend(now.boot, messages.len());
        out.extend(messages.into_iter().map(IntakeAction::Send));
    }

    /// Returns an intake for a replacement connection with the same pairs.
    pub fn for_replacement_connection(&self, now: Now) -> Self {
        let symbols: Vec<Symbol> = self.streams.keys().cloned().collect();
        let mut next =
            Self::new(self.venue.new_instance(), &symbols, self.depth, &ResumePoints::new())
                .with_message_budget(self.message_budget.clone());
        for stream in self.streams.values().filter(|stream| stream.is_traded()) {
            stream.instrument().into_iter().for_each(|it| next.update_instrument(now, it.clone()));
        }
        next
    }

    /// Returns whether this connection delivers every pair, except for pairs that are set aside because of a fault or
    /// because the venue does not trade them.
    pub fn is_fully_subscribed(&self) -> bool {
        self.phase == ConnectionPhase::Live
            && self.streams.values().all(Stream::is_fully_subscribed)
    }

    /// Takes over the state of the connection that this one replaces, then applies the trades that this connection
    /// received while both were open.
    pub fn take_over(
        &mut self,
        now: Now,
        before: Self,
        overlap_trades: Vec<Trade>,
        out: &mut Actions,
    ) {
        // Until now all books were streamed, so that each could be seen to work.
        self.samples_books = before.samples_books;
        for (symbol, stream) in before.streams {
            if let Some(own) = self.streams.get_mut(&symbol) {
                own.take_over(now.boot, stream);
            }
        }
        (self.delay, self.list_lag) = (before.delay, before.list_lag);
        (self.lateness, self.wait_us) = (before.lateness, before.wait_us);
        let is_requested = std::mem::replace(&mut self.bulk, before.bulk).is_requested;
        self.bulk.is_requested = is_requested;
        self.report_counters.add_counters(&before.report_counters);
        for trade in overlap_trades {
            if let Some(stream) = self.stream_of(&trade.source) {
                stream.on_overlap_trade(now.boot, trade, out);
            }
        }
    }

    pub fn disconnected(&mut self, now: Now, cause: String) {
        (self.phase, self.report_counters.last_error) =
            (ConnectionPhase::Disconnected, Some(cause));
        self.streams.values_mut().for_each(|stream| stream.disconnected(now.boot));
    }

    /// Records that a message of any kind arrived, including a heartbeat or ping, so the connection is alive.
    pub fn message_received(&mut self, now: Now) {
        self.liveness.last_message_at = now.boot;
    }

    pub fn on_frame(&mut self, now: Now, frame: &[u8], out: &mut Actions) {
        self.message_received(now);
        self.report_counters.frames += 1;
        let mut events = std::mem::take(&mut self.events);
        if let Err(error) = self.venue.decode(frame, &mut events) {
            self.keep_unreadable_frame(now, frame, &error);
            self.on_undecodable_frame(now, &error, out);
        }
        let is_data =
            |it: &VenueEvent| matches!(it, VenueEvent::Trades { .. } | VenueEvent::Book(_));
        let only_data = events.iter().all(is_data);
        for event in events.drain(..) {
            self.on_venue_event(now, event, out);
        }
        self.events = events; // Reuse the allocation for the next frame.
        // A minute does not wait for the next tick.
        if self.watermark_us > Micros::ZERO
            && self.next_watermark_us().minute() > self.watermark_us.minute()
        {
            self.advance_watermarks(now, out);
        }
        if !only_data {
            self.run_due_work(now, out);
        }
    }

    fn keep_unreadable_frame(&mut self, now: Now, frame: &[u8], error: &DecodeError) {
        let text = String::from_utf8_lossy(&frame[..frame.len().min(UNREADABLE_FRAME_BYTES_MAX)]);
        let instrument = error.symbol().and_then(|it| self.streams.get(it)?.instrument().cloned());
        let frames = &mut self.report_counters.unreadable_frames;
        frames.push(Arc::new(UnreadableFrame {
            at: now.wall,
            text: text.into_owned(),
            instrument,
        }));
        frames.drain(..frames.len().saturating_sub(UNREADABLE_FRAMES_MAX));
    }

    /// Handles an undecodable frame by invalidating the books that it may have updated. A lost trade needs no action,
    /// because the next trade id reveals the gap.
    fn on_undecodable_frame(&mut self, now: Now, error: &DecodeError, out: &mut Actions) {
        self.report_counters.undecodable_frames += 1;
        tracing::warn!(
            venue = self.capabilities.venue.as_str(),
            error = error as &dyn std::error::Error,
            "frame quarantined"
        );
        if let DecodeError::InvalidNumber { source: DecimalError::NeedsRounding { .. }, .. } = error
        {
            self.listing.refresh_soon(now.boot); // The number has more decimals than expected, so the tick size has probably changed.
        }
        if matches!(error.channel(), Some(Channel::Trade | Channel::Instrument)) {
            return;
        }
        for (symbol, stream) in &mut self.streams {
            if error.symbol().is_none_or(|named| named == symbol) && stream.has_valid_book() {
                stream.invalidate_book(now.boot, BookGap::Unreadable, out);
            }
        }
    }

    fn on_venue_event(&mut self, now: Now, event: VenueEvent, out: &mut Actions) {
        match event {
            VenueEvent::Status { halted } => self.set_maintenance(halted),
            VenueEvent::Heartbeat | VenueEvent::Ignored | VenueEvent::Unsubscribed { .. } => {}
            VenueEvent::Unknown => self.report_counters.unknown_messages += 1,
            VenueEvent::FramesLost => out.push(IntakeAction::Reconnect(EndReason::FramesLost)),
            VenueEvent::DisconnectNotice => self.replace_at = Some(now.boot),
            VenueEvent::Time { at_us } => {
                if self.can_trust_heartbeat_time(now) {
                    self.advance_venue_time(now, at_us);
                }
            }
            VenueEvent::Subscribed { channel, symbol } => {
                self.on_subscription_acknowledged(now, channel, symbol)
            }
            VenueEvent::Refused { channel, symbol, reason } => {
                self.on_subscription_refused(now, channel, symbol, reason);
            }
            VenueEvent::RequestRefused { channel, symbols, reason, is_rate_limit } => {
                let failure = match is_rate_limit {
                    true => SubscriptionFailure::RateLimit,
                    false => SubscriptionFailure::WholeRequestRefused,
                };
                self.on_whole_request_refused(now, channel, &symbols, failure, &reason);
            }
            VenueEvent::Instrument(instrument) => self.on_streamed_instrument(now, instrument),
            VenueEvent::ListingComplete => self.on_streamed_listing_complete(now),
            VenueEvent::Trades { trades, snapshot } => {
                self.record_market_data(now);
                if let Some((first, last)) = trades.first().zip(trades.last()).filter(|_| !snapshot)
                {
                    self.delay.record(now, last.at_us);
                    let late_us = self.latest_venue_time_us.saturating_sub(first.at_us);
                    self.lateness.record(now.boot, late_us);
                }
                for trade in trades {
                    self.advance_venue_time(now, trade.at_us);
                    if let Some(stream) = self.streams.get_mut(&trade.source.symbol) {
                        stream.on_trade_of_fills(
                            now.boot,
                            trade,
                            self.venue.fills_of_last_trade(),
                            out,
                        );
                        stream.review_gaps(now.boot, self.venue.as_ref(), out);
                    }
                }
            }
            VenueEvent::Book(message) => {
                self.record_market_data(now);
                self.advance_venue_time(now, message.at_us.unwrap_or(Micros::ZERO));
                if let Some(at_us) = message.at_us.filter(|_| !message.snapshot) {
                    self.delay.record(now, at_us);
                }
                if let Some(stream) = self.streams.get_mut(&message.symbol) {
                    stream.on_book_message(now.boot, &message, self.venue.as_ref(), out);
                }
            }
        }
    }

    fn advance_venue_time(&mut self, now: Now, at_us: Micros) {
        self.latest_venue_time_us =
            self.latest_venue_time_us.max(now.plausible_venue_time(at_us).unwrap_or(Micros::ZERO));
    }

    /// Returns the venue time before which this connection expects no further trade.
    fn next_watermark_us(&self) -> Micros {
        self.latest_venue_time_us.saturating_sub(self.wait_us)
    }

    fn advance_watermarks(&mut self, now: Now, out: &mut Actions) {
        self.watermark_us = self.next_watermark_us();
        let listed_us = self.listing.up_to_date_as_of(self.watermark_us);
        for stream in self.streams.values_mut() {
            stream.advance_watermark(now.boot, self.watermark_us, listed_us, out);
        }
    }

    /// Handles timeouts, pings, watermarks and retries. Called a few times a second.
    pub fn tick(&mut self, now: Now, out: &mut Actions) {
        if self.phase == ConnectionPhase::Disconnected {
            return;
        }
        let end = self.check_liveness(now).or_else(|| self.check_requests(now));
        out.extend(end.map(IntakeAction::Reconnect));
        if self.replace_at.is_some_and(|at| now.boot >= at) {
            self.replace_at = Some(now.boot + REPLACE_RETRY_INTERVAL);
            out.push(IntakeAction::PrepareReplacement);
        }
        if now.boot >= self.next_ping {
            self.next_ping = now.boot + PING_EVERY;
            out.extend(self.venue.ping().map(IntakeAction::Send));
        }
        self.wait_us = self.lateness.wait_us();
        self.advance_watermarks(now, out);
        self.refresh_listing(now, out);
        self.confirm_quiet_pairs(now, out);
        self.run_due_work(now, out);
    }

    /// Starts the work that is due for each pair.
    fn run_due_work(&mut self, now: Now, out: &mut Actions) {
        let is_stalled = self.is_silent_since_a_snapshot_request(now.boot);
        // One book keeps streaming, so that a quiet connection still shows whether it works.
        let mut has_streamed_book = false;
        for stream in self.streams.values_mut() {
            stream.set_book_sampled(self.samples_books && has_streamed_book);
            has_streamed_book |= stream.is_traded();
            if self.report_counters.maintenance.is_none() {
                stream.check_book(now.boot, is_stalled, self.venue.as_ref(), out);
            }
            stream.review_gaps(now.boot, self.venue.as_ref(), out);
        }
        self.send_requests(now, out);
    }

    /// Applies an update from the worker. Also works while disconnected.
    pub fn on_region_update(&mut self, now: Now, update: RegionUpdate, out: &mut Actions) {
        update.apply(now, self.capabilities.venue, &mut self.streams, out);
    }

    fn stream_of(&mut self, source: &Source) -> Option<&mut Stream> {
        let own = source.venue == self.capabilities.venue;
        self.streams.get_mut(&source.symbol).filter(|_| own)
    }

    /// Handles the response to a [`Fetch`]; `response` is `None` if the request failed.
    pub fn on_rest_response(
        &mut self,
        now: Now,
        fetch: &Fetch,
        response: Option<&RestResponse>,
        out: &mut Actions,
    ) {
        let (venue, symbol) = (self.venue.as_ref(), &fetch.symbol);
        let at_us = response.and_then(|it| now.plausible_venue_time(it.at.micros()));
        let (at_us, is_trusted) =
            (at_us.unwrap_or(Micros::ZERO), self.liveness.has_no_recent_stall(now.boot));
        if fetch.kind == FetchKind::Instrument {
            // The list also describes other pairs, so it counts even if the pair that it was requested for is gone.
            let decode = |it: &RestResponse| venue.decode_instruments(symbol, &it.body);
            let listed = response.and_then(|it| ok_or_log(fetch, decode(it)));
            self.on_fetched_listing(now, fetch, listed, at_us);
            return self.run_due_work(now, out);
        }
        if fetch.kind == FetchKind::Tickers {
            let (id, symbols) = (self.capabilities.venue, self.streams.keys());
            let counts =
                response.and_then(|it| ok_or_log(fetch, decode_counts(id, &it.body, symbols)));
            return self.on_tickers(now, counts, at_us, out);
        }
        let witness_us = (fetch.kind == FetchKind::LatestTrades)
            .then(|| self.best_witness())
            .flatten()
            .map(|it| it.0);
        let Some(stream) = self.streams.get_mut(symbol) else { return };
        let page = || ok_or_log(fetch, venue.decode_trades(symbol, &response?.body));
        match fetch.kind {
            FetchKind::LatestTrades => match page() {
                Some(page) => {
                    let lag_us = stream.first_trade_after(&page).map(|it| at_us.saturating_sub(it));
                    if let Some(lag_us) = lag_us.filter(|it| *it <= LIST_LAG_MAX_US) {
                        self.list_lag.observe(now.boot, lag_us);
                    }
                    let to_us = at_us.saturating_sub(self.list_lag.micros(now.boot));
                    let unwitnessed = (stream.last_trade_time() < witness_us).then_some(at_us);
                    let confirmed = stream.on_latest_trades(
                        now.boot,
                        page,
                        to_us,
                        is_trusted,
                        unwitnessed,
                        out,
                    );
                    self.on_possible_witness(now, symbol, out);
                    self.find_witness(now, out);
                    self.on_confirmation(now, confirmed, at_us);
                }
                None => stream.confirmation_failed(now.boot),
            },
            FetchKind::SeriesStart => stream.on_series_start_page(now.boot, page(), out),
            FetchKind::Book => {
                let book =
                    response.and_then(|it| ok_or_log(fetch, venue.decode_book(symbol, &it.body)));
                if stream.on_rest_snapshot(now.boot, book, at_us, venue, out) {
                    self.liveness.record_lag_behind_rest(now.boot);
                }
            }
            FetchKind::Instrument | FetchKind::Tickers => {}
        }
        self.run_due_work(now, out);
    }

    pub fn report(&self, now: Now) -> FeedReport {
        // Withhold quotes during maintenance or after a stall. A book loaded by REST looks valid, but a stalled stream
        // would never update it.
        let books_are_current = self.report_counters.maintenance.is_none()
            && self.liveness.has_no_recent_stall(now.boot);
        let symbol = |(symbol, stream): (&Symbol, &Stream)| {
            let mut report = stream.report(now.boot);
            report.quote = report.quote.filter(|_| books_are_current);
            report.liquidity = report.liquidity.filter(|_| books_are_current);
            (symbol.clone(), report)
        };
        let patience = self.bulk.patience(now.boot);
        let in_bulk = self.streams.values().filter(|it| it.is_proven_in_bulk(now.boot, patience));
        FeedReport {
            phase: self.phase,
            proven_in_bulk: in_bulk.count() as u64,
            ticker_problem: self.bulk.problem.clone(),
            live: self.is_live(now),
            delay_us: self.delay.median_us(),
            venue_clock: self.delay.venue_clock(),
            symbols: self.streams.iter().map(symbol).collect(),
            ..self.report_counters.clone()
        }
    }
}

/// Returns a decoded REST response, or logs why it cannot be used.
fn ok_or_log<T>(fetch: &Fetch, decoded: Result<T, DecodeError>) -> Option<T> {
    let log = |error: &DecodeError| {
        let error = error as &dyn std::error::Error;
        tracing::warn!(path = fetch.path, error, "cannot read the venue's REST response");
    };
    decoded.inspect_err(log).ok()
}
