//! Removes imported rows from the table: all rows of a reverted import, and rows that live trades with the same ids
//! replace.
//!
//! The work is done in bounded steps. Each step is one version, so another writer can continue it.

use super::import_jobs::{STEP_TIME, stale_minutes};
use super::repairs::write_remainder;
use super::{TableWriter, WriterError, contains, to_id_spans};
use crate::tiers::cold::TRADES;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{BatchImportError, ImportJobResult};
use crate::tiers::cold::versions::{IdsBySource, VersionEntry};
use cryptorun_archive::import::batch::is_synthetic_id;
use cryptorun_archive::scan::{Scanner, Selection};
use cryptorun_archive::trades::{self, TableTrade};
use cryptorun_archive::version::{DataFile, ImportNote, VersionNotes};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A removal in progress.
pub(super) struct Removal {
    /// The import being reverted, or `None` if the rows are removed because live trades have the same ids.
    pub import: Option<String>,
    pub ids: IdsBySource,
    /// Files already known to contain none of the rows to remove.
    pub checked_files: BTreeSet<Hash>,
}

#[derive(Default)]
struct RemovalStep {
    replaced: Vec<DataFile>,
    files: Vec<DataFile>,
    removed_rows_by_source: BTreeMap<String, u64>,
    ids: IdsBySource,
    stale_minutes: IdsBySource,
    checked_files: Vec<Hash>,
    has_more: bool,
}

impl TableWriter {
    pub(super) async fn revert_step(
        &mut self,
        note: ImportNote,
        token: Token,
    ) -> Result<(Vec<VersionEntry>, ImportJobResult), BatchImportError> {
        let id = note.id.clone();
        let read = self.versions().run_query(move |store| {
            Ok((store.import_record(&id)?, store.ownership()?.ids_owned_by(Some(&id))))
        });
        let (record, ids) = read.await.map_err(WriterError::from)?;
        let record = record.ok_or_else(|| BatchImportError::UnknownImport(note.id.clone()))?;
        if let Some(partitions) = record.candle_partitions {
            let built = self.revert_candles_step(note, partitions, token).await?;
            // The next step finds whether candles or trades are left.
            return Ok((vec![built], ImportJobResult { rows: Vec::new(), has_more: true }));
        }
        if record.status.reverted_by.is_some() && ids.is_empty() {
            return Ok(Default::default());
        }
        let import = Some(note.id.clone());
        let checked_files =
            self.take_removal(import.as_deref()).map(|it| it.checked_files).unwrap_or_default();
        Ok(self.remove(Removal { import, ids, checked_files }, Some(note), token).await?)
    }

    pub(super) async fn remove_replaced_imports_step(
        &mut self,
        token: Token,
    ) -> Result<(Vec<VersionEntry>, ImportJobResult), WriterError> {
        let removal = self.take_removal(None).unwrap_or_else(|| {
            let mut ids = IdsBySource::new();
            for (source, id) in
                self.writing.iter().flat_map(|it| it.trades_replacing_imports.keys())
            {
                ids.entry(source.clone()).or_default().insert(*id);
            }
            Removal { import: None, ids, checked_files: BTreeSet::new() }
        });
        self.remove(removal, None, token).await
    }

    pub(super) fn take_removal(&mut self, import: Option<&str>) -> Option<Removal> {
        self.writing.as_mut()?.removal.take().filter(|it| it.import.as_deref() == import)
    }

