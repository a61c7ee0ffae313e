//! Estimates a feed's latency as the local receive time minus the venue's timestamp.
//!
//! An offset between the two clocks shifts all samples by the same amount.

use super::intake::Now;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The number of samples kept: one minute at the sample interval.
const SAMPLES_MAX: usize = 120;

#[derive(Debug, Default)]
pub struct DelayEstimator {
    sampled_at: Option<BootTime>,
    samples_us: VecDeque<i64>,
}

impl DelayEstimator {
    /// Samples the delay of an event with venue time `at_us`, unless the last sample is too recent.
    pub fn record(&mut self, now: Now, at_us: u64) {
        if self.sampled_at.is_some_and(|taken| now.boot - taken < SAMPLE_INTERVAL) {
            return;
        }
        self.sampled_at = Some(now.boot);
        self.samples_us.truncate(SAMPLES_MAX - 1);
        let now_us = now.wall.0.saturating_mul(1_000);
        self.samples_us.push_front(now_us.wrapping_sub(at_us).cast_signed());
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
    use cryptorun_core::types::time::WallTime;

    #[test]
    fn median_ignores_outliers_and_forgets_old_samples() {
        let mut delay = DelayEstimator::default();
        assert_eq!(delay.median_us(), None);
        let mut receive = |second: u64, took_ms: u64| {
            let boot = BootTime(second * 1_000_000_000);
            let now = Now { boot, wall: WallTime(1_000_000 + second * 1_000) };
            delay.record(now, (now.wall.0 - took_ms) * 1_000);
            delay.record(now, 0); // This sample is ignored, because it comes too soon after the previous sample.
            delay.median_us()
        };
        assert_eq!(receive(1, 40), Some(40_000));
        receive(2, 9_000);
        assert_eq!(receive(3, 45), Some(45_000));
        let after = (4..200).map(|second| receive(second, 3_000)).last();
        assert_eq!(after, Some(Some(3_000_000)));
    }
}
