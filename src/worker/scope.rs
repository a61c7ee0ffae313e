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
pub mod job;
pub mod primary_writer;
pub mod refill;
pub mod scrubber;
pub mod tier;
pub mod validation;

use crate::replication::follower::{Blobs, Follower, Step};
use crate::replication::peers::Regions;
use crate::scope::primary_writer::{EpochEnd, PrimaryWriter};
use crate::scope::tier::{Tier, next_input, take_input};
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::record::Kind;
use cryptorun_client::session::client::{ReleaseOutcome, SessionClient};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::{Directive, HandOver, Want};
use cryptorun_core::model::reconcile::ReconcileResult;
use cryptorun_core::model::scope::{PartitionWrites, Role};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::BootTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The longest wait for a directive or lease change before the current directive is run again.
const WAIT: Duration = Duration::from_millis(500);
/// Delay before a failed step is retried.
const PAUSE: Duration = Duration::from_millis(100);
/// Delay before a failed write is retried. Each attempt reloads the tier's state.
const WRITE_RETRY: Duration = Duration::from_secs(1);
/// A replica that lags its source by at most this many records counts as caught up.
const LEVEL_WITHIN: u64 = 1;

/// The state that a worker reports for a scope, in addition to the sink's view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub role: Role,
    /// The revision of the directive being carried out.
    pub rev: u64,
    /// The token under which the worker writes or follows.
    pub token: Token,
    pub barrier: Option<Position>,
    /// The holder's token, and its deadline for writing the next batch.
    pub due: Option<(Token, BootTime)>,
    /// Lag behind the last source that responded.
    pub records_behind: u64,
    /// The result of the last order to merge forks.
    pub carried: Option<ReconcileResult>,
    /// The number of rows written while this region's clock was quarantined.
    pub misdated: u64,
    /// When the holder's writes started to fail, and the latest error.
    pub failing: Option<(BootTime, String)>,
    /// How long the newest record took from its writer to this replica.
    pub delivery: Option<Millis>,
}

/// The dependencies shared by all operations on one scope.
pub struct ScopeParts {
    pub platform: Platform,
    pub sink: Sink,
    pub session: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub regions: Arc<Regions>,
    pub status: watch::Sender<Status>,
    pub seal_every: Duration,
    /// Copies the files that the scope's records refer to.
    pub blobs: Option<Arc<dyn Blobs>>,
}

/// The first cluster version whose binaries can open a batch log without its oldest segments.
const SHORTENED_SINCE: u32 = 3;

impl ScopeParts {
    pub fn set_rev(&self, rev: u64) {
        set_rev(&self.status, rev);
    }

    /// Seals the local sink if requested, then hands over the lease. Returns `None`, without handing over, if the lease
    /// is not held or the chain does not end with the expected barrier.
    pub async fn hand_over(&self, over: &HandOver) -> Option<ReleaseOutcome> {
        let HandOver { promotion, token, end, seal } = *over;
        let sealed = match seal {
            Some(above) => self.seal(above).await,
            None => false,
        };
        let report = async {
            if sealed {
                self.session.renew_now();
            }
        };
        let view = self.sink.view();
        let behind =
            view.last.is_some_and(|last| last.kind == Kind::Barrier && last.token == token);
        let holds = self.session.holds(self.sink.scope()).is_some_and(|held| held.token == token);
        if view.end != end || !behind || !holds {
            report.await;
            return None;
        }
        // Send the handover first, so that the lease is already released when the leader learns of the last seal.
        let given = self.client.hand_over(self.sink.scope(), promotion, token, end);
        Some(tokio::join!(given, report).0)
    }

    /// Seals the sink under `token`. Returns false if it was already sealed under that token, or if sealing failed.
    async fn seal(&self, token: Token) -> bool {
        if self.sink.view().sealed.is_some_and(|sealed| sealed.token == token) {
            return false;
        }
        match self.sink.seal(token).await {
            Ok(sealed) => {
                let (scope, end) = (self.sink.scope(), sealed.end.seq);
                tracing::info!(%scope, %token, end, "sealed");
                true
            }
            Err(error) => {
                tracing::warn!(scope = %self.sink.scope(), %error, "not sealed");
                false
            }
        }
    }
}

