//! Candles of any interval, from the warm tier's minutes and the history tables.
//!
//! A longer candle that is complete in a table is taken from there. Any other is summed from its minutes, so late
//! trades revise it at once.

use super::ReadError;
use super::history::History;
use crate::cold::closed::{closed_to, row};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::warm::candle::CandleState;
use crate::warm::candles::Candles;
use cryptorun_archive::candles::TableCandle;
use cryptorun_archive::export::IntervalCandle;
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::scan::Selection;
use cryptorun_archive::series;
use cryptorun_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const MINUTE_US: u64 = 60_000_000;
/// About this many rows are in memory at a time.
const CHUNK_ROWS: u64 = 100_000;

pub struct CandleReader {
    warm: Option<Candles>,
    history: Option<History>,
    /// The selected sources that the warm tier has.
    pub live: Vec<LiveSource>,
    /// Intervals of other sources are over if they end by then.
    now_us: u64,
}

pub struct LiveSource {
    pub source: Source,
    first_us: u64,
    /// Every minute before this time has closed.
    pub closed_to_us: u64,
}

/// The selected candles, one window of time after the other.
pub struct CandleChunks {
    reader: CandleReader,
    interval: Interval,
    selection: Selection,
    window_us: u64,
}

impl CandleReader {
    /// `warm` comes with its scope's watermark and sources.
    pub fn open(
        warm: Option<(Candles, WallTime, BTreeSet<Source>)>,
        history: Option<History>,
        selection: &Selection,
        now: WallTime,
    ) -> Result<Self, ReadError> {
        let mut live = Vec::new();
        if let Some((candles, watermark, followed)) = &warm {
            let sources: BTreeSet<Source> = candles
                .with(|store| store.sources())?
                .into_iter()
                .chain(followed.clone())
                .collect();
            for source in sources.into_iter().filter(|it| selects(selection, it)) {
                let (oldest, newest) = candles.with(|store| {
                    Ok::<_, ReadError>((
                        store.candles(&source, 0, u64::MAX, 1)?,
                        store.candles_latest(&source, 0, u64::MAX, 3)?,
                    ))
                })?;
                // A venue that is down holds back the scope's watermark, but not the other venues' minutes.
                let closed = newest
                    .iter()
                    .rfind(|it| it.state != CandleState::Open)
                    .map_or(0, |it| it.open_us + MINUTE_US);
                let first_us = oldest.first().map_or(now.0 * 1000, |it| it.open_us);
                live.push(LiveSource {
                    source,
                    first_us,
                    closed_to_us: closed.max(closed_to(*watermark) * MINUTE_US),
                });
            }
        }
        live.sort_by(|a, b| a.key().cmp(&b.key()));
        Ok(Self { warm: warm.map(|(candles, ..)| candles), history, live, now_us: now.0 * 1000 })
    }

    pub fn chunks(self, interval: Interval, selection: &Selection) -> CandleChunks {
        let stored = self
            .history
            .iter()
            .flat_map(|it| it.ids.keys())
            .filter(|it| selection.has_named_source(it))
            .count();
        let firsts = self
            .live
            .iter()
            .map(|it| it.first_us)
            .chain(self.history.as_ref().and_then(|it| it.first_us));
        let start = interval
            .ceil(selection.times.start)
            .max(interval.floor(firsts.min().unwrap_or(u64::MAX)));
        let end = interval.ceil(selection.times.end.min(self.now_us + Interval::Hour.micros()));
        let window_us =
            (CHUNK_ROWS / stored.max(self.live.len()).max(1) as u64).max(1) * interval.micros();
        CandleChunks { selection: selection.during(start..end), reader: self, interval, window_us }
    }

