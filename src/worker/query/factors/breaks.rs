//! Finds a source's price breaks in its candles, and applies the users' decisions to them.
//!
//! Long candles show where a large step may be. Only there are the minutes read, which tell a step from a fast move.

use super::Memberships;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView, selection_of};
use cryptorun_archive::break_decisions::{BreakDecision, BreakVerdict};
use cryptorun_archive::breaks::{BreakEvidence, FoundBreak, Interruption, PriceBreak};
use cryptorun_archive::factors::{LastBreaks, to_f64};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::is_large_step;
use std::collections::BTreeMap;
use std::ops::Range;

/// Roughly the most hourly candles that a listing holds in memory.
const LISTED_HOURS_MAX: u64 = 200_000;
/// The most sources whose minutes are read together.
const SOURCES_PER_READ_MAX: usize = 256;

pub struct BreakFinder<'a> {
    reader: &'a CandleReader,
    members: &'a Memberships<'a>,
    /// The minutes around each suspicious hour, by source and by the hour's start.
    minutes: BTreeMap<(String, Micros), Vec<IntervalCandle>>,
    /// The sources that will need the minutes from one time to another, by name.
    expected: BTreeMap<(Micros, Micros), BTreeMap<String, SourceView<'a>>>,
}

impl<'a> BreakFinder<'a> {
    pub fn new(reader: &'a CandleReader, members: &'a Memberships<'a>) -> Self {
        Self { reader, members, minutes: BTreeMap::new(), expected: BTreeMap::new() }
    }

    /// Announces a call of [`Self::last_breaks`]. In a crash, many pairs have the same suspicious hour, whose files are then
    /// read once for all of them.
    pub fn announce(
        &mut self,
        source: SourceView<'a>,
        hours: &[IntervalCandle],
        latest: Option<&IntervalCandle>,
    ) {
        let closed = suspicious(hours).map(|(_, previous, it)| (previous, it));
        let open = latest.filter(|it| may_step_to(hours, it)).map(|it| (hours.last(), it));
        for (previous, it) in closed.chain(open) {
            let times = times_around(previous, Interval::Hour.floor(it.candle.open_us));
            self.expected.entry(times).or_default().insert(source.name(), source);
        }
    }

