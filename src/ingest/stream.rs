//! The state of one pair at one venue: its trade sequence, its order book and its subscriptions.
//!
//! There is no I/O here: the time is an argument, and work to be done is returned as [`IntakeAction`]s.

mod book_depth;
mod book_repair;
mod book_visits;
mod confirmation;
mod gaps;
mod renumbering;
mod subscription;
mod tally;

pub use book_repair::UNVERIFIED_WINDOW;
pub(crate) use book_repair::VerifiedBook;
pub use confirmation::{ConfirmationResult, ConfirmationTiming, LIST_LAG_US, REFRESH_AFTER};
pub use subscription::{SubscriptionFailure, SubscriptionRequest};
pub(crate) use tally::{Reading, Tally, TickerTimes};

use crate::feed::{
    Fact, FeedEvent, Latest, SetAside, SetAsideCause, SymbolReport, SymbolState, Via,
};
use crate::intake::{Actions, IntakeAction};
use crate::model::{Instrument, PairStatus, Source, Symbol, Trade};
use crate::sequence::{ResumePoint, SequenceVerdict, SeriesAssignment, TradeSequence};
use crate::venue::{Capabilities, Channel};
use book_visits::BookVisits;
use confirmation::Confirmation;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use gaps::OpenGap;
use renumbering::Renumbering;
use subscription::Subscription;

/// The minimum distance between watermarks within a minute. More frequent ones would only fill the event log.
const WATERMARK_STEP_US: Micros = Micros(500_000);

#[derive(Debug)]
pub struct Stream {
    pub source: Source,
    /// The pair's precision and status from the venue's list of pairs. Kept across connections, so reconnecting does
    /// not depend on REST.
    instrument: Option<Instrument>,
    /// Whether the pair is missing from the venue's latest list.
    is_unlisted: bool,
    /// Whether the venue has traded the pair at any time since this process started.
    was_traded: bool,
    /// The subscription to the pair's trades. Like `book_subscription`, it is `None` if this connection does not carry
    /// that channel.
    trade_subscription: Option<Subscription>,
    book_subscription: Option<Subscription>,
    sequence: TradeSequence,
    /// Whether a streamed trade or a REST check has shown the pair's latest trade id since subscribing. Until then,
    /// trades from before the subscription could be missing without a detected gap.
    is_latest_trade_known: bool,
    confirmation: Confirmation,
    /// The time up to which the venue has confirmed that there is no trade after the last known one.
    confirmed_to_us: Micros,
    confirmation_order: u64,
    tally: Tally,
    /// The id of the last trade that the current subscription delivered.
    last_streamed_id: Option<TradeId>,
    /// The id of the pair's last trade before the venue most recently halted trading in the pair.
    last_id_before_halt: Option<TradeId>,
    /// A halt that has been seen and not yet emitted.
    unreported_halt: Option<Latest>,
    suspected_renumbering: Option<Renumbering>,
    gaps: Vec<OpenGap>,
    book: VerifiedBook,
    visits: BookVisits,
    disconnected_since: Option<BootTime>,
    report: SymbolReport,
}

impl Stream {
    /// Creates a pair's stream on a connection with these capabilities. `depth` is the venue's setting of that name.
    pub fn of_venue(
        venue: &Capabilities,
        symbol: Symbol,
        depth: Option<usize>,
        resume: Option<&ResumePoint>,
    ) -> Self {
        let book = VerifiedBook::new(venue.book_extent, depth);
        Self::with_book(Source { venue: venue.venue, symbol }, venue.channels, book, resume)
    }

    /// Creates a stream that carries only trades.
    pub fn of_trades(source: Source, resume: Option<&ResumePoint>) -> Self {
        Self::with_book(source, &[Channel::Trade], VerifiedBook::default(), resume)
    }

    fn with_book(
        source: Source,
        channels: &[Channel],
        book: VerifiedBook,
        resume: Option<&ResumePoint>,
    ) -> Self {
        let missing = resume.map(|resume| resume.missing.as_slice()).unwrap_or_default();
        let subscription = |channel| channels.contains(&channel).then(Subscription::default);
        Self {
            source,
            instrument: None,
            is_unlisted: false,
            was_traded: false,
            trade_subscription: subscription(Channel::Trade),
            book_subscription: subscription(Channel::Book),
            sequence: TradeSequence::resume(resume),
            is_latest_trade_known: false,
            confirmation: Confirmation::default(),
            confirmed_to_us: Micros::ZERO,
            confirmation_order: 0,
            tally: Tally::default(),
            last_streamed_id: None,
            last_id_before_halt: None,
            unreported_halt: None,
            suspected_renumbering: None,
            gaps: missing.iter().map(|it| OpenGap::new(it.ids, it.since_us, None)).collect(),
            book,
            visits: BookVisits::default(),
            disconnected_since: None,
            report: SymbolReport::default(),
        }
    }

