//! The order book: begun from a snapshot, checked with every change, and begun anew where it is broken.

use super::Stream;
use crate::feed::{BookGap, FeedEvent, Gap};
use crate::intake::Action;
use crate::model::Quote;
use crate::venue::{BookMessage, Channel, ChecksumResult, Venue};
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// Changes that came before the snapshot they go on from. A busy book has ten a second.
const EARLY_MAX: usize = 1_000;

/// A bid above an ask is seen for an instant between two messages; for longer it is damage.
const CROSSED_MAX: Duration = Duration::from_secs(1);

/// How far back it counts whether a book was in doubt.
pub const DOUBTED_WITHIN: Duration = Duration::from_secs(300);

/// How a book begins.
#[derive(Debug, Clone, Copy)]
pub struct Snapshots {
    /// Changes come by the stream, and what they go on from by REST.
    pub by_rest: bool,
    /// One that was asked for has to come within this, or the connection is begun anew.
    pub within: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BookState {
    /// Not asked for on this connection.
    Unasked,
    /// Asked for; the snapshot is due.
    Waiting {
        since: BootTime,
    },
    Valid,
    Invalid {
        since: BootTime,
        why: BookGap,
    },
}

/// What a book message, or a look at the clock, asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BookVerdict {
    Fine,
    /// Newly broken: begin again from a snapshot.
    Broken,
    /// The snapshot that was asked for does not come.
    Stuck,
}

impl Stream {
    pub fn book_asked(&mut self, now: BootTime) {
        self.book_state = BookState::Waiting { since: now };
    }

    pub fn take_book(
        &mut self,
        now: BootTime,
        message: BookMessage,
        venue: &dyn Venue,
        out: &mut Vec<Action>,
    ) -> BookVerdict {
        self.touch(now);
        if message.snapshot {
            self.book.restart(&message.bids, &message.asks);
            (self.change, self.joins) = (message.place.map(|place| place.last), true);
            while let Some(change) = self.early.pop_front() {
                if !self.apply(&change) {
                    self.early.push_front(change);
                    return self.break_book(now, BookGap::Missing, out);
                }
            }
        } else {
            match self.book_state {
                BookState::Valid => {
                    if !self.apply(&message) {
                        self.keep_early(message);
                        return self.break_book(now, BookGap::Missing, out);
                    }
                }
                _ if self.snapshots.by_rest => {
                    self.keep_early(message);
                    return BookVerdict::Fine;
                }
                BookState::Waiting { .. } => {
                    return self.break_book(now, BookGap::NoSnapshot, out);
                }
                // Of the book that was given up, still under way.
                BookState::Unasked | BookState::Invalid { .. } => return BookVerdict::Fine,
            }
        }
        match message.checksum.map(|sum| venue.check(&self.book, &message.symbol, sum)) {
            Some(ChecksumResult::Failed { .. }) => {
                self.report.checksums_failed += 1;
                return self.break_book(now, BookGap::Checksum, out);
            }
            Some(ChecksumResult::Passed) => self.report.checksums_passed += 1,
            None => {}
        }
        self.book_at_us = message.at_us.unwrap_or(0).max(self.book_at_us);
        self.crossed_since = self.book.is_crossed().then(|| self.crossed_since.unwrap_or(now));
        if message.snapshot {
            if let BookState::Invalid { why, .. } = self.book_state {
                let (source, gap) = (self.source.clone(), Gap::Book(why));
                out.push(Action::Emit(FeedEvent::GapClosed { source, gap }));
            }
            self.book_state = BookState::Valid;
            if let Some(since) = self.doubted_since.take() {
                self.doubts.push_back((since, now));
            }
            while self.doubts.pop_front_if(|(_, to)| now - *to > DOUBTED_WITHIN).is_some() {}
        }
        self.last_quote = self.quote().or(self.last_quote);
        BookVerdict::Fine
    }

    pub(super) fn unverified_for(&self, now: BootTime) -> Duration {
        let current = self.doubted_since.map(|since| (since, now));
        let spans = self.doubts.iter().copied().chain(current);
        let within = |(from, to): (BootTime, BootTime)| {
            // Not what lies further back.
            (now - from).min(DOUBTED_WITHIN).saturating_sub(now - to)
        };
        spans.map(within).sum()
    }

    /// Changes the book, unless the change is in it already; false where others are missing before it.
    fn apply(&mut self, change: &BookMessage) -> bool {
        if let (Some(at), Some(place)) = (self.change, change.place) {
            let is_next = place.after == at || (self.joins && place.after < at && place.last > at);
            if !is_next {
                return place.last <= at;
            }
            (self.change, self.joins) = (Some(place.last), false);
        }
        self.book.apply(&change.bids, &change.asks);
        true
    }

    /// For the snapshot that is under way.
    fn keep_early(&mut self, change: BookMessage) {
        if self.snapshots.by_rest {
            if self.early.len() == EARLY_MAX {
                self.early.pop_front();
            }
            self.early.push_back(change);
        }
    }

    /// Whether the venue has changed the book since the last change that came.
    pub fn lacks_change(&self, snapshot: &BookMessage) -> bool {
        let last = snapshot.place.map(|place| place.last);
        matches!((last, self.change), (Some(last), Some(known)) if last > known)
    }

    /// Shows no price from now on. Counts and tells once, however often it is found broken.
    pub fn break_book(
        &mut self,
        now: BootTime,
        why: BookGap,
        out: &mut Vec<Action>,
    ) -> BookVerdict {
        self.crossed_since = None;
        self.doubted_since = self.doubted_since.or(Some(now));
        self.report.resyncs += 1;
        if let BookState::Invalid { why, .. } = self.book_state {
            // The new snapshot was wrong too; it is still the same gap.
            self.book_state = BookState::Invalid { since: now, why };
            return BookVerdict::Broken;
        }
        self.book_state = BookState::Invalid { since: now, why };
        self.report.gaps += 1;
        let (source, gap) = (self.source.clone(), Gap::Book(why));
        out.push(Action::Emit(FeedEvent::GapOpened { source, gap }));
        BookVerdict::Broken
    }

    pub fn check_book(&mut self, now: BootTime, out: &mut Vec<Action>) -> BookVerdict {
        let within = self.snapshots.within;
        match (self.book_state, self.crossed_since) {
            (BookState::Invalid { since, .. }, _) if now - since > within => BookVerdict::Stuck,
            (BookState::Waiting { since }, _) if now - since > within => {
                self.break_book(now, BookGap::NoSnapshot, out)
            }
            (BookState::Valid, _) if self.book.runs_short() => {
                self.break_book(now, BookGap::NoSnapshot, out)
            }
            (BookState::Valid, Some(since)) if now - since > CROSSED_MAX => {
                self.break_book(now, BookGap::Crossed, out)
            }
            _ => BookVerdict::Fine,
        }
    }

    pub fn has_valid_book(&self) -> bool {
        self.book_state == BookState::Valid
    }

    pub(super) fn quote(&self) -> Option<Quote> {
        let trusted = self.book_state == BookState::Valid && !self.book.is_crossed();
        let (bid, ask) = (self.book.best_bid()?, self.book.best_ask()?);
        let (price_scale, qty_scale, at_us) = (self.price_scale, self.qty_scale, self.book_at_us);
        trusted.then_some(Quote { bid, ask, price_scale, qty_scale, at_us })
    }

    pub(super) fn has_its_book(&self) -> bool {
        self.has_valid_book() || !self.channels.contains(&Channel::Book)
    }
}
