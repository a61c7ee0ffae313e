//! HTTP handlers for the configuration and rule changes.

use super::{ApiCall, Json, JsonResult};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::wire::{Accepted, RuleStatus};

pub(super) async fn config(call: ApiCall) -> JsonResult<ClusterConfig> {
    call.service.config(call.read_options()?).await.map(Json)
}

pub(super) async fn config_diff(call: ApiCall) -> JsonResult<Vec<Edit>> {
    call.service.prepare_read(call.read_options()?).await?;
    call.service.config_diff(&call.caller, &call.body()?).map(Json)
}

pub(super) async fn list(call: ApiCall) -> JsonResult<Vec<RuleStatus>> {
    call.service.rules(&call.caller, call.read_options()?).await.map(Json)
}

pub(super) async fn get_by_id(call: ApiCall) -> JsonResult<RuleStatus> {
    call.service.rule(&call.caller, call.id()?, call.read_options()?).await.map(Json)
}

pub(super) async fn create(call: ApiCall) -> JsonResult<Accepted> {
    call.service.propose_rule(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}

pub(super) async fn approve(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .approve_rule(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn deny(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .deny_rule(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn cancel(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .cancel_rule(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}
