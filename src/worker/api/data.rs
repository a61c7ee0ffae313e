//! Routes for this region's coverage, validation results, conflicts and service levels.

use super::{ApiCall, ApiResult};
use crate::scope::conflict::Conflict;
use axum::Json;
use cryptorun_core::model::checks::CheckStatus;
use cryptorun_core::wire::{ScopeChecks, SloSample, SourceCoverage, TradeConflict};

/// Returns which trades this region has for each source. Trade ids and times may be sent to any region, but the name of
/// a symbol whose data must stay in one region is masked.
pub(super) async fn coverage(
    ApiCall { api, peer }: ApiCall,
) -> ApiResult<Json<Vec<SourceCoverage>>> {
    let mut rows = api.coverage.report().await?;
    rows.retain(|(_, row)| api.may_read(&peer, &row.scope));
    let shown = rows.into_iter().map(|(source, row)| match api.may_send(&source, &peer) {
        true => row,
        false => SourceCoverage { symbol: "(resident)".to_owned(), ..row },
    });
    Ok(Json(shown.collect()))
}

pub(super) async fn checks(ApiCall { api, peer }: ApiCall) -> Json<Vec<ScopeChecks>> {
    let scopes = api.readable_scopes(&peer).map(|(scope, handle)| {
        handle.refresh_checks(&api.session, api.platform.clock.boot());
        let results = handle.check_results.latest().into_iter();
        let checks = results.map(|(check, result)| CheckStatus::new(check, &result));
        ScopeChecks { region: api.region.clone(), scope: scope.clone(), checks: checks.collect() }
    });
    Json(scopes.collect())
}

pub(super) async fn conflicts(ApiCall { api, peer }: ApiCall) -> Json<Vec<TradeConflict>> {
    let may_leave = |conflict: &&Conflict| api.may_send(&conflict.kept.source, &peer);
    Json(api.coverage.conflicts().iter().filter(may_leave).map(Conflict::to_api).collect())
}

pub(super) async fn service_levels(ApiCall { api, peer }: ApiCall) -> Json<Vec<SloSample>> {
    let readable = |tier| api.check_tier(&peer, tier).is_ok();
    let mut samples = api.service_levels.sample(&api);
    samples.retain(|sample| sample.objective.thresholds().tier.is_none_or(readable));
    Json(samples)
}
