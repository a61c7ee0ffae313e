//! Groups a file's candles by source and interval, and decides for which times the file vouches.
//!
//! Most files omit the intervals without trades, so a hole is either a quiet market or missing data. It counts as quiet
//! only if it is very short, or if holes are so frequent around it that one of its length is to be expected.

use super::candle_rows::{CandleRow, CandleState};
use super::{ImportError, ImportOptions};
use crate::import::candle_batch::{CandleGroup, ROWS_MAX};
use crate::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

/// A hole up to this long is quiet in any market.
const SHORT_HOLE_US: Micros = Micros::mins(5);
/// A longer hole is never taken for a quiet market.
const LONG_HOLE_US: Micros = Micros::days(7);
/// The number of rows on each side of a hole that show how often the market is quiet.
const NEIGHBOURS: usize = 100;
/// The number of holes among these rows that are not counted, because they may be outages too.
const DISCOUNTED_HOLES: usize = 3;
/// A hole is quiet if a market as thin as its surroundings has one of that length with at least this probability.
const QUIET_PROBABILITY_MIN: f64 = 1e-4;
/// The maximum number of sources and intervals in one file.
const SERIES_MAX: usize = 100_000;

/// The rows of a file that are not imported, and the times that it leaves unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CandleOmissions {
    /// Rows without a volume.
    pub without_trades: u64,
    pub unfinished: u64,
    /// Rows whose time the file also has with other values.
    pub contradictory: u64,
    /// The number of holes that are not taken for a quiet market.
    pub holes: u64,
    pub longest_hole: Option<Range<WallTime>>,
}

/// Collects the rows of one file into groups of at most [`ROWS_MAX`]. The rows may be in any order within that many
/// rows, and otherwise oldest or newest first.
#[derive(Default)]
pub struct CandleCollector {
    has_quiet_holes: bool,
    skips_conflicts: bool,
    series: BTreeMap<(Cow<'static, str>, Symbol, Interval), Series>,
    buffered_rows: usize,
    unreadable_rows: u64,
    pub omissions: CandleOmissions,
    /// For each source, the number of rows that were dropped as exact repeats.
    pub repeated_rows: BTreeMap<String, u64>,
}

/// The candles of one source and interval.
#[derive(Default)]
struct Series {
    buffered: Vec<Entry>,
    /// The oldest and the newest row that were put into a group.
    edges: Option<(Entry, Entry)>,
}

#[derive(Clone)]
struct Entry {
    row: CandleRow,
    /// The number of unreadable rows before this one. If it differs across a hole, such a row may belong in the hole.
    unreadable_before: u64,
    /// Whether the file has other values for this time too.
    is_disputed: bool,
}

impl Entry {
    fn times(&self) -> Range<Micros> {
        self.row.candle.open_us..self.row.candle.open_us + self.row.interval.micros()
    }
}

impl CandleCollector {
    pub fn new(options: &ImportOptions) -> Self {
        let ImportOptions { has_quiet_holes, skips_conflicts, .. } = *options;
        Self { has_quiet_holes, skips_conflicts, ..Self::default() }
    }

    /// Adds a row, and returns groups once enough rows are buffered.
    pub fn add(&mut self, row: CandleRow) -> Result<Vec<CandleGroup>, ImportError> {
        match row.state {
            CandleState::Traded => {}
            CandleState::Filler | CandleState::Blank => self.omissions.without_trades += 1,
            CandleState::Unfinished => {
                self.omissions.unfinished += 1;
                return Ok(Vec::new());
            }
        }
        let key = (row.candle.venue.clone(), row.candle.symbol.clone(), row.interval);
        self.series.entry(key).or_default().buffered.push(Entry {
            row,
            unreadable_before: self.unreadable_rows,
            is_disputed: false,
        });
        if self.series.len() > SERIES_MAX {
            return Err(ImportError::for_whole_file(format!(
                "it has more than {SERIES_MAX} pairs and intervals"
            )));
        }
        self.buffered_rows += 1;
        if self.buffered_rows < ROWS_MAX { Ok(Vec::new()) } else { self.flush() }
    }

    /// Notes that the next row of the file could not be read.
    pub fn skip_row(&mut self) {
        self.unreadable_rows += 1;
    }

    /// Returns the groups of all buffered rows.
    pub fn flush(&mut self) -> Result<Vec<CandleGroup>, ImportError> {
        let (mut all, mut groups) = (std::mem::take(&mut self.series), Vec::new());
        for series in all.values_mut() {
            let mut older = self.take_new_rows(series)?;
            let (oldest, newest) = series.edges.clone().unzip();
            let is_older = |it: &Entry| {
                oldest.as_ref().is_some_and(|edge| it.times().start < edge.times().start)
            };
            let newer = older.split_off(older.partition_point(is_older));
            let first = older.first().or(oldest.as_ref()).or(newer.first());
            let last = newer.last().or(newest.as_ref());
            series.edges = first.cloned().zip(last.cloned());
            groups.extend(self.group(None, older, oldest.as_ref()));
            groups.extend(self.group(newest.as_ref(), newer, None));
        }
        (self.series, self.buffered_rows) = (all, 0);
        Ok(groups)
    }

