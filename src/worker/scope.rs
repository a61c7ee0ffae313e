//! Runs one scope on one worker: carries out its directive, and writes only while the lease is valid.
//!
//! The directive states the desired role, and only the lease permits writing. The epochs of each new directive are
//! acknowledged first, which raises the fence and cuts an older token's records beyond a later epoch's start. The
//! worker then follows, seals, fetches a tail, writes, hands over or waits.
//!
//! Invariants:
//! 1. Nothing is applied, served as a tail or written before the known epochs are acknowledged.
//! 2. A restrictive directive interrupts any wait. A `Primary` directive alone permits nothing.

pub mod conflict;
pub mod primary_writer;
pub mod refill;
pub mod roster;
pub mod scrubber;
pub mod tier;
pub mod validation;

use crate::replication::follower::{BlobCopier, FollowStep, Follower};
use crate::replication::peers::Regions;
use crate::scope::primary_writer::{EpochEnd, PrimaryWriter};
use crate::scope::tier::{TierWriter, next_input, process_input};
use crate::storage::fenced_log::fence::{Sink, SinkError};
use crate::storage::fenced_log::record::BatchKind;
use cryptorun_client::session::client::{ReleaseOutcome, SessionClient};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::{Directive, HandOver, Want};
use cryptorun_core::model::reconcile::ReconcileResult;
use cryptorun_core::model::scope::{PartitionWrites, SinkRole};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::{Platform, boxed};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The longest wait for a directive or lease change before the current directive is run again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay before a failed write is retried. Each attempt reloads the tier's state.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A replica counts as caught up if it is at most this many records behind the region that it replicates from.
const CAUGHT_UP_LAG_MAX: u64 = 1;

/// The state that a worker reports for a scope, in addition to the state of the scope's sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScopeWorkerStatus {
    pub role: SinkRole,
    /// The revision of the directive being carried out.
    pub rev: u64,
    /// The token under which the worker writes or follows.
    pub token: Token,
    pub barrier: Option<Position>,
    /// The holder's token, and its deadline for writing the next batch.
    pub write_deadline: Option<(Token, BootTime)>,
    /// How many records this replica is behind the region that last responded to it.
    pub records_behind: u64,
    /// The result of the last order to merge forks.
    pub last_merge: Option<ReconcileResult>,
    /// The number of rows that were written while the cluster distrusted (quarantined) this region's clock.
    pub misdated_rows: u64,
    /// When the holder's writes started to fail, and the latest error.
    pub write_failure: Option<(BootTime, String)>,
    /// A record at which this replica's log differs from the holder's.
    pub differs_from_holder_at: Option<u64>,
    /// How long the newest record took from its writer to this replica.
    pub delivery_latency: Option<Millis>,
}

/// The dependencies shared by all operations on one scope.
pub struct ScopeContext {
    pub platform: Platform,
    pub sink: Sink,
    pub session: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub regions: Arc<Regions>,
    pub status: watch::Sender<ScopeWorkerStatus>,
    pub seal_every: Duration,
    /// Copies the files that the scope's records refer to.
    pub blob_copier: Option<Arc<dyn BlobCopier>>,
}

impl ScopeContext {
    pub fn set_rev(&self, rev: u64) {
        set_rev(&self.status, rev);
    }

    /// Seals the local sink if `over` asks for it, then hands the lease over to the next holder. Returns `None`,
    /// without handing over, if the lease is not held or the log does not end with the expected barrier, the holder's
    /// final record.
    pub async fn hand_over(&self, over: &HandOver) -> Option<ReleaseOutcome> {
        let HandOver { promotion, token, end, seal } = *over;
        let sealed = if let Some(above) = seal { self.seal(above).await } else { false };
        let report = async {
            if sealed {
                self.session.renew_now();
            }
        };
        let view = self.sink.view();
        let ends_with_barrier = view
            .last_header
            .is_some_and(|last| last.kind == BatchKind::Barrier && last.token == token);
        let holds = self.session.holds(self.sink.scope()).is_some_and(|held| held.token == token);
        if view.end != end || !ends_with_barrier || !holds {
            report.await;
            return None;
        }
        // Send the handover before the status report, so that the lease is already released when the cluster's leader
        // learns that the last sink is sealed.
        let handover = self.client.hand_over(self.sink.scope(), promotion, token, end);
        Some(tokio::join!(handover, report).0)
    }

