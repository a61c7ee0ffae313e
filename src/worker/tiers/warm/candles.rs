//! Shared, asynchronous access to one warm scope's candle store.

use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source};
use crate::scope::conflict::Conflict;
use crate::storage::fenced_log::sqlite::SharedStore;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::coverage::StoredIds;
use crate::tiers::ledger::Ledger;
use crate::tiers::warm::cache::{self, CandleCache};
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::damage::DamagedCandles;
use crate::tiers::warm::extent::Extents;
use crate::tiers::warm::isolated_rows::IsolatedRows;
use crate::tiers::warm::store::{CandleDigest, CandleStore, CandleTable};
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_platform::spawn::Spawn;
use cryptorun_platform::{boxed, lock};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A handle to a scope's candle store. Clones share the store, and only the scope's sink writes records to it.
#[derive(Clone)]
pub struct CandleStoreHandle {
    shared: SharedStore<CandleTable>,
    isolated_rows: Arc<IsolatedRows>,
    /// The time range and id gaps of each source's candles, as most recently read from the store.
    extents: Arc<Mutex<Arc<Extents>>>,
}

/// One source's candles as of a position in the scope's chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandlesAtPosition {
    pub rows: Vec<Candle>,
    pub at: Position,
    /// The sources that do have candles. Filled only if the requested source has none.
    pub other_sources: Vec<Source>,
}

impl CandleStoreHandle {
    /// Opens the SQLite store in `file`, or an in-memory store if `file` is `None`.
    pub fn open(spawn: &Arc<dyn Spawn>, file: Option<&Path>) -> Result<Self, StoreError> {
        let shared = SharedStore::open(spawn, file)?;
        Ok(Self { shared, isolated_rows: Arc::default(), extents: Arc::default() })
    }

    /// Returns the store to which the sink applies records.
    pub fn store(&self) -> Arc<Mutex<dyn Store>> {
        self.shared.store()
    }

    /// Returns the candles that were written while the cluster was unreachable. Only this region's readers see them.
    pub fn isolated_rows(&self) -> &IsolatedRows {
        &self.isolated_rows
    }

    pub fn cache(&self) -> &CandleCache {
        &self.shared.observer().cache
    }

    pub fn damage(&self) -> &DamagedCandles {
        &self.shared.observer().damage
    }

    /// Returns the time range and id gaps of each source's candles at the store's current position. The result is
    /// cached until the next record is applied. Blocks.
    pub fn extents(&self, ledger: &Ledger) -> Result<Arc<Extents>, StoreError> {
        self.query_blocking(|store| self.extents_of(store, ledger))
    }

    /// Like [`Self::extents`], but runs on a blocking thread.
    pub async fn read_extents(&self, ledger: Arc<Ledger>) -> Result<Arc<Extents>, StoreError> {
        let candles = self.clone();
        self.query(move |store| candles.extents_of(store, &ledger)).await
    }

    fn extents_of(&self, store: &CandleStore, ledger: &Ledger) -> Result<Arc<Extents>, StoreError> {
        if let Some(known) = self.extents_at(store.position()) {
            return Ok(known);
        }
        let read = Arc::new(Extents::read(store, ledger)?);
        *lock(&self.extents) = Arc::clone(&read);
        Ok(read)
    }

    /// Returns the time range and id gaps of each source's candles, if they are cached for this position.
    pub fn extents_at(&self, position: Position) -> Option<Arc<Extents>> {
        Some(Arc::clone(&lock(&self.extents))).filter(|it| it.position == position)
    }

