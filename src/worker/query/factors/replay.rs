//! Reconstructs a universe for the time before it was recorded, by applying its rule to stored candles every hour.
//!
//! An evaluation uses only the candles that had closed by then. A pair is listed from its first trade on. No venue says
//! when it delisted a pair, so a pair whose trades end for good leaves an hour after the last one, or when the live rule
//! would have learned of the delisting.

use crate::ingest::ids::MinuteSet;
use crate::ingest::model::VenueId;
use crate::query::candles::{CandleReader, SourceView, selection_of};
use crate::query::{CHUNK_ROWS, QueryError};
use crate::tiers::universe::apply_rule;
use cryptorun_archive::factors::to_f64;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_core::model::universe::{UniverseExit, UniverseFilter, UniverseSpan};
use cryptorun_core::types::market_time::{Micros, Minute};
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const DAY: Micros = Micros::days(1);

/// The reconstructed universe at one venue.
pub struct Replay {
    pub venue: String,
    /// From the first evaluation to the start of the record. Empty if the stored candles allow none.
    pub times: Range<WallTime>,
    pub spans: BTreeMap<Symbol, Vec<UniverseSpan>>,
    /// The number of pairs that match the rule and have candles, and how many of them ended.
    pub pairs: usize,
    pub delisted: usize,
}

/// Everything that a replay depends on.
#[derive(Clone, PartialEq)]
pub struct ReplayInput {
    venue: String,
    filter: UniverseFilter,
    until: WallTime,
    kept_from_day_us: Micros,
    /// For each pair, the minutes before `until` of its hourly candles, daily candles, imported trades and stale candles.
    stored: BTreeMap<Symbol, [MinuteSet; 4]>,
}

/// A pair's trading, as far as the replay has come.
#[derive(Default)]
struct Trading {
    days: BTreeMap<Micros, Traded>,
    /// The last two days.
    hours: BTreeMap<Micros, Traded>,
    /// The end of the last candle with trades, if no trade followed for a day.
    ended_us: Option<Micros>,
}

#[derive(Clone, Copy)]
struct Traded {
    volume: f64,
    turnover: f64,
}

impl Replay {
    pub fn has(&self, symbol: &Symbol, time: WallTime) -> bool {
        let spans = self.spans.get(symbol).map_or(&[][..], Vec::as_slice);
        spans[..spans.partition_point(|it| it.since <= time)]
            .last()
            .is_some_and(|it| it.contains(time))
    }

    fn change(&mut self, symbol: &Symbol, at: WallTime, exit: Option<UniverseExit>) {
        let (venue, until) = (self.venue.clone(), Some(self.times.end));
        let spans = self.spans.entry(symbol.clone()).or_default();
        match spans.last_mut().filter(|_| exit.is_some()) {
            Some(span) => (span.until, span.ended_by) = (Some(at), exit),
            None => spans.push(UniverseSpan {
                venue,
                symbol: symbol.clone(),
                since: at,
                until,
                ended_by: None,
            }),
        }
    }
}

