//! The state machine of one venue connection: it takes frames and the time, and returns actions.
//!
//! It has no socket and no clock; `session.rs` supplies both. This file routes frames and REST responses to the pairs'
//! streams. Submodules track the venue's list of pairs, send subscriptions, and check the connection's liveness.
//!
//! ```text
//! Disconnected → Instruments → Subscribing → Live
//!       ↑_____________|______________|_________|   silence, lost frames, no acknowledgement
//! ```

mod listing;
mod liveness;
mod requests;

use std::collections::BTreeMap;
use std::time::Duration;

use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::random::Random;

use super::book::Book;
use super::decimal::DecimalError;
use super::delay::Delay;
use super::feed::{BookGap, FeedEvent, FeedReport, Phase, Via};
use super::model::{Source, Symbol, Trade};
use super::region_updates::{RegionUpdate, Update};
use super::rest::{Priority, RestResponse};
use super::sequence::ResumePoints;
use super::stream::{Failure, SnapshotSource, Stream};
use super::venue::{Capabilities, Channel, DecodeError, Venue, VenueEvent};
use listing::Listing;
use liveness::Liveness;
use requests::Requests;

/// The time within which the venue must acknowledge a subscription request.
pub const ACK_MAX: Duration = Duration::from_secs(10);

/// How long before the venue's maximum connection age a replacement is prepared.
const REPLACE_BEFORE: Duration = Duration::from_secs(3_600);
const REPLACE_EVERY: Duration = Duration::from_secs(180);

/// How often the venue is pinged for its time, so that the watermark advances in a quiet market.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A venue time further ahead of ours than this does not move the watermark: one of the clocks is wrong, and a wrong
/// watermark closes candles permanently.
const AHEAD_MAX_US: u64 = 10_000_000;

/// The current time: monotonic for measuring durations, and wall clock for comparing with venue timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    pub boot: BootTime,
    pub wall: WallTime,
}

impl Now {
    /// Returns a venue's time, unless it is implausibly far ahead of ours.
    fn plausible(self, at_us: u64) -> Option<u64> {
        (at_us <= self.wall.0.saturating_mul(1_000).saturating_add(AHEAD_MAX_US)).then_some(at_us)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Send(String),
    Emit(FeedEvent),
    Fetch(Fetch),
    /// Drop the connection and reconnect.
    Reconnect(EndReason),
    /// Prepare a replacement connection, and switch to it before this one ends.
    Replace,
}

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
    Trades,
    LatestTrades,
    /// The trades with which a new series of ids may have begun.
    SeriesStart,
    Instrument,
    Book,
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
    venue: Box<dyn Venue>,
    abilities: Capabilities,
    streams: BTreeMap<Symbol, Stream>,
    depth: usize,
    phase: Phase,
    connected_at: BootTime,
    listing: Listing,
    requests: Requests,
    liveness: Liveness,
    /// The latest venue time received on this connection.
    venue_us: u64,
    next_ping: BootTime,
    /// When to start preparing a replacement connection.
    replace_at: Option<BootTime>,
    delay: Delay,
    counts: FeedReport,
    events: Vec<VenueEvent>,
}

impl Intake {
    /// Creates an intake. `resume` gives the end of each symbol's stored trades, so that missed trades are detected.
    pub fn new(
        venue: Box<dyn Venue>,
        symbols: &[Symbol],
        depth: usize,
        resume: &ResumePoints,
    ) -> Self {
        let abilities = venue.capabilities();
        let stream = |symbol: &Symbol| {
            let source = Source { venue: abilities.venue, symbol: symbol.clone() };
            let book = if abilities.cuts_books { Book::new(depth) } else { Book::of_all_levels() };
            let snapshots = match venue.book_path(symbol, depth) {
                Some(_) => SnapshotSource::Rest { deep_levels: depth },
                None => SnapshotSource::Stream,
            };
            let (channels, resume) = (abilities.channels, resume.get(symbol));
            (symbol.clone(), Stream::new(source, channels, book, snapshots, resume))
        };
        Self {
            streams: symbols.iter().map(stream).collect(),
            venue,
            abilities,
            depth,
            phase: Phase::Disconnected,
            connected_at: BootTime::default(),
            listing: Listing::default(),
            requests: Requests::default(),
            liveness: Liveness::default(),
            venue_us: 0,
            next_ping: BootTime::default(),
            replace_at: None,
            delay: Delay::default(),
            counts: FeedReport { venue: Some(abilities.venue), ..FeedReport::default() },
            events: Vec::new(),
        }
    }

