//! Runs import jobs, and turns each batch of imported rows into a table version.
//!
//! Rows are compared and encoded on a blocking thread. A failed job changes nothing and does not stop the writer.

use super::files::write_runs;
use super::steps::{FinishedJob, JobOutput, LongJob};
use super::{TableWriter, WriterError, encode_pending_write, to_id_spans};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::scope::tier::PendingWrite;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{
    BatchImportError, ImportBatch, ImportJob, ImportJobResult, ImportResultSender,
};
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::ranges;
use crate::tiers::cold::versions::{IdsBySource, ImportRecord, VersionEntry};
use crate::tiers::cold::{EXTERNAL, TRADES};
use cryptorun_archive::delta::note::{ImportNote, VersionNote};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::row_batch::venue_name;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::import::compare::{
    ImportComparison, MARGIN_US, NearbyTrades, TableIds, compare,
};
use cryptorun_archive::imports::ImportKind;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_archive::tables::trades::{TableTrade, TradeRun};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::ImportedRows;
use std::collections::BTreeMap;

/// Maximum number of id ranges in one batch, because the version must list every range that it adds.
pub(super) const ID_RANGES_MAX: usize = 20_000;
/// The candles within this many minutes of a changed trade are also marked for a rebuild.
const MARGIN_MINUTES: u64 = 60;

/// The rows and ids that an import batch adds to the table.
#[derive(Default)]
struct Additions {
    trades: Vec<TradeRun>,
    ids: IdsBySource,
    stale_minutes: MinutesBySource,
    counts: Vec<ImportedRows>,
}

impl TableWriter {
    /// Finishes the running step. If there is none, starts the next queued job or a step of background work.
    pub(super) async fn import_next(&mut self, token: Token) -> Result<PendingWrite, WriterError> {
        if self.writing.is_none() {
            return Ok(PendingWrite::default());
        }
        let finished = match self.running_step.take() {
            Some(step) => self.finish_step(step, token).await,
            None => match self.cold.imports.next() {
                Some((job, answer)) => self.start_job(job, answer, token).await,
                None => self.start_background_work(token).await,
            },
        };
        Ok(encode_pending_write(&finished.map(|it| self.conclude(it)).unwrap_or_default()))
    }

    /// Returns a job's versions, and arranges for its reply or its next step.
    fn conclude(&mut self, FinishedJob { output, answer }: FinishedJob) -> Vec<VersionEntry> {
        match (output, answer) {
            (Ok((built, reply)), Some(answer)) if !built.is_empty() => {
                self.pending_import_reply = Some((answer, reply));
                return built;
            }
            // Nothing was written, so reply now. A disconnected client will retry.
            (unchanged, Some(answer)) => drop(answer.send(unchanged.map(|(_, reply)| reply))),
            (output, None) => {
                let task = BackgroundTask::Writer(WriterTask::ImportUpkeep);
                let (built, reply) = self.cold.tasks.record(task, output).unwrap_or_default();
                if reply.has_more {
                    self.cold.imports.work_available.notify_one();
                }
                return built;
            }
        }
        Vec::new()
    }

    pub(super) fn reply_to_import(&mut self) {
        if let Some((answer, reply)) = self.pending_import_reply.take() {
            let _ = answer.send(Ok(reply));
        }
    }

    /// Runs a job. Returns `None` if it goes on beside the writer.
    async fn start_job(
        &mut self,
        job: ImportJob,
        answer: ImportResultSender,
        token: Token,
    ) -> Option<FinishedJob> {
        let answer = Some(answer);
        let output = match (self.ensure_not_reverted(&job).await, job) {
            (Err(error), _) => Err(error),
            (_, ImportJob::Batch(batch)) => self.import_batch(batch, token).await,
            (_, ImportJob::Candles(batch)) => self.import_candles(batch, token).await,
            (_, ImportJob::Note(note)) => {
                let built = self.build_note_version(note, token).await;
                built.map(|it| (vec![it], ImportJobResult::default())).map_err(Into::into)
            }
            (_, ImportJob::Revert(note)) => {
                return self.start_step(LongJob::Revert(note.into()), answer).await;
            }
            (_, ImportJob::Rebuild) => return self.start_step(LongJob::Rebuild, answer).await,
        };
        Some(FinishedJob { output, answer })
    }

    async fn ensure_not_reverted(&self, job: &ImportJob) -> Result<(), BatchImportError> {
        if let Some(note) = job.note().filter(|it| it.kind.is_some() && !it.reverts)
            && self.import_record(&note.id).await?.is_some_and(|it| it.status.reverted_by.is_some())
        {
            return Err(BatchImportError::Reverted(note.id.clone()));
        }
        Ok(())
    }

