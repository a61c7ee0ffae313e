//! An index of the event log's segments. For each segment it holds each source's newest trade before that segment,
//! which is used to find trades and to estimate the segment's age.

use crate::ingest::model::Source;
use crate::ingest::sequence::{ResumePoint, TradeIdAndTime};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// For each segment, the newest trade of each source that precedes it.
#[derive(Debug, Default)]
pub struct SegmentStarts(BTreeMap<u64, BTreeMap<Source, TradeIdAndTime>>);

impl SegmentStarts {
    /// Records the trades that precede `segment`, unless it is already indexed.
    pub fn record_start(&mut self, segment: u64, before: &BTreeMap<Source, ResumePoint>) {
        let newest = || before.iter().map(|(source, resume)| (source.clone(), resume.last));
        self.0.entry(segment).or_insert_with(|| newest().collect());
    }

    /// Returns the segment from which to read a source's trades from `id` onward. The result is one segment earlier
    /// than the index suggests, because an index entry may omit the last batch before its segment.
    pub fn start_segment_for(&self, source: &Source, id: TradeId) -> u64 {
        let before = |starts: &BTreeMap<Source, TradeIdAndTime>| {
            starts.get(source).is_none_or(|newest| newest.id < id)
        };
        let after = self.0.iter().rev().find(|(_, starts)| before(starts));
        after.map_or(0, |(segment, _)| segment.saturating_sub(1))
    }

    /// Returns the segment from which to read all trades from `at_us` onward, if an indexed segment is early enough.
    pub fn start_segment_for_time(&self, at_us: Micros) -> Option<u64> {
        let is_early = |starts: &BTreeMap<Source, TradeIdAndTime>| {
            starts.values().all(|newest| newest.at_us < at_us)
        };
        let after = self.0.iter().rev().find(|(_, starts)| is_early(starts));
        after.map(|(segment, _)| segment.saturating_sub(1))
    }

    /// Returns the first segment to retain. The segments in `first..done` are fully acknowledged. Each is retained
    /// until it is `keep` old or more than `segments_max` segments before `end`.
    pub fn first_kept(
        &self,
        first: u64,
        done: u64,
        end: u64,
        segments_max: u64,
        keep: Duration,
        now: WallTime,
    ) -> u64 {
        let keep_us = Micros::from(keep);
        let now_us = now.micros();
        let is_old = |segment: u64| {
            // A segment's age is that of the newest trade before the next segment.
            let next = self.0.range(segment + 1..).next();
            let newest = next.and_then(|(_, starts)| starts.values().map(|seen| seen.at_us).max());
            newest.is_none_or(|at_us| now_us.saturating_sub(at_us) >= keep_us)
        };
        let by_size = end.saturating_sub(segments_max).clamp(first, done.max(first));
        (by_size..done).find(|segment| !is_old(*segment)).unwrap_or(done)
    }

    pub fn forget_below(&mut self, segment: u64) {
        self.0 = self.0.split_off(&segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::source;

    /// Returns an index of ten segments, each with ten trades one second apart.
    fn ten_segments() -> SegmentStarts {
        let mut starts = SegmentStarts::default();
        for segment in 1..=10 {
            let id = segment * 10 - 1;
            let last = TradeIdAndTime { id: TradeId(id), at_us: Micros(id * 1_000_000) };
            let resume = ResumePoint { last, missing: vec![] };
            starts.record_start(segment, &[(source("BTC/USD"), resume)].into());
        }
        starts
    }

    #[test]
    fn trade_is_in_or_shortly_after_the_returned_segment() {
        let starts = ten_segments();
        for id in 0..110 {
            let segment = starts.start_segment_for(&source("BTC/USD"), TradeId(id));
            assert!(segment <= id / 10 && segment + 2 >= id / 10, "{id}: {segment}");
        }
        let unseen = starts.start_segment_for(&source("ETH/USD"), TradeId(5));
        assert_eq!(unseen, 9, "no indexed segment has a trade of this source");
    }

    #[test]
    fn acknowledged_segments_are_retained_up_to_age_and_size_limits() {
        let (starts, minute) = (ten_segments(), Duration::from_secs(60));
        let kept = |done, segments_max, now_s: u64| {
            starts.first_kept(0, done, 10, segments_max, minute, WallTime(now_s * 1000))
        };
        assert_eq!(kept(8, 100, 60), 0);
        assert_eq!(kept(8, 100, 100), 4, "trades to 39 are a minute old");
        assert_eq!(kept(8, 100, 1000), 8, "unacknowledged segments are retained");
        assert_eq!(kept(8, 3, 60), 7, "the size limit applies");
        assert_eq!(kept(2, 3, 60), 2);
    }
}
