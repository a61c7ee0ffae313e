//! HTTP handlers for the sessions of workers and applications. Each streamed `directives` event lists all current
//! instructions for the session, and replaces the previous list.

use super::{ApiCall, HttpState, Json, JsonResult};
use crate::caller::Caller;
use crate::http::extract::parse_body;
use crate::problem::{ApiResult, RequestFailure};
use crate::routes::{Route, route};
use crate::service::KnownVersions;
use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::config::market::Assignment;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::wire::{Accepted, RenewAnswer, RenewRequest, SessionOpened, SessionStatus};
use futures_util::{Stream, StreamExt};
use std::convert::Infallible;
use std::time::Duration;
use tokio_stream::wrappers::ReceiverStream;

/// The interval between keep-alive messages, which stop proxies and clients from treating an idle stream as dead.
const SSE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn list(call: ApiCall) -> JsonResult<Vec<SessionStatus>> {
    call.service.sessions(call.read_options()?).await.map(Json)
}

pub(super) async fn open(call: ApiCall) -> JsonResult<SessionOpened> {
    call.service.open_session(&call.caller, call.body()?).await.map(Json)
}

pub(super) async fn renew(call: ApiCall) -> JsonResult<RenewAnswer> {
    let (session, known) = (call.id()?, call.query::<KnownVersions>()?);
    let request = parse_renewal(&session, &call.body)?;
    call.service.renew(&call.caller, session, request, known).await.map(Json)
}

/// Parses a renewal. An application is built with the client of any release, so its report may have an earlier form.
pub(super) fn parse_renewal(session: &SessionKey, body: &[u8]) -> ApiResult<RenewRequest> {
    let mut request: RenewRequest = parse_body(body)?;
    if !session.is_worker() && body.windows(8).any(|it| it == b"\"checks\"") {
        let report = parse_body::<serde_json::Value>(body)?["report"].take();
        request.report = cryptorun_core::migrate::from_json("WorkerReport", report)
            .map_err(RequestFailure::bad_request)?;
    }
    Ok(request)
}

pub(super) async fn release(call: ApiCall) -> JsonResult<Accepted> {
    call.service.release(&call.caller, call.id()?, call.body()?).await.map(Json)
}

pub(super) async fn handover(call: ApiCall) -> JsonResult<Accepted> {
    call.service.handover(&call.caller, call.id()?, call.body()?).await.map(Json)
}

pub(super) async fn record_comparison(call: ApiCall) -> JsonResult<Accepted> {
    let (key, session, comparison) = (call.idempotency_key()?, call.id()?, call.body()?);
    call.service.compared_trades(&call.caller, key, session, comparison).await.map(Json)
}

pub(super) async fn audit_data_act(call: ApiCall) -> JsonResult<Accepted> {
    call.service
        .audit_data_act(&call.caller, call.idempotency_key()?, call.id()?, call.body()?)
        .await
        .map(Json)
}

pub(super) async fn record_universe(call: ApiCall) -> JsonResult<Accepted> {
    call.service.record_universe(&call.caller, call.id()?, call.body()?).await.map(Json)
}

pub(super) async fn assignment(call: ApiCall) -> JsonResult<Assignment> {
    call.service.assignment(&call.caller).map(Json)
}

pub(super) async fn end(call: ApiCall) -> JsonResult<Accepted> {
    call.service.end_session(&call.caller, call.id()?).await.map(Json)
}

pub(super) async fn directives(State(web): State<HttpState>, call: ApiCall) -> ApiResult<Response> {
    let events = ReceiverStream::new(call.service.directives(&call.caller, call.id()?)?)
        .filter_map(|set| async move { Event::default().event("directives").json_data(set).ok() });
    Ok(event_stream(
        web,
        call.caller,
        const { route("get", "/v1/sessions/{id}/directives") },
        events,
    ))
}

/// Responds with server-sent events until the stream ends, the caller may no longer use the route, or the node shuts
/// down.
pub(super) fn event_stream(
    web: HttpState,
    caller: Caller,
    route: &'static Route,
    events: impl Stream<Item = Event> + Send + 'static,
) -> Response {
    let end = web.stop.clone().run_until_cancelled_owned(async move {
        while web.check_access(&caller, route).is_ok() {
            tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
        }
    });
    let events = events.map(Ok::<_, Infallible>).take_until(end);
    Sse::new(events).keep_alive(KeepAlive::new().interval(SSE_KEEP_ALIVE_INTERVAL)).into_response()
}
