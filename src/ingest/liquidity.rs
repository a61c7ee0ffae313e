//! Measures the spread and depth of a verified order book.
//!
//! A book is measured once a second, and walked only if it has changed, so the cost does not follow the rate of
//! updates. Band edges and sums are exact integers.

use crate::book::Book;
use crate::model::BookLevel;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The distance of each band's edges from the mid price, in basis points.
pub const BANDS_BPS: [i128; 3] = [50, 100, 200];
/// The decimal places of a spread in basis points.
pub const SPREAD_SCALE: u8 = 6;

const BPS_PER_UNIT: i128 = 10_000;
const MEAN_SECONDS: u64 = 60;
/// A mean of fewer samples would not represent its minute.
const MEAN_SAMPLES_MIN: u64 = MEAN_SECONDS / 2;

/// One measurement of a book.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BookLiquidity {
    pub measured_at: BootTime,
    /// For a book that is only sampled, how long this measurement stands for it. Otherwise zero.
    pub sampled_for: Duration,
    /// The best ask minus the best bid, in basis points of the mid price at [`SPREAD_SCALE`].
    pub spread: u64,
    /// The mean of the spreads of the last 60 seconds, if at least half of them have one.
    pub spread_mean: Option<u64>,
    pub bids: SideDepth,
    pub asks: SideDepth,
    /// The decimal places of the sums.
    pub scale: u8,
}

/// One side's depth in each of [`BANDS_BPS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SideDepth {
    /// The sum of price times quantity, including a level exactly on the edge.
    pub sums: [i128; 3],
    /// Whether every level up to the edge is known, with its quantity.
    pub complete: [bool; 3],
}

impl SideDepth {
    /// Returns whether the side is known up to the edge of the widest band.
    pub fn is_complete(&self) -> bool {
        self.complete.iter().all(|is_complete| *is_complete)
    }

    /// Sums `levels`, best first. Prices beyond `known_to` are unknown. `outwards` is -1 for bids and 1 for asks.
    fn of(
        levels: impl Iterator<Item = BookLevel>,
        known_to: Option<i64>,
        twice_mid: i128,
        outwards: i128,
    ) -> Self {
        // Distances and edges are both multiplied by 20 000, which avoids a division.
        let distance = |price: i64| (2 * i128::from(price) - twice_mid) * outwards * BPS_PER_UNIT;
        let edges = BANDS_BPS.map(|bps| twice_mid * bps);
        let (mut levels, mut sum, mut are_known) = (levels.peekable(), 0_i128, true);
        let bands = edges.map(|edge| {
            while let Some(level) = levels.next_if(|level| distance(level.price) <= edge) {
                are_known &= level.is_known();
                if level.is_known() {
                    sum = sum.saturating_add(i128::from(level.price) * i128::from(level.qty));
                }
            }
            (sum, are_known && known_to.is_none_or(|to| distance(to) >= edge))
        });
        Self { sums: bands.map(|(sum, _)| sum), complete: bands.map(|(_, complete)| complete) }
    }
}

impl BookLiquidity {
    /// Measures a book whose sums have `scale` decimal places. Returns `None` if it is crossed or one-sided.
    fn of(book: &Book, scale: u8) -> Option<Self> {
        let (bid, ask) = (i128::from(book.best_bid()?.price), i128::from(book.best_ask()?.price));
        let twice_mid = (bid < ask).then_some(bid + ask)?;
        let twice_spread = 2 * (ask - bid) * BPS_PER_UNIT * 10_i128.pow(SPREAD_SCALE.into());
        Some(Self {
            spread: u64::try_from((twice_spread + twice_mid / 2).checked_div(twice_mid)?).ok()?,
            bids: SideDepth::of(book.bids(), book.bids_known_to(), twice_mid, -1),
            asks: SideDepth::of(book.asks(), book.asks_known_to(), twice_mid, 1),
            scale,
            ..Self::default()
        })
    }
}

/// Takes one sample of a book in each second.
#[derive(Debug, Default)]
pub(crate) struct LiquidityMeter {
    latest: Option<BookLiquidity>,
    /// Whether the book has changed since `latest`.
    is_outdated: bool,
    /// The second and the spread of each sample in the last [`MEAN_SECONDS`].
    spreads: VecDeque<(u64, u64)>,
}

impl LiquidityMeter {
    pub fn latest(&self) -> Option<BookLiquidity> {
        self.latest
    }

    pub fn on_book_changed(&mut self) {
        self.is_outdated = true;
    }

    /// Drops the latest sample, because its book can no longer be trusted.
    pub fn discard(&mut self) {
        self.latest = None;
    }

    /// Continues the mean of the connection that this one replaces.
    pub fn take_over(&mut self, before: Self) {
        self.spreads = before.spreads;
    }

    /// Samples a verified book and returns the result, unless this second already has a sample.
    pub fn sample(&mut self, now: BootTime, book: &Book, scale: u8) -> Option<BookLiquidity> {
        let second = second_of(now);
        if self.latest.is_some_and(|latest| second_of(latest.measured_at) == second) {
            return None;
        }
        if std::mem::take(&mut self.is_outdated) || self.latest.is_none() {
            self.latest = BookLiquidity::of(book, scale);
        }
        let latest = self.latest.as_mut()?;
        while self.spreads.pop_front_if(|(at, _)| *at + MEAN_SECONDS <= second).is_some() {}
        self.spreads.pop_back_if(|(at, _)| *at == second);
        self.spreads.push_back((second, latest.spread));
        let count = self.spreads.len() as u64;
        let sum: u64 = self.spreads.iter().map(|(_, spread)| spread).sum();
        latest.spread_mean = (count >= MEAN_SAMPLES_MIN).then(|| (sum + count / 2) / count);
        latest.measured_at = now;
        self.latest
    }
}

fn second_of(time: BootTime) -> u64 {
    time.millis().0 / 1_000
}
