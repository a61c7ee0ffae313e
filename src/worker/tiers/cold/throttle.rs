//! Rate limiter for files copied from other regions (`cold.copy_rate`).

use cryptorun_platform::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A rate limit that is shared by all concurrent transfers.
#[derive(Debug, Default)]
pub struct Throttle {
    /// Bytes per second, or `None` for no limit.
    rate: Option<u64>,
    /// The time at which the rate allows more bytes to be received.
    next_allowed_at: Mutex<Option<Instant>>,
}

impl Throttle {
    pub fn new(rate: Option<u64>) -> Self {
        Self { rate, next_allowed_at: Mutex::default() }
    }

    /// Accounts for `bytes` and waits until the rate allows more. Backpressure pauses the sender meanwhile.
    pub async fn consume(&self, bytes: usize) {
        let Some(rate) = self.rate else { return };
        let until = {
            let mut allowed_at = lock(&self.next_allowed_at);
            let now = Instant::now();
            let from = allowed_at.map_or(now, |allowed_at| allowed_at.max(now));
            *allowed_at.insert(from + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64))
        };
        tokio::time::sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_one_rate_and_idle_time_earns_no_burst() {
        let (throttle, begun) = (Throttle::new(Some(1_000)), Instant::now());
        tokio::join!(throttle.consume(500), throttle.consume(1_500));
        assert_eq!(begun.elapsed().as_secs(), 2);
        tokio::time::sleep(Duration::from_secs(60)).await;
        throttle.consume(3_000).await;
        assert_eq!(begun.elapsed().as_secs(), 65);
        Throttle::default().consume(usize::MAX).await;
        assert_eq!(begun.elapsed().as_secs(), 65);
    }
}
