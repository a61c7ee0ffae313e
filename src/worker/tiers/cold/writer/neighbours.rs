//! Finds the stored trades adjacent to those that an import adds or a revert removes.
//!
//! A candle's completeness depends on the trades just before and after it, which can be arbitrarily far away in time.

use super::{TableWriter, WriterError, contains};
use crate::ingest::ids::IdSet;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::{IdsBySource, VersionStore};
use crate::tiers::cold::{TRADES, minute_of};
use cryptorun_archive::import::batch::is_synthetic_id;
use cryptorun_archive::scan::{Scanner, Selection};
use cryptorun_archive::trades::TableTrade;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::time::WallTime;

impl TableWriter {
    /// Finds the stored trades whose ids are next to the `changed` ids, and adds their minutes to `stale`, the set of
    /// minutes whose candles must be rebuilt.
    pub(super) async fn add_neighbours(
        &self,
        changed: &IdsBySource,
        stale: &mut IdsBySource,
    ) -> Result<(), WriterError> {
        let (stored, mut wanted) =
            (self.versions().run_query(|store| store.ids(TRADES)).await?, IdsBySource::new());
        for (source, changed) in changed {
            let numbered = changed.ranges().filter(|ids| !is_synthetic_id(ids.last));
            let beside = numbered.flat_map(|ids| [ids.first.wrapping_sub(1), ids.last + 1]);
            let beside =
                beside.filter(|id| !is_synthetic_id(*id) && contains(&stored, source, *id));
            let known = self.writing.as_ref().and_then(|it| it.last_imported.get(source));
            for id in beside {
                match known.filter(|(known, _)| *known == id) {
                    Some((_, at_us)) => {
                        stale.entry(source.clone()).or_default().insert(minute_of(*at_us))
                    }
                    None => wanted.entry(source.clone()).or_default().insert(id),
                };
            }
        }
        let minutes = || wanted.keys().filter_map(|source| stale.get(source));
        let Some(first) = minutes().filter_map(IdSet::first).min() else { return Ok(()) };
        let last = minutes().filter_map(IdSet::last).max().unwrap_or(first);
        let all = |store: &mut VersionStore| {
            store.files_during(TRADES, WallTime(u64::MAX), &(0..u64::MAX))
        };
        let mut files = self.versions().run_query(all).await?;
        files.sort_by_key(|file| {
            let before = first.saturating_sub(minute_of(file.last_us));
            before.max(minute_of(file.first_us).saturating_sub(last))
        });
        let found = self.run_blocking(move |folder| find_trade_minutes(folder, &files, wanted));
        for (source, minutes) in found.await?? {
            stale.entry(source).or_default().insert_all(&minutes);
        }
        Ok(())
    }
}

/// Returns the minutes of the `wanted` trades. Reads `files` in order until all are found.
fn find_trade_minutes(
    folder: &Folder,
    files: &[DataFile],
    mut wanted: IdsBySource,
) -> Result<IdsBySource, WriterError> {
    let mut minutes = IdsBySource::new();
    for file in files {
        wanted.retain(|_, ids| !ids.is_empty());
        let selection = Selection::of_sources(wanted.keys());
        if wanted.is_empty() {
            break;
        } else if !selection.may_be_in_file(file) {
            continue;
        }
        let mut scanner = Scanner::open(folder.open_file(TRADES, file)?)?;
        while let Some(trades) = scanner.trades(&selection)? {
            for run in trades.chunk_by(TableTrade::has_same_source) {
                let Some(ids) = wanted.get_mut(&run[0].source()) else { continue };
                for trade in run.iter().filter(|trade| ids.remove(trade.id)) {
                    minutes.entry(trade.source()).or_default().insert(minute_of(trade.at_us));
                }
            }
        }
    }
    Ok(minutes)
}