    /// Randomizes the order in which quiet pairs are confirmed. Regions share their confirmations, so each should start
    /// with different pairs.
    pub fn shuffle(&mut self, random: &dyn Random) {
        self.streams.values_mut().for_each(|stream| stream.set_proof_order(random.below(u64::MAX)));
    }

    pub fn capabilities(&self) -> Capabilities {
        self.abilities
    }

    pub fn connected(&mut self, now: Now, out: &mut Vec<Action>) {
        self.counts.connections += 1;
        (self.phase, self.connected_at, self.venue_us) = (Phase::Instruments, now.boot, 0);
        self.listing.connected(now.boot, self.abilities.lists_pairs);
        self.requests = Requests::default();
        self.liveness.connected(now.boot);
        self.next_ping = now.boot + PING_EVERY;
        let lives = self.abilities.lives_for;
        self.replace_at = lives.map(|life| now.boot + life.saturating_sub(REPLACE_BEFORE));
        self.streams.values_mut().for_each(|stream| stream.connected(now.boot));
        out.extend(self.venue.hello().into_iter().map(Action::Send));
    }

    /// Returns an intake for a replacement connection with the same pairs.
    pub fn successor(&self, now: Now) -> Self {
        let symbols: Vec<Symbol> = self.streams.keys().cloned().collect();
        let mut next = Self::new(self.venue.anew(), &symbols, self.depth, &ResumePoints::new());
        for stream in self.streams.values().filter(|stream| stream.is_traded()) {
            stream.instrument().into_iter().for_each(|it| next.learn(now, it.clone()));
        }
        next
    }

    /// Returns whether this connection delivers every pair that is not set aside.
    pub fn is_fully_subscribed(&self) -> bool {
        self.phase == Phase::Live && self.streams.values().all(Stream::is_fully_subscribed)
    }

    /// Takes over the state of the replaced connection's intake, then applies the trades that this connection received
    /// during the overlap.
    pub fn take_over(&mut self, now: Now, before: Self, heard: Vec<Trade>, out: &mut Vec<Action>) {
        for (symbol, stream) in before.streams {
            if let Some(own) = self.streams.get_mut(&symbol) {
                own.take_over(now.boot, stream);
            }
        }
        self.delay = before.delay;
        self.counts.add(&before.counts);
        for trade in heard {
            if let Some(stream) = self.stream_of(&trade.source) {
                stream.take_from_connection(now.boot, trade, out);
            }
        }
    }

    pub fn disconnected(&mut self, now: Now, why: String) {
        (self.phase, self.counts.last_error) = (Phase::Disconnected, Some(why));
        self.streams.values_mut().for_each(|stream| stream.disconnected(now.boot));
    }

    /// Records that a message of any kind arrived, including a heartbeat or ping, so the connection is alive.
    pub fn heard(&mut self, now: Now) {
        self.liveness.heard = now.boot;
    }

    pub fn frame(&mut self, now: Now, frame: &[u8], out: &mut Vec<Action>) {
        self.heard(now);
        self.counts.frames += 1;
        let mut events = std::mem::take(&mut self.events);
        if let Err(error) = self.venue.decode(frame, &mut events) {
            self.quarantine(now, &error, out);
        }
        let is_data =
            |it: &VenueEvent| matches!(it, VenueEvent::Trades { .. } | VenueEvent::Book(_));
        let only_data = events.iter().all(is_data);
        for event in events.drain(..) {
            self.event(now, event, out);
        }
        self.events = events; // Reuse the allocation for the next frame.
        if !only_data {
            self.drive(now, out);
        }
    }

