//! Invariant: the ranges of sequence numbers that sinks accept under two tokens never overlap. A sink that knows of a
//! later epoch accepts no record of an older token beyond that epoch's start, whatever the record's source.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::token::Token;
use cryptorun_worker::storage::fenced_log::fence::SinkView;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct EpochsDoNotOverlap {
    epochs: Vec<Epoch>,
    /// Each sink's last observed highest token and end sequence number, by worker and process lifetime.
    last_seen: BTreeMap<(u64, u64), (Token, u64)>,
}

impl EpochsDoNotOverlap {
    /// Returns an epoch that the sink's last record overlaps: the record has an older token, but lies beyond the
    /// epoch's start. Only epochs up to `known_token` are considered.
    fn overlapped_epoch(&self, view: &SinkView, known_token: Token) -> Option<&Epoch> {
        let last = view.last_header?;
        self.epochs.iter().find(|epoch| {
            last.token < epoch.token && epoch.token <= known_token && view.end.seq > epoch.start.seq
        })
    }
}

impl Invariant for EpochsDoNotOverlap {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { seen, is_first: true, .. } => {
                if let Some(scope) = seen.machine.scopes().get(context.scope)
                    && self.epochs.len() != scope.history.len()
                {
                    self.epochs.clone_from(&scope.history);
                }
            }
            Event::SinkChanged { worker, lifetime_id, view } => {
                let seen = (view.highest_token, view.end.seq);
                let Some((known_token, ended)) =
                    self.last_seen.insert((*worker, *lifetime_id), seen)
                else {
                    return Ok(());
                };
                if view.end.seq <= ended {
                    return Ok(()); // The sink has accepted no new record: its chain was truncated or has not grown.
                }
                if let Some(epoch) = self.overlapped_epoch(view, known_token) {
                    let last = view.last_header.map_or(Token::NONE, |last| last.token);
                    return Err(format!(
                        "{worker} knew of {} and took {} under {last}; that epoch starts after {}",
                        epoch.token, view.end, epoch.start
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
