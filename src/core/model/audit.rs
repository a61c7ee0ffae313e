//! The hash-chained audit log: one entry for each change of authority or rules, and for each audited refusal.

mod checkpoint;
mod filter;
pub mod marks;
pub mod sentence;
mod tree;

use crate::model::users::Actor;
use crate::types::chain::Chain;
use crate::types::position::{Hash, Position};
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};

pub use checkpoint::{Checkpoint, Proof, Signed};
pub use filter::AuditFilter;
pub use marks::Mark;
pub use tree::{Beside, MerkleTree, ProofBuilder};

/// The maximum number of entries in the state machine. Older entries stay in every node's segment files until their
/// retention ends (see [`marks`]).
pub const IN_MEMORY_ENTRIES_MAX: u64 = 10_000;

/// An audit entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// The sequence number, starting at 1.
    pub seq: u64,
    /// The index of the log entry that caused this audit entry.
    pub index: u64,
    /// The time of the entry.
    pub at: Stamp,
    /// The user, service or component that acted.
    pub actor: Actor,
    /// The node that received the request, if it was not the leader.
    pub via: Option<u64>,
    /// The action, such as `approve`, `grant` or `refused`.
    pub action: String,
    /// The object of the action, such as `warm/global` or `P-7`.
    pub subject: String,
    /// A one-sentence description.
    pub detail: String,
    /// Chain hash up to and including this entry.
    pub hash: Hash,
}

impl AuditEntry {
    /// Returns the bytes to hash: every field except `hash`, with each string prefixed by its length.
    pub fn body(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(160);
        let via = self.via.map_or(String::new(), |node| node.to_string());
        for number in [self.seq, self.index, self.at.log.0, self.at.wall.0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for text in [&self.actor.to_string(), &via, &self.action, &self.subject, &self.detail] {
            bytes.extend_from_slice(&(text.len() as u64).to_le_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes
    }
}

/// The head of the audit chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHead {
    /// The sequence number and chain hash of the last entry.
    pub end: Position,
    /// The Merkle tree over all entries, for inclusion proofs.
    pub tree: MerkleTree,
}

impl AuditHead {
    /// Appends an entry, and returns it with its sequence number and hash set.
    pub fn append(&mut self, mut entry: AuditEntry) -> AuditEntry {
        entry.seq = self.end.seq + 1;
        self.end = Chain::Audit.append(self.end, &entry.body());
        entry.hash = self.end.hash;
        self.tree.push(entry.seq, entry.hash);
        entry
    }

    /// Advances the head to an existing entry. The caller must have checked with [`verify`] that it is the next one.
    pub fn advance_to(&mut self, entry: &AuditEntry) {
        self.end = Position { seq: entry.seq, hash: entry.hash };
        self.tree.push(entry.seq, entry.hash);
    }
}

/// Verifies consecutive entries that follow `start`, and returns the end position.
///
/// # Errors
/// Returns the sequence number of the first entry that was modified, is missing or is out of order.
pub fn verify(start: Position, entries: &[AuditEntry]) -> Result<Position, u64> {
    entries.iter().try_fold(start, |end, entry| {
        let next = Chain::Audit.append(end, &entry.body());
        let intact = next.hash == entry.hash && next.seq == entry.seq;
        if intact { Ok(next) } else { Err(next.seq) }
    })
}
