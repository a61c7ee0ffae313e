//! A set of trade ids, minutes or other units that is stored as intervals. Invariant: intervals never touch or overlap.

use cryptorun_core::wire::IdSpan;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A type of whole numbers.
pub trait Unit:
    Copy + Ord + From<u64> + Into<u64> + Serialize + DeserializeOwned + 'static
{
}

impl<T: Copy + Ord + From<u64> + Into<u64> + Serialize + DeserializeOwned + 'static> Unit for T {}

fn after<T: Unit>(value: T) -> T {
    value.into().saturating_add(1).into()
}

fn before<T: Unit>(value: T) -> T {
    (value.into() - 1).into()
}

/// A non-empty range, with both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span<T> {
    pub first: T,
    pub last: T,
}

impl<T: Unit> Span<T> {
    pub fn contains(&self, value: T) -> bool {
        (self.first..=self.last).contains(&value)
    }

    pub fn count(&self) -> u64 {
        (self.last.into() - self.first.into()).saturating_add(1)
    }

    pub fn each(self) -> impl DoubleEndedIterator<Item = T> {
        (self.first.into()..=self.last.into()).map(T::from)
    }
}

impl<T: Unit> From<IdSpan> for Span<T> {
    fn from(IdSpan { first, last }: IdSpan) -> Self {
        Self { first: first.into(), last: last.into() }
    }
}

impl<T: fmt::Display> fmt::Display for Span<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..={}", self.first, self.last)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Span<T>>", into = "Vec<Span<T>>", bound = "T: Unit")]
pub struct RangeSet<T> {
    /// Maps each interval's first value to its last, both inclusive.
    spans: BTreeMap<T, T>,
}

impl<T> Default for RangeSet<T> {
    fn default() -> Self {
        Self { spans: BTreeMap::new() }
    }
}

impl<T: Unit> RangeSet<T> {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    pub fn contains(&self, value: T) -> bool {
        self.spans.range(..=value).next_back().is_some_and(|(_, last)| *last >= value)
    }

    pub fn contains_all(&self, range: Span<T>) -> bool {
        self.spans.range(..=range.first).next_back().is_some_and(|(_, last)| *last >= range.last)
    }

    pub fn contains_any(&self, range: Span<T>) -> bool {
        self.overlapping(range).next().is_some()
    }

    /// Returns the run of consecutive values that contains `value`.
    pub fn range_containing(&self, value: T) -> Option<Span<T>> {
        self.overlapping(Span { first: value, last: value }).next()
    }

    /// Inserts an value, and returns whether it was new.
    pub fn insert(&mut self, value: T) -> bool {
        if self.contains(value) {
            return false;
        }
        self.insert_range(Span { first: value, last: value });
        true
    }

    pub fn insert_range(&mut self, range: Span<T>) {
        let Span { mut first, mut last } = range;
        // Merge all overlapping or adjacent spans into one.
        while let Some((&start, &end)) = self.spans.range(..=after(last)).next_back() {
            if after(end) < first {
                break;
            }
            first = first.min(start);
            last = last.max(end);
            self.spans.remove(&start);
        }
        self.spans.insert(first, last);
    }

    /// Removes an value, and returns whether it was present.
    pub fn remove(&mut self, value: T) -> bool {
        let was_present = self.contains(value);
        self.remove_range(Span { first: value, last: value });
        was_present
    }

    pub fn remove_range(&mut self, range: Span<T>) {
        let touched: Vec<Span<T>> = self.overlapping(range).collect();
        for span in touched {
            self.spans.remove(&span.first);
            if span.first < range.first {
                self.spans.insert(span.first, before(range.first));
            }
            if range.last < span.last {
                self.spans.insert(after(range.last), span.last);
            }
        }
    }

