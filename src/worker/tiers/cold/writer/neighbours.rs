//! Finds the stored trades adjacent to those that an import adds or a revert removes.
//!
//! A candle's completeness depends on the trades just before and after it, which can be arbitrarily far away in time.

use super::{TableWriter, WriterError, contains};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::TRADES;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::{IdsBySource, VersionStore};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;

impl TableWriter {
    /// Finds the stored trades whose ids are next to the `added` ids, and adds their minutes to `stale`, the set of
    /// minutes whose candles must be rebuilt.
    pub(super) async fn add_neighbours(
        &self,
        added: &IdsBySource,
        mut stale: MinutesBySource,
    ) -> Result<MinutesBySource, WriterError> {
        let stored = self.versions().run_query(|store| store.trade_ids()).await?;
        let mut wanted = neighbour_ids(added, &stored);
        for (source, ids) in &mut wanted {
            let known = self.writing.as_ref().and_then(|it| it.last_imported.get(source));
            if let Some((_, at_us)) = known.filter(|(id, _)| ids.remove(*id)) {
                stale.entry(source.clone()).or_default().insert(at_us.minute());
            }
        }
        if wanted.values().all(IdSet::is_empty) {
            return Ok(stale);
        }
        let files = self.versions().run_query(|store| all_trade_files(store)).await?;
        self.run_blocking(move |folder| add_minutes_of(folder, files, wanted, stale)).await?
    }
}

pub(super) fn all_trade_files(store: &VersionStore) -> Result<Vec<DataFile>, StoreError> {
    store.files_during(TRADES, WallTime(u64::MAX), &(Micros::ZERO..Micros::MAX))
}

/// Returns the `stored` ids that are next to the `changed` ones.
pub(super) fn neighbour_ids(changed: &IdsBySource, stored: &IdsBySource) -> IdsBySource {
    let mut all = IdsBySource::new();
    for (source, changed) in changed {
        let numbered = changed.ranges().filter(|ids| !is_synthetic_id(ids.last));
        let beside = numbered.flat_map(|ids| [ids.first.wrapping_sub(1), ids.last + 1]);
        for id in beside.filter(|id| !is_synthetic_id(*id) && contains(stored, source, *id)) {
            all.entry(source.clone()).or_default().insert(id);
        }
    }
    all
}

/// Adds the minutes of the `wanted` trades to `stale`. Reads the `files` nearest to `stale` first, until all are found.
pub(super) fn add_minutes_of(
    folder: &Folder,
    mut files: Vec<DataFile>,
    mut wanted: IdsBySource,
    mut stale: MinutesBySource,
) -> Result<MinutesBySource, WriterError> {
    wanted.retain(|_, ids| !ids.is_empty());
    let minutes = || wanted.keys().filter_map(|source| stale.get(source));
    let Some(first) = minutes().filter_map(MinuteSet::first).min() else { return Ok(stale) };
    let last = minutes().filter_map(MinuteSet::last).max().unwrap_or(first);
    files.sort_by_key(|file| {
        let before = first.since(file.last_us.minute());
        before.max(file.first_us.minute().since(last))
    });
    for file in files {
        wanted.retain(|_, ids| !ids.is_empty());
        let selection = Selection::of_sources(wanted.keys());
        if wanted.is_empty() {
            break;
        } else if !selection.may_be_in_file(&file) {
            continue;
        }
        let mut scanner = Scanner::open(folder.open_file(TRADES, &file)?)?;
        while let Some(runs) = scanner.trades(&selection)? {
            for run in runs {
                let Some(ids) = wanted.get_mut(&run.source()) else { continue };
                for trade in run.trades.iter().filter(|trade| ids.remove(trade.id)) {
                    stale.entry(run.source()).or_default().insert(trade.at_us.minute());
                }
            }
        }
    }
    Ok(stale)
}
