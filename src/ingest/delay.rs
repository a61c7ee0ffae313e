//! Estimates a feed's latency as the local receive time minus the venue's timestamp.
//!
//! An offset between the two clocks shifts all samples by the same amount.

use super::intake::Now;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(500);
/// The number of samples kept: one minute at the sample interval.
const KEPT: usize = 120;

#[derive(Debug, Default)]
pub struct Delay {
    taken: Option<BootTime>,
    last_us: VecDeque<i64>,
}

impl Delay {
    /// Samples the delay of an event with venue time `at_us`, unless the last sample is too recent.
    pub fn take(&mut self, now: Now, at_us: u64) {
        if self.taken.is_some_and(|taken| now.boot - taken < EVERY) {
            return;
        }
        self.taken = Some(now.boot);
        self.last_us.truncate(KEPT - 1);
        let now_us = now.wall.0.saturating_mul(1_000);
        self.last_us.push_front(now_us.wrapping_sub(at_us).cast_signed());
    }

    /// Returns the median delay. It can be negative if the venue's clock is ahead of ours.
    pub fn usual_us(&self) -> Option<i64> {
        let mut all: Vec<i64> = self.last_us.iter().copied().collect();
        let middle = all.len() / 2;
        (!all.is_empty()).then(|| *all.select_nth_unstable(middle).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;

    #[test]
    fn one_that_hung_does_not_count_and_a_minute_later_nothing_of_before_does() {
        let mut delay = Delay::default();
        assert_eq!(delay.usual_us(), None);
        let mut come = |second: u64, took_ms: u64| {
            let boot = BootTime(second * 1_000_000_000);
            let now = Now { boot, wall: WallTime(1_000_000 + second * 1_000) };
            delay.take(now, (now.wall.0 - took_ms) * 1_000);
            delay.take(now, 0); // Ignored: within the sample interval.
            delay.usual_us()
        };
        assert_eq!(come(1, 40), Some(40_000));
        come(2, 9_000);
        assert_eq!(come(3, 45), Some(45_000));
        let after = (4..200).map(|second| come(second, 3_000)).last();
        assert_eq!(after, Some(Some(3_000_000)));
    }
}
