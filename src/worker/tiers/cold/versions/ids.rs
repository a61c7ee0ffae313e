//! Queries for the ids that a table holds. Trade ids are cached in memory, because coverage checks read them often.

use super::import_ledger::ImportLedger;
use super::visible::VisibleSets;
use super::{
    REMOVED_IDS_PREFIX, SharedVersionStore, VersionEntry, VersionStore, decode_ids, read_u64_column,
};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::range_set::{RangeSet, Span, Unit};
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::{EXTERNAL, TRADES, parse_source};
use crate::tiers::coverage::StoredIds;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::IdSpan;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Cached ids and row count of the `trades` table, and the summary of imports. Each is loaded under the store's lock.
#[derive(Clone, Default)]
pub struct TradeTotals(Arc<Mutex<Totals>>);

#[derive(Default)]
struct Totals {
    ids: Option<BTreeMap<String, IdSet>>,
    /// The total number of trades that versions have added.
    trades_added: Option<u64>,
    imports: ImportLedger,
    visible: Option<VisibleSets>,
}

impl TradeTotals {
    /// Returns the total number of trades that versions have added, if it is cached.
    pub fn added(&self) -> Option<u64> {
        lock(&self.0).trades_added
    }

    pub(super) fn replace_ledger(&self, ledger: ImportLedger) -> ImportLedger {
        std::mem::replace(&mut lock(&self.0).imports, ledger)
    }

    pub(super) fn replace_visible_sets(&self, sets: Option<VisibleSets>) -> Option<VisibleSets> {
        std::mem::replace(&mut lock(&self.0).visible, sets)
    }
}

impl RowObserver<VersionEntry> for TradeTotals {
    fn on_applied(&self, rows: &[VersionEntry], _: Position, _: Token) {
        let Totals { ids, trades_added, imports, visible } = &mut *lock(&self.0);
        visible.take_if(|_| !rows.is_empty());
        imports.is_current &=
            rows.iter().all(|it| it.table != EXTERNAL && it.version.note.import().is_none());
        for entry in rows.iter().filter(|entry| entry.table == TRADES) {
            *trades_added = trades_added.map(|trades_added| trades_added + entry.new_trades());
            let Some(ids) = ids else { continue };
            for (source, released) in entry.version.note.released() {
                ranges(released)
                    .for_each(|range| ids.entry(source.clone()).or_default().remove_range(range));
            }
            for (source, new) in &entry.version.ids {
                ids.entry(source.clone()).or_default().insert_all(&ranges(new).collect());
            }
        }
    }

    fn on_replaced(&self) {
        *lock(&self.0) = Totals::default();
    }
}

impl VersionEntry {
    /// Returns how many trades this version adds.
    pub fn new_trades(&self) -> u64 {
        let adds = self.table == TRADES && !self.version.rewrites_files();
        self.version.files.iter().filter(|_| adds).map(|file| file.rows).sum()
    }

    /// Returns the ids that this version adds, by source.
    pub fn ids(&self) -> impl Iterator<Item = (&String, IdSet)> {
        self.version.ids.iter().map(|(source, ids)| (source, ranges(ids).collect()))
    }
}

impl VersionStore {
    /// Returns the ids of the stored trades, by source.
    pub fn trade_ids(&self) -> Result<BTreeMap<String, IdSet>, StoreError> {
        if let Some(ids) = &lock(&self.observer().0).ids {
            return Ok(ids.clone());
        }
        let ids = self.sets(TRADES)?;
        lock(&self.observer().0).ids = Some(ids.clone());
        Ok(ids)
    }

    /// Returns the sets with this name, by source. The name determines their unit.
    pub fn sets<T: Unit>(&self, name: &str) -> Result<BTreeMap<String, RangeSet<T>>, StoreError> {
        self.run_sql(|db| {
            // Verify the checksum first, because the writer drops every trade whose id is listed here.
            super::recovery::IDS_TABLE.verify(db, Some(name))?;
            let all = "SELECT source, ids FROM ids WHERE name = ?1 ORDER BY seq, name, source";
            let mut query = db.prepare_cached(all)?;
            let mut rows = query.query([name])?;
            let mut all = BTreeMap::<String, RangeSet<T>>::new();
            while let Some(row) = rows.next()? {
                let (source, ranges) =
                    (row.get_ref(0)?.as_str()?, decode_ids(row.get_ref(1)?.as_blob()?));
                let ids = all
                    .entry(source.trim_start_matches(REMOVED_IDS_PREFIX).to_owned())
                    .or_default();
                match source.starts_with(REMOVED_IDS_PREFIX) {
                    true => ranges.for_each(|range| ids.remove_range(range)),
                    false => ranges.for_each(|range| ids.insert_range(range)),
                }
            }
            Ok(all)
        })
    }

    /// Returns the total number of trades that versions have added.
    pub fn trades_added(&self) -> Result<u64, StoreError> {
        let sum = "SELECT coalesce(sum(rows), 0) FROM file WHERE name = ?1 AND merged = 0";
        let added = self.select_first(sum, [TRADES], |row| read_u64_column(row, 0))?.unwrap_or(0);
        lock(&self.observer().0).trades_added = Some(added);
        Ok(added)
    }

    /// Returns the versions that added trades for a day.
    pub fn versions_adding_to_day(&self, date: &str) -> Result<Vec<VersionEntry>, StoreError> {
        let since = "SELECT DISTINCT since FROM file WHERE name = ?1 AND date = ?2 AND merged = 0";
        let count = self.version_count(TRADES)?;
        let times =
            self.select_all(since, [TRADES, date], |row| read_u64_column(row, 0).map(WallTime))?;
        times.into_iter().filter_map(|at| self.last_at(TRADES, count, at).transpose()).collect()
    }
}

#[async_trait::async_trait]
impl StoredIds for SharedVersionStore {
    async fn stored_ids(&self) -> Result<SourceIds, StoreError> {
        // Skip unknown venues, which can come from imports.
        let live = |(name, ids): (String, IdSet)| Some((parse_source(&name)?, ids));
        Ok(self.run_query(|store| store.trade_ids()).await?.into_iter().filter_map(live).collect())
    }
}

pub fn ranges<T: Unit>(spans: &[IdSpan]) -> impl Iterator<Item = Span<T>> + '_ {
    spans.iter().copied().map(Span::from)
}
