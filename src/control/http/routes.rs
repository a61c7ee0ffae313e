//! The admin API's route table: each route's method, path, required permission and handler.
//!
//! The router, the OpenAPI document, the tests and the authorization of forwarded commands all use this table, so every
//! route has a permission. [`HttpState::admit`] checks it before the handler runs. Operations then check the caller's
//! role for the specific scope and region.

use super::extract::peer_of;
use super::{
    HttpState, audit, cluster, history, leases, notify, promotions, reads, regions, reviews,
    roster, rules, sessions,
};
use crate::authz::check_route;
use crate::caller::{Caller, Exception, Permission};
use crate::problem::{ApiResult, RequestFailure};
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post};
use cryptorun_core::model::users::Role;
use cryptorun_platform::net::Peer;

/// One entry of the route table.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// `get`, `post` or `delete`.
    pub method: &'static str,
    /// The path template, with `{parameters}`.
    pub path: &'static str,
    /// The required permission. Operations on one scope also check that the role covers that scope.
    pub permission: Permission,
    /// Whether the route affects the whole cluster, so that a role limited to a tier or region is not enough.
    pub is_cluster_wide: bool,
    /// Whether only the leader serves the route, because only the leader is sure to know the latest roles. Other nodes
    /// redirect to the leader.
    pub is_leader_only: bool,
    /// The one-line summary in the OpenAPI document.
    pub summary: &'static str,
    handler: fn() -> MethodRouter<HttpState>,
}

const ANY_IDENTITY: Permission = Permission::Any;
const READER: Permission = Permission::Role(Role::Reader);
const READER_OR_WORKER: Permission = Permission::RoleOrWorker(Role::Reader);
const OPERATOR: Permission = Permission::Role(Role::Operator);
const APPROVER: Permission = Permission::Role(Role::Approver);
const WORKER: Permission = Permission::Worker;
const SESSION_OWNER: Permission = Permission::SessionOwner;
const ADMIN: Permission = Permission::Role(Role::Admin);
const READER_OR_SUSPENDED: Permission = Permission::RoleOr(Role::Reader, Exception::SuspendedUser);
const READER_OR_GUEST: Permission = Permission::RoleOr(Role::Reader, Exception::Guest);
const ADMIN_OR_APPROVER: Permission = Permission::RoleOr(Role::Admin, Exception::Approver);
const GUEST: Permission = Permission::Guest;
const BACKUP: Permission = Permission::Role(Role::Backup);

const fn is_present(words: &[&str]) -> bool {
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
            permission: $need,
            is_cluster_wide: is_present(&[$(stringify!($reach))?]),
            is_leader_only: is_present(&[$(stringify!($leader))?]),
            summary: $what,
            handler: || $method($handler),
        }),*];
    };
}

