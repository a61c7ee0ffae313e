//! HTTP handlers for the configuration and rule changes.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, PathParam, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::wire::{Accepted, ReasonRequest, RuleRequest, RuleStatus};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn config(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Answer<ClusterConfig> {
    web.api.config(read).await.map(Json)
}

pub(super) async fn config_diff(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(wanted): Body<ClusterConfig>,
) -> Answer<Vec<Edit>> {
    web.api.config_diff(&caller, &wanted).map(Json)
}

pub(super) async fn list(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Read(read): Read,
) -> Answer<Vec<RuleStatus>> {
    web.api.rules(&caller, read).await.map(Json)
}

pub(super) async fn one(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(id): PathParam<RuleId>,
    Read(read): Read,
) -> Answer<RuleStatus> {
    web.api.rule(&caller, id, read).await.map(Json)
}

pub(super) async fn create(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Body(body): Body<RuleRequest>,
) -> Answer<Accepted> {
    web.api.propose_rule(&caller, key.as_deref(), body).await.map(Json)
}

pub(super) async fn approve(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<RuleId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.approve_rule(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn deny(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<RuleId>,
    Body(body): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.deny_rule(&caller, key.as_deref(), id, body).await.map(Json)
}

pub(super) async fn cancel(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(id): PathParam<RuleId>,
    Body(_): Body<ReasonRequest>,
) -> Answer<Accepted> {
    web.api.cancel_rule(&caller, key.as_deref(), id).await.map(Json)
}
