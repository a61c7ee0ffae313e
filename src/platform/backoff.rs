//! Bounded exponential backoff, with or without jitter.

use std::sync::Arc;
use std::time::Duration;

use crate::random::Random;

/// Returns `first` doubled for each earlier failure, up to `max`.
pub fn exponential_delay(first: Duration, failures: u32, max: Duration) -> Duration {
    first.saturating_mul(2u32.saturating_pow(failures)).min(max)
}

/// Retry delay that doubles from `first` up to `max`. Each wait is drawn at random from the upper half of the current
/// delay, so that clients that failed together do not retry together.
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
    random: Arc<dyn Random>,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration, random: Arc<dyn Random>) -> Self {
        Self { first, max, next: first, random }
    }

    /// Returns how long to wait before the next attempt.
    pub fn next_wait(&mut self) -> Duration {
        let whole = self.next;
        self.next = (whole * 2).min(self.max);
        let half = whole / 2;
        let spread = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(self.random.below(spread.saturating_add(1)))
    }

    /// Restores the initial delay. Call this after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SeededRandom;

    #[test]
    fn waits_double_up_to_the_limit_and_reset() {
        let (first, max) = (Duration::from_millis(100), Duration::from_millis(1000));
        let mut backoff = Backoff::new(first, max, Arc::new(SeededRandom::new(7)));
        for whole in [100, 200, 400, 800, 1000, 1000] {
            let (whole, wait) = (Duration::from_millis(whole), backoff.next_wait());
            assert!(wait >= whole / 2 && wait <= whole, "{wait:?} of {whole:?}");
        }
        backoff.reset();
        assert!(backoff.next_wait() <= first);
    }
}
