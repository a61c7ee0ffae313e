//! The record of injected outages: which region's worker was dead, frozen or unreachable, and when.

use cryptorun_core::types::time::Millis;
use cryptorun_lab::probe::{now, since};
use cryptorun_platform::clock::BootTime;
use std::cell::RefCell;

/// For this long after an outage ends, a promotion request still counts as justified, because the request may already
/// have been in flight.
const GRACE_PERIOD: Millis = Millis::secs(3);

#[derive(Default)]
pub struct OutageLog(RefCell<Vec<Outage>>);

struct Outage {
    region: String,
    cause: &'static str,
    since: BootTime,
    until: Option<BootTime>,
}

impl OutageLog {
    /// Records that a region's worker is unavailable from this moment.
    pub fn begin(&self, region: &str, cause: &'static str) {
        let outage = Outage { region: region.to_owned(), cause, since: now(), until: None };
        self.0.borrow_mut().push(outage);
    }

    /// Ends all open outages. Call this once the cluster has recovered.
    pub fn end_all(&self) {
        for outage in self.0.borrow_mut().iter_mut().filter(|outage| outage.until.is_none()) {
            outage.until = Some(now());
        }
    }

    /// Returns the cause and age of the region's current or just-ended outage, if there is one.
    pub fn recent_outage(&self, region: &str) -> Option<String> {
        let known = self.0.borrow();
        let is_recent =
            |outage: &&Outage| outage.until.is_none_or(|until| since(until) < GRACE_PERIOD);
        let found = known.iter().rev().filter(|outage| outage.region == region).find(is_recent)?;
        Some(format!("{} since {}", found.cause, since(found.since)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_reported_per_region_until_grace_period_ends() {
        let outages = OutageLog::default();
        assert_eq!(outages.recent_outage("a"), None);
        outages.begin("a", "kill -9 a worker");
        assert!(
            outages.recent_outage("a").is_some_and(|why| why.starts_with("kill -9 a worker since"))
        );
        assert_eq!(outages.recent_outage("b"), None);
        // An ended outage still counts during the grace period, but not after it.
        outages.end_all();
        assert!(outages.recent_outage("a").is_some());
        outages.0.borrow_mut()[0].until = Some(BootTime(1));
        assert_eq!(outages.recent_outage("a"), None);
    }
}
