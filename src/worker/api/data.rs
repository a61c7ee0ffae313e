//! Routes for this region's coverage, validation results, conflicts, outlets and service levels.

use super::reads::response::{encode_rows, export_options, with_encoding};
use super::{ApiCall, ApiResult, Params};
use crate::query::QueryError;
use crate::scope::conflict::Conflict;
use axum::Json;
use axum::http::HeaderMap;
use axum::response::Response;
use cryptorun_archive::export::{CoverageRow, ExportFormat, Numbers};
use cryptorun_archive::file::FileError;
use cryptorun_core::model::checks::CheckStatus;
use cryptorun_core::wire::{
    ResidentDestination, ScopeChecks, SloSample, SourceCoverage, TradeConflict,
};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
pub(super) struct CoverageQuery {
    #[serde(default)]
    format: ExportFormat,
}

/// Returns which trades this region has for each source. Trade ids and times may be sent to any region, but the name of
/// a symbol whose data must stay in one region is masked.
pub(super) async fn coverage(
    ApiCall { api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<CoverageQuery>,
) -> ApiResult<Response> {
    let coverage = api.coverage.clone();
    let mut rows = api.budget.in_turn(async move { Ok(coverage.report().await) }).await??;
    rows.retain(|(_, row)| api.may_read(&peer, &row.scope));
    let shown = rows.into_iter().map(|(source, row)| match api.may_send(&source, &peer) {
        true => row,
        false => SourceCoverage { symbol: "(resident)".to_owned(), ..row },
    });
    let shown: Vec<SourceCoverage> = shown.collect();
    let options = export_options(q.format, Numbers::Exact, &headers);
    if q.format != ExportFormat::Json {
        let rows: Vec<CoverageRow> = shown.into_iter().map(CoverageRow::from).collect();
        return Ok(encode_rows(
            options,
            &serde_json::json!({ "region": api.region }).to_string(),
            &rows,
        )?);
    }
    let mut json = serde_json::to_vec(&shown).unwrap_or_default();
    if let Some(compression) = options.applied_compression() {
        json = compression
            .compress(&json)
            .map_err(|error| QueryError::from(FileError::from(error)))?;
    }
    Ok(with_encoding(options, json.into()))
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

/// Lists the outside services of each resident scope, also of a retired one.
pub(super) async fn residency(ApiCall { api, .. }: ApiCall) -> Json<Vec<ResidentDestination>> {
    let mut homes = BTreeMap::new();
    for (scope, handle) in api.handles.iter() {
        let sources = handle.sources.snapshot();
        homes.extend(sources.residents.scopes().map(|it| (it.clone(), api.region.clone())));
        homes.extend(api.access.residency(scope).map(|home| (scope.clone(), home)));
    }
    let outlets = homes.iter().flat_map(|(scope, home)| {
        api.outlets.iter().filter_map(move |it| it.describe(scope, home))
    });
    Json(outlets.collect())
}

pub(super) async fn service_levels(ApiCall { api, peer }: ApiCall) -> Json<Vec<SloSample>> {
    let readable = |tier| api.check_tier(&peer, tier).is_ok();
    let mut samples = api.service_levels.sample(&api);
    samples.retain(|sample| sample.objective.thresholds().tier.is_none_or(readable));
    Json(samples)
}
