//! Invariant: a worker never returns to an older directive. The revision that it reports never decreases within a
//! session.

use super::{Context, Event, Invariant, Violation, entry_of};
use crate::cluster::warm_scope;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::session::SessionKey;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct DirectivesNeverRegress {
    /// The sequence number and directive revision of each session's newest renewal.
    last_reported: BTreeMap<SessionKey, (u64, u64)>,
}

impl Invariant for DirectivesNeverRegress {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let Some(Command::Renew(renew)) = entry_of(seen).map(|entry| &entry.command) else {
            return Ok(());
        };
        let Some(report) = renew.report.scopes.get(&warm_scope()) else { return Ok(()) };
        let known = self.last_reported.entry(renew.session.clone()).or_default();
        if renew.seq <= known.0 {
            return Ok(()); // Ignore a retried or older renewal.
        }
        let before = std::mem::replace(known, (renew.seq, report.rev));
        if report.rev < before.1 {
            return Err(format!("{} obeys {} after {}", renew.session, report.rev, before.1));
        }
        Ok(())
    }
}
