//! Aggregates one-minute candles into candles of longer intervals.
//!
//! The inputs are the minutes in the `candles` table and those about to be written to it. The two tables therefore
//! agree across holder changes and rollbacks.
//!
//! A longer candle is written once its interval has ended for its pair: its last minute or a later one has closed, or
//! the pair is proven up to its end. It is written again if one of its minutes changes.
//!
//! Invariants:
//! 1. A longer candle is in the same record as the minutes that triggered it, so a rollback removes both or neither.
//! 2. Its revision grows with each new or changed minute, so the previous longer candle need not be read.
//! 3. Files are read only for days in which an interval ended or a minute changed.

use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use crate::tiers::cold::closed::ChainEnd;
use crate::tiers::cold::copier::{Copier, MissingFile};
use crate::tiers::cold::versions::IdsBySource;
use crate::tiers::cold::writer::WriterError;
use crate::tiers::cold::{CANDLES, day};
use cryptorun_archive::candles::{self, TableCandle};
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::merge::InputFile;
use cryptorun_archive::series;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::time::WallTime;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const MINUTE_US: u64 = 60_000_000;
/// All times in this module are in minutes since the Unix epoch.
const DAY: u64 = 24 * 60;

/// For each pair, the minutes for which the table is missing no candle.
pub type CompleteMinutes = BTreeMap<String, IdSet>;

#[derive(Default)]
pub struct Rollup {
    whole: CompleteMinutes,
}

/// The rows to write after a rollup.
#[derive(Default)]
pub struct RollupOutput {
    /// New one-minute candles. Each changed candle has a higher revision than the stored one.
    pub minutes: Vec<TableCandle>,
    pub longer: Vec<(Interval, TableCandle)>,
    /// The minutes that become complete once these rows are written.
    pub whole: CompleteMinutes,
}

impl Rollup {
    /// Resumes from the table's complete minutes.
    pub fn begin(&mut self, whole: CompleteMinutes) {
        self.whole = whole;
    }

    /// Adds new one-minute candles, and returns the rows to write. `imported` has each pair's minutes at or near
    /// imported trades.
    ///
    /// # Errors
    /// Fails if a required file cannot be read. The caller must then call [`Self::resume`] again.
    pub async fn take(
        &mut self,
        minutes: Vec<TableCandle>,
        reach: ChainEnd,
        imported: &IdsBySource,
        copier: &Copier,
    ) -> Result<RollupOutput, WriterError> {
        let (days, whole) = self.plan(minutes, reach, imported);
        let mut summed = RollupOutput { whole, ..RollupOutput::default() };
        for (number, mut work) in days {
            let date = day(WallTime(number * DAY * MINUTE_US / 1_000));
            let (from_us, to_us) = (work.read.start * MINUTE_US, work.read.end * MINUTE_US);
            let files = copier.versions.ask(move |store| {
                Ok((store.live_files_of(CANDLES, &date)?, store.lost_files_of(CANDLES, &date)?))
            });
            let (files, lost) = files.await?;
            lost.iter().for_each(|kept| work.lack(&kept.file));
            let files = files.into_iter().map(|kept| kept.file);
            let files = files.filter(|file| file.first_us < to_us && file.last_us >= from_us);
            let files: Vec<_> = files.collect();
            let needed = files.iter().map(|file| MissingFile::new(CANDLES, file.clone()));
            copier.fetch_missing(needed.collect(), None).await?;
            let folder = Arc::clone(&copier.folder);
            let sum = move || work.sum(folder.open_verified(CANDLES, &files)?);
            let done = copier.versions.run(sum).await.ok_or(WriterError::Stopped)?;
            let done = done?;
            summed.minutes.extend(done.minutes);
            summed.longer.extend(done.longer);
        }
        summed.longer.sort_by(|(a, one), (b, other)| {
            a.as_str().cmp(b.as_str()).then_with(|| in_order(one, other))
        });
        Ok(summed)
    }