    /// Handles an undecodable frame by invalidating the books that it may have updated. A lost trade needs no action,
    /// because the next trade id reveals the gap.
    fn quarantine(&mut self, now: Now, error: &DecodeError, out: &mut Vec<Action>) {
        self.counts.quarantined += 1;
        tracing::warn!(
            venue = self.abilities.venue.as_str(),
            error = error as &dyn std::error::Error,
            "frame quarantined"
        );
        if let DecodeError::Number { source: DecimalError::NeedsRounding { .. }, .. } = error {
            self.listing.refresh_soon(now.boot); // The tick size has become finer.
        }
        if matches!(error.channel(), Some(Channel::Trade | Channel::Instrument)) {
            return;
        }
        for (symbol, stream) in &mut self.streams {
            if error.symbol().is_none_or(|named| named == symbol) && stream.has_valid_book() {
                stream.break_book(now.boot, BookGap::Unreadable, out);
            }
        }
    }

    fn event(&mut self, now: Now, event: VenueEvent, out: &mut Vec<Action>) {
        match event {
            VenueEvent::Status { halted } => self.set_maintenance(halted),
            VenueEvent::Heartbeat | VenueEvent::Ignored | VenueEvent::Unsubscribed { .. } => {}
            VenueEvent::Unknown => self.counts.unknown += 1,
            VenueEvent::FramesLost => out.push(Action::Reconnect(EndReason::FramesLost)),
            VenueEvent::Ending => self.replace_at = Some(now.boot),
            VenueEvent::Time { at_us } => {
                if self.vouches_for_time(now) {
                    self.venue_time(now, at_us);
                }
            }
            VenueEvent::Subscribed { channel, symbol } => self.acknowledged(now, channel, symbol),
            VenueEvent::Refused { channel, symbol, reason } => {
                self.refused(now, channel, symbol, reason);
            }
            VenueEvent::RequestRefused { channel, symbols, reason, is_rate_limit } => {
                let failure = if is_rate_limit { Failure::RateLimit } else { Failure::Request };
                self.request_refused(now, channel, &symbols, failure, &reason);
            }
            VenueEvent::Instrument(instrument) => self.instrument_streamed(now, instrument),
            VenueEvent::ListingComplete => self.listing_streamed(now),
            VenueEvent::Trades { trades, snapshot } => {
                self.market_data(now);
                if let Some(last) = trades.last().filter(|_| !snapshot) {
                    self.delay.take(now, last.at_us);
                }
                for trade in trades {
                    self.venue_time(now, trade.at_us);
                    if let Some(stream) = self.streams.get_mut(&trade.source.symbol) {
                        stream.take_trade(now.boot, trade, out);
                        stream.repair(now.boot, self.venue.as_ref(), out);
                    }
                }
            }
            VenueEvent::Book(message) => {
                self.market_data(now);
                self.venue_time(now, message.at_us.unwrap_or(0));
                if let Some(at_us) = message.at_us.filter(|_| !message.snapshot) {
                    self.delay.take(now, at_us);
                }
                if let Some(stream) = self.streams.get_mut(&message.symbol) {
                    stream.take_book(now.boot, &message, self.venue.as_ref(), out);
                }
            }
        }
    }

    fn venue_time(&mut self, now: Now, at_us: u64) {
        self.venue_us = self.venue_us.max(now.plausible(at_us).unwrap_or(0));
    }

