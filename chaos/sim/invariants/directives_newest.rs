//! Invariant: a worker never returns to an older directive. The revision that it reports never decreases within a
//! session.

use super::{Context, Event, Invariant, Violation, entry_of};
use crate::cluster::warm_scope;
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
        let Some((session, seq)) = entry_of(seen).and_then(|it| it.command.renewal()) else {
            return Ok(());
        };
        let stored = seen.machine.sessions().get(session).filter(|it| it.renew_seq == seq);
        let Some(report) = stored.and_then(|it| it.report.scopes.get(&warm_scope())) else {
            return Ok(());
        };
        let known = self.last_reported.entry(session.clone()).or_default();
        if seq <= known.0 {
            return Ok(()); // Ignore a retried or older renewal.
        }
        let before = std::mem::replace(known, (seq, report.rev));
        if report.rev < before.1 {
            return Err(format!("{session} obeys {} after {}", report.rev, before.1));
        }
        Ok(())
    }
}