routes! {
    "Get the cluster's status and the caller's next steps"
    get "/v1/status" READER => reads::status;
    "List scopes"
    get "/v1/scopes" READER_OR_WORKER => reads::scopes;
    "Get a scope"
    get "/v1/scopes/{tier}/{group}" READER_OR_WORKER => reads::scope;
    "List the pairs that the scopes' rules select, now or in the past"
    get "/v1/universe" READER => reads::universe;
    "List regions with their links and health"
    get "/v1/regions" READER => reads::regions;
    "Get a drain's plan or progress"
    get "/v1/regions/{region}/drain" READER => regions::drain_status;
    "Request a drain"
    post "/v1/regions/{region}/drain" OPERATOR over everything => regions::drain;
    "End a drain"
    delete "/v1/regions/{region}/drain" OPERATOR over everything => regions::restore;
    "Plan the failover of all scopes of a region"
    get "/v1/regions/{region}/failover" READER => regions::failover_plan;
    "Request or approve the failover of all scopes of a region; leader only"
    post "/v1/regions/{region}/failover" OPERATOR at leader => regions::failover;
    "List workers' sessions"
    get "/v1/sessions" READER => sessions::list;
    "Open the session of a worker or an application"
    post "/v1/sessions" SESSION_OWNER => sessions::open;
    "Renew a session and its leases"
    post "/v1/sessions/{id}/renew" SESSION_OWNER => sessions::renew;
    "Release a lease"
    post "/v1/sessions/{id}/release" SESSION_OWNER => sessions::release;
    "Hand a lease over during a switchover"
    post "/v1/sessions/{id}/handover" SESSION_OWNER => sessions::handover;
    "Record the result of a trade comparison between regions"
    post "/v1/sessions/{id}/comparisons" WORKER => sessions::record_comparison;
    "Audit a destructive request before a worker carries it out"
    post "/v1/sessions/{id}/acts" WORKER => sessions::audit_data_act;
    "Record the pairs that enter and leave a scope, as its holder"
    post "/v1/sessions/{id}/universe" WORKER => sessions::record_universe;
    "Get the scopes and pairs of the calling worker's region"
    get "/v1/assignment" WORKER => sessions::assignment;
    "End a session and release its leases"
    delete "/v1/sessions/{id}" SESSION_OWNER => sessions::end;
    "Stream a session's directives"
    get "/v1/sessions/{id}/directives" SESSION_OWNER => sessions::directives;
    "Stream lease changes and validity; ends when this node loses the quorum"
    get "/v1/leases" READER_OR_WORKER => leases::watch;
    "Request a promotion, or plan it with dry_run (the default)"
    post "/v1/promotions" READER => promotions::create;
    "List promotions, newest first"
    get "/v1/promotions" READER => promotions::list;
    "Get a promotion"
    get "/v1/promotions/{id}" READER => promotions::get_by_id;
    "Approve a promotion; leader only"
    post "/v1/promotions/{id}/approve" APPROVER at leader => promotions::approve;
    "Proceed with a promotion without the missing approvals; leader only"
    post "/v1/promotions/{id}/break-glass" APPROVER at leader => promotions::break_glass;
    "Review a break-glass promotion"
    post "/v1/promotions/{id}/review" APPROVER at leader => promotions::review;
    "Deny a promotion; leader only"
    post "/v1/promotions/{id}/deny" APPROVER at leader => promotions::deny;
    "Cancel a promotion"
    post "/v1/promotions/{id}/cancel" OPERATOR => promotions::cancel;
    "Pause automatic failover of a scope"
    post "/v1/pauses" OPERATOR => promotions::pause;
    "End a pause"
    delete "/v1/pauses" OPERATOR => promotions::unpause;
    "Replay recorded reports through the controller's logic"
    post "/v1/simulations" READER => history::simulate;
    "Export a recorded time window for offline replay"
    get "/v1/incident" READER => history::incident;
    "Get the outcome of the caller's request by its idempotency key"
    get "/v1/requests/{key}" ANY_IDENTITY => reads::request;
    "Explain from the recorded history why an unhealthy scope did not move"
    get "/v1/refusals" READER => history::refusals;
    "Explain which kind of promotion is possible for a target"
    get "/v1/explain" READER => reads::explain;
    "List notification drivers and recent deliveries"
    get "/v1/notify" READER => notify::status;
    "Send a test notification; leader only"
    post "/v1/notify/test" OPERATOR at leader => notify::test;
    "List audit entries"
    get "/v1/audit" READER => audit::page;
    "Verify the audit log's hash chain"
    get "/v1/audit/verify" READER => audit::verify;
    "Get the end of the audit log, signed by this node"
    get "/v1/audit/checkpoint" READER => audit::checkpoint;
    "Get an inclusion proof for an audit entry"
    get "/v1/audit/{seq}/proof" READER => audit::proof;
    "Redirect to the worker's journal of accepted and rejected writes"
    get "/v1/journal" READER => reads::journal;
    "Get members, timings and the state hash"
    get "/v1/cluster" READER => cluster::status;
    "Initialize the cluster"
    post "/v1/cluster/init" ANY_IDENTITY => cluster::init;
    "Transfer leadership; leader only"
    post "/v1/cluster/transfer-leader" ADMIN over everything at leader => cluster::transfer_leader;
    "Add or replace a member; leader only"
    post "/v1/cluster/members" ADMIN over everything at leader => cluster::add_member;
    "Remove a member; leader only"
    delete "/v1/cluster/members/{node}" ADMIN over everything at leader => cluster::remove_member;
    "Get this node's status; needs no quorum"
    get "/v1/cluster/node" READER => cluster::node;
    "Get every node's status and compare their states"
    get "/v1/cluster/nodes" READER => cluster::nodes;
    "List every node's certificates and trusted CAs"
    get "/v1/cluster/certs" READER => cluster::certs;
    "Get this process's certificates and trusted CAs; workers serve it too"
    get "/v1/certs" READER => cluster::own_certs;
    "Write a snapshot on this node"
    post "/v1/cluster/snapshot" ADMIN over everything => cluster::snapshot;
    "Set the regions that are preferred as leader"
    post "/v1/cluster/preference" ADMIN over everything => cluster::prefer;
    "Get a backup"
    get "/v1/cluster/backup" BACKUP over everything => cluster::backup;
    "Start a restore from a backup"
    post "/v1/cluster/restore" ANY_IDENTITY => cluster::restore;
    "Upload the next part of a backup"
    post "/v1/cluster/restore/parts" ANY_IDENTITY => cluster::restore_part;
    "Finish a restore"
    post "/v1/cluster/restore/finish" ANY_IDENTITY => cluster::restore_finish;
    "List reviews of diverged writes, newest first"
    get "/v1/reviews" READER => reviews::list;
    "Claim a review"
    post "/v1/reviews/{id}/claim" APPROVER => reviews::claim;
    "Decide a review"
    post "/v1/reviews/{id}/decide" APPROVER => reviews::decide;
    "List each scope's last fork merge"
    get "/v1/reconciliations" READER => reviews::reconciliations;
    "Merge reviewed forks"
    post "/v1/reconciliations" APPROVER => reviews::reconcile;
    "Get the replicated configuration"
    get "/v1/config" READER => rules::config;
    "Compare a configuration with the replicated one"
    post "/v1/config/diff" READER => rules::config_diff;
    "List rule changes, newest first"
    get "/v1/rules" READER => rules::list;
    "Get a rule change"
    get "/v1/rules/{id}" READER => rules::get_by_id;
    "Request a rule change; leader only"
    post "/v1/rules" ADMIN_OR_APPROVER over everything at leader => rules::create;
    "Approve a rule change; leader only"
    post "/v1/rules/{id}/approve" APPROVER over everything at leader => rules::approve;
    "Deny a rule change; leader only"
    post "/v1/rules/{id}/deny" APPROVER over everything at leader => rules::deny;
    "Cancel a rule change"
    post "/v1/rules/{id}/cancel" OPERATOR => rules::cancel;
    "Get the roster with all its entries"
    get "/v1/roster" READER => roster::status;
    "Offer the caller's key for the first roster"
    post "/v1/roster/keys" APPROVER => roster::offer_key;
    "Return the roster entries that a restored or new cluster lacks"
    post "/v1/roster/entries" WORKER => roster::offer_entries;
    "List the statements of the requests that wait for signatures"
    get "/v1/statements" READER_OR_SUSPENDED => roster::statements;
    "Get the statement to sign for a promotion or a rule change"
    get "/v1/statements/{id}" READER_OR_SUSPENDED => roster::statement;
    "Approve, break glass or review with a signature, whose key decides the user; leader only"
    post "/v1/statements/{id}/signatures" READER_OR_SUSPENDED at leader => roster::sign;
    "Record an invitation; only an admin may, unless it is for a recovery"
    post "/v1/invitations" APPROVER over everything => roster::invite;
    "Get an invitation and its progress"
    get "/v1/invitations/{guest}" READER_OR_GUEST => roster::invitation;
    "Use an invitation"
    post "/v1/invitations/{guest}/join" GUEST => roster::join;
    "Deliver an invited user's certificate, as the inviter or an admin"
    post "/v1/invitations/{guest}/certificate" APPROVER over everything => roster::certificate;
    "Get the caller's identity and roles"
    get "/v1/whoami" ANY_IDENTITY => reads::whoami;
    "Get this OpenAPI document"
    get "/v1/openapi.json" ANY_IDENTITY => reads::openapi;
}

