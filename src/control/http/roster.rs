//! HTTP handlers for the roster, statements and invitations.

use super::{ApiCall, Json, JsonResult};
use axum::extract::Path;
use cryptorun_core::model::enrollment::Invitation;
use cryptorun_core::model::statement::Purpose;
use cryptorun_core::wire::{Accepted, RosterStatus, StatementStatus};
use serde::Deserialize;

pub(super) async fn status(call: ApiCall) -> JsonResult<RosterStatus> {
    call.service.roster(call.read_options()?).await.map(Json)
}

pub(super) async fn offer_key(call: ApiCall) -> JsonResult<Accepted> {
    call.service.offer_key(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}

pub(super) async fn offer_entries(call: ApiCall) -> JsonResult<Accepted> {
    call.service.offer_roster(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn offer_worker_key(call: ApiCall) -> JsonResult<Accepted> {
    call.service.offer_worker_key(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn statements(call: ApiCall) -> JsonResult<Vec<StatementStatus>> {
    call.service.statements(&call.caller, call.read_options()?).await.map(Json)
}

#[derive(Deserialize)]
struct StatementQuery {
    #[serde(default)]
    purpose: Purpose,
}

pub(super) async fn statement(call: ApiCall) -> JsonResult<StatementStatus> {
    let (id, StatementQuery { purpose }) = (call.id()?, call.query()?);
    call.service.statement(&call.caller, id, purpose, call.read_options()?).await.map(Json)
}

pub(super) async fn sign(call: ApiCall) -> JsonResult<Accepted> {
    let (key, id, request) = (call.idempotency_key()?, call.id()?, call.body()?);
    call.service.sign(&call.caller, key, id, request).await.map(Json)
}

pub(super) async fn invite(call: ApiCall) -> JsonResult<Accepted> {
    call.service.invite(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}

pub(super) async fn invitation(guest: Path<String>, call: ApiCall) -> JsonResult<Invitation> {
    call.service.invitation(&call.caller, &guest, call.read_options()?).await.map(Json)
}

pub(super) async fn join(guest: Path<String>, call: ApiCall) -> JsonResult<Accepted> {
    call.service.join(&call.caller, call.idempotency_key()?, &guest, call.body()?).await.map(Json)
}

pub(super) async fn certificate(guest: Path<String>, call: ApiCall) -> JsonResult<Accepted> {
    let (key, delivery) = (call.idempotency_key()?, call.body()?);
    call.service.deliver_certificate(&call.caller, key, &guest, delivery).await.map(Json)
}
