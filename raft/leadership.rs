//! Leadership state, and the anchor (the starting point) from which a leader derives `LogTime`, the cluster's logical
//! time.
//!
//! A new leader first applies its own first entry. By then everything that earlier leaders committed is applied, so the
//! state machine's time is the highest timestamp so far. The leader takes that time as its base, adds [part of the
//! election's duration](counted_election_time), and advances the result with its own [clock](LeaderClock), read after
//! the base was taken. So `LogTime` never runs ahead of real time by more than the clock's rate error, and a long
//! period without a leader does not count.
//!
//! Nor does the time that a commit takes beyond [its allowance](commit_allowance): holders cannot renew then.
//!
//! A restored cluster jumps to its backup's time in one step, and its leader counts from there.
//!
//! No entry is timestamped before an anchor exists. Every proposal is bound to the leadership whose anchor gave its
//! timestamp, and openraft rejects the proposal once that leadership has ended.

use crate::types::LeaderId;
use cryptorun_core::types::time::{LogTime, Millis, Timing, WallTime};
use cryptorun_platform::clock::{BootTime, Clock, SlewMeter};
use cryptorun_platform::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The `LogTime` from which a leader counts, and the boot clock reading that corresponds to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogTimeAnchor {
    pub leader: LeaderId,
    pub base: LogTime,
    pub at: BootTime,
}

impl LogTimeAnchor {
    pub fn time_at(&self, now: BootTime) -> LogTime {
        self.base + Millis::from(now - self.at)
    }
}

/// The host's clock, except that its boot time never advances more than the oscillator. A time daemon that slews the
/// clock then cannot make leases expire early.
pub(crate) struct LeaderClock {
    host: Arc<dyn Clock>,
    state: Mutex<LeaderClockState>,
}

#[derive(Default)]
struct LeaderClockState {
    meter: SlewMeter,
    gained: Duration,
    last: BootTime,
}

impl LeaderClock {
    pub fn new(host: Arc<dyn Clock>) -> Self {
        Self { host, state: Mutex::default() }
    }
}

impl Clock for LeaderClock {
    fn boot(&self) -> BootTime {
        let mut state = lock(&self.state);
        let slew = state.meter.observe(&*self.host);
        state.gained += slew.gained;
        let corrected = BootTime::default() + (slew.now - (BootTime::default() + state.gained));
        state.last = state.last.max(corrected);
        state.last
    }

    fn raw(&self) -> Duration {
        self.host.raw()
    }

    fn wall(&self) -> WallTime {
        self.host.wall()
    }
}

/// Returns how much of one commit's duration counts as `LogTime`: as long as a holder waits for a renewal's response.
pub(crate) fn commit_allowance(timing: &Timing) -> Millis {
    /// A busy host often exceeds the timeout of the profile `local`.
    const MIN: Millis = Millis(500);
    timing.renew_timeout.max(MIN)
}

/// Returns how much of the election's duration a new leader adds to `LogTime`. `elapsed` is the time since the last
/// entry from an earlier leader arrived.
///
/// All earlier timestamps were assigned before that entry arrived, so any part of `elapsed` is safe to add. Adding it
/// lets the leases in a failed leader's region expire sooner. At most the duration of the shortest possible election is
/// added, which leaves healthy lease holders time to find the new leader. After a longer outage nothing is added, so
/// the holders keep their leases.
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
    /// Whether this node is the leader and has applied its own first entry, so that it may timestamp and propose
    /// commands.
    pub may_propose: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::clock::ManualClock;

    #[test]
    fn log_time_counts_from_the_base_on_the_slower_clock() {
        let host = Arc::new(ManualClock::new(WallTime(1_000_000)));
        let clock = LeaderClock::new(host.clone());
        let leader = LeaderId { term: 1, node_id: 1 };
        let anchor = LogTimeAnchor { leader, base: LogTime(7_000), at: clock.boot() };
        let now = || anchor.time_at(clock.boot()).0;
        host.advance(Duration::from_micros(2_999));
        host.set_wall(WallTime(5));
        assert_eq!(now(), 7_002);
        host.advance_slewed(Duration::from_secs(10), -100_000);
        assert_eq!(now(), 16_002);
        host.advance_slewed(Duration::from_secs(10), 100_000);
        assert_eq!(now(), 26_002, "a fast slew does not make up for a slow one");
        host.sleep(Duration::from_secs(3600));
        assert_eq!(now(), 26_002);
    }
}
