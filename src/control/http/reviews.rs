//! HTTP handlers for reviewing and merging diverged writes.

use super::{ApiCall, Json, JsonResult};
use cryptorun_core::model::reconcile::Reconciliation;
use cryptorun_core::model::record::Review;
use cryptorun_core::wire::{Accepted, ReasonRequest};

pub(super) async fn list(call: ApiCall) -> JsonResult<Vec<Review>> {
    call.api.reviews(call.read()?).await.map(Json)
}

pub(super) async fn decide(call: ApiCall) -> JsonResult<Accepted> {
    let (key, id, request) = (call.key()?, call.number()?, call.body()?);
    call.api.decide_review(&call.caller, key, id, request).await.map(Json)
}

pub(super) async fn claim(call: ApiCall) -> JsonResult<Accepted> {
    let (key, id, _) = (call.key()?, call.number()?, call.body::<ReasonRequest>()?);
    call.api.claim_review(&call.caller, key, id).await.map(Json)
}

pub(super) async fn reconciliations(call: ApiCall) -> JsonResult<Vec<Reconciliation>> {
    call.api.reconciliations(call.read()?).await.map(Json)
}

pub(super) async fn reconcile(call: ApiCall) -> JsonResult<Accepted> {
    call.api.reconcile(&call.caller, call.key()?, call.body()?).await.map(Json)
}