    pub fn connected(&mut self, now: BootTime) {
        self.book.reset(now);
        self.gaps.iter_mut().for_each(|gap| gap.opened = gap.opened.or(Some(now)));
    }

    pub fn disconnected(&mut self, now: BootTime) {
        (self.is_latest_trade_known, self.last_streamed_id) = (false, None);
        self.suspected_renumbering.iter_mut().for_each(|it| it.is_requested = false);
        self.disconnected_since = self.disconnected_since.or(Some(now));
        self.book.reset(now);
        self.subscriptions().for_each(Subscription::disconnected);
        // REST requests are dropped with their connection.
        self.confirmation = Confirmation::default();
    }

    /// Updates the pair's entry from the venue's list; `listed` is `None` if the list lacks the pair.
    pub fn update_listing(&mut self, now: BootTime, listed: Option<Instrument>) {
        let (was_traded_now, scales) = (self.is_traded(), self.price_and_qty_scales());
        self.is_unlisted = listed.is_none();
        self.instrument = listed.or(self.instrument.take());
        if self.is_traded() && !was_traded_now {
            // The venue may have dropped the subscriptions while the pair was halted.
            (self.was_traded, self.is_latest_trade_known) = (true, false);
            self.confirmation = Confirmation::default();
            self.book.discard(now);
            self.resubscribe();
        } else if was_traded_now && !self.is_traded() {
            // Trading has stopped, so no later trade id can reveal a gap. A REST request must check that the final
            // trades arrived.
            self.is_latest_trade_known = false;
            self.confirmation.on_subscribed(now);
            // The halt may end before that response, and a price break needs to know of it. So it is reported with the
            // time that is already proven.
            self.unreported_halt = self.sequence.last().map(|last| {
                let to_us = self.confirmed_to_us.max(last.at_us);
                Latest { last_id: Some(last.id), to_us, is_halted: true }
            });
        } else if self.is_traded() && scales != self.price_and_qty_scales() {
            tracing::info!(source = %self.source, "tick size changed; reloading the book");
            self.book.discard(now);
            self.book_subscription.iter_mut().for_each(Subscription::renew);
        }
    }

    pub fn instrument(&self) -> Option<&Instrument> {
        self.instrument.as_ref()
    }

    /// Returns whether the pair is known to be in the venue's list or known to be absent from it.
    pub fn is_listing_known(&self) -> bool {
        self.is_unlisted || self.instrument.is_some()
    }

    /// Returns whether the venue publishes data for the pair now.
    pub fn is_traded(&self) -> bool {
        !self.is_unlisted && self.instrument.as_ref().is_some_and(|it| it.status.has_data())
    }

    /// Returns whether the venue has stopped trading the pair since this process started.
    pub fn is_halted(&self) -> bool {
        self.was_traded && !self.is_traded()
    }

    fn price_and_qty_scales(&self) -> (u8, u8) {
        self.instrument.as_ref().map_or((0, 0), |it| (it.price_scale, it.qty_scale))
    }

    /// Continues where another connection stopped, after both have received the same data for a while.
    pub fn take_over(&mut self, now: BootTime, before: Self) {
        (self.sequence, self.gaps) = (before.sequence, before.gaps);
        self.is_latest_trade_known |= before.is_latest_trade_known;
        (self.confirmation_order, self.last_id_before_halt) =
            (before.confirmation_order, before.last_id_before_halt);
        // This connection saw its trade ids without knowing about earlier restarts of the venue's numbering, so discard
        // the state that is based on those ids.
        (self.confirmation, self.last_streamed_id, self.suspected_renumbering) =
            (Confirmation::default(), None, None);
        self.tally = Tally::default();
        self.confirmation.on_subscribed(now);
        self.was_traded |= before.was_traded;
        self.book.take_over(now, before.book);
        let own = std::mem::replace(&mut self.report, before.report);
        self.report.checksums_passed += own.checksums_passed;
        self.report.checksums_failed += own.checksums_failed;
        self.report.book_resyncs += own.book_resyncs;
    }

    /// Handles a trade from the overlap of two connections, which the previous connection may also have delivered.
    pub fn on_overlap_trade(&mut self, now: BootTime, trade: Trade, out: &mut Actions) {
        if !matches!(self.sequence.assign_series(trade.clone()), SeriesAssignment::Known(it) if self.sequence.has_seen(it.id))
        {
            self.on_trade(now, trade, out);
        }
    }

