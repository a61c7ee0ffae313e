//! What is known of each segment of the event log: which trades came before it, and so how old it is.

use crate::ingest::model::Source;
use crate::ingest::sequence::{ResumePoint, TradeMark};
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// By segment, the newest trade of each source before it.
#[derive(Debug, Default)]
pub struct SegmentStarts(BTreeMap<u64, BTreeMap<Source, TradeMark>>);

impl SegmentStarts {
    /// A segment begins, or began, behind these.
    pub fn begin(&mut self, segment: u64, before: &BTreeMap<Source, ResumePoint>) {
        let newest = || before.iter().map(|(source, resume)| (source.clone(), resume.last));
        self.0.entry(segment).or_insert_with(|| newest().collect());
    }

    /// The segment to begin with, for trades of a source from an id on. What a segment says of those before it
    /// can be a batch behind: it begins one earlier.
    pub fn holding(&self, source: &Source, id: u64) -> u64 {
        let before = |starts: &BTreeMap<Source, TradeMark>| {
            starts.get(source).is_none_or(|newest| newest.id < id)
        };
        let after = self.0.iter().rev().find(|(_, starts)| before(starts));
        after.map_or(0, |(segment, _)| segment.saturating_sub(1))
    }

    /// Returns the segment to begin with for every trade from `at_us` on, if a known one is early enough.
    pub fn before_time(&self, at_us: u64) -> Option<u64> {
        let is_early = |starts: &BTreeMap<Source, TradeMark>| {
            starts.values().all(|newest| newest.at_us < at_us)
        };
        self.0
            .iter()
            .rev()
            .find(|(_, starts)| is_early(starts))
            .map(|(segment, _)| segment.saturating_sub(1))
    }

    /// The first segment that stays, of those from `first` on below `done`, which nobody needs any more: they stay
    /// for as long as `keep` says, and while there are no more than `most` in all.
    pub fn first_kept(
        &self,
        first: u64,
        done: u64,
        end: u64,
        most: u64,
        keep: Duration,
        now: WallTime,
    ) -> u64 {
        let keep_us = u64::try_from(keep.as_micros()).unwrap_or(u64::MAX);
        let now_us = now.0.saturating_mul(1000);
        let is_old = |segment: u64| {
            // As old as what came before the next one.
            let next = self.0.range(segment + 1..).next();
            let newest = next.and_then(|(_, starts)| starts.values().map(|seen| seen.at_us).max());
            newest.is_none_or(|at_us| now_us.saturating_sub(at_us) >= keep_us)
        };
        let by_size = end.saturating_sub(most).clamp(first, done.max(first));
        (by_size..done).find(|segment| !is_old(*segment)).unwrap_or(done)
    }

    pub fn forget_below(&mut self, segment: u64) {
        self.0 = self.0.split_off(&segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::model::VenueId;
    use crate::ingest::test_util::symbol;

    fn source(of: &str) -> Source {
        Source { venue: VenueId::Kraken, symbol: symbol(of) }
    }

    /// Each segment has ten trades, one a second.
    fn ten() -> SegmentStarts {
        let mut starts = SegmentStarts::default();
        for segment in 1..=10 {
            let id = segment * 10 - 1;
            let last = TradeMark { id, at_us: id * 1_000_000 };
            starts.begin(
                segment,
                &[(source("BTC/USD"), ResumePoint { last, missing: vec![] })].into(),
            );
        }
        starts
    }

    #[test]
    fn a_trade_is_found_at_or_behind_the_segment_that_is_named() {
        let starts = ten();
        for id in 0..110 {
            let segment = starts.holding(&source("BTC/USD"), id);
            assert!(segment <= id / 10 && segment + 2 >= id / 10, "{id}: {segment}");
        }
        assert_eq!(starts.holding(&source("ETH/USD"), 5), 9, "there was none before the last");
    }

    #[test]
    fn what_nobody_needs_stays_until_it_is_old_or_too_much() {
        let (starts, minute) = (ten(), Duration::from_secs(60));
        let kept = |done, most, now_s: u64| {
            starts.first_kept(0, done, 10, most, minute, WallTime(now_s * 1000))
        };
        assert_eq!(kept(8, 100, 60), 0);
        assert_eq!(kept(8, 100, 100), 4, "trades to 39 are a minute old");
        assert_eq!(kept(8, 100, 1000), 8, "what somebody needs stays");
        assert_eq!(kept(8, 3, 60), 7, "more than that has no room");
        assert_eq!(kept(2, 3, 60), 2);
    }
}
