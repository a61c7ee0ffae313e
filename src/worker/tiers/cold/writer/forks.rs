//! Merges the trades of forked table versions back into the table.
//!
//! Imported trades remain part of their import, so that their candles are rebuilt and they can be reverted. Candles of
//! live trades come from the warm scope's own forks.

use super::import_jobs::stale_minutes;
use super::{TableWriter, WriterError, WriterState, contains, to_id_spans, write_trades};
use crate::ingest::ids::IdSet;
use crate::replication::forks;
use crate::scope::ScopeContext;
use crate::scope::tier::{ForkMergeResult, ForkMerger, TierError};
use crate::tiers::cold::TRADES;
use crate::tiers::cold::copier::MissingFile;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::{IdsBySource, VersionEntry, decode_record_entries};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::trades::TableTrade;
use cryptorun_archive::version::{ImportNote, VersionNotes};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A table version that was rolled back into a fork.
#[derive(Clone)]
pub struct ForkedVersion {
    /// The version's trades. Empty if the table already has all of them.
    trades: Vec<TableTrade>,
    ids: IdsBySource,
    import: Option<ImportNote>,
}

#[async_trait]
impl ForkMerger<Vec<ForkedVersion>> for TableWriter {
    fn gather(
        &self,
        parts: &ScopeContext,
        others: Vec<RegionName>,
        forks_digest: Hash,
    ) -> BoxFuture<'static, Result<Vec<ForkedVersion>, TierError>> {
        let (sink, copier) = (parts.sink.clone(), Arc::clone(&self.copier));
        let known = self.writing.as_ref().map(|writing| writing.ids.clone()).unwrap_or_default();
        Box::pin(async move {
            let fetched = forks::gather(&sink, &copier.regions, &others).await;
            let records = fetched.into_reviewed_records(forks_digest)?;
            let imports = copier.versions.run_query(|store| store.imports()).await;
            let imports = imports.map_err(WriterError::from)?.into_iter();
            let reverted = imports.filter(|it| it.reverted_by.is_some()).map(|it| it.id).collect();
            let mut found = Vec::new();
            for (region, entry, lacking) in count_lacking_trades(&known, reverted, &records) {
                let (files, mut trades) =
                    (entry.version.files.iter().filter(|_| lacking > 0), Vec::new());
                let wanted =
                    files.clone().map(|file| MissingFile::new(TRADES, file.clone())).collect();
                copier.fetch_missing(wanted, Some(region)).await.map_err(WriterError::from)?;
                for file in files {
                    let read = copier.read_trades(TRADES, file).await;
                    trades.extend(read.map_err(|error| TierError::Data(error.into()))?);
                }
                let ids = entry.ids().map(|(source, ids)| (source.clone(), ids)).collect();
                found.push(ForkedVersion { trades, ids, import: entry.version.notes.import });
            }
            Ok(found)
        })
    }

    async fn merge_fork(
        &mut self,
        forked: &Vec<ForkedVersion>,
    ) -> Result<ForkMergeResult, TierError> {
        let Some(writing) = &mut self.writing else { return Ok(ForkMergeResult::default()) };
        let mut result = ForkMergeResult::default();
        for version in forked {
            result.count_row(match version.import {
                Some(_) => writing.merge_import(version.clone()),
                None => writing.merge_trades(&version.trades),
            });
        }
        Ok(result)
    }
}

impl WriterState {
    /// Buffers the forked trades that the table lacks, and returns their number.
    fn merge_trades(&mut self, trades: &[TableTrade]) -> u64 {
        let gained = trades.iter().filter(|it| self.add(&it.source(), (*it).clone())).count();
        if gained > 0 {
            self.record_time_ranges(trades);
        }
        gained as u64
    }

    fn merge_import(&mut self, mut version: ForkedVersion) -> u64 {
        version.trades.retain(|trade| !contains(&self.ids, &trade.source(), trade.id));
        let gained = version.trades.len() as u64;
        if gained > 0 {
            for (source, ids) in &mut version.ids {
                let known = self.ids.entry(source.clone()).or_default();
                *ids = ids.without(known);
                known.insert_all(ids);
                self.imported_ids.entry(source.clone()).or_default().insert_all(ids);
            }
            self.removal = None;
            self.merged_imports.get_or_insert_default().push_back(version);
        }
        gained
    }
}

impl TableWriter {
    /// Returns the version for the next import batch from a fork merge. Each batch gets its own record.
    pub(super) async fn build_merged_import_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        let Some(writing) = &mut self.writing else { return Ok(None) };
        let next = writing.merged_imports.as_mut().and_then(|it| it.pop_front());
        let Some(ForkedVersion { trades, ids, import }) = next else {
            writing.merged_imports = None;
            return Ok(None);
        };
        let mut times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for run in trades.chunk_by(TableTrade::has_same_source) {
            times.entry(run[0].source()).or_default().extend(run.iter().map(|it| it.at_us));
        }
        let rows = times.iter().map(|(source, it)| (source.clone(), it.len() as u64)).collect();
        let stale = times.into_iter().map(|(source, it)| (source, stale_minutes(it.into_iter())));
        let (import, stale) =
            (import.map(|note| ImportNote { rows, ..note }), to_id_spans(stale.collect()));
        let notes = VersionNotes { import, stale, ..VersionNotes::default() };
        let write = move |folder: &Folder| write_trades(folder, trades);
        self.copier.imports.work_available.notify_one(); // Trigger the rebuild of the batch's candles.
        self.build_version(TRADES, token, ids, notes, Vec::new(), write).await.map(Some)
    }
}

/// Returns the result that merging these forked records would have, without merging them.
pub fn preview_fork_merge(known: &IdsBySource, records: &[(RegionName, Bytes)]) -> ForkMergeResult {
    let mut result = ForkMergeResult::default();
    for (.., lacking) in count_lacking_trades(known, BTreeSet::new(), records) {
        result.count_row(lacking);
    }
    result
}

/// Returns each forked version of `trades` with the number of its trades that are not in `known`. The number is zero
/// for an import that is in `reverted` or that the fork itself reverts.
fn count_lacking_trades<'a>(
    known: &IdsBySource,
    mut reverted: BTreeSet<String>,
    records: &'a [(RegionName, Bytes)],
) -> Vec<(&'a RegionName, VersionEntry, u64)> {
    let mut versions = Vec::new();
    for (region, record) in records {
        let entries = decode_record_entries(record).map(|(_, entries)| entries).unwrap_or_default();
        versions.extend(entries.into_iter().filter(|it| it.table == TRADES).map(|it| (region, it)));
    }
    let notes = versions.iter().filter_map(|(_, entry)| entry.version.notes.import.as_ref());
    reverted.extend(notes.filter(|note| note.reverts).map(|note| note.id.clone()));
    let (none, count) =
        (IdSet::new(), |ids: IdSet| ids.ranges().map(|it| it.count()).fold(0, u64::saturating_add));
    let counted = |(region, entry): (&'a RegionName, VersionEntry)| {
        let is_reverted =
            entry.version.notes.import.as_ref().is_some_and(|it| reverted.contains(&it.id));
        let ids =
            entry.ids().map(|(source, ids)| count(ids.without(known.get(source).unwrap_or(&none))));
        // Cap the count at the number of rows. Rows without trade ids are identified by time, so their id range is
        // larger than their number.
        let lacking = ids.fold(0, u64::saturating_add).min(entry.new_trades());
        (region, entry, if is_reverted { 0 } else { lacking })
    };
    versions.into_iter().map(counted).collect()
}
