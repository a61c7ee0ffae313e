//! The record of injected outages: which region's worker was dead, frozen or unreachable, and when.

use crate::world::{now, since};
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::BootTime;
use std::cell::RefCell;

/// How long an ended outage still justifies a promotion request, which may have been in flight.
const ON_ITS_WAY: Millis = Millis::secs(3);

#[derive(Default)]
pub struct Truth(RefCell<Vec<Away>>);

struct Away {
    region: String,
    why: &'static str,
    since: BootTime,
    until: Option<BootTime>,
}

impl Truth {
    /// Records that a region's worker is unavailable from this moment.
    pub fn away(&self, region: &str, why: &'static str) {
        let away = Away { region: region.to_owned(), why, since: now(), until: None };
        self.0.borrow_mut().push(away);
    }

    /// Ends all open outages. Call this once the cluster has recovered.
    pub fn all_back(&self) {
        for away in self.0.borrow_mut().iter_mut().filter(|away| away.until.is_none()) {
            away.until = Some(now());
        }
    }

    /// Returns the cause and age of the region's current or just-ended outage, if there is one.
    pub fn why_away(&self, region: &str) -> Option<String> {
        let known = self.0.borrow();
        let stands = |away: &&Away| away.until.is_none_or(|until| since(until) < ON_ITS_WAY);
        let found = known.iter().rev().filter(|away| away.region == region).find(stands)?;
        Some(format!("{} since {}", found.why, since(found.since)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_away_may_be_replaced() {
        let truth = Truth::default();
        assert_eq!(truth.why_away("a"), None);
        truth.away("a", "kill -9 a worker");
        assert!(truth.why_away("a").is_some_and(|why| why.starts_with("kill -9 a worker since")));
        assert_eq!(truth.why_away("b"), None);
        // An ended outage still counts during the grace period, but not after it.
        truth.all_back();
        assert!(truth.why_away("a").is_some());
        truth.0.borrow_mut()[0].until = Some(BootTime(1));
        assert_eq!(truth.why_away("a"), None);
    }
}
