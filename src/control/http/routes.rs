//! Connects each route of [`ROUTES`] to its handler. [`HttpState::admit`] checks the route's permission first.

use super::extract::peer_of;
use super::{
    HttpState, audit, cluster, history, leases, notify, promotions, reads, regions, reviews,
    roster, rules, sessions,
};
use crate::authz::check_route;
use crate::caller::{Caller, Permission};
use crate::problem::{ApiResult, RequestFailure};
use crate::routes::{ROUTES, Route, route};
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::tls_key::TlsKey;
use cryptorun_core::model::users::OperatorId;
use cryptorun_platform::net::Peer;

type Handler = fn() -> MethodRouter<HttpState>;

macro_rules! handlers {
    ($($method:ident $path:literal => $handler:path;)*) => {
        /// It does not compile with a route that has no permission, or without a handler for each route.
        const HANDLERS: [(&Route, Handler); ROUTES.len()] =
            [$((route(stringify!($method), $path), || $method($handler))),*];
    };
}

handlers! {
    get "/v1/status" => reads::status;
    get "/v1/scopes" => reads::scopes;
    get "/v1/scopes/{tier}/{group}" => reads::scope;
    get "/v1/universe" => reads::universe;
    get "/v1/regions" => reads::regions;
    get "/v1/regions/{region}/drain" => regions::drain_status;
    post "/v1/regions/{region}/drain" => regions::drain;
    delete "/v1/regions/{region}/drain" => regions::restore;
    get "/v1/regions/{region}/failover" => regions::failover_plan;
    post "/v1/regions/{region}/failover" => regions::failover;
    get "/v1/sessions" => sessions::list;
    post "/v1/sessions" => sessions::open;
    post "/v1/sessions/{id}/renew" => sessions::renew;
    post "/v1/sessions/{id}/release" => sessions::release;
    post "/v1/sessions/{id}/handover" => sessions::handover;
    post "/v1/sessions/{id}/comparisons" => sessions::record_comparison;
    post "/v1/sessions/{id}/acts" => sessions::audit_data_act;
    post "/v1/sessions/{id}/universe" => sessions::record_universe;
    get "/v1/assignment" => sessions::assignment;
    delete "/v1/sessions/{id}" => sessions::end;
    get "/v1/sessions/{id}/directives" => sessions::directives;
    get "/v1/leases" => leases::watch;
    post "/v1/promotions" => promotions::create;
    get "/v1/promotions" => promotions::list;
    get "/v1/promotions/{id}" => promotions::get_by_id;
    post "/v1/promotions/{id}/approve" => promotions::approve;
    post "/v1/promotions/{id}/break-glass" => promotions::break_glass;
    post "/v1/promotions/{id}/review" => promotions::review;
    post "/v1/promotions/{id}/deny" => promotions::deny;
    post "/v1/promotions/{id}/cancel" => promotions::cancel;
    post "/v1/pauses" => promotions::pause;
    delete "/v1/pauses" => promotions::unpause;
    post "/v1/simulations" => history::simulate;
    get "/v1/incident" => history::incident;
    get "/v1/requests/{key}" => reads::request;
    get "/v1/refusals" => history::refusals;
    get "/v1/explain" => reads::explain;
    get "/v1/notify" => notify::status;
    post "/v1/notify/test" => notify::test;
    get "/v1/audit" => audit::page;
    get "/v1/audit/verify" => audit::verify;
    get "/v1/audit/checkpoint" => audit::checkpoint;
    get "/v1/audit/{seq}/proof" => audit::proof;
    get "/v1/journal" => reads::journal;
    get "/v1/cluster" => cluster::status;
    post "/v1/cluster/init" => cluster::init;
    post "/v1/cluster/transfer-leader" => cluster::transfer_leader;
    post "/v1/cluster/members" => cluster::add_member;
    delete "/v1/cluster/members/{node}" => cluster::remove_member;
    get "/v1/cluster/node" => cluster::node;
    get "/v1/cluster/nodes" => cluster::nodes;
    get "/v1/cluster/certs" => cluster::certs;
    get "/v1/certs" => cluster::own_certs;
    post "/v1/cluster/snapshot" => cluster::snapshot;
    post "/v1/cluster/preference" => cluster::prefer;
    get "/v1/cluster/backup" => cluster::backup;
    post "/v1/cluster/restore" => cluster::restore;
    post "/v1/cluster/restore/parts" => cluster::restore_part;
    post "/v1/cluster/restore/finish" => cluster::restore_finish;
    get "/v1/reviews" => reviews::list;
    post "/v1/reviews/{id}/claim" => reviews::claim;
    post "/v1/reviews/{id}/decide" => reviews::decide;
    get "/v1/reconciliations" => reviews::reconciliations;
    post "/v1/reconciliations" => reviews::reconcile;
    get "/v1/config" => rules::config;
    post "/v1/config/diff" => rules::config_diff;
    get "/v1/rules" => rules::list;
    get "/v1/rules/{id}" => rules::get_by_id;
    post "/v1/rules" => rules::create;
    post "/v1/rules/{id}/approve" => rules::approve;
    post "/v1/rules/{id}/deny" => rules::deny;
    post "/v1/rules/{id}/cancel" => rules::cancel;
    get "/v1/roster" => roster::status;
    post "/v1/roster/keys" => roster::offer_key;
    post "/v1/roster/entries" => roster::offer_entries;
    post "/v1/roster/workers" => roster::offer_worker_key;
    get "/v1/statements" => roster::statements;
    get "/v1/statements/{id}" => roster::statement;
    post "/v1/statements/{id}/signatures" => roster::sign;
    post "/v1/invitations" => roster::invite;
    get "/v1/invitations/{guest}" => roster::invitation;
    post "/v1/invitations/{guest}/join" => roster::join;
    post "/v1/invitations/{guest}/certificate" => roster::certificate;
    get "/v1/whoami" => reads::whoami;
    get "/v1/openapi.json" => reads::openapi;
}

