//! Merges the trades and external candles of forked table versions back into the tables.
//!
//! Imported trades remain part of their import, so that their candles are rebuilt and they can be reverted. Candles of
//! live trades come from the warm scope's own forks.

use super::import_jobs::stale_minutes;
use super::{TableWriter, WriterError, WriterState, contains, to_id_spans, write_trades};
use crate::ingest::ids::IdSet;
use crate::replication::forks;
use crate::scope::ScopeContext;
use crate::scope::tier::{ForkMergeResult, ForkMerger, TierError, UNCONFIRMED_FORK};
use crate::tiers::cold::errors::MissingFile;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{BatchImportError, CandleBatch};
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::cast_sets;
use crate::tiers::cold::versions::{IdsBySource, VersionEntry, decode_record_entries};
use crate::tiers::cold::{EXTERNAL, TRADES};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::delta::external_spans::SpanKey;
use cryptorun_archive::delta::note::{BreakNote, ImportNote, VersionNote};
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::imports::ImportPhase;
use cryptorun_archive::tables::external;
use cryptorun_archive::tables::trades::TableTrade;
use cryptorun_core::model::reconcile::Order;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::token::Token;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A table version that was rolled back into a fork.
#[derive(Clone)]
pub enum ForkedVersion {
    Trades(ForkedTrades),
    Candles(CandleBatch),
    /// An import's start or end.
    Note(ImportNote),
    PriceBreak(BreakNote),
}

