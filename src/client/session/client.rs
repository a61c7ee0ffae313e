//! The session client: opens and renews a session, and releases or hands over its leases.
//!
//! One renewal covers all leases. Its send time is read before the first attempt and kept for all retries, to any
//! endpoint. Only a response that matches the outstanding cluster, session and sequence number counts. An attempt that
//! times out stays in flight alongside the next one: during a leader change, requests wait in the nodes, and whichever
//! commits first extends the leases.
//!
//! A lease that the cluster stops extending expires on its own. If the cluster stops responding, all leases are dropped
//! at once, the session is ended, and a new one is opened. Ending the old session frees its leases without waiting for
//! them to expire.
//!
//! Invariants:
//!  1. At most one renewal is outstanding, and each of its attempts stays in flight for as long as a lease lasts.
//!  2. A session is ended only after no lease can be held under it any more.

mod universe;

use crate::session::control::{Answer, Call, CallFailed, Caller, delete, post};
use crate::session::state::{KnownPeople, SessionState};
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::command::{Outcome, Renewed};
use cryptorun_core::model::config::market::{Assignment, AssignmentVersion};
use cryptorun_core::model::config::{CLUSTER_VERSION, ClusterId};
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::refusal::{DUPLICATE_WORKER, NOT_GRANTED};
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::{SessionKey, WorkerAddresses};
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::model::users::PeopleTable;
use cryptorun_core::model::worker_key::TlsKeyProof;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Millis, Profile, Timing};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{
    Accepted, HandoverRequest, OfferRosterRequest, OpenSessionRequest, Problem, ReleaseRequest,
    RenewAnswer, RenewRequest, SessionOpened,
};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::{Platform, boxed, lock};
use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Delay between attempts to open a session.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Delay after a failed renewal attempt, before the next endpoint is tried.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Delay before the event stream that carries the controller's directives is reopened.
const STREAM_RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// Number of renewals after which the local region's node is tried first again.
const PREFER_LOCAL_EVERY_RENEWALS: u64 = 15;
/// The retry deadline for releasing a lease. After it, the lease expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between attempts to send the result of a trade comparison to the cluster.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The time allowed for sending a batch of roster entries, and for the nodes to verify its signatures.
const ROSTER_OFFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The error names with which the cluster permanently refuses an application's session, until its configuration
/// changes.
const PERMANENT_APPLICATION_REFUSALS: [&str; 3] = ["no_scope", "not_a_member", NOT_GRANTED];

/// Builds the status report that is sent with each session renewal. It is called only once per renewal, not per
/// attempt, because building the report may sync the event log.
#[async_trait::async_trait]
pub trait Reporter: Send + Sync {
    async fn report(&self) -> WorkerReport;

    /// Waits until all work under the leases of a lost session has stopped. A worker need not wait, because its sink
    /// checks the lease on each write.
    async fn stopped(&self) {}
}

/// The kind of process that a session belongs to.
#[derive(Clone, Debug)]
pub enum Participant {
    /// A worker. `instance` stays the same across its restarts; see [`SessionKey::instance`].
    Worker { addresses: WorkerAddresses, instance: u32 },
    /// A process that competes for the lease of this application scope.
    Application(ScopeId),
}

pub struct SessionClient {
    platform: Platform,
    caller: Caller,
    state: Arc<SessionState>,
    reporter: Arc<dyn Reporter>,
    participant: Participant,
    /// A refusal from the cluster that a retry would not change.
    rejection: watch::Sender<Option<Problem>>,
    session: Mutex<Option<Session>>,
    /// The Raft log index as of which this session's directives are current. It is sent with renewals, so that the node
    /// need not repeat them.
    directives_index: Mutex<Option<u64>>,
    /// The scopes that this process has held since it last lost a session; `None` before the first loss.
    scopes_held_since_session_loss: Mutex<Option<BTreeSet<ScopeId>>>,
    session_changed: watch::Sender<Option<SessionKey>>,
    assignment_is_outdated: Notify,
}

#[derive(Clone, Debug)]
struct Session {
    cluster: ClusterId,
    key: SessionKey,
    timing: Timing,
}

