//! Removes imported rows from the table: all rows of a reverted import, and rows that live trades with the same ids
//! replace.
//!
//! The work is done in bounded steps. Each step is one version, so another writer can continue it.

use super::import_jobs::stale_minutes;
use super::neighbours::{add_minutes_of, all_trade_files, neighbour_ids};
use super::repairs::write_remainder;
use super::steps::{JobOutput, PlannedStep, StepResult};
use super::{TableWriter, WriterError, to_id_spans};
use crate::ingest::model::{IdRange, VenueId};
use crate::tiers::cold::TRADES;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{BatchImportError, ImportJobResult};
use crate::tiers::cold::versions::IdsBySource;
use crate::tiers::cold::versions::MinutesBySource;
use async_trait::async_trait;
use cryptorun_archive::delta::note::{ImportNote, VersionNote};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_archive::tables::trades::{self, TradeRun, id_spans};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A removal in progress.
#[derive(Clone, Default)]
pub(super) struct Removal {
    /// The import being reverted, or `None` if the rows are removed because live trades have the same ids.
    pub import: Option<String>,
    pub ids: IdsBySource,
    /// Files already known to contain none of the rows to remove.
    pub checked_files: BTreeSet<Hash>,
}

#[derive(Default)]
struct RemovalStep {
    removal: Removal,
    /// The note of the revert, if the removal is one.
    note: Option<ImportNote>,
    replaced: Vec<DataFile>,
    files: Vec<DataFile>,
    removed_rows_by_source: BTreeMap<String, u64>,
    ids: IdsBySource,
    stale_minutes: MinutesBySource,
    has_more: bool,
}

impl TableWriter {
    /// Returns the next step of a revert, or `None` if the revert is complete.
    pub(super) async fn plan_revert(
        &self,
        note: ImportNote,
    ) -> Result<Option<PlannedStep>, BatchImportError> {
        let id = note.id.clone();
        let read = self.versions().run_query(move |store| {
            Ok((store.import_record(&id)?, store.ownership()?.ids_owned_by(Some(&id))))
        });
        let (record, ids) = read.await.map_err(WriterError::from)?;
        let record = record.ok_or_else(|| BatchImportError::UnknownImport(note.id.clone()))?;
        let import = Some(note.id.clone());
        let earlier = self.removal_of(import.as_deref());
        let checked_files = earlier.map(|it| it.checked_files.clone()).unwrap_or_default();
        if let Some(partitions) = record.candle_partitions {
            return Ok(Some(self.plan_revert_of_candles(note, partitions, checked_files).await?));
        }
        if record.status.reverted_by.is_some() && ids.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.plan_removal(Removal { import, ids, checked_files }, Some(note)).await?))
    }

    pub(super) async fn plan_removal_of_replaced(&self) -> Result<PlannedStep, WriterError> {
        let removal = self.removal_of(None).cloned().unwrap_or_else(|| {
            let mut ids = IdsBySource::new();
            for (source, id) in
                self.writing.iter().flat_map(|it| it.trades_replacing_imports.keys())
            {
                ids.entry(source.clone()).or_default().insert(*id);
            }
            Removal { import: None, ids, checked_files: BTreeSet::new() }
        });
        self.plan_removal(removal, None).await
    }

    fn removal_of(&self, import: Option<&str>) -> Option<&Removal> {
        self.writing.as_ref()?.removal.as_ref().filter(|it| it.import.as_deref() == import)
    }

    async fn plan_removal(
        &self,
        removal: Removal,
        note: Option<ImportNote>,
    ) -> Result<PlannedStep, WriterError> {
        let ids = removal.ids.clone();
        let read = self.versions().run_query(move |store| {
            let mut days = BTreeSet::new();
            for import in BTreeSet::from_iter(store.ownership()?.owners(&ids)) {
                let versions = store.versions_of_import(&import)?.into_iter();
                days.extend(versions.flat_map(|it| it.version.files).map(|file| file.date));
            }
            Ok((days, all_trade_files(store)?, store.trade_ids()?))
        });
        let (days, all_files, stored_ids) = read.await?;
        let selection = Selection::of_sources(removal.ids.keys());
        let is_candidate = |file: &&DataFile| {
            days.contains(&file.date)
                && selection.may_be_in_file(file)
                && !removal.checked_files.contains(&file.hash)
        };
        let candidates: Vec<DataFile> = all_files.iter().filter(is_candidate).cloned().collect();
        let work = move |folder: &Folder, budget| {
            let mut step = RemovalStep { removal, note, ..RemovalStep::default() };
            step.remove_from_files(folder, candidates, budget)?;
            let neighbours = neighbour_ids(&step.ids, &stored_ids);
            step.stale_minutes = add_minutes_of(folder, all_files, neighbours, step.stale_minutes)?;
            Ok(step)
        };
        Ok(PlannedStep::new(days.into_iter().map(|day| (TRADES, day)).collect(), work))
    }
}

