//! Invariant: a command with an idempotency key is executed once. A retry with the same key adds no audit entry.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::record::RequestKey;
use std::collections::BTreeSet;

#[derive(Default)]
pub struct ExecutedOnce {
    seen_keys: BTreeSet<RequestKey>,
}

impl Invariant for ExecutedOnce {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let Some(entry) = entry_of(seen) else { return Ok(()) };
        let Some(key) = &entry.request else { return Ok(()) };
        if self.seen_keys.insert(key.clone()) {
            return Ok(());
        }
        // Look only at audit entries of the retry's own actor. Expiries can be audited at the same index, but they have
        // another actor and are not caused by the retry.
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
