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

use crate::scope::ScopeContext;
use crate::scope::tier::{EventReader, PromptWriter, TierError, TierWriter};
use crate::storage::fenced_log::record::{BatchHeader, BatchKind, ROWS_MAX};
use crate::tiers::warm::batch::CandleBatch;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::feeder::{DrainedCandles, Feeder};
use crate::tiers::warm::isolated_rows::Minutes;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long to wait for a response from the cluster before writing candles without a lease. A process that was merely
/// paused also seems cut off at first.
const CLUSTER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between writes to the fork. Candles lost in a crash are rebuilt from the event log.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// Writes candles into a local fork, without a lease, until the cluster responds or the worker stops.
pub async fn run(context: &ScopeContext, feeder: &mut Feeder, stop: &CancellationToken) {
    let scope = context.sink.scope();
    let (served, opened_at) = (feeder.stored().clone(), context.platform.clock.wall());
    let mut writer =
        IsolatedWriter { context, served: served.clone(), pending: Minutes::new(), opened_at };
    let responded = timeout(CLUSTER_RESPONSE_TIMEOUT, context.session.heard());
    match stop.run_until_cancelled(responded).await {
        None => return,
        // The cluster responded, so isolation is not needed. The exception is a fork that an earlier process left open:
        // that fork still needs the candles that readers were served, and a final record.
        Some(Ok(())) if !context.sink.is_isolated().await => return,
        Some(_) => {}
    }
    tracing::warn!(%scope, "cluster unreachable; writing in isolation for this region's readers only");
    let ended = writer.run(feeder, stop).await;
    feeder.end();
    served.isolated_rows().clear();
    match ended {
        Ok(()) => tracing::warn!(%scope, "no longer writing in isolation"),
        Err(error) => tracing::error!(%scope, %error, "cannot write in isolation"),
    }
}

/// Processes events until the next batch is due, which is at most `interval` from now.
async fn read_until_due(feeder: &mut Feeder, interval: Duration) -> Result<(), TierError> {
    let latest = Instant::now() + interval;
    loop {
        let due = feeder.next_write_at().map_or(latest, |it| it.min(latest));
        let Ok(input) = timeout_at(due, feeder.next()).await else { return Ok(()) };
        feeder.process(input?).await?;
        if Instant::now() >= due {
            return Ok(());
        }
    }
}

struct IsolatedWriter<'a> {
    context: &'a ScopeContext,
    /// The store through which this region's readers get the isolated candles.
    served: CandleStoreHandle,
    /// The candles changed since the fork's last record.
    pending: Minutes,
    opened_at: WallTime,
}

impl IsolatedWriter<'_> {
    async fn run(
        &mut self,
        feeder: &mut Feeder,
        stop: &CancellationToken,
    ) -> Result<(), TierError> {
        let sink = &self.context.sink;
        sink.seal(sink.view().highest_token).await?;
        if !sink.is_isolated().await {
            self.flush(BatchKind::EpochStart).await;
        }
        feeder.begin().await?;
        let mut flushed_at = Instant::now();
        loop {
            feeder.drain_input().await?;
            let proofs = feeder.update_completeness_proofs().await?;
            let before = self.served.isolated_rows().freshness().map(|(_, watermark)| watermark);
            let DrainedCandles { rows, watermark, .. } =
                feeder.drain_candles(before.unwrap_or_default());
            self.served.isolated_rows().publish(&rows, proofs, watermark);
            self.pending.extend(rows.into_iter().map(|row| (row.key(), row)));
            // Cancelling a read midway loses nothing: no event is acknowledged here, and the next writer rewinds.
            let (kind, is_done) = tokio::select! {
                biased;
                () = stop.cancelled() => (BatchKind::Data, true), // Leave the fork open; the next process continues it.
                () = self.context.session.heard() => (BatchKind::Barrier, true),
                read = read_until_due(feeder, self.context.seal_every) => match read? {
                    () if flushed_at.elapsed() < FLUSH_INTERVAL => continue,
                    () => (BatchKind::Data, false),
                },
            };
            self.flush(kind).await;
            if is_done {
                return Ok(());
            }
            flushed_at = Instant::now();
        }
    }

    /// Writes the pending candles to the fork. Candles that could not be written stay pending.
    async fn flush(&mut self, kind: BatchKind) {
        let pending = std::mem::take(&mut self.pending);
        if pending.is_empty() && kind == BatchKind::Data {
            return;
        }
        let rows: Vec<Candle> = pending.values().take(ROWS_MAX).cloned().collect();
        let (opened_at, sealed_at) = (self.opened_at, self.context.platform.clock.wall());
        let freshness = self.served.isolated_rows().freshness();
        let watermark = freshness.map(|(_, watermark)| watermark).unwrap_or_default();
        let make = move |prev| {
            let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
            let token = Token::NONE;
            let header =
                BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows: count };
            CandleBatch { header, proofs: Vec::new(), rows }
        };
        let written = match self.context.sink.write_isolated(make).await {
            Ok(()) => ROWS_MAX,
            Err(error) => {
                let scope = self.context.sink.scope();
                tracing::warn!(%scope, %error, "isolated writes are not on disk yet");
                0
            }
        };
        self.pending = pending.into_iter().skip(written).collect();
        self.opened_at = sealed_at;
    }
}