#[async_trait]
impl StepResult for RemovalStep {
    async fn commit(
        self: Box<Self>,
        writer: &mut TableWriter,
        token: Token,
    ) -> Result<JobOutput, WriterError> {
        let Self { mut removal, note, removed_rows_by_source: rows, has_more, .. } = *self;
        if note.is_none() && !rows.is_empty() {
            tracing::warn!(scope = %writer.cold.id, ?rows, "live trades replace imported rows with the same ids");
        }
        let released = if has_more { self.ids } else { removal.ids.clone() };
        let (ids, stale) = (to_id_spans(released.clone()), to_id_spans(self.stale_minutes));
        let note = match note {
            Some(note) => {
                VersionNote::Revert { import: ImportNote { rows, ..note }, released: ids, stale }
            }
            None => VersionNote::Correction { released: ids, stale },
        };
        let built =
            writer.build_replacement(TRADES, token, note, self.replaced, self.files).await?;
        if let Some(writing) = &mut writer.writing {
            writing.last_imported.clear();
            writing.release_ids(&released);
            // Exclude the ids of the rows just removed from later steps, because live trades may have been stored under
            // those ids by then.
            removal.ids.iter_mut().for_each(|(source, ids)| {
                *ids = released.get(source).map_or(ids.clone(), |it| ids.without(it))
            });
            writing.removal = has_more.then_some(removal);
        }
        Ok((vec![built], ImportJobResult { rows: Vec::new(), has_more }))
    }
}

impl RemovalStep {
    /// Rewrites `files` without the rows to remove, until the step's time budget is spent.
    fn remove_from_files(
        &mut self,
        folder: &Folder,
        files: Vec<DataFile>,
        budget: Duration,
    ) -> Result<(), WriterError> {
        let begun = Instant::now();
        for (index, file) in files.into_iter().enumerate() {
            self.has_more = index > 0 && begun.elapsed() > budget;
            if self.has_more {
                break;
            }
            self.removal.checked_files.insert(file.hash);
            self.remove_from_file(folder, file)?;
        }
        Ok(())
    }

    /// Rewrites a file without the rows to remove, if it has any.
    fn remove_from_file(&mut self, folder: &Folder, file: DataFile) -> Result<(), WriterError> {
        let (input, mut count) = (folder.open_file(TRADES, &file)?, 0);
        let ids = &self.removal.ids;
        let (mut scanner, selection) =
            (Scanner::open(input.clone())?, Selection::of_sources(ids.keys()));
        while let Some(runs) = scanner.trades(&selection)? {
            for run in runs {
                let source = run.source();
                let Some(ids) = ids.get(&source) else { continue };
                let found = run.trades.iter().filter(|it| ids.contains(it.id));
                let (found, times_us): (Vec<_>, Vec<_>) = found.map(|it| (it.id, it.at_us)).unzip();
                if found.is_empty() {
                    continue;
                }
                if self.note.is_none() && run.venue == VenueId::BinanceCom.as_str() {
                    return Err(WriterError::ImportedFills(source));
                }
                count += found.len() as u64;
                *self.removed_rows_by_source.entry(source.clone()).or_default() +=
                    found.len() as u64;
                let stale = stale_minutes(times_us.into_iter());
                self.stale_minutes.entry(source.clone()).or_default().insert_all(&stale);
                // Record only real trade ids here. The time-based ids of rows without a trade id are removed as whole
                // ranges in the last step.
                let released = self.ids.entry(source).or_default();
                let spans = id_spans(&found).map(IdRange::from);
                spans
                    .filter(|it| !is_synthetic_id(it.first))
                    .for_each(|it| released.insert_range(it));
            }
        }
        if count > 0 && count < file.rows {
            let remove = |run: &mut TradeRun| {
                if let Some(ids) = ids.get(&run.source())
                    && run.trades.ids().iter().any(|id| ids.contains(*id))
                {
                    run.trades.edit(|rows| rows.retain(|it| !ids.contains(it.id)));
                }
            };
            let (bytes, rows) = trades::filter(input, remove)?;
            let remainder = write_remainder(folder, &file, &bytes, rows)?;
            self.removal.checked_files.insert(remainder.hash);
            self.files.push(remainder);
        }
        self.replaced.extend((count > 0).then_some(file));
        Ok(())
    }
}
