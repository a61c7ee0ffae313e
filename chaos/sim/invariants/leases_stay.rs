//! Invariant: a healthy holder keeps its lease when one link is cut, or when one node at a time is down. Checked only
//! in runs that have no other faults.

use super::{Event, FirstApply, Invariant};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use std::time::Duration;

pub struct LeasesStay {
    scope: ScopeId,
    first_apply: FirstApply,
    first_token: Option<Token>,
}

impl LeasesStay {
    pub fn new(scope: ScopeId) -> Self {
        let (first_apply, first_token) = Default::default();
        Self { scope, first_apply, first_token }
    }
}

impl Invariant for LeasesStay {
    fn name(&self) -> &'static str {
        "leases_stay"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn observe(&mut self, now: Duration, event: &Event<'_>) -> Result<(), String> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
        if !self.first_apply.is_new(seen) {
            return Ok(());
        }
        let Some(scope) = seen.machine.scopes().get(&self.scope) else { return Ok(()) };
        let lease = scope.lease.as_ref().map(|lease| lease.token);
        match (self.first_token, lease) {
            (None, token) => {
                self.first_token = token;
                Ok(())
            }
            (Some(first), now_held) if now_held != Some(first) => {
                self.first_token = None;
                Err(format!("{first} became {now_held:?} at {now:?}"))
            }
            _ => Ok(()),
        }
    }
}
