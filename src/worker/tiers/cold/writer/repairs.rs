//! Builds versions that change existing rows, by removing lost files or replacing corrected trades.

use super::{TableWriter, WriterError, to_id_spans, to_table_trade, write_trades};
use crate::ingest::model::IdRange;
use crate::scope::conflict::Conflict;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::cast_sets;
use crate::tiers::cold::versions::{IdsBySource, TableFile, VersionEntry};
use crate::tiers::cold::{EXTERNAL, TABLES, TRADES, partition_date};
use cryptorun_archive::delta::note::VersionNote;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_archive::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_archive::tables::trades::{self, TableTrade, TradeRun, TradeValues};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::BTreeSet;

impl TableWriter {
    /// Returns the version that removes the files marked as lost. The version also removes their trade ids from the
    /// table's set of stored ids.
    pub(super) async fn build_lost_files_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        for table in TABLES {
            let lost = self.cold.pending_lost_files(table).await?;
            if lost.is_empty() {
                continue;
            }
            let released = if table == TRADES {
                self.ids_only_in_lost_files(&lost).await?
            } else if table == EXTERNAL {
                cast_sets(self.spans_of_lost_files(&lost).await?)
            } else {
                IdsBySource::new()
            };
            self.writing.iter_mut().for_each(|writing| writing.release_ids(&released));
            let note = VersionNote::Loss { released: to_id_spans(released) };
            return self.build_replacement(table, token, note, lost, Vec::new()).await.map(Some);
        }
        Ok(None)
    }

    /// Returns the ids that were added for the days of the `lost` files and that no remaining file contains.
    pub(super) async fn ids_only_in_lost_files(
        &self,
        lost: &[DataFile],
    ) -> Result<IdsBySource, WriterError> {
        let lost: BTreeSet<DataFile> = lost.iter().cloned().collect();
        let read = self.versions().run_query(move |store| {
            let (mut writers, mut remaining) = (Vec::new(), Vec::new());
            for date in lost.iter().map(|file| &file.date).collect::<BTreeSet<_>>() {
                writers.extend(store.versions_adding_to_day(date)?);
            }
            let files = writers.iter().flat_map(|entry| &entry.version.files);
            for date in files.map(|file| &file.date).collect::<BTreeSet<_>>() {
                remaining
                    .extend(store.live_files_of(TRADES, date)?.into_iter().map(|kept| kept.file));
            }
            remaining.retain(|file| !lost.contains(file));
            Ok((writers, remaining))
        });
        let (writers, remaining) = read.await?;
        let subtract = move |folder: &Folder| {
            let mut ids = ids_of_versions(writers.iter());
            for file in remaining {
                // If this file is unreadable too, assume that it has every id of the versions that overlap it in time.
                let overlaps =
                    |it: &DataFile| it.first_us <= file.last_us && file.first_us <= it.last_us;
                let held = ids_in_file(folder, &file).unwrap_or_else(|_| {
                    ids_of_versions(
                        writers.iter().filter(|it| it.version.files.iter().any(overlaps)),
                    )
                });
                for (source, held) in held {
                    ids.entry(source).and_modify(|ids| *ids = ids.without(&held));
                }
            }
            ids.retain(|_, ids| !ids.is_empty());
            ids
        };
        self.run_blocking(subtract).await
    }

    /// Returns the version that corrects the next stored trade that differs from the winner of a resolved conflict.
    pub(super) async fn build_correction_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        while let Some(Conflict { kept, other, .. }) = self.corrections.last().cloned() {
            let times = [kept.at_us, other.at_us];
            let days = BTreeSet::from(times.map(|at_us| partition_date(at_us.wall())));
            let files = self.versions().run_query(move |store| {
                let mut files = Vec::new();
                for date in days {
                    files.extend(store.live_files_of(TRADES, &date)?);
                }
                Ok(files)
            });
            let may_have_trade = |it: &TableFile| {
                times.iter().any(|at_us| (it.file.first_us..=it.file.last_us).contains(at_us))
            };
            let files: Vec<DataFile> =
                files.await?.into_iter().filter(may_have_trade).map(|kept| kept.file).collect();
            let corrected = to_table_trade(&kept);
            let correct_file = move |folder: &Folder| {
                files.into_iter().find_map(|it| correct_file(folder, it, &corrected).transpose())
            };
            let corrected = self.run_blocking(correct_file).await?.transpose();
            match self.cold.tasks.record(BackgroundTask::Writer(WriterTask::Correction), corrected)
            {
                Some(None) => drop(self.corrections.pop()),
                Some(Some((wrong, files))) => {
                    tracing::info!(source = %kept.source, id = kept.id.0, "trade corrected in its table");
                    let note = VersionNote::correction_if(true);
                    // The correction stays queued until a later pass finds the stored row correct.
                    let version = self.build_replacement(TRADES, token, note, vec![wrong], files);
                    return version.await.map(Some);
                }
                None => break,
            }
        }
        Ok(None)
    }
}

/// If `file` has a different trade with the id of `corrected`, writes replacement files. Returns the old and new files.
fn correct_file(
    folder: &Folder,
    file: DataFile,
    corrected: &TableTrade,
) -> Result<Option<(DataFile, Vec<DataFile>)>, WriterError> {
    let right = TradeValues::from(corrected);
    let remove_wrong = |run: &mut TradeRun| {
        if (&run.venue, &run.symbol) == (&corrected.venue, &corrected.symbol) {
            run.trades.edit(|rows| rows.retain(|it| it.id != right.id || *it == right));
        }
    };
    let (bytes, rows) = trades::filter(folder.open_file(TRADES, &file)?, remove_wrong)?;
    if rows == file.rows {
        return Ok(None);
    }
    let mut files = write_trades(folder, vec![corrected.clone()])?;
    if rows > 0 {
        files.push(write_remainder(folder, &file, &bytes, rows)?);
    }
    Ok(Some((file, files)))
}

/// Writes `bytes` as a new data file. They encode the `rows` trades that are left of the file `original` after other
/// trades were removed.
pub(super) fn write_remainder(
    folder: &Folder,
    original: &DataFile,
    bytes: &[u8],
    rows: u64,
) -> std::io::Result<DataFile> {
    let (hash, len) = (Hash::of(bytes), bytes.len() as u64);
    let rest = DataFile { hash, bytes: len, rows, ..original.clone() };
    folder.put(TRADES, &rest, bytes).map(|()| rest)
}

fn ids_of_versions<'a>(entries: impl Iterator<Item = &'a VersionEntry>) -> IdsBySource {
    let mut all = IdsBySource::new();
    for (source, ids) in entries.flat_map(VersionEntry::ids) {
        all.entry(source.clone()).or_default().insert_all(&ids);
    }
    all
}

/// Returns the trade ids in a file. Imported rows without ids cover the whole time range from the first to the last.
fn ids_in_file(folder: &Folder, file: &DataFile) -> Result<IdsBySource, FileError> {
    let mut all = IdsBySource::new();
    trades::read_runs(folder.read_whole(TRADES, file)?, file.hash, |run| {
        let ids = all.entry(run.source()).or_default();
        for &id in run.trades.ids() {
            let near = ids.last().filter(|last| is_synthetic_id(*last) && is_synthetic_id(id));
            let near = near.unwrap_or(id);
            ids.insert_range(IdRange { first: near.min(id), last: near.max(id) });
        }
    })?;
    Ok(all)
}
