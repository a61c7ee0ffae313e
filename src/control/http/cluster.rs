//! HTTP handlers for cluster status, membership, backup and restore.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, PathParam, QueryParams, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::wire::{
    Accepted, AddMemberRequest, Backup, ClusterStatus, Credentials, InitRequest, NodeCredentials,
    NodeSeen, NodeStatus, PreferenceRequest, RestoreFinishRequest, RestorePartRequest,
    RestoreRequest, TransferRequest,
};
use serde::Deserialize;
use std::str::FromStr;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn status(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Answer<ClusterStatus> {
    web.api.cluster(read).await.map(Json)
}

pub(super) async fn init(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<InitRequest>,
) -> Answer<Accepted> {
    web.api.init(&caller, body).await.map(Json)
}

pub(super) async fn transfer_leader(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<TransferRequest>,
) -> Answer<Accepted> {
    web.api.transfer_leader(&caller, body).await.map(Json)
}

pub(super) async fn node(State(web): State<HttpState>) -> Answer<NodeStatus> {
    web.api.node_status().await.map(Json)
}

pub(super) async fn nodes(State(web): State<HttpState>) -> Answer<Vec<NodeSeen>> {
    web.api.nodes().await.map(Json)
}

pub(super) async fn certs(State(web): State<HttpState>) -> Answer<Vec<NodeCredentials>> {
    web.api.certs().await.map(Json)
}

pub(super) async fn own_certs(State(web): State<HttpState>) -> Answer<Credentials> {
    web.api.node_certs().map(Json)
}

pub(super) async fn snapshot(State(web): State<HttpState>) -> Answer<Accepted> {
    web.api.snapshot().await.map(Json)
}

pub(super) async fn prefer(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    Body(body): Body<PreferenceRequest>,
) -> Answer<Accepted> {
    web.api.prefer_leader(&caller, key.as_deref(), body).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct BackupQuery {
    #[serde(default)]
    alone: bool,
}

pub(super) async fn backup(
    State(web): State<HttpState>,
    QueryParams(query): QueryParams<BackupQuery>,
) -> Answer<Backup> {
    web.api.backup(query.alone).await.map(Json)
}

pub(super) async fn restore(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<RestoreRequest>,
) -> Answer<Accepted> {
    web.api.restore(&caller, body).await.map(Json)
}

pub(super) async fn restore_part(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<RestorePartRequest>,
) -> Answer<Accepted> {
    web.api.restore_part(&caller, body).await.map(Json)
}

pub(super) async fn restore_finish(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<RestoreFinishRequest>,
) -> Answer<Accepted> {
    web.api.restore_finish(&caller, body).await.map(Json)
}

pub(super) async fn remove_member(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(NodeNumber(node)): PathParam<NodeNumber>,
) -> Answer<Accepted> {
    web.api.remove_member(&caller, node).await.map(Json)
}

/// A node id parsed from a URL path.
pub(super) struct NodeNumber(u64);

impl FromStr for NodeNumber {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| format!("'{text}' is not a node's number"))
    }
}

pub(super) async fn add_member(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<AddMemberRequest>,
) -> Answer<Accepted> {
    web.api.add_member(&caller, body).await.map(Json)
}