    /// Returns the work for each day, and the minutes that become complete.
    fn plan(
        &mut self,
        minutes: Vec<TableCandle>,
        reach: ChainEnd,
        imported: &IdsBySource,
    ) -> (BTreeMap<u64, Work>, CompleteMinutes) {
        let (mut days, mut gained) = (BTreeMap::<u64, Work>::new(), CompleteMinutes::new());
        // Include pairs without new minutes, because their intervals may have ended.
        let mut new: BTreeMap<String, BTreeSet<u64>> =
            self.whole.keys().map(|pair| (pair.clone(), BTreeSet::new())).collect();
        for candle in minutes {
            let minute = candle.open_us / MINUTE_US;
            new.entry(candle.source()).or_default().insert(minute);
            days.entry(minute / DAY).or_default().new.push(candle);
        }
        for (pair, minutes) in new {
            let whole = self.whole.entry(pair.clone()).or_default();
            let before = whole.last();
            let Some(last) = before.max(minutes.last().copied()) else { continue };
            let settled_to = reach.settled_to(&pair);
            let over = settled_to.max(last + 1);
            // Intervals that ended earlier are already written. Of the rest, only those containing the last minute have
            // trades.
            let open = before.map(|last| (last, last + 1));
            let changed = minutes.iter().map(|minute| (*minute, 0));
            let candles = changed.chain(open).flat_map(|(minute, behind)| {
                let of = |interval: Interval| (interval, minute - minute % interval.minutes());
                Interval::LONGER.map(of).into_iter().filter(move |(interval, first)| {
                    (behind + 1..=over).contains(&(first + interval.minutes()))
                })
            });
            let due: BTreeSet<(Interval, u64)> = candles.collect();
            let ends = due.iter().map(|(interval, first)| first + interval.minutes() - 1).max();
            if let Some(more) =
                gain(before, &minutes, ends.unwrap_or(0).max(last), reach.follows, settled_to)
            {
                whole.insert_range(more);
                gained.entry(pair.clone()).or_default().insert_range(more);
            }
            let near_import =
                |minute: &u64| imported.get(&pair).is_some_and(|it| it.contains(*minute));
            // If imports adjoin the first live minute, earlier gaps are shown by each minute's `complete` flag instead.
            let seam = whole.first().filter(near_import);
            for (interval, first) in due {
                let end = first + interval.minutes();
                let live_from = seam.filter(|seam| (first..end).contains(seam)).unwrap_or(first);
                let is_whole = whole.contains_all(IdRange { first: live_from, last: end - 1 });
                let work = days.entry(first / DAY).or_default();
                work.read(first..end);
                work.due.entry(pair.clone()).or_default().insert((interval, first), is_whole);
            }
            // A new row needs a higher revision than the stored row, which may come from an import.
            for minute in minutes.into_iter().filter(|it| Some(*it) <= before || near_import(it)) {
                days.entry(minute / DAY).or_default().read(minute..minute + 1);
            }
        }
        (days, gained)
    }
}

/// Returns the range of a pair's minutes, up to `last`, that becomes complete.
fn gain(
    before: Option<u64>,
    new: &BTreeSet<u64>,
    last: u64,
    follows: bool,
    to: u64,
) -> Option<IdRange> {
    let behind = before.map_or(0, |before| before + 1);
    let new = new.range(behind..).next().copied();
    let gained = match (before.filter(|_| follows), new) {
        (Some(before), _) => IdRange { first: before, last },
        (None, Some(new)) => IdRange { first: new, last },
        // Records were skipped, so start a separate range that later minutes can extend without bridging the gap.
        (None, None) => {
            let closed = to.checked_sub(1).filter(|closed| *closed > behind)?;
            IdRange { first: closed, last: closed }
        }
    };
    (gained.last >= behind).then_some(gained)
}

/// The rollup work for one day.
#[derive(Default)]
struct Work {
    new: Vec<TableCandle>,
    /// The longer candles to compute, by pair.
    due: BTreeMap<String, Due>,
    /// The range of stored minutes that must be read as input.
    read: Range<u64>,
}

/// Maps a longer candle's interval and first minute to whether the table has all of its minutes.
type Due = BTreeMap<(Interval, u64), bool>;

