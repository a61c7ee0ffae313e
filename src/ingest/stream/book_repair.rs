//! Maintains a pair's order book: loads a snapshot, verifies every update, and reloads the book when it becomes
//! invalid. A book that keeps failing is set aside, which means unsubscribed and retried later; the pair's trades
//! continue.

use super::Stream;
use super::book_depth::BookDepth;
use crate::book::Book;
use crate::feed::{BookGap, FeedEvent, FeedGap};
use crate::intake::{Actions, FetchKind, IntakeAction};
use crate::liquidity::LiquidityMeter;
use crate::model::Quote;
use crate::rest::Priority;
use crate::venue::{BookExtent, BookMessage, Channel, ChecksumResult, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The maximum number of updates buffered while a REST snapshot is in flight. A busy book has ten a second.
const BUFFERED_UPDATES_MAX: usize = 1_000;

/// A book may be crossed briefly between two messages. If it stays crossed for longer than this, it is corrupt.
const CROSSED_MAX: Duration = Duration::from_secs(1);

/// The time within which the stream must send a requested snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The wait after a failed REST snapshot; doubled each time, up to the maximum.
const SNAPSHOT_RETRY_FIRST: Duration = Duration::from_secs(1);
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(30);

/// A book receives no updates while its subscription is renewed. It is not measured if that takes longer than this.
const RENEWAL_GRACE: Duration = Duration::from_secs(1);

/// If a book becomes invalid more often than this within [`STABLE_AFTER`], it is unsubscribed and retried later.
const FAILURES_MAX: usize = 6;
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The window over which a book's unverified time is reported.
pub const UNVERIFIED_WINDOW: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Waiting for the first snapshot of a connection.
    #[default]
    Starting,
    /// Out of date without an error, for example after a change of tick size.
    Discarded,
    Valid,
    Broken {
        since: BootTime,
        cause: BookGap,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum SnapshotRequest {
    #[default]
    NotNeeded,
    /// A snapshot must be fetched by REST.
    Due {
        at: BootTime,
    },
    Requested {
        since: BootTime,
    },
}

#[derive(Debug, Default)]
pub(crate) struct VerifiedBook {
    levels: Book,
    extent: BookExtent,
    depth: BookDepth,
    pub(super) liquidity: LiquidityMeter,
    state: State,
    snapshot: SnapshotRequest,
    fetch_failures: u32,
    /// The times at which the book became invalid within the last [`STABLE_AFTER`].
    recent_failures: VecDeque<BootTime>,
    last_update_time_us: Micros,
    /// The sequence number of the last applied update, if the venue numbers updates.
    last_update_id: Option<u64>,
    /// Whether the next update is the first after a snapshot, and so may overlap it.
    may_overlap_snapshot: bool,
    buffered_updates: VecDeque<BookMessage>,
    pub(super) last_quote: Option<Quote>,
    /// Since when the book has not been valid. `unverified_spans` holds the earlier periods in which it was not valid.
    unverified_since: Option<BootTime>,
    unverified_spans: VecDeque<(BootTime, BootTime)>,
    crossed_since: Option<BootTime>,
}

impl VerifiedBook {
    /// Creates an empty book. A configured `depth` is that of every subscription, or of the deepest REST snapshot.
    pub(crate) fn new(extent: BookExtent, depth: Option<usize>) -> Self {
        let depth = match (extent, depth) {
            (BookExtent::Whole | BookExtent::Best(_), _) => BookDepth::default(),
            (BookExtent::Subscribed, Some(levels)) => BookDepth::fixed(levels),
            (BookExtent::Subscribed | BookExtent::Fetched, most) => BookDepth::growing(most),
        };
        Self { extent, depth, ..Self::default() }
    }

    /// Returns whether the stream sends a snapshot after each subscription. If not, snapshots are fetched by REST.
    fn streams_snapshots(&self) -> bool {
        self.extent != BookExtent::Fetched
    }

    /// Discards the state that belongs to a connection.
    pub(super) fn reset(&mut self, now: BootTime) {
        self.invalidate(now, State::Starting);
        self.snapshot = SnapshotRequest::NotNeeded;
        self.buffered_updates.clear();
    }

    /// Stops quoting from the book until the next snapshot. A gap that was already reported for the book stays open
    /// until then.
    pub(super) fn discard(&mut self, now: BootTime) {
        if self.state == State::Valid {
            self.invalidate(now, State::Discarded);
        }
        self.depth.on_request_failed(now);
        self.snapshot = SnapshotRequest::NotNeeded;
        self.buffered_updates.clear();
    }

    fn invalidate(&mut self, now: BootTime, state: State) {
        (self.state, self.crossed_since) = (state, None);
        self.liquidity.discard();
        self.unverified_since = self.unverified_since.or(Some(now));
    }

    pub(super) fn on_subscription_requested(&mut self, now: BootTime) {
        if self.streams_snapshots() {
            self.depth.on_requested();
            self.snapshot = SnapshotRequest::Requested { since: now };
        }
    }

    /// Handles an acknowledged subscription by scheduling a REST snapshot, if the venue needs one. Updates arrive from
    /// now on, so they can be applied on top of that snapshot.
    pub(super) fn on_subscribed(&mut self, now: BootTime) {
        if !self.streams_snapshots() {
            self.snapshot = SnapshotRequest::Due { at: now };
        }
    }

    pub(super) fn take_over(&mut self, now: BootTime, before: Self) {
        self.last_quote = self.last_quote.or(before.last_quote);
        self.liquidity.take_over(before.liquidity);
        // Keep the old connection's record of when its book was invalid, because readers used that book while the new
        // book was loading.
        self.unverified_spans = before.unverified_spans;
        match (self.unverified_since, before.unverified_since) {
            (Some(own), before) => self.unverified_since = before.or(Some(own)),
            (None, before) => self.unverified_spans.extend(before.map(|since| (since, now))),
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.state == State::Valid
    }

    pub(super) fn broken_since(&self) -> Option<BootTime> {
        match self.state {
            State::Broken { since, .. } => Some(since),
            State::Starting | State::Discarded | State::Valid => None,
        }
    }

    pub(super) fn quote(&self, (price_scale, qty_scale): (u8, u8)) -> Option<Quote> {
        let trusted = self.is_valid() && !self.levels.is_crossed();
        let (bid, ask) = (self.levels.best_bid()?, self.levels.best_ask()?);
        (trusted && bid.is_known() && ask.is_known()).then_some(Quote {
            bid,
            ask,
            price_scale,
            qty_scale,
            at_us: self.last_update_time_us,
        })
    }

    pub(super) fn unverified_for(&self, now: BootTime) -> Duration {
        let current = self.unverified_since.map(|since| (since, now));
        let spans = self.unverified_spans.iter().copied().chain(current);
        let within = |(from, to): (BootTime, BootTime)| {
            (now - from).min(UNVERIFIED_WINDOW).saturating_sub(now - to)
        };
        spans.map(within).sum()
    }

    /// Loads a snapshot and applies the buffered updates. Returns false if an update is missing.
    fn load_snapshot(&mut self, snapshot: &BookMessage) -> bool {
        let depth = self.depth.on_loaded(snapshot.bids.len().max(snapshot.asks.len()));
        self.levels = match self.extent {
            BookExtent::Whole | BookExtent::Fetched => Book::default(),
            BookExtent::Best(levels) => Book::of_best(levels),
            BookExtent::Subscribed => Book::new(depth),
        };
        self.levels.load_snapshot(&snapshot.bids, &snapshot.asks);
        if self.extent == BookExtent::Fetched {
            self.levels.mark_truncated(depth);
        }
        (self.last_update_id, self.may_overlap_snapshot) =
            (snapshot.update_range.map(|range| range.last), true);
        (self.snapshot, self.fetch_failures) = (SnapshotRequest::NotNeeded, 0);
        while let Some(change) = self.buffered_updates.pop_front() {
            if !self.apply(&change) {
                self.buffered_updates.push_front(change);
                return false;
            }
        }
        true
    }

    /// Applies an update unless the book already includes it. Returns false if earlier updates are missing.
    fn apply(&mut self, change: &BookMessage) -> bool {
        if let (Some(at), Some(range)) = (self.last_update_id, change.update_range) {
            let is_next = range.after == at
                || (self.may_overlap_snapshot && range.after < at && range.last > at);
            if !is_next {
                return range.last <= at;
            }
            (self.last_update_id, self.may_overlap_snapshot) = (Some(range.last), false);
        }
        self.levels.apply(&change.bids, &change.asks);
        true
    }

    /// Follows a recorded message without requesting anything, and returns whether it was verified. After a fault,
    /// nothing is verified until the next snapshot.
    pub(crate) fn replay(
        &mut self,
        message: &BookMessage,
        venue: &dyn VenueAdapter,
    ) -> Result<bool, BookGap> {
        if !message.snapshot && !self.is_valid() {
            self.buffer_update(message);
            return Ok(false);
        }
        if message.snapshot {
            self.depth = BookDepth::fixed(self.depth.most());
        }
        let follows =
            if message.snapshot { self.load_snapshot(message) } else { self.apply(message) };
        let verify = |sum| venue.verify_checksum(&self.levels, &message.symbol, sum);
        let result = match message.checksum.map(verify) {
            _ if !follows => Err(BookGap::SequenceGap),
            Some(ChecksumResult::Failed { .. }) => Err(BookGap::ChecksumMismatch),
            _ => Ok(true),
        };
        self.state = if result.is_ok() { State::Valid } else { State::Discarded };
        result
    }

    pub(crate) fn is_crossed(&self) -> bool {
        self.is_valid() && self.levels.is_crossed()
    }

    fn buffer_update(&mut self, change: &BookMessage) {
        if !self.streams_snapshots() {
            if self.buffered_updates.len() == BUFFERED_UPDATES_MAX {
                self.buffered_updates.pop_front();
            }
            self.buffered_updates.push_back(change.clone());
        }
    }
}

impl Stream {
    /// Returns the levels per side that a subscription to this channel must request, if the venue needs a number.
    pub fn subscription_depth(&self, channel: Channel) -> Option<usize> {
        let has_depth = channel == Channel::Book && self.book.extent == BookExtent::Subscribed;
        has_depth.then(|| self.book.depth.wanted())
    }

    pub fn on_book_message(
        &mut self,
        now: BootTime,
        message: &BookMessage,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        let is_subscribed = self.is_subscribed(Channel::Book);
        if !is_subscribed && self.requested_since(Channel::Book).is_none() {
            return; // The book is no longer subscribed; this message was already in flight.
        }
        let book = &mut self.book;
        if message.snapshot {
            if !book.load_snapshot(message) {
                return self.invalidate_book(now, BookGap::SequenceGap, out);
            }
        } else if book.is_valid() {
            let follows = book.apply(message);
            if !follows || book.snapshot != SnapshotRequest::NotNeeded {
                book.buffer_update(message);
            }
            if !follows {
                return self.invalidate_book(now, BookGap::SequenceGap, out);
            }
        } else if book.state == State::Starting && book.streams_snapshots() && is_subscribed {
            return self.invalidate_book(now, BookGap::NoSnapshot, out);
        } else {
            return book.buffer_update(message);
        }
        let verify = |sum| venue.verify_checksum(&self.book.levels, &message.symbol, sum);
        match message.checksum.map(verify) {
            Some(ChecksumResult::Failed { .. }) => {
                self.report.checksums_failed += 1;
                return self.invalidate_book(now, BookGap::ChecksumMismatch, out);
            }
            Some(ChecksumResult::Passed) => self.report.checksums_passed += 1,
            None => {}
        }
        if message.snapshot {
            self.on_snapshot_verified(now, out);
        }
        let (scales, book) = (self.price_and_qty_scales(), &mut self.book);
        book.last_update_time_us =
            message.at_us.unwrap_or(Micros::ZERO).max(book.last_update_time_us);
        book.crossed_since = book.levels.is_crossed().then(|| book.crossed_since.unwrap_or(now));
        book.last_quote = book.quote(scales).or(book.last_quote);
        book.liquidity.on_book_changed();
    }

    fn on_snapshot_verified(&mut self, now: BootTime, out: &mut Actions) {
        let book = &mut self.book;
        if let State::Broken { cause, .. } = std::mem::replace(&mut book.state, State::Valid) {
            let (source, gap) = (self.source.clone(), FeedGap::Book(cause));
            out.push(IntakeAction::Emit(FeedEvent::GapClosed { source, gap }));
        }
        book.unverified_spans.extend(book.unverified_since.take().map(|since| (since, now)));
        book.unverified_spans.retain(|(_, to)| now - *to <= UNVERIFIED_WINDOW);
        // The book works again, so clear the reason why it was set aside. Its failure count is reset only once the book
        // has stayed valid for a while.
        self.book_subscription
            .iter_mut()
            .for_each(|subscription| subscription.set_aside_reason = None);
    }

    /// Handles a REST snapshot as of `at_us`; `snapshot` is `None` if the request failed. Returns whether the snapshot
    /// is ahead of a valid book, which means that the stream is lagging.
    pub fn on_rest_snapshot(
        &mut self,
        now: BootTime,
        snapshot: Option<BookMessage>,
        at_us: Micros,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) -> bool {
        let book = &mut self.book;
        if !matches!(book.snapshot, SnapshotRequest::Requested { .. }) {
            return false;
        }
        let Some(mut snapshot) = snapshot else {
            let at = now
                + exponential_delay(SNAPSHOT_RETRY_FIRST, book.fetch_failures, SNAPSHOT_RETRY_MAX);
            book.snapshot = SnapshotRequest::Due { at };
            book.fetch_failures = book.fetch_failures.saturating_add(1);
            return false;
        };
        let last = snapshot.update_range.map(|range| range.last);
        let is_ahead = book.is_valid() && last > book.last_update_id;
        // If the snapshot predates the oldest buffered update, the updates in between are unavailable. Keep the current
        // book and request another snapshot.
        let oldest = book.buffered_updates.front().and_then(|it| it.update_range);
        let oldest = oldest.map(|it| it.after).or(book.last_update_id);
        if book.is_valid() && last < oldest {
            book.snapshot = SnapshotRequest::Due { at: now + SNAPSHOT_RETRY_FIRST };
            return false;
        }
        if last != book.last_update_id {
            snapshot.at_us = snapshot.at_us.or(Some(at_us));
        }
        self.on_book_message(now, &snapshot, venue, out);
        is_ahead
    }

    /// Marks the book as invalid, which withholds its quote. Then requests a new snapshot or, after repeated failures,
    /// unsubscribes from the book for a while.
    pub fn invalidate_book(&mut self, now: BootTime, cause: BookGap, out: &mut Actions) {
        self.report.book_resyncs += 1;
        // Report a new gap only if the book is not already invalid.
        if self.book.broken_since().is_none() {
            self.book.invalidate(now, State::Broken { since: now, cause });
            self.report.gaps += 1;
            let (source, gap) = (self.source.clone(), FeedGap::Book(cause));
            out.push(IntakeAction::Emit(FeedEvent::GapOpened { source, gap }));
        }
        let Some(subscription) = &mut self.book_subscription else { return };
        let book = &mut self.book;
        book.recent_failures.retain(|at| now - *at < STABLE_AFTER);
        book.recent_failures.push_back(now);
        if book.recent_failures.len() <= FAILURES_MAX && subscription.failures == 0 {
            return self.refresh_book(now);
        }
        let reason = cause.description();
        tracing::warn!(source = %self.source, reason, "book set aside");
        subscription.set_aside(now, reason.to_owned(), true);
        book.discard(now);
    }

    /// Requests a new snapshot. A valid book keeps serving until it arrives.
    pub fn refresh_book(&mut self, now: BootTime) {
        match (self.book.streams_snapshots(), self.book.snapshot, &mut self.book_subscription) {
            (true, _, Some(subscription)) => {
                self.book.snapshot = SnapshotRequest::NotNeeded;
                subscription.renew();
            }
            (false, SnapshotRequest::NotNeeded, _) => {
                self.book.snapshot = SnapshotRequest::Due { at: now };
            }
            _ => {}
        }
    }

    /// Returns whether the book is valid and no snapshot is on its way.
    pub fn has_valid_book_without_pending_snapshot(&self) -> bool {
        let is_active = self.book_subscription.as_ref().is_some_and(|it| it.is_active());
        is_active
            && self.is_traded()
            && self.book.is_valid()
            && self.book.snapshot == SnapshotRequest::NotNeeded
    }

    pub fn has_valid_book(&self) -> bool {
        self.book.is_valid()
    }

    /// If the stream has not sent a requested snapshot in time, returns when it was requested. Returns `None` if the
    /// book's subscription has already failed before.
    pub fn snapshot_overdue_since(&self, now: BootTime) -> Option<BootTime> {
        let is_sound = self.book_subscription.as_ref().is_some_and(|it| it.failures == 0);
        self.overdue_snapshot(now).filter(|_| is_sound)
    }

    fn overdue_snapshot(&self, now: BootTime) -> Option<BootTime> {
        let SnapshotRequest::Requested { since } = self.book.snapshot else { return None };
        let is_owed = self.book.streams_snapshots() && self.is_traded();
        (is_owed && now - since >= SNAPSHOT_TIMEOUT).then_some(since)
    }

    /// Runs the book's periodic checks: whether a snapshot is overdue, whether the best bid has stayed at or above the
    /// best ask, and whether too few levels are left. Also measures its liquidity. If the connection `is_stalled`, a
    /// missing snapshot is not the book's failure.
    pub fn check_book(
        &mut self,
        now: BootTime,
        is_stalled: bool,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        if !self.is_traded() {
            return;
        }
        if !is_stalled && self.is_subscribed(Channel::Book) && self.overdue_snapshot(now).is_some()
        {
            // Snapshot timeouts are too far apart to ever exceed `FAILURES_MAX`. If the book is already invalid, record
            // a failure, which makes `invalidate_book` unsubscribe from it for a while.
            if let (Some(_), Some(subscription)) =
                (self.book.broken_since(), &mut self.book_subscription)
            {
                subscription.failures = subscription.failures.max(1);
            }
            self.invalidate_book(now, BookGap::NoSnapshot, out);
        } else if self.book.crossed_since.is_some_and(|since| now - since > CROSSED_MAX) {
            self.invalidate_book(now, BookGap::Crossed, out);
        } else if self.has_valid_book_without_pending_snapshot() {
            self.maintain_book(now);
        }
        self.measure_book(now);
        if matches!(self.book.snapshot, SnapshotRequest::Due { at } if now >= at) {
            self.book.snapshot = SnapshotRequest::Requested { since: now };
            let symbol = &self.source.symbol;
            // A snapshot that only extends a sound book must not delay the repair of other books.
            let is_sound = self.book.is_valid() && !self.book.levels.needs_refill();
            let priority = if is_sound { Priority::Depth } else { Priority::Book };
            if let Some(path) = venue.book_path(symbol, self.book.depth.on_requested()) {
                out.push(IntakeAction::fetch(symbol, FetchKind::Book, path, priority));
            }
        }
    }

    /// Samples the liquidity of a valid book, and requests more levels if they end short of the widest band.
    fn measure_book(&mut self, now: BootTime) {
        let (price_scale, qty_scale) = self.price_and_qty_scales();
        let (is_settled, book) = (self.has_valid_book_without_pending_snapshot(), &mut self.book);
        let is_paused = book.streams_snapshots()
            && matches!(book.snapshot, SnapshotRequest::Requested { since } if now - since > RENEWAL_GRACE);
        if !book.is_valid() || is_paused {
            return book.liquidity.discard();
        }
        let sample = book.liquidity.sample(now, &book.levels, price_scale + qty_scale);
        let Some(sample) = sample.filter(|_| is_settled) else { return };
        if book.depth.needs_snapshot(&sample, &book.levels) {
            self.refresh_book(now);
        } else if sample.bids.is_complete() && sample.asks.is_complete()
            || !book.depth.may_grow_soon()
        {
            let (bids, asks) = book.levels.level_counts();
            self.end_visit(now, sample, bids + asks);
        }
    }

    fn maintain_book(&mut self, now: BootTime) {
        let is_stable =
            self.book.unverified_spans.back().is_none_or(|(_, to)| now - *to > STABLE_AFTER);
        if let Some(subscription) = self.book_subscription.as_mut().filter(|_| is_stable) {
            subscription.reset_failures();
        }
        if self.book.levels.needs_refill() {
            self.book.depth.grow_to_most();
            self.refresh_book(now);
        }
    }
}
