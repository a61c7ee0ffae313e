//! Routes that drain, restore or fail over a whole region.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::{Path, State};
use cryptorun_core::wire::{
    Accepted, DrainRequest, DrainStatus, RegionFailover, RegionFailoverRequest,
};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn drain_status(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Path(region): Path<String>,
    Read(read): Read,
) -> Answer<DrainStatus> {
    web.api.drain_status(&caller, &region, read).await.map(Json)
}

pub(super) async fn drain(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Path(region): Path<String>,
    Body(body): Body<DrainRequest>,
) -> Answer<Accepted> {
    web.api.drain(&caller, key.as_deref(), &region, body).await.map(Json)
}

pub(super) async fn restore(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Path(region): Path<String>,
) -> Answer<Accepted> {
    web.api.restore_region(&caller, key.as_deref(), &region).await.map(Json)
}

pub(super) async fn failover_plan(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Path(region): Path<String>,
    Read(read): Read,
) -> Answer<RegionFailover> {
    web.api.region_failover(&caller, &region, read).await.map(Json)
}

pub(super) async fn failover(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Path(region): Path<String>,
    Body(body): Body<RegionFailoverRequest>,
) -> Answer<Accepted> {
    web.api.fail_region_over(&caller, &region, body).await.map(Json)
}
