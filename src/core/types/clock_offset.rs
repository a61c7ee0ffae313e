//! Estimation of a remote wall clock's offset from timestamped responses.
//!
//! The remote clock is read between the request and the response, so each sample is accurate to half its round trip. As
//! in NTP's clock filter (RFC 5905, section 10), the recent sample with the shortest round trip is used.

use serde::{Deserialize, Serialize};

/// The difference of two wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Offset {
    pub ms: i64,
    /// The uncertainty in milliseconds: half a round trip.
    pub within_ms: u64,
}

impl Offset {
    /// Returns the lower bound of the offset's magnitude, in milliseconds.
    pub fn lower_bound_ms(self) -> u64 {
        self.ms.unsigned_abs().saturating_sub(self.within_ms)
    }

    /// Returns the same offset as seen from the other clock.
    pub fn reversed(self) -> Self {
        Self { ms: self.ms.saturating_neg(), ..self }
    }
}

/// The number of recent samples from which the best is chosen.
const RECENT_SAMPLES: usize = 8;

/// The most recent offset samples of one remote clock.
#[derive(Clone, Debug, Default)]
pub struct OffsetFilter(Vec<Offset>);

impl OffsetFilter {
    /// Adds a sample. The remote wall clock read `remote_ms` between `sent_at` and `received_at` on the local wall clock,
    /// all in milliseconds. `rtt_us` is the round-trip time.
    pub fn add_sample(&mut self, remote_ms: u64, (sent_at, received_at): (u64, u64), rtt_us: u64) {
        let half_way = i128::from(sent_at) + (i128::from(received_at) - i128::from(sent_at)) / 2;
        let ms = i64::try_from(i128::from(remote_ms) - half_way).unwrap_or(i64::MAX);
        if self.0.len() == RECENT_SAMPLES {
            self.0.remove(0);
        }
        self.0.push(Offset { ms, within_ms: rtt_us.div_ceil(2000) });
    }

    /// Returns the remote clock minus the local clock, from the sample with the shortest round trip, or `None` without
    /// samples.
    pub fn best(&self) -> Option<Offset> {
        self.0.iter().rev().min_by_key(|offset| offset.within_ms).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn slow_response_does_not_change_the_estimate() {
        let mut filter = OffsetFilter::default();
        assert_eq!(filter.best(), None);
        filter.add_sample(10_040, (1_000, 1_080), 80_000);
        assert_eq!(filter.best(), Some(Offset { ms: 9_000, within_ms: 40 }));
        // The request arrives instantly, and the response takes a second.
        filter.add_sample(12_000, (3_000, 4_000), 1_000_000);
        assert_eq!(filter.best().map(Offset::lower_bound_ms), Some(8_960));
        for at in 0..8 {
            filter.add_sample(100 + at, (90 + at, 110 + at), 20_000);
        }
        assert_eq!(
            filter.best(),
            Some(Offset { ms: 0, within_ms: 10 }),
            "a clock step is eventually detected"
        );
    }

    proptest! {
        /// For any one-way delays, the true offset lies within the reported uncertainty.
        #[test]
        fn true_offset_is_within_the_uncertainty(truth in -100_000i64..100_000, delays in prop::collection::vec((0u64..900, 0u64..900), 1..30)) {
            let mut filter = OffsetFilter::default();
            let mut now = 1_000_000_u64;
            for (there, back) in delays {
                let remote_ms = (now + there).checked_add_signed(truth).unwrap_or(0);
                filter.add_sample(remote_ms, (now, now + there + back), (there + back) * 1000);
                now += 1000;
                let best = filter.best().unwrap();
                prop_assert!(best.ms.abs_diff(truth) <= best.within_ms + 1, "{best:?} {truth}");
            }
        }
    }
}
