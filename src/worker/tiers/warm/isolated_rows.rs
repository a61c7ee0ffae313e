//! The candles that this region serves to its own readers while it writes without the cluster.

use super::candle::Candle;
use crate::ingest::model::Source;
use crate::storage::fenced_log::proofs::Proofs;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Candles by source and open time.
pub(super) type Minutes = BTreeMap<(Source, Micros), Candle>;

/// The candles written while the cluster is unreachable. This region's readers see them on top of the stored candles.
#[derive(Default)]
pub struct IsolatedRows(Mutex<Option<IsolatedCandles>>);

#[derive(Default)]
struct IsolatedCandles {
    minutes: Minutes,
    proofs: Arc<Proofs>,
    watermark: WallTime,
}

impl IsolatedRows {
    /// Returns how far the candles written without the cluster are known to be complete, and their watermark. Returns
    /// `None` if the scope is not being written in isolation.
    pub fn freshness(&self) -> Option<(Arc<Proofs>, WallTime)> {
        lock(&self.0).as_ref().map(|served| (Arc::clone(&served.proofs), served.watermark))
    }

    /// Overlays a source's isolated candles on `stored`, and returns the latest `limit` that open in `from_us..to_us`.
    pub fn overlay(
        &self,
        stored: Vec<Candle>,
        source: &Source,
        (from_us, to_us): (Micros, Micros),
        limit: usize,
    ) -> Vec<Candle> {
        let served = lock(&self.0);
        let Some(served) = served.as_ref().filter(|_| from_us < to_us) else { return stored };
        let mut rows: BTreeMap<Micros, Candle> =
            stored.into_iter().map(|candle| (candle.open_us, candle)).collect();
        let newer = served.minutes.range((source.clone(), from_us)..(source.clone(), to_us));
        rows.extend(newer.map(|((_, open_us), candle)| (*open_us, candle.clone())));
        let before = rows.len().saturating_sub(limit);
        rows.into_values().skip(before).collect()
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }

    pub(super) fn publish(&self, rows: &[Candle], proofs: Arc<Proofs>, watermark: WallTime) {
        let mut served = lock(&self.0);
        let served = served.get_or_insert_default();
        served.minutes.extend(rows.iter().map(|row| (row.key(), row.clone())));
        (served.proofs, served.watermark) = (proofs, watermark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::warm::batch::tests::row;

    #[test]
    fn isolated_candles_overlay_the_stored_ones() {
        let isolated = IsolatedRows::default();
        let stored = || vec![row("BTC/USD", 1, 1), row("BTC/USD", 2, 2)];
        let source = stored()[0].source.clone();
        let closes = |limit, to_us| -> Vec<i64> {
            let rows = isolated.overlay(stored(), &source, (Micros::ZERO, to_us), limit);
            rows.iter().map(|candle| candle.close).collect()
        };
        assert_eq!((closes(9, Micros::MAX), isolated.freshness()), (vec![1, 2], None));
        let updates = [row("BTC/USD", 2, 5), row("BTC/USD", 3, 6), row("ETH/USD", 3, 9)];
        isolated.publish(&updates, Arc::default(), WallTime(4));
        assert_eq!(isolated.freshness(), Some((Arc::default(), WallTime(4))));
        assert_eq!(closes(9, Micros::MAX), [1, 5, 6]);
        assert_eq!(closes(2, Micros::MAX), [5, 6], "the latest");
        assert_eq!(closes(9, updates[1].open_us), [1, 5]);
    }
}