pub struct ScopeWorker<T> {
    parts: ScopeParts,
    tier: T,
    follower: Follower,
    /// Set when records are cut from the chain, and cleared once the replica has caught up.
    rejoining: bool,
    /// The error from acknowledging the epochs, for which the sink is marked as degraded.
    unacknowledged: Option<String>,
}

impl<T: Tier> ScopeWorker<T> {
    pub fn new(parts: ScopeParts, tier: T) -> Self {
        let follower =
            Follower::new(parts.sink.clone(), Arc::clone(&parts.regions), parts.blobs.clone());
        Self { parts, tier, follower, rejoining: false, unacknowledged: None }
    }

    #[boxed]
    pub async fn run(mut self, stop: CancellationToken) {
        // Resume isolated writing if the previous process stopped without ending it.
        if self.parts.sink.is_isolated().await {
            self.tier.go_on_isolated(&self.parts, &stop).await;
        }
        while !stop.is_cancelled() {
            let session = Arc::clone(&self.parts.session);
            let scope = self.parts.sink.scope().clone();
            match session.directive(&scope) {
                Some(directive) => {
                    let status = self.parts.status.clone();
                    let news = news(&session, &status, &directive, &stop);
                    self.act(directive.clone(), &stop, news).await;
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

    async fn act(
        &mut self,
        directive: Directive,
        stop: &CancellationToken,
        news: impl Future<Output = ()>,
    ) {
        self.parts.regions.learn(&directive);
        self.parts.set_rev(directive.rev);
        if !matches!(directive.want, Want::Primary { .. } | Want::Drain { .. }) {
            self.parts.status.send_if_modified(|status| status.failing.take().is_some());
        }
        if directive.cluster_version >= SHORTENED_SINCE {
            self.parts.sink.may_shorten();
        }
        match self.parts.sink.acknowledge(directive.epochs.clone()).await {
            Ok(cut) => {
                if let Some(why) = self.unacknowledged.take() {
                    self.parts.sink.clear_degraded(&why);
                }
                if cut {
                    self.rejoining = true;
                    let token = self.parts.status.borrow().token; // Release the borrow before `set_role` writes.
                    self.set_role(Role::Rejoining, token);
                    self.parts.session.renew_now();
                }
            }
            // The sink is sealed under a token above the last grant. The directive determines the next action.
            Err(crate::storage::fenced_log::fence::SinkError::Fenced { .. }) => {}
            Err(error) => {
                tracing::error!(scope = %directive.scope, %error, "epochs not acknowledged");
                self.unacknowledged = Some(error.to_string());
                self.parts.sink.set_degraded(self.unacknowledged.clone());
                return wait(news).await;
            }
        }
        let held = self.parts.session.holds(&directive.scope);
        match &directive.want {
            Want::Idle => {
                self.set_role(Role::CatchingUp, Token::NONE);
                wait(news).await;
            }
            Want::Primary { token, start } => match held {
                Some(held) if held.token == *token => {
                    self.epoch(&directive, *token, *start, stop, news).await;
                }
                _ if self.goes_on(&directive, *token) => {
                    self.tier.go_on_isolated(&self.parts, stop).await;
                }
                _ => {
                    self.parts.session.renew_now();
                    wait(news).await;
                }
            },
            Want::Drain { token, .. } => match held {
                Some(held) if held.token == *token => {
                    self.epoch(&directive, *token, held.start, stop, news).await;
                }
                _ => wait(news).await,
            },
            Want::HandOver(over) => {
                self.parts.hand_over(over).await;
                wait(news).await;
            }
            Want::Replica { upstream, token } => {
                if let Some(held) = held.filter(|held| held.token <= *token) {
                    // Writing has stopped, so release the lease: the next holder need not wait for it to expire.
                    let end = self.parts.sink.view().end;
                    self.parts.client.release(&directive.scope, held.token, end, None).await;
                }
                self.follow(&directive, upstream.as_ref(), *token, news).await;
            }
            Want::Seal { token } => {
                self.seal(*token).await;
                wait(news).await;
            }
            Want::FetchTail { token, to, from } => {
                self.fetch_tail(*token, *to, from, news).await;
            }
        }
    }

    /// Returns whether to continue in isolation: the policy allows forks, the last record has `token`, and the worker
    /// is cut off from the cluster.
    fn goes_on(&self, directive: &Directive, token: Token) -> bool {
        let wrote = self.parts.sink.view().last.is_some_and(|last| last.token == token);
        let may = directive.partition_writes == PartitionWrites::Fork;
        may && wrote && self.parts.session.is_cut_off()
    }

    async fn epoch(
        &mut self,
        directive: &Directive,
        token: Token,
        start: Position,
        stop: &CancellationToken,
        news: impl Future<Output = ()>,
    ) {
        let view = self.parts.sink.view();
        let goes_on = view.last.is_some_and(|last| last.token == token);
        if !goes_on && view.end != start {
            // The grant assumes a chain that ends at `start`. Fetch any missing records from other regions first.
            return self.follow(directive, None, token, news).await;
        }
        // Bring the store up to date first, or the tier would write the newest records' rows again.
        let end = match self.parts.sink.ensure_stored().await {
            Ok(()) => PrimaryWriter::new(&self.parts, &mut self.tier, token).run(stop).await,
            Err(error) => EpochEnd::Failed(error.to_string()),
        };
        let role = match end {
            EpochEnd::Fenced => Role::Fenced,
            // After a write failure, the worker keeps the lease and serves its existing data.
            EpochEnd::Failed(_) => self.parts.status.borrow().role,
            _ => Role::CatchingUp,
        };
        self.parts.status.send_modify(|status| status.role = role);
        if let EpochEnd::Failed(why) = &end {
            self.write_failed(why);
            drop(tokio::time::timeout(WRITE_RETRY, news).await);
        }
        // After a new directive, leave the renewal to the next action, so that it reports the result, especially a
        // seal. A renewal already in flight would delay that report by a round trip and a commit.
        if end != EpochEnd::Directed {
            self.parts.session.renew_now();
        }
    }

    fn write_failed(&self, why: &str) {
        let now = self.parts.platform.clock.boot();
        self.parts.status.send_modify(|status| {
            let (since, known) = status.failing.take().unwrap_or((now, String::new()));
            if known != why {
                let scope = self.parts.sink.scope();
                tracing::error!(%scope, why, "cannot write; the scope is read-only until this passes or it is moved");
            }
            status.failing = Some((since, why.to_owned()));
        });
    }

    async fn seal(&mut self, token: Token) {
        if self.parts.seal(token).await {
            self.parts.session.renew_now();
        }
    }

    async fn fetch_tail(
        &mut self,
        token: Token,
        to: Position,
        from: &[RegionName],
        news: impl Future<Output = ()>,
    ) {
        self.seal(token).await;
        if self.parts.sink.view().end == to {
            return wait(news).await;
        }
        tokio::select! {
            fetched = self.follower.tail(token, to, from) => match fetched {
                Ok(()) => {
                    tracing::info!(scope = %self.parts.sink.scope(), %token, end = to.seq, "tail fetched");
                    self.parts.session.renew_now();
                }
                Err(why) => {
                    tracing::warn!(scope = %self.parts.sink.scope(), why, "cannot fetch the missing records");
                    tokio::time::sleep(PAUSE).await;
                }
            },
            () = news => {}
        }
    }

    /// Replicates until the directive or the lease changes.
    async fn follow(
        &mut self,
        directive: &Directive,
        upstream: Option<&RegionName>,
        token: Token,
        news: impl Future<Output = ()>,
    ) {
        if self.parts.status.borrow().token != token {
            let role = if self.rejoining { Role::Rejoining } else { Role::CatchingUp };
            self.set_role(role, token);
        }
        tokio::pin!(news);
        loop {
            let step = {
                // Keep the same request in flight while venue events are processed.
                let step = self.follower.step(directive, upstream);
                tokio::pin!(step);
                loop {
                    tokio::select! {
                        step = &mut step => break step,
                        input = next_input(&mut self.tier) => {
                            // An unreadable event log stops the worker through another task.
                            match input {
                                Ok(input) => drop(take_input(&mut self.tier, input).await),
                                Err(_) => tokio::time::sleep(PAUSE).await,
                            }
                        }
                        () = &mut news => return,
                    }
                }
            };
            self.stepped(step, token).await;
        }
    }

    async fn stepped(&mut self, step: Step, token: Token) {
        let view = self.parts.sink.view();
        let behind = self.follower.source_end.seq.saturating_sub(view.end.seq);
        self.parts.status.send_if_modified(|status| {
            std::mem::replace(&mut status.records_behind, behind) != behind
        });
        match step {
            Step::Applied { turning, .. } => {
                let was = self.parts.status.borrow().role;
                let now = self.parts.session.cluster_time();
                // A record fetched while catching up does not measure the link's latency.
                let delivery =
                    view.last.filter(|_| was == Role::Replica).map(|it| now.since(it.sealed_at));
                self.parts.status.send_modify(|status| status.delivery = delivery);
                self.level(behind, token);
                if turning || was != self.parts.status.borrow().role {
                    self.parts.session.renew_now();
                }
                if let Some(reader) = self.tier.reader().filter(|_| !turning)
                    && let Err(error) = reader.followed().await
                {
                    tracing::warn!(scope = %self.parts.sink.scope(), %error, "events not acknowledged");
                }
            }
            Step::Level => self.level(behind, token),
            Step::Copied => {}
            Step::NotGranted => {
                self.parts.session.renew_now();
                tokio::time::sleep(PAUSE).await;
            }
            Step::Sealed => tokio::time::sleep(PAUSE).await,
            Step::Failed(why) => {
                tracing::debug!(scope = %self.parts.sink.scope(), why, "source left");
                tokio::time::sleep(PAUSE / 5).await;
            }
            Step::Diverged(seq) => {
                let why = format!("histories differ at record {seq}");
                tracing::error!(scope = %self.parts.sink.scope(), why, "divergence");
                self.parts.sink.set_degraded(Some(why));
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn level(&mut self, behind: u64, token: Token) {
        if behind <= LEVEL_WITHIN {
            self.rejoining = false;
            self.parts.sink.set_degraded(None);
            self.set_role(Role::Replica, token);
        } else if self.parts.status.borrow().role == Role::Replica {
            self.set_role(Role::CatchingUp, token);
        }
    }

    fn set_role(&self, role: Role, token: Token) {
        self.parts.status.send_if_modified(|status| {
            let changed = status.role != role || status.token != token;
            (status.role, status.token) = (role, token);
            if role != Role::Primary && changed {
                status.barrier = None;
            }
            changed
        });
    }
}

/// Returns when the directive's content or the held token changes, or on shutdown. A new revision with the same content
/// only updates the status, so that a request in flight is not restarted.
async fn news(
    session: &SessionState,
    status: &watch::Sender<Status>,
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
        let said = session.directive(scope).filter(|said| said.same_content(acted_on));
        let Some(said) = said.filter(|_| session.holds(scope).map(|h| h.token) == held) else {
            return;
        };
        set_rev(status, said.rev);
        tokio::select! {
            _ = directives.changed() => {}
            _ = changes.changed() => {}
            () = stop.cancelled() => return,
        }
    }
}

fn set_rev(status: &watch::Sender<Status>, rev: u64) {
    status.send_if_modified(|status| std::mem::replace(&mut status.rev, rev) != rev);
}

/// Waits for a directive or lease change, for at most `RECHECK_INTERVAL`.
async fn wait(news: impl Future<Output = ()>) {
    let _ = tokio::time::timeout(WAIT, news).await;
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
    fn the_same_words_under_a_later_number_interrupt_nothing_and_are_reported() {
        let session = SessionState::new(Arc::new(ManualClock::new(WallTime(0))));
        let (status, stop) = (watch::Sender::new(Status::default()), CancellationToken::new());
        let first = replica(1, Token::NONE);
        session.direct(vec![first.clone()]);
        let mut news = Box::pin(news(&session, &status, &first, &stop));
        assert_eq!(news.as_mut().now_or_never(), None);
        session.direct(vec![replica(2, Token::NONE)]);
        assert_eq!(news.as_mut().now_or_never(), None);
        assert_eq!(status.borrow().rev, 2);
        session.direct(vec![replica(3, Token { incarnation: 0, epoch: 1 })]);
        assert_eq!(news.as_mut().now_or_never(), Some(()));
        assert_eq!(
            status.borrow().rev,
            2,
            "a changed directive's revision is set only when it is carried out"
        );
    }
}
