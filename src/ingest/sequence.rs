//! Tracks the trade ids of one source to detect duplicates and gaps.
//!
//! An id above the expected id opens a gap of exactly the ids in between. Ids of an open gap fill it when they arrive;
//! all others up to the highest id are duplicates. [`TradeSequence::assign_series`] first compares a trade's id and
//! time with the last trade's, to detect that the venue has restarted its numbering.
//!
//! Invariants:
//!
//! 1. Each id is accepted at most once.
//! 2. Every id between the first and the highest is accepted, missing, or no longer awaited.

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;

use super::ids::IdSet;
use super::model::{IdRange, Symbol, Trade};
use super::series::{self, SERIES_SPAN};
use serde::{Deserialize, Serialize};

/// The most trades that are fetched for the time in which a pair was not followed: ten pages at most venues.
pub const ABSENT_TRADES_REPAIRED_MAX: u64 = 10_000;
/// A gap up to this long is repaired about as fast as its candles could be fetched. For a longer one, candles come first.
pub const SHORT_GAP_MAX_US: Micros = Micros::mins(5);
/// A resume point keeps whole gaps once it has this many ranges.
const RESUMED_RANGES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TradeSequence {
    last: Option<TradeIdAndTime>,
    missing: IdSet,
    /// The first trade since the venue last restarted its trade numbering, if this process knows of a restart.
    series_first_trade: Option<TradeIdAndTime>,
    /// See [`FollowedPair::since_us`].
    pub(crate) followed_since_us: Micros,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TradeIdAndTime {
    pub id: TradeId,
    pub at_us: Micros,
}

impl Trade {
    pub fn id_and_time(&self) -> TradeIdAndTime {
        TradeIdAndTime { id: self.id, at_us: self.at_us }
    }
}

/// The result of determining a trade's id series. A new series begins each time the venue restarts its trade numbering.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeriesAssignment {
    /// The trade continues a known numbering. Its id has been converted from the venue's id to the id under which it is
    /// stored.
    Known(Trade),
    /// The trade is later than the newest trade but has no higher id, so the venue may have restarted its ids.
    Renumbered(Trade),
}

/// A source's last stored trade and the gaps before it. A feed resumes from here after a restart or takeover without
/// losing or repeating a trade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumePoint {
    pub last: TradeIdAndTime,
    pub missing: Vec<MissingIds>,
}

impl ResumePoint {
    /// Records a stored trade, so that a feed that resumes here does not fetch it again.
    pub fn add_trade(&mut self, trade: TradeIdAndTime) {
        if trade.id > self.last.id {
            self.last = trade;
        } else if let Some(at) = self.missing.iter().position(|it| it.ids.contains(trade.id)) {
            let MissingIds { ids: IdRange { first, last }, since_us } = self.missing[at];
            let part =
                |first, last, since_us| MissingIds { ids: IdRange { first, last }, since_us };
            let before = (first < trade.id).then(|| part(first, trade.id - 1, since_us));
            let after = (trade.id < last).then(|| part(trade.id + 1, last, trade.at_us));
            if before.and(after).is_none() || self.missing.len() < RESUMED_RANGES_MAX {
                self.missing.splice(at..=at, before.into_iter().chain(after));
            }
        }
    }

    /// Returns the ids that a feed still expects: those of its gaps, and all after its last trade.
    pub fn unseen(&self) -> IdSet {
        let later = IdRange { first: self.last.id.saturating_add(1), last: TradeId::MAX };
        self.missing.iter().map(|it| it.ids).chain([later]).collect()
    }

    /// Forgets the remaining parts of a gap.
    pub fn remove_gap(&mut self, gap: IdRange) {
        self.missing.retain(|it| !(gap.contains(it.ids.first) && gap.contains(it.ids.last)));
    }
}

/// The resume point of each symbol of one venue.
pub type ResumePoints = BTreeMap<Symbol, ResumePoint>;

