//! HTTP handlers for simulations, incident exports, and the list of reasons why a scope was not moved.

use super::extract::{ScopeQuery, parse_optional_time};
use super::{ApiCall, Json, JsonResult};
use crate::problem::RequestFailure;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Incident, Refusals, Simulation};
use serde::Deserialize;

/// The `since` and `until` query parameters. `T` is an `Option` if they may be omitted.
#[derive(Deserialize)]
struct WindowQuery<T> {
    since: T,
    until: T,
}

pub(super) async fn simulate(call: ApiCall) -> JsonResult<Simulation> {
    call.service.prepare_read(call.read_options()?).await?;
    call.service.simulate(&call.body()?).await.map(Json)
}

pub(super) async fn incident(call: ApiCall) -> JsonResult<Incident> {
    let WindowQuery::<String> { since, until } = call.query()?;
    let parse = |text: &str| WallTime::parse(text).map_err(RequestFailure::bad_request);
    call.service.prepare_read(call.read_options()?).await?;
    call.service.incident((parse(&since)?, parse(&until)?)).await.map(Json)
}

pub(super) async fn refusals(call: ApiCall) -> JsonResult<Refusals> {
    let ScopeQuery { tier, group } = call.query()?;
    let WindowQuery { since, until } = call.query()?;
    let window = (parse_optional_time(since)?, parse_optional_time(until)?);
    call.service.prepare_read(call.read_options()?).await?;
    call.service.refusals((tier, &group), window).await.map(Json)
}
