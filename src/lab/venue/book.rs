//! A simulated order book, its top levels as a subscriber sees them, and Kraken's checksum of those levels.
//!
//! Invariant: a subscriber has exactly the book's top levels if it starts from [`SimulatedBook::top_levels`], applies
//! every [`difference`] in order, and truncates to its depth after each. A price level that is pushed beyond the
//! subscriber's depth is therefore not deleted explicitly, and is sent again if it comes back.

use std::collections::BTreeMap;

/// A price and a quantity, both as integers in the pair's smallest units.
pub type PriceAndQuantity = (i64, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimulatedBookSide {
    Bid,
    Ask,
}

#[derive(Clone, Debug, Default)]
pub struct SimulatedBook {
    bids: BTreeMap<i64, i64>,
    asks: BTreeMap<i64, i64>,
    /// Every level that was set since the last call to [`Self::take_changes`], in order.
    pending_changes: BookLevels,
}

/// The top levels of both sides, best first. Also used for a list of changes, in which quantity 0 deletes a level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BookLevels {
    pub bids: Vec<PriceAndQuantity>,
    pub asks: Vec<PriceAndQuantity>,
}

impl SimulatedBook {
    pub fn top_levels(&self, depth: usize) -> BookLevels {
        BookLevels {
            bids: self.bids.iter().rev().take(depth).map(|(p, q)| (*p, *q)).collect(),
            asks: self.asks.iter().take(depth).map(|(p, q)| (*p, *q)).collect(),
        }
    }

    /// Sets the quantity at a price. Quantity 0 deletes the level.
    pub fn set(&mut self, side: SimulatedBookSide, (price, qty): PriceAndQuantity) {
        let (levels, journal) = match side {
            SimulatedBookSide::Bid => (&mut self.bids, &mut self.pending_changes.bids),
            SimulatedBookSide::Ask => (&mut self.asks, &mut self.pending_changes.asks),
        };
        journal.push((price, qty));
        if qty == 0 {
            levels.remove(&price);
        } else {
            levels.insert(price, qty);
        }
    }

    /// Returns the changes since the last call, with only the latest change for each price.
    pub fn take_changes(&mut self) -> BookLevels {
        let last =
            |levels: Vec<PriceAndQuantity>| BTreeMap::from_iter(levels).into_iter().collect();
        let BookLevels { bids, asks } = std::mem::take(&mut self.pending_changes);
        BookLevels { bids: last(bids), asks: last(asks) }
    }

    pub fn apply(&mut self, changes: &BookLevels) {
        changes.bids.iter().for_each(|level| self.set(SimulatedBookSide::Bid, *level));
        changes.asks.iter().for_each(|level| self.set(SimulatedBookSide::Ask, *level));
    }

    /// Deletes all but the best `depth` levels of each side.
    pub fn truncate(&mut self, depth: usize) {
        for side in [SimulatedBookSide::Bid, SimulatedBookSide::Ask] {
            while let Some(price) = self.worst(side).filter(|_| self.len(side) > depth) {
                self.set(side, (price, 0));
            }
        }
    }

    pub fn get(&self, side: SimulatedBookSide, price: i64) -> Option<i64> {
        self.levels(side).get(&price).copied()
    }

    pub fn len(&self, side: SimulatedBookSide) -> usize {
        self.levels(side).len()
    }

    pub fn best(&self, side: SimulatedBookSide) -> Option<i64> {
        self.nth(side, 0).map(|(price, _)| price)
    }

    pub fn worst(&self, side: SimulatedBookSide) -> Option<i64> {
        match side {
            SimulatedBookSide::Bid => self.bids.first_key_value(),
            SimulatedBookSide::Ask => self.asks.last_key_value(),
        }
        .map(|(price, _)| *price)
    }

    /// Returns the level at position `index`, counting from the best.
    pub fn nth(&self, side: SimulatedBookSide, index: usize) -> Option<PriceAndQuantity> {
        match side {
            SimulatedBookSide::Bid => self.bids.iter().nth_back(index),
            SimulatedBookSide::Ask => self.asks.iter().nth(index),
        }
        .map(|(price, qty)| (*price, *qty))
    }

    fn levels(&self, side: SimulatedBookSide) -> &BTreeMap<i64, i64> {
        match side {
            SimulatedBookSide::Bid => &self.bids,
            SimulatedBookSide::Ask => &self.asks,
        }
    }
}

/// Returns the changes that take a subscriber from `before` to `after`, the current top levels of `book`.
pub fn difference(before: &BookLevels, after: &BookLevels, book: &SimulatedBook) -> BookLevels {
    let side = |side, before: &[PriceAndQuantity], after: &[PriceAndQuantity]| {
        // Both lists are sorted, best first. One pass over them keeps books of a thousand levels cheap.
        let outward = if side == SimulatedBookSide::Bid { -1 } else { 1 };
        let (mut old, mut new, mut gone, mut set) = (before, after, Vec::new(), Vec::new());
        loop {
            match (old, new) {
                ([], []) => break,
                ([was, old_rest @ ..], [is, new_rest @ ..]) if was.0 == is.0 => {
                    if was.1 != is.1 {
                        set.push(*is);
                    }
                    (old, new) = (old_rest, new_rest);
                }
                ([was, rest @ ..], _) if new.is_empty() || (new[0].0 - was.0) * outward > 0 => {
                    gone.extend(book.get(side, was.0).is_none().then_some((was.0, 0)));
                    old = rest;
                }
                _ => {
                    set.push(new[0]);
                    new = &new[1..];
                }
            }
        }
        [gone, set].concat()
    };
    let bids = side(SimulatedBookSide::Bid, &before.bids, &after.bids);
    BookLevels { bids, asks: side(SimulatedBookSide::Ask, &before.asks, &after.asks) }
}

/// Computes Kraken's CRC-32 over the ten best asks and then the ten best bids.
///
/// Each level contributes its price and quantity without the decimal point or leading zeros, which equals their integer
/// form.
pub fn checksum(window: &BookLevels) -> u32 {
    use std::fmt::Write;
    let mut text = String::with_capacity(400);
    for (price, qty) in window.asks.iter().take(10).chain(window.bids.iter().take(10)) {
        let _ = write!(text, "{price}{qty}");
    }
    crc32fast::hash(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displaced_level_is_not_deleted_and_is_resent_on_return() {
        let mut book = SimulatedBook::default();
        (1..=4).for_each(|price| book.set(SimulatedBookSide::Ask, (price * 10, 5)));
        let start = book.top_levels(3);
        book.set(SimulatedBookSide::Ask, (5, 7));
        let pushed = book.top_levels(3);
        assert_eq!(difference(&start, &pushed, &book).asks, [(5, 7)]);
        book.set(SimulatedBookSide::Ask, (5, 0));
        assert_eq!(difference(&pushed, &book.top_levels(3), &book).asks, [(5, 0), (30, 5)]);
    }
}
