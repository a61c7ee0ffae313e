//! Generates a deep order book whose levels are evenly spaced behind the best bid and ask.

use super::book::{SimulatedBook, SimulatedBookSide};
use super::schedule::{TouchPrices, seeded_hash};
use super::whole::PairTraits;

#[derive(Debug)]
pub struct LadderGenerator {
    seed: u64,
    random_count: u64,
    levels: usize,
    traits: PairTraits,
    /// The distance between two levels, in ticks. Every price but the best is a multiple of it.
    gap: i64,
}

impl LadderGenerator {
    pub fn new(seed: u64, levels: usize, traits: PairTraits) -> Self {
        Self { seed, random_count: 0, levels, traits, gap: 1 }
    }

    /// Moves `book` to the prices `touch`, and changes a few quantities. Fills an empty book.
    pub fn step(&mut self, book: &mut SimulatedBook, touch: TouchPrices) {
        if book.len(SimulatedBookSide::Bid) == 0 {
            self.gap = (touch.bid * self.traits.level_gap_ppm / 1_000_000).max(1);
        }
        // Each side retreats by up to a quarter of the spread, so that the spread varies.
        let retreat_max = (touch.ask - touch.bid) as u64 / 4 + 1;
        let [bid, ask] = [(); 2].map(|()| (self.next_random() % retreat_max) as i64);
        self.move_side(book, SimulatedBookSide::Bid, touch.bid - bid, -1);
        self.move_side(book, SimulatedBookSide::Ask, touch.ask + ask, 1);
        book.truncate(self.levels);
        for depth in [3, 10, self.levels as u64] {
            let draw = self.next_random();
            let side = if draw & 1 == 0 { SimulatedBookSide::Bid } else { SimulatedBookSide::Ask };
            if let Some((price, _)) = book.nth(side, ((draw >> 8) % depth) as usize) {
                book.set(side, (price, self.random_qty()));
            }
        }
    }

    /// Makes `best` the best price of a side. `outward` is the sign of the direction in which its prices get worse.
    fn move_side(
        &mut self,
        book: &mut SimulatedBook,
        side: SimulatedBookSide,
        best: i64,
        outward: i64,
    ) {
        let gap = self.gap;
        let is_stale = |it: &i64| *it != best && ((it - best) * outward < 0 || it % gap != 0);
        while let Some(price) = book.best(side).filter(is_stale) {
            book.set(side, (price, 0));
        }
        if book.get(side, best).is_none() {
            book.set(side, (best, self.random_qty()));
        }
        let behind = |price: i64| ((price * outward).div_euclid(gap) + 1) * gap * outward;
        let mut price = behind(best);
        for _ in 1..self.levels {
            if price <= 0 || book.get(side, price).is_some() {
                break;
            }
            book.set(side, (price, self.random_qty()));
            price = behind(price);
        }
        while book.len(side) < self.levels
            && let Some(price) = book.worst(side).map(behind).filter(|price| *price > 0)
        {
            book.set(side, (price, self.random_qty()));
        }
    }

    /// Returns a quantity of up to four mean trades.
    fn random_qty(&mut self) -> i64 {
        1 + (self.next_random() % (4 * self.traits.mean_qty.max(1) as u64)) as i64
    }

    fn next_random(&mut self) -> u64 {
        self.random_count += 1;
        seeded_hash(self.seed, 9, self.random_count)
    }
}
