//! In-memory cache of the newest candles of each source that clients read.
//!
//! The cache is filled and updated only under the store's lock, by the same batches that change the store. A cached
//! result therefore equals the store's content at the returned position, and stale rows cannot overwrite newer ones.

use crate::ingest::model::Source;
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::tiers::warm::candle::Candle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum cached candles per source: ten hours, which is more than a request's default limit.
pub const CANDLES_PER_SOURCE_MAX: usize = 600;
/// Maximum cached candles in total, about 50 MB. Beyond that, the least recently read sources are evicted.
const TOTAL_CANDLES_MAX: usize = 200_000;
/// The window over which the recent hit rate is reported.
const STATS_WINDOW: Duration = Duration::from_secs(300);
const STATS_BUCKET: Duration = Duration::from_secs(30);

/// Counts of cache lookups and hits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// All lookups, including misses.
    pub lookups: u64,
    pub hits: u64,
}

impl CacheStats {
    fn add(&mut self, more: Self) {
        self.lookups += more.lookups;
        self.hits += more.hits;
    }
}

/// A handle to the candle cache. Clones share the cache.
#[derive(Clone, Default)]
pub struct CandleCache(Arc<Mutex<CacheState>>);

#[derive(Default)]
struct CacheState {
    at: Position,
    /// The fencing token of the last applied record. The cache is cleared when the token changes.
    token: Option<Token>,
    series: BTreeMap<Source, Series>,
    reads: CacheStats,
    recent_stats: VecDeque<(Instant, CacheStats)>,
}

struct Series {
    /// Every candle that opens at or after this time is cached.
    from_us: Micros,
    candles: BTreeMap<Micros, Candle>,
    /// The sequence number of the last lookup of this source, for LRU eviction.
    last_read: u64,
}

impl Series {
    /// Returns the latest `limit` candles that open in `times`, if all of them are cached.
    fn latest(&self, times: &Range<Micros>, limit: usize) -> Option<Vec<Candle>> {
        if times.is_empty() {
            return Some(Vec::new());
        }
        let found = self.candles.range(times.clone()).rev().take(limit);
        let mut found: Vec<Candle> = found.map(|(_, candle)| candle.clone()).collect();
        found.reverse();
        (found.len() == limit || times.start >= self.from_us).then_some(found)
    }

    fn put(&mut self, candle: &Candle) {
        if candle.open_us >= self.from_us {
            self.candles.insert(candle.open_us, candle.clone());
        }
        while self.candles.len() > CANDLES_PER_SOURCE_MAX {
            self.from_us =
                self.candles.pop_first().map_or(Micros::ZERO, |(open_us, _)| open_us + Micros(1));
        }
    }
}

impl CandleCache {
    /// Returns a source's latest `limit` candles that open in `times` and the store's position, or `None` on a miss.
    pub fn latest(
        &self,
        source: &Source,
        times: &Range<Micros>,
        limit: usize,
    ) -> Option<(Vec<Candle>, Position)> {
        let mut cached = lock(&self.0);
        let (at, number) = (cached.at, cached.reads.lookups);
        let series = cached.series.get_mut(source);
        let found = series.and_then(|series| {
            series.last_read = number;
            series.latest(times, limit)
        });
        cached.record_lookups(CacheStats { lookups: 1, hits: u64::from(found.is_some()) });
        Some((found?, at))
    }

    /// Caches a source's newest [`CANDLES_PER_SOURCE_MAX`] candles, or all if it has fewer. Requires the store's lock.
    pub fn fill(&self, source: &Source, newest: &[Candle], at: Position) {
        let Some(first) = newest.first() else { return };
        let from_us =
            if newest.len() < CANDLES_PER_SOURCE_MAX { Micros::ZERO } else { first.open_us };
        let candles = newest.iter().map(|candle| (candle.open_us, candle.clone())).collect();
        let mut cached = lock(&self.0);
        cached.at = at;
        let last_read = cached.reads.lookups;
        cached.series.insert(source.clone(), Series { from_us, candles, last_read });
        cached.evict(source);
    }

    /// Returns the token of the last record that was applied since the start.
    pub fn token(&self) -> Option<Token> {
        lock(&self.0).token
    }

    /// Returns the cached candles of up to `count` sources, beginning at index `turn` and wrapping around.
    pub fn sample(&self, turn: usize, count: usize) -> Vec<Vec<Candle>> {
        let cached = lock(&self.0);
        let all = cached.series.values().cycle().skip(turn % cached.series.len().max(1));
        let sampled = all.take(count.min(cached.series.len()));
        sampled.map(|it| it.candles.values().cloned().collect()).collect()
    }

    pub fn has(&self, source: &Source) -> bool {
        lock(&self.0).series.contains_key(source)
    }

    /// Returns the read counts since the process started, and within [`STATS_WINDOW`].
    pub fn read_stats(&self) -> (CacheStats, CacheStats) {
        let cached = lock(&self.0);
        let mut recent_stats = CacheStats::default();
        let recent = cached.recent_stats.iter().filter(|(since, _)| since.elapsed() < STATS_WINDOW);
        recent.for_each(|(_, reads)| recent_stats.add(*reads));
        (cached.reads, recent_stats)
    }
}

