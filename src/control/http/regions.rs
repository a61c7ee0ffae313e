//! Routes that drain, restore or fail over a whole region.

use super::{ApiCall, Json, JsonResult};
use axum::extract::Path;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, DrainStatus, RegionFailover};
use serde::Deserialize;

#[derive(Deserialize)]
struct DrainQuery {
    for_ms: Option<u64>,
}

pub(super) async fn drain_status(region: Path<String>, call: ApiCall) -> JsonResult<DrainStatus> {
    let span = call.query::<DrainQuery>()?.for_ms.map(Millis);
    call.service.drain_status(&call.caller, &region, span, call.read_options()?).await.map(Json)
}

pub(super) async fn drain(region: Path<String>, call: ApiCall) -> JsonResult<Accepted> {
    call.service.drain(&call.caller, call.idempotency_key()?, &region, call.body()?).await.map(Json)
}

pub(super) async fn restore(region: Path<String>, call: ApiCall) -> JsonResult<Accepted> {
    call.service.restore_region(&call.caller, call.idempotency_key()?, &region).await.map(Json)
}

pub(super) async fn failover_plan(
    region: Path<String>,
    call: ApiCall,
) -> JsonResult<RegionFailover> {
    call.service.region_failover(&call.caller, &region, call.read_options()?).await.map(Json)
}

pub(super) async fn failover(region: Path<String>, call: ApiCall) -> JsonResult<Accepted> {
    call.service.fail_region_over(&call.caller, &region, call.body()?).await.map(Json)
}
