//! The holder's write loop: writes a scope for one epoch, as long as its lease is valid.
//!
//! The epoch start is written immediately, so that a switchover's pause does not last until the first full batch. The
//! backlog follows immediately, and then one batch per interval, or a heartbeat if there are no rows. Rows that
//! readers await are written in between. A drain stops input and writes a barrier as the token's last record. The writer resumes by its own clock if no further directive
//! arrives and no handover was sent.
//!
//! Invariants:
//! 1. Every write carries the token that the epoch began with, and checks the lease just before and just after.
//! 2. Once a handover or release has been sent, nothing more is written unless the cluster refused it.

use crate::scope::tier::{
    ForkMergeResult, PendingWrite, TierError, TierWriter, next_input, process_input,
};
use crate::scope::{ScopeContext, ScopeWorkerStatus};
use crate::storage::fenced_log::fence::SinkError;
use crate::storage::fenced_log::record::{BatchHeader, BatchKind, BatchRecord};
use crate::storage::fenced_log::store::StoreError;
use cryptorun_client::session::client::ReleaseOutcome;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::controller::directive::{Directive, HandOver, Want};
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::reconcile::{End as ReconcileEnd, Order, ReconcileResult};
use cryptorun_core::model::scope::SinkRole;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::BootTime;
use futures_util::future::OptionFuture;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// How long the scope stays reserved for this worker after it releases the lease in a planned shutdown.
const RESERVE_AFTER_RELEASE: Millis = Millis::secs(60);
/// If the writer starts and finds that the log ends with its own barrier (the record that stops writing before a
/// handover), it waits this long before it resumes writing.
const RESUME_AFTER_OLD_BARRIER: Duration = Duration::from_secs(30);
/// How often the lease and the directive are checked without a notification, because a deadline may have passed.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Why an epoch ended.
#[derive(Debug, PartialEq, Eq)]
pub enum EpochEnd {
    /// The lease expired or was revoked.
    LeaseLost,
    /// The directive no longer lets this worker write.
    DirectiveChanged,
    /// The sink has seen a higher token.
    Fenced,
    HandedOver,
    Released,
    /// A disk error or invalid data stopped the writer.
    Failed(String),
}

pub struct PrimaryWriter<'a, T: TierWriter> {
    context: &'a ScopeContext,
    tier: &'a mut T,
    token: Token,
    opened_at: WallTime,
    drain_state: Option<DrainState>,
    /// The promotion for which this writer stopped writing and then resumed, after a timeout or on a directive. The
    /// writer does not stop for that promotion again.
    abandoned_drain: Option<PromotionId>,
    /// Forks that are being fetched for a merge.
    fork_fetch: Option<ForkFetch<T::ForkData>>,
}

/// A merge order, and the receiver for its forks, which are fetched in the background.
type ForkFetch<F> = (Order, oneshot::Receiver<Fetched<F>>);
/// The fetched forks; `None` for a tier that has no forks.
type Fetched<F> = Result<Option<F>, TierError>;

struct DrainState {
    barrier: Position,
    resume_at: BootTime,
    promotion: Option<PromotionId>,
}

impl<'a, T: TierWriter> PrimaryWriter<'a, T> {
    pub fn new(context: &'a ScopeContext, tier: &'a mut T, token: Token) -> Self {
        let opened_at = context.platform.clock.wall();
        let (drain_state, abandoned_drain, fork_fetch) = (None, None, None);
        Self { context, tier, token, opened_at, drain_state, abandoned_drain, fork_fetch }
    }

    pub async fn run(mut self, stop: &CancellationToken) -> EpochEnd {
        let end = self.write_loop(stop).await.unwrap_or_else(epoch_end_for);
        if matches!(end, EpochEnd::LeaseLost | EpochEnd::Fenced) {
            self.fork_pending_rows().await;
        }
        self.tier.end();
        // After a failure, keep the write deadline, so that the cluster sees a writer that keeps failing as stalled.
        if !matches!(end, EpochEnd::Failed(_)) {
            self.context.status.send_modify(|status| status.write_deadline = None);
            let scope = self.context.sink.scope();
            tracing::warn!(%scope, token = %self.token, ?end, "writing ended");
        }
        end
    }

