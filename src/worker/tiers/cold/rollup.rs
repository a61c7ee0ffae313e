//! Aggregates one-minute candles into candles of longer intervals.
//!
//! The inputs are the minutes in the `candles` table and those about to be written to it. The two tables therefore
//! agree across holder changes and rollbacks.
//!
//! A longer candle is written once its interval has ended for its pair: its last minute or a later one has closed, or
//! the pair is proven up to its end. It is written again if one of its minutes changes.
//!
//! Times without a unit in their name are minutes since the Unix epoch.
//!
//! Invariants:
//! 1. A longer candle is in the same record as the minutes that triggered it, so a rollback removes both or neither.
//! 2. Its revision grows with each new or changed minute, so the previous longer candle need not be read.
//! 3. Files are read only for days in which an interval ended or a minute changed.

use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::tiers::cold::closed::WarmLogProgress;
use crate::tiers::cold::copier::Copier;
use crate::tiers::cold::errors::MissingFile;
use crate::tiers::cold::errors::WriterError;
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::{CANDLES, partition_date};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::input::InputFile;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series;
use cryptorun_archive::tables::candles::{self, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const MINUTES_PER_DAY: u64 = 24 * 60;

/// For each pair, the minutes for which the table is missing no candle.
pub type CompleteMinutes = BTreeMap<String, MinuteSet>;

#[derive(Default)]
pub struct Rollup {
    complete_minutes: CompleteMinutes,
}

/// The rows to write after a rollup.
#[derive(Default)]
pub struct RollupOutput {
    /// New one-minute candles. Each changed candle has a higher revision than the stored one.
    pub minutes: Vec<TableCandle>,
    pub longer_candles: Vec<(Interval, TableCandle)>,
    /// The minutes for which the table will be missing no candle once these rows are written.
    pub complete_minutes: CompleteMinutes,
}

impl Rollup {
    /// Resumes the rollup, given the minutes for which the table is already missing no candle.
    pub fn resume(&mut self, complete_so_far: CompleteMinutes) {
        self.complete_minutes = complete_so_far;
    }

    /// Adds new one-minute candles, and returns the rows to write. `imported` has each pair's minutes at or near
    /// imported trades.
    ///
    /// # Errors
    /// Fails if a required file cannot be read. The caller must then call [`Self::resume`] again.
    pub async fn add_minutes(
        &mut self,
        minutes: Vec<TableCandle>,
        progress: WarmLogProgress,
        imported: &MinutesBySource,
        copier: &Copier,
    ) -> Result<RollupOutput, WriterError> {
        let cold = &copier.cold;
        let (days, complete_minutes) = self.plan(minutes, progress, imported);
        let mut summed = RollupOutput { complete_minutes, ..RollupOutput::default() };
        for (number, mut work) in days {
            let date = partition_date(Micros::days(number).wall());
            let (from_us, to_us) = (work.read_range.start.start(), work.read_range.end.start());
            let files = cold.versions.run_query(move |store| {
                Ok((store.live_files_of(CANDLES, &date)?, store.lost_files_of(CANDLES, &date)?))
            });
            let (files, lost) = files.await?;
            lost.iter().for_each(|kept| work.mark_lost(&kept.file));
            let files = files.into_iter().map(|kept| kept.file);
            let files = files.filter(|file| file.first_us < to_us && file.last_us >= from_us);
            let files: Vec<_> = files.collect();
            let needed = files.iter().map(|file| MissingFile::new(CANDLES, file.clone()));
            copier.fetch_missing(needed.collect(), None).await?;
            let folder = Arc::clone(&cold.folder);
            let sum = move || work.aggregate(folder.open_verified(CANDLES, &files)?);
            let done = cold.versions.run_blocking(sum).await.ok_or(WriterError::Stopped)??;
            summed.minutes.extend(done.minutes);
            summed.longer_candles.extend(done.longer_candles);
        }
        summed.longer_candles.sort_by(|(a, one), (b, other)| {
            a.as_str().cmp(b.as_str()).then_with(|| cmp_by_key(one, other))
        });
        Ok(summed)
    }

    /// Returns the rollup work for each day, and the minutes for which the table will then be missing no candle.
    fn plan(
        &mut self,
        minutes: Vec<TableCandle>,
        progress: WarmLogProgress,
        imported: &MinutesBySource,
    ) -> (BTreeMap<u64, DayRollup>, CompleteMinutes) {
        let (mut days, mut gained) = (BTreeMap::<u64, DayRollup>::new(), CompleteMinutes::new());
        // Include pairs without new minutes, because their intervals may have ended.
        let mut new: BTreeMap<String, BTreeSet<Minute>> =
            self.complete_minutes.keys().map(|pair| (pair.clone(), BTreeSet::new())).collect();
        for candle in minutes {
            let minute = candle.open_us.minute();
            new.entry(candle.source()).or_default().insert(minute);
            days.entry(minute.0 / MINUTES_PER_DAY).or_default().new_minutes.push(candle);
        }
        for (pair, minutes) in new {
            let complete_so_far = self.complete_minutes.entry(pair.clone()).or_default();
            let before = complete_so_far.last();
            let Some(last) = before.max(minutes.last().copied()) else { continue };
            let settled_to = progress.candles_final_before(&pair);
            let over = settled_to.max(last + 1);
            // The longer candles that ended before the table's last minute are already written. Among those that end
            // later, only the candles that contain the table's last minute have stored trades.
            let open = before.map(|last| (last, last + 1));
            let changed = minutes.iter().map(|minute| (*minute, Minute::ZERO));
            let candles = changed.chain(open).flat_map(|(minute, behind)| {
                let of = |interval: Interval| (interval, minute.floor(interval.minutes()));
                Interval::ABOVE_ONE_MINUTE.map(of).into_iter().filter(move |(interval, first)| {
                    (behind + 1..=over).contains(&(first + interval.minutes()))
                })
            });
            let due: BTreeSet<(Interval, Minute)> = candles.collect();
            let ends = due.iter().map(|(interval, first)| first + interval.minutes() - 1).max();
            let (last, is_contiguous) =
                (ends.unwrap_or(Minute::ZERO).max(last), progress.is_contiguous);
            if let Some(more) =
                newly_complete_range(before, &minutes, last, is_contiguous, settled_to)
            {
                complete_so_far.insert_range(more);
                gained.entry(pair.clone()).or_default().insert_range(more);
            }
            let near_import =
                |minute: &Minute| imported.get(&pair).is_some_and(|it| it.contains(*minute));
            // If imported trades adjoin the first live minute, only the minutes from there on must be in
            // `complete_so_far`. For each earlier minute, the `complete` flag of its own candle shows whether trades
            // are missing.
            let import_boundary = complete_so_far.first().filter(near_import);
            for (interval, first) in due {
                let end = first + interval.minutes();
                let live_from = import_boundary
                    .filter(|import_boundary| (first..end).contains(import_boundary))
                    .unwrap_or(first);
                let is_complete =
                    complete_so_far.contains_all(MinuteSpan { first: live_from, last: end - 1 });
                let work = days.entry(first.0 / MINUTES_PER_DAY).or_default();
                work.read_range(first..end);
                work.due_intervals
                    .entry(pair.clone())
                    .or_default()
                    .insert((interval, first), is_complete);
            }
            // A new row needs a higher revision than the stored row, which may come from an import.
            for minute in minutes.into_iter().filter(|it| Some(*it) <= before || near_import(it)) {
                days.entry(minute.0 / MINUTES_PER_DAY).or_default().read_range(minute..minute + 1);
            }
        }
        (days, gained)
    }
}

/// Returns the new range of a pair's minutes, ending no later than `last`, for which the table is missing no candle.
fn newly_complete_range(
    before: Option<Minute>,
    new: &BTreeSet<Minute>,
    last: Minute,
    is_contiguous: bool,
    to: Minute,
) -> Option<MinuteSpan> {
    let behind = before.map_or(Minute::ZERO, |before| before + 1);
    let new = new.range(behind..).next().copied();
    let gained = match (before.filter(|_| is_contiguous), new) {
        (Some(before), _) => MinuteSpan { first: before, last },
        (None, Some(new)) => MinuteSpan { first: new, last },
        // Some warm records were never archived, so candles may be missing. Start a separate range after the gap, which
        // later minutes can extend.
        (None, None) => {
            let closed = to.checked_sub(1).filter(|closed| *closed > behind)?;
            MinuteSpan { first: closed, last: closed }
        }
    };
    (gained.last >= behind).then_some(gained)
}

/// The rollup work for one day.
#[derive(Default)]
struct DayRollup {
    new_minutes: Vec<TableCandle>,
    /// The longer candles to compute, by pair.
    due_intervals: BTreeMap<String, DueIntervals>,
    /// The range of stored minutes that must be read as input.
    read_range: Range<Minute>,
}

/// Maps a longer candle's interval and first minute to whether the table has all of its minutes.
type DueIntervals = BTreeMap<(Interval, Minute), bool>;

impl DayRollup {
    fn read_range(&mut self, more: Range<Minute>) {
        self.read_range = match self.read_range.is_empty() {
            true => more,
            false => self.read_range.start.min(more.start)..self.read_range.end.max(more.end),
        };
    }

    /// Marks the longer candles that overlap a lost file as incomplete.
    fn mark_lost(&mut self, lost: &DataFile) {
        let (first, last) = (lost.first_us.minute(), lost.last_us.minute());
        for ((interval, begin), is_complete) in self.due_intervals.values_mut().flatten() {
            *is_complete &= last < *begin || begin + interval.minutes() <= first;
        }
    }

    /// Merges the new minutes with the stored ones. Returns the new minutes and the longer candles that are due.
    fn aggregate(self, files: Vec<InputFile>) -> Result<RollupOutput, WriterError> {
        let Self { mut new_minutes, due_intervals: due_by_pair, read_range } = self;
        new_minutes.sort_by(cmp_by_key);
        let (mut new_minutes, mut sums) = (
            new_minutes.into_iter().peekable(),
            IntervalAggregator { due_by_pair, ..IntervalAggregator::default() },
        );
        candles::scan(files, |stored| {
            if read_range.contains(&(stored.open_us.minute())) {
                while let Some(earlier) =
                    new_minutes.next_if(|new_minutes| cmp_by_key(new_minutes, &stored).is_lt())
                {
                    sums.push_new(earlier);
                }
                sums.push(stored);
            }
        })?;
        new_minutes.for_each(|candle| sums.push_new(candle));
        Ok(sums.finish())
    }
}

/// Aggregates one-minute candles that arrive in table order.
#[derive(Default)]
struct IntervalAggregator {
    due_by_pair: BTreeMap<String, DueIntervals>,
    /// The latest minute, held back because a higher revision may still replace it.
    pending_minute: Option<TableCandle>,
    /// The longer candles that must be computed for the current pair. `sums` has their running totals.
    due_for_current_pair: DueIntervals,
    sums: BTreeMap<(Interval, Minute), TableCandle>,
    output: RollupOutput,
}

impl IntervalAggregator {
    /// Adds a candle that is not yet in the table. After a rollback of the warm log, the table may have a different
    /// candle with the same revision, so the revision is raised to supersede it.
    fn push_new(&mut self, mut candle: TableCandle) {
        if let Some(last) =
            self.pending_minute.as_ref().filter(|last| cmp_by_key(last, &candle).is_eq())
            && (TableCandle { revision: candle.revision, ..last.clone() }) != candle
        {
            candle.revision = candle.revision.max(last.revision + 1);
        }
        self.output.minutes.push(candle.clone());
        self.push(candle);
    }

    fn push(&mut self, candle: TableCandle) {
        match &mut self.pending_minute {
            Some(last) if cmp_by_key(last, &candle).is_eq() => {
                if candle.revision >= last.revision {
                    *last = candle;
                }
            }
            last => {
                let before = last.replace(candle);
                self.add(before);
            }
        }
    }

    /// Adds a minute's final revision to the running totals.
    fn add(&mut self, minute: Option<TableCandle>) {
        let Some(minute) = minute else { return self.next_pair() };
        let at = minute.open_us.minute();
        for interval in Interval::ABOVE_ONE_MINUTE {
            let first = at.floor(interval.minutes());
            let Some(is_complete) = self.due_for_current_pair.get(&(interval, first)) else {
                continue;
            };
            match self.sums.get_mut(&(interval, first)) {
                Some(sum) => series::add(sum, &minute),
                None => {
                    let complete = minute.complete && *is_complete;
                    let sum =
                        TableCandle { complete, ..series::start_longer_candle(interval, &minute) };
                    self.sums.insert((interval, first), sum);
                }
            }
        }
        let is_next =
            |last: &TableCandle| last.venue != minute.venue || last.symbol != minute.symbol;
        if self.pending_minute.as_ref().is_none_or(is_next) {
            self.next_pair();
        }
    }

    /// Emits the current pair's candles, and moves to the next pair.
    fn next_pair(&mut self) {
        let sums = std::mem::take(&mut self.sums).into_iter();
        self.output.longer_candles.extend(sums.map(|((interval, _), candle)| (interval, candle)));
        let due =
            self.pending_minute.as_ref().and_then(|last| self.due_by_pair.remove(&last.source()));
        self.due_for_current_pair = due.unwrap_or_default();
    }

    fn finish(mut self) -> RollupOutput {
        let last = self.pending_minute.take();
        self.add(last);
        self.output
    }
}

/// Compares candles by the table's sort key, ignoring the revision.
fn cmp_by_key(a: &TableCandle, b: &TableCandle) -> Ordering {
    a.sort_key().cmp(&b.sort_key())
}
