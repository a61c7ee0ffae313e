//! Rebuilds the candle tables from the stored trades after an import or a revert.
//!
//! Minutes with live trades come from the warm tier. They are rebuilt only if they contain or adjoin imported trades,
//! and only once the table is proven to have all of their live trades.

use super::datasets::{write_longer_candles, write_minute_candles};
use super::steps::{JobOutput, PlannedStep, StepResult};
use super::{TableWriter, WriterError, contains, to_id_spans};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::{IdRange, Source};
use crate::storage::fenced_log::proofs::SourceProof;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::ImportJobResult;
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::{IdsBySource, STALE_MINUTES, VersionStore};
use crate::tiers::cold::{CANDLES, INTERVALS, TRADES, partition_date};
use crate::tiers::quality;
use async_trait::async_trait;
use cryptorun_archive::delta::note::VersionNote;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::{self, MinuteSum};
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_archive::tables::trades::{TradeRun, id_spans};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// Row budget for one step. A day with more trades is rebuilt in parts, which end where a file begins.
const ROWS_PER_STEP: u64 = if cfg!(test) { 200 } else { 2_000_000 };
const DAYS_PER_STEP: usize = 100;

/// Identifies a longer candle by interval, source and open time.
type IntervalKey = (Interval, String, Micros);

/// The minutes of one day, or of part of a day, whose candles must be rebuilt, with the files needed for that.
struct StaleDay {
    stale_minutes: MinutesBySource,
    /// Minutes of the same day whose rebuild is left to a later step.
    postponed: MinutesBySource,
    times: Range<Micros>,
    trade_files: Vec<DataFile>,
    minute_candle_files: Vec<DataFile>,
    longer_candle_files: Vec<DataFile>,
}

impl StaleDay {
    fn date(&self) -> String {
        partition_date(self.times.start.wall())
    }
}

struct RebuildStep {
    days: Vec<StaleDay>,
    has_more: bool,
    stored_ids: IdsBySource,
    imported_ids: IdsBySource,
    /// The minutes that the warm tier has supplied.
    live_minutes: MinutesBySource,
    /// For each source with a live feed: the time up to which the table is known to have every trade, and the ids that
    /// the venue never issued.
    proofs: BTreeMap<String, (WallTime, IdSet)>,
    now_us: Micros,
}

/// One minute's aggregate of the stored trades.
struct MinuteAggregate {
    sum: MinuteSum,
    has_live: bool,
    has_imported: bool,
}

enum LiveMinuteRebuild {
    Ready(Box<TableCandle>),
    Waiting,
}

#[derive(Default)]
struct TableChange {
    files: Vec<DataFile>,
    replaced: Vec<DataFile>,
}

/// The result of a step.
#[derive(Default)]
struct Rebuilt {
    /// The changes to `candles` and to `candles_by_interval`.
    changes: [TableChange; 2],
    minutes: MinutesBySource,
    /// The dates that the step reached within its time budget.
    dates: BTreeSet<String>,
    has_more: bool,
}

impl TableWriter {
    /// Returns the next step of the rebuild, or `None` if no candle is outdated.
    pub(super) async fn plan_rebuild(&self) -> Result<Option<PlannedStep>, WriterError> {
        let now_us = self.clock.wall().micros();
        let boundaries =
            self.writing.as_ref().map(|it| it.boundary_minutes.clone()).unwrap_or_default();
        let proofs = self.prover.iter().flat_map(|prover| {
            let proof = |(source, proof): (&Source, &SourceProof)| {
                (source.to_string(), (proof.proven_to, prover.ledger().not_issued(source)))
            };
            prover.proofs().sources().map(proof).collect::<Vec<_>>()
        });
        let proofs = proofs.collect();
        let plan =
            move |store: &mut VersionStore| RebuildStep::plan(store, boundaries, proofs, now_us);
        let Some(step) = self.versions().run_query(plan).await? else { return Ok(None) };
        let dates = step.days.iter().map(StaleDay::date);
        let partitions =
            dates.flat_map(|date| [TRADES, CANDLES, INTERVALS].map(|it| (it, date.clone())));
        Ok(Some(PlannedStep::new(partitions.collect(), move |folder, budget| {
            step.run(folder, budget)
        })))
    }
}