impl Work {
    fn read(&mut self, more: Range<u64>) {
        self.read = match self.read.is_empty() {
            true => more,
            false => self.read.start.min(more.start)..self.read.end.max(more.end),
        };
    }

    /// Marks the longer candles that overlap a lost file as incomplete.
    fn lack(&mut self, lost: &DataFile) {
        let (first, last) = (lost.first_us / MINUTE_US, lost.last_us / MINUTE_US);
        for ((interval, begin), is_whole) in self.due.values_mut().flatten() {
            *is_whole &= last < *begin || begin + interval.minutes() <= first;
        }
    }

    /// Merges the new minutes with the stored ones. Returns the new minutes and the longer candles that are due.
    fn sum(self, files: Vec<InputFile>) -> Result<RollupOutput, WriterError> {
        let Self { mut new, due, read } = self;
        new.sort_by(in_order);
        let (mut new, mut sums) = (new.into_iter().peekable(), Sums { due, ..Sums::default() });
        candles::scan(files, |stored| {
            if read.contains(&(stored.open_us / MINUTE_US)) {
                while let Some(earlier) = new.next_if(|new| in_order(new, &stored).is_lt()) {
                    sums.write(earlier);
                }
                sums.see(stored);
            }
        })?;
        new.for_each(|candle| sums.write(candle));
        Ok(sums.end())
    }
}

/// Aggregates one-minute candles that arrive in table order.
#[derive(Default)]
struct Sums {
    due: BTreeMap<String, Due>,
    /// The latest minute, held back because a higher revision may still replace it.
    last: Option<TableCandle>,
    /// The longer candles due for the current pair. `sums` has their running totals.
    wanted: Due,
    sums: BTreeMap<(Interval, u64), TableCandle>,
    done: RollupOutput,
}

impl Sums {
    /// Adds a candle that is not yet in the table. After a rollback of the warm log, the table may have a different
    /// candle with the same revision, so the revision is raised to supersede it.
    fn write(&mut self, mut candle: TableCandle) {
        if let Some(last) = self.last.as_ref().filter(|last| in_order(last, &candle).is_eq())
            && (TableCandle { revision: candle.revision, ..last.clone() }) != candle
        {
            candle.revision = candle.revision.max(last.revision + 1);
        }
        self.done.minutes.push(candle.clone());
        self.see(candle);
    }

    fn see(&mut self, candle: TableCandle) {
        match &mut self.last {
            Some(last) if in_order(last, &candle).is_eq() => {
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
        let Some(minute) = minute else {
            return self.turn();
        };
        let at = minute.open_us / MINUTE_US;
        for interval in Interval::LONGER {
            let first = at - at % interval.minutes();
            let Some(is_whole) = self.wanted.get(&(interval, first)) else { continue };
            match self.sums.get_mut(&(interval, first)) {
                Some(sum) => series::add(sum, &minute),
                None => {
                    let sum = TableCandle {
                        complete: minute.complete && *is_whole,
                        ..series::begin(interval, &minute)
                    };
                    self.sums.insert((interval, first), sum);
                }
            }
        }
        let is_next =
            |last: &TableCandle| last.venue != minute.venue || last.symbol != minute.symbol;
        if self.last.as_ref().is_none_or(is_next) {
            self.turn();
        }
    }

    /// Emits the current pair's candles, and moves to the next pair.
    fn turn(&mut self) {
        let sums = std::mem::take(&mut self.sums).into_iter();
        self.done.longer.extend(sums.map(|((interval, _), candle)| (interval, candle)));
        let due = self.last.as_ref().and_then(|last| self.due.remove(&last.source()));
        self.wanted = due.unwrap_or_default();
    }

    fn end(mut self) -> RollupOutput {
        let last = self.last.take();
        self.add(last);
        self.done
    }
}

/// Compares candles by the table's sort key, ignoring the revision.
fn in_order(a: &TableCandle, b: &TableCandle) -> Ordering {
    a.key().cmp(&b.key())
}
