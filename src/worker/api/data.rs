//! Routes for this region's coverage, validation results, conflicts and service levels.

use super::{ErrorResponse, WorkerApi, problem};
use crate::scope::conflict::Conflict;
use axum::Json;
use axum::extract::{ConnectInfo, State};
use cryptorun_core::model::checks::CheckStatus;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{ScopeChecks, SloSample, SourceCoverage, TradeConflict};
use cryptorun_platform::net::Peer;

/// Returns the coverage of each source. Ids and times may leave a region, but resident symbols' names are masked.
pub(super) async fn coverage(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<Vec<SourceCoverage>>, ErrorResponse> {
    let rows =
        api.coverage.report().await.map_err(|error| problem(500, "store", &error.to_string()))?;
    let shown = rows
        .into_iter()
        .filter(|(_, row)| api.access.check_read(&peer.id, Some(&row.scope)).is_ok());
    let shown =
        shown.map(|(source, row)| match api.hot.check_residency(&source, &peer.id.region) {
            Ok(()) => row,
            Err(_) => SourceCoverage { symbol: "(resident)".to_owned(), ..row },
        });
    Ok(Json(shown.collect()))
}

pub(super) async fn checks(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<ScopeChecks>> {
    let readable = api
        .handles
        .iter()
        .filter(|(scope, _)| api.access.check_read(&peer.id, Some(scope)).is_ok());
    let scopes = readable.map(|(scope, handle)| {
        handle.refresh_checks(&api.session, api.platform.clock.boot());
        let checks = handle
            .results
            .latest()
            .into_iter()
            .map(|(check, result)| CheckStatus::new(check, &result));
        ScopeChecks { region: api.region.clone(), scope: scope.clone(), checks: checks.collect() }
    });
    Json(scopes.collect())
}

pub(super) async fn conflicts(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<TradeConflict>> {
    let may_leave = |conflict: &&Conflict| {
        api.hot.check_residency(&conflict.kept.source, &peer.id.region).is_ok()
    };
    Json(api.coverage.conflicts().iter().filter(may_leave).map(Conflict::to_api).collect())
}

pub(super) async fn service_levels(
    State(api): State<WorkerApi>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Json<Vec<SloSample>> {
    let readable =
        |tier: Tier| api.access.check_read(&peer.id, Some(&ScopeId::new(tier, "global"))).is_ok();
    let mut samples = api.service_levels.sample(&api);
    samples.retain(|sample| sample.objective.thresholds().tier.is_none_or(readable));
    Json(samples)
}
