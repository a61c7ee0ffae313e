//! Retention of the audit log, such that the retained entries stay verifiable.
//!
//! The chain's head is periodically saved as a mark. The entries before a mark are dropped together, once all of them
//! have reached the retention period. The mark stays: the chain continues from its hash and inclusion proofs from its
//! Merkle tree, as if no entry had been dropped.
//!
//! Age is measured in LogTime, which a wrong wall clock cannot advance.

use super::AuditHead;
use crate::types::time::{LogTime, Millis};
use serde::{Deserialize, Serialize};

/// How many times per retention period the head of the audit chain is saved as a point for later truncation. An entry
/// outlives the period by about one such interval: a month if the period is two years.
const MARKS_PER_RETENTION: u64 = 24;

/// A saved head of the audit chain, up to which the audit log can be truncated later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Entries up to `head` were written at or before this time, and later entries at or after it.
    pub at: LogTime,
    pub head: AuditHead,
}

/// Saves `head` as a truncation point (a mark) if one is due, and drops the marks whose entries are all older than
/// `retention`. Call this before appending an entry. Returns whether `marks` changed.
pub fn update_retention_marks(
    marks: &mut Vec<Mark>,
    head: &AuditHead,
    now: LogTime,
    retention: Millis,
) -> bool {
    let is_due =
        marks.last().is_none_or(|mark| now.since(mark.at).0 >= retention.0 / MARKS_PER_RETENTION);
    if is_due {
        marks.push(Mark { at: now, head: head.clone() });
    }
    let old = marks.iter().skip(1).take_while(|mark| now.since(mark.at) >= retention).count();
    marks.drain(..old);
    is_due || old > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::audit::tree::root_from_proof;
    use crate::model::audit::{AuditEntry, ProofBuilder, verify};
    use crate::model::users::Actor;
    use crate::types::position::Hash;
    use crate::types::time::Stamp;
    use proptest::prelude::*;

    const GAP_MAX: u64 = 70;

    fn entry(at: LogTime) -> AuditEntry {
        AuditEntry {
            seq: 0,
            index: at.0,
            at: Stamp { log: at, ..Stamp::default() },
            actor: Actor::Controller,
            via: None,
            action: "grant".to_owned(),
            subject: "warm/global".to_owned(),
            detail: String::new(),
            hash: Hash::ZERO,
        }
    }

    proptest! {
        #[test]
        fn retention_drops_only_old_entries_and_keeps_proofs_valid(
            gaps in prop::collection::vec(0..GAP_MAX, 1..120),
        ) {
            let kept = Millis::days(730);
            let (mut marks, mut head, mut all) = (Vec::new(), AuditHead::default(), Vec::new());
            let mut now = LogTime(7);
            for gap in gaps {
                now = now + Millis::days(gap);
                update_retention_marks(&mut marks, &head, now, kept);
                all.push(head.append(entry(now)));
            }
            let start = &marks[0].head;
            let (dropped, rest) = all.split_at(usize::try_from(start.end.seq).unwrap());
            prop_assert!(dropped.iter().all(|entry| now.since(entry.at.log) >= kept));
            let most = kept.0 + kept.0 / MARKS_PER_RETENTION + Millis::days(2 * GAP_MAX).0;
            prop_assert!(rest.iter().all(|entry| now.since(entry.at.log).0 < most));
            prop_assert!(marks.len() as u64 <= MARKS_PER_RETENTION + 2);

            prop_assert_eq!(verify(start.end, rest), Ok(head.end));
            let of = &rest[rest.len() / 2];
            let mut builder = ProofBuilder::of(of.seq, start.end.seq, &start.tree);
            rest.iter().for_each(|entry| builder.push(entry.hash));
            prop_assert_eq!(root_from_proof(of.hash, &builder.finish().unwrap()), head.tree.root());
        }
    }
}
