//! Invariant: two nodes whose states differ never both serve once they have met. A node serves when it answers a
//! linearizable read, which needs the same quorum as a commit.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::types::position::Hash;
use std::collections::BTreeMap;
use std::time::Duration;

/// The state hashes that each node has had, by log index.
#[derive(Default)]
pub(super) struct Histories(BTreeMap<u64, BTreeMap<u64, Hash>>);

impl Histories {
    pub fn observe(&mut self, event: &Event<'_>) {
        let (node, index, hash) = match event {
            Event::Applied { node, seen, .. } => (*node, seen.log_id.index, seen.hash),
            Event::SnapshotInstalled { node, index, hash } => {
                self.0.remove(node);
                (*node, *index, *hash)
            }
            _ => return,
        };
        let history = self.0.entry(node).or_default();
        history.split_off(&index);
        history.insert(index, hash);
    }

    pub fn hash_at(&self, node: u64, index: u64) -> Option<Hash> {
        self.0.get(&node)?.get(&index).copied()
    }

    /// Returns the last index that both nodes have applied, if their states differ there.
    fn difference(&self, [a, b]: [u64; 2]) -> Option<u64> {
        let last = |node| self.0.get(&node)?.keys().next_back().copied();
        let index = last(a)?.min(last(b)?);
        (self.hash_at(a, index)? != self.hash_at(b, index)?).then_some(index)
    }
}

#[derive(Default)]
pub struct HistoriesApart {
    histories: Histories,
    /// When each pair of nodes first met with states that differed, and at which index.
    meetings: BTreeMap<[u64; 2], (Duration, u64)>,
    /// When the last read that each node served was requested.
    last_served: BTreeMap<u64, Duration>,
}

impl Invariant for HistoriesApart {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        self.histories.observe(event);
        match event {
            Event::NodesMet(pair) => {
                if let Some(index) = self.histories.difference(*pair) {
                    context.tally.add("histories_met", 1);
                    self.meetings.entry(*pair).or_insert((context.now, index));
                }
            }
            Event::Read { node, began, .. } => {
                self.last_served.insert(*node, *began);
                for (pair, (met, index)) in &self.meetings {
                    if pair.iter().all(|node| self.last_served.get(node) > Some(met)) {
                        let text = format!(
                            "{pair:?} differ at {index}, met at {met:?}, and both served since"
                        );
                        self.meetings.clear();
                        self.last_served.clear();
                        return Err(text);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
