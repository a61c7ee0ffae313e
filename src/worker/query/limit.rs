//! Streams the selected candles in windows of time, and limits the rows of each source.

use super::QueryError;
use super::candles::CandleReader;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::TableCandle;
use std::collections::{BTreeMap, BTreeSet};

/// Approximate number of rows held in memory at a time.
const CHUNK_ROWS: u64 = 100_000;

/// Limits the number of rows returned per source.
#[derive(Clone, Copy)]
pub enum RowLimit {
    All,
    First(u64),
    Last(u64),
}

pub struct CandleChunks {
    reader: CandleReader,
    interval: Interval,
    /// The remaining selection. Its start time advances as windows are read.
    selection: Selection,
    /// The sources that may have further rows.
    remaining_by_source: BTreeMap<String, RemainingRows>,
    window_us: u64,
}

#[derive(Clone, Copy)]
struct RemainingRows {
    from_us: u64,
    rows: u64,
}

impl CandleChunks {
    /// Prepares a chunked read. Blocks for [`RowLimit::Last`], which reads backwards to find each source's first row.
    pub fn new(
        reader: CandleReader,
        interval: Interval,
        selection: &Selection,
        limit: RowLimit,
    ) -> Result<Self, QueryError> {
        let rows = match limit {
            RowLimit::All => u64::MAX,
            RowLimit::First(rows) | RowLimit::Last(rows) => rows,
        };
        let firsts = reader.first_times(selection);
        let remaining_by_source = |(source, first_us)| {
            (source, RemainingRows { from_us: interval.floor(first_us), rows })
        };
        let remaining_by_source: BTreeMap<_, _> =
            firsts.into_iter().filter(|_| rows > 0).map(remaining_by_source).collect();
        let end = interval.ceil(selection.times.end.min(reader.now_us() + Interval::Hour.micros()));
        let selection = selection.during(interval.ceil(selection.times.start)..end);
        let window_us =
            rows.min(intervals_max(remaining_by_source.len())).max(1) * interval.micros();
        let mut chunks = Self { reader, interval, selection, remaining_by_source, window_us };
        if matches!(limit, RowLimit::Last(_)) {
            chunks.find_starts()?;
        }
        Ok(chunks)
    }

    pub fn next_chunk(&mut self) -> Result<Option<Vec<IntervalCandle>>, QueryError> {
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
            self.reader.read(self.interval, &Selection::of_sources(due).during(start..end))?;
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
        self.window_us = self.next_window_us(self.window_us, self.remaining_by_source.len());
        Ok(Some(rows))
    }

    /// For [`RowLimit::Last`], moves each source's start time to the first row to return.
    fn find_starts(&mut self) -> Result<(), QueryError> {
        let mut short: BTreeMap<String, u64> =
            self.remaining_by_source.iter().map(|(source, it)| (source.clone(), it.rows)).collect();
        let (mut end, mut window_us) = (self.selection.times.end, self.window_us);
        let mut has_rows = BTreeSet::new();
        while end > self.selection.times.start && !short.is_empty() {
            let start = end.saturating_sub(window_us).max(self.selection.times.start);
            let window = Selection::of_sources(short.keys()).during(start..end);
            let rows = self.reader.read(self.interval, &window)?;
            for of_source in rows.chunk_by(|a, b| a.candle.has_same_source(&b.candle)) {
                let source = of_source[0].candle.source();
                let Some(lacking) = short.get_mut(&source) else { continue };
                let taken =
                    usize::try_from(*lacking).map_or(of_source.len(), |it| it.min(of_source.len()));
                *lacking -= taken as u64;
                if let Some(wanted) =
                    self.remaining_by_source.get_mut(&source).filter(|_| *lacking == 0)
                {
                    wanted.from_us = of_source[of_source.len() - taken].candle.open_us;
                }
                has_rows.insert(source);
            }
            short.retain(|source, lacking| {
                *lacking > 0 && self.remaining_by_source[source].from_us < start
            });
            (end, window_us) = (start, self.next_window_us(window_us, short.len()));
        }
        self.remaining_by_source.retain(|source, _| has_rows.contains(source));
        Ok(())
    }

    /// Returns the next window's length. Windows grow so that sparse sources need few reads.
    fn next_window_us(&self, window_us: u64, sources: usize) -> u64 {
        window_us.saturating_mul(4).min(intervals_max(sources) * self.interval.micros())
    }
}

impl RemainingRows {
    fn take(&mut self, candle: &TableCandle) -> bool {
        let is_wanted = candle.open_us >= self.from_us && self.rows > 0;
        self.rows -= u64::from(is_wanted);
        is_wanted
    }
}

fn intervals_max(sources: usize) -> u64 {
    (CHUNK_ROWS / sources.max(1) as u64).max(1)
}
