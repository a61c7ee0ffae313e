//! The intake of one venue connection: frames and time in, things to do out.
//!
//! It asks for the pairs' precision, subscribes, watches that every request is acknowledged and
//! that data keeps coming, keeps each symbol's sequence and book, and orders their repair. It has
//! no socket and no clock: `session.rs` lends it both, and a test lends it neither.
//!
//! ```text
//! Disconnected → Instruments → Subscribing → Live
//!       ↑_____________|______________|_________|   silence, refusal, too many resyncs
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cryptorun_core::time::WallTime;
use cryptorun_platform::clock::BootTime;

use super::book::Book;
use super::delay::Delay;
use super::feed::{BookGap, FeedEvent, FeedReport, Phase};
use super::model::{Source, Symbol, Trade};
use super::region_updates::{RegionUpdate, Update};
use super::sequence::ResumePoints;
use super::stream::{BookVerdict, Snapshots, Stream};
use super::venue::{BookMessage, Capabilities, Channel, DecodeError, TradePage, Venue, VenueEvent};

/// Everything asked for has to be acknowledged within this.
pub const ACK_MAX: Duration = Duration::from_secs(10);

/// Precision not told by the stream within this is asked for over REST.
const INSTRUMENT_WAIT: Duration = Duration::from_secs(3);

/// Before the venue ends a connection by its age, and between two attempts at another one that is to take its place.
const REPLACE_BEFORE: Duration = Duration::from_secs(3_600);
const REPLACE_EVERY: Duration = Duration::from_secs(180);

/// More resyncs than this in a minute, and the connection itself is what is wrong.
const RESYNCS_PER_MINUTE: usize = 6;

/// A book's new snapshot has to come within this; by REST, where one pair is asked about after the other, within a
/// little more for each.
const SNAPSHOT_MAX: Duration = Duration::from_secs(10);
const SNAPSHOT_EACH: Duration = Duration::from_millis(150);

/// What the venue has changed comes by the stream within this, or the stream is stalled.
const BEHIND_MAX: Duration = Duration::from_secs(2);

/// How often the venue is asked for its time, so that a quiet market's watermark moves on.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A venue that answers and sends no data may be stalled, so its clock counts only this long after
/// data. Shorter than the lateness of candles: none closes on trades that were held back.
const QUIET_MAX: Duration = Duration::from_secs(2);

/// A venue time further ahead of ours than this moves no watermark: one of the clocks is wrong,
/// and a wrong watermark closes candles for good.
const AHEAD_MAX_US: u64 = 10_000_000;

/// A symbol without data for this many times the venue's longest silence is stale, though the
/// connection lives: thin pairs are slower than a venue.
const SYMBOL_SILENCE: u32 = 6;

/// The moment, by both clocks: one to measure, one to compare with what a venue writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    pub boot: BootTime,
    pub wall: WallTime,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Send(String),
    Emit(FeedEvent),
    Fetch(Fetch),
    /// Drop the connection and begin anew.
    Reconnect(EndReason),
    /// Make another connection ready, and go on with it before this one ends.
    Replace,
}

/// A question to REST. One per symbol and kind is open at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    pub symbol: Symbol,
    pub kind: FetchKind,
    pub path: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchKind {
    Trades,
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
    #[error("every symbol was refused")]
    AllRefused,
    #[error("too many books began again within a minute")]
    TooManyResyncs,
    #[error("a book's new snapshot did not come")]
    ResyncStuck,
}

pub struct Intake {
    venue: Box<dyn Venue>,
    abilities: Capabilities,
    streams: BTreeMap<Symbol, Stream>,
    depth: usize,
    phase: Phase,
    /// When the present phase has to be over.
    deadline: BootTime,
    asked_rest: bool,
    awaiting: BTreeSet<(Channel, Symbol)>,
    /// When this connection began or last brought anything at all: the watchdog counts from here.
    heard: BootTime,
    /// When this connection began or last told of a market.
    spoke: BootTime,
    /// The venue's time as this connection last told it.
    venue_us: u64,
    next_ping: BootTime,
    /// When a quiet market was last looked at by REST.
    looked: Option<BootTime>,
    /// Since when the venue is known to have changed a book without a word here.
    behind: Option<BootTime>,
    /// When another connection should take the place of this one.
    replace_at: Option<BootTime>,
    resyncs: VecDeque<BootTime>,
    delay: Delay,
    counts: FeedReport,
    events: Vec<VenueEvent>,
}