    /// Returns the selected candles by source and time. The times must be multiples of the interval.
    pub fn read(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<IntervalCandle>, ReadError> {
        let candles = match interval {
            Interval::Minute => self.minutes(selection)?,
            _ => self.longer(interval, selection)?,
        };
        let mut closed_to = (None, self.now_us);
        let with_state = |mut candle: TableCandle| {
            if closed_to.0.as_ref().is_none_or(|known| !candle.has_source_of(known)) {
                let live = self
                    .live
                    .binary_search_by(|it| it.key().cmp(&(&candle.venue, candle.symbol.as_str())));
                closed_to = (
                    Some(candle.clone()),
                    live.map_or(self.now_us, |at| self.live[at].closed_to_us),
                );
            }
            let closed = candle.open_us + interval.micros() <= closed_to.1;
            candle.complete &= closed;
            IntervalCandle { interval, candle, closed }
        };
        Ok(candles.into_iter().map(with_state).collect())
    }

    fn minutes(&self, selection: &Selection) -> Result<Vec<TableCandle>, ReadError> {
        let mut minutes = Vec::new();
        for live in self.selected(selection) {
            minutes.extend(self.warm_minutes(live, selection.times.clone())?.0);
        }
        let Some(history) = &self.history else { return Ok(minutes) };
        // The table adds only what is older than the warm tier's rows or imported, and sources that it lacks.
        let imported = history
            .imported_minutes
            .iter()
            .filter(|(source, _)| selection.has_named_source(source));
        let imported =
            imported.filter_map(|(_, minutes)| minutes.last()).map(|last| (last + 1) * MINUTE_US);
        let until = match self.selected(selection).next() {
            None => u64::MAX,
            Some(_) => {
                self.selected(selection).map(|it| it.first_us).chain(imported).max().unwrap_or(0)
            }
        };
        let older = history.candles(
            Interval::Minute,
            &selection.during(selection.times.start..selection.times.end.min(until)),
        )?;
        Ok(prefer(minutes, older))
    }

    fn longer(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, ReadError> {
        let stored = self
            .history
            .as_ref()
            .map(|it| it.candles(interval, selection))
            .transpose()?
            .unwrap_or_default();
        let (mut summed, mut mixed) =
            (Vec::new(), BTreeMap::<u64, (Vec<TableCandle>, Selection)>::new());
        let mut damaged = BTreeSet::new();
        for live in self.selected(selection) {
            let name = live.source.to_string();
            let imported = self.history.as_ref().and_then(|it| it.imported_minutes.get(&name));
            let own = live.rows_in(&stored);
            let (mut from, end) =
                (selection.times.start.max(interval.floor(live.first_us)), selection.times.end);
            let mut complete = own.iter().filter(|it| it.complete).map(|it| it.open_us).peekable();
            while from < end {
                while complete.next_if(|open_us| *open_us < from).is_some() {}
                if complete.peek() == Some(&from) {
                    from += interval.micros();
                    continue;
                }
                // At most a day is read under the store's lock.
                let to =
                    complete.peek().map_or(end, |next| *next).min(from + Interval::Day.micros());
                let (minutes, withheld) = self.warm_minutes(live, from..to)?;
                damaged.extend(
                    withheld.into_iter().map(|at_us| (name.clone(), interval.floor(at_us))),
                );
                for minutes in
                    minutes.chunk_by(|a, b| interval.floor(a.open_us) == interval.floor(b.open_us))
                {
                    let start = interval.floor(minutes[0].open_us);
                    let span =
                        IdSet::span(start / MINUTE_US, start / MINUTE_US + interval.minutes() - 1);
                    if imported.is_none_or(|it| it.within(&span).is_empty()) {
                        summed.extend(series::roll_up(interval, minutes));
                        continue;
                    }
                    let times = start..start + interval.micros();
                    let entry = mixed
                        .entry(start)
                        .or_insert_with(|| (Vec::new(), Selection::everything().during(times)));
                    entry.0.extend_from_slice(minutes);
                    entry.1.venues.insert(live.source.venue.to_string());
                    entry.1.symbols.insert(live.source.symbol.clone());
                }
                from = to;
            }
        }
        for ((minutes, selection), history) in mixed.into_values().zip(self.history.iter().cycle())
        {
            let sources: BTreeSet<String> =
                minutes.chunk_by(TableCandle::has_source_of).map(|it| it[0].source()).collect();
            let sums = series::roll_up(
                interval,
                &prefer(minutes, history.candles(Interval::Minute, &selection)?),
            );
            summed.extend(sums.into_iter().filter(|it| sources.contains(&it.source())));
        }
        if !damaged.is_empty() {
            summed
                .iter_mut()
                .for_each(|it| it.complete &= !damaged.contains(&(it.source(), it.open_us)));
        }
        // A table may have minutes that the warm tier has lost.
        let has_fewer_trades = |sum: &TableCandle| {
            stored
                .binary_search_by(|it| it.key().cmp(&sum.key()))
                .is_ok_and(|at| stored[at].trades > sum.trades)
        };
        summed.retain(|sum| !has_fewer_trades(sum));
        Ok(prefer(summed, stored))
    }

    /// Returns a source's minutes in the warm tier, and the times of those that are withheld.
    fn warm_minutes(
        &self,
        live: &LiveSource,
        times: Range<u64>,
    ) -> Result<(Vec<TableCandle>, Vec<u64>), ReadError> {
        let Some(warm) = self.warm.as_ref().filter(|_| times.end > live.first_us) else {
            return Ok(Default::default());
        };
        let rows =
            warm.with(|store| store.candles(&live.source, times.start, times.end, usize::MAX))?;
        let (rows, withheld) = warm.for_reader(rows, &live.source, times, usize::MAX);
        Ok((rows.iter().map(row).collect(), withheld))
    }

    fn selected<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = &'a LiveSource> {
        self.live.iter().filter(|it| selects(selection, &it.source))
    }
}

impl LiveSource {
    /// Returns this source's part of candles that are sorted by source.
    pub fn rows_in<'a>(&self, candles: &'a [TableCandle]) -> &'a [TableCandle] {
        let rest =
            &candles[candles.partition_point(|it| (&*it.venue, it.symbol.as_str()) < self.key())..];
        &rest[..rest.partition_point(|it| (&*it.venue, it.symbol.as_str()) == self.key())]
    }

    /// Returns what tables are sorted by.
    fn key(&self) -> (&str, &str) {
        (self.source.venue.as_str(), self.source.symbol.as_str())
    }
}

impl CandleChunks {
    pub fn next_chunk(&mut self) -> Result<Option<Vec<IntervalCandle>>, ReadError> {
        let times = &mut self.selection.times;
        if times.is_empty() {
            return Ok(None);
        }
        let window = times.start..times.end.min(times.start.saturating_add(self.window_us));
        times.start = window.end;
        self.reader.read(self.interval, &self.selection.during(window)).map(Some)
    }
}

pub fn selects(selection: &Selection, source: &Source) -> bool {
    selection.has_source(source.venue.as_str(), &source.symbol)
}

/// Merges two lists by source and time; the second is sorted so. Where both have a candle, that of the first counts.
fn prefer(mut first: Vec<TableCandle>, second: Vec<TableCandle>) -> Vec<TableCandle> {
    if first.is_empty() {
        return second;
    }
    first.extend(second);
    first.sort_by(|a, b| a.key().cmp(&b.key()));
    first.dedup_by(|a, b| a.open_us == b.open_us && a.has_source_of(b));
    first
}
