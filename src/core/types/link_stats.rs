//! Probe statistics of the network path to a peer: reachability, usual round trip and stability.
//!
//! Nodes probe nodes (the control path), and workers probe workers (the data path). Both record the results in a
//! [`PathMonitor`] and report them as a [`Path`].
//!
//! Invariants:
//!  1. Two lost probes in a row are not an outage.
//!  2. Time during which the prober itself was stalled does not count as the peer's downtime.
//!  3. The memory used per peer is bounded.

use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Whether a peer responds to probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Reach {
    /// The peer responds.
    Up {
        /// Median round trip of the last five responses, in microseconds.
        rtt_us: u64,
    },
    /// The peer does not respond.
    Down {
        /// How long the peer has not responded, by the prober's clock.
        for_ms: Millis,
    },
}

impl Reach {
    /// Returns how long the peer has not responded, or zero if it is up.
    pub fn down_for(self) -> Millis {
        match self {
            Self::Up { .. } => Millis::ZERO,
            Self::Down { for_ms } => for_ms,
        }
    }
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up { rtt_us } => write!(f, "up, {}.{:03} ms", rtt_us / 1000, rtt_us % 1000),
            Self::Down { for_ms } => write!(f, "down {for_ms}"),
        }
    }
}

/// The state of the network path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Path {
    /// Whether the peer responds now, with its round-trip time or downtime.
    pub reach: Reach,
    /// The shortest round trip of the last [`STATS_WINDOW`], in microseconds. Zero if no probe returned.
    pub usual_us: u64,
    /// How often the peer went down or up within the last [`STATS_WINDOW`].
    pub changes: u32,
    /// The time since the peer's last probe arrived, which tests the opposite direction. Absent if none arrived.
    pub heard_ago: Option<Millis>,
}

impl Path {
    /// Returns a stable path with this round-trip time, in microseconds.
    pub fn up(rtt_us: u64) -> Self {
        let reach = Reach::Up { rtt_us };
        Self { reach, usual_us: rtt_us, changes: 0, heard_ago: None }
    }

    /// Returns a path that was up and has now been down for `for_ms`.
    pub fn down(for_ms: Millis) -> Self {
        Self { reach: Reach::Down { for_ms }, usual_us: 0, changes: 1, heard_ago: None }
    }

    /// Returns how long the path has been down, or zero if it is up.
    pub fn down_for(self) -> Millis {
        self.reach.down_for()
    }

    /// Merges two paths to the same region, taking the better reachability and the higher number of changes. A region
    /// is reachable if any of its processes responds.
    pub fn merge(self, other: Self) -> Self {
        let reach = match (self.reach, other.reach) {
            (Reach::Up { rtt_us: a }, Reach::Up { rtt_us: b }) => Reach::Up { rtt_us: a.min(b) },
            (up @ Reach::Up { .. }, Reach::Down { .. })
            | (Reach::Down { .. }, up @ Reach::Up { .. }) => up,
            (Reach::Down { for_ms: a }, Reach::Down { for_ms: b }) => {
                Reach::Down { for_ms: a.min(b) }
            }
        };
        let usual_us = match (self.usual_us, other.usual_us) {
            (0, known) | (known, 0) => known,
            (a, b) => a.min(b),
        };
        let heard_ago = match (self.heard_ago, other.heard_ago) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        Self { reach, usual_us, changes: self.changes.max(other.changes), heard_ago }
    }
}

/// Probes from a peer count as arriving if the last one is at most this old. Probes are sent once a second, and some
/// may be lost.
pub const INBOUND_PROBE_AGE_MAX: Millis = Millis::secs(4);
/// The period that a [`Path`]'s statistics cover.
pub const STATS_WINDOW: Millis = Millis::mins(WINDOW_MINUTES as u64);
/// The number of recent responses whose median is the current round-trip time, so that one slow response does not make
/// a peer look slow.
pub const RTT_SAMPLES: usize = 5;
/// The number of consecutive failed probes after which a peer counts as down.
const FAILURES_BEFORE_DOWN: u32 = 3;
/// The usual time between probes. A longer time without one is not counted against the peer.
const PROBE_GAP: Millis = Millis::secs(1);
const WINDOW_MINUTES: usize = 10;

