//! Joins the candles that were computed from trades with fetched and imported ones, and sums the intervals that no
//! table stores.
//!
//! Each interval of each source takes the first of these that applies:
//! 1. the trades, if they are proven;
//! 2. the venue's candles of that or a shorter interval, if they cover it;
//! 3. the trades, if they are provisional and the venue's candles cover no part of it;
//! 4. a file's candles, if they cover it and shorter candles of the first two origins do not;
//! 5. the sum of the next shorter interval, to which the same rules apply.

use super::candles::{CandleReader, SourceView, selection_of};
use super::{CHUNK_ROWS, QueryError};
use crate::ingest::ids::MinuteSet;
use crate::tiers::quality::{ExternalCover, minutes_of, times_of};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataEvidence, DataVerdict, UnprovenReason};
use std::collections::BTreeMap;
use std::ops::Range;

/// The replacement for a candle that was computed from trades.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replacement {
    /// The stored candles of this origin and interval.
    External(CandleOrigin, Interval),
    /// The sum of the next shorter interval.
    Sum,
}

/// Consecutive intervals of one source that are replaced in the same way.
struct ReplacedSpan<'a> {
    source: SourceView<'a>,
    times: Range<Micros>,
    by: Replacement,
}

impl CandleReader {
    /// Returns the selected candles by source and time. The times must be boundaries of the interval.
    pub fn read(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<IntervalCandle>, QueryError> {
        if interval != interval.base() {
            return self.read_multiple(interval, selection);
        }
        let own = match interval.stored() {
            stored if stored == interval => self.read_from_trades(interval, selection)?,
            shorter => self.sum(interval, &self.read(shorter, selection)?),
        };
        let mut spans = Vec::new();
        for source in self.sources(selection) {
            plan(
                source,
                interval,
                &selection.times,
                source.rows_in(&own, |it| &it.candle),
                &mut spans,
            );
        }
        if spans.is_empty() {
            return Ok(own);
        }
        let mut is_kept = vec![true; own.len()];
        for ReplacedSpan { source, times, .. } in &spans {
            let before = |at_us| {
                own.partition_point(|it| {
                    it.candle.sort_key() < (source.venue, source.symbol, at_us)
                })
            };
            is_kept[before(times.start)..before(times.end)].fill(false);
        }
        let mut rows: Vec<_> =
            own.into_iter().zip(is_kept).filter(|it| it.1).map(|it| it.0).collect();
        self.add_external(interval, &spans, &mut rows)?;
        self.add_sums(interval, &spans, &mut rows)?;
        rows.sort_by(|a, b| a.candle.sort_key().cmp(&b.candle.sort_key()));
        Ok(rows)
    }

    /// Sums an interval from its base, for so few sources at a time that the shorter candles fit in memory.
    fn read_multiple(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<IntervalCandle>, QueryError> {
        let (base, times, mut rows) = (interval.base(), &selection.times, Vec::new());
        let mut sources: Vec<_> = self.sources(selection).collect();
        sources.sort_by_key(|it| (it.venue, it.symbol));
        let per_source = (times.end.saturating_sub(times.start) / base.micros()).max(1);
        for batch in sources.chunks(usize::try_from(CHUNK_ROWS / per_source).unwrap_or(0).max(1)) {
            let parts = self.read(base, &selection_of(batch.iter().copied(), times.clone()))?;
            rows.extend(
                batch.iter().flat_map(|it| self.sum(interval, it.rows_in(&parts, |it| &it.candle))),
            );
        }
        Ok(rows)
    }

    fn add_external(
        &self,
        interval: Interval,
        spans: &[ReplacedSpan<'_>],
        rows: &mut Vec<IntervalCandle>,
    ) -> Result<(), QueryError> {
        let Some(history) = &self.history else { return Ok(()) };
        let mut by_interval = BTreeMap::<Interval, Vec<_>>::new();
        for ReplacedSpan { source, times, by } in spans {
            let Replacement::External(origin, stored) = *by else { continue };
            let step =
                (CHUNK_ROWS * stored.minutes() / interval.minutes()).max(1) * interval.micros();
            let part = |start: Micros| (start..times.end.min(start + step), *source, origin);
            by_interval
                .entry(stored)
                .or_default()
                .extend(Micros::steps(times.clone(), step).map(part));
        }
        for (stored, mut parts) in by_interval {
            parts.sort_by_key(|it| it.0.start);
            // The caller has bounded its own rows, but not the shorter ones that they are summed from.
            let length_max =
                if stored == interval { Micros::MAX } else { CHUNK_ROWS * stored.micros() };
            let mut rest = parts.as_slice();
            while let Some((times, count)) =
                overlapping_run(rest.iter().map(|it| &it.0), length_max)
            {
                let (run, later) = rest.split_at(count);
                let selection = selection_of(run.iter().map(|it| it.1), times);
                let found = history.external_candles(stored, &selection)?;
                // The rows are large, so growing the vector would cost as much as filling it.
                rows.reserve(if stored == interval { found.len() } else { 0 });
                for (times, source, origin) in run {
                    let own = source.rows_in(&found, |it| it).iter();
                    let own = own.filter(|it| it.origin == *origin && times.contains(&it.open_us));
                    let served = |it| external_candle(interval, it);
                    match stored == interval {
                        true => rows.extend(own.cloned().map(served)),
                        false => rows.extend(series::sums(interval, own).map(served)),
                    }
                }
                rest = later;
            }
        }
        Ok(())
    }

    fn add_sums(
        &self,
        interval: Interval,
        spans: &[ReplacedSpan<'_>],
        rows: &mut Vec<IntervalCandle>,
    ) -> Result<(), QueryError> {
        let Some(shorter) = interval.shorter() else { return Ok(()) };
        let mut by_times = BTreeMap::<(Micros, Micros), Vec<SourceView<'_>>>::new();
        for span in spans.iter().filter(|it| it.by == Replacement::Sum) {
            by_times.entry((span.times.start, span.times.end)).or_default().push(span.source);
        }
        for ((start, end), sources) in by_times {
            let parts = self.read(shorter, &selection_of(sources.iter().copied(), start..end))?;
            for source in sources {
                rows.extend(self.sum(interval, source.rows_in(&parts, |it| &it.candle)));
            }
        }
        Ok(())
    }

    /// Sums sorted candles of a shorter interval. A sum has the worst quality of its parts and of the spans between
    /// them.
    fn sum(&self, interval: Interval, parts: &[IntervalCandle]) -> Vec<IntervalCandle> {
        let together = |a: &IntervalCandle, b: &IntervalCandle| {
            interval.floor(a.candle.open_us) == interval.floor(b.candle.open_us)
                && a.candle.has_same_source(&b.candle)
        };
        let sum = |parts: &[IntervalCandle]| {
            let mut candle = series::start_longer_candle(interval, &parts[0].candle);
            parts[1..].iter().for_each(|it| series::add(&mut candle, &it.candle));
            let (times, source) =
                (candle.open_us..candle.open_us + interval.micros(), self.source_of(&candle));
            let covered_to_us = source
                .and_then(|it| it.timeline.external()?.extent())
                .map_or(Micros::ZERO, |it| it.end);
            let closed =
                times.end <= source.map_or(self.now_us(), |it| it.closed_to_us.max(covered_to_us));
            let verdict = DataVerdict::from_iter(parts.iter().map(|it| it.verdict))
                .with_doubt(self.worst_gap(source, &times, parts))
                .with_doubt((!closed).then_some(UnprovenReason::Unconfirmed));
            IntervalCandle::new(interval, candle, closed, verdict)
        };
        parts.chunk_by(together).map(sum).collect()
    }

    /// Returns the worst reason why trades may be missing in the parts of `times` that have no candle.
    fn worst_gap(
        &self,
        source: Option<SourceView<'_>>,
        times: &Range<Micros>,
        parts: &[IntervalCandle],
    ) -> Option<UnprovenReason> {
        let kept_from_us =
            self.history.as_ref().map_or(self.expired_before_us, |it| it.kept_from_us());
        let gap_before = |index: usize| {
            let (before, after) = (index.checked_sub(1).map(|it| &parts[it]), parts.get(index));
            let start = before.map_or(times.start, |it| it.candle.open_us + it.interval.micros());
            let gap = start..after.map_or(times.end, |it| it.candle.open_us);
            // A complete candle does not vouch for neighbours that have expired.
            let is_linked = start >= kept_from_us
                && before.into_iter().chain(after).any(IntervalCandle::links_gaps);
            match source {
                _ if gap.is_empty() => None,
                Some(it) => it.timeline.verdict_at(parts[0].interval, gap, is_linked).doubt(),
                None => (!is_linked).then_some(UnprovenReason::NotRecorded),
            }
        };
        (0..=parts.len()).filter_map(gap_before).max()
    }
}

/// Appends the spans within `times` in which the source's candles `own` are not the best that exist.
fn plan<'a>(
    source: SourceView<'a>,
    interval: Interval,
    times: &Range<Micros>,
    mut own: &[IntervalCandle],
    spans: &mut Vec<ReplacedSpan<'a>>,
) {
    let Some(cover) = source.timeline.external().filter(|_| !times.is_empty()) else { return };
    let Some(covered) = cover.minutes(None, interval) else { return };
    let (selected, first_span): (MinuteSet, _) =
        ([minutes_of(times)].into_iter().collect(), spans.len());
    let mut start = Micros::ZERO;
    for covered in selected.within(covered).ranges().map(times_of) {
        start = interval.floor(covered.start).max(start);
        while start < covered.end {
            let slot = start..start + interval.micros();
            start = slot.end;
            own = &own[own.partition_point(|it| it.candle.open_us < slot.start)..];
            let verdict = match own.first().filter(|it| it.candle.open_us == slot.start) {
                Some(candle) => candle.verdict,
                None => source.timeline.verdict(slot.clone(), false),
            };
            let Some(by) =
                verdict.doubt().and_then(|it| choose(source, cover, interval, &slot, it))
            else {
                continue;
            };
            match spans[first_span..].last_mut() {
                Some(last) if last.by == by && last.times.end == slot.start => {
                    last.times.end = slot.end
                }
                _ => spans.push(ReplacedSpan { source, times: slot, by }),
            }
        }
    }
}

/// Returns what is better than the trades of `slot`, which are unproven for the reason `doubt`.
fn choose(
    source: SourceView<'_>,
    cover: &ExternalCover,
    interval: Interval,
    slot: &Range<Micros>,
    doubt: UnprovenReason,
) -> Option<Replacement> {
    let whole =
        |origin| cover.covering(origin, interval, slot).map(|it| Replacement::External(origin, it));
    if let Some(venue) = whole(CandleOrigin::Venue) {
        return Some(venue);
    }
    let usable = (!doubt.voids_values()).then_some(CandleOrigin::Venue);
    let shorter = interval.shorter().filter(|it| cover.overlaps(usable, *it, slot));
    let is_sum_proven =
        shorter.is_some_and(|it| source.timeline.verdict_at(it, slot.clone(), false).is_proven());
    let file = whole(CandleOrigin::File).filter(|_| doubt.voids_values() && !is_sum_proven);
    // An interval that no table stores is such a sum already.
    file.or(shorter.filter(|_| interval.stored() == interval).map(|_| Replacement::Sum))
}

/// Returns the union of the leading ranges that overlap or touch, and their number. The ranges must be sorted by start.
/// Several ranges are together at most `length_max` long.
fn overlapping_run<'a>(
    mut ranges: impl Iterator<Item = &'a Range<Micros>>,
    length_max: Micros,
) -> Option<(Range<Micros>, usize)> {
    let (mut union, mut count) = (ranges.next()?.clone(), 1);
    let mut length = union.end - union.start;
    for next in ranges {
        length = length.saturating_add(next.end - next.start);
        if next.start > union.end || length > length_max {
            break;
        }
        (union.end, count) = (union.end.max(next.end), count + 1);
    }
    Some((union, count))
}

fn external_candle(interval: Interval, candle: TableCandle) -> IntervalCandle {
    let verdict = match candle.origin {
        CandleOrigin::Venue => DataVerdict::Proven(DataEvidence::VenueCandles),
        CandleOrigin::Trades | CandleOrigin::File => UnprovenReason::Imported.into(),
    };
    IntervalCandle::new(interval, TableCandle { revision: 0, ..candle }, true, verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_has_a_bounded_number_of_rows() {
        let ranges = [0..40, 0..40, 40..70, 90..95].map(|it| Micros(it.start)..Micros(it.end));
        let run = |length_max| overlapping_run(ranges.iter(), Micros(length_max)).unwrap();
        assert_eq!(run(10), (Micros(0)..Micros(40), 1));
        assert_eq!(run(100), (Micros(0)..Micros(40), 2));
        assert_eq!(run(u64::MAX), (Micros(0)..Micros(70), 3));
    }
}