    /// Returns the parts of `range` that are not in the set, in order.
    pub fn missing_in(&self, range: Span<T>) -> Vec<Span<T>> {
        let mut missing = Vec::new();
        let mut next = range.first;
        for span in self.overlapping(range) {
            if span.first > next {
                missing.push(Span { first: next, last: before(span.first) });
            }
            if span.last >= range.last {
                return missing;
            }
            next = next.max(after(span.last));
        }
        if next <= range.last {
            missing.push(Span { first: next, last: range.last });
        }
        missing
    }

    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = Span<T>> + '_ {
        self.spans.iter().map(|(&first, &last)| Span { first, last })
    }

    pub fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns the number of values in the set.
    pub fn count(&self) -> u64 {
        self.ranges().map(|range| range.count()).fold(0, u64::saturating_add)
    }

    pub fn first(&self) -> Option<T> {
        self.spans.first_key_value().map(|(first, _)| *first)
    }

    pub fn last(&self) -> Option<T> {
        self.spans.last_key_value().map(|(_, last)| *last)
    }

    /// Returns the values between the first and the last that the set lacks.
    #[must_use]
    pub fn holes(&self) -> Self {
        let between =
            |(a, b): (Span<T>, Span<T>)| Span { first: after(a.last), last: before(b.first) };
        self.ranges().zip(self.ranges().skip(1)).map(between).collect()
    }

    /// Returns the values from `first` to `last`; none if `first` is above `last`.
    pub fn span(first: T, last: T) -> Self {
        [Span { first, last }].into_iter().collect()
    }

    pub fn insert_all(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.insert_range(range));
    }

    /// Returns the values that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.ranges().flat_map(|range| other.missing_in(range)).collect()
    }

    /// Returns the values that are also in `other`.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Returns the same numbers in another unit, for storage that holds sets of several units.
    pub fn cast<U: Unit>(&self) -> RangeSet<U> {
        let cast = |value: &T| U::from((*value).into());
        RangeSet {
            spans: self.spans.iter().map(|(first, last)| (cast(first), cast(last))).collect(),
        }
    }

    fn overlapping(&self, range: Span<T>) -> impl Iterator<Item = Span<T>> + '_ {
        let earlier = self.spans.range(..=range.first).next_back();
        let from =
            earlier.filter(|(_, last)| **last >= range.first).map_or(range.first, |it| *it.0);
        let spans = self.spans.range(from..).take_while(move |(first, _)| **first <= range.last);
        spans.map(|(&first, &last)| Span { first, last })
    }

    /// Forgets the lowest intervals until at most `keep` are left.
    pub fn forget_oldest(&mut self, keep: usize) {
        while self.spans.len() > keep {
            self.spans.pop_first();
        }
    }
}

/// Collects ranges into a set. A range whose first value is above its last value adds nothing.
impl<T: Unit> FromIterator<Span<T>> for RangeSet<T> {
    fn from_iter<I: IntoIterator<Item = Span<T>>>(ranges: I) -> Self {
        let mut set = Self::new();
        ranges.into_iter().filter(|it| it.first <= it.last).for_each(|it| set.insert_range(it));
        set
    }
}

impl<T: Unit> From<Vec<Span<T>>> for RangeSet<T> {
    fn from(ranges: Vec<Span<T>>) -> Self {
        ranges.into_iter().collect()
    }
}

impl<T: Unit> From<RangeSet<T>> for Vec<Span<T>> {
    fn from(set: RangeSet<T>) -> Self {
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
        let mut set = RangeSet::<u64>::new();
        set.insert_range(Span { first: u64::MAX - 1, last: u64::MAX });
        assert!(set.insert(0));
        assert!(!set.insert(u64::MAX));
        assert!(set.remove(u64::MAX));
        assert_eq!(
            set.missing_in(Span { first: 0, last: u64::MAX }),
            [Span { first: 1, last: u64::MAX - 2 }, Span { first: u64::MAX, last: u64::MAX }]
        );
    }

    proptest! {
        #[test]
        fn id_set_behaves_like_a_btree_set(steps in prop::collection::vec((0u8..4, 0u64..40, 0u64..8), 0..60)) {
            let mut set = RangeSet::<u64>::new();
            let mut plain: BTreeSet<u64> = BTreeSet::new();
            for (operation, first, len) in steps {
                let range = Span { first, last: first + len };
                match operation {
                    0 => prop_assert_eq!(set.insert(first), plain.insert(first)),
                    1 => { set.insert_range(range); plain.extend(range.first..=range.last); }
                    2 => prop_assert_eq!(set.remove(first), plain.remove(&first)),
                    _ => { set.remove_range(range); plain.retain(|id| !range.contains(*id)); }
                }
                let shown: Vec<u64> = set.ranges().flat_map(|r| r.first..=r.last).collect();
                prop_assert_eq!(&shown, &plain.iter().copied().collect::<Vec<_>>());
                let whole = Span { first: 0, last: 50 };
                let missing: Vec<u64> =
                    set.missing_in(whole).iter().flat_map(|r| r.first..=r.last).collect();
                prop_assert_eq!(missing, (0..=50).filter(|id| !plain.contains(id)).collect::<Vec<_>>());
                prop_assert_eq!(set.contains_all(range), (range.first..=range.last).all(|id| plain.contains(&id)));
                let (inside, outside) = (set.within(&RangeSet::<u64>::span(first, first + len)), set.without(&RangeSet::<u64>::span(first, first + len)));
                prop_assert_eq!(inside.count(), plain.range(first..=first + len).count() as u64);
                prop_assert_eq!(inside.count() + outside.count(), plain.len() as u64);
                prop_assert_eq!(set.count(), plain.len() as u64);
                // Adjacent spans must have been merged.
                let spans: Vec<Span<u64>> = set.ranges().collect();
                prop_assert!(spans.windows(2).all(|w| w[0].last + 1 < w[1].first));
            }
        }
    }
}