#[derive(Clone)]
pub struct ForkedTrades {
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
        order: Order,
    ) -> BoxFuture<'static, Result<Vec<ForkedVersion>, TierError>> {
        let (sink, cold, copier) =
            (parts.sink.clone(), Arc::clone(&self.cold), Arc::clone(&self.copier));
        let known = self.writing.as_ref().map(|writing| writing.ids.clone()).unwrap_or_default();
        Box::pin(async move {
            let fetched = forks::gather(&sink, &cold.regions, &others).await;
            let records = fetched.into_reviewed_records(order.forks)?;
            let imports = cold.versions.run_query(|store| store.imports()).await;
            let imports = imports.map_err(WriterError::from)?.into_iter();
            let reverted = imports.filter(|it| it.reverted_by.is_some()).map(|it| it.id).collect();
            let mut found = Vec::new();
            for (region, mut entry, lacking) in count_lacking_rows(&known, reverted, &records) {
                // Missing live trades are fetched from the venue anyway, after which the fork adds nothing.
                let is_from_venue = match entry.version.note.import() {
                    Some(note) => note.kind.is_some_and(|it| it.is_run_by_holder()),
                    None if entry.table == EXTERNAL => false,
                    None => lacking.is_none_or(|rows| rows == 0),
                };
                if order.is_automatic && !is_from_venue {
                    return Err(TierError::Data(UNCONFIRMED_FORK.into()));
                }
                // `known` has no spans of external candles, so all of their files are read and compared.
                entry.version.files.retain(|_| lacking.is_some_and(|rows| rows > 0));
                let wanted = entry
                    .version
                    .files
                    .iter()
                    .map(|file| MissingFile::new(&entry.table, file.clone()));
                copier
                    .fetch_missing(wanted.collect(), Some(region))
                    .await
                    .map_err(WriterError::from)?;
                let ids: IdsBySource =
                    entry.ids().map(|(source, ids)| (source.clone(), ids)).collect();
                if let VersionNote::PriceBreak(note) = entry.version.note {
                    found.push(ForkedVersion::PriceBreak(note));
                    continue;
                }
                found.push(
                    match entry.version.note.import().filter(|_| lacking.is_some()).cloned() {
                        Some(note) if ids.is_empty() => ForkedVersion::Note(note),
                        Some(note) if entry.table == EXTERNAL => ForkedVersion::Candles(
                            read_candles(&cold, entry, cast_sets(ids), note).await?,
                        ),
                        import => {
                            let mut trades = Vec::new();
                            for file in &entry.version.files {
                                let read = cold.read_trades(TRADES, file).await;
                                trades.extend(read.map_err(|error| TierError::Data(error.into()))?);
                            }
                            ForkedVersion::Trades(ForkedTrades { trades, ids, import })
                        }
                    },
                );
            }
            Ok(found)
        })
    }

    async fn merge_fork(
        &mut self,
        forked: &Vec<ForkedVersion>,
    ) -> Result<ForkMergeResult, TierError> {
        let mut result = ForkMergeResult::default();
        for version in forked {
            let (gained, is_needed) = match version {
                ForkedVersion::Trades(_) => (0, false),
                ForkedVersion::Candles(batch) => {
                    let lacking =
                        self.compare_candles(batch.clone()).await.map_err(to_tier_error)?;
                    (lacking.rows.len() as u64, !lacking.spans.is_empty())
                }
                ForkedVersion::PriceBreak(BreakNote { decision, .. }) => {
                    let decided = self.versions().run_query(|store| store.break_decisions()).await;
                    let decided = decided.map_err(WriterError::from)?;
                    let mut known = decided.get(&decision.source()).into_iter().flatten();
                    (0, !known.any(|(it, _)| it.is_about(decision.time.micros())))
                }
                ForkedVersion::Note(note) => {
                    let record = self.import_record(&note.id).await?.unwrap_or_default();
                    let is_open = |phase: Option<_>| phase.is_none_or(|it| it == ImportPhase::Open);
                    let is_plan = note.fetch.is_some() && record.fetch.is_none();
                    (0, is_plan || is_open(record.phase) && !is_open(note.phase))
                }
            };
            let Some(writing) = &mut self.writing else { break };
            if is_needed {
                writing.merged_imports.get_or_insert_default().push_back(version.clone());
            }
            result.count_row(match version {
                ForkedVersion::Trades(it) if it.import.is_some() => {
                    writing.merge_import(it.clone())
                }
                ForkedVersion::Trades(it) => writing.merge_trades(&it.trades),
                _ => gained,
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

    fn merge_import(&mut self, mut version: ForkedTrades) -> u64 {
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
            self.merged_imports.get_or_insert_default().push_back(ForkedVersion::Trades(version));
        }
        gained
    }
}

impl TableWriter {
    /// Returns the version for the next import batch from a fork merge. Each batch gets its own record.
    pub(super) async fn build_merged_import_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, TierError> {
        while let Some(writing) = &mut self.writing {
            let built = match writing.merged_imports.as_mut().and_then(VecDeque::pop_front) {
                Some(ForkedVersion::Trades(it)) => {
                    Some(self.build_merged_trades_version(it, token).await?)
                }
                Some(ForkedVersion::Candles(it)) => {
                    self.import_candles(it, token).await.map_err(to_tier_error)?.0.pop()
                }
                Some(ForkedVersion::Note(it)) => {
                    Some(self.build_note_version(it.into(), token).await?)
                }
                Some(ForkedVersion::PriceBreak(it)) => {
                    Some(self.build_note_version(VersionNote::PriceBreak(it), token).await?)
                }
                None => {
                    writing.merged_imports = None;
                    break;
                }
            };
            if built.is_some() {
                return Ok(built);
            }
        }
        Ok(None)
    }

    async fn build_merged_trades_version(
        &self,
        ForkedTrades { trades, ids, import }: ForkedTrades,
        token: Token,
    ) -> Result<VersionEntry, WriterError> {
        let mut times: BTreeMap<String, Vec<Micros>> = BTreeMap::new();
        for run in trades.chunk_by(TableTrade::has_same_source) {
            times.entry(run[0].source()).or_default().extend(run.iter().map(|it| it.at_us));
        }
        let rows = times.iter().map(|(source, it)| (source.clone(), it.len() as u64)).collect();
        let stale = times.into_iter().map(|(source, it)| (source, stale_minutes(it.into_iter())));
        let stale = to_id_spans(stale.collect());
        let note = import.map_or(VersionNote::Plain, |it| VersionNote::Import {
            import: ImportNote { rows, ..it },
            stale,
        });
        let write = move |folder: &Folder| write_trades(folder, trades);
        self.cold.imports.work_available.notify_one(); // Trigger the rebuild of the batch's candles.
        self.build_version(TRADES, token, ids, note, Vec::new(), write).await
    }
}

/// Returns the result that merging these forked records would have, without merging them. `known` has the ids of `trades`
/// and of `external_candles`.
pub fn preview_fork_merge(known: &IdsBySource, records: &[(RegionName, Bytes)]) -> ForkMergeResult {
    let mut result = ForkMergeResult::default();
    for (.., lacking) in count_lacking_rows(known, BTreeSet::new(), records) {
        result.count_row(lacking.unwrap_or(0));
    }
    result
}

/// Returns each forked version of `trades`, and each of an import of external candles, with the number of its rows that
/// are not in `known`. The number is `None` for an import that is in `reverted` or that the fork itself reverts.
fn count_lacking_rows<'a>(
    known: &IdsBySource,
    mut reverted: BTreeSet<String>,
    records: &'a [(RegionName, Bytes)],
) -> Vec<(&'a RegionName, VersionEntry, Option<u64>)> {
    let is_merged = |it: &VersionEntry| {
        let note = &it.version.note;
        it.table == TRADES
            || it.table == EXTERNAL
                && (note.import().is_some() || matches!(note, VersionNote::PriceBreak(_)))
    };
    let mut versions = Vec::new();
    for (region, record) in records {
        let entries = decode_record_entries(record).map(|(_, entries)| entries).unwrap_or_default();
        versions.extend(entries.into_iter().filter(is_merged).map(|it| (region, it)));
    }
    let notes = versions.iter().filter_map(|(_, entry)| entry.version.note.import());
    reverted.extend(notes.filter(|note| note.reverts).map(|note| note.id.clone()));
    let none = IdSet::new();
    let counted = |(region, entry): (&'a RegionName, VersionEntry)| {
        let is_reverted = entry.version.note.import().is_some_and(|it| reverted.contains(&it.id));
        let ids = entry.ids().map(|(key, ids)| {
            let ids_per_row = SpanKey::parse(key).map_or(1, |it| it.interval.minutes());
            ids.without(known.get(key).unwrap_or(&none)).count() / ids_per_row
        });
        // Cap the count at the number of rows. Candles, and trades without ids, are identified by time, so their
        // ranges are larger than their number.
        let rows = entry.version.files.iter().map(|file| file.rows).sum();
        let lacking = ids.fold(0, u64::saturating_add).min(rows);
        (region, entry, (!is_reverted).then_some(lacking))
    };
    versions.into_iter().map(counted).collect()
}

/// Reads a forked version of `external_candles` back into a batch. `spans` are the version's ids.
async fn read_candles(
    cold: &ColdScope,
    entry: VersionEntry,
    spans: MinutesBySource,
    note: ImportNote,
) -> Result<CandleBatch, WriterError> {
    let folder = Arc::clone(&cold.folder);
    let read = move || {
        let mut rows = BTreeMap::<_, Vec<_>>::new();
        for file in &entry.version.files {
            external::read_row_groups(folder.open_file(EXTERNAL, file)?, |part| {
                for row in part {
                    rows.entry((row.candle.source(), row.interval)).or_default().push(row.candle);
                }
                Ok(())
            })?;
        }
        Ok::<_, WriterError>(rows)
    };
    let mut rows = cold.versions.run_blocking(read).await.ok_or(WriterError::Stopped)??;
    let origin = Default::default();
    let mut batch =
        CandleBatch { groups: Vec::new(), origin, note, is_dry_run: false, skips_conflicts: true };
    for (key, minutes) in spans {
        let Some(SpanKey { source, interval, origin }) = SpanKey::parse(&key) else { continue };
        let Some((venue, symbol)) = source.split_once(':') else { continue };
        let Ok(symbol) = Symbol::parse_exact(symbol) else { continue };

        let covers = minutes.ranges().map(|it| it.first.start()..it.last.end()).collect();
        let (venue, rows) =
            (venue.to_owned(), rows.remove(&(source.clone(), interval)).unwrap_or_default());
        batch.groups.push(CandleGroup { venue, symbol, interval, covers, rows });
        batch.origin = origin;
    }
    Ok(batch)
}

fn to_tier_error(error: BatchImportError) -> TierError {
    TierError::Data(Box::new(error))
}