/// The probe history of one peer. The caller passes in the time, from a monotonic clock with any origin that keeps
/// counting during suspend.
#[derive(Clone, Debug, Default)]
pub struct PathMonitor {
    /// The most recent round-trip times in microseconds, newest last.
    recent_rtts_us: Vec<u64>,
    failed: u32,
    /// When the peer last responded, but at most [`PROBE_GAP`] before the first probe of the current run of failures.
    failing_since: Millis,
    /// Whether the peer counts as up, or `None` before the first verdict.
    up: Option<bool>,
    /// The arrival time of the last probe from the peer.
    probe_received: Option<Millis>,
    minutes: [MinuteStats; WINDOW_MINUTES],
}

/// The probe statistics of one minute.
#[derive(Clone, Copy, Debug, Default)]
struct MinuteStats {
    /// The minute's number, starting at 1 so that 0 marks an unused slot.
    number: u64,
    min_rtt_us: Option<u64>,
    changes: u32,
}

impl PathMonitor {
    /// Records a probe that received a response.
    pub fn record_success(&mut self, now: Millis, rtt_us: u64) {
        (self.failed, self.failing_since) = (0, now);
        if self.recent_rtts_us.len() == RTT_SAMPLES {
            self.recent_rtts_us.remove(0);
        }
        self.recent_rtts_us.push(rtt_us);
        let minute = self.minute(now);
        minute.min_rtt_us = Some(minute.min_rtt_us.map_or(rtt_us, |least| least.min(rtt_us)));
        self.set_reachable(now, true);
    }

    /// Records a probe that received no response.
    pub fn failed(&mut self, sent: Millis, now: Millis) {
        if self.failed == 0 {
            let earliest = Millis(sent.0.saturating_sub(PROBE_GAP.0));
            self.failing_since = self.up.map_or(sent, |_| self.failing_since.clamp(earliest, sent));
        }
        self.failed = self.failed.saturating_add(1);
        if self.failed >= FAILURES_BEFORE_DOWN {
            self.recent_rtts_us.clear();
            self.set_reachable(now, false);
        }
    }

    /// Records the arrival of a probe from the peer.
    pub fn probe_received(&mut self, at: Millis) {
        self.probe_received = self.probe_received.max(Some(at));
    }

    /// Records that the prober itself was stalled for the last `span`. It could neither send nor receive probes, so
    /// that time is not counted against the peer.
    pub fn record_stall(&mut self, span: Millis) {
        for at in
            [Some(&mut self.failing_since), self.probe_received.as_mut()].into_iter().flatten()
        {
            at.0 = at.0.saturating_add(span.0);
        }
    }

    /// Returns whether the last probe succeeded, or no probe has been recorded yet.
    pub fn is_up(&self) -> bool {
        self.failed == 0
    }

    /// Returns the path to report, or `None` until the peer has first counted as up or down.
    pub fn path(&self, now: Millis) -> Option<Path> {
        let reach = match self.up? {
            true => Reach::Up { rtt_us: median(&self.recent_rtts_us) },
            // Report at least one millisecond, because zero would mean that the peer is up.
            false => {
                Reach::Down { for_ms: Millis(now.0.saturating_sub(self.failing_since.0).max(1)) }
            }
        };
        let minutes = || self.minutes.iter().filter(|minute| minute.is_in_window(now));
        Some(Path {
            reach,
            usual_us: minutes().filter_map(|minute| minute.min_rtt_us).min().unwrap_or(0),
            changes: minutes().map(|minute| minute.changes).sum(),
            heard_ago: self.probe_received.map(|at| Millis(now.0.saturating_sub(at.0))),
        })
    }

    fn set_reachable(&mut self, now: Millis, up: bool) {
        if self.up.is_some_and(|before| before != up) {
            self.minute(now).changes += 1;
        }
        self.up = Some(up);
    }

    fn minute(&mut self, now: Millis) -> &mut MinuteStats {
        let number = minute_number(now);
        let minute = &mut self.minutes[number as usize % WINDOW_MINUTES];
        if minute.number != number {
            *minute = MinuteStats { number, ..MinuteStats::default() };
        }
        minute
    }
}

impl MinuteStats {
    fn is_in_window(&self, now: Millis) -> bool {
        let oldest = minute_number(now).saturating_sub(WINDOW_MINUTES as u64 - 1).max(1);
        self.number >= oldest
    }
}

fn minute_number(now: Millis) -> u64 {
    1 + now.0 / Millis::mins(1).0
}

