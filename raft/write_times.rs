//! Measures how long the Raft log's writes take to become durable, one write at a time.

use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::time::Timing;
use cryptorun_platform::clock::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The number of writes whose median counts, so that a few slow ones do not make the disk slow.
const SAMPLES: usize = 9;
/// Lower limits for the profile `local`, whose timers are shorter than the pauses of a busy but healthy disk.
const SLOW_MIN: Duration = Duration::from_millis(250);
const HUNG_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct WriteTimes {
    /// When the write that is being timed was queued.
    pending_since: Option<BootTime>,
    recent: VecDeque<Duration>,
}

impl WriteTimes {
    /// Starts to time a write, unless another is being timed. If this returns true, call [`Self::finish`] for it.
    pub fn start(&mut self, now: BootTime) -> bool {
        let is_free = self.pending_since.is_none();
        self.pending_since.get_or_insert(now);
        is_free
    }

    pub fn finish(&mut self, now: BootTime) {
        self.recent.truncate(SAMPLES - 1);
        self.pending_since.take().inspect(|since| self.recent.push_front(now - *since));
    }

    /// Returns the disk's problem, if it has one, and the write time that shows it.
    pub fn problem(&self, now: BootTime, timing: &Timing) -> Option<(NodeCondition, Duration)> {
        let waiting = self.pending_since.map_or(Duration::ZERO, |since| now - since);
        if waiting > timing.stall_limit().to_duration().max(HUNG_MIN) {
            return Some((NodeCondition::DiskHung, waiting));
        }
        let limit = timing.heartbeat.to_duration().max(SLOW_MIN);
        let mut slow: Vec<Duration> =
            self.recent.iter().copied().filter(|it| *it > limit).collect();
        slow.sort_unstable();
        let median = slow.iter().rev().nth(SAMPLES / 2)?;
        Some((NodeCondition::DiskSlow, *median))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::Profile;

    #[test]
    fn disk_is_slow_while_most_writes_are_and_hung_while_one_is_overdue() {
        let (timing, ms) = (Timing::of(Profile::Near), Duration::from_millis);
        let (mut times, mut now) = (WriteTimes::default(), BootTime(0));
        let mut write = |took: u64| {
            assert!(times.start(now) && !times.start(now + ms(1)));
            now = now + ms(took);
            let during = times.problem(now, &timing);
            times.finish(now);
            (during, times.problem(now, &timing))
        };
        assert_eq!(write(9000), (Some((NodeCondition::DiskHung, ms(9000))), None));
        assert_eq!([700, 700, 700].map(|took| write(took).1), [None; 3]);
        assert_eq!(write(650).1, Some((NodeCondition::DiskSlow, ms(650))));
        assert_eq!([2; 5].map(|took| write(took).1.is_some()), [true, true, true, true, false]);
    }
}
