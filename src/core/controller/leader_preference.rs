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
pub const WELL_FOR: Millis = Millis::secs(60);
/// Minimum time from the start of a leadership to its transfer.
pub const REST: Millis = Millis::mins(10);

/// One leader's view of the other nodes. Each leadership has a new tracker, which restarts the cooldown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreferenceTracker {
    began: Millis,
    /// Since when each region's node has been healthy.
    well_since: BTreeMap<RegionName, Millis>,
}

impl PreferenceTracker {
    /// Creates the tracker of a leadership that begins at `now`, on any monotonic clock.
    pub fn new(now: Millis) -> Self {
        Self { began: now, well_since: BTreeMap::new() }
    }

    /// Records which nodes are healthy, meaning that they respond and have nearly all of the log. Returns the region to
    /// which leadership should be transferred, if any.
    pub fn observe(
        &mut self,
        now: Millis,
        own: &RegionName,
        preferred: &[RegionName],
        well: impl Fn(&RegionName) -> bool,
    ) -> Option<RegionName> {
        for region in preferred {
            if well(region) {
                self.well_since.entry(region.clone()).or_insert(now);
            } else {
                self.well_since.remove(region);
            }
        }
        if now.0.saturating_sub(self.began.0) < REST.0 {
            return None;
        }
        let better = preferred.iter().take_while(|region| *region != own);
        let lasting = |region: &&RegionName| {
            self.well_since
                .get(*region)
                .is_some_and(|since| now.0.saturating_sub(since.0) >= WELL_FOR.0)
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
    fn leadership_goes_to_the_first_that_has_been_well_for_a_minute_and_not_before_the_rest_is_over()
     {
        let preferred = regions(&["us-east-1", "us-west-2"]);
        let own = RegionName::from("eu-west-1");
        let mut watch = PreferenceTracker::new(Millis(5));
        for second in 0..599 {
            let seen = watch.observe(Millis(5 + second * 1000), &own, &preferred, |_| true);
            assert_eq!(seen, None, "at {second} s");
        }
        let seen = watch.observe(Millis(5 + 600_000), &own, &preferred, |_| true);
        assert_eq!(seen, Some("us-east-1".into()));
        let east_is_gone = |region: &RegionName| region.as_str() != "us-east-1";
        let seen = watch.observe(Millis(5 + 601_000), &own, &preferred, east_is_gone);
        assert_eq!(seen, Some("us-west-2".into()), "the second choice is healthy");
    }

    #[test]
    fn a_region_that_comes_and_goes_gets_nothing() {
        let preferred = regions(&["us-east-1"]);
        let own = RegionName::from("eu-west-1");
        let mut watch = PreferenceTracker::new(Millis(0));
        for second in 0..3600 {
            let well = second % 50 != 0;
            assert_eq!(watch.observe(Millis(second * 1000), &own, &preferred, |_| well), None);
        }
    }

    #[test]
    fn who_leads_where_it_is_wanted_or_where_nothing_is_wanted_stays() {
        let own = RegionName::from("us-east-1");
        let mut watch = PreferenceTracker::new(Millis(0));
        let preferred = regions(&["us-east-1", "us-west-2"]);
        for hour in 0..10 {
            let now = Millis(hour * 3_600_000);
            assert_eq!(watch.observe(now, &own, &preferred, |_| true), None);
            assert_eq!(watch.observe(now, &own, &[], |_| true), None);
        }
    }
}