    /// Seals the sink under `token`. Returns false if it was already sealed under that token, or if sealing failed.
    async fn seal(&self, token: Token) -> bool {
        if self.sink.view().sealed.is_some_and(|sealed| sealed.token == token) {
            return false;
        }
        let (scope, sealed) = (self.sink.scope(), self.sink.seal(token).await);
        match &sealed {
            Ok(sealed) => tracing::info!(%scope, %token, end = sealed.end.seq, "sealed"),
            Err(error) => tracing::warn!(%scope, %error, "not sealed"),
        }
        sealed.is_ok()
    }
}

pub struct ScopeWorker<T> {
    context: ScopeContext,
    tier: T,
    follower: Follower,
    /// Set when records of an older epoch are removed from the end of the log, and cleared once the replica has caught
    /// up again.
    rejoining: bool,
    /// The error from applying the cluster's committed epochs to the sink, if that failed. The sink is marked as
    /// degraded with this error.
    acknowledge_error: Option<String>,
    /// Whether the status shows a lease that the roster does not let this worker use.
    reports_refusal: bool,
}

impl<T: TierWriter> ScopeWorker<T> {
    pub fn new(context: ScopeContext, tier: T) -> Self {
        let ScopeContext { sink, regions, blob_copier, .. } = &context;
        let follower = Follower::new(sink.clone(), Arc::clone(regions), blob_copier.clone());
        Self {
            context,
            tier,
            follower,
            rejoining: false,
            acknowledge_error: None,
            reports_refusal: false,
        }
    }

    #[boxed]
    pub async fn run(mut self, stop: CancellationToken) {
        // If the previous process stopped while it was cut off from the cluster and writing without a lease, continue
        // in that mode.
        if self.context.sink.is_isolated().await {
            // A region that is not the verified holder only closes its fork, once the cluster responds.
            if !self.context.session.is_permitted(self.context.sink.scope()) {
                stop.run_until_cancelled(self.context.session.heard()).await;
            }
            self.tier.run_isolated(&self.context, &stop).await;
        }
        while !stop.is_cancelled() {
            let session = Arc::clone(&self.context.session);
            let scope = self.context.sink.scope().clone();
            match session.directive(&scope) {
                Some(directive) => {
                    let status = self.context.status.clone();
                    let changed = directive_or_lease_changed(&session, &status, &directive, &stop);
                    self.run_directive(directive.clone(), &stop, changed).await;
                }
                None => {
                    let mut directives = session.watch_directives();
                    tokio::select! {
                        _ = directives.changed() => {}
                        () = stop.cancelled() => {}
                    }
                }
            }
        }
    }

