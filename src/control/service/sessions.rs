//! Operations on the sessions of workers and applications: opening and renewing a session, releasing a lease, and
//! streaming directives (the cluster's instructions to a session).

use super::{ReadQuery, Service};
use crate::caller::Caller;
use crate::log::{read_machine, wait_applied};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::controller::directive::{Directive, directives_for_session};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{
    AuditDataAct, Command, CompareTrades, EndSession, Handover, OpenSession, Outcome,
    RecordUniverse, Release, Renew, Renewed,
};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::model::config::market::{Assignment, AssignmentVersion};
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::model::universe::UniverseChange;
use cryptorun_core::model::users::{Actor, PeopleTable};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{
    Accepted, HandoverRequest, OpenSessionRequest, ReleaseRequest, RenewAnswer, RenewRequest,
    SessionOpened,
};
use cryptorun_platform::lock;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a worker's request waits for this node to apply the committed entry.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of directive lists buffered for a client that reads slowly. Each list replaces the previous list.
const DIRECTIVES_CHANNEL_CAPACITY: usize = 4;

/// The query of a renewal: the versions that the worker already has, so that unchanged data is not sent again.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct KnownVersions {
    /// The log index at which the worker last received its directives (its instructions from the cluster).
    #[serde(rename = "directed")]
    pub directives_index: Option<u64>,
    /// The version of the worker's user table.
    #[serde(rename = "people")]
    pub users_version: Option<u64>,
    /// The current time according to the worker's venues.
    #[serde(rename = "venues")]
    pub venue_time: Option<WallTime>,
}

impl Service {
    /// Handles `POST /v1/sessions`.
    pub async fn open_session(
        &self,
        caller: &Caller,
        request: OpenSessionRequest,
    ) -> ApiResult<SessionOpened> {
        let boot = u64::from_str_radix(&request.boot, 16).ok().filter(|_| request.boot.len() == 16);
        let session = match (&caller.actor, &request.scope) {
            (Actor::Worker(id), None) if request.cluster_version != Some(CLUSTER_VERSION) => {
                return Err(RequestFailure::conflict(format!(
                    "this node has cluster version {CLUSTER_VERSION}, and worker {id} has another; upgrade its host"
                )));
            }
            (Actor::Worker(id), None) => SessionKey { worker: id.as_str().into(), boot: 0 },
            (Actor::Service(name), Some(scope)) if scope.is_application() => {
                // This node may not have applied a new scope or grant yet.
                self.prepare_read(ReadQuery::default()).await?;
                SessionKey::of_application(scope, name, 0)
            }
            (other, _) => {
                return Err(RequestFailure::forbidden(format!(
                    "{other} may not open this session: a worker names no scope, and a service names \
                     an application scope"
                )));
            }
        };
        let boot = boot.ok_or_else(|| {
            RequestFailure::bad_request(format!("boot '{}' is not 16 hex digits", request.boot))
        })?;
        let session = SessionKey { boot, ..session };
        if is_worker(caller)
            && self.log().quorum_lost_for().is_some()
            && caller.spiffe.region.as_str() != self.region().as_str()
        {
            lock(&self.state.outside_commits).asked_from_outside_at = Some(self.boot_time());
        }
        let region = RegionName::from(caller.spiffe.region.as_str());
        let open = OpenSession { session: session.clone(), region, addresses: request.addresses };
        self.read_machine(|machine, _| machine.bar_duplicate(&open))?;
        let command = Command::OpenSession(open);
        let Accepted { index, outcome } = self.submit(caller, None, command).await?;
        let renewed = renewed(outcome)?;
        // Timings are in the configuration, which this node may not have applied yet.
        wait_applied(self.log(), index, APPLY_TIMEOUT).await;
        self.read_machine(|machine, _| {
            let config = &machine.cluster().ok_or(Refusal::NotFounded)?.config;
            Ok(SessionOpened {
                renewed,
                timing: config.timing,
                limits: config.limits,
                directives: directives_for_session(machine, &session),
                people: users_since(machine, caller, None),
                assignment: assignment_since(machine, caller, None),
                assignment_version: announced_version(machine, caller),
            })
        })
    }

