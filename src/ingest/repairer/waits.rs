//! A backoff for each trade id.

use super::RETRY_WAIT_MAX;
use crate::ids::IdSet;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// Invariant: an id is in at most one wait, and no wait is empty.
#[derive(Debug, Default)]
pub(super) struct Waits(Vec<Wait>);

#[derive(Debug)]
struct Wait {
    ids: IdSet,
    until: BootTime,
    failures: u32,
}

impl Waits {
    /// Returns those of `ids` that need not wait any longer.
    pub fn due(&self, now: BootTime, ids: &IdSet) -> IdSet {
        let mut due = ids.clone();
        let waiting = self.0.iter().filter(|wait| now < wait.until);
        waiting.flat_map(|wait| wait.ids.ranges()).for_each(|ids| due.remove_range(ids));
        due
    }

    /// Forgets all other ids.
    pub fn keep(&mut self, ids: &IdSet) {
        self.0.iter_mut().for_each(|wait| wait.ids = wait.ids.within(ids));
        self.0.retain(|wait| !wait.ids.is_empty());
    }

    /// Makes `ids` wait until this time, and forgets their failures.
    pub fn set(&mut self, ids: IdSet, until: BootTime) {
        if !ids.is_empty() {
            self.take(&ids);
            self.0.push(Wait { ids, until, failures: 0 });
        }
    }

    /// Makes `ids` wait for `first`, or else twice as long as the last time.
    pub fn back_off(&mut self, now: BootTime, ids: IdSet, first: Duration) {
        let mut parts = self.take(&ids);
        let new = parts.iter().fold(ids, |new, (known, _)| new.without(known));
        parts.extend((!new.is_empty()).then_some((new, 0)));
        for (ids, failures) in parts {
            let until = now + exponential_delay(first, failures, RETRY_WAIT_MAX.max(first));
            self.0.push(Wait { ids, until, failures: failures.saturating_add(1) });
        }
    }

    /// Removes the waits of `ids`, and returns those that had one, with their failures.
    fn take(&mut self, ids: &IdSet) -> Vec<(IdSet, u32)> {
        let mut taken = Vec::new();
        self.0.retain_mut(|wait| {
            let part = wait.ids.within(ids);
            if !part.is_empty() {
                wait.ids = wait.ids.without(&part);
                taken.push((part, wait.failures));
            }
            !wait.ids.is_empty()
        });
        taken
    }
}