    /// Handles a trade from the venue's stream.
    pub fn on_trade(&mut self, now: BootTime, trade: Trade, out: &mut Actions) {
        self.on_trade_of_fills(now, trade, self.usual_fills(), out);
    }

    /// Handles a trade from the venue's stream that merges this many fills, if that is known.
    pub fn on_trade_of_fills(
        &mut self,
        now: BootTime,
        trade: Trade,
        fills: Option<u64>,
        out: &mut Actions,
    ) {
        (self.is_latest_trade_known, self.disconnected_since) = (true, None);
        let Some(trade) = self.assign_series(now, trade, true) else { return };
        self.confirmation.on_streamed_trade(now, trade.id);
        self.last_streamed_id = Some(trade.id);
        match self.track_trade_id(now, &trade, fills, out) {
            SequenceVerdict::Duplicate => self.report.duplicates += 1,
            SequenceVerdict::Next | SequenceVerdict::AfterGap { .. } => {
                self.emit_trade(trade, Via::Feed, out)
            }
            SequenceVerdict::FillsGap => {
                self.emit_trade(trade, Via::Feed, out);
                self.close_filled_gaps(out);
            }
        }
    }

    /// Emits a trade from REST or from another region, unless it has been seen.
    pub fn backfill(&mut self, now: BootTime, trade: Trade, via: Via, out: &mut Actions) {
        if !self.sequence.has_seen(trade.id) {
            self.emit_backfilled(now, trade, via, out);
        }
    }

    /// Emits a trade from REST or from another region, even if it has been seen.
    pub(crate) fn emit_backfilled(
        &mut self,
        now: BootTime,
        trade: Trade,
        via: Via,
        out: &mut Actions,
    ) {
        if self.sequence.is_in_later_series(trade.id) {
            return; // This trade follows a restart of the venue's numbering. It is fetched again once the first trade after the restart is known.
        }
        self.track_trade_id(now, &trade, self.usual_fills(), out);
        self.report.backfilled += 1;
        self.emit_trade(trade, via, out);
        self.close_filled_gaps(out);
    }

    fn track_trade_id(
        &mut self,
        now: BootTime,
        trade: &Trade,
        fills: Option<u64>,
        out: &mut Actions,
    ) -> SequenceVerdict {
        let verdict = self.sequence.observe(trade);
        match verdict {
            SequenceVerdict::Next => self.tally.add(trade, fills),
            SequenceVerdict::AfterGap { missing, since_us } => {
                self.tally = Tally::default();
                self.open_gap(now, missing, since_us..trade.at_us, out);
            }
            SequenceVerdict::FillsGap | SequenceVerdict::Duplicate => {}
        }
        self.begin_tally(trade, fills);
        verdict
    }

    /// Begins an empty tally with `trade`, if that is the pair's last trade.
    fn begin_tally(&mut self, trade: &Trade, fills: Option<u64>) {
        if self.tally.is_empty() && self.sequence.last().is_some_and(|last| last.id == trade.id) {
            self.tally.add(trade, fills);
        }
    }

    /// Returns the number of fills in a trade, unless the venue merges them.
    fn usual_fills(&self) -> Option<u64> {
        let counts = self.source.venue.spec().ticker_api.counts.as_ref();
        (!counts.is_some_and(|it| it.counts_fills)).then_some(1)
    }

    fn emit_trade(&mut self, trade: Trade, via: Via, out: &mut Actions) {
        self.confirmation.on_new_trade(&trade);
        self.report.trades += 1;
        out.push(IntakeAction::Emit(FeedEvent::Trade(trade, via)));
    }

    fn emit_evidence(&self, fact: Fact, out: &mut Actions) {
        out.push(IntakeAction::Emit(FeedEvent::Evidence { source: self.source.clone(), fact }));
    }

    /// Applies information about the pair's trade ids that another region obtained from the venue.
    pub fn on_region_evidence(&mut self, now: BootTime, fact: Fact, out: &mut Actions) {
        match fact {
            Fact::Latest(latest) => self.on_region_confirmation(now, latest),
            Fact::SeriesBegan(first)
                if self.sequence.last().is_none() || self.sequence.is_in_later_series(first.id) =>
            {
                self.enter_series(first, out);
            }
            Fact::SeriesBegan(_) | Fact::NotIssued(_) | Fact::NotRecorded(_) => {}
        }
    }

    /// Advances the watermark because another region has sent every trade up to `at_us`. Does nothing while this
    /// region's own connection is up to date with the pair's trades.
    pub fn on_region_watermark(&mut self, now: BootTime, at_us: Micros, out: &mut Actions) {
        if !self.is_latest_trade_known {
            self.move_watermark_to(now, at_us, out);
        }
    }

