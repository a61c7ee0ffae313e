//! The worker's route table, with the role and tier that each route requires.
//!
//! Authorization follows the same rules as on the nodes. A route without a tier serves several tiers, and its handler
//! checks each scope.

use super::delivery::deliver;
use super::errors::WorkerFault;
use super::{
    ErrorResponse, WorkerApi, breaks, cold, data, feeds, fetches, forks, hot, imports, liquidity,
    problem, reads, stream, warm,
};
use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request, State};
use axum::http::Method;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use cryptorun_archive::import::batch::BYTES_MAX;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::scope::Tier::{self, Cold, Hot, Warm};
use cryptorun_core::model::users::Role::{self, Admin, Operator, Reader};
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::listener::Disconnect;
use cryptorun_platform::net::Peer;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// The time limit of a request. It must exceed the time to compute the digest of the largest table.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The routes whose failures are an effect on users.
const ROW_PATHS: [&str; 4] =
    ["/v1/data/candles", "/v1/data/factors", "/v1/data/trades", "/v1/warm/candles"];

pub(super) struct Route {
    pub method: Method,
    pub path: &'static str,
    pub role: Role,
    pub tier: Option<Tier>,
    handler: MethodRouter<WorkerApi>,
}

pub(super) fn route_table() -> Vec<Route> {
    macro_rules! routes {
        ($($method:ident $verb:ident $path:literal $role:ident $tier:expr => $handler:path;)*) => {
            vec![$(Route { method: Method::$method, path: $path, role: $role, tier: $tier, handler: $verb($handler) }),*]
        };
    }
    routes! {
        GET get "/v1/hot/trades" Reader Some(Hot) => hot::trades;
        GET get "/v1/hot/quotes" Reader Some(Hot) => hot::quotes;
        GET get "/v1/hot/liquidity" Reader Some(Hot) => liquidity::liquidity;
        GET get "/v1/hot/traffic" Reader Some(Hot) => hot::traffic;
        GET get "/v1/hot/feeds" Reader Some(Hot) => feeds::feeds;
        GET get "/v1/hot/pairs" Reader Some(Hot) => hot::pairs;
        GET get "/v1/hot/stream" Reader Some(Hot) => stream::stream;
        GET get "/v1/hot/streams" Reader Some(Hot) => hot::streams;
        GET get "/v1/hot/reconciliation" Reader Some(Hot) => hot::reconciliation;
        POST post "/v1/hot/reconciliation" Operator Some(Hot) => hot::reconcile;
        GET get "/v1/warm/candles" Reader Some(Warm) => warm::candles;
        GET get "/v1/warm/digest" Reader Some(Warm) => warm::digest;
        GET get "/v1/warm/cache" Reader Some(Warm) => warm::cache;
        GET get "/v1/warm/forks" Reader None => forks::list;
        GET get "/v1/warm/reconciliation" Reader None => forks::reconciliation;
        GET get "/v1/cold/tables" Reader Some(Cold) => cold::tables;
        POST post "/v1/cold/backfill" Operator Some(Cold) => cold::backfill;
        POST post "/v1/cold/verify" Operator Some(Cold) => cold::verify;
        POST post "/v1/cold/lost" Admin Some(Cold) => cold::mark_lost;
        POST post "/v1/cold/import" Admin Some(Cold) => imports::import;
        POST post "/v1/cold/import/candles" Admin Some(Cold) => imports::import_candles;
        GET get "/v1/cold/imports" Reader Some(Cold) => imports::list;
        POST post "/v1/cold/imports/finish" Admin Some(Cold) => imports::finish;
        POST post "/v1/cold/imports/revert" Admin Some(Cold) => imports::revert;
        GET get "/v1/cold/fetches" Reader Some(Cold) => fetches::list;
        POST post "/v1/cold/fetches" Admin Some(Cold) => fetches::start;
        POST post "/v1/cold/fetches/cancel" Admin Some(Cold) => fetches::cancel;
        POST post "/v1/cold/breaks" Admin Some(Cold) => breaks::decide;
        POST post "/v1/cold/rollback" Admin Some(Cold) => cold::roll_back;
        GET get "/v1/data/candles" Reader None => reads::candles;
        GET get "/v1/data/factors" Reader Some(Warm) => reads::factors::factors;
        GET get "/v1/data/breaks" Reader None => reads::breaks::breaks;
        GET get "/v1/data/trades" Reader Some(Cold) => reads::trades;
        GET get "/v1/data/funding" Reader Some(Cold) => reads::funding::funding;
        GET get "/v1/data/universe" Reader Some(Warm) => reads::universe::universe;
        GET get "/v1/data/stream" Reader None => reads::live::stream;
        GET get "/v1/data/coverage" Reader None => data::coverage;
        GET get "/v1/data/checks" Reader None => data::checks;
        GET get "/v1/data/conflicts" Reader Some(Hot) => data::conflicts;
        GET get "/v1/residency" Reader None => data::residency;
        GET get "/v1/slo" Reader None => data::service_levels;
        GET get "/v1/journal" Reader None => forks::journal;
        GET get "/v1/beliefs" Reader None => super::lease_history;
        GET get "/v1/roster" Reader None => super::roster;
        GET get "/v1/certs" Reader None => super::certs;
        GET get "/v1/openapi.json" Reader None => super::openapi;
    }
}

