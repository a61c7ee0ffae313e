//! HTTP handlers for reviewing and merging diverged writes.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, Number, PathParam, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::model::reconcile::Reconciliation;
use cryptorun_core::model::record::Review;
use cryptorun_core::wire::{Accepted, ReasonRequest, ReconcileRequest};

pub(super) async fn list(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Result<Json<Vec<Review>>, ApiError> {
    web.api.reviews(read).await.map(Json)
}

pub(super) async fn decide(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(Number(id)): PathParam<Number>,
    Body(body): Body<ReasonRequest>,
) -> Result<Json<Accepted>, ApiError> {
    web.api.decide_review(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn claim(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(Number(id)): PathParam<Number>,
    Body(_): Body<ReasonRequest>,
) -> Result<Json<Accepted>, ApiError> {
    web.api.claim_review(&caller, key.as_deref(), id).await.map(Json)
}

pub(super) async fn reconciliations(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Result<Json<Vec<Reconciliation>>, ApiError> {
    web.api.reconciliations(read).await.map(Json)
}

pub(super) async fn reconcile(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Body(request): Body<ReconcileRequest>,
) -> Result<Json<Accepted>, ApiError> {
    web.api.reconcile(&caller, key.as_deref(), request).await.map(Json)
}
