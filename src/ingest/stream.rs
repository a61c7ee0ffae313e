//! One symbol of one venue: its trades in order, its book, and the repair of both.
//!
//! Pure: what is to be done comes out as [`Action`]s, time goes in as an argument.

mod book_repair;
mod gap_repair;

pub use book_repair::{BookVerdict, DOUBTED_WITHIN, Snapshots};

use crate::book::Book;
use crate::feed::{FeedEvent, SymbolReport, SymbolState, Via};
use crate::intake::Action;
use crate::model::{Instrument, Quote, Source, Trade};
use crate::sequence::{MissingIds, ResumePoint, TradeSequence, Verdict};
use crate::venue::{BookMessage, Channel};
use book_repair::BookState;
use cryptorun_core::region::RegionName;
use cryptorun_platform::clock::BootTime;
use gap_repair::{OpenGap, Repair};
use std::collections::VecDeque;
use std::time::Duration;

/// Watermarks closer together than this would only fill the queue.
const WATERMARK_STEP_US: u64 = 500_000;

#[derive(Debug)]
pub struct Stream {
    pub source: Source,
    /// The precision was learnt on this connection.
    pub known: bool,
    price_scale: u8,
    qty_scale: u8,
    sequence: TradeSequence,
    /// Trades of this connection have joined the sequence: nothing was missed unnoticed.
    joined: bool,
    gaps: Vec<OpenGap>,
    repair: Repair,
    /// What comes by this connection.
    channels: &'static [Channel],
    book: Book,
    snapshots: Snapshots,
    book_state: BookState,
    book_at_us: u64,
    /// The last change of the book, where the venue numbers them.
    change: Option<u64>,
    /// The next change may overlap with the snapshot.
    joins: bool,
    early: VecDeque<BookMessage>,
    last_quote: Option<Quote>,
    /// Since when there is no book to trust, and when that was so before.
    doubted_since: Option<BootTime>,
    doubts: VecDeque<(BootTime, BootTime)>,
    crossed_since: Option<BootTime>,
    last_data: Option<BootTime>,
    cut_since: Option<BootTime>,
    report: SymbolReport,
}

impl Stream {
    pub fn new(
        source: Source,
        channels: &'static [Channel],
        book: Book,
        snapshots: Snapshots,
        resume: Option<&ResumePoint>,
    ) -> Self {
        let missing = resume.map(|resume| resume.missing.as_slice()).unwrap_or_default();
        let gap = |missing: &MissingIds| OpenGap {
            ids: missing.ids,
            since_us: missing.since_us,
            opened: None,
        };
        Self {
            source,
            known: false,
            price_scale: 0,
            qty_scale: 0,
            sequence: TradeSequence::resume(resume),
            joined: false,
            gaps: missing.iter().map(gap).collect(),
            repair: Repair::Idle,
            channels,
            book,
            snapshots,
            book_state: BookState::Unasked,
            book_at_us: 0,
            change: None,
            joins: false,
            early: VecDeque::new(),
            last_quote: None,
            doubted_since: None,
            doubts: VecDeque::new(),
            crossed_since: None,
            last_data: None,
            cut_since: None,
            report: SymbolReport::default(),
        }
    }

    /// A new connection: what was known of the book and the channels no longer holds.
    pub fn connected(&mut self, now: BootTime) {
        self.known = false;
        self.report.refusal = None;
        self.doubted_since = self.doubted_since.or(Some(now));
        self.gaps.iter_mut().for_each(|gap| gap.opened = gap.opened.or(Some(now)));
    }

    pub fn learn(&mut self, instrument: &Instrument) {
        self.known = true;
        (self.price_scale, self.qty_scale) = (instrument.price_scale, instrument.qty_scale);
    }

    pub fn disconnected(&mut self, now: BootTime) {
        self.joined = false;
        self.book_state = BookState::Unasked;
        self.doubted_since = self.doubted_since.or(Some(now));
        self.early.clear();
        self.crossed_since = None;
        self.cut_since = self.cut_since.or(Some(now));
        // Whatever was asked for went with the connection's other work.
        self.repair = Repair::Idle;
    }

    /// Goes on where another connection left off, which heard the same for a while.
    pub fn take_over(&mut self, now: BootTime, before: Self) {
        (self.sequence, self.gaps) = (before.sequence, before.gaps);
        self.joined |= before.joined;
        self.last_quote = self.last_quote.or(before.last_quote);
        self.last_data = self.last_data.max(before.last_data);
        // What its own beginning took, nobody saw.
        self.doubts = before.doubts;
        match (self.doubted_since, before.doubted_since) {
            (Some(own), before) => self.doubted_since = before.or(Some(own)),
            (None, before) => self.doubts.extend(before.map(|since| (since, now))),
        }
        let own = std::mem::replace(&mut self.report, before.report);
        self.report.refusal = own.refusal;
        self.report.checksums_passed += own.checksums_passed;
        self.report.checksums_failed += own.checksums_failed;
        self.report.resyncs += own.resyncs;
    }

