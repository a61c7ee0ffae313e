//! HTTP handlers for promotions and pauses.

use super::extract::ScopeQuery;
use super::{ApiCall, Json, JsonResult};
use crate::problem::ApiResult;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::wire::{Accepted, PromotionRequest, PromotionStatus};

/// Responds with 200 and the plan for a dry run, or with 202 and the promotion's `Location` for a real request.
pub(super) async fn create(call: ApiCall) -> ApiResult<Response> {
    let (key, read, request) =
        (call.idempotency_key()?, call.read_options()?, call.body::<PromotionRequest>()?);
    if request.dry_run {
        let plan = call.service.promotion_dry_run(&call.caller, &request, read).await?;
        return Ok(Json(plan).into_response());
    }
    let accepted = call.service.request_promotion(&call.caller, key, &request).await?;
    let mut response = (StatusCode::ACCEPTED, Json(&accepted)).into_response();
    if let Outcome::Promotion { id, .. } = &accepted.outcome
        && let Ok(location) = format!("/v1/promotions/{id}").parse()
    {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

pub(super) async fn list(call: ApiCall) -> JsonResult<Vec<PromotionStatus>> {
    call.service.promotions(&call.caller, call.read_options()?).await.map(Json)
}

pub(super) async fn get_by_id(call: ApiCall) -> JsonResult<PromotionStatus> {
    call.service.promotion(&call.caller, call.id()?, call.read_options()?).await.map(Json)
}

pub(super) async fn approve(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .approve(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn break_glass(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .break_glass(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn review(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .review(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn deny(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .deny(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn cancel(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .cancel(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn pause(call: ApiCall) -> JsonResult<Accepted> {
    call.service.pause(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}

pub(super) async fn unpause(call: ApiCall) -> JsonResult<Accepted> {
    let (key, ScopeQuery { tier, group }) = (call.idempotency_key()?, call.query()?);
    call.service.unpause(&call.caller, key, (tier, &group)).await.map(Json)
}
