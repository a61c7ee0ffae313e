//! Measures the age of a quorum's acknowledgement on the boot clock.
//!
//! openraft stamps acknowledgements with Tokio's clock, which stops while the host sleeps. Both clocks are therefore
//! read together, and a stamp is converted with a reading that precedes it. Any sleep since then adds to the age.

use cryptorun_platform::clock::BootTime;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct AckAge {
    before_ack: (Instant, BootTime),
    next: (Instant, BootTime),
}

impl AckAge {
    pub fn new(now: BootTime) -> Self {
        let reading = (Instant::now(), now);
        Self { before_ack: reading, next: reading }
    }

    /// Returns the age of the latest acknowledgement. `now` must have been read before this call.
    pub fn of(&mut self, ack: Option<Instant>, now: BootTime) -> Option<Duration> {
        if ack.is_none_or(|it| it >= self.next.0) {
            self.before_ack = std::mem::replace(&mut self.next, (Instant::now(), now));
        }
        let (ack, (instant, boot)) = (ack?, self.before_ack);
        Some((now - (boot + ack.saturating_duration_since(instant))).max(ack.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn sleep_counts_until_a_heartbeat_from_after_it_is_acknowledged() {
        let start = BootTime(0);
        let mut age = AckAge::new(start);
        tokio::time::advance(SECOND).await;
        let sent = Instant::now();
        tokio::time::advance(SECOND).await;
        // The host sleeps for 20 s, and reads the response to its heartbeat only afterwards.
        let woken = start + SECOND * 22;
        assert_eq!(age.of(Some(sent - SECOND), woken), Some(SECOND * 22));
        assert_eq!(age.of(Some(sent), woken), Some(SECOND * 21));
        tokio::time::advance(SECOND).await;
        assert_eq!(age.of(Some(Instant::now()), woken + SECOND), Some(Duration::ZERO));
    }
}
