//! Invariant: a healthy holder keeps its lease when one link is cut, or when one node at a time is down. Checked only
//! in runs that have no other faults.

use super::{Event, Invariant, Once};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use std::time::Duration;

pub struct LeasesStay {
    scope: ScopeId,
    once: Once,
    first: Option<Token>,
}

impl LeasesStay {
    pub fn new(scope: ScopeId) -> Self {
        let (once, first) = Default::default();
        Self { scope, once, first }
    }
}

impl Invariant for LeasesStay {
    fn name(&self) -> &'static str {
        "leases_stay"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn see(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        if !self.once.is_new(seen) {
            return Ok(());
        }
        let Some(scope) = seen.machine.scopes().get(&self.scope) else { return Ok(()) };
        let lease = scope.lease.as_ref().map(|lease| lease.token);
        match (self.first, lease) {
            (None, token) => {
                self.first = token;
                Ok(())
            }
            (Some(first), now_held) if now_held != Some(first) => {
                self.first = None;
                Err(format!("{first} became {now_held:?} at {now:?}"))
            }
            _ => Ok(()),
        }
    }
}
