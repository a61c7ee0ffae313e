//! Acquires and holds the lease of an application scope.
//!
//! A [`Candidate`] keeps a session and waits for the lease. A [`Tenure`] is the permission to work under one fencing
//! token, and dropping it tells the cluster that the work has stopped. See `examples/hold.rs`.
//!
//! Invariant: a lease is handed over or released only while no [`Tenure`] exists.

mod candidate_state;
mod job;
#[cfg(test)]
mod tests;

pub use job::Turn;

use crate::session::client::{Participant, SessionClient};
use crate::session::clock_rate::watch_clocks;
use crate::session::control::{Caller, HttpsControl};
use crate::session::state::SessionState;
use candidate_state::{CandidateState, ChangeWatcher};
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::Timing;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Problem;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::https::HttpsClient;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::tls::{Expect, TlsStore};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Time limit for releasing the lease and ending the session. After it, the lease is left to expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a process cannot hold a scope.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    #[error("{0} is not an application scope, such as app/scanner; only workers can hold it")]
    NotAnApplication(ScopeId),
    #[error("a lease needs a service's certificate, but this one is for {0}")]
    NotAService(Box<SpiffeId>),
    /// The scope is unknown or not granted, or this region is not one of its members.
    #[error("{}", .0.detail)]
    Rejected(Box<Problem>),
    #[error("token {0} does not fit a 64-bit integer; use a scope with a new name")]
    TokenOverflow(Token),
}

/// A process that competes for the lease of an application scope on behalf of its region. Dropping this value stops the
/// lease renewals.
pub struct Candidate {
    shared: Arc<CandidateState>,
    client: Arc<SessionClient>,
    tasks: CancellationToken,
    _cancel_on_drop: DropGuard,
}

/// The permission to work under one fencing token. Drop it only after the work has stopped.
pub struct Tenure {
    shared: Arc<CandidateState>,
    token: Token,
    fencing_token: i64,
}

/// The reason why work must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The scope is moving to another holder. The lease is renewed for up to 30 s while the work finishes.
    Requested,
    /// The lease could not be renewed. The work must stop within [`Tenure::valid_for`].
    Expiring,
}

impl Candidate {
    /// Connects to the nodes at `endpoints`. The certificate names the service and its region.
    ///
    /// # Errors
    /// The scope is not an application scope, or the certificate is not a service certificate.
    pub fn join(
        scope: ScopeId,
        endpoints: Vec<String>,
        tls: &Arc<TlsStore>,
    ) -> Result<Self, LeaseError> {
        let id = tls.id();
        if !scope.is_application() {
            return Err(LeaseError::NotAnApplication(scope));
        }
        if id.class != IdentityClass::Service {
            return Err(LeaseError::NotAService(Box::new(id)));
        }
        let platform = Platform::real(PathBuf::new());
        let control =
            HttpsControl::new(HttpsClient::new(tls, Expect::nodes(&id.cluster)), endpoints);
        let candidate = Self::start(scope, Caller::new(Arc::new(control)), &platform);
        platform.spawn.spawn("tls", Box::pin(Arc::clone(tls).watch(candidate.tasks.clone())));
        Ok(candidate)
    }

    /// Starts a candidate on an injected network and clock.
    #[doc(hidden)]
    pub fn start(scope: ScopeId, control: Caller, platform: &Platform) -> Self {
        let state = SessionState::new(Arc::clone(&platform.clock));
        let shared =
            CandidateState::new(scope.clone(), Arc::clone(&state), Arc::clone(&platform.clock));
        let client = SessionClient::new(
            platform.clone(),
            control,
            Arc::clone(&state),
            shared.clone(),
            Participant::Application(scope),
        );
        let (tasks, spawn) = (CancellationToken::new(), &platform.spawn);
        spawn.spawn("session", Box::pin(Arc::clone(&client).run(tasks.clone())));
        spawn.spawn("clocks", Box::pin(watch_clocks(platform.clone(), state, tasks.clone())));
        let (stop, following) =
            (tasks.clone(), follow_directives(Arc::clone(&shared), Arc::clone(&client)));
        spawn.spawn(
            "lease",
            Box::pin(async move { stop.run_until_cancelled(following).await.unwrap_or(()) }),
        );
        Self { shared, client, _cancel_on_drop: tasks.clone().drop_guard(), tasks }
    }

    /// Waits until this process holds the lease and any [`Tenure`] from an earlier call has been dropped. Cancel safe.
    ///
    /// # Errors
    /// The cluster does not let this service hold the scope. An unreachable cluster is retried instead.
    pub async fn acquire(&self) -> Result<Tenure, LeaseError> {
        let mut changes = ChangeWatcher::of(&self.shared);
        loop {
            if let Some(token) = self.shared.startable_token() {
                let fencing_token = token.to_integer().ok_or(LeaseError::TokenOverflow(token))?;
                if self.shared.begin(token) {
                    return Ok(Tenure { shared: Arc::clone(&self.shared), token, fencing_token });
                }
            }
            tokio::select! {
                () = changes.next() => {}
                problem = self.client.rejected() => return Err(LeaseError::Rejected(Box::new(problem))),
            }
        }
    }