    /// Returns the last breaks before `as_of_us`. `closed` are the source's candles of an hour or more up to that time,
    /// and `latest` is its last shorter one.
    pub fn last_breaks(
        &mut self,
        (source, name): (SourceView<'_>, &str),
        closed: &[IntervalCandle],
        latest: Option<&IntervalCandle>,
        as_of_us: Micros,
    ) -> Result<LastBreaks, QueryError> {
        let mut found = self.find(source, closed)?;
        if let Some(latest) =
            latest.filter(|it| it.candle.open_us >= Interval::Hour.floor(as_of_us))
            && may_step_to(closed, latest)
        {
            let hour_us = Interval::Hour.floor(latest.candle.open_us);
            let in_hour = self.find_in_minutes(source, closed.last(), hour_us)?;
            found.extend(in_hour.into_iter().filter(|it| it.times_us.end <= as_of_us));
        }
        let decisions = decisions_of(self.reader, name);
        let is_undecided =
            |it: &&FoundBreak| !decisions.iter().any(|(of, _)| of.is_about(it.times_us.start));
        let confirmed = decisions.iter().filter(|(it, _)| it.verdict == BreakVerdict::Confirmed);
        let end_of = |(decision, _): &(BreakDecision, String)| {
            let own = found.iter().filter(|it| decision.is_about(it.times_us.start));
            let stated_us = decision.time.micros() + Micros::MINUTE;
            own.map(|it| it.times_us.end).max().unwrap_or(stated_us)
        };
        Ok(LastBreaks {
            confirmed_us: confirmed
                .map(end_of)
                .filter(|it| *it <= as_of_us)
                .max()
                .unwrap_or(Micros::ZERO),
            undecided_us: found
                .iter()
                .filter(is_undecided)
                .map(|it| it.times_us.end)
                .max()
                .unwrap_or(Micros::ZERO),
        })
    }

    /// Lists the breaks of the selected sources and times, by source and time.
    pub fn list(&mut self, selection: &Selection) -> Result<Vec<PriceBreak>, QueryError> {
        let (reader, mut all) = (self.reader, Vec::new());
        let sources: Vec<_> = reader.sources(selection).collect();
        let first_us = reader.first_times(selection).into_values().min().unwrap_or(Micros::MAX);
        let end_us = Interval::Day.ceil(selection.times.end.min(reader.now_us() + Micros(1)));
        let times = Interval::Day.floor(selection.times.start.max(first_us).min(end_us))..end_us;
        let batch_size =
            (LISTED_HOURS_MAX / ((times.end - times.start) / Micros::HOUR).max(1)).max(1);
        for batch in sources.chunks(usize::try_from(batch_size).unwrap_or(1)) {
            let selection = selection_of(batch.iter().copied(), times.clone());
            let hours = reader.read(Interval::Hour, &selection)?;
            for source in batch {
                let mut found = self.find(*source, source.rows_in(&hours, |it| &it.candle))?;
                found.extend(self.find_in_days(*source, &times)?);
                all.extend(describe(*source, &found, decisions_of(reader, &source.name())));
                self.minutes.clear();
            }
        }
        all.retain(|it| it.time.micros() >= selection.times.start);
        Ok(all)
    }

    /// Returns the breaks in the part of a source's history that has no hourly candles.
    fn find_in_days(
        &mut self,
        source: SourceView<'_>,
        times: &Range<Micros>,
    ) -> Result<Vec<FoundBreak>, QueryError> {
        let Some(cover) = source.timeline.external() else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for (interval, finer) in
            [(Interval::FourHours, Interval::Hour), (Interval::Day, Interval::FourHours)]
        {
            if cover.minutes(None, interval) != cover.minutes(None, finer) {
                let candles = self.reader.read(interval, &selection_of([source], times.clone()))?;
                let coarse = self.find(source, &candles)?.into_iter();
                found.extend(coarse.filter(|it| !cover.overlaps(None, finer, &it.times_us)));
            }
        }
        Ok(found)
    }

    fn find(
        &mut self,
        source: SourceView<'_>,
        candles: &[IntervalCandle],
    ) -> Result<Vec<FoundBreak>, QueryError> {
        let mut found = Vec::new();
        for (index, previous, it) in suspicious(candles) {
            let times = it.candle.open_us..it.candle.open_us + it.interval.micros();
            let in_minutes = match it.interval {
                Interval::Hour => self.find_in_minutes(source, previous, times.start)?,
                _ => Vec::new(),
            };
            let verdict = source.timeline.verdict_at(Interval::Minute, times, false);
            let lacks_minutes = it.interval > Interval::Hour || verdict.voids_values();
            if in_minutes.is_empty() {
                self.with_evidence(source, |evidence| {
                    found.extend(evidence.before(candles, index));
                    found.extend(evidence.within(it).filter(|_| lacks_minutes));
                });
            }
            found.extend(in_minutes);
        }
        Ok(found)
    }

    /// Returns the breaks in the minutes of the hour at `hour_us`. `previous` is the last hour with trades before it.
    fn find_in_minutes(
        &mut self,
        source: SourceView<'_>,
        previous: Option<&IntervalCandle>,
        hour_us: Micros,
    ) -> Result<Vec<FoundBreak>, QueryError> {
        let key = (source.name(), hour_us);
        if !self.minutes.contains_key(&key) {
            let (from_us, to_us) = times_around(previous, hour_us);
            let expected = self.expected.entry((from_us, to_us)).or_default();
            expected.remove(&key.0);
            let others = std::iter::from_fn(|| expected.pop_first()).map(|it| it.1);
            let mut batch = vec![source];
            others.take(SOURCES_PER_READ_MAX - 1).for_each(|it| batch.push(it));
            let rows = self
                .reader
                .read(Interval::Minute, &selection_of(batch.iter().copied(), from_us..to_us))?;
            for source in batch {
                let own = || source.rows_in(&rows, |it| &it.candle).to_vec();
                self.minutes.entry((source.name(), hour_us)).or_insert_with(own);
            }
        }
        let minutes = &self.minutes[&key];
        let own = minutes.partition_point(|it| it.candle.open_us < hour_us)..minutes.len();
        Ok(self.with_evidence(source, |evidence| {
            let at = |index| {
                evidence.before(minutes, index).into_iter().chain(evidence.within(&minutes[index]))
            };
            own.flat_map(at).collect()
        }))
    }

    fn with_evidence<T>(
        &self,
        source: SourceView<'_>,
        find: impl FnOnce(&BreakEvidence<'_>) -> T,
    ) -> T {
        let recorded = source.live.iter().flat_map(|it| it.interruptions.iter().cloned());
        let interruptions: Vec<Interruption> =
            recorded.chain(self.members.delistings(source)).collect();
        find(&BreakEvidence {
            interruptions: &interruptions,
            live_from_us: source.timeline.live_from_us(),
            gap_verdict: &|interval, times, is_linked| {
                source.timeline.verdict_at(interval, times, is_linked)
            },
        })
    }
}

/// Returns whether any part of these candles can have a break.
pub(super) fn has_suspicious(candles: &[IntervalCandle]) -> bool {
    suspicious(candles).next().is_some()
}

/// Returns the candles with a large step before or within them, each after its index and the candle before it.
fn suspicious(
    candles: &[IntervalCandle],
) -> impl Iterator<Item = (usize, Option<&IntervalCandle>, &IntervalCandle)> {
    candles.iter().enumerate().filter_map(|(index, it)| {
        let previous = candles[..index].last();
        let has_step =
            previous.is_some_and(|before| is_large_step(before.candle.close, it.candle.open));
        (has_step || is_large_step(it.candle.low, it.candle.high)).then_some((index, previous, it))
    })
}

fn may_step_to(closed: &[IntervalCandle], latest: &IntervalCandle) -> bool {
    closed.last().is_none_or(|it| may_have_step(it.candle.close, latest.candle.close))
}

/// Returns the start and end of the minutes that show a break in an hour.
fn times_around(previous: Option<&IntervalCandle>, hour_us: Micros) -> (Micros, Micros) {
    (
        previous.map_or(hour_us, |it| it.candle.open_us).saturating_sub(Micros::HOUR),
        hour_us + Micros::HOUR,
    )
}

pub(in crate::query) fn decisions_of<'a>(
    reader: &'a CandleReader,
    source: &str,
) -> &'a [(BreakDecision, String)] {
    reader.history.as_ref().and_then(|it| it.break_decisions.get(source)).map_or(&[], Vec::as_slice)
}

