//! An order book: the price levels of both sides.
//!
//! Kraken and OKX send only a fixed number of best levels. The other venues send every change, and all levels are
//! kept. If a snapshot was truncated, nothing is known beyond its worst level, and the book needs a new snapshot when
//! the price moves there.
//!
//! A snapshot replaces the book; it is never merged with older levels.

use std::collections::BTreeMap;

use super::model::BookLevel;

/// Levels kept per side. Coinbase's deepest book has about 40 000.
const LEVELS_MAX: usize = 200_000;
/// When a side of the book that came from a truncated snapshot shrinks to this many levels, a new snapshot is needed.
/// At that point the best levels are still exact.
const REFILL_THRESHOLD_LEVELS: usize = 25;

/// An order book. By default it keeps every level that it receives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Book {
    /// The depth at which the venue truncates the book, if it does.
    max_depth: Option<usize>,
    /// The number of best levels that the venue sends, if it does not send all. A side with fewer levels is whole.
    window: Option<usize>,
    /// The quantity at each price; never zero.
    asks: BTreeMap<i64, i64>,
    bids: BTreeMap<i64, i64>,
    /// The lowest bid price of a truncated snapshot; lower bids are unknown. `highest_known_ask` is the same limit for
    /// asks.
    lowest_known_bid: Option<i64>,
    highest_known_ask: Option<i64>,
}

impl Book {
    /// Creates a book that the venue truncates to `depth` levels per side.
    pub fn new(depth: usize) -> Self {
        Self { max_depth: Some(depth), ..Self::of_best(depth) }
    }

    /// Creates a book of the best `levels` per side, for a venue that sends a deletion when a level drops out of them.
    pub fn of_best(levels: usize) -> Self {
        Self { window: Some(levels), ..Self::default() }
    }

    /// Replaces the book with a complete snapshot.
    pub fn load_snapshot(&mut self, bids: &[BookLevel], asks: &[BookLevel]) {
        *self = Self { max_depth: self.max_depth, window: self.window, ..Self::default() };
        self.apply(bids, asks);
    }

    /// Records that the last snapshot was limited to `levels` per side.
    pub fn mark_truncated(&mut self, levels: usize) {
        if self.bids.len() >= levels {
            self.lowest_known_bid = self.bids.keys().next().copied();
        }
        if self.asks.len() >= levels {
            self.highest_known_ask = self.asks.keys().next_back().copied();
        }
    }

    /// Applies one update. If a price occurs twice, the later entry wins. Levels beyond the book's maximum depth are
    /// removed after the whole update is applied, because venues send no deletion for them.
    pub fn apply(&mut self, bids: &[BookLevel], asks: &[BookLevel]) {
        let (bid_end, ask_end) = (self.lowest_known_bid, self.highest_known_ask);
        set_levels(&mut self.bids, bids.iter().filter(|it| bid_end.is_none_or(|e| it.price >= e)));
        set_levels(&mut self.asks, asks.iter().filter(|it| ask_end.is_none_or(|e| it.price <= e)));
        let depth = self.max_depth.unwrap_or(LEVELS_MAX);
        while self.bids.len() > depth {
            self.bids.pop_first();
        }
        while self.asks.len() > depth {
            self.asks.pop_last();
        }
        self.mark_truncated(LEVELS_MAX);
    }

    /// Returns whether a truncated side has so few known levels left that the book needs a new snapshot.
    pub fn needs_refill(&self) -> bool {
        (self.lowest_known_bid.is_some() && self.bids.len() <= REFILL_THRESHOLD_LEVELS)
            || (self.highest_known_ask.is_some() && self.asks.len() <= REFILL_THRESHOLD_LEVELS)
    }

    /// Returns the price below which bids are unknown, or `None` if the book has every bid.
    pub fn bids_known_to(&self) -> Option<i64> {
        let worst = self.bids.keys().next().filter(|_| self.fills_window(&self.bids));
        self.lowest_known_bid.or(worst.copied())
    }

    /// Returns the price above which asks are unknown, or `None` if the book has every ask.
    pub fn asks_known_to(&self) -> Option<i64> {
        let worst = self.asks.keys().next_back().filter(|_| self.fills_window(&self.asks));
        self.highest_known_ask.or(worst.copied())
    }

    fn fills_window(&self, side: &BTreeMap<i64, i64>) -> bool {
        self.window.is_some_and(|window| side.len() >= window)
    }

    /// Returns the numbers of bids and of asks.
    pub fn level_counts(&self) -> (usize, usize) {
        (self.bids.len(), self.asks.len())
    }

