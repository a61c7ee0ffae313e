//! Builds the versions of `external_candles`: batches of fetched or imported candles, their reverts and their expiry.
//!
//! Invariant: a span never outlasts its rows. A removal releases all of its spans in its first version.

use super::import_jobs::ID_RANGES_MAX;
use super::removal::Removal;
use super::steps::{BLOCKING_STEP_TIME, JobOutput, PlannedStep, StepResult};
use super::{TableWriter, WriterError, to_id_spans, write_partitions};
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::tiers::cold::EXTERNAL;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{BatchImportError, CandleBatch, ImportJobResult};
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::VersionEntry;
use crate::tiers::cold::versions::cast_sets;
use async_trait::async_trait;
use cryptorun_archive::delta::external_spans::{ExternalSpan, ExternalSpans, SpanKey, uncovered};
use cryptorun_archive::delta::note::{ImportNote, VersionNote};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::ImportPhase;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_archive::tables::external::compare::{CandleComparison, compare};
use cryptorun_archive::tables::external::{self, ExternalCandle, Remainder};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::ImportedRows;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The stored candles of one origin by source and interval, and then by open time.
type StoredCandles = BTreeMap<(String, Interval), BTreeMap<Micros, TableCandle>>;

/// The rows and spans that a batch adds to the table.
#[derive(Default)]
pub(super) struct CandleAdditions {
    pub rows: Vec<ExternalCandle>,
    /// Minutes by [`SpanKey`].
    pub spans: MinutesBySource,
    counts: Vec<ImportedRows>,
}

/// The files that one step of a removal has examined.
#[derive(Default)]
struct Rewritten {
    checked: Vec<Hash>,
    replaced: Vec<DataFile>,
    remainders: Vec<DataFile>,
    removed_rows: BTreeMap<String, u64>,
    has_more: bool,
}

impl TableWriter {
    pub(super) async fn import_candles(
        &mut self,
        batch: CandleBatch,
        token: Token,
    ) -> Result<JobOutput, BatchImportError> {
        let (is_dry, note) = (batch.is_dry_run, batch.note.clone());
        let CandleAdditions { mut rows, spans, counts } = self.compare_candles(batch).await?;
        let mut added = BTreeMap::new();
        for count in counts.iter().filter(|it| it.new > 0) {
            *added.entry(count.source.clone()).or_default() += count.new;
        }
        let reply = ImportJobResult { rows: counts, has_more: false };
        if is_dry || spans.is_empty() {
            return Ok((Vec::new(), reply));
        }
        let write = move |folder: &Folder| {
            external::sort(&mut rows);
            let at_us = |it: &ExternalCandle| it.candle.open_us;
            write_partitions(
                folder,
                EXTERNAL,
                rows,
                at_us,
                external::partition_start,
                external::write,
            )
        };
        let note = VersionNote::from(ImportNote { rows: added, ..note });
        let built =
            self.build_version(EXTERNAL, token, cast_sets(spans), note, Vec::new(), write).await?;
        self.cold.imports.work_available.notify_one(); // Starts a compaction if one is due.
        Ok((vec![built], reply))
    }

    /// Returns what the table lacks of a batch, and changes nothing.
    pub(super) async fn compare_candles(
        &self,
        batch: CandleBatch,
    ) -> Result<CandleAdditions, BatchImportError> {
        let selections = selections_of(&batch.groups);
        let read = self.versions().run_query(move |store| {
            let mut wanted = Vec::new();
            for (interval, selection) in selections {
                let files = store.files_during(EXTERNAL, WallTime(u64::MAX), &selection.times)?;
                wanted.push((interval, selection, files));
            }
            Ok((wanted, store.external_spans(u64::MAX)?))
        });
        let (wanted, spans) = read.await.map_err(WriterError::from)?;
        let compare_with_table = move |folder: &Folder| {
            let mut stored = StoredCandles::new();
            for (interval, selection, files) in wanted {
                read_stored(folder, &files, interval, batch.origin, &selection, &mut stored)?;
            }
            compute_additions(batch, stored, &spans)
        };
        self.run_blocking(compare_with_table).await?
    }

    /// Returns a step that removes some of an import's candles from the `partitions` to which it wrote.
    pub(super) async fn plan_revert_of_candles(
        &self,
        note: ImportNote,
        partitions: BTreeSet<String>,
        checked_files: BTreeSet<Hash>,
    ) -> Result<PlannedStep, WriterError> {
        let (id, dates) = (note.id.clone(), partitions.clone());
        let read = self.versions().run_query(move |store| {
            let mut files = Vec::new();
            for date in dates {
                files.extend(store.live_files_of(EXTERNAL, &date)?.into_iter().map(|it| it.file));
            }
            Ok((files, store.external_spans_of(&id)?))
        });
        let (mut files, spans) = read.await?;
        files.retain(|file| !checked_files.contains(&file.hash));
        let work = move |folder: &Folder, budget| {
            let rewritten = Rewritten::without(folder, files, Some(&note.id), Micros::MAX, budget)?;
            let released = minutes_of_spans(&spans, |_, _| Micros::ZERO..Micros::MAX);
            Ok(CandleRevertStep { note, checked_files, released, rewritten })
        };
        Ok(PlannedStep::new(partitions.into_iter().map(|date| (EXTERNAL, date)).collect(), work))
    }

