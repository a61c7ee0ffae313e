//! Invariant: a command with an idempotency key is executed once. A retry with the same key adds no audit entry.

use super::{Event, FirstApply, Invariant, entry_of};
use cryptorun_core::model::record::RequestKey;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
pub struct CarriedOutOnce {
    first_apply: FirstApply,
    seen_keys: BTreeSet<RequestKey>,
}

impl Invariant for CarriedOutOnce {
    fn name(&self) -> &'static str {
        "carried_out_once"
    }

    fn observe(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        if !self.first_apply.is_new(seen) {
            return Ok(());
        }
        let Some(entry) = entry_of(seen) else { return Ok(()) };
        let Some(key) = &entry.request else { return Ok(()) };
        if self.seen_keys.insert(key.clone()) {
            return Ok(());
        }
        // Expiries that are audited at the same index have another actor, and are not caused by the retry.
        let index = seen.log_id.index;
        let newest = seen.machine.audit().values().rev().take_while(|noted| noted.index == index);
        match newest.into_iter().find(|noted| noted.actor == entry.actor) {
            None => Ok(()),
            Some(noted) => Err(format!(
                "{} was asked again at {index} and carried out again: {} {} {}",
                key.key, noted.action, noted.subject, noted.detail
            )),
        }
    }
}
