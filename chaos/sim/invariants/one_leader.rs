//! Invariant: each log index has one leader id, and leader ids never decrease along the log.
//!
//! A leader id consists of a term and a node (openraft's `leader_id_adv`), so two nodes may win the same term.

use super::{Context, Event, Invariant, Violation};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct OneLeader {
    /// The leader id (term, node) of each applied index.
    leader_by_index: BTreeMap<u64, (u64, u64)>,
}

impl Invariant for OneLeader {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, .. } = event else { return Ok(()) };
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
}
