//! Streams the selected candles in windows of time, limits the rows of each source, and marks price breaks.

use super::candles::CandleReader;
use super::factors::Memberships;
use super::steps::{BreakMarks, LargeSteps};
use super::{CHUNK_ROWS, QueryError};
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_core::types::market_time::Micros;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The number of windows in which the candle before a response is sought before days are read instead.
const NEAR_WINDOWS: u32 = 2;

/// Limits the number of rows returned per source.
#[derive(Clone, Copy)]
pub enum RowLimit {
    All,
    First(u64),
    Last(u64),
}

/// The candles that a reader asks for.
#[derive(Clone, Copy)]
pub struct CandleChoice {
    pub interval: Interval,
    pub limit: RowLimit,
    pub is_closed_only: bool,
}

/// The rows of a response. Its price breaks are known before the first row is sent.
pub struct CandleChunks {
    windows: Windows,
    read_ahead: VecDeque<Vec<IntervalCandle>>,
    marks: BreakMarks,
    pub breaks: Vec<PriceBreak>,
}

/// The part of a read that remains.
#[derive(Clone)]
struct Windows {
    interval: Interval,
    is_closed_only: bool,
    /// Its start time advances as windows are read.
    selection: Selection,
    /// The sources that may have further rows.
    remaining_by_source: BTreeMap<String, RemainingRows>,
    window_us: Micros,
}

#[derive(Clone, Copy)]
struct RemainingRows {
    from_us: Micros,
    rows: u64,
}

impl CandleChunks {
    /// Prepares a chunked read. Blocks.
    pub fn new(
        reader: &CandleReader,
        members: &Memberships<'_>,
        selection: &Selection,
        choice: CandleChoice,
    ) -> Result<Self, QueryError> {
        let (mut windows, mut steps) = Windows::open(reader, selection, choice)?;
        let (mut read_ahead, mut count) = (VecDeque::new(), 0);
        while count < CHUNK_ROWS
            && let Some(rows) = windows.next(reader)?
        {
            steps.add(&rows);
            count += rows.len() as u64;
            read_ahead.push_back(rows);
        }
        let rest = match choice.limit {
            RowLimit::All => {
                windows.clone().after_external(reader, &mut steps)?.with_longer_candles()
            }
            RowLimit::First(_) | RowLimit::Last(_) => windows.clone(),
        };
        rest.add_to(reader, &mut steps)?;
        let breaks = steps.breaks(reader, members, windows.selection.times.end)?;
        Ok(Self { windows, read_ahead, marks: BreakMarks::new(&breaks), breaks })
    }

    pub fn next_chunk(
        &mut self,
        reader: &CandleReader,
    ) -> Result<Option<Vec<IntervalCandle>>, QueryError> {
        let mut rows = match self.read_ahead.pop_front() {
            None => self.windows.next(reader)?,
            rows => rows,
        };
        rows.iter_mut().for_each(|rows| self.marks.apply(rows));
        Ok(rows)
    }
}

/// Returns about how many rows a read has at most.
pub fn estimate_rows(
    reader: &CandleReader,
    interval: Interval,
    selection: &Selection,
    limit: RowLimit,
) -> u64 {
    let (start, end) = (selection.times.start, selection.times.end.min(reader.now_us()));
    let rows =
        |first_us: Micros| end.saturating_sub(first_us.max(start)).div_ceil(interval.micros());
    reader.first_times(selection).into_values().map(|it| rows(it).min(limit.rows())).sum()
}

/// Returns the price breaks of the selected sources and times, for a response that has no candles. Blocks.
pub fn breaks_during(
    reader: &CandleReader,
    members: &Memberships<'_>,
    selection: &Selection,
) -> Result<Vec<PriceBreak>, QueryError> {
    let (start, end) = (Interval::Minute.floor(selection.times.start), selection.times.end);
    let interval = match end.min(reader.now_us()).saturating_sub(start) {
        length if length <= Micros::HOUR => Interval::Minute,
        length if length <= Interval::Week.micros() => Interval::Hour,
        _ => Interval::Day,
    };
    let whole = selection.during(interval.floor(start)..end);
    let (windows, mut steps) = Windows::open(
        reader,
        &whole,
        CandleChoice { interval, limit: RowLimit::All, is_closed_only: false },
    )?;
    windows.add_to(reader, &mut steps)?;
    let mut breaks = steps.breaks(reader, members, end)?;
    breaks.retain(|it| it.time.micros() >= start);
    Ok(breaks)
}

