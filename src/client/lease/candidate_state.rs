//! The state of a process that competes for a lease: whether its work is running, and what its next renewal reports.

use super::StopReason;
use crate::session::client::Reporter;
use crate::session::state::SessionState;
use cryptorun_core::controller::directive::{Directive, HandOver, Want};
use cryptorun_core::model::application::JobState;
use cryptorun_core::model::job::JobResult;
use cryptorun_core::model::report::{ScopeReport, Sealed, WorkerReport};
use cryptorun_core::model::scope::{ScopeId, SinkRole};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Profile, Timing, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::{BootTime, Clock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Work is told to stop once the lease's remaining time falls to its TTL divided by this number. An earlier warning
/// would stop a healthy holder during a Raft election.
const EXPIRY_NOTICE_DIVISOR: u32 = 20;

pub(super) struct CandidateState {
    pub scope: ScopeId,
    pub state: Arc<SessionState>,
    pub clock: Arc<dyn Clock>,
    work: watch::Sender<Work>,
}

#[derive(Default)]
struct Work {
    is_running: bool,
    /// The highest fencing token that this process has worked under or has been told to fence with. No work starts
    /// under a lower token.
    highest_token: Token,
    started: Option<(Token, WallTime)>,
    stopped: Option<WallTime>,
    /// The cause of the reported failure, and whether the work keeps failing.
    failure: Option<(String, bool)>,
    job: Option<JobState>,
    job_result: Option<JobResult>,
}

/// Waits for changes to the controller's directives, the held leases or the state of the application's work.
pub(super) struct ChangeWatcher {
    directives: watch::Receiver<Arc<BTreeMap<ScopeId, Directive>>>,
    leases: watch::Receiver<u64>,
    work: watch::Receiver<Work>,
}

impl CandidateState {
    pub fn new(scope: ScopeId, state: Arc<SessionState>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { scope, state, clock, work: watch::Sender::default() })
    }

    /// Returns the fencing token under which work may start now, if any.
    pub fn startable_token(&self) -> Option<Token> {
        let token = self.state.holds(&self.scope)?.token;
        let is_directed =
            matches!(self.directed_state()?, Want::Primary { token: told, .. } if told == token);
        (is_directed && self.stop_reason(token).is_none()).then_some(token)
    }

    /// Marks the work as running. Returns false if it is already running, or if `token` is lower than a token that this
    /// process has already used or fenced with.
    pub fn begin(&self, token: Token) -> bool {
        self.work.send_if_modified(|work| {
            let may_begin = !work.is_running && token >= work.highest_token;
            if may_begin {
                (work.is_running, work.highest_token) = (true, token);
            }
            may_begin
        })
    }

    pub fn started(&self, token: Token) {
        let now = self.state.cluster_time();
        self.work.send_modify(|work| {
            work.started = work.started.filter(|(known, _)| *known == token).or(Some((token, now)));
        });
    }

    pub fn end(&self) {
        let now = self.state.cluster_time();
        self.work.send_modify(|work| (work.is_running, work.stopped) = (false, Some(now)));
    }

    pub fn set_failure(&self, failure: Option<(String, bool)>) {
        self.work.send_modify(|work| work.failure = failure);
    }

    pub fn set_job(&self, state: JobState) {
        self.work.send_modify(|work| work.job = Some(state));
    }

    pub fn set_job_result(&self, result: JobResult) {
        self.work.send_modify(|work| work.job_result = Some(result));
    }

    pub fn is_job(&self) -> bool {
        self.work.borrow().job.is_some()
    }

    pub fn has_failure(&self) -> bool {
        self.work.borrow().failure.is_some()
    }

    pub fn is_idle(&self) -> bool {
        !self.work.borrow().is_running
    }

    pub async fn wait_until_idle(&self) {
        // The sender is part of `self`, so the wait cannot fail.
        drop(self.work.subscribe().wait_for(|work| !work.is_running).await);
    }

    pub fn deadline(&self, token: Token) -> Option<BootTime> {
        let held = self.state.holds(&self.scope).filter(|held| held.token == token)?;
        Some(BootTime(held.deadline))
    }

    pub fn timing(&self) -> Timing {
        self.state.timing().unwrap_or(Timing::of(Profile::Wan))
    }

    pub fn expiry_notice(&self) -> Duration {
        self.timing().ttl.to_duration() / EXPIRY_NOTICE_DIVISOR
    }

    pub fn stop_reason(&self, token: Token) -> Option<StopReason> {
        let left = self.deadline(token).map(|deadline| deadline - self.clock.boot());
        if left.is_none_or(|left| left <= self.expiry_notice()) {
            return Some(StopReason::Expiring);
        }
        let may_continue =
            matches!(self.directed_state()?, Want::Primary { token: told, .. } if told == token);
        (!may_continue).then_some(StopReason::Requested)
    }

    /// Builds this scope's status for the next renewal. The status confirms a drain (`barrier`) or the fencing of older
    /// tokens (`sealed`) only while no work is running.
    pub fn scope_report(&self) -> ScopeReport {
        let directive = self.state.directive(&self.scope);
        let want = directive.as_ref().map(|directive| &directive.want);
        let held = self.state.holds(&self.scope).map(|held| held.token);
        let (seal, followed) = match want {
            Some(Want::Seal { token } | Want::FetchTail { token, .. }) => (Some(*token), None),
            Some(Want::HandOver(HandOver { seal, .. })) => (*seal, None),
            Some(Want::Replica { token, upstream }) => (None, upstream.as_ref().map(|_| *token)),
            _ => (None, None),
        };
        let mut report = ScopeReport {
            role: if held.is_some() { SinkRole::Primary } else { SinkRole::Replica },
            rev: directive.as_ref().map_or(0, |directive| directive.rev),
            ..ScopeReport::default()
        };
        self.work.send_if_modified(|work| {
            let seal = seal.filter(|_| !work.is_running);
            work.highest_token = work.highest_token.max(seal.unwrap_or_default());
            // Clear this process's failure once another process holds the scope, so that the scope can move back here.
            work.failure.take_if(|_| followed.is_some() && held.is_none());
            let is_draining = matches!(want, Some(Want::Drain { .. } | Want::HandOver(_)));
            report.token = held.or(followed).unwrap_or(work.highest_token);
            report.highest = work.highest_token;
            report.sealed = seal.map(|token| Sealed { token, end: Position::START });
            report.barrier = (is_draining && !work.is_running).then_some(Position::START);
            report.first_visible = work.started.filter(|it| Some(it.0) == held).map(|it| it.1);
            report.last_visible = work.stopped;
            if let Some(state) = work.job {
                report.job = Some(state);
            }
            if let Some(result) = work.job_result {
                report.job_result = Some(result);
            }
            if let Some((cause, keeps_failing)) = &work.failure {
                report.set_program_failure(cause, *keeps_failing && held.is_some());
            }
            false
        });
        report
    }

    fn directed_state(&self) -> Option<Want> {
        self.state.directive(&self.scope).map(|directive| directive.want)
    }
}

#[async_trait::async_trait]
impl Reporter for CandidateState {
    async fn report(&self) -> WorkerReport {
        WorkerReport::of_application(self.scope.clone(), self.scope_report())
    }

    async fn stopped(&self) {
        self.wait_until_idle().await;
    }
}

impl ChangeWatcher {
    pub fn of(candidate: &CandidateState) -> Self {
        Self {
            directives: candidate.state.watch_directives(),
            leases: candidate.state.watch_changes(),
            work: candidate.work.subscribe(),
        }
    }

    /// Waits for the next change. The caller keeps the [`CandidateState`] alive, so no sender is dropped.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.directives.changed() => {}
            _ = self.leases.changed() => {}
            _ = self.work.changed() => {}
        }
    }
}