/// Returns whether the prices are far enough apart for a large step between them, even if the price has since turned.
fn may_have_step(a: i128, b: i128) -> bool {
    a.max(b) / 5 >= a.min(b) / 4
}

fn describe(
    source: SourceView<'_>,
    found: &[FoundBreak],
    decisions: &[(BreakDecision, String)],
) -> Vec<PriceBreak> {
    let row = |at_us: Micros, found: Option<&FoundBreak>| {
        let decision = decisions.iter().find(|(it, _)| it.is_about(at_us));
        PriceBreak {
            venue: source.venue.to_owned(),
            symbol: source.symbol.to_string(),
            time: at_us.wall(),
            cause: found.map(|it| it.cause),
            price_before: found.map(|it| to_f64(it.prices[0])),
            price_after: found.map(|it| to_f64(it.prices[1])),
            verdict: decision.map(|(it, _)| it.verdict),
            decided_by: decision.map(|(_, by)| by.clone()),
        }
    };
    let declared =
        decisions.iter().filter(|(it, _)| !found.iter().any(|own| it.is_about(own.times_us.start)));
    let declared = declared.map(|(it, _)| row(it.time.micros(), None));
    let mut rows: Vec<_> =
        found.iter().map(|it| row(it.times_us.start, Some(it))).chain(declared).collect();
    rows.sort_by_key(|it| it.time);
    rows
}