impl Windows {
    /// Also returns the steps after each source's last candle before its rows, because a reader may join two responses.
    fn open(
        reader: &CandleReader,
        selection: &Selection,
        CandleChoice { interval, limit, is_closed_only }: CandleChoice,
    ) -> Result<(Self, LargeSteps), QueryError> {
        let (rows, firsts) = (limit.rows(), reader.first_times(selection));
        let remaining_by_source = |(source, first_us)| {
            (source, RemainingRows { from_us: interval.floor(first_us), rows })
        };
        let remaining_by_source: BTreeMap<_, _> =
            firsts.into_iter().filter(|_| rows > 0).map(remaining_by_source).collect();
        let end = interval.ceil(selection.times.end.min(reader.now_us() + Micros::HOUR));
        let selection = selection.during(interval.ceil(selection.times.start)..end);
        let window_us =
            rows.min(intervals_max(interval, remaining_by_source.len())).max(1) * interval.micros();
        let mut windows =
            Self { interval, is_closed_only, selection, remaining_by_source, window_us };
        let previous = match limit {
            RowLimit::Last(rows) => windows.start_at_last(reader, rows)?,
            _ => windows.read_back(reader, windows.selection.times.start.min(end), 0)?.previous,
        };
        Ok((windows, LargeSteps::after(&previous)))
    }

    fn next(&mut self, reader: &CandleReader) -> Result<Option<Vec<IntervalCandle>>, QueryError> {
        let Some(first_us) = self.remaining_by_source.values().map(|it| it.from_us).min() else {
            return Ok(None);
        };
        let start = self.selection.times.start.max(first_us);
        let end = self.selection.times.end.min(start.saturating_add(self.window_us));
        if start >= end {
            return Ok(None);
        }
        self.selection.times.start = end;
        let due = self
            .remaining_by_source
            .iter()
            .filter(|(_, it)| it.from_us < end)
            .map(|(source, _)| source);
        let mut rows =
            self.read(reader, self.interval, &Selection::of_sources(due).during(start..end))?;
        let mut is_kept = Vec::with_capacity(rows.len());
        for of_source in rows.chunk_by(|a, b| a.candle.has_same_source(&b.candle)) {
            let mut wanted = self.remaining_by_source.get_mut(&of_source[0].candle.source());
            is_kept.extend(
                of_source.iter().map(|row| wanted.as_mut().is_some_and(|it| it.take(&row.candle))),
            );
        }
        let mut is_kept = is_kept.into_iter();
        rows.retain(|_| is_kept.next().unwrap_or(false));
        self.remaining_by_source.retain(|_, it| it.rows > 0);
        self.window_us =
            next_window_us(self.interval, self.window_us, self.remaining_by_source.len());
        Ok(Some(rows))
    }