    /// Filters stored rows for a reader. Returns the rows to serve, and the open times of the rows that are withheld
    /// because they are damaged or were written with an untrusted clock. A row keeps its `complete` flag only if there
    /// is no id gap between it and its neighbours, because rows can be deleted from outside this program.
    pub fn filter_for_reader(
        &self,
        mut rows: Vec<Candle>,
        source: &Source,
        not_issued: &IdSet,
        times: Range<Micros>,
    ) -> (Vec<Candle>, Vec<Micros>) {
        let held: IdSet = rows.iter().flat_map(|row| Vec::from(row.ids())).collect();
        let missing = held.holes().without(not_issued);
        for row in &mut rows {
            let (first, last) =
                (row.first_trade_id.saturating_sub(1), row.last_trade_id.saturating_add(1));
            row.complete &= !missing.contains_any(IdRange { first, last });
        }
        let mut withheld = self.damage().open_times(source, &times);
        let quarantined = rows.extract_if(.., |row| row.clock == ClockState::Quarantined);
        withheld.extend(quarantined.map(|row| row.open_us));
        withheld.sort_unstable();
        (rows, withheld)
    }

    /// Returns a source's latest `limit` candles that open in `times`, from the cache if possible.
    #[boxed]
    pub async fn latest(
        &self,
        source: &Source,
        times: Range<Micros>,
        limit: usize,
    ) -> Result<CandlesAtPosition, StoreError> {
        if let Some((rows, at)) = self.cache().latest(source, &times, limit) {
            return Ok(CandlesAtPosition { rows, at, other_sources: Vec::new() });
        }
        let source = source.clone();
        self.query(move |store| {
            let at = store.position();
            if !store.observer().cache.has(&source) {
                let newest = store.candles_latest(
                    &source,
                    Micros::ZERO,
                    Micros::MAX,
                    cache::CANDLES_PER_SOURCE_MAX,
                )?;
                let is_intact = store
                    .observer()
                    .damage
                    .open_times(&source, &(Micros::ZERO..Micros::MAX))
                    .is_empty();
                if newest.is_empty() && is_intact {
                    let others = store.newest(1)?.into_iter().map(|candle| candle.source);
                    return Ok(CandlesAtPosition {
                        at,
                        other_sources: others.collect(),
                        ..CandlesAtPosition::default()
                    });
                }
                // Do not cache a source with a damaged row: the cache would treat the remaining rows as complete.
                if is_intact {
                    store.observer().cache.fill(&source, &newest, at);
                }
            }
            let rows = store.candles_latest(&source, times.start, times.end, limit)?;
            Ok(CandlesAtPosition { rows, at, other_sources: Vec::new() })
        })
        .await
    }

    /// Runs a query against the store on a blocking thread.
    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut CandleStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.shared.run_query(query).await
    }

    /// Runs a query against the store on the current thread, which must be allowed to block.
    pub fn query_blocking<T>(&self, query: impl FnOnce(&mut CandleStore) -> T) -> T {
        self.shared.run_query_blocking(query)
    }

    /// Computes the digest of all candles, without blocking writes to a store on disk.
    #[boxed]
    pub async fn digest(&self) -> Result<CandleDigest, StoreError> {
        match self.query(|store| Ok(store.file().map(Path::to_owned))).await? {
            Some(file) => {
                let read = self.shared.run_blocking(move || CandleDigest::read(&file)).await;
                read.unwrap_or(Err(StoreError::Stopped))
            }
            None => self.query(|store| store.digest()).await,
        }
    }
}

#[async_trait::async_trait]
impl StoredIds for CandleStoreHandle {
    async fn stored_ids(&self) -> Result<SourceIds, StoreError> {
        self.query(|store| store.ids()).await
    }

    /// Returns all trade ids of the closed candle that contains the conflicting trade. The candle's high and low can
    /// only be recomputed from all of its trades.
    async fn ids_needed_for_correction(
        &self,
        conflict: &Conflict,
    ) -> Result<Option<IdSet>, StoreError> {
        let conflict = conflict.clone();
        let found = self.query(move |store| store.candle_of_conflict(&conflict)).await?;
        Ok(found.filter(|candle| candle.state != CandleState::Open).map(|candle| candle.ids()))
    }
}
