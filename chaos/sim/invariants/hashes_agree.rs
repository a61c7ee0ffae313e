//! Invariant: all nodes have the same state hash at each index, whether they applied the entries or installed a
//! snapshot.

use super::{Context, Event, Invariant, Violation};
use cryptorun_core::types::position::Hash;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct HashesAgree {
    by_index: BTreeMap<u64, (u64, Hash)>,
}

impl Invariant for HashesAgree {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let (node, index, hash) = match event {
            Event::Applied { node, seen, .. } => (*node, seen.log_id.index, seen.hash),
            Event::SnapshotInstalled { node, index, hash } => (*node, *index, *hash),
            _ => return Ok(()),
        };
        let (first, known) = *self.by_index.entry(index).or_insert((node, hash));
        if known == hash {
            return Ok(());
        }
        Err(format!("index {index}: node {first} has {known}, node {node} has {hash}"))
    }
}
