//! Measures how far a connection's trades trail its newest timestamp. A minute waits that long for its last trades.
//!
//! A venue's constant delay needs no wait, because it shifts all timestamps alike. Only the differences between its
//! pairs and channels do, and they are measured without the local wall clock.

use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

/// A burst of late trades counts as one sample for each span of this length.
const SAMPLE_SPAN: Duration = Duration::from_millis(100);
/// A minute of a busy connection.
const SAMPLES_MAX: usize = 600;
/// The worst sample in this many is not waited for. Its trades revise their candles instead.
const OUTLIER_EVERY: usize = 100;
const WAIT_MAX_US: Micros = Micros::secs(5);

#[derive(Debug, Default)]
pub(crate) struct Lateness {
    sampled_at: BootTime,
    /// The newest first.
    samples_us: VecDeque<Micros>,
}

impl Lateness {
    /// Records a trade that was `late_us` older than the connection's newest timestamp.
    pub fn record(&mut self, now: BootTime, late_us: Micros) {
        match self.samples_us.front_mut().filter(|_| now - self.sampled_at < SAMPLE_SPAN) {
            Some(sample_us) => *sample_us = late_us.max(*sample_us),
            None => {
                self.sampled_at = now;
                self.samples_us.truncate(SAMPLES_MAX - 1);
                self.samples_us.push_front(late_us);
            }
        }
    }

    /// Returns the usual lateness, with a margin of a quarter.
    pub fn wait_us(&self) -> Micros {
        let mut all = Vec::from(self.samples_us.clone());
        let Some(last) = all.len().checked_sub(1) else { return Micros::ZERO };
        let usual_us = *all.select_nth_unstable(last - last / OUTLIER_EVERY).1;
        usual_us.saturating_add(usual_us / 4).min(WAIT_MAX_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_follows_the_usual_lateness_and_ignores_one_burst() {
        let (mut lateness, mut now) = (Lateness::default(), BootTime::default());
        let mut after = |samples: u64, late_ms: u64| {
            for _ in 0..samples {
                now = now + SAMPLE_SPAN;
                (0..50).for_each(|_| lateness.record(now, Micros(late_ms * 1_000)));
            }
            lateness.wait_us().0 / 1_000
        };
        assert_eq!(after(0, 0), 0);
        assert_eq!(after(300, 200), 250);
        assert_eq!(after(1, 9_000), 250);
        assert_eq!(after(20, 9_000), 5_000);
        assert_eq!(after(600, 40), 50);
    }
}