    pub(super) async fn import_record(
        &self,
        id: &str,
    ) -> Result<Option<ImportRecord>, WriterError> {
        let id = id.to_owned();
        Ok(self.versions().run_query(move |store| store.import_record(&id)).await?)
    }

    /// Returns a version without rows that records `note`. All notes of one import go to the same table.
    pub(super) async fn build_note_version(
        &self,
        note: VersionNote,
        token: Token,
    ) -> Result<VersionEntry, WriterError> {
        let is_of_trades = note.import().is_some_and(|it| it.kind == Some(ImportKind::Trades));
        let table = if is_of_trades { TRADES } else { EXTERNAL };
        self.build_replacement(table, token, note, Vec::new(), Vec::new()).await
    }

    /// Removes the imported rows that live trades with the same ids replace, compacts external candles, or rebuilds the
    /// candles of an import whose client has disconnected.
    async fn start_background_work(&mut self, token: Token) -> Option<FinishedJob> {
        let writing = self.writing.as_ref()?;
        let is_importing = writing.is_importing;
        if !writing.trades_replacing_imports.is_empty() {
            return self.start_step(LongJob::RemoveReplaced, None).await;
        }
        match self.build_external_compaction_version(token).await.transpose() {
            Some(built) => {
                let more = ImportJobResult { rows: Vec::new(), has_more: true };
                let output = built.map(|it| (vec![it], more)).map_err(Into::into);
                Some(FinishedJob { output, answer: None })
            }
            None if is_importing => None,
            None => self.start_step(LongJob::Rebuild, None).await,
        }
    }

    async fn import_batch(
        &mut self,
        batch: ImportBatch,
        token: Token,
    ) -> Result<JobOutput, BatchImportError> {
        let Some(writing) = &mut self.writing else { return Err(BatchImportError::NotWriter) };
        writing.is_importing = true;
        let (is_dry, note, selection) =
            (batch.is_dry_run, batch.note.clone(), selection_of(&batch.groups));
        let stored_ids =
            batch.groups.iter().map(Group::source).filter_map(|it| writing.ids.get_key_value(&it));
        let stored_ids: IdsBySource =
            stored_ids.map(|(source, ids)| (source.clone(), ids.clone())).collect();
        let is_selected = |it: &&TableTrade| {
            selection.times.contains(&it.at_us) && selection.has_source(&it.venue, &it.symbol)
        };
        let unwritten: Vec<TableTrade> =
            writing.buffered_trades.iter().filter(is_selected).cloned().collect();
        let times = selection.times.clone();
        let read = self.versions().run_query(move |store| {
            Ok((store.files_during(TRADES, WallTime(u64::MAX), &times)?, store.ownership()?))
        });
        let (files, ownership) = read.await.map_err(WriterError::from)?;
        let own = ownership.ids_owned_by(Some(&note.id));
        let compare_with_table = move |folder: &Folder| {
            // If the table has no ids of these sources, it has none of their rows, so no file needs to be read.
            let files = if stored_ids.is_empty() { &[] } else { &files[..] };
            let nearby = read_nearby_trades(folder, files, &selection, &batch.groups, unwritten)?;
            compute_additions(batch, nearby, &stored_ids, &own)
        };
        let Additions { trades, ids, stale_minutes, counts } =
            self.run_blocking(compare_with_table).await??;
        let added =
            counts.iter().filter(|it| it.new > 0).map(|it| (it.source.clone(), it.new)).collect();
        let reply = ImportJobResult { rows: counts, has_more: false };
        if is_dry || trades.is_empty() {
            return Ok((Vec::new(), reply));
        }
        let import = ImportNote { rows: added, ..note };
        let stale_minutes = self.add_neighbours(&ids, stale_minutes).await?;
        let last_of = |run: &TradeRun| Some((run.source(), run.trades.iter().next_back()?));
        let lasts = trades.iter().filter_map(last_of);
        let lasts: Vec<_> = lasts.map(|(source, it)| (source, (it.id, it.at_us))).collect();
        let note = VersionNote::Import { import, stale: to_id_spans(stale_minutes) };
        let write = move |folder: &Folder| write_runs(folder, trades);
        let built = self.build_version(TRADES, token, ids.clone(), note, Vec::new(), write).await?;
        if let Some(writing) = &mut self.writing {
            writing.removal = None;
            writing.last_imported.extend(lasts);
            for (source, ids) in ids {
                writing.imported_ids.entry(source.clone()).or_default().insert_all(&ids);
                writing.ids.entry(source).or_default().insert_all(&ids);
            }
        }
        Ok((vec![built], reply))
    }
}