#[async_trait]
impl StepResult for Rebuilt {
    fn depends_on(&self, date: &str) -> bool {
        self.dates.contains(date)
    }

    async fn commit(
        self: Box<Self>,
        writer: &mut TableWriter,
        token: Token,
    ) -> Result<JobOutput, WriterError> {
        let Self { changes, minutes: rebuilt, has_more, .. } = *self;
        if let Some(writing) = &mut writer.writing {
            writing.boundary_minutes.retain(|source, minutes| {
                rebuilt.get(source).into_iter().for_each(|done| *minutes = minutes.without(done));
                !minutes.is_empty()
            });
        }
        let mut built = Vec::new();
        if rebuilt.values().all(MinuteSet::is_empty) {
            return Ok((built, ImportJobResult::default()));
        }
        for (table, TableChange { files, replaced }) in
            [CANDLES, INTERVALS].into_iter().zip(changes)
        {
            if !files.is_empty() || !replaced.is_empty() {
                let note = VersionNote::correction_if(!replaced.is_empty());
                built.push(writer.build_replacement(table, token, note, replaced, files).await?);
            }
        }
        // Record the rebuilt minutes in a version of the `trades` table, so that the rebuild has a definite order
        // relative to the versions that marked those minutes for a rebuild.
        let note = VersionNote::Rebuilt { minutes: to_id_spans(rebuilt) };
        built.push(writer.build_replacement(TRADES, token, note, Vec::new(), Vec::new()).await?);
        Ok((built, ImportJobResult { rows: Vec::new(), has_more }))
    }
}

impl RebuildStep {
    fn plan(
        store: &VersionStore,
        boundaries: MinutesBySource,
        proofs: BTreeMap<String, (WallTime, IdSet)>,
        now_us: Micros,
    ) -> Result<Option<Self>, StoreError> {
        let (mut stale, latest) = (store.sets(STALE_MINUTES)?, WallTime(u64::MAX));
        boundaries
            .into_iter()
            .for_each(|(source, minutes)| stale.entry(source).or_default().insert_all(&minutes));
        let first_from = |minute: Minute| {
            let first =
                |it: &MinuteSet| Some(it.ranges().find(|it| it.last >= minute)?.first.max(minute));
            stale.values().filter_map(first).min()
        };
        let stale_sources = Selection::of_sources(stale.keys());
        let (mut days, mut rows, mut next) = (Vec::new(), 0, first_from(Minute::ZERO));
        while let Some(first) = next.filter(|_| rows < ROWS_PER_STEP && days.len() < DAYS_PER_STEP)
        {
            let start = Interval::Day.floor(first.start());
            let day = start..start + Interval::Day.micros();
            let mut times = first.start()..day.end;
            let mut trade_files = store.files_during(TRADES, latest, &times)?;
            trade_files.retain(|file| stale_sources.may_be_in_file(file));
            // A file that began earlier does not count: a compacted one would cut every step to a single minute.
            let first_us = times.start;
            for file in trade_files.iter().filter(|file| file.first_us >= first_us) {
                if rows >= ROWS_PER_STEP {
                    let cut =
                        Interval::Minute.floor(file.first_us).max(times.start + Micros::MINUTE);
                    times.end = times.end.min(cut);
                }
                rows += file.rows;
            }
            trade_files.retain(|file| file.first_us < times.end);
            let stale_in = |minutes: Range<Minute>| {
                let span = MinuteSet::span(minutes.start, minutes.end - 1);
                let within = stale.iter().map(|(source, it)| (source.clone(), span.within(it)));
                within.filter(|(_, minutes)| !minutes.is_empty()).collect()
            };
            let end = times.end.minute();
            next = first_from(end);
            days.push(StaleDay {
                stale_minutes: stale_in(first..end),
                postponed: stale_in(end..day.end.minute()),
                times,
                trade_files,
                minute_candle_files: store.files_during(CANDLES, latest, &day)?,
                longer_candle_files: store.files_during(INTERVALS, latest, &day)?,
            });
        }
        if days.is_empty() {
            return Ok(None);
        }
        let (stored_ids, imported_ids, live_minutes) =
            (store.trade_ids()?, store.ownership()?.ids_owned_by(None), store.sets(CANDLES)?);
        Ok(Some(Self {
            days,
            has_more: next.is_some(),
            stored_ids,
            imported_ids,
            live_minutes,
            proofs,
            now_us,
        }))
    }