impl Intake {
    /// `resume` tells where each symbol's stored trades end, so that what was missed is known.
    pub fn new(
        venue: Box<dyn Venue>,
        symbols: &[Symbol],
        depth: usize,
        resume: &ResumePoints,
    ) -> Self {
        let abilities = venue.capabilities();
        let each = SNAPSHOT_EACH.saturating_mul(u32::try_from(symbols.len()).unwrap_or(u32::MAX));
        let stream = |symbol: &Symbol| {
            let source = Source { venue: abilities.venue, symbol: symbol.clone() };
            let book = match abilities.cuts_books {
                true => Book::new(depth),
                false => Book::of_all_levels(depth),
            };
            let by_rest = venue.book_path(symbol).is_some();
            let within = SNAPSHOT_MAX + if by_rest { each } else { Duration::ZERO };
            let snapshots = Snapshots { by_rest, within };
            let (channels, resume) = (abilities.channels, resume.get(symbol));
            (symbol.clone(), Stream::new(source, channels, book, snapshots, resume))
        };
        Self {
            streams: symbols.iter().map(stream).collect(),
            venue,
            abilities,
            depth,
            phase: Phase::Disconnected,
            deadline: BootTime::default(),
            asked_rest: false,
            awaiting: BTreeSet::new(),
            heard: BootTime::default(),
            spoke: BootTime::default(),
            venue_us: 0,
            next_ping: BootTime::default(),
            looked: None,
            behind: None,
            replace_at: None,
            resyncs: VecDeque::new(),
            delay: Delay::default(),
            counts: FeedReport { venue: Some(abilities.venue), ..FeedReport::default() },
            events: Vec::new(),
        }
    }

    pub fn capabilities(&self) -> Capabilities {
        self.abilities
    }

    pub fn connected(&mut self, now: Now, out: &mut Vec<Action>) {
        self.counts.connections += 1;
        self.heard = now.boot;
        self.spoke = now.boot;
        self.phase = Phase::Instruments;
        self.deadline = now.boot + ACK_MAX;
        self.asked_rest = false;
        self.awaiting.clear();
        self.resyncs.clear();
        self.venue_us = 0;
        self.next_ping = now.boot + PING_EVERY;
        (self.looked, self.behind) = (None, None);
        let lives = self.abilities.lives_for;
        self.replace_at = lives.map(|life| now.boot + life.saturating_sub(REPLACE_BEFORE));
        self.streams.values_mut().for_each(|stream| stream.connected(now.boot));
        out.extend(self.venue.hello().into_iter().map(Action::Send));
    }

    /// For another connection about the same pairs.
    pub fn successor(&self) -> Self {
        let symbols: Vec<Symbol> = self.streams.keys().cloned().collect();
        Self::new(self.venue.anew(), &symbols, self.depth, &ResumePoints::new())
    }

    /// Whether everything that was asked for comes by this connection.
    pub fn is_fully_subscribed(&self) -> bool {
        self.phase == Phase::Live && self.streams.values().all(Stream::is_fully_subscribed)
    }

    /// Goes on where another left off, with what this connection has heard beside that one.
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

    pub fn disconnected(&mut self, now: Now) {
        self.phase = Phase::Disconnected;
        self.streams.values_mut().for_each(|stream| stream.disconnected(now.boot));
    }

    /// Anything came, a heartbeat or a ping as well: the connection lives.
    pub fn heard(&mut self, now: Now) {
        self.heard = now.boot;
    }