    /// Reports that the application's work failed. `cryptorun status` shows the failure until
    /// [`Candidate::clear_failure`] is called or another process holds the scope. If `keeps_failing` is set, the holder
    /// counts as degraded and the controller starts a failover.
    pub fn report_failure(&self, cause: String, keeps_failing: bool) {
        self.shared.set_failure(Some((cause, keeps_failing)));
    }

    /// Stops reporting the failure that was passed to [`Candidate::report_failure`].
    pub fn clear_failure(&self) {
        self.shared.set_failure(None);
    }

    /// Returns whether a failure is being reported.
    pub fn has_failure(&self) -> bool {
        self.shared.has_failure()
    }

    /// Returns the session's client and state, for the simulator.
    #[doc(hidden)]
    pub fn session(&self) -> (&Arc<SessionClient>, &Arc<SessionState>) {
        (&self.client, &self.shared.state)
    }

    /// Waits until the current [`Tenure`], if any, is dropped. Then releases the lease and ends the session.
    pub async fn leave(&self) {
        self.shared.wait_until_idle().await;
        let end_session = async {
            let scope = &self.shared.scope;
            // Do not release the lease of a scheduled job, because the cluster would grant it to this process again
            // before the session ends.
            let held = self.shared.state.holds(scope).filter(|_| !self.shared.is_job());
            // Stop renewing first, or the renewal loop would replace the ended session with a new one.
            self.tasks.cancel();
            if let Some(held) = held {
                self.client.release(scope, held.token, Position::START, None).await;
            }
            self.client.end().await;
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, end_session).await.is_err() {
            tracing::warn!("cannot reach the cluster to end the session; it will expire");
        }
    }
}

impl Tenure {
    /// Returns the fencing token to send with every write. Any process that holds the lease later gets a higher token.
    pub fn fencing_token(&self) -> i64 {
        self.fencing_token
    }

    /// Returns the fencing token in the form that `cryptorun status` shows.
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns the `CLOCK_BOOTTIME` time until which the lease is guaranteed, or `None` if it has ended.
    pub fn deadline(&self) -> Option<BootTime> {
        self.shared.deadline(self.token)
    }

    /// Returns how much longer the lease is guaranteed to be valid.
    pub fn valid_for(&self) -> Duration {
        self.deadline().map_or(Duration::ZERO, |deadline| deadline - self.shared.clock.boot())
    }

    /// Returns the cluster's lease timings.
    pub fn timing(&self) -> Timing {
        self.shared.timing()
    }

    /// Reports that the work has begun, which completes a promotion's `activate` step.
    pub fn started(&self) {
        self.shared.started(self.token);
    }

    /// Returns why the work must stop, if it must.
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.shared.stop_reason(self.token)
    }

    /// Waits until the work must stop. Cancel safe.
    pub async fn must_stop(&self) -> StopReason {
        let mut changes = ChangeWatcher::of(&self.shared);
        loop {
            if let Some(reason) = self.stop_reason() {
                return reason;
            }
            let notice = self.valid_for().saturating_sub(self.shared.expiry_notice());
            tokio::select! {
                () = changes.next() => {}
                () = tokio::time::sleep(notice) => {}
            }
        }
    }

    /// Waits until the deadline differs from `known`, and returns it. Cancel safe.
    pub async fn next_deadline(&self, known: Option<BootTime>) -> Option<BootTime> {
        let mut changes = ChangeWatcher::of(&self.shared);
        while self.deadline() == known {
            changes.next().await;
        }
        self.deadline()
    }
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.shared.end();
    }
}

/// Follows the controller's directives (instructions) for the scope: reports the result of each, and hands over or
/// releases the lease when told to.
async fn follow_directives(candidate: Arc<CandidateState>, client: Arc<SessionClient>) {
    let (scope, state) = (&candidate.scope, &candidate.state);
    let (mut changes, mut reported) = (ChangeWatcher::of(&candidate), None);
    loop {
        let report = Some(candidate.scope_report());
        if reported != report {
            reported = report;
            state.renew_now();
        }
        let held = state.holds(scope).map(|held| held.token).filter(|_| candidate.is_idle());
        match (state.directive(scope).map(|directive| directive.want), held) {
            (Some(Want::HandOver(order)), Some(token)) if order.token == token => {
                client.hand_over(scope, order.promotion, token, order.end).await;
            }
            // Release only if the directive names the held token. A directive with an older token was issued before
            // this lease was granted.
            (Some(Want::Replica { token: known, .. }), Some(token)) if known == token => {
                client.release(scope, token, Position::START, None).await;
            }
            _ => {}
        }
        changes.next().await;
    }
}
