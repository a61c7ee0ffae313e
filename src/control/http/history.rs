//! HTTP handlers for simulations, incident exports and the refusal ledger.

use super::HttpState;
use super::extract::{Authorized, Body, QueryParams, parse_optional_time};
use super::json::Json;
use super::reads::global;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Incident, Refusals, Simulation, SimulationRequest};
use serde::Deserialize;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn simulate(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<SimulationRequest>,
) -> Answer<Simulation> {
    web.api.simulate(&caller, &body).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct IncidentQuery {
    since: String,
    until: String,
}

pub(super) async fn incident(
    State(web): State<HttpState>,
    QueryParams(params): QueryParams<IncidentQuery>,
) -> Answer<Incident> {
    let at = |text: &str| WallTime::parse(text).map_err(ApiError::bad_request);
    let window = (at(&params.since)?, at(&params.until)?);
    web.api.incident(window).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct RefusalsQuery {
    tier: Tier,
    #[serde(default = "global")]
    group: String,
    since: Option<String>,
    until: Option<String>,
}

pub(super) async fn refusals(
    State(web): State<HttpState>,
    QueryParams(params): QueryParams<RefusalsQuery>,
) -> Answer<Refusals> {
    let since = parse_optional_time(params.since.as_deref()).map_err(ApiError::bad_request)?;
    let until = parse_optional_time(params.until.as_deref()).map_err(ApiError::bad_request)?;
    let scope = (params.tier, params.group.as_str());
    web.api.refusals(scope, (since, until)).await.map(Json)
}
