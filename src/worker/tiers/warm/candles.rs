//! The candles of one scope, for everybody on the runtime who reads them or computes further ones.

use crate::ingest::ids::IdSet;
use crate::ingest::ids::SourceIds;
use crate::ingest::model::{IdRange, Source};
use crate::lock;
use crate::scope::conflict::Conflict;
use crate::storage::fenced_log::sqlite::SharedStore;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::coverage::{Ledger, StoredIds};
use crate::tiers::warm::cache::{self, Cache};
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::damage::Damage;
use crate::tiers::warm::extent::Extents;
use crate::tiers::warm::isolated_writer::IsolatedRows;
use crate::tiers::warm::store::{CandleStore, CandleTable, Digest};
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::position::Position;
use cryptorun_platform::boxed;
use cryptorun_platform::spawn::Spawn;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A handle; clones share the candles. Their sink alone writes them.
#[derive(Clone)]
pub struct Candles {
    shared: SharedStore<CandleTable>,
    isolated: Arc<IsolatedRows>,
    /// Those that were last read.
    extents: Arc<Mutex<Arc<Extents>>>,
}

/// Candles of one source as they stand at a record of their chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandlesAt {
    pub rows: Vec<Candle>,
    pub at: Position,
    /// Where there are none of that source at all: the sources that there are.
    pub others: Vec<Source>,
}

impl Candles {
    /// Those in SQLite's `file`; without one they are gone with the value.
    pub fn open(spawn: &Arc<dyn Spawn>, file: Option<&Path>) -> Result<Self, StoreError> {
        Ok(Self {
            shared: SharedStore::open(spawn, file)?,
            isolated: Arc::default(),
            extents: Arc::default(),
        })
    }

    /// For the sink that writes them.
    pub fn store(&self) -> Arc<Mutex<dyn Store>> {
        self.shared.store()
    }

    /// What readers of this region get beyond the chain.
    pub fn isolated(&self) -> &IsolatedRows {
        &self.isolated
    }

    /// What readers had lately, in memory.
    pub fn cache(&self) -> &Cache {
        &self.shared.watch().cache
    }

    pub fn damage(&self) -> &Damage {
        &self.shared.watch().damage
    }

    /// Returns the extents at the store's position. They are read once per record. Blocks.
    pub fn extents(&self, ledger: &Ledger) -> Result<Arc<Extents>, StoreError> {
        self.with(|store| self.extents_of(store, ledger))
    }

    /// As [`Candles::extents`], on a thread of its own.
    pub async fn read_extents(&self, ledger: Arc<Ledger>) -> Result<Arc<Extents>, StoreError> {
        let candles = self.clone();
        self.ask(move |store| candles.extents_of(store, &ledger)).await
    }

    fn extents_of(&self, store: &CandleStore, ledger: &Ledger) -> Result<Arc<Extents>, StoreError> {
        if let Some(known) = self.extents_at(store.position()) {
            return Ok(known);
        }
        let read = Arc::new(Extents::read(store, ledger)?);
        *lock(&self.extents) = Arc::clone(&read);
        Ok(read)
    }

    /// Returns the extents at a position, if they are in memory.
    pub fn extents_at(&self, position: Position) -> Option<Arc<Extents>> {
        Some(Arc::clone(&lock(&self.extents))).filter(|it| it.position == position)
    }

    /// Prepares stored rows for a reader. Returns those that may be served, and the open times of the others. A row
    /// stays `complete` only if it continues the rows beside it, because rows can be deleted from outside.
    pub fn for_reader(
        &self,
        mut rows: Vec<Candle>,
        source: &Source,
        not_issued: &IdSet,
        times: Range<u64>,
    ) -> (Vec<Candle>, Vec<u64>) {
        let mut held: IdSet = rows.iter().flat_map(|row| Vec::from(row.ids())).collect();
        let (lowest, highest) = (held.first().unwrap_or(0), held.last().unwrap_or(0));
        held.insert_all(not_issued);
        for row in &mut rows {
            let first = row.first_trade_id.saturating_sub(1).max(lowest);
            let last = row.last_trade_id.saturating_add(1).min(highest);
            row.complete &= held.contains_all(IdRange { first, last });
        }
        let mut withheld = self.damage().of(source, &times);
        withheld.extend(
            rows.extract_if(.., |row| row.clock == ClockState::Quarantined).map(|row| row.open_us),
        );
        withheld.sort_unstable();
        (rows, withheld)
    }

    /// The latest `limit` candles of a source that open in `times`.
    #[boxed]
    pub async fn latest(
        &self,
        source: &Source,
        times: Range<u64>,
        limit: usize,
    ) -> Result<CandlesAt, StoreError> {
        if let Some((rows, at)) = self.cache().latest(source, &times, limit) {
            return Ok(CandlesAt { rows, at, others: Vec::new() });
        }
        let of = source.clone();
        self.ask(move |store| {
            let at = store.position();
            if !store.watch().cache.has(&of) {
                let newest = store.candles_latest(&of, 0, u64::MAX, cache::OF_ONE)?;
                if newest.is_empty() && store.watch().damage.of(&of, &(0..u64::MAX)).is_empty() {
                    let others = store.newest(1)?.into_iter().map(|candle| candle.source);
                    return Ok(CandlesAt { at, others: others.collect(), ..CandlesAt::default() });
                }
                // With a damaged row left out, the cache would take these for all that there are.
                if store.watch().damage.of(&of, &(0..u64::MAX)).is_empty() {
                    store.watch().cache.fill(&of, &newest, at);
                }
            }
            let rows = store.candles_latest(&of, times.start, times.end, limit)?;
            Ok(CandlesAt { rows, at, others: Vec::new() })
        })
        .await
    }

    /// Runs a question on a thread of its own.
    pub async fn ask<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut CandleStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.shared.ask(ask).await
    }

    /// Runs a question on this thread, which must be a blocking one.
    pub fn with<T>(&self, ask: impl FnOnce(&mut CandleStore) -> T) -> T {
        self.shared.with(ask)
    }

    /// What the candles hash to. Writing goes on meanwhile.
    #[boxed]
    pub async fn digest(&self) -> Result<Digest, StoreError> {
        match self.ask(|store| Ok(store.file().map(Path::to_owned))).await? {
            Some(file) => {
                let read = self.shared.run(move || Digest::read(&file)).await;
                read.unwrap_or(Err(StoreError::Stopped))
            }
            None => self.ask(|store| store.digest()).await,
        }
    }
}

#[async_trait::async_trait]
impl StoredIds for Candles {
    async fn stored_ids(&self) -> Result<SourceIds, StoreError> {
        self.ask(|store| store.ids()).await
    }

    /// A candle's high and low cannot be corrected without its other trades.
    async fn needed_to_correct(&self, conflict: &Conflict) -> Result<Option<IdSet>, StoreError> {
        let conflict = conflict.clone();
        let found = self.ask(move |store| store.holding(&conflict)).await?;
        Ok(found.filter(|candle| candle.state != CandleState::Open).map(|candle| candle.ids()))
    }
}
