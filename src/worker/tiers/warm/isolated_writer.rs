//! Writes candles while the cluster is unreachable, for scopes with `partition_writes: fork`.
//!
//! After the lease has expired, this region's readers still get candles built from the event log. The candles go into a
//! fork, outside the replicated chain, and no event is acknowledged. Once the cluster is back, the next holder writes
//! the same trades under a lease, and `reconcile` compares the fork with the current candles.
//!
//! Invariants:
//! 1. The region's own sink is sealed first, and no isolated record carries a lease's token.
//! 2. Readers in other regions never see isolated candles.
//! 3. The first response from the cluster ends the isolation; a restart does not.

use crate::ingest::model::Source;
use crate::scope::ScopeParts;
use crate::scope::tier::{EventReader, Tier, TierError};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::{Header, Kind, ROWS_MAX};
use crate::tiers::warm::batch::Batch;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::candles::Candles;
use crate::tiers::warm::feeder::{Drained, Feeder};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// How long to wait for the cluster before isolating, because a process that was paused also looks cut off.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// Time between writes to the fork. Candles lost in a crash are rebuilt from the event log.
const KEEP_EVERY: Duration = Duration::from_secs(60);

/// Candles by source and open time.
type Minutes = BTreeMap<(Source, u64), Candle>;

/// The candles written during isolation, which this region's readers see on top of the stored ones.
#[derive(Default)]
pub struct IsolatedRows(Mutex<Option<Published>>);

#[derive(Default)]
struct Published {
    minutes: Minutes,
    proofs: Arc<Proofs>,
    watermark: WallTime,
}

impl IsolatedRows {
    /// Returns the proofs and the watermark of the isolated candles, or `None` if the scope is not isolated.
    pub fn freshness(&self) -> Option<(Arc<Proofs>, WallTime)> {
        self.told().as_ref().map(|told| (Arc::clone(&told.proofs), told.watermark))
    }

    /// Overlays a source's isolated candles on `stored`, and returns the latest `limit` that open in `from_us..to_us`.
    pub fn over(
        &self,
        stored: Vec<Candle>,
        source: &Source,
        (from_us, to_us): (u64, u64),
        limit: usize,
    ) -> Vec<Candle> {
        let told = self.told();
        let Some(told) = told.as_ref().filter(|_| from_us < to_us) else { return stored };
        let mut rows: BTreeMap<u64, Candle> =
            stored.into_iter().map(|candle| (candle.open_us, candle)).collect();
        let newer = told.minutes.range((source.clone(), from_us)..(source.clone(), to_us));
        rows.extend(newer.map(|((_, open_us), candle)| (*open_us, candle.clone())));
        let before = rows.len().saturating_sub(limit);
        rows.into_values().skip(before).collect()
    }

    fn publish(&self, rows: &[Candle], proofs: Arc<Proofs>, watermark: WallTime) {
        let mut told = self.told();
        let told = told.get_or_insert_default();
        told.minutes.extend(rows.iter().map(|row| (key(row), row.clone())));
        (told.proofs, told.watermark) = (proofs, watermark);
    }

    fn told(&self) -> MutexGuard<'_, Option<Published>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(candle: &Candle) -> (Source, u64) {
    (candle.source.clone(), candle.open_us)
}

/// Writes in isolation until the cluster responds or the worker stops.
pub async fn run(parts: &ScopeParts, feeder: &mut Feeder, stop: &CancellationToken) {
    let scope = parts.sink.scope();
    let (told, opened_at) = (feeder.stored().clone(), parts.platform.clock.wall());
    let mut writer = Writer { parts, told: told.clone(), owed: Minutes::new(), opened_at };
    let answered = timeout(ANSWERED_WITHIN, parts.session.heard());
    match stop.run_until_cancelled(answered).await {
        None => return,
        // If an earlier process left a fork open, continue: the fork needs the served candles and a final record.
        Some(Ok(())) if !parts.sink.is_isolated().await => return,
        Some(_) => {}
    }
    tracing::warn!(%scope, "cluster unreachable; writing in isolation for this region's readers only");
    let ended = writer.run(feeder, stop).await;
    feeder.end();
    *told.isolated().told() = None;
    match ended {
        Ok(()) => tracing::warn!(%scope, "no longer writing in isolation"),
        Err(error) => tracing::error!(%scope, %error, "cannot write in isolation"),
    }
}