    async fn run_directive(
        &mut self,
        directive: Directive,
        stop: &CancellationToken,
        changed: impl Future<Output = ()>,
    ) {
        self.context.regions.register_peers(&directive);
        self.context.set_rev(directive.rev);
        self.update_write_failure(&directive);
        match self.context.sink.apply_epochs(directive.epochs.clone()).await {
            Ok(cut) => {
                if let Some(cause) = self.acknowledge_error.take() {
                    tracing::info!(scope = %directive.scope, "epochs acknowledged after a failure");
                    self.context.sink.clear_degraded(&cause);
                }
                if cut {
                    self.rejoining = true;
                    let token = self.context.status.borrow().token; // Release the borrow before `set_role` writes.
                    self.set_role(SinkRole::Rejoining, token);
                    self.context.session.renew_now();
                }
            }
            // The sink is sealed under a token that is higher than the last granted one. This needs no handling here:
            // the directive says what to do next.
            Err(SinkError::Fenced { .. }) => {}
            Err(error) => {
                tracing::error!(scope = %directive.scope, %error, "epochs not acknowledged");
                self.acknowledge_error = Some(error.to_string());
                self.context.sink.set_degraded(self.acknowledge_error.clone());
                return wait_for_change(changed).await;
            }
        }
        let held = self.context.session.holds(&directive.scope);
        let granted = self.context.session.granted_token(&directive.scope);
        match &directive.want {
            Want::Idle => {
                // The cluster learns a holder's position, and so the loss of a failover, only from a report under the
                // lease's token.
                let token = granted.filter(|_| self.reports_refusal);
                self.set_role(SinkRole::CatchingUp, token.unwrap_or(Token::NONE));
                wait_for_change(changed).await;
            }
            Want::Primary { token, start } => match held {
                Some(held) if held.token == *token => {
                    self.run_epoch(&directive, *token, *start, stop, changed).await;
                }
                _ if self.should_write_isolated(&directive, *token) => {
                    self.tier.run_isolated(&self.context, stop).await;
                }
                _ => {
                    self.context.session.renew_now();
                    wait_for_change(changed).await;
                }
            },
            Want::Drain { token, .. } => match held {
                Some(held) if held.token == *token => {
                    self.run_epoch(&directive, *token, held.start, stop, changed).await;
                }
                _ => wait_for_change(changed).await,
            },
            Want::HandOver(over) => {
                self.context.hand_over(over).await;
                wait_for_change(changed).await;
            }
            Want::Replica { upstream, token } => {
                if let Some(granted) = granted.filter(|granted| granted <= token) {
                    // Writing has stopped, so release the lease: the next holder need not wait for it to expire.
                    let end = self.context.sink.view().end;
                    self.context.client.release(&directive.scope, granted, end, None).await;
                }
                self.follow(&directive, upstream.as_ref(), *token, changed).await;
            }
            Want::Seal { token } => {
                self.seal(*token).await;
                wait_for_change(changed).await;
            }
            Want::FetchTail { token, to, from } => {
                self.fetch_tail(*token, *to, from, changed).await;
            }
        }
    }

    /// Reports a lease that this worker refuses to use as a write failure, which lets users fail the scope over. Clears
    /// a failure that no longer applies.
    fn update_write_failure(&mut self, Directive { scope, want, .. }: &Directive) {
        let ScopeContext { session, status, platform, .. } = &self.context;
        let refusal = session.granted_token(scope).and(session.directive_refusal(scope));
        let was_refused = std::mem::replace(&mut self.reports_refusal, refusal.is_some());
        if refusal.is_none()
            && !was_refused
            && matches!(want, Want::Primary { .. } | Want::Drain { .. })
        {
            return;
        }
        status.send_if_modified(|status| {
            let before = status.write_failure.take();
            let since = before.as_ref().map_or_else(|| platform.clock.boot(), |(since, _)| *since);
            status.write_failure = refusal.map(|why| (since, why));
            status.write_failure != before
        });
    }

    /// Returns whether to keep writing without a lease. That requires that the scope's policy allows forks, that the
    /// last record was written under `token`, and that the worker is cut off from the cluster.
    fn should_write_isolated(&self, directive: &Directive, token: Token) -> bool {
        let wrote = self.context.sink.view().last_header.is_some_and(|last| last.token == token);
        let may = directive.partition_writes == PartitionWrites::Fork;
        may && wrote && self.context.session.is_cut_off()
    }

    async fn run_epoch(
        &mut self,
        directive: &Directive,
        token: Token,
        start: Position,
        stop: &CancellationToken,
        changed: impl Future<Output = ()>,
    ) {
        let view = self.context.sink.view();
        let continues_epoch = view.last_header.is_some_and(|last| last.token == token);
        if !continues_epoch && view.end != start {
            // The lease was granted for a log that ends at `start`, so first fetch any missing records from other
            // regions.
            return self.follow(directive, None, token, changed).await;
        }
        // Bring the store up to date first, or the tier would write the newest records' rows again.
        let end = match self.context.sink.ensure_stored().await {
            Ok(()) => PrimaryWriter::new(&self.context, &mut self.tier, token).run(stop).await,
            Err(error) => EpochEnd::Failed(error.to_string()),
        };
        let role = match end {
            EpochEnd::Fenced => SinkRole::Fenced,
            // After a write failure, the worker keeps the lease and serves its existing data.
            EpochEnd::Failed(_) => self.context.status.borrow().role,
            _ => SinkRole::CatchingUp,
        };
        self.context.status.send_modify(|status| status.role = role);
        if let EpochEnd::Failed(why) = &end {
            self.record_write_failure(why);
            drop(tokio::time::timeout(WRITE_RETRY_DELAY, changed).await);
        }
        // Renew the session now to report the new state, unless the directive changed. In that case the next action
        // renews it and reports its own result, such as a sealed sink. A renewal already in flight would delay that
        // report by a round trip and a Raft commit.
        if end != EpochEnd::DirectiveChanged {
            self.context.session.renew_now();
        }
    }

