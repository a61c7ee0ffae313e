//! Queries for the ids that a table holds. Trade ids are cached in memory, because coverage checks read them often.

use super::{RELEASED_PREFIX, SharedVersionStore, VersionEntry, VersionStore, decode_ids};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::SourceIds;
use crate::ingest::model::{IdRange, Source, Symbol};
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::TRADES;
use crate::tiers::coverage::StoredIds;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::IdSpan;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Cached ids and row count of the `trades` table. Each is `None` until loaded under the store's lock.
#[derive(Clone, Default)]
pub struct TradeTotals(Arc<Mutex<Totals>>);

#[derive(Default)]
struct Totals {
    ids: Option<BTreeMap<String, IdSet>>,
    /// The total number of trades that versions have added.
    added: Option<u64>,
}

impl TradeTotals {
    /// Returns the total number of trades that versions have added, if it is cached.
    pub fn added(&self) -> Option<u64> {
        self.totals().added
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RowObserver<VersionEntry> for TradeTotals {
    fn on_applied(&self, rows: &[VersionEntry], _: Position, _: Token) {
        let Totals { ids, added } = &mut *self.totals();
        for entry in rows.iter().filter(|entry| entry.table == TRADES) {
            *added = added.map(|added| added + entry.new_trades());
            let Some(ids) = ids else { continue };
            for (source, released) in &entry.version.notes.released {
                ranges(released)
                    .for_each(|range| ids.entry(source.clone()).or_default().remove_range(range));
            }
            for (source, new) in &entry.version.ids {
                ids.entry(source.clone()).or_default().insert_all(&ranges(new).collect());
            }
        }
    }

    fn on_replaced(&self) {
        *self.totals() = Totals::default();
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
    /// Returns the ids that a table holds, by source.
    pub fn ids(&self, table: &str) -> Result<BTreeMap<String, IdSet>, StoreError> {
        if let Some(ids) = self.observer().totals().ids.as_ref().filter(|_| table == TRADES) {
            return Ok(ids.clone());
        }
        let read = || -> rusqlite::Result<_> {
            // Verify the checksum first, because the writer drops every trade whose id is listed here.
            super::recovery::IDS.verify(self.connection(), Some(table))?;
            let all = "SELECT source, ids FROM ids WHERE name = ?1 ORDER BY seq, name, source";
            let mut query = self.connection().prepare_cached(all)?;
            let mut rows = query.query([table])?;
            let mut all: BTreeMap<String, IdSet> = BTreeMap::new();
            while let Some(row) = rows.next()? {
                let (source, ranges) =
                    (row.get_ref(0)?.as_str()?, decode_ids(row.get_ref(1)?.as_blob()?));
                let ids =
                    all.entry(source.trim_start_matches(RELEASED_PREFIX).to_owned()).or_default();
                match source.starts_with(RELEASED_PREFIX) {
                    true => ranges.for_each(|range| ids.remove_range(range)),
                    false => ranges.for_each(|range| ids.insert_range(range)),
                }
            }
            Ok(all)
        };
        let ids = read().map_err(|source| self.classify_error(source))?;
        if table == TRADES {
            self.observer().totals().ids = Some(ids.clone());
        }
        Ok(ids)
    }

    /// Returns the total number of trades that versions have added.
    pub fn trades_added(&self) -> Result<u64, StoreError> {
        let sum = "SELECT coalesce(sum(rows), 0) FROM file WHERE name = ?1 AND merged = 0";
        let added = self.connection().query_row(sum, [TRADES], |row| row.get::<_, i64>(0));
        let added = added.map_err(|source| self.classify_error(source))?.cast_unsigned();
        self.observer().totals().added = Some(added);
        Ok(added)
    }

    /// Returns the versions that added trades for a day.
    pub fn versions_adding_to_day(&self, date: &str) -> Result<Vec<VersionEntry>, StoreError> {
        let read = || -> rusqlite::Result<Vec<i64>> {
            let since =
                "SELECT DISTINCT since FROM file WHERE name = ?1 AND date = ?2 AND merged = 0";
            self.connection()
                .prepare_cached(since)?
                .query_map([TRADES, date], |row| row.get(0))?
                .collect()
        };
        let count = self.last(TRADES)?.map_or(0, |last| last.version.number + 1);
        let times = read().map_err(|source| self.classify_error(source))?.into_iter();
        let at = |since: i64| cryptorun_core::types::time::WallTime(since.cast_unsigned());
        times.filter_map(|since| self.last_at(TRADES, count, at(since)).transpose()).collect()
    }
}

#[async_trait::async_trait]
impl StoredIds for SharedVersionStore {
    async fn stored_ids(&self) -> Result<SourceIds, StoreError> {
        // Skip unknown venues, which can come from imports.
        let live = |(name, ids): (String, IdSet)| {
            let (venue, symbol) = name.split_once(':')?;
            Some((
                Source { venue: venue.parse().ok()?, symbol: Symbol::parse_exact(symbol).ok()? },
                ids,
            ))
        };
        Ok(self.run_query(|store| store.ids(TRADES)).await?.into_iter().filter_map(live).collect())
    }
}

pub(super) fn ranges(spans: &[IdSpan]) -> impl Iterator<Item = IdRange> + '_ {
    spans.iter().map(|span| IdRange { first: span.first, last: span.last })
}
