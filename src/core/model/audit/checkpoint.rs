//! Audit checkpoints: the audit log's end position and Merkle root, signed by a node.
//!
//! A checkpoint is stored out of the cluster's reach, and proves later that no entry up to its end was modified.

use super::AuditEntry;
use super::tree::{Beside, root_from_proof};
use crate::model::config::ClusterId;
use crate::types::chain::Chain;
use crate::types::position::{Hash, Position};
use crate::types::time::WallTime;
use serde::{Deserialize, Serialize};

/// The state of the audit log at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Checkpoint {
    pub cluster: ClusterId,
    /// The sequence number and hash of the last entry.
    pub end: Position,
    /// The Merkle root over all entries up to `end`, for inclusion proofs.
    pub root: Hash,
    /// The signer's wall clock.
    pub at: WallTime,
}

impl Checkpoint {
    /// Returns the bytes that the node signs.
    pub fn message(&self) -> Vec<u8> {
        let Self { cluster, end, root, at } = self;
        let Position { seq, hash } = end;
        format!("cryptorun audit checkpoint 1\n{cluster}\n{seq}\n{hash}\n{root}\n{}\n", at.0).into()
    }
}

/// A signed checkpoint. It can be verified offline with the CA certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Signed {
    pub checkpoint: Checkpoint,
    /// The signer's certificate chain, leaf first, as DER in base64.
    pub certificates: Vec<String>,
    /// The TLS 1.3 signature scheme number.
    pub scheme: u16,
    /// The signature in base64.
    pub signature: String,
}

/// An inclusion proof for one audit entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = AuditProof))]
pub struct Proof {
    pub entry: AuditEntry,
    /// The hash of the previous entry.
    pub before: Hash,
    /// The sibling hashes on the path from the entry to the root.
    pub beside: Vec<Beside>,
    /// The signed checkpoint that contains the root.
    pub under: Signed,
}

impl Proof {
    /// Verifies that the entry hashes to the checkpoint's Merkle root. Does not verify the signature or the signer.
    ///
    /// # Errors
    /// Returns a description of the mismatch.
    pub fn verify_inclusion(&self) -> Result<(), &'static str> {
        let before = self.entry.seq.checked_sub(1).ok_or("entries are counted from one")?;
        let start = Position { seq: before, hash: self.before };
        if Chain::Audit.append(start, &self.entry.body()).hash != self.entry.hash {
            return Err("the entry's content does not match its hash");
        }
        match root_from_proof(self.entry.hash, &self.beside) == self.under.checkpoint.root {
            true => Ok(()),
            false => Err("the entry does not lead to the root that was signed"),
        }
    }
}
