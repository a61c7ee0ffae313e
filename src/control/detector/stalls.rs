//! Detects stalls of this process, so that the failure detector does not blame them on other nodes.
//!
//! A timer fires four times a second. It is late by as long as the process did not run, for example because it was
//! frozen or starved of CPU, or the host was suspended.

use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

const STALL_RETENTION: Duration = Duration::from_secs(60);
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A timer that is late by less than this shows ordinary jitter, not a stall of the process.
const STALL_THRESHOLD: Duration = Duration::from_millis(50);

/// The stalls of this process during the last minute.
#[derive(Default)]
pub(super) struct Stalls(Mutex<RecentStalls>);

#[derive(Default)]
struct RecentStalls {
    /// The end time and duration of each stall.
    stalls: VecDeque<(BootTime, Duration)>,
    /// Total stall time since the last call of [`Stalls::take_unreported`].
    unreported: Duration,
}

impl Stalls {
    /// Measures timer delays forever.
    pub async fn run(&self, clock: &dyn Clock) {
        loop {
            let started = clock.boot();
            tokio::time::sleep(TICK_INTERVAL).await;
            self.record_tick(started, clock.boot());
        }
    }

    /// Records a stall if the sleep that began at `started` ended late.
    fn record_tick(&self, started: BootTime, now: BootTime) {
        let late = (now - started).saturating_sub(TICK_INTERVAL);
        if late > STALL_THRESHOLD {
            let mut state = self.state();
            state.stalls.push_back((now, late));
            state.unreported += late;
        }
    }

    /// Returns the total stall time since the previous call.
    pub fn take_unreported(&self) -> Duration {
        std::mem::take(&mut self.state().unreported)
    }

    /// Returns the longest stall and the total stall time of the last minute.
    pub fn recent(&self, now: BootTime) -> (Duration, Duration) {
        let mut state = self.state();
        while state.stalls.front().is_some_and(|(at, _)| now - *at > STALL_RETENTION) {
            state.stalls.pop_front();
        }
        let spans = || state.stalls.iter().map(|(_, span)| *span);
        (spans().max().unwrap_or_default(), spans().sum())
    }

    fn state(&self) -> MutexGuard<'_, RecentStalls> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_tick_counts_as_a_stall_for_one_minute() {
        let stalls = Stalls::default();
        let at = |ms: u64| BootTime(ms * 1_000_000);
        let ms = Duration::from_millis;
        stalls.record_tick(at(0), at(280));
        assert_eq!(stalls.take_unreported(), Duration::ZERO);
        stalls.record_tick(at(280), at(5530));
        stalls.record_tick(at(5530), at(6780));
        assert_eq!(stalls.take_unreported(), ms(6000));
        assert_eq!(stalls.take_unreported(), Duration::ZERO);
        assert_eq!(stalls.recent(at(60_000)), (ms(5000), ms(6000)));
        assert_eq!(stalls.recent(at(66_000)), (ms(1000), ms(1000)));
        assert_eq!(stalls.recent(at(70_000)), (Duration::ZERO, Duration::ZERO));
    }
}
