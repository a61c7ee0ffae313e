//! Leadership state, and the anchor from which a leader derives `LogTime`.
//!
//! A new leader first applies its own first entry. By then everything that its predecessors committed is applied, so
//! the state machine's time is the highest stamp so far. The leader adds [part of the election](counted_election_time)
//! to that base, and advances it with its own `CLOCK_BOOTTIME`, read after the base was taken. So `LogTime` never runs
//! ahead of real time by more than the clock's rate error, and a long period without a leader does not count.
//!
//! A restored cluster jumps to its backup's time in one step, and its leader counts from there.
//!
//! Nothing is stamped before an anchor exists. Every proposal is bound to the leadership whose anchor stamped it, and
//! openraft rejects the proposal once that leadership has ended.

use crate::types::LeaderId;
use cryptorun_core::types::time::{LogTime, Millis, Stamp, Timing};
use cryptorun_platform::clock::{BootTime, Clock};
use std::time::Duration;

/// The `LogTime` from which a leader counts, and the boot clock reading that corresponds to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub leader: LeaderId,
    pub base: LogTime,
    pub at: BootTime,
}

impl Anchor {
    pub fn stamp(&self, clock: &dyn Clock) -> Stamp {
        let since = (clock.boot() - self.at).as_millis();
        let since = Millis(u64::try_from(since).unwrap_or(u64::MAX));
        Stamp { log: self.base + since, wall: clock.wall() }
    }
}

/// Returns the time that a new leader adds to LogTime, if its predecessors' last entry arrived `elapsed` ago.
///
/// Every earlier stamp was given before that entry arrived, so any part of `elapsed` is safe to count. Counting it
/// lets the leases of a lost leader's region expire sooner. Only the shortest possible election counts, which leaves
/// healthy holders time to find the new leader. After a longer outage nothing counts, and they keep their leases.
pub(crate) fn counted_election_time(timing: &Timing, elapsed: Duration) -> Millis {
    match Millis::from(elapsed) {
        elapsed if elapsed > timing.holder_span() => Millis::ZERO,
        elapsed => elapsed.min(Millis(timing.election_max.0 + timing.election_min.0)),
    }
}

/// This node's view of the current leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<u64>,
    /// The Raft term. It does not identify a leadership by itself, because several nodes may lead in one term.
    pub term: u64,
    /// Whether this node is the leader.
    pub leading: bool,
    /// Whether this node is the leader and has applied its own first entry, so that it may stamp and propose commands.
    pub may_propose: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::ManualClock;

    #[test]
    fn log_time_counts_from_the_base_and_ignores_the_wall_clock() {
        let clock = ManualClock::new(WallTime(1_000_000));
        let anchor = Anchor {
            leader: LeaderId { term: 1, node_id: 1 },
            base: LogTime(7_000),
            at: clock.boot(),
        };
        clock.advance(Duration::from_micros(2_999));
        assert_eq!(anchor.stamp(&clock).log, LogTime(7_002));
        clock.set_wall(WallTime(5));
        let stamp = anchor.stamp(&clock);
        assert_eq!((stamp.log, stamp.wall), (LogTime(7_002), WallTime(5)));
        clock.set_boot(BootTime(0));
        assert_eq!(anchor.stamp(&clock).log, LogTime(7_000));
    }
}
