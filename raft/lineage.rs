//! A short summary of a committed history, from which two nodes can tell whether one history continues the other.
//!
//! Two histories part only where a leadership begins. So it is enough to compare the last leadership of the shorter
//! history with the leadership that the longer one has at the same index. This works after the entries are purged.

use crate::types::LogId;
use cryptorun_core::types::position::Hash;
use std::collections::VecDeque;

/// A node that was away for more leaderships than this cannot be compared.
pub(crate) const LEADERSHIPS_KEPT: usize = 128;

/// The beginnings of the last leaderships in the applied log, oldest first, with none left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage(pub VecDeque<LeadershipStart>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeadershipStart {
    pub first: LogId,
    /// The beginning of the state hash after the leadership's second entry, which is the first with a timestamp. A
    /// restored node can win the same term twice, and then only this tells the two leaderships apart.
    pub fingerprint: Option<u64>,
}

/// The end of a node's applied history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryEnd {
    pub id: LogId,
    pub hash: Hash,
    /// The beginning of the leadership that appended `id`, if the node knows it.
    pub leadership: Option<LeadershipStart>,
}

impl Lineage {
    /// Records that the entry `id` was applied after `previous`, and gave the state `hash`.
    pub fn record(&mut self, previous: Option<LogId>, id: LogId, hash: Hash) {
        if previous.is_none_or(|previous| previous.leader_id != id.leader_id) {
            if self.0.len() >= LEADERSHIPS_KEPT {
                self.0.pop_front();
            }
            self.0.push_back(LeadershipStart { first: id, fingerprint: None });
        } else if let Some(start) = self.0.back_mut().filter(|it| Some(it.first) == previous) {
            start.fingerprint = hash.0.first_chunk().copied().map(u64::from_le_bytes);
        }
    }

    /// Returns the beginning of the leadership that appended the applied entry at `index`, unless it is forgotten.
    pub fn leadership_at(&self, index: u64) -> Option<LeadershipStart> {
        self.0.iter().rev().find(|it| it.first.index <= index).copied()
    }

    /// Returns whether this history, which must reach the index of `id`, provably has another entry there.
    /// `leadership` is the beginning of that entry's leadership in the other history.
    pub fn contradicts(&self, id: LogId, leadership: Option<LeadershipStart>) -> bool {
        let Some(own) = self.leadership_at(id.index) else {
            return self.0.front().is_some_and(|next| next.first.leader_id <= id.leader_id);
        };
        let differs = |other: LeadershipStart| {
            other.first != own.first
                || other.fingerprint.zip(own.fingerprint).is_some_and(|(a, b)| a != b)
        };
        own.first.leader_id != id.leader_id || leadership.is_some_and(differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_store::tests::id;

    /// Applies one entry for each term in `terms`. The entries' content depends on `salt` from index 3 on.
    fn history(terms: &[u64], salt: u8) -> (Lineage, LogId) {
        let (mut lineage, mut last) = (Lineage::default(), None);
        for (index, term) in (0..).zip(terms) {
            let hash = Hash([if index >= 3 { salt } else { 0 }; 32]);
            lineage.record(last, id(*term, index), hash);
            last = Some(id(*term, index));
        }
        (lineage, last.unwrap())
    }

    fn contradicts(longer: &Lineage, (lineage, end): &(Lineage, LogId)) -> bool {
        longer.contradicts(*end, lineage.0.back().copied())
    }

    #[test]
    fn only_a_prefix_is_not_contradicted() {
        let terms = [1, 1, 1, 2, 2, 2, 4, 4];
        let (longer, _) = history(&terms, 1);
        for end in 1..=terms.len() {
            assert!(!contradicts(&longer, &history(&terms[..end], 1)), "{end}");
        }
        for other in [&[1, 1, 1, 1][..], &[1, 1, 2, 2, 2], &[1, 1, 1, 3], &[1, 1, 1, 2, 2, 2, 2]] {
            assert!(contradicts(&longer, &history(other, 1)), "{other:?}");
        }
        assert!(contradicts(&longer, &history(&terms[..5], 2)), "the same term was won twice");
    }

    #[test]
    fn forgotten_leaderships_contradict_nothing() {
        let terms: Vec<u64> = (1..=2 * LEADERSHIPS_KEPT as u64).collect();
        let (longer, _) = history(&terms, 0);
        assert_eq!(longer.0.len(), LEADERSHIPS_KEPT);
        assert!(!contradicts(&longer, &history(&terms[..9], 0)));
    }
}
