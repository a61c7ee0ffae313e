//! Invariant: an acknowledged command is never lost or changed. Every node applies it at the index that the client was
//! given.

use super::{Event, Invariant, entry_of};
use cryptorun_core::model::command::Entry;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub struct AnswersKept {
    applied: BTreeMap<u64, Option<Entry>>,
    /// The highest acknowledged index.
    acknowledged: u64,
    /// The index that each node last applied or installed.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant for AnswersKept {
    fn name(&self) -> &'static str {
        "answers_kept"
    }

    fn observe(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Applied { node, seen } => {
                let entry = entry_of(seen).cloned();
                let index = seen.log_id.index;
                self.last_applied.insert(*node, index);
                match self.applied.get(&index) {
                    Some(known) if *known != entry => {
                        Err(format!("index {index} was {known:?} and is {entry:?}"))
                    }
                    Some(_) => Ok(()),
                    None => {
                        self.applied.insert(index, entry);
                        Ok(())
                    }
                }
            }
            Event::Installed { node, index, .. } => {
                self.last_applied.insert(*node, *index);
                Ok(())
            }
            Event::Acknowledged { command, keyed, committed } => {
                self.acknowledged = self.acknowledged.max(committed.index);
                match self.applied.get(&committed.index) {
                    Some(Some(entry))
                        if entry.command == **command
                            && entry.request.is_some() == *keyed
                            && (*keyed || entry.stamp == committed.stamp) =>
                    {
                        Ok(())
                    }
                    other => Err(format!("acknowledged {} holds {other:?}", committed.index)),
                }
            }
            // Renewals continue during the final checks, so use the node that is furthest ahead.
            Event::End { .. } => {
                let reached = self.last_applied.values().max().copied().unwrap_or(0);
                if reached >= self.acknowledged {
                    return Ok(());
                }
                Err(format!("{} was acknowledged, nodes ended at {reached}", self.acknowledged))
            }
            _ => Ok(()),
        }
    }
}
