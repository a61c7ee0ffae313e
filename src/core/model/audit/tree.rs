//! An RFC 6962 Merkle tree over the audit chain. Twenty hashes and a signed root prove that an entry is one of a
//! million.
//!
//! Each leaf is derived from an entry's chain hash, which covers all earlier entries. Proving the last entry of an
//! earlier checkpoint under a later checkpoint therefore shows that no entry up to it was modified in between.

use crate::types::position::Hash;
use serde::{Deserialize, Serialize};

/// The complete subtrees of a Merkle tree, largest first: one for each set bit of the entry count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MerkleTree {
    /// The subtree roots.
    peaks: Vec<Hash>,
}

/// A sibling hash in an inclusion proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Beside {
    /// The hash of a subtree with earlier entries.
    Left(Hash),
    /// The hash of a subtree with later entries.
    Right(Hash),
}

impl MerkleTree {
    /// Adds the chain hash of the next entry. `count` is the number of entries including the new one.
    pub fn push(&mut self, count: u64, entry: Hash) {
        let mut node = leaf(entry);
        // Each trailing zero bit of the new count merges two subtrees of equal size.
        for _ in 0..count.trailing_zeros() {
            let Some(left) = self.peaks.pop() else { break };
            node = parent(left, node);
        }
        self.peaks.push(node);
    }

    /// Returns the Merkle root, or the zero hash for an empty tree.
    pub fn root(&self) -> Hash {
        let mut peaks = self.peaks.iter().rev().copied();
        let last = peaks.next().unwrap_or(Hash::ZERO);
        peaks.fold(last, |right, left| parent(left, right))
    }
}

fn leaf(entry: Hash) -> Hash {
    Hash::of(&[&[0], &entry.0[..]].concat())
}

fn parent(left: Hash, right: Hash) -> Hash {
    Hash::of(&[&[1], &left.0[..], &right.0[..]].concat())
}

/// Computes the Merkle root from an entry's chain hash and the sibling hashes of its inclusion proof.
pub fn root_from_proof(entry: Hash, proof: &[Beside]) -> Hash {
    proof.iter().fold(leaf(entry), |node, beside| match beside {
        Beside::Left(left) => parent(*left, node),
        Beside::Right(right) => parent(node, *right),
    })
}

/// Builds the inclusion proof of one entry from a stream of all entries in order, in memory proportional to the tree's
/// height.
#[derive(Clone, Debug)]
pub struct ProofBuilder {
    /// The sequence number of the entry to prove.
    entry: u64,
    /// The number of entries added so far.
    count: u64,
    /// The root of each complete subtree, and whether that subtree contains the entry to prove.
    subtree_roots: Vec<(Hash, bool)>,
    siblings: Vec<Beside>,
}

impl ProofBuilder {
    /// Starts a proof for sequence number `entry`, counted from 1. `tree` covers the first `count` entries, which must
    /// not include `entry`.
    pub fn of(entry: u64, count: u64, tree: &MerkleTree) -> Self {
        let subtree_roots = tree.peaks.iter().map(|peak| (*peak, false)).collect();
        Self { entry, count, subtree_roots, siblings: Vec::new() }
    }

    /// Adds the chain hash of the next entry.
    pub fn push(&mut self, entry: Hash) {
        self.count += 1;
        let mut node = (leaf(entry), self.count == self.entry);
        for _ in 0..self.count.trailing_zeros() {
            let Some(left) = self.subtree_roots.pop() else { break };
            node = self.join(left, node);
        }
        self.subtree_roots.push(node);
    }

    /// Returns the sibling hashes from the entry up to the root, or `None` if the entry was never added.
    pub fn finish(mut self) -> Option<Vec<Beside>> {
        let mut node = self.subtree_roots.pop()?;
        while let Some(left) = self.subtree_roots.pop() {
            node = self.join(left, node);
        }
        node.1.then_some(self.siblings)
    }

    fn join(&mut self, left: (Hash, bool), right: (Hash, bool)) -> (Hash, bool) {
        match (left.1, right.1) {
            (true, _) => self.siblings.push(Beside::Right(right.0)),
            (_, true) => self.siblings.push(Beside::Left(left.0)),
            _ => {}
        }
        (parent(left.0, right.0), left.1 || right.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(number: u64) -> Hash {
        Hash::of(&number.to_le_bytes())
    }

    fn tree(count: u64) -> MerkleTree {
        let mut tree = MerkleTree::default();
        (1..=count).for_each(|number| tree.push(number, entry(number)));
        tree
    }

    fn proof(of: u64, count: u64) -> Option<Vec<Beside>> {
        proof_after(0, of, count)
    }

    fn proof_after(dropped: u64, of: u64, count: u64) -> Option<Vec<Beside>> {
        let mut proof = ProofBuilder::of(of, dropped, &tree(dropped));
        (dropped + 1..=count).for_each(|number| proof.push(entry(number)));
        proof.finish()
    }

    proptest! {
        #[test]
        fn proof_is_short_and_verifies_only_its_own_entry(
            count in 1u64..130, of in any::<prop::sample::Index>(), bit in 0usize..8,
        ) {
            let of = of.index(usize::try_from(count).unwrap()) as u64 + 1;
            let (root, siblings) = (tree(count).root(), proof(of, count).unwrap());
            prop_assert_eq!(root_from_proof(entry(of), &siblings), root);
            prop_assert!(siblings.len() <= 8);
            prop_assert_ne!(root_from_proof(entry(of + 1), &siblings), root);
            // The proof is the same however many earlier entries were dropped.
            for dropped in 0..of {
                prop_assert_eq!(proof_after(dropped, of, count), Some(siblings.clone()));
            }
            for at in 0..siblings.len() {
                let mut other = siblings.clone();
                let (Beside::Left(hash) | Beside::Right(hash)) = &mut other[at];
                hash.0[bit] ^= 1 << bit;
                prop_assert_ne!(root_from_proof(entry(of), &other), root);
            }
        }
    }

    #[test]
    fn absent_entry_has_no_proof() {
        assert_eq!(proof(4, 3), None);
        assert_eq!(proof(1, 0), None);
        assert_eq!(proof(1, 1), Some(Vec::new()));
        assert_eq!(tree(0).root(), Hash::ZERO);
    }
}