    pub fn frame(&mut self, now: Now, frame: &[u8], out: &mut Vec<Action>) {
        self.heard(now);
        self.counts.frames += 1;
        let mut events = std::mem::take(&mut self.events);
        match self.venue.decode(frame, &mut events) {
            Ok(()) => {
                for event in events.drain(..) {
                    self.event(now, event, out);
                }
            }
            Err(error) => self.quarantine(now, &error, out),
        }
        events.clear();
        self.events = events; // Its memory serves the next frame.
        if self.phase != Phase::Live {
            self.settle(now, out);
        }
    }

    /// A frame we could not read may have been a piece of a book. A trade it may have been shows
    /// by itself: the next id will not fit.
    fn quarantine(&mut self, now: Now, error: &DecodeError, out: &mut Vec<Action>) {
        self.counts.quarantined += 1;
        tracing::warn!(
            venue = self.abilities.venue.as_str(),
            error = error as &dyn std::error::Error,
            "frame quarantined"
        );
        if matches!(error.channel(), Some(Channel::Trade | Channel::Instrument)) {
            return;
        }
        let doubtful: Vec<Symbol> = match error.symbol() {
            Some(symbol) => vec![symbol.clone()],
            None => self.streams.keys().cloned().collect(),
        };
        for symbol in doubtful {
            let Some(stream) = self.streams.get_mut(&symbol) else { continue };
            if stream.has_valid_book() {
                stream.break_book(now.boot, BookGap::Unreadable, out);
                self.resync(now, &symbol, out);
            }
        }
    }

    fn event(&mut self, now: Now, event: VenueEvent, out: &mut Vec<Action>) {
        match event {
            VenueEvent::Status { online } => self.counts.venue_online = online,
            VenueEvent::Heartbeat | VenueEvent::Ignored | VenueEvent::Unsubscribed { .. } => {}
            VenueEvent::Unknown => self.counts.unknown += 1,
            VenueEvent::FramesLost => out.push(Action::Reconnect(EndReason::FramesLost)),
            VenueEvent::Ending => self.replace_at = Some(now.boot),
            VenueEvent::Time { at_us } => {
                if now.boot - self.spoke <= QUIET_MAX {
                    self.venue_time(now, at_us);
                }
            }
            VenueEvent::Subscribed { channel, symbol } => {
                let Some(symbol) = symbol else { return };
                if self.awaiting.remove(&(channel, symbol.clone())) && channel == Channel::Book {
                    // Changes come from now on; a snapshot by REST is what they go on from.
                    self.fetch_book(&symbol, out);
                }
            }
            VenueEvent::Refused { channel, symbol, reason } => {
                self.refused(channel, symbol, reason);
            }
            VenueEvent::Instrument(instrument) => {
                self.counts.data_frames += 1;
                self.spoke = now.boot;
                if let Some(stream) = self.streams.get_mut(&instrument.symbol) {
                    stream.learn(&instrument);
                }
            }
            VenueEvent::Trades { trades, snapshot } => {
                self.data(now);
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
                self.data(now);
                self.venue_time(now, message.at_us.unwrap_or(0));
                if let Some(at_us) = message.at_us.filter(|_| !message.snapshot) {
                    self.delay.take(now, at_us);
                }
                self.take_book(now, message, out);
            }
        }
    }

    fn take_book(&mut self, now: Now, message: BookMessage, out: &mut Vec<Action>) {
        let symbol = message.symbol.clone();
        let Some(stream) = self.streams.get_mut(&symbol) else { return };
        let verdict = stream.take_book(now.boot, message, self.venue.as_ref(), out);
        if verdict == BookVerdict::Broken {
            self.resync(now, &symbol, out);
        }
    }

    /// The market spoke.
    fn data(&mut self, now: Now) {
        self.counts.data_frames += 1;
        self.spoke = now.boot;
        self.counts.last_data = Some(now.boot);
    }

