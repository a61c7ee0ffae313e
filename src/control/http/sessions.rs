//! HTTP handlers for sessions. Each streamed `directives` event is a full list that replaces the previous one.

use super::HttpState;
use super::extract::{Authorized, Body, IdempotencyKey, PathParam, QueryParams, Read};
use super::json::Json;
use crate::api::KnownVersions;
use crate::problem::ApiError;
use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::wire::{
    Accepted, HandoverRequest, OpenSessionRequest, ReleaseRequest, RenewAnswer, RenewRequest,
    SessionOpened, SessionStatus,
};
use futures_util::{Stream, StreamExt};
use serde::Deserialize;
use std::convert::Infallible;
use std::time::Duration;
use tokio_stream::wrappers::ReceiverStream;

/// Stops proxies and clients from treating an idle stream as dead.
pub(super) const SSE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn list(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Read(read): Read,
) -> Answer<Vec<SessionStatus>> {
    web.api.sessions(&caller, read).await.map(Json)
}

pub(super) async fn open(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<OpenSessionRequest>,
) -> Answer<SessionOpened> {
    web.api.open_session(&caller, body).await.map(Json)
}

pub(super) async fn renew(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(session): PathParam<SessionKey>,
    QueryParams(params): QueryParams<RenewQuery>,
    Body(body): Body<RenewRequest>,
) -> Answer<RenewAnswer> {
    web.api.renew(&caller, session, body, params.known()).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct RenewQuery {
    /// The log index of the directives that the worker has.
    directed: Option<u64>,
    /// The version of the user table that the worker has.
    people: Option<u64>,
}

impl RenewQuery {
    pub(super) fn known(&self) -> KnownVersions {
        KnownVersions { directives_index: self.directed, users_version: self.people }
    }
}

pub(super) async fn release(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(session): PathParam<SessionKey>,
    Body(body): Body<ReleaseRequest>,
) -> Answer<Accepted> {
    web.api.release(&caller, session, body).await.map(Json)
}

pub(super) async fn handover(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(session): PathParam<SessionKey>,
    Body(body): Body<HandoverRequest>,
) -> Answer<Accepted> {
    web.api.handover(&caller, session, body).await.map(Json)
}

pub(super) async fn compared(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(session): PathParam<SessionKey>,
    Body(found): Body<ComparedTrades>,
) -> Answer<Accepted> {
    web.api.compared_trades(&caller, key.as_deref(), session, found).await.map(Json)
}

pub(super) async fn act(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    key: IdempotencyKey,
    PathParam(session): PathParam<SessionKey>,
    Body(act): Body<DataAct>,
) -> Answer<Accepted> {
    web.api.audit_data_act(&caller, key.as_deref(), session, act).await.map(Json)
}

pub(super) async fn end(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(session): PathParam<SessionKey>,
) -> Answer<Accepted> {
    web.api.end_session(&caller, session).await.map(Json)
}

pub(super) async fn directives(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    PathParam(session): PathParam<SessionKey>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let sets = web.api.directives(&caller, session)?;
    let events = ReceiverStream::new(sets)
        .filter_map(|set| async move { Event::default().event("directives").json_data(set).ok() })
        .map(Ok)
        .take_until(web.stop.clone().cancelled_owned());
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(SSE_KEEP_ALIVE_INTERVAL)))
}
