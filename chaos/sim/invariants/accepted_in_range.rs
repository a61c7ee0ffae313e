//! Invariant: the accepted ranges of two tokens never overlap. A sink that knows of a later epoch accepts no record of
//! an older token beyond that epoch's start, whatever the record's source.

use super::{Event, FirstApply, Invariant};
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::types::token::Token;
use cryptorun_worker::storage::fenced_log::fence::SinkView;
use std::collections::BTreeMap;
use std::time::Duration;

pub struct AcceptedInRange {
    scope: ScopeId,
    first_apply: FirstApply,
    epochs: Vec<Epoch>,
    /// Each sink's last observed highest token and end sequence number, by worker and process lifetime.
    known: BTreeMap<(u64, u64), (Token, u64)>,
}

impl AcceptedInRange {
    pub fn new(scope: ScopeId) -> Self {
        let (first_apply, epochs, known) = Default::default();
        Self { scope, first_apply, epochs, known }
    }

    /// Returns a later epoch, no newer than `known_token`, whose start the sink's last record lies beyond.
    fn overlapped_epoch(&self, view: &SinkView, known_token: Token) -> Option<&Epoch> {
        let last = view.last?;
        self.epochs.iter().find(|epoch| {
            last.token < epoch.token && epoch.token <= known_token && view.end.seq > epoch.start.seq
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

    fn observe(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Applied { seen, .. } if self.first_apply.is_new(seen) => {
                if let Some(scope) = seen.machine.scopes().get(&self.scope)
                    && self.epochs.len() != scope.history.len()
                {
                    self.epochs.clone_from(&scope.history);
                }
                Ok(())
            }
            Event::Sink { worker, lifetime_id, view } => {
                let seen = (view.highest_token, view.end.seq);
                let Some((known_token, ended)) = self.known.insert((*worker, *lifetime_id), seen)
                else {
                    return Ok(());
                };
                if view.end.seq <= ended {
                    return Ok(()); // The chain was truncated or has not grown.
                }
                match self.overlapped_epoch(view, known_token) {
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