    /// Rebuilds days until the time budget is spent.
    fn run(&self, folder: &Folder, budget: Duration) -> Result<Rebuilt, WriterError> {
        let (mut rebuilt, begun) = (Rebuilt::default(), Instant::now());
        for day in &self.days {
            if rebuilt.minutes.values().any(|it| !it.is_empty()) && begun.elapsed() > budget {
                return Ok(Rebuilt { has_more: true, ..rebuilt });
            }
            rebuilt.dates.insert(day.date());
            let waiting = self.rebuild(folder, day, &mut rebuilt.changes)?;
            for (source, minutes) in &day.stale_minutes {
                let done = waiting.get(source).map_or(minutes.clone(), |it| minutes.without(it));
                rebuilt.minutes.entry(source.clone()).or_default().insert_all(&done);
            }
        }
        Ok(Rebuilt { has_more: self.has_more, ..rebuilt })
    }

    /// Rebuilds one day's outdated candles. Returns the minutes that must wait until the table is known to have all of
    /// their live trades.
    fn rebuild(
        &self,
        folder: &Folder,
        day: &StaleDay,
        [minutes, longer]: &mut [TableChange; 2],
    ) -> Result<MinutesBySource, WriterError> {
        let selection = Selection::of_sources(day.stale_minutes.keys());
        let mut files = Vec::new();
        for file in &day.minute_candle_files {
            let mut scanner = Scanner::open(folder.open_file(CANDLES, file)?)?;
            files.push((file, scanner.candles(Interval::Minute, &selection)?));
        }
        let mut stored: Vec<TableCandle> =
            files.iter().flat_map(|(_, rows)| rows.iter().cloned()).collect();
        series::keep_latest_revisions(&mut stored);
        let (mut new, mut waiting) = (Vec::new(), MinutesBySource::new());
        // `joined` collects the minutes with live trades that were rebuilt. Only those minutes replace candles from the
        // warm tier.
        let (mut with_live, mut joined) = (MinutesBySource::new(), MinutesBySource::new());
        let sums = self.sum_trades(folder, day, &selection.during(day.times.clone()))?;
        for ((source, minute), summed) in sums {
            if !summed.has_live {
                new.push(self.finish(summed.sum, |id| contains(&self.stored_ids, &source, id)));
                continue;
            }
            with_live.entry(source.clone()).or_default().insert(minute);
            let rebuilt = self.rebuild_live_minute(&source, summed, &stored);
            match rebuilt.filter(|_| contains(&day.stale_minutes, &source, minute)) {
                Some(LiveMinuteRebuild::Ready(candle)) => {
                    joined.entry(source).or_default().insert(minute);
                    new.push(*candle);
                }
                Some(LiveMinuteRebuild::Waiting) => {
                    _ = waiting.entry(source).or_default().insert(minute)
                }
                None => {}
            }
        }
        let is_rebuilt = |candle: &TableCandle| {
            let (source, minute) = (candle.source(), candle.open_us.minute());
            contains(&joined, &source, minute)
                || [&day.stale_minutes, &self.live_minutes, &with_live]
                    .map(|it| contains(it, &source, minute))
                    == [true, false, false]
        };
        new.retain(is_rebuilt);
        series::keep_latest_revisions(&mut new);
        let affected =
            files.iter().filter(|(_, rows)| rows.iter().any(is_rebuilt)).map(|(file, _)| *file);
        let (old, mut kept): (Vec<_>, Vec<_>) = stored.into_iter().partition(is_rebuilt);
        kept.extend(new.iter().cloned());
        series::keep_latest_revisions(&mut kept);
        let mut changed = BTreeSet::new();
        if old != new {
            for candle in old.iter().chain(&new) {
                changed.extend(Interval::ABOVE_ONE_MINUTE.map(|it| to_interval_key(it, candle)));
            }
            for file in affected {
                let rows = read_all(folder, file, Interval::Minute)?;
                new.extend(rows.into_iter().filter(|it| !is_rebuilt(it)));
                minutes.replaced.push(file.clone());
            }
            new.sort_by(|a, b| (a.sort_key(), a.revision).cmp(&(b.sort_key(), b.revision)));
            minutes.files.extend(write_minute_candles(folder, new)?);
        }
        self.rebuild_longer_candles(folder, day, &kept, changed, longer)?;
        Ok(waiting)
    }

