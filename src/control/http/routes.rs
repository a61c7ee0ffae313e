//! The admin API's routes: what each is called by, who may call it, and what answers.
//!
//! There is this one table. The router is made of it, and so are the OpenAPI document and the tests; what a
//! forwarded command needs is looked up here as well ([`need`]). So a route without a role cannot be written,
//! and who calls is checked before a handler sees the request ([`HttpState::admit`]): handlers and operations look
//! closer, at the scope and the region that it is about.

use super::extract::{Authorized, peer_of};
use super::{
    HttpState, audit, cluster, drains, history, leases, notify, promotions, reads, reviews, rules,
    sessions,
};
use crate::api::check;
use crate::caller::{Caller, Permission};
use crate::problem::ApiError;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post};
use cryptorun_core::machine::Machine;
use cryptorun_core::people::Role;
use cryptorun_platform::net::Peer;

/// One route as the documents, the tests and the router know it.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// `get`, `post` or `delete`.
    pub method: &'static str,
    /// With `{parameters}`.
    pub path: &'static str,
    /// Who may call it; operations on one scope look closer.
    pub need: Permission,
    /// Whether it concerns everybody: a role that a tier or a region limits is not enough.
    pub everywhere: bool,
    /// Whether the leader alone answers, where rights are as new as can be; other nodes say where it is.
    pub at_leader: bool,
    /// One line.
    pub what: &'static str,
    answer: fn() -> MethodRouter<HttpState>,
}

const ANYBODY: Permission = Permission::Any;
const READER: Permission = Permission::Role(Role::Reader);
const READER_OR_WORKER: Permission = Permission::RoleOrWorker(Role::Reader);
const OPERATOR: Permission = Permission::Role(Role::Operator);
const APPROVER: Permission = Permission::Role(Role::Approver);
const WORKER: Permission = Permission::Worker;
const ADMIN: Permission = Permission::Role(Role::Admin);

const fn given(words: &[&str]) -> bool {
    !words.is_empty()
}

macro_rules! routes {
    ($(
        $what:literal
        $method:ident $path:literal $need:ident $(over $reach:ident)? $(at $leader:ident)? => $handler:path;
    )*) => {
        /// Every route of version 1.
        pub const ROUTES: &[Route] = &[$(Route {
            method: stringify!($method),
            path: $path,
            need: $need,
            everywhere: given(&[$(stringify!($reach))?]),
            at_leader: given(&[$(stringify!($leader))?]),
            what: $what,
            answer: || $method($handler),
        }),*];
    };
}