    fn venue_time(&mut self, now: Now, at_us: u64) {
        let wall_us = now.wall.0.saturating_mul(1_000);
        if at_us <= wall_us.saturating_add(AHEAD_MAX_US) {
            self.venue_us = self.venue_us.max(at_us);
        }
    }

    fn refused(&mut self, channel: Option<Channel>, symbol: Option<Symbol>, reason: String) {
        self.counts.refused += 1;
        tracing::warn!(venue = self.abilities.venue.as_str(), ?channel, ?symbol, reason, "refused");
        let Some(symbol) = symbol else { return };
        let asked = channel.as_ref().map_or(self.abilities.channels, std::slice::from_ref);
        let mut first_answer = false;
        for channel in asked {
            first_answer |= self.awaiting.remove(&(*channel, symbol.clone()));
        }
        // A refusal of a repeated request leaves its deadline to judge.
        if let Some(stream) = self.streams.get_mut(&symbol).filter(|_| first_answer) {
            stream.refuse(reason);
        }
    }

    /// Begins a book again, unless that has happened too often.
    fn resync(&mut self, now: Now, symbol: &Symbol, out: &mut Vec<Action>) {
        let minute = Duration::from_secs(60);
        self.resyncs.push_back(now.boot);
        while self.resyncs.front().is_some_and(|at| now.boot - *at >= minute) {
            self.resyncs.pop_front();
        }
        if self.resyncs.len() > RESYNCS_PER_MINUTE {
            out.push(Action::Reconnect(EndReason::TooManyResyncs));
            return;
        }
        self.ask_book_again(symbol, out);
    }

    /// Whether the book's snapshots come by REST; then one is under way.
    fn fetch_book(&self, symbol: &Symbol, out: &mut Vec<Action>) -> bool {
        let path = self.venue.book_path(symbol);
        let fetch = path.map(|path| Fetch { symbol: symbol.clone(), kind: FetchKind::Book, path });
        let by_rest = fetch.is_some();
        out.extend(fetch.map(Action::Fetch));
        by_rest
    }

    fn ask_book_again(&mut self, symbol: &Symbol, out: &mut Vec<Action>) {
        if self.fetch_book(symbol, out) {
            return;
        }
        let only = std::slice::from_ref(symbol);
        let frames = self.venue.unsubscribe(Channel::Book, only).into_iter();
        out.extend(frames.chain(self.venue.subscribe(Channel::Book, only)).map(Action::Send));
    }

    /// Moves to the next phase when the present one has all it waited for.
    fn settle(&mut self, now: Now, out: &mut Vec<Action>) {
        let answered = |stream: &Stream| stream.known || stream.is_refused();
        if self.phase == Phase::Instruments && self.streams.values().all(answered) {
            self.subscribe_known(now, out);
        }
        if self.phase == Phase::Subscribing && self.awaiting.is_empty() {
            if self.streams.values().all(Stream::is_refused) {
                out.push(Action::Reconnect(EndReason::AllRefused));
            } else {
                self.phase = Phase::Live;
            }
        }
        for stream in self.streams.values_mut() {
            stream.repair(now.boot, self.venue.as_ref(), out);
        }
    }