    async fn write_loop(&mut self, stop: &CancellationToken) -> Result<EpochEnd, TierError> {
        let (scope, token) = (self.context.sink.scope().clone(), self.token);
        let mut directives = self.context.session.watch_directives();
        let mut changes = self.context.session.watch_changes();
        let due = self.next_write_deadline();
        self.context.status.send_modify(|status| {
            status.write_deadline =
                status.write_deadline.filter(|(of, _)| *of == token).or(Some(due));
        });
        if self.context.sink.view().last_header.is_none_or(|last| last.token != token) {
            self.write(BatchKind::EpochStart, PendingWrite::default()).await?;
        } else if self.last_kind() == Some(BatchKind::Barrier) {
            // The log ends with this token's barrier, so writing is paused for a handover. The directive, which is
            // checked below, decides whether the writer resumes or hands over.
            self.context.status.send_modify(|status| status.write_deadline = None);
            self.drain_state = Some(DrainState {
                barrier: self.context.sink.view().end,
                resume_at: self.context.platform.clock.boot() + RESUME_AFTER_OLD_BARRIER,
                promotion: None,
            });
        }
        if self.context.status.borrow().write_failure.is_none() {
            tracing::info!(%scope, %token, "writing begins");
        }
        self.report_role(SinkRole::Primary);
        self.tier.begin().await?;
        let (mut next_batch_at, interval) = (Instant::now(), self.context.seal_every);
        let import_waiting =
            self.tier.maintenance().map(|it| it.import_waiting()).unwrap_or_default();
        loop {
            if let Some(end) = self.check_lease_and_directive().await? {
                return Ok(end);
            }
            let prompt = self.tier.prompt_writer().filter(|_| self.drain_state.is_none());
            let prompt_at = prompt.and_then(|it| it.next_write_at());
            tokio::select! {
                () = stop.cancelled() => return self.release().await,
                input = next_input(self.tier), if self.drain_state.is_none() => {
                    process_input(self.tier, input?).await?;
                }
                Some(()) = OptionFuture::from(prompt_at.map(sleep_until)) => {
                    if !self.write_awaited_rows().await? {
                        // The batches of a minute end just after the next one closes, which then replaces the last.
                        next_batch_at = Instant::now() + interval + interval / 20;
                        self.write_scheduled_batch().await?;
                    }
                }
                () = sleep_until(next_batch_at) => {
                    next_batch_at = Instant::now() + interval;
                    self.write_scheduled_batch().await?;
                }
                () = import_waiting.notified(), if self.drain_state.is_none() => {
                    let Some(maintenance) = self.tier.maintenance() else { continue };
                    let pending = maintenance.import(token).await?;
                    self.write_extra_batch(pending).await?;
                }
                (order, found) = wait_for_forks(&mut self.fork_fetch), if self.drain_state.is_none() => {
                    self.fork_fetch = None;
                    self.merge_forks(order, found).await?;
                }
                _ = directives.changed() => {}
                _ = changes.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Checks the lease, the directive and the drain deadline, and acts on them. Returns `Some` if the epoch ends.
    async fn check_lease_and_directive(&mut self) -> Result<Option<EpochEnd>, TierError> {
        let context = self.context;
        if context.session.holds(context.sink.scope()).is_none_or(|held| held.token != self.token) {
            return Ok(Some(EpochEnd::LeaseLost));
        }
        let Some(directive) = context.session.directive(context.sink.scope()) else {
            return Ok(None);
        };
        let newer = directive.epochs.last().is_some_and(|epoch| epoch.token > self.token);
        context.set_rev(directive.rev);
        match self.action_for(&directive) {
            _ if newer => return Ok(Some(EpochEnd::DirectiveChanged)),
            WriterAction::Write => {
                self.resume_if_due(true).await?;
                if let Some(order) = directive.reconcile {
                    self.start_fork_fetch(order, &directive);
                }
            }
            WriterAction::Drain { promotion, deadline } => {
                if self.drain_state.is_none() && self.abandoned_drain != Some(promotion) {
                    self.drain(Some(promotion), deadline).await?;
                }
                self.resume_if_due(false).await?;
            }
            WriterAction::HandOver(over) => return Ok(Some(hand_over(context, &over).await)),
            WriterAction::Stop => return Ok(Some(EpochEnd::DirectiveChanged)),
        }
        Ok(None)
    }

    fn action_for(&self, directive: &Directive) -> WriterAction {
        match &directive.want {
            Want::Primary { token, .. } if *token == self.token => WriterAction::Write,
            // This directive is older than the current lease, so it is ignored: holding the lease is enough to write.
            Want::Primary { token, .. } | Want::Replica { token, .. } if *token < self.token => {
                WriterAction::Write
            }
            Want::Drain { token, deadline, promotion } if *token == self.token => {
                WriterAction::Drain { promotion: *promotion, deadline: *deadline }
            }
            Want::HandOver(over) if over.token == self.token => WriterAction::HandOver(*over),
            Want::Seal { token } if *token <= self.token => WriterAction::Write,
            _ => WriterAction::Stop,
        }
    }

    /// Starts fetching the forks for a merge order in the background, unless that order has already been handled or
    /// started.
    fn start_fork_fetch(&mut self, order: Order, directive: &Directive) {
        let last_merge =
            self.context.status.borrow().last_merge.as_ref().map(|last_merge| last_merge.order);
        let known = self.fork_fetch.as_ref().map(|(order, _)| order.id).or(last_merge);
        if known.is_some_and(|known| known >= order.id) {
            return;
        }
        let others = directive.peers.iter().map(|peer| peer.region.clone()).collect();
        let found = self.tier.forks().map(|forks| forks.gather(self.context, others, order));
        let (sender, receiver) = oneshot::channel();
        let gather = Box::pin(async move {
            let _ = sender.send(OptionFuture::from(found).await.transpose());
        });
        drop(self.context.platform.spawn.spawn("forks", gather));
        self.fork_fetch = Some((order, receiver));
    }

    /// Writes the fork rows that the chain lacks, then reports the result.
    async fn merge_forks(
        &mut self,
        order: Order,
        found: Fetched<T::ForkData>,
    ) -> Result<(), TierError> {
        let end = match found {
            Err(error) => ReconcileEnd::Failed { why: error.to_string() },
            Ok(forked) => {
                let ForkMergeResult { row_counts, recovered_events: trades } =
                    match self.tier.forks().zip(forked) {
                        Some((forks, forked)) => forks.merge_fork(&forked).await?,
                        None => ForkMergeResult::default(),
                    };
                self.write_next_batch().await?;
                let at = self.context.sink.view().end;
                ReconcileEnd::Settled { fates: row_counts, trades, at }
            }
        };
        tracing::info!(scope = %self.context.sink.scope(), %end, "forks reconciled");
        let last_merge = Some(ReconcileResult { order: order.id, end });
        self.context.status.send_modify(|status| status.last_merge = last_merge);
        self.context.session.renew_now();
        Ok(())
    }

    /// Writes a whole batch and any maintenance, which shows that an earlier failure to write has ended.
    async fn write_scheduled_batch(&mut self) -> Result<(), TierError> {
        self.write_next_batch().await?;
        self.run_maintenance().await?;
        if self.context.status.send_if_modified(|it| it.write_failure.take().is_some()) {
            tracing::info!(scope = %self.context.sink.scope(), "writing works again");
        }
        Ok(())
    }

    async fn write_next_batch(&mut self) -> Result<(), TierError> {
        if self.drain_state.is_some() {
            return Ok(());
        }
        loop {
            self.drain_input().await?;
            let pending = self.tier.drain(self.watermark(), self.token).await?;
            self.write_rows(pending).await?;
            if !self.has_backlog() {
                return Ok(());
            }
        }
    }

    /// Returns `false` without writing if readers await a whole batch.
    async fn write_awaited_rows(&mut self) -> Result<bool, TierError> {
        self.drain_input().await?;
        let before = self.watermark();
        let Some(writer) = self.tier.prompt_writer() else { return Ok(false) };
        let Some(pending) = writer.drain_awaited(before).await? else { return Ok(false) };
        self.write_rows(pending).await.map(|()| true)
    }

    async fn write_rows(&mut self, pending: PendingWrite) -> Result<(), TierError> {
        let kind = if pending.row_count == 0 { BatchKind::Heartbeat } else { BatchKind::Data };
        self.write(kind, pending).await
    }

    async fn drain_input(&mut self) -> Result<(), TierError> {
        let Some(reader) = self.tier.reader() else { return Ok(()) };
        reader.drain_input().await
    }

    fn has_backlog(&mut self) -> bool {
        self.tier.reader().is_some_and(|reader| reader.has_backlog())
    }

    async fn run_maintenance(&mut self) -> Result<(), TierError> {
        let Some(maintenance) = self.tier.maintenance().filter(|_| self.drain_state.is_none())
        else {
            return Ok(());
        };
        let pending = maintenance.next_maintenance_write(self.token).await?;
        self.write_extra_batch(pending).await
    }

    /// Writes a data record outside the batch interval, if it has any rows.
    async fn write_extra_batch(&mut self, pending: PendingWrite) -> Result<(), TierError> {
        if pending.row_count > 0 {
            self.write(BatchKind::Data, pending).await?;
        }
        Ok(())
    }

    /// Prepares for a handover: stops taking input, writes the remaining rows in a barrier (the token's final record),
    /// and reports the barrier to the cluster immediately. The rows go into the barrier itself, because a second record
    /// would reach the replicas a round trip later.
    async fn drain(
        &mut self,
        promotion: Option<PromotionId>,
        deadline: Millis,
    ) -> Result<(), TierError> {
        self.drain_input().await?;
        while self.has_backlog() {
            self.write_next_batch().await?;
        }
        let pending = self.tier.drain(self.watermark(), self.token).await?;
        self.write(BatchKind::Barrier, pending).await?;
        let barrier = self.context.sink.view().end;
        let resume_at = self.context.platform.clock.boot() + deadline.to_duration();
        self.drain_state = Some(DrainState { barrier, resume_at, promotion });
        tracing::info!(scope = %self.context.sink.scope(), seq = barrier.seq, "barrier sealed");
        self.report_role(SinkRole::Primary);
        Ok(())
    }

    /// Resumes writing after a pause for a handover, if the directive says so or the handover's deadline has passed.
    async fn resume_if_due(&mut self, is_ordered: bool) -> Result<(), TierError> {
        let now = self.context.platform.clock.boot();
        if self.drain_state.as_ref().is_some_and(|drained| is_ordered || now >= drained.resume_at) {
            self.write(BatchKind::Reopen, PendingWrite::default()).await?;
            self.abandoned_drain = self.drain_state.take().and_then(|drained| drained.promotion);
            self.report_role(SinkRole::Primary);
        }
        Ok(())
    }

    /// For a planned shutdown, writes the remaining rows and releases the lease. The scope stays reserved for this
    /// worker for `RESERVE_AFTER_RELEASE`.
    async fn release(&mut self) -> Result<EpochEnd, TierError> {
        self.tier.prepare_release();
        if self.drain_state.is_none() {
            self.drain(None, RESERVE_AFTER_RELEASE).await?;
        }
        let ScopeContext { sink, client, .. } = self.context;
        let end = sink.view().end;
        client.release(sink.scope(), self.token, end, Some(RESERVE_AFTER_RELEASE)).await;
        Ok(EpochEnd::Released)
    }

    /// Saves the rows that were still unwritten when the lease ended. They go into a fork, where they are counted but
    /// never served. The events that they were built from remain in the event log.
    async fn fork_pending_rows(&mut self) {
        let before = self.watermark();
        let pending = self.tier.reader().and_then(|it| it.pending_rows(before)).unwrap_or_default();
        if pending.row_count == 0 || self.drain_state.is_some() {
            return;
        }
        let make = self.record_builder(BatchKind::Data, pending);
        let kept = self.context.sink.fork_late_write(self.token, make).await;
        if let Err(error) = kept {
            tracing::warn!(%error, "writes in flight were discarded");
        }
    }

    async fn write(&mut self, kind: BatchKind, pending: PendingWrite) -> Result<(), TierError> {
        let context = self.context;
        let is_lease_valid = context.session.lease_check(context.sink.scope(), self.token);
        let (upto, count) = (pending.acknowledge_up_to, u64::from(pending.row_count));
        context.sink.write(self.token, self.record_builder(kind, pending), is_lease_valid).await?;
        if let Some(reader) = self.tier.reader().filter(|_| count > 0) {
            reader.acknowledge_written(upto);
        }
        let clock = context.session.clock_state(context.sink.scope(), context.sink.region());
        let misdated = clock == ClockState::Quarantined;
        self.opened_at = context.platform.clock.wall();
        let due = (kind != BatchKind::Barrier).then(|| self.next_write_deadline());
        context.status.send_modify(|status| {
            status.write_deadline = due;
            status.misdated_rows += if misdated { count } else { 0 };
        });
        Ok(())
    }

    fn record_builder(
        &self,
        kind: BatchKind,
        pending: PendingWrite,
    ) -> impl FnOnce(Position) -> BatchRecord + Send + use<T> {
        let (token, opened_at) = (self.token, self.opened_at);
        let (sealed_at, watermark) =
            (self.context.platform.clock.wall(), pending.watermark.max(self.watermark()));
        let PendingWrite { rows, row_count, proofs, .. } = pending;
        let proofs = match proofs {
            Some(proofs) => proofs.encode(),
            None => self.context.sink.view().proofs.encode(),
        };
        move |prev| {
            let header =
                BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows: row_count };
            BatchRecord { header, proofs, rows }
        }
    }

    fn watermark(&self) -> WallTime {
        self.context.sink.view().last_header.map(|last| last.watermark).unwrap_or_default()
    }

    fn last_kind(&self) -> Option<BatchKind> {
        self.context.sink.view().last_header.map(|last| last.kind)
    }

    /// Returns the deadline for the next write, two batch intervals from now. A writer that misses it counts as
    /// stalled.
    fn next_write_deadline(&self) -> (Token, BootTime) {
        (self.token, self.context.platform.clock.boot() + self.context.seal_every * 2)
    }

    /// Updates the reported status, and triggers a renewal to send it immediately.
    fn report_role(&self, role: SinkRole) {
        let barrier = self.drain_state.as_ref().map(|drained| drained.barrier);
        let token = self.token;
        self.context.status.send_modify(|status| {
            *status = ScopeWorkerStatus { role, token, barrier, ..status.clone() };
        });
        self.context.session.renew_now();
    }
}

async fn hand_over(context: &ScopeContext, over: &HandOver) -> EpochEnd {
    match context.hand_over(over).await {
        Some(ReleaseOutcome::Committed | ReleaseOutcome::Unknown) => EpochEnd::HandedOver,
        // `None` means that the log no longer ends with the barrier, or that the lease is not held. After `Refused`,
        // the next session renewal returns the lease again if it is still valid, and the restarted writer resumes.
        None | Some(ReleaseOutcome::Refused(_)) => EpochEnd::DirectiveChanged,
    }
}

/// Waits for the background fetch of forks. Never returns if there is none.
async fn wait_for_forks<F>(gathering: &mut Option<ForkFetch<F>>) -> (Order, Fetched<F>) {
    let Some((order, found)) = gathering else { return std::future::pending().await };
    (*order, found.await.unwrap_or_else(|_| Err(SinkError::from(StoreError::Stopped).into())))
}

enum WriterAction {
    Write,
    Drain { promotion: PromotionId, deadline: Millis },
    HandOver(HandOver),
    Stop,
}

fn epoch_end_for(error: TierError) -> EpochEnd {
    match error {
        TierError::Sink(SinkError::Late { .. }) => EpochEnd::LeaseLost,
        TierError::Sink(SinkError::Fenced { .. } | SinkError::Sealed { .. }) => EpochEnd::Fenced,
        other => EpochEnd::Failed(other.to_string()),
    }
}
