//! The routes for load balancers and Prometheus.

use super::{ApiCall, ApiResult, ErrorResponse, ScopeQuery, WorkerApi, problem};
use crate::replication::access::Denied;
use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use cryptorun_core::model::checks::CheckStatus;
use cryptorun_core::model::scope::{ScopeId, SinkRole, Tier};
use cryptorun_core::model::users;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::PartitionState;
use cryptorun_platform::metrics::CONTENT_TYPE;
use cryptorun_platform::settings::parse_seconds;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) fn routes() -> Router<WorkerApi> {
    Router::new()
        .route("/live", get(|| async { "live\n" }))
        .route("/ready", get(ready))
        .route("/holder", get(holder))
        .route("/lag", get(lag))
        .route("/partition", get(partition))
        .route("/health", get(health_page))
        .route("/metrics", get(metrics))
}

/// Rejects a client if the cluster's user table gives its certificate no role. Any other authorization error lets the
/// request pass, so that Prometheus can still scrape a worker that has not reached the cluster.
pub(super) async fn guard(
    ApiCall { api, peer }: ApiCall,
    request: Request,
    next: Next,
) -> Response {
    match api.access.check_role(&peer, users::Role::Reader, None) {
        Err(denied @ (Denied::Role { .. } | Denied::Key { .. } | Denied::NotAUser(_))) => {
            ErrorResponse::from(denied).into_response()
        }
        _ => next.run(request).await,
    }
}

async fn ready(State(api): State<WorkerApi>) -> Response {
    match (api.session.answered_ago(), api.session.trouble()) {
        // The worker is ready once the cluster has responded at all, because its stored data stays readable even if the
        // session is lost later.
        (Some(_), None) => "ready\n".into_response(),
        (Some(_), Some(reason)) => {
            format!("ready\nno session with the cluster: {reason}\n").into_response()
        }
        (None, reason) => {
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            let text = format!("no session with the cluster yet{reason}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}

async fn holder(State(api): State<WorkerApi>, Query(q): Query<ScopeQuery>) -> Response {
    match api.find_scope(q.scope.as_deref(), q.group.as_deref()) {
        Ok(handle) if api.provenance(handle).authority == "primary" => "holder\n".into_response(),
        Ok(_) => (StatusCode::SERVICE_UNAVAILABLE, "not the holder\n").into_response(),
        Err(refusal) => refusal.into_response(),
    }
}

#[derive(Deserialize)]
struct LagQuery {
    tier: Option<String>,
    scope: Option<String>,
    group: Option<String>,
    max: Option<String>,
}

async fn lag(State(api): State<WorkerApi>, Query(q): Query<LagQuery>) -> ApiResult<Response> {
    let tier = q.tier.as_deref().unwrap_or(Tier::Warm.as_str());
    if !api.handles.keys().any(|scope| scope.tier.as_str() == tier) {
        let text = format!("this worker serves no scope of tier {tier}");
        return Err(problem(404, "no_such_scope", text));
    }
    let scope = q.scope.or_else(|| {
        let group = q.group.as_deref().unwrap_or("global");
        (tier != Tier::Warm.as_str()).then(|| format!("{tier}/{group}"))
    });
    let handle = api.find_scope(scope.as_deref(), q.group.as_deref())?;
    let max = q.max.as_deref().map(parse_seconds).transpose().map_err(|reason| {
        problem(400, "malformed_span", format!("max {reason}, for example 90s"))
    })?;
    api.session.wait_for_time().await;
    let staleness = api.provenance(handle).staleness;
    let status = match max.is_some_and(|max| staleness > Millis::from(max)) {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::OK,
    };
    Ok((status, format!("{}.{:03}\n", staleness.0 / 1000, staleness.0 % 1000)).into_response())
}

async fn partition(State(api): State<WorkerApi>) -> Json<PartitionState> {
    Json(api.partition_state())
}

#[derive(Serialize)]
struct Health {
    region: RegionName,
    partition: PartitionState,
    scopes: BTreeMap<ScopeId, ScopeHealth>,
    /// Replication links whose delay exceeds `lag_threshold_ms`, such as `warm from us-east-1`.
    lagging: Vec<String>,
}

#[derive(Serialize)]
struct ScopeHealth {
    role: SinkRole,
    authority: &'static str,
    token: Token,
    position: u64,
    staleness: Millis,
    /// Why the scope is read-only, or why its hash chain cannot be trusted.
    degraded: Option<String>,
    failing: Vec<CheckStatus>,
}

async fn health_page(State(api): State<WorkerApi>) -> Json<Health> {
    let scopes = api.handles.iter().map(|(scope, handle)| {
        let (facts, view) = (api.local_provenance(handle), handle.sink.view());
        let failing =
            handle.check_results.latest().into_iter().filter(|(_, result)| result.is_failure());
        let health = ScopeHealth {
            role: handle.status.borrow().role,
            authority: facts.authority,
            token: facts.token,
            position: view.end.seq,
            staleness: facts.staleness,
            degraded: handle.read_only_reason(api.platform.clock.boot()).or(handle.chain_failure()),
            failing: failing.map(|(check, result)| CheckStatus::new(check, &result)).collect(),
        };
        (scope.clone(), health)
    });
    let lagging = api.lagging_links().into_iter().filter(|(_, is_lagging)| *is_lagging);
    Json(Health {
        region: api.region.clone(),
        partition: api.partition_state(),
        scopes: scopes.collect(),
        lagging: lagging.map(|((tier, from), _)| format!("{tier} from {from}")).collect(),
    })
}

async fn metrics(State(api): State<WorkerApi>) -> Response {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], api.metrics.render()).into_response()
}