    fn record_write_failure(&self, why: &str) {
        let now = self.context.platform.clock.boot();
        self.context.status.send_modify(|status| {
            let (since, known) = status.write_failure.take().unwrap_or((now, String::new()));
            if known != why {
                let scope = self.context.sink.scope();
                tracing::error!(%scope, why, "cannot write; the scope is read-only until this passes or it is moved");
            }
            status.write_failure = Some((since, why.to_owned()));
        });
    }

    async fn seal(&mut self, token: Token) {
        if self.context.seal(token).await {
            self.context.session.renew_now();
        }
    }

    async fn fetch_tail(
        &mut self,
        token: Token,
        to: Position,
        from: &[RegionName],
        changed: impl Future<Output = ()>,
    ) {
        self.seal(token).await;
        if self.context.sink.view().end == to {
            return wait_for_change(changed).await;
        }
        let fetched = tokio::select! {
            fetched = self.follower.fetch_tail(token, to, from) => fetched,
            () = changed => return,
        };
        let scope = self.context.sink.scope();
        if let Err(error) = fetched {
            tracing::warn!(%scope, why = error.to_string(), "cannot fetch the missing records");
            return tokio::time::sleep(RETRY_DELAY).await;
        }
        tracing::info!(%scope, %token, end = to.seq, "tail fetched");
        self.context.session.renew_now();
    }

    /// Replicates until the directive or the lease changes.
    async fn follow(
        &mut self,
        directive: &Directive,
        upstream: Option<&RegionName>,
        token: Token,
        changed: impl Future<Output = ()>,
    ) {
        if self.context.status.borrow().token != token {
            let role = if self.rejoining { SinkRole::Rejoining } else { SinkRole::CatchingUp };
            self.set_role(role, token);
        }
        tokio::pin!(changed);
        loop {
            let step = {
                // Keep the same request in flight while venue events are processed.
                let step = self.follower.step(directive, upstream);
                tokio::pin!(step);
                loop {
                    tokio::select! {
                        step = &mut step => break step,
                        input = next_input(&mut self.tier) => {
                            // The error is not handled here, because another task stops the worker if the event log is
                            // unreadable.
                            match input {
                                Ok(input) => drop(process_input(&mut self.tier, input).await),
                                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                            }
                        }
                        () = &mut changed => return,
                    }
                }
            };
            self.handle_follow_step(step, token).await;
        }
    }

