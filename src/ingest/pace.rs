//! Rate limiting towards venues: backoff after failures, and a token bucket.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::random::Random;

pub const BACKOFF_FIRST: Duration = Duration::from_millis(250);
pub const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Returns the wait after `failures` consecutive failures: a random time below a cap that starts at 250 ms and doubles
/// up to 30 s. Full jitter keeps clients that were disconnected together from reconnecting together.
pub fn backoff(failures: u32, random: &dyn Random) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    let cap = exponential_delay(BACKOFF_FIRST, failures - 1, BACKOFF_MAX);
    let nanos = u64::try_from(cap.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random.below(nanos))
}

/// A token bucket that holds `burst` tokens and gains one per `every`. Venues ban addresses that exceed their limits.
#[derive(Debug)]
pub struct Budget {
    every: Duration,
    burst: u32,
    /// The time at which the bucket is full again.
    full_at: BootTime,
}

impl Budget {
    pub fn new(every: Duration, burst: u32) -> Self {
        Self { every, burst: burst.max(1), full_at: BootTime::default() }
    }

    /// Changes the time that a token takes to replenish.
    pub fn set_interval(&mut self, every: Duration) {
        self.every = every;
    }

    /// Reserves one token, and returns how long to wait before using it.
    pub fn take(&mut self, now: BootTime) -> Duration {
        self.take_many(now, 1)
    }

    /// Takes one token if one is available, or returns the time until then.
    pub fn try_take(&mut self, now: BootTime) -> Result<(), Duration> {
        let wait = self.available_in(now, 1);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.take(now);
        Ok(())
    }

    /// Returns the time until `cost` tokens are available.
    pub fn available_in(&self, now: BootTime, cost: u32) -> Duration {
        (self.full_at - now).saturating_sub(self.every * self.burst.saturating_sub(cost))
    }

    /// Reserves `cost` tokens, and returns how long to wait before using them.
    pub fn take_many(&mut self, now: BootTime, cost: u32) -> Duration {
        self.full_at = self.full_at.max(now) + self.every * cost;
        (self.full_at - now).saturating_sub(self.every * self.burst)
    }
}

/// The messages that all connections to a venue may send together. Clones share the budget; the default has no limit.
#[derive(Clone, Debug, Default)]
pub struct MessageBudget(Option<Arc<Mutex<Budget>>>);

impl MessageBudget {
    const BURST: u32 = 3;
    /// A resubscription is two messages, which are sent together.
    const BATCH_MIN: u32 = 2;

    /// Allows one message per `every`, divided among the `share` processes that have the same address.
    pub fn new(every: Option<Duration>, share: u32) -> Self {
        let burst = (Self::BURST / share).max(Self::BATCH_MIN);
        Self(every.map(|every| Arc::new(Mutex::new(Budget::new(every * share, burst)))))
    }

    /// Returns how many messages may be sent now, or `None` if there is no room for a batch.
    pub fn available(&self, now: BootTime) -> Option<usize> {
        let Some(budget) = self.lock() else { return Some(usize::MAX) };
        let mut sizes = (Self::BATCH_MIN..=budget.burst).rev();
        sizes.find(|size| budget.available_in(now, *size).is_zero()).map(|size| size as usize)
    }

    /// Counts messages that are sent now. Those beyond the budget delay later ones.
    pub fn spend(&self, now: BootTime, messages: usize) {
        if let Some(mut budget) = self.lock() {
            budget.take_many(now, messages as u32);
        }
    }

    fn lock(&self) -> Option<MutexGuard<'_, Budget>> {
        self.0.as_ref().map(|budget| budget.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::random::SeededRandom;

    #[test]
    fn backoff_doubles_up_to_the_cap_with_full_jitter() {
        let random = SeededRandom::new(3);
        assert_eq!(backoff(0, &random), Duration::ZERO);
        for (failures, cap_ms) in [(1, 250), (2, 500), (5, 4_000), (8, 30_000), (99, 30_000)] {
            let cap = Duration::from_millis(cap_ms);
            let waits: Vec<Duration> = (0..200).map(|_| backoff(failures, &random)).collect();
            assert!(waits.iter().all(|wait| *wait < cap));
            assert!(waits.iter().any(|wait| *wait < cap / 4));
            assert!(waits.iter().any(|wait| *wait > cap * 3 / 4));
        }
    }

    #[test]
    fn budget_allows_a_burst_and_then_a_steady_rate() {
        let mut budget = Budget::new(Duration::from_secs(5), 10);
        let now = BootTime::default() + Duration::from_secs(100);
        let waits: Vec<u64> = (0..12).map(|_| budget.take(now).as_secs()).collect();
        assert_eq!(waits, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 10]);
        let later = now + Duration::from_secs(60);
        assert_eq!(budget.take(later), Duration::ZERO);
    }
}