/// Builds the router from [`ROUTES`].
pub(super) fn router(web: &HttpState) -> Router<HttpState> {
    ROUTES.iter().fold(Router::new(), |router, route| {
        let authorize = middleware::from_fn_with_state((web.clone(), route), authorize_request);
        router.route(route.path, (route.handler)().route_layer(authorize))
    })
}

async fn authorize_request(
    State((web, route)): State<(HttpState, &'static Route)>,
    mut request: Request,
    next: Next,
) -> ApiResult<Response> {
    let peer = peer_of(request.extensions())
        .ok_or_else(|| RequestFailure::forbidden("this connection carries no identity"))?;
    let caller = web.admit(peer, route)?;
    request.extensions_mut().insert(caller);
    Ok(next.run(request).await)
}

impl HttpState {
    /// Checks that the peer may call `route`, and returns it as a caller. Every API request passes this check.
    pub(super) fn admit(&self, peer: &Peer, route: &Route) -> ApiResult<Caller> {
        let caller = Caller::new(peer.id.clone(), peer.serial.clone())?;
        if route.is_leader_only {
            self.service.require_leader()?;
        }
        self.service.read_machine(|machine, _| check_route(machine, &caller.actor, route))?;
        Ok(caller)
    }
}

/// Looks up a route. Panics if it is not in the table, which is a compile error in a `const` context.
pub(crate) const fn route(method: &str, path: &str) -> &'static Route {
    let mut at = 0;
    while at < ROUTES.len() {
        if const_str_eq(ROUTES[at].method, method) && const_str_eq(ROUTES[at].path, path) {
            return &ROUTES[at];
        }
        at += 1;
    }
    panic!("no such route")
}

const fn const_str_eq(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}