    /// Returns the asks, lowest price first.
    pub fn asks(&self) -> impl Iterator<Item = BookLevel> + '_ {
        self.asks.iter().map(|(&price, &qty)| BookLevel { price, qty })
    }

    /// Returns the bids, highest price first.
    pub fn bids(&self) -> impl Iterator<Item = BookLevel> + '_ {
        self.bids.iter().rev().map(|(&price, &qty)| BookLevel { price, qty })
    }

    pub fn best_ask(&self) -> Option<BookLevel> {
        self.asks().next()
    }

    pub fn best_bid(&self) -> Option<BookLevel> {
        self.bids().next()
    }

    /// Returns whether the best bid is at or above the best ask. A correct book is crossed for at most one message.
    pub fn is_crossed(&self) -> bool {
        matches!((self.best_bid(), self.best_ask()), (Some(bid), Some(ask)) if bid.price >= ask.price)
    }
}

fn set_levels<'a>(side: &mut BTreeMap<i64, i64>, levels: impl IntoIterator<Item = &'a BookLevel>) {
    for level in levels {
        if level.qty == 0 {
            side.remove(&level.price);
        } else {
            side.insert(level.price, level.qty);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::random::{Random, SeededRandom};

    fn level(price: i64, qty: i64) -> BookLevel {
        BookLevel { price, qty }
    }

    #[test]
    fn levels_beyond_the_depth_are_cut_after_the_whole_message() {
        let mut book = Book::new(2);
        book.load_snapshot(&[level(9, 1), level(8, 1)], &[level(11, 1), level(12, 1)]);
        // The same update adds price 10 and deletes price 9, so price 8 stays among the best two bids.
        book.apply(&[level(10, 1), level(9, 0)], &[]);
        assert_eq!(book.bids().map(|l| l.price).collect::<Vec<_>>(), [10, 8]);
        book.apply(&[], &[level(10, 3)]);
        assert_eq!(book.asks().map(|l| l.price).collect::<Vec<_>>(), [10, 11]);
        assert!(book.is_crossed());
    }

    #[test]
    fn later_entry_for_the_same_price_wins() {
        let mut book = Book::new(10);
        book.apply(&[level(9, 1), level(9, 5)], &[level(11, 2), level(11, 0)]);
        assert_eq!((book.best_bid(), book.best_ask()), (Some(level(9, 5)), None));
    }

    #[test]
    fn truncated_book_stays_exact_and_requests_refills() {
        let random = SeededRandom::new(7);
        let draw = |below| i64::try_from(random.below(below)).expect("a small number");
        let (mut kept, mut all) = (Book::default(), Book::default());
        let dense: Vec<BookLevel> = (0..200).map(|price| level(price, 1)).collect();
        all.load_snapshot(&dense, &dense);
        let mut refills = 0;
        for step in 0..20_000 {
            if step == 0 || kept.needs_refill() {
                let bids: Vec<_> = all.bids().take(40).collect();
                kept.load_snapshot(&bids, &all.asks().take(40).collect::<Vec<_>>());
                kept.mark_truncated(40);
                refills += 1;
            }
            let change = level(draw(200), draw(2) * (1 + draw(9)));
            let (bids, asks) =
                if draw(2) == 0 { (vec![change], vec![]) } else { (vec![], vec![change]) };
            all.apply(&bids, &asks);
            kept.apply(&bids, &asks);
            assert!(all.bids().zip(kept.bids()).all(|(all, kept)| all == kept));
            assert!(all.asks().zip(kept.asks()).all(|(all, kept)| all == kept));
            assert_eq!((all.best_bid(), all.best_ask()), (kept.best_bid(), kept.best_ask()));
        }
        assert!(refills > 1, "the book never needed a refill");
    }

    #[test]
    fn a_complete_book_keeps_every_level_however_far_the_price_moves() {
        let mut book = Book::default();
        let bids: Vec<BookLevel> = (1..=40_000).map(|price| level(price, 1)).collect();
        book.load_snapshot(&bids, &[level(50_000, 1)]);
        let swept: Vec<BookLevel> = (11..=40_000).map(|price| level(price, 0)).collect();
        book.apply(&swept, &[]);
        assert_eq!((book.best_bid(), book.needs_refill()), (Some(level(10, 1)), false));
    }

    #[test]
    fn snapshot_replaces_all_earlier_levels() {
        let mut book = Book::new(10);
        book.load_snapshot(&[level(9, 1)], &[level(11, 1)]);
        book.load_snapshot(&[level(7, 1)], &[]);
        assert_eq!((book.bids().count(), book.asks().count()), (1, 0));
        assert_eq!(book.best_bid(), Some(level(7, 1)));
    }
}