    /// Handles timeouts, pings, watermarks and retries. Called a few times a second.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.phase == Phase::Disconnected {
            return;
        }
        let end = self.check_liveness(now).or_else(|| self.check_requests(now));
        out.extend(end.map(Action::Reconnect));
        if self.replace_at.is_some_and(|at| now.boot >= at) {
            self.replace_at = Some(now.boot + REPLACE_EVERY);
            out.push(Action::Replace);
        }
        if now.boot >= self.next_ping {
            self.next_ping = now.boot + PING_EVERY;
            out.extend(self.venue.ping().map(Action::Send));
        }
        let listed_us = self.listing.current_at(self.venue_us);
        for stream in self.streams.values_mut() {
            stream.advance(now.boot, self.venue_us, listed_us, out);
        }
        self.refresh_listing(now, out);
        self.confirm_quiet_pairs(now, out);
        self.drive(now, out);
    }

    /// Starts the work that is due for each pair.
    fn drive(&mut self, now: Now, out: &mut Vec<Action>) {
        for stream in self.streams.values_mut() {
            if self.counts.maintenance.is_none() {
                stream.check_book(now.boot, self.venue.as_ref(), out);
            }
            stream.repair(now.boot, self.venue.as_ref(), out);
        }
        self.send_requests(now, out);
    }

    /// Applies trades or evidence from another region. Also works while disconnected.
    pub fn on_region_update(&mut self, now: Now, told: RegionUpdate, out: &mut Vec<Action>) {
        match told.update {
            Update::Trades(trades) => {
                for trade in trades {
                    if let Some(stream) = self.stream_of(&trade.source) {
                        stream.backfill(now.boot, trade, Via::Region(told.region.clone()), out);
                    }
                }
            }
            Update::Repaired(trades) => {
                for trade in trades {
                    if let Some(stream) = self.stream_of(&trade.source) {
                        stream.take_repaired(now.boot, trade, &told.region, out);
                    }
                }
            }
            Update::Complete { source, at_us } => {
                if let Some((at_us, stream)) = now.plausible(at_us).zip(self.stream_of(&source)) {
                    stream.complete_from_region(now.boot, at_us, out);
                }
            }
            Update::Evidence { source, fact } => {
                if let Some(stream) = self.stream_of(&source) {
                    stream.take_fact(now.boot, fact, out);
                }
            }
        }
    }

    fn stream_of(&mut self, source: &Source) -> Option<&mut Stream> {
        let own = source.venue == self.abilities.venue;
        self.streams.get_mut(&source.symbol).filter(|_| own)
    }

    /// Handles the response to a [`Fetch`]; `response` is `None` if the request failed.
    pub fn fetched(
        &mut self,
        now: Now,
        fetch: &Fetch,
        response: Option<&RestResponse>,
        out: &mut Vec<Action>,
    ) {
        let (venue, symbol) = (self.venue.as_ref(), &fetch.symbol);
        let at_us = response.and_then(|it| now.plausible(it.at.0.saturating_mul(1_000)));
        let (at_us, is_trusted) = (at_us.unwrap_or(0), self.liveness.is_trusted(now.boot));
        let Some(stream) = self.streams.get_mut(symbol) else { return };
        let page = || usable(fetch, venue.decode_trades(symbol, &response?.body));
        match fetch.kind {
            FetchKind::Trades => match page() {
                Some(page) => stream.take_page(now.boot, page, venue, out),
                None => stream.page_failed(now.boot),
            },
            FetchKind::LatestTrades => match page() {
                Some(page) => {
                    let confirmed = stream.take_latest(now.boot, page, at_us, is_trusted, out);
                    self.confirmed(now, confirmed, at_us);
                }
                None => stream.confirmation_failed(now.boot),
            },
            FetchKind::SeriesStart => stream.take_series_start(now.boot, page(), out),
            FetchKind::Book => {
                let book =
                    response.and_then(|it| usable(fetch, venue.decode_book(symbol, &it.body)));
                if stream.take_fetched_book(now.boot, book, at_us, venue, out) {
                    self.liveness.fell_behind(now.boot);
                }
            }
            FetchKind::Instrument => {
                let decode = |it: &RestResponse| venue.decode_instruments(symbol, &it.body);
                let listed = response.and_then(|it| usable(fetch, decode(it)));
                self.listing_fetched(now, fetch, listed, at_us);
            }
        }
        self.drive(now, out);
    }

    pub fn report(&self, now: Now) -> FeedReport {
        // A snapshot from REST is valid, but a stalled stream would never update it.
        let books_move = self.counts.maintenance.is_none() && self.liveness.is_trusted(now.boot);
        let symbol = |(symbol, stream): (&Symbol, &Stream)| {
            let mut report = stream.report(now.boot);
            report.quote = report.quote.filter(|_| books_move);
            (symbol.clone(), report)
        };
        FeedReport {
            phase: self.phase,
            live: self.is_live(now),
            delay_us: self.delay.usual_us(),
            symbols: self.streams.iter().map(symbol).collect(),
            ..self.counts.clone()
        }
    }
}

/// Returns a decoded REST response, or logs why it cannot be used.
fn usable<T>(fetch: &Fetch, decoded: Result<T, DecodeError>) -> Option<T> {
    let log = |error: &DecodeError| {
        let error = error as &dyn std::error::Error;
        tracing::warn!(path = fetch.path, error, "cannot read the venue's REST response");
    };
    decoded.inspect_err(log).ok()
}