struct Writer<'a> {
    parts: &'a ScopeParts,
    /// The store through which this region's readers get the isolated candles.
    told: Candles,
    /// The candles changed since the fork's last record.
    owed: Minutes,
    opened_at: WallTime,
}

impl Writer<'_> {
    async fn run(
        &mut self,
        feeder: &mut Feeder,
        stop: &CancellationToken,
    ) -> Result<(), TierError> {
        let sink = &self.parts.sink;
        sink.seal(sink.view().highest).await?;
        if !sink.is_isolated().await {
            self.keep(Kind::EpochStart).await;
        }
        feeder.begin().await?;
        let mut kept_at = Instant::now();
        loop {
            feeder.drain_input().await?;
            let proofs = feeder.prove().await?;
            let before = self.told.isolated().freshness().map(|(_, watermark)| watermark);
            let Drained { rows, watermark, .. } = feeder.drain_candles(before.unwrap_or_default());
            self.told.isolated().publish(&rows, proofs, watermark);
            self.owed.extend(rows.into_iter().map(|row| (key(&row), row)));
            let next = timeout(self.parts.seal_every, self.parts.session.heard());
            let (kind, over) = match stop.run_until_cancelled(next).await {
                None => (Kind::Data, true), // Leave the fork open; the next process continues it.
                Some(Ok(())) => (Kind::Barrier, true),
                Some(Err(_)) if kept_at.elapsed() < KEEP_EVERY => continue,
                Some(Err(_)) => (Kind::Data, false),
            };
            self.keep(kind).await;
            if over {
                return Ok(());
            }
            kept_at = Instant::now();
        }
    }

    /// Writes the pending candles to the fork. Candles that could not be written stay pending.
    async fn keep(&mut self, kind: Kind) {
        let owed = std::mem::take(&mut self.owed);
        if owed.is_empty() && kind == Kind::Data {
            return;
        }
        let rows: Vec<Candle> = owed.values().take(ROWS_MAX).cloned().collect();
        let (opened_at, sealed_at) = (self.opened_at, self.parts.platform.clock.wall());
        let stands = self.told.isolated().freshness();
        let watermark = stands.map(|(_, watermark)| watermark).unwrap_or_default();
        let make = move |prev| {
            let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
            let token = Token::NONE;
            let header = Header { token, prev, kind, opened_at, sealed_at, watermark, rows: count };
            Batch { header, proofs: Vec::new(), rows }
        };
        let written = match self.parts.sink.write_isolated(make).await {
            Ok(()) => ROWS_MAX,
            Err(error) => {
                let scope = self.parts.sink.scope();
                tracing::warn!(%scope, %error, "isolated writes are not on disk yet");
                0
            }
        };
        self.owed = owed.into_iter().skip(written).collect();
        self.opened_at = sealed_at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::warm::batch::tests::row;

    #[test]
    fn readers_here_get_the_chain_with_what_was_written_in_isolation_over_it() {
        let isolated = IsolatedRows::default();
        let stored = || vec![row("BTC/USD", 1, 1), row("BTC/USD", 2, 2)];
        let source = stored()[0].source.clone();
        let closes = |limit, to_us| -> Vec<i64> {
            let rows = isolated.over(stored(), &source, (0, to_us), limit);
            rows.iter().map(|candle| candle.close).collect()
        };
        assert_eq!((closes(9, u64::MAX), isolated.freshness()), (vec![1, 2], None));
        let news = [row("BTC/USD", 2, 5), row("BTC/USD", 3, 6), row("ETH/USD", 3, 9)];
        isolated.publish(&news, Arc::default(), WallTime(4));
        assert_eq!(isolated.freshness(), Some((Arc::default(), WallTime(4))));
        assert_eq!(closes(9, u64::MAX), [1, 5, 6]);
        assert_eq!(closes(2, u64::MAX), [5, 6], "the latest");
        assert_eq!(closes(9, news[1].open_us), [1, 5]);
    }
}