/// The pairs that a feed follows.
pub type FollowedPairs = BTreeMap<Symbol, FollowedPair>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FollowedPair {
    /// The end of the pair's stored trades. It is read only when the feed starts to follow the pair.
    pub resume: Option<ResumePoint>,
    /// When the pair was last added, or zero. A long gap that begins earlier is an absence, and is not repaired.
    pub since_us: Micros,
}

/// A range of missing ids, and a lower bound for the times of their trades.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingIds {
    pub ids: IdRange,
    pub since_us: Micros,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceVerdict {
    /// The trade has the expected id, or is the first trade seen.
    Next,
    /// The trade is new, and the ids before it are missing. `since_us` is the time of the trade before the gap.
    AfterGap {
        missing: IdRange,
        since_us: Micros,
    },
    /// The trade had been missing.
    FillsGap,
    Duplicate,
}

impl TradeSequence {
    /// Resumes after the stored trades. The first trade that arrives reveals any gap since then.
    pub fn resume(from: Option<&ResumePoint>) -> Self {
        let mut sequence = Self { last: from.map(|resume| resume.last), ..Self::default() };
        for missing in from.into_iter().flat_map(|resume| &resume.missing) {
            sequence.missing.insert_range(missing.ids);
        }
        sequence
    }

    /// Determines whether a trade is from before or after a restart of the venue's numbering, and converts the venue's
    /// id to the id under which the trade is stored.
    pub fn assign_series(&self, trade: Trade) -> SeriesAssignment {
        let Some(last) = self.last.or(self.series_first_trade) else {
            return SeriesAssignment::Known(trade);
        };
        let placed = series::in_series_of(last.id, trade.clone());
        let is_out_of_order = series::is_out_of_order(placed.id_and_time(), last);
        if is_out_of_order && placed.id <= last.id && placed.at_us > last.at_us {
            return SeriesAssignment::Renumbered(trade);
        }
        let is_earlier = self.series_first_trade.is_some_and(|first| placed.at_us < first.at_us)
            || is_out_of_order && placed.id > last.id;
        match placed.id.checked_sub(SERIES_SPAN).filter(|_| is_earlier && placed.id != trade.id) {
            Some(id) => SeriesAssignment::Known(Trade { id, ..placed }),
            None => SeriesAssignment::Known(placed),
        }
    }

    /// Returns whether a stored id is from after a restart of the venue's numbering that this sequence has not reached
    /// yet.
    pub fn is_in_later_series(&self, id: TradeId) -> bool {
        self.last
            .or(self.series_first_trade)
            .is_some_and(|last| series::offset(id) > series::offset(last.id))
    }

    /// Continues after `first`, the first trade since the venue restarted its numbering; the ids before it do not count
    /// as missing. If no earlier trade was seen, the sequence starts with the next trade, like a new sequence.
    pub fn begin_series(&mut self, first: TradeIdAndTime) {
        self.last = self.last.filter(|last| last.at_us < first.at_us).map(|_| first);
        self.series_first_trade = Some(first);
    }

    pub fn remove_from_missing(&mut self, range: IdRange) {
        self.missing.remove_range(range);
    }

    pub fn observe(&mut self, trade: &Trade) -> SequenceVerdict {
        let now = trade.id_and_time();
        let Some(last) = self.last else {
            self.last = Some(now);
            return SequenceVerdict::Next;
        };
        if trade.id <= last.id {
            let fills = self.missing.remove(trade.id);
            return if fills { SequenceVerdict::FillsGap } else { SequenceVerdict::Duplicate };
        }
        self.last = Some(now);
        if trade.id - 1 == last.id {
            return SequenceVerdict::Next;
        }
        let missing = IdRange { first: last.id + 1, last: trade.id - 1 };
        self.missing.insert_range(missing);
        SequenceVerdict::AfterGap { missing, since_us: last.at_us }
    }

    /// Returns whether an id is at most the highest id seen and is not missing.
    pub fn has_seen(&self, id: TradeId) -> bool {
        self.last.is_some_and(|last| id <= last.id) && !self.missing.contains(id)
    }

    pub fn last(&self) -> Option<TradeIdAndTime> {
        self.last
    }

    pub fn has_gap(&self) -> bool {
        !self.missing.is_empty()
    }

