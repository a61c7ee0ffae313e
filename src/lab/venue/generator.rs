//! Generates an order book around a moving mid price, by changing a few levels at a time.
//!
//! It uses only integers, so the same seed and times give the same book. Every step changes at least one of the ten
//! best levels, so that it produces a frame at every depth.

use super::book::{SimulatedBook, SimulatedBookSide};
use super::schedule::seeded_hash;

#[derive(Debug)]
pub struct BookGenerator {
    seed: u64,
    random_count: u64,
    /// The number of levels to keep on each side.
    levels: usize,
}

impl BookGenerator {
    /// Creates a generator. Its random sequence starts over when the simulator restarts, which is harmless because
    /// clients cannot query an order book's history.
    pub fn new(seed: u64, levels: usize) -> Self {
        Self { seed, random_count: 0, levels }
    }

    /// Advances `book` by one step around the price `mid`. Fills an empty book.
    pub fn step(&mut self, book: &mut SimulatedBook, mid: i64) {
        while let Some(price) = book.best(SimulatedBookSide::Ask).filter(|price| *price <= mid) {
            book.set(SimulatedBookSide::Ask, (price, 0));
        }
        while let Some(price) = book.best(SimulatedBookSide::Bid).filter(|price| *price > mid) {
            book.set(SimulatedBookSide::Bid, (price, 0));
        }
        for side in [SimulatedBookSide::Bid, SimulatedBookSide::Ask] {
            self.close_spread(book, side, mid);
            self.fill(book, side, mid);
        }
        let changes = 1 + self.next_random() % 3;
        for _ in 0..changes {
            self.change_top_level(book);
        }
        self.change_deep_level(book);
    }

    /// Adds a level next to the mid price if the best level is too far from it.
    fn close_spread(&mut self, book: &mut SimulatedBook, side: SimulatedBookSide, mid: i64) {
        let near = self.next_random() as i64 & 3;
        let price = match side {
            SimulatedBookSide::Bid => mid - near,
            SimulatedBookSide::Ask => mid + 1 + near,
        };
        let far = book.best(side).is_none_or(|best| (best - mid).abs() > 6);
        if far {
            let qty = self.random_qty();
            book.set(side, (price, qty));
        }
    }

    fn fill(&mut self, book: &mut SimulatedBook, side: SimulatedBookSide, mid: i64) {
        while book.len(side) < self.levels {
            let gap = 1 + (self.next_random() % 2) as i64;
            let edge = book.worst(side).unwrap_or(mid);
            let price = match side {
                SimulatedBookSide::Bid => edge - gap,
                SimulatedBookSide::Ask => edge + gap,
            };
            let qty = self.random_qty();
            book.set(side, (price, qty));
        }
        // Allow 10 % more levels than the target before truncating, so that the book does not need to be refilled at
        // every step.
        if book.len(side) > self.levels + self.levels / 10 {
            book.truncate(self.levels);
        }
    }

    /// Changes the quantity at a random depth, as market makers constantly do.
    fn change_deep_level(&mut self, book: &mut SimulatedBook) {
        let draw = self.next_random();
        let side = if draw & 1 == 0 { SimulatedBookSide::Bid } else { SimulatedBookSide::Ask };
        let (Some(best), Some(worst)) = (book.best(side), book.worst(side)) else { return };
        let price = best.min(worst) + ((draw >> 8) % (best.abs_diff(worst) + 1)) as i64;
        if book.get(side, price).is_some() {
            let qty = self.random_qty();
            book.set(side, (price, qty));
        }
    }

    /// Changes, removes or adds one of the ten best levels of a side.
    fn change_top_level(&mut self, book: &mut SimulatedBook) {
        let draw = self.next_random();
        let side = if draw & 1 == 0 { SimulatedBookSide::Bid } else { SimulatedBookSide::Ask };
        // Take the smaller of two random indexes, so that levels near the top change more often.
        let index = ((draw >> 8) % 10).min((draw >> 16) % 10) as usize;
        let Some((price, qty)) = book.nth(side, index) else { return };
        let behind = match side {
            SimulatedBookSide::Bid => price - 1,
            SimulatedBookSide::Ask => price + 1,
        };
        match (draw >> 32) % 10 {
            0 | 1 => book.set(side, (price, 0)),
            2..=4 if index < 9 && book.get(side, behind).is_none() => {
                let qty = self.random_qty();
                book.set(side, (behind, qty));
            }
            _ => {
                let fresh = self.random_qty();
                book.set(side, (price, if fresh == qty { qty + 1 } else { fresh }));
            }
        }
    }

    /// Returns a random quantity between 0.00001 and about 10 units, with small quantities more likely.
    fn random_qty(&mut self) -> i64 {
        let draw = self.next_random();
        let size = 1i64 << (10 + draw % 20);
        size + ((draw >> 8) as i64 & (size - 1))
    }

    pub fn next_random(&mut self) -> u64 {
        self.random_count += 1;
        seeded_hash(self.seed, 9, self.random_count)
    }
}

#[cfg(test)]
mod tests {
    use super::super::book::{checksum, difference};
    use super::super::schedule::PriceWalk;
    use super::*;

    #[test]
    fn subscribers_stay_in_sync_and_the_book_never_crosses() {
        let mut generator = BookGenerator::new(11, 1_100);
        let mut walk = PriceWalk::new(11, 600_000).cursor();
        let (mut book, mut whole) = (SimulatedBook::default(), SimulatedBook::default());
        generator.step(&mut book, walk.mid(1_800_000_000_000));
        for depth in [10, 25, 100, 1_000] {
            let mut follower = SimulatedBook::default();
            follower.apply(&book.top_levels(depth));
            let mut quiet = 0;
            for step in 0..3_000 {
                let before = book.top_levels(depth);
                let ms = 1_800_000_000_000 + depth as u64 * 100_000 + step * 20;
                generator.step(&mut book, walk.mid(ms));
                whole.apply(&book.take_changes());
                let after = book.top_levels(depth);
                let changes = difference(&before, &after, &book);
                quiet += usize::from(changes == Default::default());
                follower.apply(&changes);
                follower.truncate(depth);
                assert_eq!(follower.top_levels(depth), after);
                assert_eq!(checksum(&follower.top_levels(10)), checksum(&after));
                assert!(book.best(SimulatedBookSide::Bid) < book.best(SimulatedBookSide::Ask));
                assert_eq!(after.bids.len(), depth);
            }
            assert_eq!(whole.top_levels(usize::MAX), book.top_levels(usize::MAX));
            // A step may have no visible effect because its changes cancel out, but this must be rare.
            assert!(quiet < 30, "{quiet} of 3000 steps changed nothing at depth {depth}");
        }
    }
}
