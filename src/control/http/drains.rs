//! Routes for draining a region.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::{Path, State};
use cryptorun_core::wire::{Accepted, DrainRequest, DrainStatus};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn status(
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