    pub fn missing(&self) -> &IdSet {
        &self.missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_util::trade;
    use proptest::prelude::*;

    #[test]
    fn resume_point_keeps_only_the_rest_of_a_gap() {
        let gap = IdRange { first: TradeId(10), last: TradeId(99) };
        let missing = vec![MissingIds { ids: gap, since_us: Micros::ZERO }];
        let mut resume = ResumePoint { last: trade(100).id_and_time(), missing };
        // One page forwards, and two backwards.
        (10..30)
            .chain(80..100)
            .chain(60..80)
            .for_each(|id| resume.add_trade(trade(id).id_and_time()));
        let rest = MissingIds {
            ids: IdRange { first: TradeId(30), last: TradeId(59) },
            since_us: trade(29).at_us,
        };
        assert_eq!((resume.last.id.0, &resume.missing[..]), (100, &[rest][..]));
        let later = IdRange { first: TradeId(101), last: TradeId::MAX };
        assert_eq!(Vec::from(resume.unseen()), [rest.ids, later]);
        resume.remove_gap(gap);
        assert_eq!(resume.missing, []);
    }

    #[test]
    fn id_jump_opens_a_gap_of_exactly_the_skipped_ids() {
        let mut sequence = TradeSequence::default();
        assert_eq!(sequence.observe(&trade(10)), SequenceVerdict::Next);
        assert_eq!(sequence.observe(&trade(11)), SequenceVerdict::Next);
        let since_us = trade(11).at_us;
        let missing = IdRange { first: TradeId(12), last: TradeId(14) };
        assert_eq!(sequence.observe(&trade(15)), SequenceVerdict::AfterGap { missing, since_us });
        assert_eq!(sequence.observe(&trade(13)), SequenceVerdict::FillsGap);
        assert_eq!(sequence.observe(&trade(13)), SequenceVerdict::Duplicate);
        assert_eq!(sequence.observe(&trade(9)), SequenceVerdict::Duplicate);
        sequence.remove_from_missing(missing);
        assert!(!sequence.has_gap());
        assert_eq!(sequence.observe(&trade(14)), SequenceVerdict::Duplicate);
    }

    #[test]
    fn resume_detects_trades_missed_during_downtime() {
        let mut sequence = TradeSequence::resume(Some(&ResumePoint {
            last: TradeIdAndTime { id: TradeId(100), at_us: Micros(7) },
            missing: vec![MissingIds {
                ids: IdRange { first: TradeId(90), last: TradeId(91) },
                since_us: Micros(5),
            }],
        }));
        assert_eq!(sequence.observe(&trade(91)), SequenceVerdict::FillsGap);
        assert_eq!(sequence.observe(&trade(92)), SequenceVerdict::Duplicate);
        let missing = IdRange { first: TradeId(101), last: TradeId(149) };
        assert_eq!(
            sequence.observe(&trade(150)),
            SequenceVerdict::AfterGap { missing, since_us: Micros(7) }
        );
    }

    proptest! {
        /// The detected gaps contain every dropped id and no other id, whichever trades are dropped or repeated.
        #[test]
        fn detected_gaps_are_the_dropped_ids(kept in prop::collection::vec(0u8..3, 2..80)) {
            let mut sequence = TradeSequence::default();
            let (mut passed, mut sent) = (Vec::new(), Vec::new());
            for (id, copies) in kept.iter().enumerate() {
                for _ in 0..*copies {
                    sent.push(id as u64);
                    match sequence.observe(&trade(id as u64)) {
                        SequenceVerdict::Duplicate => {}
                        _ => passed.push(id as u64),
                    }
                }
            }
            sent.dedup();
            prop_assert_eq!(&passed, &sent);
            let (Some(&first), Some(&last)) = (sent.first(), sent.last()) else { return Ok(()) };
            let dropped: Vec<u64> = (first..=last).filter(|id| !sent.contains(id)).collect();
            let missing: Vec<u64> = sequence.missing().ranges().flat_map(|r| r.first.0..=r.last.0).collect();
            prop_assert_eq!(missing, dropped);
        }
    }
}