impl CacheState {
    fn record_lookups(&mut self, reads: CacheStats) {
        self.reads.add(reads);
        match self.recent_stats.back_mut().filter(|(since, _)| since.elapsed() < STATS_BUCKET) {
            Some((_, step)) => step.add(reads),
            None => {
                self.recent_stats.retain(|(since, _)| since.elapsed() < STATS_WINDOW);
                self.recent_stats.push_back((Instant::now(), reads));
            }
        }
    }

    fn evict(&mut self, except: &Source) {
        let count = |series: &BTreeMap<_, Series>| -> usize {
            series.values().map(|series| series.candles.len()).sum()
        };
        while count(&self.series) > TOTAL_CANDLES_MAX {
            let others = self.series.iter().filter(|(source, _)| *source != except);
            let Some(oldest) = others.min_by_key(|(_, series)| series.last_read) else { return };
            let oldest = oldest.0.clone();
            self.series.remove(&oldest);
        }
    }
}

impl RowObserver<Candle> for CandleCache {
    fn on_applied(&self, rows: &[Candle], at: Position, token: Token) {
        let mut cached = lock(&self.0);
        if cached.token.replace(token).is_some_and(|before| before != token) {
            cached.series.clear();
        }
        cached.at = at;
        for candle in rows {
            if let Some(series) = cached.series.get_mut(&candle.source) {
                series.put(candle);
            }
        }
    }

    fn on_replaced(&self) {
        lock(&self.0).series.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fenced_log::record::{BatchKind, position_after};
    use crate::storage::fenced_log::store::Store as _;
    use crate::tiers::warm::batch::tests::{batch, row};
    use crate::tiers::warm::candles::CandleStoreHandle;
    use cryptorun_platform::spawn::{Spawn, TokioSpawn};
    use proptest::prelude::*;

    fn in_memory() -> CandleStoreHandle {
        CandleStoreHandle::open(&(Arc::new(TokioSpawn) as Arc<dyn Spawn>), None).unwrap()
    }

    /// Applies a batch of `rows` after `end`, and returns the new end.
    fn put(candles: &CandleStoreHandle, end: Position, rows: Vec<Candle>) -> Position {
        let bytes = batch(Token { incarnation: 0, epoch: 1 }, end, BatchKind::Data, rows).encode();
        let end = position_after(end, &bytes);
        candles.store().lock().unwrap().apply(&bytes, end.hash).unwrap();
        end
    }

    #[derive(Clone, Debug)]
    enum Operation {
        Write { symbol: usize, minute: u64, close: i64 },
        Undo { records: u64 },
        Read { symbol: usize, from: u64, to: u64, limit: usize },
    }

    fn any_operation() -> impl Strategy<Value = Operation> {
        let write = (0..3_usize, 0..2 * CANDLES_PER_SOURCE_MAX as u64, 1..9_i64);
        let read = (0..4_usize, 0..900_u64, 0..1_300_u64, 0..700_usize);
        prop_oneof![
            6 => write.prop_map(|(symbol, minute, close)| Operation::Write { symbol, minute, close }),
            1 => (1..4_u64).prop_map(|records| Operation::Undo { records }),
            4 => read.prop_map(|(symbol, from, to, limit)| Operation::Read { symbol, from, to, limit }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// The cache agrees with the store after any sequence of writes, rollbacks and reads.
        #[test]
        fn cached_rows_equal_the_stored_rows(all in prop::collection::vec(any_operation(), 1..60)) {
            tokio::runtime::Runtime::new().unwrap().block_on(async {
                let candles = in_memory();
                let symbols = ["BTC/USD", "ETH/USD", "SOL/USD", "XRP/USD"];
                // Start with more candles than the cache keeps.
                let many = (0..CANDLES_PER_SOURCE_MAX as u64 + 50).map(|minute| row("BTC/USD", minute, 1));
                let mut end = put(&candles, Position::START, many.collect());
                for done in all {
                    match done {
                        Operation::Write { symbol, minute, close } => {
                            end = put(&candles, end, vec![row(symbols[symbol], minute, close)]);
                        }
                        Operation::Undo { records } => {
                            let store = candles.store();
                            let mut store = store.lock().unwrap();
                            store.roll_back(end.seq.saturating_sub(records).max(1)).unwrap();
                            end = store.position();
                        }
                        Operation::Read { symbol, from, to, limit } => {
                            let source = row(symbols[symbol], 0, 0).source;
                            let times = Micros::mins(from)..Micros::mins(to);
                            let found = candles.latest(&source, times.clone(), limit).await.unwrap();
                            let stored = candles.query(move |store| {
                                let rows = store.candles_latest(&source, times.start, times.end, limit)?;
                                Ok((rows, store.position()))
                            });
                            assert_eq!((found.rows, found.at), stored.await.unwrap());
                        }
                    }
                }
            });
        }
    }

    #[tokio::test]
    async fn cached_source_stays_current_across_batches() {
        let candles = in_memory();
        let source = row("BTC/USD", 0, 0).source;
        let mut end = Position::START;
        for minute in 0..10 {
            end = put(&candles, end, vec![row("BTC/USD", minute, 5)]);
            let found = candles.latest(&source, Micros::ZERO..Micros::MAX, 500).await.unwrap();
            assert_eq!((found.rows.len() as u64, found.at), (minute + 1, end));
        }
        let expected = CacheStats { lookups: 10, hits: 9 };
        assert_eq!(candles.cache().read_stats(), (expected, expected));
    }
}