    /// Handles `POST /v1/sessions/{id}/renew`. The response omits data that has not changed since `known`.
    pub async fn renew(
        &self,
        caller: &Caller,
        session: SessionKey,
        request: RenewRequest,
        known: KnownVersions,
    ) -> ApiResult<RenewAnswer> {
        if self.cluster_id().is_some_and(|id| id != request.cluster) {
            return Err(RequestFailure::conflict(format!(
                "the session belongs to another cluster, {}",
                request.cluster
            )));
        }
        if let Some(time) = known.venue_time.filter(|_| is_worker(caller)) {
            self.log().clock().record_venue_time(None, time);
        }
        let RenewRequest { seq, report, .. } = request;
        if is_worker(caller) && self.log().quorum_lost_for().is_some() {
            let applied =
                self.read_machine(|it, _| it.sessions().get(&session).map_or(0, |it| it.renew_seq));
            lock(&self.state.outside_commits).record(&session, seq, applied, self.boot_time());
        }
        let renew = Renew { session: session.clone(), seq, report };
        let command = self.read_machine(|machine, _| machine.renewal_command(renew));
        let Accepted { index, outcome } = self.submit_renewal(caller, command).await?;
        let renewed = renewed(outcome)?;
        // Do not wait for this node to apply the renewal. Slightly old directives are safe, because each has a revision
        // (`rev`) that tells the worker how recent it is.
        Ok(self.read_machine(|machine, at| RenewAnswer {
            index,
            wall: self.cluster_time(),
            renewed,
            directed: Some(at),
            directives: match known.directives_index {
                Some(known) if machine.last_change() <= known => Vec::new(),
                _ => directives_for_session(machine, &session),
            },
            people: users_since(machine, caller, known.users_version),
            assignment: assignment_since(machine, caller, known.users_version),
            assignment_version: announced_version(machine, caller),
        }))
    }

    /// Submits a renewal, and resubmits it as soon as the leader changes, because the lease could expire before the
    /// worker retries. This is safe: a duplicate renewal changes nothing and gets the same response.
    async fn submit_renewal(&self, caller: &Caller, command: Command) -> ApiResult<Accepted> {
        let mut leadership = self.log().leadership();
        loop {
            let known = *leadership.borrow_and_update();
            let another = leadership.wait_for(|now| {
                now.leader.is_some() && (now.term, now.leader) != (known.term, known.leader)
            });
            tokio::select! {
                biased;
                answer = self.submit(caller, None, command.clone()) => return answer,
                Ok(_) = another => {}
            }
        }
    }

    /// Handles `DELETE /v1/sessions/{id}`.
    pub async fn end_session(&self, caller: &Caller, session: SessionKey) -> ApiResult<Accepted> {
        self.submit(caller, None, Command::EndSession(EndSession { session })).await
    }

    /// Handles `POST /v1/sessions/{id}/release`.
    pub async fn release(
        &self,
        caller: &Caller,
        session: SessionKey,
        ReleaseRequest { scope, token, end, keep_for_ms }: ReleaseRequest,
    ) -> ApiResult<Accepted> {
        let keep_for = keep_for_ms.map(Millis);
        let command = Command::Release(Release { session, scope, token, end, keep_for });
        self.submit(caller, None, command).await
    }

    /// Handles `POST /v1/sessions/{id}/handover`.
    pub async fn handover(
        &self,
        caller: &Caller,
        session: SessionKey,
        HandoverRequest { promotion, token, end }: HandoverRequest,
    ) -> ApiResult<Accepted> {
        let command = Command::Handover(Handover { session, promotion, token, end });
        self.submit(caller, None, command).await
    }

    /// Handles `POST /v1/sessions/{id}/comparisons`.
    pub async fn compared_trades(
        &self,
        caller: &Caller,
        key: Option<&str>,
        session: SessionKey,
        found: ComparedTrades,
    ) -> ApiResult<Accepted> {
        let command = Command::CompareTrades(CompareTrades { session, found });
        self.submit(caller, key, command).await
    }

    /// Handles `POST /v1/sessions/{id}/acts`.
    pub async fn audit_data_act(
        &self,
        caller: &Caller,
        key: Option<&str>,
        session: SessionKey,
        act: DataAct,
    ) -> ApiResult<Accepted> {
        self.submit(caller, key, Command::AuditDataAct(AuditDataAct { session, act })).await
    }

    /// Handles `POST /v1/sessions/{id}/universe`.
    pub async fn record_universe(
        &self,
        caller: &Caller,
        session: SessionKey,
        change: UniverseChange,
    ) -> ApiResult<Accepted> {
        self.submit(caller, None, Command::RecordUniverse(RecordUniverse { session, change })).await
    }