    async fn remove(
        &mut self,
        mut removal: Removal,
        note: Option<ImportNote>,
        token: Token,
    ) -> Result<(Vec<VersionEntry>, ImportJobResult), WriterError> {
        let ids = removal.ids.clone();
        let candidates = self.versions().run_query(move |store| {
            let (mut days, mut files) = (BTreeSet::new(), Vec::new());
            for import in BTreeSet::from_iter(store.ownership()?.owners(&ids)) {
                let versions = store.versions_of_import(&import)?.into_iter();
                days.extend(versions.flat_map(|it| it.version.files).map(|file| file.date));
            }
            for day in days {
                files.extend(store.live_files_of(TRADES, &day)?.into_iter().map(|kept| kept.file));
            }
            Ok(files)
        });
        let mut candidates = candidates.await?;
        let selection = Selection::of_sources(removal.ids.keys());
        candidates.retain(|file| {
            selection.may_be_in_file(file) && !removal.checked_files.contains(&file.hash)
        });
        let ids = removal.ids.clone();
        let run =
            self.run_blocking(move |folder| RemovalStep::from_files(folder, candidates, &ids));
        let RemovalStep {
            replaced,
            files,
            removed_rows_by_source: rows,
            ids,
            mut stale_minutes,
            checked_files,
            has_more,
        } = run.await??;
        removal
            .checked_files
            .extend(checked_files.into_iter().chain(files.iter().map(|file| file.hash)));
        if note.is_none() && !rows.is_empty() {
            tracing::warn!(scope = %self.copier.scope, ?rows, "live trades replace imported rows with the same ids");
        }
        self.writing.iter_mut().for_each(|writing| writing.last_imported.clear());
        self.add_neighbours(&ids, &mut stale_minutes).await?;
        let released = if has_more { ids } else { removal.ids.clone() };
        let notes = VersionNotes {
            released: to_id_spans(released.clone()),
            corrects: true,
            import: note.map(|note| ImportNote { rows, ..note }),
            stale: to_id_spans(stale_minutes),
            ..VersionNotes::default()
        };
        let built = self.build_replacement(TRADES, token, notes, replaced, files).await?;
        if let Some(writing) = &mut self.writing {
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
    /// Rewrites `files` without the rows in `ids`, until the step's time budget is spent.
    fn from_files(
        folder: &Folder,
        files: Vec<DataFile>,
        ids: &IdsBySource,
    ) -> Result<Self, WriterError> {
        let (mut removed, begun) = (Self::default(), Instant::now());
        for file in files {
            if !removed.checked_files.is_empty() && begun.elapsed() > STEP_TIME {
                return Ok(Self { has_more: true, ..removed });
            }
            removed.checked_files.push(file.hash);
            removed.remove_from_file(folder, file, ids)?;
        }
        Ok(removed)
    }

    /// Rewrites a file without the rows that have these ids, if it has any.
    fn remove_from_file(
        &mut self,
        folder: &Folder,
        file: DataFile,
        ids: &IdsBySource,
    ) -> Result<(), WriterError> {
        let (input, mut count) = (folder.open_file(TRADES, &file)?, 0);
        let (mut scanner, selection) =
            (Scanner::open(input.clone())?, Selection::of_sources(ids.keys()));
        while let Some(trades) = scanner.trades(&selection)? {
            for run in trades.chunk_by(TableTrade::has_same_source) {
                let source = run[0].source();
                let found: Vec<_> = run.iter().filter(|it| contains(ids, &source, it.id)).collect();
                if found.is_empty() {
                    continue;
                }
                count += found.len() as u64;
                *self.removed_rows_by_source.entry(source.clone()).or_default() +=
                    found.len() as u64;
                let stale = stale_minutes(found.iter().map(|it| it.at_us));
                self.stale_minutes.entry(source.clone()).or_default().insert_all(&stale);
                // Record only real trade ids here. The time-based ids of rows without a trade id are removed as whole
                // ranges in the last step.
                let released = self.ids.entry(source).or_default();
                for trade in found.iter().filter(|it| !is_synthetic_id(it.id)) {
                    released.insert(trade.id);
                }
            }
        }
        if count > 0 && count < file.rows {
            let is_removed = |it: &TableTrade| {
                selection.has_source(&it.venue, &it.symbol) && contains(ids, &it.source(), it.id)
            };
            let (bytes, rows) = trades::filter(input, |it| !is_removed(it))?;
            self.files.push(write_remainder(folder, &file, &bytes, rows)?);
        }
        self.replaced.extend((count > 0).then_some(file));
        Ok(())
    }
}