/// The reason why a session must be replaced.
enum SessionLoss {
    Expired,
    /// The program has called [`SessionState::suspend`].
    Suspended(String),
    Refused(String),
}

/// The outcome of releasing or handing over a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseOutcome {
    Committed,
    /// The cluster committed a refusal of the request.
    Refused(String),
    /// No response arrived. This process nevertheless never uses the lease's fencing token again.
    Unknown,
}

impl SessionClient {
    pub fn new(
        platform: Platform,
        caller: Caller,
        state: Arc<SessionState>,
        reporter: Arc<dyn Reporter>,
        participant: Participant,
    ) -> Arc<Self> {
        Arc::new(Self {
            platform,
            caller,
            state,
            reporter,
            participant,
            rejection: watch::Sender::new(None),
            session: Mutex::default(),
            directives_index: Mutex::default(),
            scopes_held_since_session_loss: Mutex::default(),
            session_changed: watch::Sender::new(None),
            assignment_is_outdated: Notify::new(),
        })
    }

    /// Maintains a session until `stop` is cancelled. Does not end the session: see [`SessionClient::end`].
    #[boxed]
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let (client, token) = (Arc::clone(&self), stop.clone());
        let follow = async move {
            let both = join(client.follow_directives(), client.download_assignments());
            token.run_until_cancelled(both).await;
        };
        let stream = self.platform.spawn.spawn("directives", Box::pin(follow));
        stop.run_until_cancelled(self.maintain_session()).await;
        stream.abort();
    }

    /// Waits until the cluster permanently refuses a session, and returns the reason: a worker is a duplicate, or an
    /// application may not hold its scope.
    pub async fn rejected(&self) -> Problem {
        let mut rejections = self.rejection.subscribe();
        let problem = rejections.wait_for(Option::is_some).await;
        problem.ok().and_then(|problem| problem.clone()).unwrap_or_default()
    }

    async fn maintain_session(&self) {
        let mut is_first = true;
        loop {
            self.state.resumed().await;
            let session = self.open(std::mem::take(&mut is_first)).await;
            tracing::info!(session = %session.key, cluster = %session.cluster, "session opened");
            let lost = self.renew(session.clone()).await;
            let why = match &lost {
                SessionLoss::Expired => {
                    tracing::warn!(session = %session.key, "lease expired");
                    "a lease expired before the cluster responded"
                }
                SessionLoss::Suspended(why) => {
                    tracing::warn!(session = %session.key, why, "session abandoned");
                    why
                }
                SessionLoss::Refused(why) => {
                    tracing::warn!(session = %session.key, why, "session ended by the cluster");
                    why
                }
            };
            self.state.in_trouble(why.to_owned());
            self.state.closed();
            self.set_session(None);
            self.reporter.stopped().await;
            *lock(&self.scopes_held_since_session_loss) = Some(BTreeSet::new());
            // All work under the session has stopped, so end the session. Its leases are free as soon as this request
            // arrives.
            if matches!(lost, SessionLoss::Expired | SessionLoss::Suspended(_)) {
                let call = delete(format!("/v1/sessions/{}", session.key));
                let timeout = session.timing.renew_timeout.to_duration();
                let _: Answer<Box<RawValue>> = self.caller.ask(call, timeout).await;
            }
        }
    }

    async fn open(&self, is_first: bool) -> Session {
        // The cluster's timing profile is not known yet, so use the longest.
        let timing = Timing::of(Profile::Wan);
        loop {
            let random = self.platform.random.next_u64();
            let (boot, addresses, scope) = match &self.participant {
                Participant::Worker { addresses, instance } => {
                    (SessionKey::boot_id(*instance, random), addresses.clone(), None)
                }
                Participant::Application(scope) => {
                    (random, WorkerAddresses::default(), Some(scope.clone()))
                }
            };
            let cluster_version = scope.is_none().then_some(CLUSTER_VERSION);
            let request = OpenSessionRequest {
                cluster_version,
                boot: format!("{boot:016x}"),
                addresses,
                scope,
            };
            match self.commit::<SessionOpened>(post("/v1/sessions", &request), &timing).await {
                Answer::Done(opened) if opened.renewed.session.boot == boot => {
                    self.state.opened(&opened.renewed, opened.timing, opened.limits);
                    *lock(&self.directives_index) = None;
                    let Renewed { cluster, session: key, .. } = opened.renewed;
                    let assignment = (opened.assignment, opened.assignment_version);
                    self.receive(cluster, opened.people, opened.directives, assignment);
                    let session = Session { cluster, key, timing: opened.timing };
                    self.set_session(Some(session.clone()));
                    return session;
                }
                Answer::Done(other) => {
                    let session = other.renewed.session;
                    self.record_open_failure(format!("answer for another session, {session}"));
                }
                Answer::Refused(problem) => {
                    let is_final = match self.participant {
                        // Give up on a duplicate-worker refusal only for the first session. A worker that has already
                        // had a session may have data that the other worker with its name lacks.
                        Participant::Worker { .. } => {
                            is_first && problem.name() == DUPLICATE_WORKER
                        }
                        Participant::Application(_) => {
                            PERMANENT_APPLICATION_REFUSALS.contains(&problem.name())
                        }
                    };
                    if is_final {
                        self.rejection.send_replace(Some(problem.clone()));
                        std::future::pending::<()>().await;
                    }
                    self.record_open_failure(match problem.status {
                    400 => format!("a node cannot read the request; does it run another cluster version? {}", problem.detail),
                    _ => problem.detail,
                    });
                    self.caller.prefer_local_node(); // During an upgrade, another node may have another version.
                }
                Answer::NoAnswer(failed) => self.record_open_failure(failed.what),
            }
            let jitter = Duration::from_millis(self.platform.random.below(200));
            tokio::time::sleep(OPEN_RETRY_DELAY + jitter).await;
        }
    }

    /// Sends a request that the cluster must commit, and that is safe to repeat.
    async fn commit<T: DeserializeOwned>(&self, call: Call, timing: &Timing) -> Answer<T> {
        let (interval, limit) = (timing.renew_timeout, timing.stall_limit());
        self.caller.ask_patiently(call, interval.to_duration(), limit.to_duration()).await
    }

    /// Records why no session could be opened. Each cause is logged only once, because attempts repeat twice a second.
    fn record_open_failure(&self, why: String) {
        if self.state.in_trouble(why.clone()) {
            tracing::warn!(why, "no session with the cluster; retrying");
        }
    }

    async fn renew(&self, session: Session) -> SessionLoss {
        let every = session.timing.renew_every.to_duration();
        loop {
            let begun = self.platform.clock.boot();
            match self.renew_once(&session).await {
                Err(lost) => {
                    self.state.renewals().lost.fetch_add(1, Ordering::Relaxed);
                    return lost;
                }
                Ok(seq) if seq.is_multiple_of(PREFER_LOCAL_EVERY_RENEWALS) => {
                    self.caller.prefer_local_node()
                }
                Ok(_) => {}
            }
            // Measure the interval between the starts of two renewals. Measuring from the end would leave less time on
            // the lease if the Raft leader fails.
            let rest = every.saturating_sub(self.platform.clock.boot() - begun);
            tokio::select! {
                () = tokio::time::sleep(rest) => {}
                () = self.state.renewal_wanted() => {}
            }
        }
    }

    /// After a lost session, marks the scopes in `report` that this process has not held again as resumed. The cluster
    /// then knows that the process survived, and does not count the loss as a crash.
    fn mark_resumed(&self, report: &mut WorkerReport) {
        let mut held = lock(&self.scopes_held_since_session_loss);
        let Some(held) = held.as_mut() else { return };
        for (scope, report) in &mut report.scopes {
            if self.state.holds(scope).is_some() {
                held.insert(scope.clone());
            } else if !held.contains(scope) {
                report.has_resumed = true;
            }
        }
    }

    /// Performs one renewal, including all retries, and returns its sequence number.
    async fn renew_once(&self, session: &Session) -> Result<u64, SessionLoss> {
        let mut report = self.reporter.report().await;
        self.mark_resumed(&mut report);
        // Read the clock before the first attempt. Retries keep that time, because the first attempt may have
        // committed.
        let seq = self.state.attempt();
        let request = RenewRequest { cluster: session.cluster, seq, report };
        let call = post(format!("/v1/sessions/{}/renew", session.key), &request);
        let timeout = session.timing.renew_timeout.to_duration();
        let (count, first) = (self.caller.control().endpoints().max(1), self.caller.preferred());
        let mut in_flight = FuturesUnordered::new();
        for attempt in 0.. {
            if let Some(why) = self.state.suspended() {
                return Err(SessionLoss::Suspended(why));
            }
            if self.state.has_expired() {
                return Err(SessionLoss::Expired);
            }
            let path = format!("{}{}", call.path, self.renewal_query(session.cluster));
            let (call, limit) = (Call { path, ..call.clone() }, session.timing.holder_span());
            let (endpoint, sent_at) = ((first + attempt) % count, self.platform.clock.boot());
            let response = self.caller.once::<RenewAnswer>(endpoint, call, limit.to_duration());
            in_flight.push(async move { (sent_at, response.await) });
            // Accept a response to any attempt: an earlier one that already timed out may complete first.
            let response = tokio::time::timeout(timeout, in_flight.next()).await;
            if let Ok(Some((sent_at, response))) = response
                && self.handle_renew_response(sent_at, response, timeout)?
            {
                let renewals = self.state.renewals();
                let count = if attempt == 0 { &renewals.answered } else { &renewals.retried };
                count.fetch_add(1, Ordering::Relaxed);
                return Ok(seq);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            // If no lease is held and no node responds, the same renewal is retried indefinitely.
            if (attempt + 1).is_multiple_of(count) {
                tokio::time::sleep(RETRY_DELAY * 5).await;
            }
        }
        Err(SessionLoss::Expired)
    }

    /// Processes the response to one attempt. Returns whether it completed the outstanding renewal.
    fn handle_renew_response(
        &self,
        sent_at: BootTime,
        response: Answer<RenewAnswer>,
        timeout: Duration,
    ) -> Result<bool, SessionLoss> {
        match response {
            Answer::Done(response) if self.state.answered(&response.renewed) => {
                let round_trip = self.platform.clock.boot() - sent_at;
                if round_trip <= timeout {
                    // A slower response may have waited for a leader, and is useless for measuring the clock offset.
                    self.state.set_clock_offset(response.wall, round_trip);
                }
                *lock(&self.directives_index) = response.directed;
                let cluster = response.renewed.cluster;
                let assignment = (response.assignment, response.assignment_version);
                self.receive(cluster, response.people, response.directives, assignment);
                for (scope, why) in &response.renewed.withheld {
                    tracing::warn!(%scope, ?why, "lease not extended");
                }
                Ok(true)
            }
            Answer::Done(response) => {
                tracing::warn!(seq = response.renewed.seq, "answer for another renewal ignored");
                Ok(false)
            }
            Answer::Refused(problem) => Err(SessionLoss::Refused(problem.detail)),
            Answer::NoAnswer(failed) => {
                tracing::debug!(error = %failed, "renewal not answered");
                Ok(false)
            }
        }
    }

    /// Returns a renewal's query string, which tells the node the versions of the directives and the user table that it
    /// need not send again, and the venues' time.
    fn renewal_query(&self, cluster: ClusterId) -> String {
        let directed = *lock(&self.directives_index);
        let directed = directed.map(|index| format!("directed={index}"));
        // Report the lower of the user table's and the worker assignment's versions. The saved user table may be newer
        // than the assignment that a lagging node has sent.
        let people = self.state.people_version(cluster);
        let people = people.min(self.state.assignment_version(cluster).or(people));
        let people = people.map(|known| format!("people={known}"));
        let venues = self.state.median_venue_clock(1).map(|time| format!("venues={}", time.0));
        let known: Vec<String> = [directed, people, venues].into_iter().flatten().collect();
        if known.is_empty() { String::new() } else { format!("?{}", known.join("&")) }
    }

    fn receive(
        &self,
        cluster: ClusterId,
        users: Option<PeopleTable>,
        directives: Vec<Directive>,
        (assignment, announced): (Option<Assignment>, Option<AssignmentVersion>),
    ) {
        self.state.receive(users.map(|table| KnownPeople { cluster, table }), directives);
        if let Some(assignment) = assignment {
            self.state.set_assignment(assignment);
        }
        if announced.is_some_and(|version| self.state.lacks_assignment(cluster, version)) {
            self.assignment_is_outdated.notify_one();
        }
    }

    /// Hands a lease over. From this call on, the token is never used again unless the cluster commits a refusal.
    #[boxed]
    pub async fn hand_over(
        &self,
        scope: &ScopeId,
        promotion: PromotionId,
        token: Token,
        end: Position,
    ) -> ReleaseOutcome {
        self.state.relinquish(scope);
        let request = HandoverRequest { promotion, token, end };
        self.send_release("handover", scope, token, &request).await
    }

    /// Releases a lease. `keep_for` asks the cluster to reserve the scope for this worker's return.
    #[boxed]
    pub async fn release(
        &self,
        scope: &ScopeId,
        token: Token,
        end: Position,
        keep_for: Option<Millis>,
    ) -> ReleaseOutcome {
        self.state.relinquish(scope);
        let keep_for_ms = keep_for.map(|span| span.0);
        let request = ReleaseRequest { scope: scope.clone(), token, end, keep_for_ms };
        self.send_release("release", scope, token, &request).await
    }

    async fn send_release(
        &self,
        verb: &str,
        scope: &ScopeId,
        token: Token,
        request: &impl serde::Serialize,
    ) -> ReleaseOutcome {
        let Some(session) = self.current() else { return ReleaseOutcome::Unknown };
        let key = format!("{verb}-{}-{}-{token}-{}", scope.tier, scope.group, session.key);
        let path = format!("/v1/sessions/{}/{verb}", session.key);
        let call = Call { idempotency: Some(key), ..post(path, request) };
        let until = self.platform.clock.boot() + RELEASE_TIMEOUT;
        while self.platform.clock.boot() < until {
            match self.commit::<Accepted>(call.clone(), &session.timing).await {
                Answer::Done(Accepted { outcome, index }) => {
                    let granted = matches!(outcome, Outcome::Granted { .. } | Outcome::Done);
                    tracing::info!(%scope, %token, verb, index, granted, "lease released");
                    self.state.renew_now();
                    return ReleaseOutcome::Committed;
                }
                Answer::Refused(problem) => {
                    tracing::warn!(%scope, %token, verb, why = %problem.detail, "refused");
                    self.state.refused(scope, token);
                    return ReleaseOutcome::Refused(problem.detail);
                }
                Answer::NoAnswer(failed) => {
                    tracing::warn!(%scope, %token, verb, error = %failed, "no answer");
                    tokio::time::sleep(RETRY_DELAY * 5).await;
                }
            }
        }
        ReleaseOutcome::Unknown
    }

    /// Sends each result of comparing trades that arrives on `compared` to the cluster's audit log, retrying until the
    /// cluster responds.
    #[boxed]
    pub async fn report_comparison(
        self: Arc<Self>,
        mut compared: mpsc::UnboundedReceiver<ComparedTrades>,
    ) {
        while let Some(found) = compared.recv().await {
            let key = format!("compared-{:016x}", self.platform.random.next_u64());
            while !self.try_report_comparison(&key, &found).await {
                tokio::time::sleep(REPORT_RETRY_DELAY).await;
            }
        }
    }

    async fn try_report_comparison(&self, key: &str, found: &ComparedTrades) -> bool {
        let Some(session) = self.current() else { return false };
        let path = format!("/v1/sessions/{}/comparisons", session.key);
        let call = Call { idempotency: Some(key.to_owned()), ..post(path, found) };
        match self.commit::<Accepted>(call, &session.timing).await {
            Answer::Done(_) => true,
            Answer::Refused(problem) => {
                tracing::warn!(why = problem.detail, "cannot audit a trade comparison");
                true
            }
            Answer::NoAnswer(_) => false,
        }
    }

    /// Commits an audit entry for a destructive request, which may proceed only afterwards.
    ///
    /// # Errors
    /// The entry is not known to be committed, for the returned reason.
    #[boxed]
    pub async fn audit(&self, act: &DataAct) -> Result<(), String> {
        match self.announce(act).await {
            Answer::Done(_) => Ok(()),
            Answer::Refused(problem) => Err(problem.detail),
            Answer::NoAnswer(failed) => Err(failed.to_string()),
        }
    }

    /// Works like [`Self::audit`], and returns the cluster's response. A refusal may hold the permit that the act needs.
    #[boxed]
    pub async fn announce(&self, act: &DataAct) -> Answer<Accepted> {
        let Some(session) = self.current() else {
            let what = "this worker has no session with the cluster".to_owned();
            return Answer::NoAnswer(CallFailed { sent: false, what });
        };
        let key = format!("act-{:016x}", self.platform.random.next_u64());
        let path = format!("/v1/sessions/{}/acts", session.key);
        let call = Call { idempotency: Some(key), ..post(path, act) };
        self.commit(call, &session.timing).await
    }

    /// Offers this worker's key, with its signature of the TLS key that it uses. It is safe to repeat an offer.
    #[boxed]
    pub async fn offer_worker_key(&self, proof: &TlsKeyProof) -> Answer<Accepted> {
        let timing = self.current().map_or(Timing::of(Profile::Wan), |it| it.timing);
        self.commit(post("/v1/roster/workers", proof), &timing).await
    }

    /// Offers consecutive roster entries that the cluster lacks. It is safe to repeat an offer.
    #[boxed]
    pub async fn offer_roster(&self, entries: &[SignedStatement]) -> Answer<Accepted> {
        let call = post("/v1/roster/entries", &OfferRosterRequest { entries: entries.to_vec() });
        self.caller.ask(call, ROSTER_OFFER_TIMEOUT).await
    }

    /// Ends the session. Call it only after all work under its leases has stopped.
    #[boxed]
    pub async fn end(&self) {
        let Some(session) = self.current() else { return };
        self.state.closed();
        let timeout = session.timing.renew_timeout.to_duration();
        let call = delete(format!("/v1/sessions/{}", session.key));
        if let Answer::NoAnswer(failed) = self.caller.ask::<Box<RawValue>>(call, timeout).await {
            tracing::warn!(error = %failed, "cannot end the session; it will expire");
        }
    }

    pub fn session(&self) -> Option<SessionKey> {
        self.current().map(|session| session.key)
    }

    /// Returns a receiver of the current session.
    pub fn watch_session(&self) -> watch::Receiver<Option<SessionKey>> {
        self.session_changed.subscribe()
    }

    async fn follow_directives(&self) {
        let mut sessions = self.session_changed.subscribe();
        loop {
            let session = sessions.borrow_and_update().clone();
            let Some(key) = session else {
                if sessions.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let endpoint = self.caller.preferred();
            let control = Arc::clone(self.caller.control());
            if let Some(mut events) = control.directives(endpoint, &key.to_string()).await {
                loop {
                    let event = tokio::select! {
                        event = events.next() => event,
                        _ = sessions.changed() => break,
                    };
                    match event {
                        Some(Ok(event)) => self.state.direct(parse_directives(&event.data)),
                        Some(Err(_)) | None => break,
                    }
                }
            }
            tokio::time::sleep(STREAM_RECONNECT_DELAY).await;
        }
    }

    fn current(&self) -> Option<Session> {
        lock(&self.session).clone()
    }

    fn set_session(&self, session: Option<Session>) {
        let mut current = lock(&self.session);
        self.session_changed.send_replace(session.as_ref().map(|session| session.key.clone()));
        *current = session;
    }
}

/// Parses an event's data, which is one directive or a list of directives.
fn parse_directives(data: &str) -> Vec<Directive> {
    serde_json::from_str::<Vec<Directive>>(data)
        .or_else(|_| serde_json::from_str::<Directive>(data).map(|one| vec![one]))
        .unwrap_or_else(|error| {
            if data.trim_start().starts_with(['{', '[']) {
                tracing::warn!(%error, "a directive cannot be read");
            }
            Vec::new()
        })
}

#[cfg(test)]
mod tests;
