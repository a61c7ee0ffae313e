//! The wall time on which a majority of the nodes agrees.
//!
//! A node and the worker on the same host share one clock, so they cannot detect its error by comparing their times.
//! This module therefore records each peer's wall time and extrapolates it with this host's boot clock. A jump of any
//! single wall clock does not change the result.
//!
//! Several hosts can share a wrong time source. So a single node's clock wins if the venues' timestamps confirm it and
//! contradict the majority. The venues only choose among the nodes' clocks: a delayed feed must not set the time.

use cryptorun_core::machine::diagnose::{CLOCK_CRITICAL_MS, CLOCK_TARGET_MS, CLOCK_WARN_MS};
use cryptorun_core::types::clock_offset::Offset;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The venues confirm a clock that is this close to their time, which lags by the feeds' delay. They contradict a clock
/// that is twice as far off.
const VENUE_TOLERANCE_MS: u64 = CLOCK_CRITICAL_MS;
/// How long a report of the venues' time counts.
const VENUE_READING_TTL: Duration = Duration::from_secs(60);

/// A clock that reports the host's wall time, unless a majority of the nodes disagrees with the host. In that case it
/// reports the median of the nodes' times.
pub struct ClusterClock {
    host: Arc<dyn Clock>,
    peers: Mutex<PeerClocks>,
}

#[derive(Default)]
struct PeerClocks {
    /// The last clock reading of each peer. A reading stays valid while its peer is unreachable.
    readings: BTreeMap<u64, PeerClockReading>,
    /// The number of peers needed to outvote this host's clock.
    majority: usize,
    /// The venues' time according to the workers of each peer, and under `None` according to this node's own.
    venue_readings: BTreeMap<Option<u64>, PeerClockReading>,
}

struct PeerClockReading {
    wall: WallTime,
    at: BootTime,
    uncertainty_ms: u64,
}

impl ClusterClock {
    /// Returns a clock that follows the host until it has readings of its peers.
    pub fn new(host: Arc<dyn Clock>) -> Self {
        Self { host, peers: Mutex::default() }
    }

    /// Sets the other nodes of the cluster. `is_diagnosed` means that the cluster already knows this host's clock to be
    /// wrong. The peers that have responded since startup then override the host's time, even if they are not a
    /// majority.
    pub fn set_peers(&self, nodes: &[u64], is_diagnosed: bool) {
        let mut peers = lock(&self.peers);
        peers.readings.retain(|node, _| nodes.contains(node));
        let majority = nodes.len().div_ceil(2) + 1;
        peers.majority = if is_diagnosed { majority.min(peers.readings.len()) } else { majority };
    }

    /// Records a peer's wall time from a response that has just arrived.
    pub fn record(&self, node: u64, wall: WallTime, round_trip: Duration) {
        let one_way = Millis::from(round_trip / 2);
        let reading = PeerClockReading {
            wall: wall + one_way,
            at: self.host.boot(),
            uncertainty_ms: one_way.0,
        };
        lock(&self.peers).readings.insert(node, reading);
    }

    /// Records the venues' time as a worker has just reported it: to `peer`, or with `None` to this node.
    pub fn record_venue_time(&self, peer: Option<u64>, wall: WallTime) {
        let reading = PeerClockReading { wall, at: self.host.boot(), uncertainty_ms: 0 };
        lock(&self.peers).venue_readings.insert(peer, reading);
    }

    /// Returns the venues' time according to this node's own workers.
    pub fn venue_time(&self) -> Option<WallTime> {
        let (now, peers) = (self.host.boot(), lock(&self.peers));
        let recent = peers.venue_readings.get(&None).filter(|it| now - it.at < VENUE_READING_TTL);
        recent.map(|it| it.wall + Millis::from(now - it.at))
    }

    /// Returns whether this host's clock is so far off that its node must not lead.
    pub fn is_host_wrong(&self) -> bool {
        self.correction(self.host.wall()).lower_bound_ms() > CLOCK_CRITICAL_MS
    }

    /// Returns whether a peer's clock is good enough to lead. The bound is tighter than that of
    /// [`Self::is_host_wrong`], so that a clock near the limit does not pass leadership back and forth.
    pub fn is_peer_clock_accurate(&self, node: u64) -> bool {
        let (wall, now) = (self.wall(), self.host.boot());
        let offset = lock(&self.peers).readings.get(&node).map(|it| it.offset(wall, now));
        offset.is_none_or(|it| it.lower_bound_ms() <= CLOCK_WARN_MS)
    }

    /// Returns the agreed time minus the host's wall time.
    fn correction(&self, host: WallTime) -> Offset {
        let (now, peers) = (self.host.boot(), lock(&self.peers));
        let offsets = peers.readings.values().map(|it| it.offset(host, now));
        let mut offsets: Vec<Offset> =
            offsets.filter(|it| it.lower_bound_ms() > CLOCK_TARGET_MS).collect();
        offsets.sort_by_key(|it| std::cmp::Reverse(it.ms.unsigned_abs()));
        let median = |sign: i64| {
            let mut same_side = offsets.iter().filter(|it| it.ms.signum() == sign);
            same_side.nth(peers.majority.checked_sub(1)?).copied()
        };
        let agreed = median(1).or_else(|| median(-1)).unwrap_or_default();
        let recent = peers.venue_readings.values().filter(|it| now - it.at < VENUE_READING_TTL);
        // The latest reading is the one that was delayed least.
        let Some(venues) = recent.map(|it| it.offset(host, now).ms).max() else { return agreed };
        let error = |it: &Offset| it.ms.abs_diff(venues);
        let mut clocks = [Offset::default()].into_iter().chain(offsets);
        let confirmed = clocks.find(|it| error(it) <= VENUE_TOLERANCE_MS);
        confirmed.filter(|_| error(&agreed) > 2 * VENUE_TOLERANCE_MS).unwrap_or(agreed)
    }
}