fn median(of: &[u64]) -> u64 {
    let mut sorted = of.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn secs(secs: u64) -> Millis {
        Millis::secs(secs)
    }

    #[test]
    fn peer_is_down_after_three_lost_probes_not_two() {
        let mut monitor = PathMonitor::default();
        assert_eq!(monitor.path(secs(1)), None);
        monitor.record_success(secs(1), 70_000);
        monitor.failed(secs(2), secs(3));
        assert_eq!(monitor.path(secs(3)), Some(Path::up(70_000)));
        assert!(!monitor.is_up());
        monitor.failed(secs(3), secs(4));
        assert_eq!(monitor.path(secs(4)), Some(Path::up(70_000)));
        monitor.failed(secs(4), secs(5));
        let down = monitor.path(secs(9)).unwrap();
        assert_eq!(down.reach, Reach::Down { for_ms: secs(8) });
        assert_eq!((down.usual_us, down.changes), (70_000, 1));
    }

    #[test]
    fn prober_stall_does_not_count_as_downtime() {
        let mut monitor = PathMonitor::default();
        monitor.record_success(secs(1), 70_000);
        monitor.failed(secs(2), secs(3));
        monitor.record_stall(secs(70));
        monitor.failed(secs(73), secs(74));
        monitor.failed(secs(74), secs(75));
        assert_eq!(monitor.path(secs(75)).unwrap().down_for(), secs(4));
    }

    #[test]
    fn one_slow_response_does_not_make_a_peer_slow() {
        let mut monitor = PathMonitor::default();
        for (at, rtt) in [(1, 70), (2, 71), (3, 900), (4, 72), (5, 71)] {
            monitor.record_success(secs(at), rtt);
        }
        assert_eq!(monitor.path(secs(5)).unwrap().reach, Reach::Up { rtt_us: 71 });
        for at in 6..9 {
            monitor.record_success(secs(at), 900);
        }
        let slow = monitor.path(secs(9)).unwrap();
        assert_eq!((slow.reach, slow.usual_us), (Reach::Up { rtt_us: 900 }, 70));
    }

    #[test]
    fn samples_older_than_the_window_are_dropped() {
        let mut monitor = PathMonitor::default();
        monitor.record_success(secs(1), 10);
        monitor.failed(secs(2), secs(3));
        monitor.failed(secs(3), secs(4));
        monitor.failed(secs(4), secs(5));
        monitor.record_success(secs(30), 90);
        assert_eq!(monitor.path(secs(31)).unwrap().changes, 2);
        monitor.record_success(secs(602), 80);
        let path = monitor.path(secs(602)).unwrap();
        assert_eq!((path.usual_us, path.changes), (80, 0));
    }

    proptest! {
        /// Compares the monitor with a direct computation over the full list of probes.
        #[test]
        fn monitor_matches_a_direct_computation(probes in prop::collection::vec((1u64..40_000, prop::option::of(1u64..500_000)), 1..120)) {
            let mut monitor = PathMonitor::default();
            let (mut now, mut seen) = (0, Vec::new());
            for (after, answer) in probes {
                now += after;
                match answer {
                    Some(rtt) => monitor.record_success(Millis(now), rtt),
                    None => monitor.failed(Millis(now), Millis(now)),
                }
                seen.push((now, answer));
            }
            let failing: Vec<_> = seen.iter().rev().take_while(|(_, a)| a.is_none()).collect();
            let path = monitor.path(Millis(now));
            let verdicts = seen.iter().any(|(_, a)| a.is_some()) || failing.len() >= 3;
            prop_assert_eq!(path.is_some(), verdicts);
            let Some(path) = path else { return Ok(()) };
            match failing.len() >= 3 {
                true => {
                    let first = failing.last().map_or(0, |(at, _)| *at);
                    let responded = seen.iter().rev().nth(failing.len());
                    let since = responded.map_or(first, |(at, _)| first.saturating_sub(1_000).max(*at));
                    prop_assert_eq!(path.down_for(), Millis((now - since).max(1)));
                }
                false => prop_assert_eq!(path.down_for(), Millis::ZERO),
            }
            let first = (now / 60_000).saturating_sub(9);
            let least = seen.iter().filter(|(at, _)| at / 60_000 >= first).filter_map(|(_, a)| *a).min();
            prop_assert_eq!(path.usual_us, least.unwrap_or(0));
            prop_assert!(monitor.recent_rtts_us.len() <= RTT_SAMPLES);
        }
    }
}
