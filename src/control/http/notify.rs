//! HTTP handlers for notification status and test notifications.

use super::HttpState;
use super::extract::{Authorized, Body, Read};
use super::json::Json;
use crate::problem::ApiError;
use axum::extract::State;
use cryptorun_core::wire::{DriverTried, NotifyStatus, NotifyTestRequest};

pub(super) async fn status(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Result<Json<NotifyStatus>, ApiError> {
    web.api.notify(read).await.map(Json)
}

pub(super) async fn test(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Body(body): Body<NotifyTestRequest>,
) -> Result<Json<Vec<DriverTried>>, ApiError> {
    web.api.notify_test(&caller, body).await.map(Json)
}