    /// A trade that another connection may have brought as well.
    pub fn take_from_connection(&mut self, now: BootTime, trade: Trade, out: &mut Vec<Action>) {
        if !self.sequence.has_seen(trade.id) {
            self.take_trade(now, trade, out);
        }
    }

    pub fn refuse(&mut self, reason: String) {
        self.report.refusal = Some(reason);
    }

    pub fn is_refused(&self) -> bool {
        self.report.refusal.is_some()
    }

    pub fn take_trade(&mut self, now: BootTime, trade: Trade, out: &mut Vec<Action>) {
        self.touch(now);
        self.joined = true;
        match self.sequence.observe(&trade) {
            Verdict::Duplicate => {
                self.report.duplicates += 1;
                return;
            }
            Verdict::Next => {}
            Verdict::Fills => {
                self.send(trade, Via::Feed, out);
                self.close_filled(out);
                return;
            }
            Verdict::AfterGap { missing, since_us } => self.open_gap(now, missing, since_us, out),
        }
        self.send(trade, Via::Feed, out);
    }

    /// A trade that another region had. It says nothing about this connection.
    pub fn take_from_region(
        &mut self,
        now: BootTime,
        trade: Trade,
        region: &RegionName,
        out: &mut Vec<Action>,
    ) {
        if !self.sequence.has_seen(trade.id) {
            self.take_repaired(now, trade, region, out);
        }
    }

    /// The same of one that may have been seen, and is to be stored all the same.
    pub fn take_repaired(
        &mut self,
        now: BootTime,
        trade: Trade,
        region: &RegionName,
        out: &mut Vec<Action>,
    ) {
        if let Verdict::AfterGap { missing, since_us } = self.sequence.observe(&trade) {
            self.open_gap(now, missing, since_us, out);
        }
        self.report.backfilled += 1;
        self.send(trade, Via::Region(region.clone()), out);
        self.close_filled(out);
    }

    /// Another region has told all that there was up to then: it counts while nothing is heard here.
    pub fn complete_from_region(&mut self, now: BootTime, at_us: u64, out: &mut Vec<Action>) {
        if !self.joined && !self.holds_watermark(now) {
            self.complete_to(at_us, out);
        }
    }

    fn send(&mut self, trade: Trade, via: Via, out: &mut Vec<Action>) {
        self.report.trades += 1;
        out.push(Action::Emit(FeedEvent::Trade(trade, via)));
    }

    /// Says how far this source is complete, by the venue's own clock.
    pub fn advance(&mut self, now: BootTime, venue_us: u64, out: &mut Vec<Action>) {
        if self.joined && !self.holds_watermark(now) {
            self.complete_to(venue_us, out);
        }
    }

    fn complete_to(&mut self, venue_us: u64, out: &mut Vec<Action>) {
        if venue_us >= self.report.watermark_us.saturating_add(WATERMARK_STEP_US) {
            self.report.watermark_us = venue_us;
            let source = self.source.clone();
            out.push(Action::Emit(FeedEvent::Watermark { source, at_us: venue_us }));
        }
    }

    pub fn report(&self, now: BootTime, silence_max: Duration) -> SymbolReport {
        SymbolReport {
            state: self.state(now, silence_max),
            last_trade: self.sequence.last(),
            gaps_open: self.gaps.len() as u32
                + u32::from(matches!(self.book_state, BookState::Invalid { .. })),
            ids_missing: self.sequence.missing().count(),
            ids_lost: self.sequence.given_up(),
            quote: self.quote(),
            last_quote: self.last_quote,
            doubted: self.unverified_for(now),
            ..self.report.clone()
        }
    }

    fn state(&self, now: BootTime, silence_max: Duration) -> SymbolState {
        if self.is_refused() {
            return SymbolState::Refused;
        }
        if let Some(since) = self.cut_since {
            return SymbolState::Stale { since };
        }
        let book_gap = match self.book_state {
            BookState::Invalid { since, .. } => Some(since),
            BookState::Unasked | BookState::Waiting { .. } | BookState::Valid => None,
        };
        if let Some(since) = self.gaps.iter().filter_map(|gap| gap.opened).chain(book_gap).min() {
            return SymbolState::Gap { since };
        }
        match self.last_data {
            Some(at) if now - at > silence_max => SymbolState::Stale { since: at + silence_max },
            Some(_) if self.is_whole() => SymbolState::Live,
            _ => SymbolState::Waiting,
        }
    }

    fn is_whole(&self) -> bool {
        (self.joined || !self.channels.contains(&Channel::Trade)) && self.has_its_book()
    }

    /// A trade may take its time in a quiet market; nothing else is to come.
    pub fn is_fully_subscribed(&self) -> bool {
        self.is_refused() || self.has_its_book()
    }

    fn touch(&mut self, now: BootTime) {
        self.last_data = Some(now);
        self.cut_since = None;
    }
}