routes! {
    "Where everything stands, and what you must do"
    get "/v1/status" READER => reads::status;
    "All scopes"
    get "/v1/scopes" READER_OR_WORKER => reads::scopes;
    "One scope"
    get "/v1/scopes/{tier}/{group}" READER_OR_WORKER => reads::scope;
    "All regions with links and health"
    get "/v1/regions" READER => reads::regions;
    "What draining it moves, or has moved"
    get "/v1/regions/{region}/drain" READER => drains::status;
    "Ask for it to be drained"
    post "/v1/regions/{region}/drain" OPERATOR over everything => drains::drain;
    "Take it back into use"
    delete "/v1/regions/{region}/drain" OPERATOR over everything => drains::restore;
    "Workers' sessions"
    get "/v1/sessions" READER => sessions::list;
    "A worker starts"
    post "/v1/sessions" WORKER => sessions::open;
    "A worker goes on"
    post "/v1/sessions/{id}/renew" WORKER => sessions::renew;
    "The holder gives one lease back"
    post "/v1/sessions/{id}/release" WORKER => sessions::release;
    "The holder passes its lease on"
    post "/v1/sessions/{id}/handover" WORKER => sessions::handover;
    "What came of comparing a region's trades with others'"
    post "/v1/sessions/{id}/comparisons" WORKER => sessions::compared;
    "Audit a destructive request before a worker carries it out"
    post "/v1/sessions/{id}/acts" WORKER => sessions::act;
    "A stopped worker gives everything back"
    delete "/v1/sessions/{id}" WORKER => sessions::end;
    "What to be, as events"
    get "/v1/sessions/{id}/directives" WORKER => sessions::directives;
    "Changes of leases, as events"
    get "/v1/leases" READER_OR_WORKER => leases::watch;
    "Ask for a promotion, or try it (dry_run, the default)"
    post "/v1/promotions" READER => promotions::create;
    "All promotions, newest first"
    get "/v1/promotions" READER => promotions::list;
    "One promotion"
    get "/v1/promotions/{id}" READER => promotions::one;
    "Stand behind it; at the leader"
    post "/v1/promotions/{id}/approve" APPROVER at leader => promotions::approve;
    "Move it alone; at the leader"
    post "/v1/promotions/{id}/break-glass" APPROVER at leader => promotions::break_glass;
    "Look at what one person moved alone"
    post "/v1/promotions/{id}/review" APPROVER at leader => promotions::review;
    "Say no to it; at the leader"
    post "/v1/promotions/{id}/deny" APPROVER at leader => promotions::deny;
    "Withdraw it"
    post "/v1/promotions/{id}/cancel" OPERATOR => promotions::cancel;
    "Keep the controller's hands off a scope"
    post "/v1/pauses" OPERATOR => promotions::pause;
    "End a pause"
    delete "/v1/pauses" OPERATOR => promotions::unpause;
    "Replay recorded reports through the deciding code"
    post "/v1/simulations" READER => history::simulate;
    "A stretch of time, to be replayed elsewhere"
    get "/v1/incident" READER => history::incident;
    "What became of one's own request"
    get "/v1/requests/{key}" ANYBODY => reads::request;
    "Why a scope that was not well did not move, as recorded"
    get "/v1/refusals" READER => history::refusals;
    "Which verb is open for a target, and what it lacks"
    get "/v1/explain" READER => reads::explain;
    "Whom the cluster notifies, and how that went"
    get "/v1/notify" READER => notify::status;
    "Notify everybody, to try it; at the leader"
    post "/v1/notify/test" OPERATOR at leader => notify::test;
    "The audit"
    get "/v1/audit" READER => audit::page;
    "Whether the audit's chain holds"
    get "/v1/audit/verify" READER => audit::verify;
    "How far the audit goes, signed by this node"
    get "/v1/audit/checkpoint" READER => audit::checkpoint;
    "That an entry is in it, for whoever has neither"
    get "/v1/audit/{seq}/proof" READER => audit::proof;
    "What a sink accepted and turned away; at its worker"
    get "/v1/journal" READER => reads::journal;
    "Members, timings, state hash"
    get "/v1/cluster" READER => cluster::status;
    "Found the cluster, once"
    post "/v1/cluster/init" ANYBODY => cluster::init;
    "Hand leadership over; at the leader"
    post "/v1/cluster/transfer-leader" ADMIN over everything at leader => cluster::transfer_leader;
    "Add or replace a member; at the leader"
    post "/v1/cluster/members" ADMIN over everything at leader => cluster::add_member;
    "Take a member out; at the leader"
    delete "/v1/cluster/members/{node}" ADMIN over everything at leader => cluster::remove_member;
    "This node alone, with or without a quorum"
    get "/v1/cluster/node" READER => cluster::node;
    "What each node says of itself; states compared"
    get "/v1/cluster/nodes" READER => cluster::nodes;
    "What each node presents and trusts"
    get "/v1/cluster/certs" READER => cluster::certs;
    "The same of this process; at workers too"
    get "/v1/certs" READER => cluster::own_certs;
    "Write a snapshot on this node"
    post "/v1/cluster/snapshot" ADMIN over everything => cluster::snapshot;
    "Which regions' nodes shall lead"
    post "/v1/cluster/preference" ADMIN over everything => cluster::prefer;
    "One moment of the cluster, to restore from"
    get "/v1/cluster/backup" ADMIN over everything => cluster::backup;
    "Make a cluster from a backup, once"
    post "/v1/cluster/restore" ANYBODY => cluster::restore;
    "Its next part"
    post "/v1/cluster/restore/parts" ANYBODY => cluster::restore_part;
    "That was all of it"
    post "/v1/cluster/restore/finish" ANYBODY => cluster::restore_finish;
    "What only a person may settle, newest first"
    get "/v1/reviews" READER => reviews::list;
    "Say that you look at it"
    post "/v1/reviews/{id}/claim" APPROVER => reviews::claim;
    "Settle it"
    post "/v1/reviews/{id}/decide" APPROVER => reviews::decide;
    "When forks were last taken back in, by scope"
    get "/v1/reconciliations" READER => reviews::reconciliations;
    "Take forks back in that you looked at"
    post "/v1/reconciliations" APPROVER => reviews::reconcile;
    "What the cluster agreed on"
    get "/v1/config" READER => rules::config;
    "What another configuration would change"
    post "/v1/config/diff" READER => rules::config_diff;
    "All rule changes, newest first"
    get "/v1/rules" READER => rules::list;
    "One rule change"
    get "/v1/rules/{id}" READER => rules::one;
    "Ask for a rule change; at the leader"
    post "/v1/rules" ADMIN over everything at leader => rules::create;
    "Stand behind it; at the leader"
    post "/v1/rules/{id}/approve" APPROVER over everything at leader => rules::approve;
    "Say no to it; at the leader"
    post "/v1/rules/{id}/deny" APPROVER over everything at leader => rules::deny;
    "Withdraw it"
    post "/v1/rules/{id}/cancel" OPERATOR => rules::cancel;
    "Who the certificate says you are"
    get "/v1/whoami" ANYBODY => reads::whoami;
    "This API, described"
    get "/v1/openapi.json" ANYBODY => reads::openapi;
}

