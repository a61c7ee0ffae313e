//! HTTP handlers for cluster status, membership, backup and restore.

use super::{ApiCall, Json, JsonResult};
use cryptorun_core::wire::{
    Accepted, Backup, ClusterStatus, Credentials, NodeCredentials, NodeSeen, NodeStatus,
};
use serde::Deserialize;

pub(super) async fn status(call: ApiCall) -> JsonResult<ClusterStatus> {
    call.service.cluster(call.read_options()?).await.map(Json)
}

pub(super) async fn init(call: ApiCall) -> JsonResult<Accepted> {
    call.service.init(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn transfer_leader(call: ApiCall) -> JsonResult<Accepted> {
    call.service.transfer_leader(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn node(call: ApiCall) -> Json<NodeStatus> {
    Json(call.service.node_status())
}

pub(super) async fn nodes(call: ApiCall) -> JsonResult<Vec<NodeSeen>> {
    call.service.nodes().await.map(Json)
}

pub(super) async fn certs(call: ApiCall) -> JsonResult<Vec<NodeCredentials>> {
    call.service.certs().await.map(Json)
}

pub(super) async fn own_certs(call: ApiCall) -> JsonResult<Credentials> {
    call.service.node_certs().map(Json)
}

pub(super) async fn snapshot(call: ApiCall) -> JsonResult<Accepted> {
    call.service.snapshot().await.map(Json)
}

pub(super) async fn prefer(call: ApiCall) -> JsonResult<Accepted> {
    call.service.prefer_leader(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}

#[derive(Deserialize)]
struct BackupQuery {
    #[serde(default)]
    alone: bool,
}

pub(super) async fn backup(call: ApiCall) -> JsonResult<Backup> {
    call.service.backup(call.query::<BackupQuery>()?.alone).await.map(Json)
}

pub(super) async fn restore(call: ApiCall) -> JsonResult<Accepted> {
    call.service.restore(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn restore_part(call: ApiCall) -> JsonResult<Accepted> {
    call.service.restore_part(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn restore_finish(call: ApiCall) -> JsonResult<Accepted> {
    call.service.restore_finish(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn add_member(call: ApiCall) -> JsonResult<Accepted> {
    call.service.add_member(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn remove_member(call: ApiCall) -> JsonResult<Accepted> {
    call.service.remove_member(&call.caller, call.node_id()?).await.map(Json)
}
