//! HTTP handlers for reviewing and merging diverged writes.

use super::{ApiCall, Json, JsonResult};
use cryptorun_core::model::reconcile::Reconciliation;
use cryptorun_core::model::record::Review;
use cryptorun_core::wire::{Accepted, ReasonRequest};

pub(super) async fn list(call: ApiCall) -> JsonResult<Vec<Review>> {
    call.service.reviews(call.read_options()?).await.map(Json)
}

pub(super) async fn decide(call: ApiCall) -> JsonResult<Accepted> {
    let (key, id, request) = (call.idempotency_key()?, call.number()?, call.body()?);
    call.service.decide_review(&call.caller, key, id, request).await.map(Json)
}

pub(super) async fn claim(call: ApiCall) -> JsonResult<Accepted> {
    let (key, id, _) = (call.idempotency_key()?, call.number()?, call.body::<ReasonRequest>()?);
    call.service.claim_review(&call.caller, key, id).await.map(Json)
}

pub(super) async fn reconciliations(call: ApiCall) -> JsonResult<Vec<Reconciliation>> {
    call.service.reconciliations(call.read_options()?).await.map(Json)
}

pub(super) async fn reconcile(call: ApiCall) -> JsonResult<Accepted> {
    call.service.reconcile(&call.caller, call.idempotency_key()?, call.body()?).await.map(Json)
}
