//! Invariant: an acknowledged command is never lost or changed. Every node applies it at the index that the client was
//! given.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::Entry;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct AcknowledgedCommandsKept {
    entries_by_index: BTreeMap<u64, Option<Entry>>,
    /// The highest acknowledged index.
    highest_acknowledged_index: u64,
    /// The index that each node last applied or installed.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant for AcknowledgedCommandsKept {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { node, seen, .. } => {
                let entry = entry_of(seen).cloned();
                let index = seen.log_id.index;
                self.last_applied.insert(*node, index);
                let known = self.entries_by_index.entry(index).or_insert_with(|| entry.clone());
                if *known != entry {
                    return Err(format!("index {index} was {known:?} and is {entry:?}"));
                }
                Ok(())
            }
            Event::SnapshotInstalled { node, index, .. } => {
                self.last_applied.insert(*node, *index);
                Ok(())
            }
            Event::Acknowledged { command, has_idempotency_key, committed } => {
                self.highest_acknowledged_index =
                    self.highest_acknowledged_index.max(committed.index);
                match self.entries_by_index.get(&committed.index) {
                    Some(Some(entry))
                        if entry.command == **command
                            && entry.request.is_some() == *has_idempotency_key
                            && (*has_idempotency_key || entry.stamp == committed.stamp) =>
                    {
                        Ok(())
                    }
                    other => Err(format!("acknowledged {} holds {other:?}", committed.index)),
                }
            }
            // Renewals continue during the final checks, so use the node that is furthest ahead.
            Event::End { .. } => {
                let reached = self.last_applied.values().max().copied().unwrap_or(0);
                if reached >= self.highest_acknowledged_index {
                    return Ok(());
                }
                Err(format!(
                    "{} was acknowledged, nodes ended at {reached}",
                    self.highest_acknowledged_index
                ))
            }
            _ => Ok(()),
        }
    }
}
