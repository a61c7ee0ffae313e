//! Decides when to transfer Raft leadership to a preferred region, with hysteresis.
//!
//! The leader observes the other nodes periodically. A node in a more preferred region must have been healthy
//! continuously for [`MIN_HEALTHY_DURATION`] before it gets the leadership, and no transfer happens within
//! [`TRANSFER_COOLDOWN`] of the last change. A flapping region therefore cannot make the leadership flap.
//!
//! This module uses neither a clock nor Raft; the caller passes in the time and the nodes' health.

use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// How long a preferred node must have been healthy before it gets the leadership.
pub const MIN_HEALTHY_DURATION: Millis = Millis::secs(60);
/// Minimum time from the start of a leadership to its transfer.
pub const TRANSFER_COOLDOWN: Millis = Millis::mins(10);

/// Tracks how long the other nodes have been healthy, as the Raft leader sees them. Each new leader creates a new
/// tracker, which restarts the cooldown between leadership transfers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreferenceTracker {
    leader_since: Millis,
    /// Since when each region's node has been healthy.
    healthy_since: BTreeMap<RegionName, Millis>,
}

impl PreferenceTracker {
    /// Creates the tracker of a leadership that begins at `now`, on any monotonic clock.
    pub fn new(now: Millis) -> Self {
        Self { leader_since: now, healthy_since: BTreeMap::new() }
    }

    /// Records which nodes are healthy, meaning that they respond and have nearly all of the log. Returns the region to
    /// which leadership should be transferred, if any.
    pub fn observe(
        &mut self,
        now: Millis,
        own: &RegionName,
        preferred: &[RegionName],
        is_healthy: impl Fn(&RegionName) -> bool,
    ) -> Option<RegionName> {
        for region in preferred {
            if is_healthy(region) {
                self.healthy_since.entry(region.clone()).or_insert(now);
            } else {
                self.healthy_since.remove(region);
            }
        }
        if now.0.saturating_sub(self.leader_since.0) < TRANSFER_COOLDOWN.0 {
            return None;
        }
        let better = preferred.iter().take_while(|region| *region != own);
        let lasting = |region: &&RegionName| {
            self.healthy_since
                .get(*region)
                .is_some_and(|since| now.0.saturating_sub(since.0) >= MIN_HEALTHY_DURATION.0)
        };
        better.into_iter().find(lasting).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions(names: &[&str]) -> Vec<RegionName> {
        names.iter().map(|name| (*name).into()).collect()
    }

    #[test]
    fn leadership_moves_to_the_best_healthy_region_after_the_cooldown() {
        let preferred = regions(&["us-east-1", "us-west-2"]);
        let own = RegionName::from("eu-west-1");
        let mut tracker = PreferenceTracker::new(Millis(5));
        for second in 0..599 {
            let seen = tracker.observe(Millis(5 + second * 1000), &own, &preferred, |_| true);
            assert_eq!(seen, None, "at {second} s");
        }
        let seen = tracker.observe(Millis(5 + 600_000), &own, &preferred, |_| true);
        assert_eq!(seen, Some("us-east-1".into()));
        let east_is_gone = |region: &RegionName| region.as_str() != "us-east-1";
        let seen = tracker.observe(Millis(5 + 601_000), &own, &preferred, east_is_gone);
        assert_eq!(seen, Some("us-west-2".into()), "the second choice is healthy");
    }

    #[test]
    fn flapping_region_never_gets_the_leadership() {
        let preferred = regions(&["us-east-1"]);
        let own = RegionName::from("eu-west-1");
        let mut tracker = PreferenceTracker::new(Millis(0));
        for second in 0..3600 {
            let is_healthy = second % 50 != 0;
            assert_eq!(
                tracker.observe(Millis(second * 1000), &own, &preferred, |_| is_healthy),
                None
            );
        }
    }

    #[test]
    fn leader_stays_if_preferred_or_without_a_preference() {
        let own = RegionName::from("us-east-1");
        let mut tracker = PreferenceTracker::new(Millis(0));
        let preferred = regions(&["us-east-1", "us-west-2"]);
        for hour in 0..10 {
            let now = Millis(hour * 3_600_000);
            assert_eq!(tracker.observe(now, &own, &preferred, |_| true), None);
            assert_eq!(tracker.observe(now, &own, &[], |_| true), None);
        }
    }
}