    /// Returns the buffered rows in time order, without those whose time an earlier row has.
    fn take_new_rows(&mut self, series: &mut Series) -> Result<Vec<Entry>, ImportError> {
        let mut buffered = std::mem::take(&mut series.buffered);
        buffered.sort_by_key(|it| it.row.candle.open_us);
        let mut kept: Vec<Entry> = Vec::with_capacity(buffered.len());
        for entry in buffered {
            let (row, at) = (&entry.row, entry.row.candle.open_us.wall());
            let edges = series.edges.iter().flat_map(|(oldest, newest)| [oldest, newest]);
            let Some(earlier) = edges.chain(kept.last()).find(|it| it.times() == entry.times())
            else {
                let is_inside = |(oldest, newest): &(Entry, Entry)| {
                    (oldest.times().start..newest.times().end).contains(&row.candle.open_us)
                };
                if series.edges.as_ref().is_some_and(is_inside) {
                    let reason = format!("line {}: {at} is far out of order", row.line);
                    return Err(ImportError::for_whole_file(reason).hint("sort the file by time"));
                }
                kept.push(entry);
                continue;
            };
            if crate::agreement::are_equal_but_for_rounding(&earlier.row.candle, &row.candle) {
                *self.repeated_rows.entry(row.candle.source()).or_default() +=
                    u64::from(row.state == CandleState::Traded);
            } else if self.skips_conflicts {
                self.omissions.contradictory += 1;
                // Neither row can be trusted, but one that is in a group already cannot be taken back.
                if let Some(earlier) = kept.last_mut().filter(|it| it.times() == entry.times()) {
                    self.omissions.contradictory += u64::from(!earlier.is_disputed);
                    earlier.is_disputed = true;
                }
            } else {
                let (source, first, second) = (row.candle.source(), earlier.row.line, row.line);
                let reason = format!(
                    "lines {first} and {second} have different candles of {source} at {at}"
                );
                return Err(ImportError::for_whole_file(reason)
                    .hint("remove the wrong one, or leave out both with --skip-conflicts"));
            }
        }
        Ok(kept)
    }

    /// Returns the group of sorted `rows`. `before` and `after` are the adjacent rows of earlier groups.
    fn group(
        &mut self,
        before: Option<&Entry>,
        rows: Vec<Entry>,
        after: Option<&Entry>,
    ) -> Option<CandleGroup> {
        let CandleRow { interval, candle, .. } = rows.first()?.row.clone();
        // A blank row says no more than a hole.
        let is_known = |it: &&Entry| it.row.state != CandleState::Blank || it.is_disputed;
        let chain: Vec<&Entry> =
            before.into_iter().chain(&rows).chain(after).filter(is_known).collect();
        let start_us = before.map_or(Micros::ZERO, |it| it.times().end);
        let end_us = after.map_or(Micros::MAX, |it| it.times().start);
        let mut covers = self.covers(&chain, interval);
        covers.iter_mut().for_each(|it| *it = it.start.max(start_us)..it.end.min(end_us));
        covers.retain(|it| !it.is_empty());
        let traded =
            rows.into_iter().filter(|it| it.row.state == CandleState::Traded && !it.is_disputed);
        let rows = traded.map(|it| it.row.candle).collect();
        let (venue, symbol) = (candle.venue.into_owned(), candle.symbol);
        (!covers.is_empty()).then_some(CandleGroup { venue, symbol, interval, covers, rows })
    }

    /// Returns the times of the rows in `chain`, joined across quiet holes.
    fn covers(&mut self, chain: &[&Entry], interval: Interval) -> Vec<Range<Micros>> {
        let holes: Vec<Range<Micros>> =
            chain.windows(2).map(|two| two[0].times().end..two[1].times().start).collect();
        let mut covers: Vec<Range<Micros>> = Vec::new();
        for (index, entry) in chain.iter().enumerate().filter(|(_, it)| !it.is_disputed) {
            let Some(cover) = covers.last_mut() else {
                covers.push(entry.times());
                continue;
            };
            let (previous, hole) = (chain[index - 1], cover.end..entry.times().start);
            let around =
                &holes[index.saturating_sub(NEIGHBOURS)..holes.len().min(index + NEIGHBOURS)];
            let has_lost_row =
                previous.is_disputed || previous.unreadable_before != entry.unreadable_before;
            if hole.is_empty()
                || !has_lost_row && (self.has_quiet_holes || is_quiet(&hole, around, interval))
            {
                cover.end = entry.times().end;
            } else {
                self.omissions.add_hole(&hole);
                covers.push(entry.times());
            }
        }
        covers
    }
}

impl CandleOmissions {
    fn add_hole(&mut self, hole_us: &Range<Micros>) {
        let hole = hole_us.start.wall()..hole_us.end.wall();
        self.holes += 1;
        self.longest_hole = self
            .longest_hole
            .take()
            .into_iter()
            .chain([hole])
            .max_by_key(|it| it.end.0 - it.start.0);
    }
}

/// Returns whether a hole is a quiet market. `around` are the possibly empty spans between the rows near it.
fn is_quiet(hole: &Range<Micros>, around: &[Range<Micros>], interval: Interval) -> bool {
    let length_us = hole.end - hole.start;
    if length_us <= SHORT_HOLE_US || length_us > LONG_HOLE_US {
        return length_us <= SHORT_HOLE_US;
    }
    let holes = around.iter().filter(|it| !it.is_empty()).count().saturating_sub(DISCOUNTED_HOLES);
    let empty_share = holes as f64 / around.len() as f64;
    empty_share.powf((length_us / interval.micros()) as f64) >= QUIET_PROBABILITY_MIN
}
