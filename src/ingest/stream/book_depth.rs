//! Chooses how many levels of a pair's book to request from the venue.
//!
//! The depth grows while the book ends short of the widest liquidity band. It does not shrink again, so a pair changes
//! its depth only a few times in the life of a process.

use crate::book::Book;
use crate::liquidity::BookLiquidity;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The depths to choose from. Kraken and Binance both offer those up to [`DEFAULT_LEVELS_MAX`].
const STEPS: [usize; 4] = [100, 500, 1_000, 5_000];
const DEFAULT_LEVELS_MAX: usize = 1_000;

/// The number of samples that must fall short of the band before more levels are requested. A single one may be the
/// moment of a large trade.
const SHORT_SAMPLES_MIN: u32 = 3;

/// The wait after the venue has refused a deeper book; doubled each time, up to the maximum.
const RETRY_FIRST: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// The minimum time between two snapshots of the same depth that only follow the price. Deep snapshots use much of the
/// venue's rate limit.
const RECENTER_EVERY: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct BookDepth {
    /// The levels per side of the last loaded snapshot, of the last request, and of the next request.
    loaded: usize,
    requested: usize,
    wanted: usize,
    most: usize,
    short_samples: u32,
    refusals: u32,
    not_before: BootTime,
}

impl BookDepth {
    pub fn fixed(levels: usize) -> Self {
        Self { loaded: levels, requested: levels, wanted: levels, most: levels, ..Self::default() }
    }

    /// Starts with the least depth, and grows up to `most` levels or else [`DEFAULT_LEVELS_MAX`].
    pub fn growing(most: Option<usize>) -> Self {
        Self { most: most.unwrap_or(DEFAULT_LEVELS_MAX), ..Self::fixed(STEPS[0]) }
    }

    pub fn most(&self) -> usize {
        self.most
    }

    pub fn wanted(&self) -> usize {
        self.wanted
    }

    /// Records that a snapshot was requested, and returns its depth.
    pub fn on_requested(&mut self) -> usize {
        self.requested = self.wanted;
        self.requested
    }

    /// Records the arrival of a snapshot whose longer side has this many levels, and returns its depth. A snapshot that
    /// is deeper than requested is the late answer to a request that was given up.
    pub fn on_loaded(&mut self, levels: usize) -> usize {
        let late = self.step_above(levels.saturating_sub(1)).filter(|_| levels > self.requested);
        self.loaded = late.unwrap_or(self.requested);
        (self.wanted, self.short_samples) = (self.wanted.max(self.loaded), 0);
        self.loaded
    }

    /// Returns to the last depth that worked, if the failed request was for a deeper book.
    pub fn on_request_failed(&mut self, now: BootTime) {
        if self.requested > self.loaded {
            (self.requested, self.wanted) = (self.loaded, self.loaded);
            self.not_before = now + exponential_delay(RETRY_FIRST, self.refusals, RETRY_MAX);
            self.refusals = self.refusals.saturating_add(1);
        }
    }

    pub fn grow_to_most(&mut self) {
        self.wanted = self.wanted.max(self.most);
    }

    /// Considers a sample of `book`, and returns whether a new snapshot would reach further into the band.
    pub fn needs_snapshot(&mut self, sample: &BookLiquidity, book: &Book) -> bool {
        let (bids, asks) = book.level_counts();
        // A side that has all its levels is incomplete only for an unknown quantity, which no snapshot would mend.
        let sides = [
            (!sample.bids.is_complete() && book.bids_known_to().is_some()).then_some(bids),
            (!sample.asks.is_complete() && book.asks_known_to().is_some()).then_some(asks),
        ];
        let short = sides.into_iter().flatten();
        let Some(levels) = short.min() else { return false };
        self.short_samples = self.short_samples.saturating_add(1);
        if self.short_samples < SHORT_SAMPLES_MIN || sample.measured_at < self.not_before {
            return false;
        }
        if let Some(next) = self.step_above(self.loaded) {
            self.wanted = next;
            return true;
        }
        // A REST snapshot ends at a fixed price, so it loses levels as the market moves towards that price.
        let has_shrunk = levels < self.loaded * 3 / 4;
        if has_shrunk {
            self.not_before = sample.measured_at + RECENTER_EVERY;
        }
        has_shrunk
    }

    /// Returns whether the next samples decide on a deeper snapshot.
    pub fn may_grow_soon(&self) -> bool {
        (1..SHORT_SAMPLES_MIN).contains(&self.short_samples)
            && self.step_above(self.loaded).is_some()
    }

    fn step_above(&self, levels: usize) -> Option<usize> {
        STEPS.into_iter().find(|step| (levels + 1..=self.most).contains(step))
    }
}
