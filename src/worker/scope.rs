//! One scope at one worker: does what the directive says, and writes only while the lease lives.
//!
//! The directive is where to go, the lease is what allows it. Before anything else each new
//! directive's epochs are acknowledged: the fence goes up and what lies beyond a later epoch's
//! start is cut. Then: follow, seal, fetch a tail, write, hand over, or wait.
//!
//! What always holds:
//!  1. nothing is applied, served as a tail or written before the epochs known are acknowledged;
//!  2. a restrictive directive interrupts whatever waits; `Primary` alone allows nothing.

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

/// While there is nothing to do but wait for news.
const WAIT: Duration = Duration::from_millis(500);
/// After something failed that will be tried again.
const PAUSE: Duration = Duration::from_millis(100);
/// After a failed write. Each attempt reloads the tier's state.
const WRITE_RETRY: Duration = Duration::from_secs(1);
/// Records behind a source that count as level.
const LEVEL_WITHIN: u64 = 1;

/// What reports say of a scope beyond what its sink knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub role: Role,
    /// The directive it obeys.
    pub rev: u64,
    /// Written or followed under.
    pub token: Token,
    pub barrier: Option<Position>,
    /// The time by which the holder of a token must have written its next batch.
    pub due: Option<(Token, BootTime)>,
    /// Behind the source that last answered, in records.
    pub records_behind: u64,
    /// What came of the last order to take forks back in.
    pub carried: Option<ReconcileResult>,
    /// Rows that it wrote while its region's clock was in quarantine.
    pub misdated: u64,
    /// Since when the holder's writes have failed, and why.
    pub failing: Option<(BootTime, String)>,
    /// How long the newest record took from its writer to this replica.
    pub delivery: Option<Millis>,
}

/// What the acts of one scope share.
pub struct ScopeParts {
    pub platform: Platform,
    pub sink: Sink,
    pub session: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub regions: Arc<Regions>,
    pub status: watch::Sender<Status>,
    pub seal_every: Duration,
    /// What its records name beside the log.
    pub blobs: Option<Arc<dyn Blobs>>,
}

/// The cluster version whose programs open a batch log that has lost its oldest segments.
const SHORTENED_SINCE: u32 = 3;

impl ScopeParts {
    pub fn set_rev(&self, rev: u64) {
        set_rev(&self.status, rev);
    }

    /// Seals the own sink and passes the lease on behind a barrier; none when it is not held, or the
    /// chain does not end with that barrier.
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
        // First the hand-over: when the leader hears of the last seal, the lease is to be gone.
        let given = self.client.hand_over(self.sink.scope(), promotion, token, end);
        Some(tokio::join!(given, report).0)
    }

    /// Whether the sink was sealed for this token now.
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
    /// Records were cut: on the way back until level again.
    rejoining: bool,
    /// Why the epochs were not acknowledged, and the data is said to be degraded.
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
        // An earlier life did, and did not come to an end with it.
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
                    let token = self.parts.status.borrow().token; // Not borrowed while it is set.
                    self.set_role(Role::Rejoining, token);
                    self.parts.session.renew_now();
                }
            }
            // A seal above the last grant is on: the directive says what to do about it.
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
                    // It stopped to get here; the next holder need not wait for the lease to end.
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

    /// Whether it was the writer until nobody answered any more, and is to go on.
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
            // The grant says that we have it all; what is missing comes from the others.
            return self.follow(directive, None, token, news).await;
        }
        // A tier that began from a store without the newest records would write their rows again.
        let end = match self.parts.sink.ensure_stored().await {
            Ok(()) => PrimaryWriter::new(&self.parts, &mut self.tier, token).run(stop).await,
            Err(error) => EpochEnd::Failed(error.to_string()),
        };
        let role = match end {
            EpochEnd::Fenced => Role::Fenced,
            // It keeps the lease and serves what it has.
            EpochEnd::Failed(_) => self.parts.status.borrow().role,
            _ => Role::CatchingUp,
        };
        self.parts.status.send_modify(|status| status.role = role);
        if let EpochEnd::Failed(why) = &end {
            self.write_failed(why);
            drop(tokio::time::timeout(WRITE_RETRY, news).await);
        }
        // Directed: what it does next is told with it, a seal above all. A renewal on its way already
        // would hold that back by a round trip and a commit.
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

    /// Follows until there is news.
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
                // Asked once, whatever comes from the venue meanwhile.
                let step = self.follower.step(directive, upstream);
                tokio::pin!(step);
                loop {
                    tokio::select! {
                        step = &mut step => break step,
                        input = next_input(&mut self.tier) => {
                            // A log that cannot be read stops the worker elsewhere.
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
                // A record that is fetched while catching up says nothing about the link.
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

/// Returns when what the scope's directive says, or what is held of it, is no longer as it was. A
/// later number on the same words is obeyed as it stands: a question under way is not asked anew.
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

/// Waits for news, and no longer than is good for trying again.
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
        assert_eq!(status.borrow().rev, 2, "whoever acts on it says so");
    }
}
