//! A set of trade ids stored as intervals, so a feed without gaps needs only one interval.
//!
//! Deduplication, gap detection and candle completeness all use this set arithmetic. Invariant: intervals never touch
//! or overlap.

use crate::model::{IdRange, Source};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The trade ids of each source.
pub type SourceIds = BTreeMap<Source, IdSet>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<IdRange>", into = "Vec<IdRange>")]
pub struct IdSet {
    /// Maps each interval's first id to its last, both inclusive.
    spans: BTreeMap<u64, u64>,
}

impl IdSet {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.spans.range(..=id).next_back().is_some_and(|(_, last)| *last >= id)
    }

    pub fn contains_all(&self, range: IdRange) -> bool {
        self.spans.range(..=range.first).next_back().is_some_and(|(_, last)| *last >= range.last)
    }

    pub fn contains_any(&self, range: IdRange) -> bool {
        self.overlapping(range).next().is_some()
    }

    /// Returns the run of consecutive ids that contains `id`.
    pub fn range_containing(&self, id: u64) -> Option<IdRange> {
        self.overlapping(IdRange { first: id, last: id }).next()
    }

    /// Inserts an id, and returns whether it was new.
    pub fn insert(&mut self, id: u64) -> bool {
        if self.contains(id) {
            return false;
        }
        self.insert_range(IdRange { first: id, last: id });
        true
    }

    pub fn insert_range(&mut self, range: IdRange) {
        let IdRange { mut first, mut last } = range;
        // Merge all overlapping or adjacent spans into one.
        while let Some((&start, &end)) = self.spans.range(..=last.saturating_add(1)).next_back() {
            if end.saturating_add(1) < first {
                break;
            }
            first = first.min(start);
            last = last.max(end);
            self.spans.remove(&start);
        }
        self.spans.insert(first, last);
    }

    /// Removes an id, and returns whether it was present.
    pub fn remove(&mut self, id: u64) -> bool {
        let was_present = self.contains(id);
        self.remove_range(IdRange { first: id, last: id });
        was_present
    }

    pub fn remove_range(&mut self, range: IdRange) {
        let touched: Vec<IdRange> = self.overlapping(range).collect();
        for span in touched {
            self.spans.remove(&span.first);
            if span.first < range.first {
                self.spans.insert(span.first, range.first - 1);
            }
            if range.last < span.last {
                self.spans.insert(range.last + 1, span.last);
            }
        }
    }

    /// Returns the parts of `range` that are not in the set, in order.
    pub fn missing_in(&self, range: IdRange) -> Vec<IdRange> {
        let mut missing = Vec::new();
        let mut next = range.first;
        for span in self.overlapping(range) {
            if span.first > next {
                missing.push(IdRange { first: next, last: span.first - 1 });
            }
            match span.last.checked_add(1) {
                Some(after) => next = next.max(after),
                None => return missing,
            }
        }
        if next <= range.last {
            missing.push(IdRange { first: next, last: range.last });
        }
        missing
    }

    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = IdRange> + '_ {
        self.spans.iter().map(|(&first, &last)| IdRange { first, last })
    }

    pub fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns the number of ids in the set.
    pub fn count(&self) -> u64 {
        self.ranges().map(|range| range.count()).fold(0, u64::saturating_add)
    }

    pub fn first(&self) -> Option<u64> {
        self.spans.first_key_value().map(|(first, _)| *first)
    }

    pub fn last(&self) -> Option<u64> {
        self.spans.last_key_value().map(|(_, last)| *last)
    }

    /// Returns the ids from `first` to `last`; none if `first` is above `last`.
    pub fn span(first: u64, last: u64) -> Self {
        [IdRange { first, last }].into_iter().collect()
    }

    pub fn insert_all(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.insert_range(range));
    }

    /// Returns the ids that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.ranges().flat_map(|range| other.missing_in(range)).collect()
    }

    /// Returns the ids that are also in `other`.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    fn overlapping(&self, range: IdRange) -> impl Iterator<Item = IdRange> + '_ {
        let before = self.spans.range(..=range.first).next_back();
        let from = before.filter(|(_, last)| **last >= range.first).map_or(range.first, |it| *it.0);
        let spans = self.spans.range(from..).take_while(move |(first, _)| **first <= range.last);
        spans.map(|(&first, &last)| IdRange { first, last })
    }

    /// Forgets the lowest intervals until at most `keep` are left.
    pub fn forget_oldest(&mut self, keep: usize) {
        while self.spans.len() > keep {
            self.spans.pop_first();
        }
    }
}

/// Collects ranges into a set. A range whose first id is above its last id adds nothing.
impl FromIterator<IdRange> for IdSet {
    fn from_iter<T: IntoIterator<Item = IdRange>>(ranges: T) -> Self {
        let mut set = Self::new();
        ranges.into_iter().filter(|it| it.first <= it.last).for_each(|it| set.insert_range(it));
        set
    }
}

impl From<Vec<IdRange>> for IdSet {
    fn from(ranges: Vec<IdRange>) -> Self {
        ranges.into_iter().collect()
    }
}

impl From<IdSet> for Vec<IdRange> {
    fn from(set: IdSet) -> Self {
        set.ranges().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn zero_and_max_ids_do_not_overflow() {
        let mut set = IdSet::new();
        set.insert_range(IdRange { first: u64::MAX - 1, last: u64::MAX });
        assert!(set.insert(0));
        assert!(!set.insert(u64::MAX));
        assert!(set.remove(u64::MAX));
        assert_eq!(
            set.missing_in(IdRange { first: 0, last: u64::MAX }),
            [IdRange { first: 1, last: u64::MAX - 2 }, IdRange { first: u64::MAX, last: u64::MAX }]
        );
    }

    proptest! {
        #[test]
        fn id_set_behaves_like_a_btree_set(steps in prop::collection::vec((0u8..4, 0u64..40, 0u64..8), 0..60)) {
            let mut set = IdSet::new();
            let mut plain: BTreeSet<u64> = BTreeSet::new();
            for (operation, first, len) in steps {
                let range = IdRange { first, last: first + len };
                match operation {
                    0 => prop_assert_eq!(set.insert(first), plain.insert(first)),
                    1 => { set.insert_range(range); plain.extend(range.first..=range.last); }
                    2 => prop_assert_eq!(set.remove(first), plain.remove(&first)),
                    _ => { set.remove_range(range); plain.retain(|id| !range.contains(*id)); }
                }
                let shown: Vec<u64> = set.ranges().flat_map(|r| r.first..=r.last).collect();
                prop_assert_eq!(&shown, &plain.iter().copied().collect::<Vec<_>>());
                let whole = IdRange { first: 0, last: 50 };
                let missing: Vec<u64> =
                    set.missing_in(whole).iter().flat_map(|r| r.first..=r.last).collect();
                prop_assert_eq!(missing, (0..=50).filter(|id| !plain.contains(id)).collect::<Vec<_>>());
                prop_assert_eq!(set.contains_all(range), (range.first..=range.last).all(|id| plain.contains(&id)));
                let (inside, outside) = (set.within(&IdSet::span(first, first + len)), set.without(&IdSet::span(first, first + len)));
                prop_assert_eq!(inside.count(), plain.range(first..=first + len).count() as u64);
                prop_assert_eq!(inside.count() + outside.count(), plain.len() as u64);
                prop_assert_eq!(set.count(), plain.len() as u64);
                // Adjacent spans must have been merged.
                let spans: Vec<IdRange> = set.ranges().collect();
                prop_assert!(spans.windows(2).all(|w| w[0].last + 1 < w[1].first));
            }
        }
    }
}
