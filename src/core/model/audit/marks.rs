//! How long the audit is kept, and how what is kept stays provable.
//!
//! Now and then the chain's head is marked. What lies before a mark is given up whole, once all of it is older
//! than entries are kept. The mark stays: the chain goes on from its hash and short proofs from its tree, as if
//! nothing were gone.
//!
//! Counted by LogTime, which no clock that is set wrong can drive on.

use super::AuditHead;
use crate::types::time::{LogTime, Millis};
use serde::{Deserialize, Serialize};

/// An entry lives longer than it has to by one part in so many: a month, of two years.
const PARTS: u64 = 24;

/// The chain's head as it once was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Every entry before it was written until then, every one behind it from then on.
    pub at: LogTime,
    /// The head.
    pub head: AuditHead,
}

/// Marks where an entry is about to follow `head`, and gives up what was `kept` for long enough. Whether
/// anything changed.
pub fn pass(marks: &mut Vec<Mark>, head: &AuditHead, now: LogTime, kept: Millis) -> bool {
    let is_due = marks.last().is_none_or(|mark| now.since(mark.at).0 >= kept.0 / PARTS);
    if is_due {
        marks.push(Mark { at: now, head: head.clone() });
    }
    let old = marks.iter().skip(1).take_while(|mark| now.since(mark.at) >= kept).count();
    marks.drain(..old);
    is_due || old > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::audit::tree::root_above;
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
        fn what_is_kept_is_neither_younger_nor_much_older_and_stays_provable(
            gaps in prop::collection::vec(0..GAP_MAX, 1..120),
        ) {
            let kept = Millis::days(730);
            let (mut marks, mut head, mut all) = (Vec::new(), AuditHead::default(), Vec::new());
            let mut now = LogTime(7);
            for gap in gaps {
                now = now + Millis::days(gap);
                pass(&mut marks, &head, now, kept);
                all.push(head.append(entry(now)));
            }
            let start = &marks[0].head;
            let (gone, rest) = all.split_at(usize::try_from(start.end.seq).unwrap());
            prop_assert!(gone.iter().all(|entry| now.since(entry.at.log) >= kept));
            let most = kept.0 + kept.0 / PARTS + Millis::days(2 * GAP_MAX).0;
            prop_assert!(rest.iter().all(|entry| now.since(entry.at.log).0 < most));
            prop_assert!(marks.len() as u64 <= PARTS + 2);

            prop_assert_eq!(verify(start.end, rest), Ok(head.end));
            let of = &rest[rest.len() / 2];
            let mut way = ProofBuilder::of(of.seq, start.end.seq, &start.tree);
            rest.iter().for_each(|entry| way.pass(entry.hash));
            prop_assert_eq!(root_above(of.hash, &way.end().unwrap()), head.tree.root());
        }
    }
}