pub(super) fn router(api: &WorkerApi) -> Router<WorkerApi> {
    let add = |router: Router<WorkerApi>, Route { method, path, role, tier, handler }| {
        let guard = middleware::from_fn_with_state((api.clone(), role, tier), guard);
        let body_max = if method == Method::POST && role == Admin { BYTES_MAX } else { 0 };
        router.route(path, handler.layer(DefaultBodyLimit::max(body_max)).route_layer(guard))
    };
    route_table().into_iter().fold(Router::new(), add)
}

/// Checks the caller's role, waits until the worker knows the current time well enough to report the age of its data,
/// and applies the request timeout and the deadline for stalled clients.
async fn guard(
    State((api, role, tier)): State<(WorkerApi, Role, Option<Tier>)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    // Permissions apply to whole tiers, so checking the tier's `global` scope is enough.
    let scope = tier.map(|tier| ScopeId::new(tier, "global"));
    // Nodes watch the expiry of the workers' certificates.
    let is_watching = peer.id.class == IdentityClass::Node && request.uri().path() == "/v1/certs";
    if !is_watching && let Err(denied) = api.access.check_role(&peer, role, scope.as_ref()) {
        tracing::debug!(who = %peer.id, path = request.uri().path(), why = %denied, "request rejected");
        return ErrorResponse::from(denied).into_response();
    }
    api.session.wait_for_time().await;
    let reads_rows = ROW_PATHS.contains(&request.uri().path());
    let (is_change, budget) =
        (request.method() == Method::POST, api.budget_of(&peer, request.method()));
    let disconnect = request.extensions().get::<Disconnect>().cloned().unwrap_or_default();
    let handled = async {
        let Some(runtime) = api.worker_runtime.as_ref().filter(|_| is_change) else {
            return next.run(request).await;
        };
        // A change may open connections that the worker's tasks then use, and readers must not delay those.
        let response = AbortOnDropHandle::new(runtime.spawn(next.run(request))).await;
        response.unwrap_or_else(|error| problem(500, "outcome_unknown", error).into_response())
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, handled).await.unwrap_or_else(|_| {
        let text = format!("no answer within {} s", REQUEST_TIMEOUT.as_secs());
        problem(503, "too_slow", text).into_response()
    });
    let fault = response.extensions().get::<WorkerFault>();
    if reads_rows && (fault.is_some() || response.status().is_success()) {
        api.read_health.record(api.platform.clock.boot(), fault.map_or(Ok(()), |it| Err(&it.0)));
    }
    if is_change {
        return response;
    }
    let delivered = deliver(response, &budget, &*api.platform.spawn, disconnect);
    delivered.map_err(ErrorResponse::from).into_response()
}