impl Clock for ClusterClock {
    fn boot(&self) -> BootTime {
        self.host.boot()
    }

    fn raw(&self) -> Duration {
        self.host.raw()
    }

    fn wall(&self) -> WallTime {
        let host = self.host.wall();
        WallTime(host.0.saturating_add_signed(self.correction(host).ms))
    }
}

impl PeerClockReading {
    /// Returns the peer's clock minus `wall`.
    fn offset(&self, wall: WallTime, now: BootTime) -> Offset {
        let theirs = self.wall + Millis::from(now - self.at);
        Offset { ms: theirs.0.wrapping_sub(wall.0).cast_signed(), within_ms: self.uncertainty_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::clock::ManualClock;

    const TRUE_TIME_MS: u64 = 1_735_689_600_000;
    const EIGHT_HOURS_MS: i64 = 28_800_000;

    fn wall_time_off_by(ms: i64) -> WallTime {
        WallTime(TRUE_TIME_MS.saturating_add_signed(ms))
    }

    /// Returns a host clock and a cluster clock with peers 2 and 3. The arguments are clock errors in milliseconds: one
    /// for the host, and one for each peer that has responded.
    fn clock(host: i64, peers: &[i64]) -> (Arc<ManualClock>, ClusterClock) {
        let host = Arc::new(ManualClock::new(wall_time_off_by(host)));
        let clock = ClusterClock::new(host.clone());
        for (node, ms) in (2..).zip(peers) {
            clock.record(node, wall_time_off_by(ms - 35), Duration::from_millis(70));
        }
        clock.set_peers(&[2, 3], false);
        (host, clock)
    }

    #[test]
    fn one_wrong_clock_does_not_move_the_time_on_any_node() {
        for ms in [3_000, -3_000, EIGHT_HOURS_MS, -EIGHT_HOURS_MS] {
            let ((_, wrong), (_, right)) = (clock(ms, &[0, 0]), clock(0, &[ms, 0]));
            assert_eq!(
                (wrong.wall(), right.wall()),
                (wall_time_off_by(0), wall_time_off_by(0)),
                "{ms}"
            );
            assert!(
                wrong.is_host_wrong()
                    && wrong.is_peer_clock_accurate(2)
                    && wrong.is_peer_clock_accurate(3)
            );
            assert!(
                !right.is_host_wrong()
                    && !right.is_peer_clock_accurate(2)
                    && right.is_peer_clock_accurate(3)
            );
        }
    }

    #[test]
    fn host_clock_jump_is_corrected_without_new_peer_readings() {
        let (host, clock) = clock(0, &[0, 0]);
        host.set_wall(wall_time_off_by(-EIGHT_HOURS_MS));
        host.advance(Duration::from_secs(600));
        assert_eq!(clock.wall(), wall_time_off_by(600_000));
        host.set_wall(wall_time_off_by(600_020));
        assert_eq!(
            clock.wall(),
            wall_time_off_by(600_020),
            "a clock within its target is not corrected"
        );
    }

    #[test]
    fn venues_choose_the_one_correct_clock_but_never_set_the_time() {
        for ms in [3_000, -150_000, EIGHT_HOURS_MS] {
            let ((_, right), (host, wrong)) = (clock(0, &[ms, ms]), clock(ms, &[ms, 0]));
            assert_eq!([right.wall(), wrong.wall()], [wall_time_off_by(ms); 2]);
            right.record_venue_time(None, wall_time_off_by(-200));
            wrong.record_venue_time(Some(3), wall_time_off_by(-200));
            assert_eq!([right.wall(), wrong.wall()], [wall_time_off_by(0); 2], "{ms}");
            assert!(wrong.is_host_wrong() && !right.is_host_wrong());
            host.advance(VENUE_READING_TTL);
            assert!(!wrong.is_host_wrong(), "the reading has expired");
        }
        let (_, clock) = clock(0, &[0, -8_000]);
        clock.record_venue_time(None, wall_time_off_by(-30_000));
        assert_eq!(clock.wall(), wall_time_off_by(0), "the feeds are merely late");
    }

    #[test]
    fn three_different_clocks_agree_on_their_median() {
        for (host, peers) in [
            (0, [3_000, EIGHT_HOURS_MS]),
            (3_000, [0, EIGHT_HOURS_MS]),
            (EIGHT_HOURS_MS, [0, 3_000]),
        ] {
            assert_eq!(clock(host, &peers).1.wall(), wall_time_off_by(3_000), "{host}");
        }
    }

    #[test]
    fn one_peer_overrides_the_host_clock_only_if_that_clock_is_diagnosed_as_wrong() {
        let (_, clock) = clock(EIGHT_HOURS_MS, &[0]);
        assert_eq!(clock.wall(), wall_time_off_by(EIGHT_HOURS_MS));
        clock.set_peers(&[2, 3], true);
        assert_eq!(clock.wall(), wall_time_off_by(0));
    }
}