    async fn handle_follow_step(&mut self, step: FollowStep, token: Token) {
        let view = self.context.sink.view();
        let behind = self.follower.source_end.seq.saturating_sub(view.end.seq);
        let differs_at = self.follower.differs_from_holder_at;
        self.context.status.send_if_modified(|status| {
            (std::mem::replace(&mut status.records_behind, behind) != behind)
                | (std::mem::replace(&mut status.differs_from_holder_at, differs_at) != differs_at)
        });
        match step {
            FollowStep::Applied { crosses_epoch, .. } => {
                let was = self.context.status.borrow().role;
                let now = self.context.session.cluster_time();
                // Measure the delivery latency only when caught up, because the age of a record from a backlog says
                // nothing about the link.
                let delivery = view
                    .last_header
                    .filter(|_| was == SinkRole::Replica)
                    .map(|it| now.since(it.sealed_at));
                self.context.status.send_modify(|status| status.delivery_latency = delivery);
                self.update_replica_role(behind, token);
                if crosses_epoch || was != self.context.status.borrow().role {
                    self.context.session.renew_now();
                }
                if let Some(reader) = self.tier.reader().filter(|_| !crosses_epoch)
                    && let Err(error) = reader.acknowledge_replicated().await
                {
                    tracing::warn!(scope = %self.context.sink.scope(), %error, "events not acknowledged");
                }
            }
            FollowStep::CaughtUp => self.update_replica_role(behind, token),
            FollowStep::CopyingRows => {}
            FollowStep::TokenNotGranted => {
                self.context.session.renew_now();
                tokio::time::sleep(RETRY_DELAY).await;
            }
            FollowStep::Sealed => tokio::time::sleep(RETRY_DELAY).await,
            FollowStep::Failed(why) => {
                tracing::debug!(scope = %self.context.sink.scope(), why, "source left");
                tokio::time::sleep(RETRY_DELAY / 5).await;
            }
            FollowStep::Diverged(seq) => {
                let why = format!("histories differ at record {seq}");
                tracing::error!(scope = %self.context.sink.scope(), why, "divergence");
                self.context.sink.set_degraded(Some(why));
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    fn update_replica_role(&mut self, behind: u64, token: Token) {
        if behind <= CAUGHT_UP_LAG_MAX {
            self.rejoining = false;
            self.context.sink.set_degraded(None);
            self.set_role(SinkRole::Replica, token);
        } else if self.context.status.borrow().role == SinkRole::Replica {
            self.set_role(SinkRole::CatchingUp, token);
        }
    }

    fn set_role(&self, role: SinkRole, token: Token) {
        self.context.status.send_if_modified(|status| {
            let changed = status.role != role || status.token != token;
            (status.role, status.token) = (role, token);
            if role != SinkRole::Primary && changed {
                status.barrier = None;
            }
            changed
        });
    }
}

/// Returns when the directive's content or the held token changes, or on shutdown. A new revision with the same content
/// only updates the status, so that a request in flight is not restarted.
async fn directive_or_lease_changed(
    session: &SessionState,
    status: &watch::Sender<ScopeWorkerStatus>,
    acted_on: &Directive,
    stop: &CancellationToken,
) {
    let scope = &acted_on.scope;
    let mut directives = session.watch_directives();
    let mut changes = session.watch_changes();
    let held = session.holds(scope).map(|held| held.token);
    loop {
        directives.borrow_and_update();
        changes.borrow_and_update();
        let latest = session.directive(scope).filter(|latest| latest.same_content(acted_on));
        let Some(latest) = latest.filter(|_| session.holds(scope).map(|h| h.token) == held) else {
            return;
        };
        set_rev(status, latest.rev);
        tokio::select! {
            _ = directives.changed() => {}
            _ = changes.changed() => {}
            () = stop.cancelled() => return,
        }
    }
}

fn set_rev(status: &watch::Sender<ScopeWorkerStatus>, rev: u64) {
    status.send_if_modified(|status| std::mem::replace(&mut status.rev, rev) != rev);
}

/// Waits for a directive or lease change, for at most `RECHECK_INTERVAL`.
async fn wait_for_change(changed: impl Future<Output = ()>) {
    let _ = tokio::time::timeout(RECHECK_INTERVAL, changed).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::scope::{ScopeId, Tier};
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::ManualClock;
    use futures_util::FutureExt;

    fn replica(rev: u64, token: Token) -> Directive {
        let scope = ScopeId::new(Tier::Warm, "global");
        Directive::new(scope, rev, Want::Replica { upstream: None, token })
    }

    #[test]
    fn unchanged_directive_updates_the_revision_without_interrupting() {
        let session = SessionState::new(Arc::new(ManualClock::new(WallTime(0))));
        let (status, stop) =
            (watch::Sender::new(ScopeWorkerStatus::default()), CancellationToken::new());
        let first = replica(1, Token::NONE);
        session.direct(vec![first.clone()]);
        let mut changed = Box::pin(directive_or_lease_changed(&session, &status, &first, &stop));
        assert_eq!(changed.as_mut().now_or_never(), None);
        session.direct(vec![replica(2, Token::NONE)]);
        assert_eq!(changed.as_mut().now_or_never(), None);
        assert_eq!(status.borrow().rev, 2);
        session.direct(vec![replica(3, Token { incarnation: 0, epoch: 1 })]);
        assert_eq!(changed.as_mut().now_or_never(), Some(()));
        let rev = status.borrow().rev;
        assert_eq!(rev, 2, "a changed directive's revision is set only when it is carried out");
    }
}
