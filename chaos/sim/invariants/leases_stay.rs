//! Invariant: a healthy holder keeps its lease when one link is cut, when one node at a time is down, or when all
//! nodes' disks are slow. Checked only in runs that have no other faults.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::types::token::Token;

#[derive(Default)]
pub struct HealthyHolderKeepsLease {
    first_token: Option<Token>,
}

impl Invariant for HealthyHolderKeepsLease {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let now = context.now;
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let Some(scope) = seen.machine.scopes().get(context.scope) else { return Ok(()) };
        let lease = scope.lease.as_ref().map(|lease| lease.token);
        match self.first_token {
            Some(first) if lease != Some(first) => {
                self.first_token = None;
                return Err(format!("{first} became {lease:?} at {now:?}"));
            }
            _ => self.first_token = lease,
        }
        Ok(())
    }
}