    /// Handles `GET /v1/assignment`. The response is this node's view; a worker ignores one that is outdated.
    pub fn assignment(&self, caller: &Caller) -> ApiResult<Assignment> {
        self.ensure_not_diverged()?;
        let region = caller.spiffe.region.as_str().into();
        let assignment = self.read_machine(|machine, _| Assignment::of(machine, &region));
        assignment.ok_or_else(|| RequestFailure::conflict("this cluster does not assign symbols"))
    }

    /// Handles `GET /v1/sessions/{id}/directives`: streams the session's directives now and on every change, until the
    /// receiver is dropped or the session ends.
    ///
    /// # Errors
    /// Fails if the session does not exist or belongs to another caller.
    pub fn directives(
        &self,
        caller: &Caller,
        session: SessionKey,
    ) -> ApiResult<mpsc::Receiver<Vec<Directive>>> {
        let owner = match session.application() {
            Some((_, service)) => Actor::Service(service.to_owned()),
            None => Actor::Worker(session.worker.to_string()),
        };
        if caller.actor != owner {
            let why = format!("{} may not read the directives of {owner}", caller.actor);
            return Err(RequestFailure::forbidden(why));
        }
        self.ensure_not_diverged()?;
        let here = RegionName::from(caller.spiffe.region.as_str());
        let own = |machine: &Machine, _| Some(machine.live_session(&session)?.region == here);
        match self.read_machine(own) {
            Some(true) => {}
            Some(false) => {
                let why = format!("session {session} belongs to another region's {owner}");
                return Err(RequestFailure::forbidden(why));
            }
            None => return Err(Refusal::NoSession { session }.into()),
        }
        let (tx, rx) = mpsc::channel(DIRECTIVES_CHANNEL_CAPACITY);
        let log = Arc::clone(&self.deps().log);
        let task = async move {
            let mut last_change = log.last_change();
            let mut last: Option<Vec<Directive>> = None;
            loop {
                let now = read_machine(&*log, |machine, _| {
                    machine
                        .live_session(&session)
                        .map(|_| directives_for_session(machine, &session))
                });
                let is_diverged = log.condition() == Some(NodeCondition::Diverged);
                let Some(now) = now.filter(|_| !is_diverged) else { return };
                if last.as_ref() != Some(&now) {
                    if tx.send(now.clone()).await.is_err() {
                        return;
                    }
                    last = Some(now);
                }
                tokio::select! {
                    changed = last_change.changed() => if changed.is_err() { return },
                    () = tx.closed() => return,
                }
            }
        };
        self.deps().platform.spawn.spawn("directives", Box::pin(task));
        Ok(rx)
    }
}

/// Returns the user table for a worker, if it is newer than version `known`.
fn users_since(machine: &Machine, caller: &Caller, known: Option<u64>) -> Option<PeopleTable> {
    let is_newer = is_worker(caller) && known < Some(machine.cluster()?.config.version);
    is_newer.then(|| machine.people_table())?
}

/// Returns the part of the configuration that tells the workers in the caller's region what to store. Returns `None`
/// unless the caller is a worker, the configuration is newer than version `known`, and no download is announced.
fn assignment_since(machine: &Machine, caller: &Caller, known: Option<u64>) -> Option<Assignment> {
    let is_newer = is_worker(caller) && known < Some(machine.cluster()?.config.version);
    let is_sent = is_newer && announced_version(machine, caller).is_none();
    is_sent.then(|| Assignment::of(machine, &caller.spiffe.region.as_str().into()))?
}

/// Returns the version of a worker's assignment if it has a universe, which may be too large for a renewal.
fn announced_version(machine: &Machine, caller: &Caller) -> Option<AssignmentVersion> {
    let version = AssignmentVersion::of(machine, &caller.spiffe.region.as_str().into())?;
    (is_worker(caller) && version.universe > 0).then_some(version)
}

/// Returns whether the caller is a worker. Applications receive neither the user table nor the symbols.
fn is_worker(caller: &Caller) -> bool {
    matches!(caller.actor, Actor::Worker(_))
}

fn renewed(outcome: Outcome) -> ApiResult<Renewed> {
    match outcome {
        Outcome::Renewed(renewed) => Ok(renewed),
        other => Err(RequestFailure::internal(format!("a renewal was answered with {other:?}"))),
    }
}
