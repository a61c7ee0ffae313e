//! HTTP handlers for promotions and pauses.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, PathParam, QueryParams, Read};
use super::json::Json;
use super::reads::global;
use crate::problem::ApiError;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::wire::{
    Accepted, PauseRequest, PromotionRequest, PromotionStatus, ReasonRequest,
};
use serde::Deserialize;

type Answer<T> = Result<Json<T>, ApiError>;

/// Responds with 200 and the plan for a dry run, or with 202 and the promotion's `Location` for a real request.
pub(super) async fn create(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Read(read): Read,
    Body(body): Body<PromotionRequest>,
) -> Result<Response, ApiError> {
    if body.dry_run {
        let answer = web.api.promotion_dry_run(&caller, &body, read).await?;
        return Ok(Json(answer).into_response());
    }
    let accepted = web.api.request_promotion(&caller, key.as_deref(), &body).await?;
    let mut response = (StatusCode::ACCEPTED, Json(&accepted)).into_response();
    if let Outcome::Promotion { id, .. } = &accepted.outcome
        && let Ok(location) = format!("/v1/promotions/{id}").parse()
    {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

pub(super) async fn list(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Read(read): Read,
) -> Answer<Vec<PromotionStatus>> {
    web.api.promotions(&caller, read).await.map(Json)
}

pub(super) async fn one(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(id): PathParam<PromotionId>,
    Read(read): Read,
) -> Answer<PromotionStatus> {
    web.api.promotion(&caller, id, read).await.map(Json)
}

pub(super) async fn approve(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<PromotionId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.approve(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn break_glass(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<PromotionId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.break_glass(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn review(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<PromotionId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.review(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn deny(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<PromotionId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.deny(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn cancel(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<PromotionId>,
    Body(_): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.cancel(&caller, key.as_deref(), id).await.map(Json)
}

pub(super) async fn pause(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Body(body): Body<PauseRequest>,
) -> Answer<Accepted> {
    web.api.pause(&caller, key.as_deref(), body).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct ScopeQuery {
    tier: Tier,
    #[serde(default = "global")]
    group: String,
}

pub(super) async fn unpause(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    QueryParams(scope): QueryParams<ScopeQuery>,
) -> Answer<Accepted> {
    web.api.unpause(&caller, key.as_deref(), (scope.tier, &scope.group)).await.map(Json)
}