impl ReplayInput {
    /// Describes the replay of `filter` up to `until`. The reader must have all sources of the venue.
    pub fn new(
        reader: &CandleReader,
        venue: &str,
        filter: UniverseFilter,
        until: WallTime,
    ) -> Self {
        let (everything, history) = (Selection::everything(), reader.history.as_ref());
        let before = MinuteSet::span(Minute::ZERO, until.micros().minute());
        let stored = |source: SourceView<'_>| {
            let external = |interval| source.timeline.external()?.minutes(None, interval);
            let imported = history.and_then(|it| it.imported_minutes.get(&source.name()));
            let stale = history.and_then(|it| it.stale_minutes.get(&source.name()));
            let sets = [external(Interval::Hour), external(Interval::Day), imported, stale];
            (
                source.symbol.clone(),
                sets.map(|it| it.map(|it| it.within(&before)).unwrap_or_default()),
            )
        };
        let sources =
            reader.sources(&everything).filter(|it| it.venue == venue && filter.admits(it.symbol));
        let kept_from_day_us =
            Interval::Day.floor(history.map_or(Micros::ZERO, |it| it.kept_from_us()));
        Self {
            stored: sources.map(stored).collect(),
            venue: venue.to_owned(),
            filter,
            until,
            kept_from_day_us,
        }
    }

    /// Blocks.
    pub fn replay(&self, reader: &CandleReader) -> Result<Replay, QueryError> {
        let (venue, until_us) = (self.venue.clone(), self.until.micros());
        let sources: Vec<_> =
            self.stored.keys().filter_map(|it| reader.find_source(&venue, it)).collect();
        let first_us = sources
            .iter()
            .filter_map(|it| reader.first_time(*it, Interval::Day))
            .fold(until_us, Micros::min);
        let times = Interval::Day.floor(first_us)..Interval::Day.ceil(until_us);
        let delay_us =
            venue.parse().map_or(Micros::ZERO, |it: VenueId| it.spec().delisting_delay_us);
        let mut pairs: Vec<Trading> = sources.iter().map(|_| Trading::default()).collect();
        for days in windows(&times, Interval::Day, sources.len()) {
            read(reader, &sources, Interval::Day, days, |pair, at_us, it| {
                _ = pairs[pair].days.insert(at_us, it)
            })?;
        }
        for pair in &mut pairs {
            pair.ended_us =
                pair.days.keys().next_back().map(|it| *it + DAY).filter(|it| *it + DAY <= until_us);
        }
        let mut replay = Replay {
            times: self.until..self.until,
            spans: BTreeMap::new(),
            pairs: pairs
                .iter()
                .filter(|it| it.days.keys().next().is_some_and(|it| *it < until_us))
                .count(),
            delisted: pairs.iter().filter(|it| it.ended_us.is_some()).count(),
            venue,
        };
        // A turnover needs a whole day of candles.
        let wait_us =
            if self.filter.rule.needs_turnover() { DAY - Micros::HOUR } else { Micros::ZERO };
        let (mut members, mut begin_us) = (BTreeSet::new(), None);
        for hours in windows(&times, Interval::Hour, sources.len()) {
            pairs
                .iter_mut()
                .for_each(|it| it.hours = it.hours.split_off(&hours.start.saturating_sub(2 * DAY)));
            read(reader, &sources, Interval::Hour, hours.clone(), |pair, at_us, it| {
                _ = pairs[pair].hours.insert(at_us, it)
            })?;
            pairs.iter_mut().for_each(|it| it.refine_end(&hours));
            for at_us in Micros::steps(hours.start..hours.end.min(until_us), Micros::HOUR) {
                let is_delisted = |it: &Trading| it.has_ended(at_us.saturating_sub(delay_us));
                let listed = pairs
                    .iter()
                    .enumerate()
                    .filter(|(_, it)| !is_delisted(it))
                    .filter_map(|(index, it)| Some((index, it.turnover(at_us)?)));
                let (kept, others): (Vec<_>, Vec<_>) =
                    listed.partition(|(index, _)| members.contains(index));
                begin_us = begin_us.or((!others.is_empty()).then_some(at_us + wait_us));
                if begin_us.is_none_or(|it| at_us < it) {
                    continue;
                }
                let chosen =
                    apply_rule(&self.filter.rule, true, kept.into_iter(), others.into_iter());
                for &index in members.symmetric_difference(&chosen) {
                    let exit = if is_delisted(&pairs[index]) {
                        UniverseExit::Delisted
                    } else {
                        UniverseExit::BelowRule
                    };
                    replay.change(
                        sources[index].symbol,
                        at_us.wall(),
                        members.contains(&index).then_some(exit),
                    );
                }
                (members, replay.times.start) = (chosen, replay.times.start.min(at_us.wall()));
            }
        }
        Ok(replay)
    }
}

impl Trading {
    /// Narrows the end from a day to an hour, if the hourly candles of `read` have that day.
    fn refine_end(&mut self, read: &Range<Micros>) {
        if let Some(end_us) = self.ended_us.filter(|it| read.start < *it && *it <= read.end)
            && let Some((last_us, _)) = self.hours.range(end_us - DAY..).next_back()
        {
            self.ended_us = Some(*last_us + Micros::HOUR);
        }
    }

    fn has_ended(&self, at_us: Micros) -> bool {
        self.ended_us.is_some_and(|it| it < at_us)
    }

    /// Returns the turnover of the 24 hours before `at_us`, or `None` if the pair had not traded yet. Where hourly
    /// candles are missing, it is that of the last whole day.
    fn turnover(&self, at_us: Micros) -> Option<f64> {
        let today_us = Interval::Day.floor(at_us);
        let has_traded = self.days.range(..today_us).next().is_some()
            || self.hours.range(..at_us).next().is_some();
        if !has_traded {
            return None;
        }
        let day_before =
            |end_us: Micros| self.hours.range(end_us.saturating_sub(DAY)..end_us).map(|it| it.1);
        Some(match self.days.get(&today_us.saturating_sub(DAY)) {
            Some(day)
                if day_before(today_us).map(|it| it.volume).sum::<f64>() < 0.99 * day.volume =>
            {
                day.turnover
            }
            _ => day_before(at_us).map(|it| it.turnover).sum(),
        })
    }
}

/// Splits `times` into whole days whose candles fit in memory.
fn windows(
    times: &Range<Micros>,
    interval: Interval,
    sources: usize,
) -> impl Iterator<Item = Range<Micros>> + use<> {
    let (length, end) =
        ((CHUNK_ROWS / (DAY / interval.micros()) / sources.max(1) as u64).max(1) * DAY, times.end);
    Micros::steps(times.clone(), length).map(move |start| start..end.min(start + length))
}

/// Passes the index of the source, the start and the trading of each candle with trades to `visit`.
fn read(
    reader: &CandleReader,
    sources: &[SourceView<'_>],
    interval: Interval,
    times: Range<Micros>,
    mut visit: impl FnMut(usize, Micros, Traded),
) -> Result<(), QueryError> {
    if sources.is_empty() {
        return Ok(());
    }
    let rows = reader.read(interval, &selection_of(sources.iter().copied(), times))?;
    for (index, source) in sources.iter().enumerate() {
        for row in source.rows_in(&rows, |it| &it.candle).iter().filter(|it| it.candle.volume > 0) {
            let TableCandle { open_us, high, low, close, volume, quote_volume, .. } = row.candle;
            let typical = (to_f64(high) + to_f64(low) + to_f64(close)) / 3.0;
            let turnover = quote_volume.map_or(typical * to_f64(volume), to_f64);
            visit(index, open_us, Traded { volume: to_f64(volume), turnover });
        }
    }
    Ok(())
}
