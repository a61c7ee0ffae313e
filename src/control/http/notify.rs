//! HTTP handlers for notification status and test notifications.

use super::{ApiCall, Json, JsonResult};
use cryptorun_core::wire::{DriverTried, NotifyStatus};

pub(super) async fn status(call: ApiCall) -> JsonResult<NotifyStatus> {
    call.service.notify(call.read_options()?).await.map(Json)
}

pub(super) async fn test(call: ApiCall) -> JsonResult<Vec<DriverTried>> {
    call.service.notify_test(&call.caller, call.body()?).await.map(Json)
}
