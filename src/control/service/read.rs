//! Read operations. They are linearizable unless the client requests weaker consistency.

use super::{Service, resolve_region, resolve_scope};
use crate::caller::Caller;
use crate::log::{ReadInfo, wait_applied};
use crate::problem::{ApiResult, RequestFailure};
use crate::views::universe::{Membership, universe_status};
use crate::views::{self, ReadContext};
use cryptorun_core::controller::explain::explain;
use cryptorun_core::controller::incident::LocalView;
use cryptorun_core::model::record::{Request, RequestKey};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::tls_key::describe_expiry;
use cryptorun_core::model::users::Actor;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{
    Consistency, Explanation, RegionStatus, ScopeStatus, SessionStatus, Status, UniverseStatus,
    WhoAmI,
};
use cryptorun_platform::{boxed, lock};
use serde::Deserialize;
use std::time::Duration;

/// The consistency options of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ReadQuery {
    pub consistency: Consistency,
    /// A log index that this node must have applied before it responds.
    pub wait_index: Option<u64>,
}

impl Default for ReadQuery {
    fn default() -> Self {
        Self { consistency: Consistency::Linearizable, wait_index: None }
    }
}

/// The inputs that determine a scope's status, used as a cache key.
pub(crate) struct StatusInputs {
    /// The applied index and the wall time. The age of each sink's data depends on the time.
    pub index_and_time: (u64, WallTime),
    /// The scope and the calling user. The status depends on the user, because the cooldown between moves applies only
    /// to the controller and not to users.
    pub scope_and_user: (ScopeId, Option<OperatorId>),
}