    /// Returns the version that removes, from some of these `files`, the candles that begin before `before_us`.
    pub(super) async fn build_external_expiry_version(
        &self,
        files: Vec<DataFile>,
        before_us: Micros,
        token: Token,
    ) -> Result<VersionEntry, WriterError> {
        let spans = self.versions().run_query(|store| store.external_spans(u64::MAX)).await?;
        let released =
            minutes_of_spans(&spans, |_, span| Micros::ZERO..span.interval.ceil(before_us));
        let remove = move |folder: &Folder| {
            Rewritten::without(folder, files, None, before_us, BLOCKING_STEP_TIME)
        };
        let Rewritten { replaced, remainders, .. } = self.run_blocking(remove).await??;
        let note = VersionNote::removal(to_id_spans(released));
        self.build_replacement(EXTERNAL, token, note, replaced, remainders).await
    }

    /// Returns the spans whose rows the `lost` files may have had, so that they are fetched or imported again.
    pub(super) async fn spans_of_lost_files(
        &self,
        lost: &[DataFile],
    ) -> Result<MinutesBySource, WriterError> {
        let spans = self.versions().run_query(|store| store.external_spans(u64::MAX)).await?;
        let mut all = MinutesBySource::new();
        for file in lost {
            let affected =
                |source: &String, span: &ExternalSpan| match Selection::of_sources([source])
                    .may_be_in_file(file)
                {
                    true => {
                        span.interval.ceil(file.first_us)
                            ..span.interval.ceil(file.last_us + Micros(1))
                    }
                    false => Micros::ZERO..Micros::ZERO,
                };
            for (key, minutes) in minutes_of_spans(&spans, affected) {
                all.entry(key).or_default().insert_all(&minutes);
            }
        }
        Ok(all)
    }
}

struct CandleRevertStep {
    note: ImportNote,
    /// The files that earlier steps have examined.
    checked_files: BTreeSet<Hash>,
    released: MinutesBySource,
    rewritten: Rewritten,
}

#[async_trait]
impl StepResult for CandleRevertStep {
    async fn commit(
        self: Box<Self>,
        writer: &mut TableWriter,
        token: Token,
    ) -> Result<JobOutput, WriterError> {
        let Self { note, mut checked_files, released, rewritten } = *self;
        let Rewritten { checked, replaced, remainders, removed_rows: rows, has_more } = rewritten;
        checked_files.extend(checked.into_iter().chain(remainders.iter().map(|it| it.hash)));
        let removal =
            Removal { import: Some(note.id.clone()), checked_files, ..Removal::default() };
        let phase = (!has_more).then_some(ImportPhase::Finished);
        let note = VersionNote::Revert {
            import: ImportNote { rows, phase, ..note },
            released: to_id_spans(released),
            stale: Default::default(),
        };
        let built = writer.build_replacement(EXTERNAL, token, note, replaced, remainders).await?;
        if let Some(writing) = &mut writer.writing {
            writing.removal = has_more.then_some(removal);
        }
        // The next step finds whether candles or trades are left.
        Ok((vec![built], ImportJobResult { rows: Vec::new(), has_more: true }))
    }
}

impl Rewritten {
    /// Rewrites `files` without the rows before `before_us` of one import or of all, until the step's time is spent.
    fn without(
        folder: &Folder,
        files: Vec<DataFile>,
        import: Option<&str>,
        before_us: Micros,
        budget: Duration,
    ) -> Result<Self, WriterError> {
        let (mut done, begun) = (Self::default(), Instant::now());
        for file in files {
            if !done.checked.is_empty() && begun.elapsed() > budget {
                return Ok(Self { has_more: true, ..done });
            }
            done.checked.push(file.hash);
            if import.is_none() && file.last_us < before_us {
                done.replaced.push(file);
                continue;
            }
            let input = folder.open_file(EXTERNAL, &file)?;
            if let Some(id) = import
                && !external::has_rows_of(input.clone(), id)?
            {
                continue;
            }
            let left = external::filter(input, |row| {
                let is_removed =
                    row.candle.open_us < before_us && import.is_none_or(|id| id == &*row.import);
                if is_removed {
                    *done.removed_rows.entry(row.candle.source()).or_default() += 1;
                }
                !is_removed
            })?;
            if let Some(Remainder { bytes, rows, first_us, last_us }) = left {
                let (hash, len) = (Hash::of(&bytes), bytes.len() as u64);
                let rest = DataFile { hash, bytes: len, rows, first_us, last_us, ..file.clone() };
                folder.put(EXTERNAL, &rest, &bytes)?;
                done.remainders.push(rest);
            }
            done.replaced.push(file);
        }
        Ok(done)
    }
}