    fn subscribe_known(&mut self, now: Now, out: &mut Vec<Action>) {
        let known: Vec<Symbol> = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.known && !stream.is_refused())
            .map(|(symbol, _)| symbol.clone())
            .collect();
        if known.is_empty() {
            out.push(Action::Reconnect(EndReason::AllRefused));
            return;
        }
        for channel in self.abilities.channels.iter().copied() {
            out.extend(self.venue.subscribe(channel, &known).into_iter().map(Action::Send));
            self.awaiting.extend(known.iter().map(|symbol| (channel, symbol.clone())));
        }
        let books = self.abilities.channels.contains(&Channel::Book);
        for symbol in known.iter().filter(|_| books) {
            if let Some(stream) = self.streams.get_mut(symbol) {
                stream.book_asked(now.boot);
            }
        }
        self.phase = Phase::Subscribing;
        self.deadline = now.boot + ACK_MAX;
    }

    /// Called a few times a second: everything that happens because nothing happened.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        match self.phase {
            Phase::Disconnected => return,
            Phase::Instruments => self.instruments_due(now, out),
            Phase::Subscribing if now.boot >= self.deadline => {
                out.push(Action::Reconnect(EndReason::NotAcknowledged));
            }
            Phase::Subscribing | Phase::Live => {}
        }
        let silent = now.boot - self.heard;
        if self.phase == Phase::Live && silent > self.abilities.silence_max {
            out.push(Action::Reconnect(EndReason::Silence));
        }
        if let Some(since) = self.behind.filter(|since| now.boot - *since > BEHIND_MAX) {
            self.behind = None;
            if self.spoke < since {
                out.push(Action::Reconnect(EndReason::Silence));
            }
        }
        self.ask_a_quiet_market(now, out);
        if self.replace_at.is_some_and(|at| now.boot >= at) {
            self.replace_at = Some(now.boot + REPLACE_EVERY);
            out.push(Action::Replace);
        }
        if now.boot >= self.next_ping {
            self.next_ping = now.boot + PING_EVERY;
            out.extend(self.venue.ping().map(Action::Send));
        }
        let mut broken = Vec::new();
        for (symbol, stream) in &mut self.streams {
            match stream.check_book(now.boot, out) {
                BookVerdict::Fine => {}
                BookVerdict::Broken => broken.push(symbol.clone()),
                BookVerdict::Stuck => out.push(Action::Reconnect(EndReason::ResyncStuck)),
            }
            stream.advance(now.boot, self.venue_us, out);
        }
        for symbol in broken {
            self.resync(now, &symbol, out);
        }
        self.settle(now, out);
    }

    /// A connection that lives and tells of no market may be stalled behind its heartbeats. A new
    /// snapshot tells the two apart: one that does not come ends the connection.
    fn ask_a_quiet_market(&mut self, now: Now, out: &mut Vec<Action>) {
        let quiet = now.boot - self.spoke > self.abilities.silence_max;
        let first = self.streams.iter_mut().find(|(_, stream)| !stream.is_refused());
        let Some((symbol, stream)) = first.filter(|_| quiet && self.phase == Phase::Live) else {
            return;
        };
        if !stream.has_valid_book() {
            return;
        }
        let symbol = symbol.clone();
        if self.venue.book_path(&symbol).is_none() {
            stream.book_asked(now.boot);
            self.ask_book_again(&symbol, out);
        } else if self.looked.is_none_or(|at| now.boot - at > self.abilities.silence_max) {
            self.looked = Some(now.boot);
            self.fetch_book(&symbol, out);
        }
    }

    fn instruments_due(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.boot >= self.deadline {
            if self.streams.values().any(|stream| stream.known && !stream.is_refused()) {
                for stream in self.streams.values_mut().filter(|stream| !stream.known) {
                    stream.refuse("its precision could not be learnt".into());
                }
                self.subscribe_known(now, out);
            } else {
                out.push(Action::Reconnect(EndReason::NoInstruments));
            }
        } else if !self.asked_rest
            && (!self.abilities.lists_pairs
                || now.boot + ACK_MAX >= self.deadline + INSTRUMENT_WAIT)
        {
            self.asked_rest = true;
            let mut asked = BTreeSet::new();
            for symbol in self.streams.iter().filter(|(_, s)| !s.known).map(|(symbol, _)| symbol) {
                let (symbol, kind) = (symbol.clone(), FetchKind::Instrument);
                let path = self.venue.instrument_path(&symbol);
                if asked.insert(path.clone()) {
                    out.push(Action::Fetch(Fetch { symbol, kind, path }));
                }
            }
        }
    }

    /// What another region has and this one may lack, connected or not.
    pub fn on_region_update(&mut self, now: Now, told: RegionUpdate, out: &mut Vec<Action>) {
        match told.update {
            Update::Trades(trades) => {
                for trade in trades {
                    if let Some(stream) = self.stream_of(&trade.source) {
                        stream.take_from_region(now.boot, trade, &told.region, out);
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
                let wall_us = now.wall.0.saturating_mul(1_000);
                if at_us <= wall_us.saturating_add(AHEAD_MAX_US)
                    && let Some(stream) = self.stream_of(&source)
                {
                    stream.complete_from_region(now.boot, at_us, out);
                }
            }
        }
    }

    fn stream_of(&mut self, source: &Source) -> Option<&mut Stream> {
        let own = source.venue == self.abilities.venue;
        self.streams.get_mut(&source.symbol).filter(|_| own)
    }

    /// An answer to a [`Fetch`]; `None` when there was none.
    pub fn fetched(&mut self, now: Now, fetch: &Fetch, body: Option<&[u8]>, out: &mut Vec<Action>) {
        match fetch.kind {
            FetchKind::Trades => self.trades_fetched(now, &fetch.symbol, body, out),
            FetchKind::Instrument => self.instruments_fetched(fetch, body),
            FetchKind::Book => self.book_fetched(now, &fetch.symbol, body, out),
        }
        self.settle(now, out);
    }

    fn trades_fetched(
        &mut self,
        now: Now,
        symbol: &Symbol,
        body: Option<&[u8]>,
        out: &mut Vec<Action>,
    ) {
        let Some(stream) = self.streams.get_mut(symbol) else { return };
        let page: Option<TradePage> = body.and_then(|body| {
            let page = self.venue.decode_trades(symbol, body);
            page.inspect_err(|error| {
                let error = error as &dyn std::error::Error;
                tracing::warn!(symbol = symbol.as_str(), error, "trade listing unusable");
            })
            .ok()
        });
        match page {
            Some(page) => stream.take_page(now.boot, page, self.venue.as_ref(), out),
            None => stream.page_failed(now.boot),
        }
    }

    fn instruments_fetched(&mut self, fetch: &Fetch, body: Option<&[u8]>) {
        let Some(body) = body else { return };
        let instruments = match self.venue.decode_instruments(&fetch.symbol, body) {
            Ok(instruments) => instruments,
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(symbol = fetch.symbol.as_str(), error, "pair description unusable");
                return;
            }
        };
        for instrument in instruments {
            if let Some(stream) = self.streams.get_mut(&instrument.symbol) {
                stream.learn(&instrument);
                self.venue.learn(instrument);
            }
        }
        let answered = |symbol: &Symbol| self.venue.instrument_path(symbol) == fetch.path;
        for (symbol, stream) in self.streams.iter_mut().filter(|(symbol, _)| answered(symbol)) {
            if !stream.known {
                let venue = self.abilities.venue;
                tracing::warn!(%venue, %symbol, "the venue lists no such pair");
                stream.refuse("the venue lists no such pair".into());
            }
        }
    }

    /// A snapshot by REST: what changes go on from, or a look at whether a quiet stream lives.
    fn book_fetched(
        &mut self,
        now: Now,
        symbol: &Symbol,
        body: Option<&[u8]>,
        out: &mut Vec<Action>,
    ) {
        let (Some(stream), Some(body)) = (self.streams.get(symbol), body) else { return };
        match self.venue.decode_book(symbol, body) {
            Ok(snapshot) if stream.has_valid_book() => {
                if stream.lacks_change(&snapshot) {
                    self.behind = self.behind.or(Some(now.boot));
                }
            }
            Ok(snapshot) => self.take_book(now, snapshot, out),
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(symbol = symbol.as_str(), error, "book snapshot unusable");
            }
        }
    }

    pub fn report(&self, now: Now) -> FeedReport {
        let silence = self.abilities.silence_max * SYMBOL_SILENCE;
        let symbols = self
            .streams
            .iter()
            .map(|(symbol, stream)| (symbol.clone(), stream.report(now.boot, silence)))
            .collect();
        let delay_us = self.delay.usual_us();
        FeedReport { phase: self.phase, delay_us, symbols, ..self.counts.clone() }
    }
}
