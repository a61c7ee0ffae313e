//! Estimates a feed's latency as the local receive time minus the venue's timestamp.
//!
//! An offset between the two clocks shifts all samples by the same amount. The same samples give a reading of the
//! venue's clock that does not depend on the local wall clock.

use super::intake::Now;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The number of samples kept: one minute at the sample interval.
const SAMPLES_MAX: usize = 120;
/// The number of recent timestamps whose median is the venue's time.
const TIMESTAMPS_MAX: usize = 9;

#[derive(Debug, Default)]
pub struct DelayEstimator {
    sampled_at: Option<BootTime>,
    samples_us: VecDeque<i64>,
    /// The venue's timestamps, each with the time of its arrival.
    timestamps: VecDeque<(WallTime, BootTime)>,
}

impl DelayEstimator {
    /// Samples the delay of an event with venue time `at_us`, unless the last sample is too recent.
    pub fn record(&mut self, now: Now, at_us: Micros) {
        if self.sampled_at.is_some_and(|taken| now.boot - taken < SAMPLE_INTERVAL) {
            return;
        }
        self.sampled_at = Some(now.boot);
        self.samples_us.truncate(SAMPLES_MAX - 1);
        let now_us = now.wall.micros();
        self.samples_us.push_front(now_us.0.wrapping_sub(at_us.0).cast_signed());
        self.timestamps.truncate(TIMESTAMPS_MAX - 1);
        self.timestamps.push_front((at_us.wall(), now.boot));
    }

    /// Returns a reading of the venue's clock, and when it was taken. It lags by the feed's delay.
    pub fn venue_clock(&self) -> Option<(WallTime, BootTime)> {
        let last = self.sampled_at.filter(|_| self.timestamps.len() == TIMESTAMPS_MAX)?;
        let at_last = |(wall, at): &(WallTime, BootTime)| *wall + Millis::from(last - *at);
        let mut times: Vec<WallTime> = self.timestamps.iter().map(at_last).collect();
        Some((*times.select_nth_unstable(TIMESTAMPS_MAX / 2).1, last))
    }

    /// Returns the median delay. It can be negative if the venue's clock is ahead of ours.
    pub fn median_us(&self) -> Option<i64> {
        let mut all: Vec<i64> = self.samples_us.iter().copied().collect();
        let middle = all.len() / 2;
        (!all.is_empty()).then(|| *all.select_nth_unstable(middle).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn venue_clock_ignores_the_local_wall_clock_and_outliers() {
        let mut delay = DelayEstimator::default();
        for (second, error_s) in (0..).zip([0, 0, 900, 0, 0, 0, 0, 0, 900]) {
            assert_eq!(delay.venue_clock(), None);
            let now = Now { boot: BootTime(second * 1_000_000_000), wall: WallTime(error_s) };
            delay.record(now, Micros((5_000 + second + error_s) * 1_000_000));
        }
        assert_eq!(delay.venue_clock(), Some((WallTime(5_008_000), BootTime(8_000_000_000))));
    }

    #[test]
    fn median_ignores_outliers_and_forgets_old_samples() {
        let mut delay = DelayEstimator::default();
        assert_eq!(delay.median_us(), None);
        let mut receive = |second: u64, took_ms: u64| {
            let boot = BootTime(second * 1_000_000_000);
            let now = Now { boot, wall: WallTime(1_000_000 + second * 1_000) };
            delay.record(now, Micros((now.wall.0 - took_ms) * 1_000));
            delay.record(now, Micros::ZERO); // This sample is ignored, because it comes too soon after the previous sample.
            delay.median_us()
        };
        assert_eq!(receive(1, 40), Some(40_000));
        receive(2, 9_000);
        assert_eq!(receive(3, 45), Some(45_000));
        let after = (4..200).map(|second| receive(second, 3_000)).last();
        assert_eq!(after, Some(Some(3_000_000)));
    }
}