/// Returns, for each interval, a selection that includes all rows of the groups.
fn selections_of(groups: &[CandleGroup]) -> BTreeMap<Interval, Selection> {
    let mut all = BTreeMap::new();
    for group in groups {
        let times = || group.rows.iter().map(|it| it.open_us);
        let Some((first, last)) = times().min().zip(times().max()) else { continue };
        let Selection { venues, symbols, times, .. } = all
            .entry(group.interval)
            .or_insert_with(|| Selection::everything().during(first..last));
        venues.insert(group.venue.clone());
        symbols.insert(group.symbol.clone());
        *times = times.start.min(first)..times.end.max(last + Micros(1));
    }
    all
}

fn read_stored(
    folder: &Folder,
    files: &[DataFile],
    interval: Interval,
    origin: CandleOrigin,
    selection: &Selection,
    stored: &mut StoredCandles,
) -> Result<(), WriterError> {
    for file in files.iter().filter(|file| selection.may_be_in_file(file)) {
        let rows = external::read(folder.open_file(EXTERNAL, file)?, interval, selection)?;
        for run in rows.chunk_by(TableCandle::has_same_source) {
            let rows =
                run.iter().filter(|it| it.origin == origin).map(|it| (it.open_us, it.clone()));
            stored.entry((run[0].source(), interval)).or_default().extend(rows);
        }
    }
    Ok(())
}

fn compute_additions(
    batch: CandleBatch,
    mut stored: StoredCandles,
    spans: &ExternalSpans,
) -> Result<CandleAdditions, BatchImportError> {
    let CandleBatch { groups, origin, note, skips_conflicts, .. } = batch;
    let (mut all, import) = (CandleAdditions::default(), Arc::<str>::from(note.id));
    for group in groups {
        let (source, interval) = (group.source(), group.interval);
        let stored = stored.entry((source.clone(), interval)).or_default();
        let CandleComparison { new, counts, conflict } =
            compare(source.clone(), group.rows, stored);
        if let Some(why) = conflict.filter(|_| !skips_conflicts) {
            return Err(BatchImportError::ConflictingCandle { source_name: source, interval, why });
        }
        // An import owns only the times that it is the first to cover, and those of its rows. Reverting an earlier
        // import therefore leaves no span whose rows were that import's.
        let known = spans.get(&source).map_or(&[][..], Vec::as_slice);
        let covers = group.covers.into_iter();
        let times = covers.flat_map(|times| uncovered(known, interval, origin, times));
        let times = times.chain(new.iter().map(|it| it.open_us..it.open_us + interval.micros()));
        let minutes: MinuteSet = times.map(to_minutes).collect();
        if !minutes.is_empty() {
            let key = SpanKey { source: source.clone(), interval, origin };
            all.spans.entry(key.to_string()).or_default().insert_all(&minutes);
            if all.spans.values().map(MinuteSet::span_count).sum::<usize>() > ID_RANGES_MAX {
                return Err(BatchImportError::Interleaved(source));
            }
        }
        for candle in new {
            let candle = TableCandle { origin, ..candle };
            stored.insert(candle.open_us, candle.clone()); // A later group may have the same source.
            all.rows.push(ExternalCandle { interval, candle, import: Arc::clone(&import) });
        }
        all.counts.push(counts);
    }
    Ok(all)
}

/// Returns, by [`SpanKey`], the minutes of each span that are within the times that `limit` gives for it.
fn minutes_of_spans(
    spans: &ExternalSpans,
    limit: impl Fn(&String, &ExternalSpan) -> Range<Micros>,
) -> MinutesBySource {
    let mut all = MinutesBySource::new();
    for (source, span) in spans.iter().flat_map(|(name, all)| all.iter().map(move |it| (name, it)))
    {
        let limit = limit(source, span);
        let times = span.times.start.max(limit.start)..span.times.end.min(limit.end);
        if !times.is_empty() {
            let key =
                SpanKey { source: source.clone(), interval: span.interval, origin: span.origin };
            all.entry(key.to_string()).or_default().insert_range(to_minutes(times));
        }
    }
    all
}

/// Converts a span of whole minutes, which must not be empty.
fn to_minutes(times_us: Range<Micros>) -> MinuteSpan {
    MinuteSpan { first: times_us.start.minute(), last: (times_us.end - Micros(1)).minute() }
}
