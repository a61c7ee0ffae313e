//! The minutes of one source that fetched and imported candles cover.

use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use cryptorun_archive::delta::external_spans::ExternalSpan;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeMap;
use std::ops::Range;

/// Bounds the candles of one source that a comparison reads at once.
const INTERVALS_PER_PIECE: u64 = 2_000;

/// Sets of minutes since 1970. Within a covered span, an interval without a candle had no trades.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExternalCover {
    exact: BTreeMap<(CandleOrigin, Interval), MinuteSet>,
    /// The union of each interval's cover with those of the shorter intervals, which can be summed to it. The key
    /// without an origin has both origins.
    cumulative: BTreeMap<(Option<CandleOrigin>, Interval), MinuteSet>,
}

impl ExternalCover {
    pub fn new(spans: &[ExternalSpan]) -> Self {
        let mut cover = Self::default();
        for span in spans.iter().filter(|it| !it.times.is_empty()) {
            let minutes = minutes_of(&span.times);
            cover.exact.entry((span.origin, span.interval)).or_default().insert_range(minutes);
        }
        for ((origin, interval), minutes) in &cover.exact {
            for longer in Interval::ALL.into_iter().filter(|it| it >= interval) {
                for origin in [Some(*origin), None] {
                    cover.cumulative.entry((origin, longer)).or_default().insert_all(minutes);
                }
            }
        }
        cover
    }

    /// Returns the minutes that candles of `interval` or shorter ones cover, from one origin or from any.
    pub fn minutes(&self, origin: Option<CandleOrigin>, interval: Interval) -> Option<&MinuteSet> {
        self.cumulative.get(&(origin, interval.base()))
    }

    /// Returns the minutes that candles of just this origin and interval cover.
    pub fn exactly(&self, origin: CandleOrigin, interval: Interval) -> Option<&MinuteSet> {
        self.exact.get(&(origin, interval))
    }

    /// Returns whether candles of `interval` or shorter ones cover any part of `times`.
    pub fn overlaps(
        &self,
        origin: Option<CandleOrigin>,
        interval: Interval,
        times: &Range<Micros>,
    ) -> bool {
        self.minutes(origin, interval).is_some_and(|it| it.contains_any(minutes_of(times)))
    }

    /// Returns the longest interval up to `longest` whose candles from `origin` cover all of `times`.
    pub fn covering(
        &self,
        origin: CandleOrigin,
        longest: Interval,
        times: &Range<Micros>,
    ) -> Option<Interval> {
        let mut candidates = self.exact.range((origin, Interval::Minute)..=(origin, longest));
        candidates.rfind(|(_, it)| it.contains_all(minutes_of(times))).map(|((_, it), _)| *it)
    }

    /// Returns the shortest interval whose last candle boundary up to `at_us` ends a covered span or lies in one.
    pub fn finest_before(&self, at_us: Micros) -> Option<Interval> {
        let is_covered = |((_, interval), minutes): &(&(CandleOrigin, Interval), &MinuteSet)| {
            minutes.contains(interval.floor(at_us).minute().saturating_sub(1))
        };
        self.exact.iter().filter(is_covered).map(|((_, interval), _)| *interval).min()
    }

    /// Returns the times from the first covered minute to the last.
    pub fn extent(&self) -> Option<Range<Micros>> {
        let all = self.minutes(None, Interval::Week)?;
        Some(times_of(MinuteSpan { first: all.first()?, last: all.last()? }))
    }
}

/// Returns the minutes since 1970 that overlap `times`. For an empty range, that is the minute that ends with it.
pub fn minutes_of(times: &Range<Micros>) -> MinuteSpan {
    let last = times.end.saturating_sub(Micros(1)).minute();
    MinuteSpan { first: (times.start.minute()).min(last), last }
}

pub fn times_of(minutes: MinuteSpan) -> Range<Micros> {
    minutes.first.start()..minutes.last.end()
}

/// Returns the times of the intervals that lie wholly within `minutes`, in pieces that can be read at once.
pub fn whole_intervals(
    minutes: &MinuteSet,
    interval: Interval,
) -> impl Iterator<Item = Range<Micros>> {
    let length = INTERVALS_PER_PIECE * interval.micros();
    minutes.ranges().map(times_of).flat_map(move |times| {
        let (start, end) = (interval.ceil(times.start), interval.floor(times.end));
        Micros::steps(start..end, length).map(move |from| from..end.min(from + length))
    })
}