/// The router that the table describes.
pub(super) fn router(web: &HttpState) -> Router<HttpState> {
    ROUTES.iter().fold(Router::new(), |router, route| {
        let access_denials = middleware::from_fn_with_state((web.clone(), route), let_in);
        router.route(route.path, (route.answer)().route_layer(access_denials))
    })
}

async fn let_in(
    State((web, route)): State<(HttpState, &'static Route)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let peer = peer_of(request.extensions())
        .ok_or_else(|| ApiError::forbidden("this connection carries no identity"))?;
    let who = Authorized(web.admit(peer, route)?);
    request.extensions_mut().insert(who);
    Ok(next.run(request).await)
}

impl HttpState {
    /// Whoever calls, if the route is open to them: the one place where that is decided.
    pub(super) fn admit(&self, peer: &Peer, route: &Route) -> Result<Caller, ApiError> {
        let caller = Caller::new(peer.id.clone(), peer.serial.clone())?;
        if route.at_leader {
            self.api.leader_only()?;
        }
        check(&self.api, &caller, route.need)?;
        if let (Permission::Role(role), true) = (route.need, route.everywhere) {
            self.api.read_machine(|machine, _| reaches_all(machine, &caller, role))?;
        }
        Ok(caller)
    }
}

/// Whether a role is held for every tier and region.
pub(crate) fn reaches_all(machine: &Machine, caller: &Caller, role: Role) -> Result<(), ApiError> {
    match caller.person(machine).is_some_and(|line| line.has_everywhere(role)) {
        true => Ok(()),
        false => Err(ApiError::not_allowed(&caller.actor, role)),
    }
}

/// The route with this method and path; one that is not in the table does not compile in a `const`.
pub(crate) const fn route(method: &str, path: &str) -> &'static Route {
    let mut at = 0;
    while at < ROUTES.len() {
        if same(ROUTES[at].method, method) && same(ROUTES[at].path, path) {
            return &ROUTES[at];
        }
        at += 1;
    }
    panic!("no such route")
}

const fn same(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}