    /// Advances the pair's watermark to `stream_us`, the venue time that this connection has reached. If the venue has halted
    /// the pair, uses `listed_us` instead, the time at which the venue's list last showed the halt.
    pub fn advance_watermark(
        &mut self,
        now: BootTime,
        stream_us: Micros,
        listed_us: Micros,
        out: &mut Actions,
    ) {
        if self.trade_subscription.is_none() || !self.is_listing_known() {
            return;
        }
        if let Some(halt) = self.unreported_halt.take() {
            self.emit_evidence(Fact::Latest(halt), out);
        }
        if self.is_traded() {
            if self.is_latest_trade_known {
                self.move_watermark_to(now, stream_us, out);
            }
        } else if !self.may_lack_last_trades() {
            let at_us = if self.is_halted() { listed_us } else { listed_us.max(stream_us) };
            self.move_watermark_to(now, at_us, out);
            self.report_no_trades_while_halted(at_us, out);
        }
    }

    fn move_watermark_to(&mut self, now: BootTime, at_us: Micros, out: &mut Actions) {
        let last_us = self.report.watermark_us;
        let moves = at_us >= last_us.saturating_add(WATERMARK_STEP_US).min(last_us.minute().end());
        if moves && !self.is_watermark_blocked(now) {
            self.report.watermark_us = at_us;
            if self.is_latest_trade_known {
                self.confirmation.postpone(now);
            }
            let source = self.source.clone();
            out.push(IntakeAction::Emit(FeedEvent::Watermark { source, at_us }));
        }
    }

    pub fn report(&self, now: BootTime) -> SymbolReport {
        let set_aside = self.set_aside();
        let quote = self.book.quote(self.price_and_qty_scales()).filter(|_| self.is_traded());
        SymbolReport {
            state: self.state(now, set_aside.as_ref()),
            last_trade: self.sequence.last(),
            is_listing_known: self.is_listing_known(),
            gaps_open: self.gaps.len() as u32 + u32::from(self.book.broken_since().is_some()),
            ids_missing: self.sequence.missing().count(),
            quote,
            liquidity: self
                .visits
                .sample(now)
                .filter(|_| self.is_traded())
                .or(quote.and(self.book.liquidity.latest())),
            last_quote: self.book.last_quote,
            unverified_for: self.book.unverified_for(now),
            set_aside,
            ..self.report.clone()
        }
    }

    /// Returns the reason why the pair or its book is not streamed, if there is one.
    pub fn set_aside(&self) -> Option<SetAside> {
        if self.is_listing_known() && !self.is_traded() {
            let (cause, reason) = match self.instrument.as_ref().filter(|_| !self.is_unlisted) {
                None => (SetAsideCause::Delisted, "the venue lists no such pair"),
                Some(Instrument { status: PairStatus::Delisted, .. }) => {
                    (SetAsideCause::Delisted, "the venue has delisted the pair")
                }
                Some(_) => (SetAsideCause::Suspended, "the venue has suspended the pair"),
            };
            let cause = if self.was_traded { cause } else { SetAsideCause::Unlisted };
            return Some(SetAside { cause, reason: reason.to_owned() });
        }
        let of = |subscription: &Option<Subscription>, cause| {
            Some(SetAside { cause, reason: subscription.as_ref()?.set_aside_reason.clone()? })
        };
        of(&self.trade_subscription, SetAsideCause::Refused)
            .or_else(|| of(&self.book_subscription, SetAsideCause::Book))
    }

    fn state(&self, now: BootTime, set_aside: Option<&SetAside>) -> SymbolState {
        if set_aside.is_some_and(|it| it.cause != SetAsideCause::Book) {
            return SymbolState::Refused;
        }
        if let Some(since) = self.disconnected_since {
            return SymbolState::Stale { since };
        }
        let gaps = self.gaps.iter().filter_map(|gap| gap.opened);
        if let Some(since) = gaps.chain(self.book.broken_since()).min() {
            return SymbolState::Gap { since };
        }
        let has_trades = self.is_latest_trade_known || self.trade_subscription.is_none();
        let has_book = self.is_book_ready() || self.visits.sample(now).is_some();
        if has_trades && has_book { SymbolState::Live } else { SymbolState::Waiting }
    }

    fn is_book_ready(&self) -> bool {
        self.book.is_valid() || self.book_subscription.is_none()
    }

    /// Returns whether the pair is set aside, or has an active trade subscription and a valid book where those are
    /// needed.
    pub fn is_fully_subscribed(&self) -> bool {
        let has_trades = self.trade_subscription.as_ref().is_none_or(Subscription::is_active);
        self.set_aside().is_some() || (has_trades && self.is_book_ready())
    }
}
