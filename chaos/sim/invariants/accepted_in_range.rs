//! Invariant: the accepted ranges of two tokens never overlap. A sink that knows of a later epoch accepts no record of
//! an older token beyond that epoch's start, whatever the record's source.

use super::{Event, Invariant, Once};
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::types::token::Token;
use cryptorun_worker::storage::fenced_log::fence::SinkView;
use std::collections::BTreeMap;
use std::time::Duration;

pub struct AcceptedInRange {
    scope: ScopeId,
    once: Once,
    epochs: Vec<Epoch>,
    /// Each sink's last observed highest token and end sequence number, by worker and process lifetime.
    known: BTreeMap<(u64, u64), (Token, u64)>,
}

impl AcceptedInRange {
    pub fn new(scope: ScopeId) -> Self {
        let (once, epochs, known) = Default::default();
        Self { scope, once, epochs, known }
    }

    /// Returns a later epoch, no newer than `known_token`, whose start the sink's last record lies beyond.
    fn beyond(&self, view: &SinkView, knew: Token) -> Option<&Epoch> {
        let last = view.last?;
        self.epochs.iter().find(|epoch| {
            last.token < epoch.token && epoch.token <= knew && view.end.seq > epoch.start.seq
        })
    }
}

impl Invariant for AcceptedInRange {
    fn name(&self) -> &'static str {
        "accepted_in_range"
    }

    fn scope(&self) -> Option<&ScopeId> {
        Some(&self.scope)
    }

    fn see(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Applied { seen, .. } if self.once.is_new(seen) => {
                if let Some(scope) = seen.machine.scopes().get(&self.scope)
                    && self.epochs.len() != scope.history.len()
                {
                    self.epochs.clone_from(&scope.history);
                }
                Ok(())
            }
            Event::Sink { worker, life, view } => {
                let seen = (view.highest, view.end.seq);
                let Some((knew, ended)) = self.known.insert((*worker, *life), seen) else {
                    return Ok(());
                };
                if view.end.seq <= ended {
                    return Ok(()); // The chain was truncated or has not grown.
                }
                match self.beyond(view, knew) {
                    None => Ok(()),
                    Some(epoch) => Err(format!(
                        "{worker} knew of {} and took {} under {}; that epoch starts after {}",
                        epoch.token,
                        view.end,
                        view.last.map_or(Token::NONE, |last| last.token),
                        epoch.start
                    )),
                }
            }
            _ => Ok(()),
        }
    }
}