const WAIT_INDEX_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Waits until the local state machine satisfies the query's consistency and `wait_index`.
    #[boxed]
    pub(crate) async fn prepare_read(&self, query: ReadQuery) -> ApiResult<ReadInfo> {
        if query.consistency != Consistency::Stale {
            self.ensure_current()?;
        }
        let info = self.log().read(query.consistency).await?;
        let Some(index) = query.wait_index.filter(|index| *index > info.index) else {
            return Ok(info);
        };
        let mut last = Some(info.index);
        if query.consistency == Consistency::Stale {
            if wait_applied(self.log(), index, WAIT_INDEX_TIMEOUT).await {
                return Ok(self.log().read(query.consistency).await?);
            }
            let confirmed = self.log().read(Consistency::Linearizable).await;
            last = confirmed.ok().map(|info| info.index);
        }
        // Clients only ever learn committed indexes. If a quorum has confirmed that the log ends before the requested
        // index, the request is invalid.
        Err(match last.filter(|last| *last < index) {
            Some(last) => RequestFailure::bad_request(format!(
                "there is no index {index}: the last is {last}"
            )),
            None => {
                let waited = WAIT_INDEX_TIMEOUT.as_secs();
                RequestFailure::not_ready(format!(
                    "timed out after {waited} s waiting for index {index}"
                ))
            }
        })
    }

    /// Like [`Self::prepare_read`], but also returns the metadata that the response reports about the read.
    pub(crate) async fn read_context(&self, query: ReadQuery) -> ApiResult<ReadContext> {
        let info = self.prepare_read(query).await?;
        let deps = self.deps();
        Ok(ReadContext {
            info,
            voters: self.log().voters(),
            responding_region: deps.region.clone(),
            wall: self.cluster_time(),
            consistency: query.consistency,
            quorum_lost: self.log().quorum_lost_for(),
        })
    }

    /// Returns the inputs to incident detection that are not in the replicated state: this node's region, the time, and
    /// the nodes that have a problem.
    pub(crate) fn local_view(&self) -> LocalView {
        let (region, conditions) = (self.region().clone(), self.log().node_conditions());
        let tracker = lock(&self.state.incident_tracker).clone();
        LocalView { region, wall: self.cluster_time(), conditions, tracker }
    }

    /// Handles `GET /v1/status`.
    pub async fn status(&self, caller: &Caller, query: ReadQuery) -> ApiResult<Status> {
        let context = self.read_context(query).await?;
        let (drift, local) = (self.config_drift(), self.local_view());
        Ok(self.read_machine(|machine, index| {
            let mut status = views::status(
                machine,
                index,
                &context,
                caller,
                &self.state.candidate_cache,
                &local,
            );
            status.todo.extend(drift.into_iter().map(|line| format!("config drift: {line}")));
            status.expiring = self.state.expiries.warnings(context.wall);
            let renew = |line| format!("{line}: run `cryptorun pki renew` and install the bundles");
            status.todo.extend(status.expiring.iter().map(renew));
            let due = machine.due_approver_certificates(context.wall);
            status.expiring_approvers =
                due.map(|it| describe_expiry(&[it], context.wall)).collect();
            let due = machine.due_certificates(context.wall);
            let renew = || {
                format!(
                    "{}; see docs/runbooks/renew-certificates.md",
                    describe_expiry(&due, context.wall)
                )
            };
            status.todo.extend((!due.is_empty()).then(renew));
            status
        }))
    }

    /// Handles `GET /v1/universe`.
    pub(crate) async fn universe(
        &self,
        scope: Option<&ScopeId>,
        membership: Membership,
        query: ReadQuery,
    ) -> ApiResult<UniverseStatus> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let is_known = |id: &&ScopeId| {
                machine.scopes().contains_key(*id) || machine.retired_scopes().contains_key(*id)
            };
            if let Some(scope) = scope.filter(|id| !is_known(id)).cloned() {
                let known = machine.scopes().keys().cloned().collect();
                return Err(Refusal::NoScope { scope, known }.into());
            }
            Ok(universe_status(machine, scope, membership))
        })
    }

    /// Handles `GET /v1/scopes`.
    pub async fn scopes(&self, caller: &Caller, query: ReadQuery) -> ApiResult<Vec<ScopeStatus>> {
        self.prepare_read(query).await?;
        let wall = self.cluster_time();
        Ok(self.read_machine(|machine, index| {
            views::scope_statuses((machine, index), wall, caller, &self.state.candidate_cache)
        }))
    }

    /// Passes `show` the cache key of a scope's status and a closure that computes the status on a cache miss.
    pub(crate) async fn with_scope_status<R>(
        &self,
        caller: &Caller,
        tier: Tier,
        group: &str,
        query: ReadQuery,
        show: impl FnOnce(StatusInputs, &dyn Fn() -> ScopeStatus) -> R,
    ) -> ApiResult<R> {
        self.prepare_read(query).await?;
        let wall = self.cluster_time();
        self.read_machine(|machine, index| {
            let id = resolve_scope(machine, tier, group)?;
            let scope =
                machine.scopes().get(&id).ok_or_else(|| RequestFailure::not_found("no scope"))?;
            let by = caller.operator();
            let status = || {
                views::scope_status((machine, index), scope, wall, by, &self.state.candidate_cache)
            };
            let inputs =
                StatusInputs { index_and_time: (index, wall), scope_and_user: (id, by.cloned()) };
            Ok(show(inputs, &status))
        })
    }

    /// Handles `GET /v1/regions`.
    pub async fn regions(&self, query: ReadQuery) -> ApiResult<Vec<RegionStatus>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| views::regions(machine)))
    }

    /// Handles `GET /v1/sessions`.
    pub async fn sessions(&self, query: ReadQuery) -> ApiResult<Vec<SessionStatus>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| views::sessions(machine)))
    }

    /// Handles `GET /v1/requests/{key}`. Callers can see only their own requests.
    pub async fn request(
        &self,
        caller: &Caller,
        key: &str,
        query: ReadQuery,
    ) -> ApiResult<Request> {
        self.prepare_read(query).await?;
        let key = RequestKey { identity: caller.spiffe.to_string(), key: key.to_owned() };
        self.read_machine(|machine, _| machine.request(&key).cloned()).ok_or_else(|| {
            RequestFailure::not_found(format!(
                "no request with key {} of {}",
                key.key, key.identity
            ))
        })
    }

    /// Handles `GET /v1/explain`.
    pub async fn explain(
        &self,
        caller: &Caller,
        (tier, group): (Tier, &str),
        target: &str,
        query: ReadQuery,
    ) -> ApiResult<Explanation> {
        let context = self.read_context(query).await?;
        self.read_machine(|machine, index| {
            let scope = resolve_scope(machine, tier, group)?;
            let to = resolve_region(machine, target)?;
            let explained = explain(machine, &scope, &to, caller.operator().cloned())?;
            Ok(Explanation {
                at: views::read_at(machine, index, &context),
                decision: explained.decision,
                waiting: explained.waiting_promotion,
                command: explained.command,
                opens_in: explained.time_until_allowed,
                silence: explained.silence,
            })
        })
    }

    /// Handles `GET /v1/whoami`.
    pub async fn whoami(&self, caller: &Caller, mut query: ReadQuery) -> ApiResult<WhoAmI> {
        if self.cluster_id().is_none() {
            query.consistency = Consistency::Stale;
        }
        let age = self.prepare_read(query).await?.age;
        if query.consistency != Consistency::Stale {
            self.record_certificates().await;
            self.read_machine(|machine, _| caller.require_own_key(machine))?;
        }
        Ok(self.read_machine(|machine, _| WhoAmI {
            local_age: (query.consistency == Consistency::Stale).then_some(age),
            spiffe: caller.spiffe.to_string(),
            wall: Some(self.deps().platform.clock.wall()),
            grants: caller.person(machine).map(|line| line.grants.clone()).unwrap_or_default(),
            waiting: machine
                .open_promotions()
                .filter(|promotion| views::can_approve(machine, promotion, caller))
                .map(|promotion| promotion.id)
                .collect(),
            rules: machine
                .rules()
                .values()
                .filter(|rule| views::can_approve_rule(machine, rule, caller))
                .map(|rule| rule.id)
                .collect(),
            requested: machine
                .rules()
                .values()
                .filter(|rule| {
                    rule.is_open()
                        && caller
                            .operator()
                            .is_some_and(|it| rule.requester == Actor::Person(it.clone()))
                })
                .map(|rule| rule.id)
                .collect(),
        }))
    }

    /// Returns the address and the path at which a worker serves the scope's journal.
    pub fn journal_address(
        &self,
        scope: &ScopeId,
        region: Option<&str>,
    ) -> ApiResult<(String, String)> {
        self.read_machine(|machine, _| {
            let scope = resolve_scope(machine, scope.tier, scope.group.as_str())?;
            let region = match region {
                Some(typed) => resolve_region(machine, typed)?,
                None => self.region().clone(),
            };
            let sinks = views::sinks_of(machine, &scope);
            let sink = sinks.get(&region).filter(|(session, _)| session.key.is_worker());
            let (session, _) = sink.ok_or_else(|| {
                RequestFailure::not_found(format!(
                    "no worker of {region} reports a sink of {scope}"
                ))
            })?;
            Ok((session.addresses.api.clone(), format!("/v1/journal?scope={scope}")))
        })
    }
}