    /// Rewrites the longer candles in `changed`, and those that an earlier step wrote as unfinished because it rebuilt
    /// only part of the day.
    fn rebuild_longer_candles(
        &self,
        folder: &Folder,
        day: &StaleDay,
        minutes: &[TableCandle],
        mut changed: BTreeSet<IntervalKey>,
        longer: &mut TableChange,
    ) -> Result<(), WriterError> {
        let mut files = Vec::new();
        for file in &day.longer_candle_files {
            let mut stored = Vec::new();
            for interval in Interval::ABOVE_ONE_MINUTE {
                stored
                    .extend(read_all(folder, file, interval)?.into_iter().map(|it| (interval, it)));
            }
            files.push((file, stored));
        }
        let mut latest = BTreeMap::<IntervalKey, &TableCandle>::new();
        for (interval, candle) in files.iter().flat_map(|(_, rows)| rows) {
            let known = latest.entry(to_interval_key(*interval, candle)).or_insert(candle);
            *known = std::cmp::max_by_key(*known, candle, |it| it.revision);
        }
        let mut rows = Vec::new();
        for interval in Interval::ABOVE_ONE_MINUTE {
            for sum in series::roll_up(interval, minutes) {
                // Lower an unfinished candle's revision, so that the finished one supersedes it even if no minute is
                // added.
                let unfinished =
                    TableCandle { complete: false, revision: sum.revision - 1, ..sum.clone() };
                let (key, is_finished) =
                    (to_interval_key(interval, &sum), self.is_finished(day, interval, &sum));
                if changed.contains(&key) || is_finished && latest.get(&key) == Some(&&unfinished) {
                    changed.insert(key);
                    rows.push((interval, if is_finished { sum } else { unfinished }));
                }
            }
        }
        let is_changed = |(interval, candle): &(Interval, TableCandle)| {
            changed.contains(&to_interval_key(*interval, candle))
        };
        for (file, stored) in files {
            if stored.iter().any(is_changed) {
                rows.extend(stored.into_iter().filter(|it| !is_changed(it)));
                longer.replaced.push(file.clone());
            }
        }
        rows.sort_by(|(a, one), (b, other)| {
            (a.as_str(), one.sort_key(), one.revision).cmp(&(
                b.as_str(),
                other.sort_key(),
                other.revision,
            ))
        });
        longer.files.extend(write_longer_candles(folder, rows)?);
        Ok(())
    }

    /// Returns whether a longer candle's interval has ended and none of its minutes is postponed.
    fn is_finished(&self, day: &StaleDay, interval: Interval, sum: &TableCandle) -> bool {
        let (source, first) = (sum.source(), sum.open_us.minute());
        let minutes = MinuteSpan { first, last: first + interval.minutes() - 1 };
        let last = self.live_minutes.get(&source).and_then(MinuteSet::last);
        last.map_or(self.now_us.minute(), |it| it + 1) > minutes.last
            && !day.postponed.get(&source).is_some_and(|it| it.contains_any(minutes))
    }

