//! Invariant: each log index has one leader id, and leader ids never decrease along the log.
//!
//! A leader id consists of a term and a node, so two nodes may lead in the same term.

use super::{Event, Invariant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub struct OneLeader {
    /// The leader id (term, node) of each applied index.
    leader_by_index: BTreeMap<u64, (u64, u64)>,
    elected: BTreeSet<(u64, u64)>,
}

impl Invariant for OneLeader {
    fn name(&self) -> &'static str {
        "one_leader"
    }

    fn observe(&mut self, _now: Duration, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::BecameLeader { node, term } => {
                self.elected.insert((*term, *node));
                Ok(())
            }
            Event::Applied { seen, .. } => {
                let id = seen.log_id;
                let by = (id.leader_id.term, id.leader_id.node_id);
                if let Some(known) = self.leader_by_index.get(&id.index)
                    && *known != by
                {
                    return Err(format!("index {} is of {known:?} and of {by:?}", id.index));
                }
                if let Some((index, before)) = self.leader_by_index.range(..id.index).next_back()
                    && *before > by
                {
                    return Err(format!("{by:?} at {} follows {before:?} at {index}", id.index));
                }
                self.leader_by_index.insert(id.index, by);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