    fn read(
        &self,
        reader: &CandleReader,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<IntervalCandle>, QueryError> {
        let mut rows = reader.read(interval, selection)?;
        if self.is_closed_only {
            rows.retain(|it| it.closed);
        }
        Ok(rows)
    }

    fn add_to(mut self, reader: &CandleReader, steps: &mut LargeSteps) -> Result<(), QueryError> {
        while let Some(rows) = self.next(reader)? {
            steps.add(&rows);
        }
        Ok(())
    }

    /// Adds the time before any trade to `steps`, and skips it. Its candles are all fetched or imported, so no table
    /// has their sums, and only their price ranges are read.
    fn after_external(
        mut self,
        reader: &CandleReader,
        steps: &mut LargeSteps,
    ) -> Result<Self, QueryError> {
        let sources = Selection::of_sources(self.remaining_by_source.keys());
        let first_trades = reader.sources(&sources).filter_map(|it| reader.first_trade_time(it));
        let Range { start, end } = self.selection.times;
        let times = start..first_trades.min().map_or(end, |it| Interval::Day.floor(it).min(end));
        let has_rows = !times.is_empty() && !self.remaining_by_source.is_empty();
        if let Some(history) = reader.history.as_ref().filter(|_| has_rows) {
            let mut days = history.external_price_ranges(&sources.during(times.clone()))?;
            days.retain(|(source, _), _| self.remaining_by_source.contains_key(source));
            steps.add_days(days, &times);
            self.selection.times.start = times.end;
        }
        Ok(self)
    }

    /// Changes to an interval that shows the same large steps in fewer rows.
    fn with_longer_candles(mut self) -> Self {
        let (times, is_short) = (&mut self.selection.times, self.interval < Interval::Hour);
        if !times.is_empty() {
            let interval = if is_short { Interval::Hour } else { self.interval.max(Interval::Day) };
            *times = interval.floor(times.start)..interval.ceil(times.end);
            self.remaining_by_source
                .values_mut()
                .for_each(|it| it.from_us = interval.floor(it.from_us));
            self.window_us =
                intervals_max(interval, self.remaining_by_source.len()) * interval.micros();
            (self.interval, self.is_closed_only) = (interval, false);
        }
        self
    }

    /// Moves each source's start to the first of its last `rows` rows, and returns the candles before those.
    fn start_at_last(
        &mut self,
        reader: &CandleReader,
        rows: u64,
    ) -> Result<Vec<IntervalCandle>, QueryError> {
        let LastRows { starts_us, previous } =
            self.read_back(reader, self.selection.times.end, rows)?;
        self.remaining_by_source.retain(|source, it| {
            starts_us.get(source).inspect(|start_us| it.from_us = **start_us).is_some()
        });
        Ok(previous)
    }

    /// Reads backwards from `end` until each source has `rows` rows and one more, or has no earlier ones.
    fn read_back(
        &self,
        reader: &CandleReader,
        mut end: Micros,
        rows: u64,
    ) -> Result<LastRows, QueryError> {
        let mut lacking: BTreeMap<&String, u64> =
            self.remaining_by_source.keys().map(|source| (source, rows)).collect();
        let mut found = LastRows::default();
        let mut window_us = rows.saturating_add(1).min(intervals_max(self.interval, lacking.len()))
            * self.interval.micros();
        let (mut interval, mut round) = (self.interval, 0);
        loop {
            let first_of = |source: &String| self.remaining_by_source[source].from_us;
            lacking.retain(|source, _| first_of(source) < end);
            let Some(mut first_us) = lacking.keys().map(|it| first_of(it)).min() else {
                return Ok(found);
            };
            // Only the close of the candle before is needed, and it may lie years back or not exist.
            let needs_only_closes = lacking.values().all(|it| *it == 0);
            if needs_only_closes {
                interval = interval.base();
            }
            if round >= NEAR_WINDOWS && interval < Interval::Day && needs_only_closes {
                match Interval::Day.floor(end) {
                    day if day == end => {
                        (interval, window_us) = (Interval::Day, Interval::Week.micros())
                    }
                    day => first_us = first_us.max(day),
                }
            }
            let start = interval.floor(end.saturating_sub(window_us).max(first_us));
            let window = Selection::of_sources(lacking.keys().copied()).during(start..end);
            let candles = self.read(reader, interval, &window)?;
            for own in candles.chunk_by(|a, b| a.candle.has_same_source(&b.candle)) {
                let source = own[0].candle.source();
                let Some(count) = lacking.get_mut(&source) else { continue };
                let (earlier, taken) = own.split_at(
                    own.len().saturating_sub(usize::try_from(*count).unwrap_or(usize::MAX)),
                );
                *count -= taken.len() as u64;
                if let Some(previous) = earlier.last() {
                    found.previous.push(previous.clone());
                    lacking.remove(&source);
                }
                found.starts_us.extend(taken.first().map(|it| (source, it.candle.open_us)));
            }
            (end, window_us, round) =
                (start, next_window_us(interval, window_us, lacking.len()), round + 1);
        }
    }
}

/// For each source, the start of its last few rows, and the candle before them.
#[derive(Default)]
struct LastRows {
    starts_us: BTreeMap<String, Micros>,
    previous: Vec<IntervalCandle>,
}

impl RowLimit {
    fn rows(self) -> u64 {
        match self {
            Self::All => u64::MAX,
            Self::First(rows) | Self::Last(rows) => rows,
        }
    }
}

impl RemainingRows {
    fn take(&mut self, candle: &TableCandle) -> bool {
        let is_wanted = candle.open_us >= self.from_us && self.rows > 0;
        self.rows -= u64::from(is_wanted);
        is_wanted
    }
}

/// Returns the next window's length. Windows grow so that sparse sources need few reads.
fn next_window_us(interval: Interval, window_us: Micros, sources: usize) -> Micros {
    window_us.saturating_mul(4).min(intervals_max(interval, sources) * interval.micros())
}

/// Returns how many intervals fit in a window. A multiple counts as the candles that it is summed from.
fn intervals_max(interval: Interval, sources: usize) -> u64 {
    (CHUNK_ROWS / sources.max(1) as u64 / (interval.minutes() / interval.base().minutes())).max(1)
}