fn selection_of(groups: &[Group]) -> Selection {
    let times = || groups.iter().flat_map(|group| group.trades.times_us()).copied();
    Selection {
        venues: groups.iter().map(|group| group.venue.to_string()).collect(),
        symbols: groups.iter().map(|group| group.symbol.clone()).collect(),
        times: times().min().unwrap_or(Micros::ZERO).saturating_sub(MARGIN_US)
            ..times().max().unwrap_or(Micros::ZERO) + MARGIN_US,
        ..Selection::everything()
    }
}

/// Returns, by source, the stored trades with which the imported `groups` of trades must be compared.
fn read_nearby_trades(
    folder: &Folder,
    files: &[DataFile],
    selection: &Selection,
    groups: &[Group],
    unwritten: Vec<TableTrade>,
) -> Result<BTreeMap<String, NearbyTrades>, WriterError> {
    let mut nearby: BTreeMap<String, NearbyTrades> =
        groups.iter().map(|it| (it.source(), NearbyTrades::new(&it.trades))).collect();
    let mut offer = |runs: Vec<TradeRun>| {
        for run in runs {
            if let Some(nearby) = nearby.get_mut(&run.source()) {
                run.trades.iter().for_each(|trade| nearby.offer(trade));
                nearby.end_of_file();
            }
        }
    };
    for file in files.iter().filter(|file| selection.may_be_in_file(file)) {
        let mut scanner = Scanner::open(folder.open_file(TRADES, file)?)?;
        while let Some(runs) = scanner.trades(selection)? {
            offer(runs);
        }
    }
    offer(TradeRun::from_rows(&unwritten));
    Ok(nearby)
}

fn compute_additions(
    batch: ImportBatch,
    mut nearby: BTreeMap<String, NearbyTrades>,
    stored_ids: &IdsBySource,
    own: &IdsBySource,
) -> Result<Additions, BatchImportError> {
    let (mut all, mut runs) = (Additions::default(), 0);
    for group in batch.groups {
        let source = group.source();
        let (stored, own) = (stored_ids.get(&source), own.get(&source));
        let table = TableIds {
            is_stored: &|id| stored.is_some_and(|ids| ids.contains(id)),
            is_from_this_import: &|id| own.is_some_and(|ids| ids.contains(id)),
            continues_after: stored.and_then(IdSet::last).filter(|last| {
                is_synthetic_id(*last) && own.is_some_and(|ids| ids.contains(*last))
            }),
            live_from_us: batch.live_from_us.get(&source).copied(),
        };
        let nearby = nearby.remove(&source).map(NearbyTrades::finish).unwrap_or_default();
        let ImportComparison { new, ids, counts, conflict } =
            compare(source.clone(), group.trades, nearby, &table);
        if let Some(why) = conflict.filter(|_| !batch.skips_conflicts) {
            return Err(BatchImportError::ConflictingTrade { source_name: source, why });
        }
        runs += ids.len();
        if runs > ID_RANGES_MAX {
            return Err(BatchImportError::Interleaved(source));
        }
        if !new.is_empty() {
            all.stale_minutes.insert(source.clone(), stale_minutes(new.times_us().iter().copied()));
            let ranges = ranges(&ids);
            all.ids.insert(source, ranges.collect());
            let (venue, symbol) = (venue_name(group.venue.as_str()), group.symbol);
            all.trades.push(TradeRun { venue, symbol, trades: new });
        }
        all.counts.push(counts);
    }
    Ok(all)
}

/// Returns the minutes that contain the given times, extended by [`MARGIN_MINUTES`] on both sides. Pauses shorter than a
/// day are included, so that sparse trades produce few ranges; a rebuild reads whole days anyway.
pub(super) fn stale_minutes(times_us: impl Iterator<Item = Micros>) -> MinuteSet {
    let (mut minutes, mut previous) = (MinuteSet::new(), None);
    for minute in times_us.map(Micros::minute) {
        let before = previous.replace(minute);
        if before != Some(minute) {
            let near =
                before.filter(|it| *it < minute && minute.since(*it) < Interval::Day.minutes());
            let first = near.unwrap_or(minute).saturating_sub(MARGIN_MINUTES);
            minutes.insert_range(MinuteSpan { first, last: minute + MARGIN_MINUTES });
        }
    }
    minutes
}