    /// Rebuilds the candle of a minute with live trades, or defers the rebuild until the table is known to have all of
    /// those trades. Returns `None` if no current or reverted import affects the minute.
    fn rebuild_live_minute(
        &self,
        source: &str,
        MinuteAggregate { sum, has_imported, .. }: MinuteAggregate,
        stored: &[TableCandle],
    ) -> Option<LiveMinuteRebuild> {
        let ids = sum.id_range().map(|(first, last)| IdRange { first, last });
        let candle = self.finish(sum, |_| false);
        let old = stored
            .binary_search_by(|it| it.sort_key().cmp(&candle.sort_key()))
            .ok()
            .map(|at| &stored[at]);
        let beside =
            ids.iter().flat_map(|ids| [ids.first.wrapping_sub(1), ids.last.wrapping_add(1)]);
        let is_touched = has_imported
            || old.is_some() && beside.clone().any(|id| contains(&self.imported_ids, source, id));
        let was_touched = old.is_some_and(|old| {
            old.trades > candle.trades
                || old.complete
                    && ids.is_some_and(|it| {
                        !contains(&self.stored_ids, source, it.first.wrapping_sub(1))
                    })
        });
        let (end_us, none) = (candle.open_us + Micros::MINUTE, IdSet::new());
        let (proven_to, not_issued) =
            self.proofs.get(source).map_or((WallTime(0), &none), |(to, ids)| (*to, ids));
        if self.proofs.contains_key(source) && proven_to.micros() < end_us {
            return is_touched.then_some(LiveMinuteRebuild::Waiting);
        }
        let held = self.stored_ids.get(source).unwrap_or(&none);
        let held = held.within(&IdSet::span(TradeId::ZERO, TradeId::VENUE_MAX));
        let complete =
            ids.is_some_and(|ids| quality::is_complete(ids, end_us, &held, not_issued, proven_to));
        let candle = TableCandle { complete, revision: old.map_or(0, |it| it.revision), ..candle };
        let revision = candle.revision + u32::from(old.is_some_and(|old| *old != candle));
        (is_touched || was_touched)
            .then(|| LiveMinuteRebuild::Ready(Box::new(TableCandle { revision, ..candle })))
    }

    fn finish(&self, sum: MinuteSum, is_stored: impl Fn(TradeId) -> bool) -> TableCandle {
        let candle = sum.finish(is_stored);
        let taker_buy_volume = candle.taker_buy_volume;
        TableCandle { taker_buy_volume, ..candle }
    }

    /// Sums the selected trades by source and minute.
    fn sum_trades(
        &self,
        folder: &Folder,
        day: &StaleDay,
        selection: &Selection,
    ) -> Result<BTreeMap<(String, Minute), MinuteAggregate>, WriterError> {
        let mut sums = BTreeMap::<(String, Minute), MinuteAggregate>::new();
        for file in day.trade_files.iter().filter(|file| selection.may_be_in_file(file)) {
            let mut scanner = Scanner::open(folder.open_file(TRADES, file)?)?;
            while let Some(runs) = scanner.trades(selection)? {
                runs.iter().for_each(|run| self.add_run(&mut sums, run));
            }
        }
        Ok(sums)
    }

    fn add_run(&self, sums: &mut BTreeMap<(String, Minute), MinuteAggregate>, run: &TradeRun) {
        let (source, TradeRun { venue, symbol, trades }) = (run.source(), run);
        let imported = self.imported_ids.get(&source);
        for (open_us, rows) in trades.periods(Micros::MINUTE) {
            let first = trades.row(rows.start);
            let summed = sums.entry((source.clone(), open_us.minute()));
            let summed =
                summed.and_modify(|it| it.sum.add(first)).or_insert_with(|| MinuteAggregate {
                    sum: MinuteSum::new(venue.clone(), symbol.clone(), first),
                    has_live: false,
                    has_imported: false,
                });
            rows.clone().skip(1).for_each(|row| summed.sum.add(trades.row(row)));
            for ids in id_spans(&trades.ids()[rows]).map(IdRange::from) {
                summed.has_live |= !imported.is_some_and(|it| it.contains_all(ids));
                summed.has_imported |= imported.is_some_and(|it| it.contains_any(ids));
            }
        }
    }
}

/// Returns the key of the `interval` candle that contains `candle`'s open time.
fn to_interval_key(interval: Interval, candle: &TableCandle) -> IntervalKey {
    (interval, candle.source(), interval.floor(candle.open_us))
}

fn read_all(
    folder: &Folder,
    file: &DataFile,
    interval: Interval,
) -> Result<Vec<TableCandle>, WriterError> {
    let mut scanner = Scanner::open(folder.open_file(interval.table(), file)?)?;
    scanner.ensure_known_columns(interval.table())?;
    Ok(scanner.candles(interval, &Selection::everything())?)
}