pub(super) fn router(web: &HttpState) -> Router<HttpState> {
    HANDLERS.into_iter().fold(Router::new(), |router, (route, handler)| {
        let authorize = middleware::from_fn_with_state((web.clone(), route), authorize_request);
        router.route(route.path, handler().route_layer(authorize))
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
        let caller = Caller::of(peer)?;
        if self.service.log().is_upgrading() {
            return Err(RequestFailure::upgrading());
        }
        if route.is_leader_only {
            self.service.require_leader()?;
        }
        self.check_access(&caller, route)?;
        Ok(caller)
    }

    pub(super) fn check_access(&self, caller: &Caller, route: &Route) -> ApiResult<()> {
        self.service.read_machine(|machine, _| {
            if route.permission != Permission::AnyWorker {
                caller.require_admitted(machine)?;
            }
            match caller.refused_key(machine) {
                Some((user, key)) if !is_open_to_new_key(machine, route, &user, &key) => {
                    Err(RequestFailure::forbidden(key.refusal(&user)))
                }
                _ => check_route(machine, &caller.actor, route),
            }
        })
    }
}

/// Returns whether a route serves a user whose TLS key is not admitted. Such a user may follow the request that admits
/// it, or ask for a recovery. A signature is safe from anyone, because the signing key decides whose it is.
fn is_open_to_new_key(machine: &Machine, route: &Route, user: &OperatorId, key: &TlsKey) -> bool {
    match (route.method, route.path) {
        ("get", "/v1/whoami" | "/v1/roster" | "/v1/rules/{id}") | ("post", "/v1/rules") => {
            !user.is_service()
        }
        ("get", path) | (_, path @ "/v1/statements/{id}/signatures") => {
            !user.is_service()
                && path != "/v1/cluster/backup"
                && machine.is_key_requested(user, key)
        }
        _ => false,
    }
}
