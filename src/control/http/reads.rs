//! HTTP handlers for `GET` routes that read the state machine.

use super::extract::ScopeQuery;
use super::{ApiCall, HttpState, Json, JsonResult};
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::service::{ReadQuery, StatusInputs};
use crate::views::universe::Membership;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::record::Request;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{
    Explanation, RegionStatus, ScopeStatus, Status, UniverseStatus, WhoAmI,
};
use cryptorun_platform::lock;
use cryptorun_platform::settings::parse_past_time;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Mutex;

pub(super) async fn status(call: ApiCall) -> JsonResult<Status> {
    call.service.status(&call.caller, call.read_options()?).await.map(Json)
}

pub(super) async fn scopes(call: ApiCall) -> JsonResult<Vec<ScopeStatus>> {
    call.service.scopes(&call.caller, call.read_options()?).await.map(Json)
}

pub(super) async fn scope(
    State(web): State<HttpState>,
    Path((tier, group)): Path<(String, String)>,
    call: ApiCall,
) -> ApiResult<Response> {
    scope_response(&web, &call.caller, &tier, &group, call.read_options()?).await
}

/// Responds with one scope's status. Shared by the router and the fast path.
pub(super) async fn scope_response(
    web: &HttpState,
    caller: &Caller,
    tier: &str,
    group: &str,
    read: ReadQuery,
) -> ApiResult<Response> {
    let tier: Tier = tier.parse().map_err(RequestFailure::bad_request)?;
    let show = |inputs, status: &dyn Fn() -> ScopeStatus| web.scope_cache.json(inputs, status);
    let json = web.service.with_scope_status(caller, tier, group, read, show).await??;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// Caches scope statuses as JSON for the latest log index and the current millisecond. At tens of thousands of reads
/// per second, many reads have the same index and time.
#[derive(Default)]
pub(crate) struct ScopeCache(Mutex<CachedResponses>);

/// The cached responses for one log index and wall time, by scope and user.
#[derive(Default)]
struct CachedResponses {
    index_and_time: (u64, WallTime),
    texts: BTreeMap<(ScopeId, Option<OperatorId>), Bytes>,
}

const CACHED_RESPONSES_MAX: usize = 256;

impl ScopeCache {
    fn json(&self, inputs: StatusInputs, status: &dyn Fn() -> ScopeStatus) -> ApiResult<Bytes> {
        let mut cache = lock(&self.0);
        if cache.index_and_time != inputs.index_and_time
            || cache.texts.len() >= CACHED_RESPONSES_MAX
        {
            cache.index_and_time = inputs.index_and_time;
            cache.texts.clear();
        }
        if let Some(text) = cache.texts.get(&inputs.scope_and_user) {
            return Ok(text.clone());
        }
        let text = serde_json::to_vec(&status());
        let text = Bytes::from(text.map_err(RequestFailure::internal)?);
        cache.texts.insert(inputs.scope_and_user, text.clone());
        Ok(text)
    }
}

pub(super) async fn regions(call: ApiCall) -> JsonResult<Vec<RegionStatus>> {
    call.service.regions(call.read_options()?).await.map(Json)
}

#[derive(Deserialize)]
struct UniverseQuery {
    scope: Option<String>,
    at: Option<String>,
    #[serde(default)]
    history: bool,
}

pub(super) async fn universe(call: ApiCall) -> JsonResult<UniverseStatus> {
    let UniverseQuery { scope, at, history } = call.query()?;
    let scope =
        scope.map(|it| it.parse::<ScopeId>()).transpose().map_err(RequestFailure::bad_request)?;
    let membership = match (at, history) {
        (Some(_), true) => {
            return Err(RequestFailure::bad_request("give `at` or `history`, not both"));
        }
        (Some(at), false) => {
            let at = parse_past_time(&at, call.service.cluster_time());
            Membership::At(at.map_err(RequestFailure::bad_request)?)
        }
        (None, true) => Membership::History,
        (None, false) => Membership::Current,
    };
    call.service.universe(scope.as_ref(), membership, call.read_options()?).await.map(Json)
}

pub(super) async fn request(Path(key): Path<String>, call: ApiCall) -> JsonResult<Request> {
    call.service.request(&call.caller, &key, call.read_options()?).await.map(Json)
}

#[derive(Deserialize)]
struct ExplainQuery {
    target: String,
}

pub(super) async fn explain(call: ApiCall) -> JsonResult<Explanation> {
    let (ScopeQuery { tier, group }, ExplainQuery { target }) = (call.query()?, call.query()?);
    call.service
        .explain(&call.caller, (tier, &group), &target, call.read_options()?)
        .await
        .map(Json)
}

#[derive(Deserialize)]
struct JournalQuery {
    scope: String,
    region: Option<String>,
}

/// Redirects the client to the worker that stores the scope's journal.
pub(super) async fn journal(call: ApiCall) -> ApiResult<Response> {
    let JournalQuery { scope, region } = call.query()?;
    let scope: ScopeId = scope.parse().map_err(RequestFailure::bad_request)?;
    let (at, path) = call.service.journal_address(&scope, region.as_deref())?;
    Err(RequestFailure::Moved { at, path })
}

pub(super) async fn whoami(call: ApiCall) -> JsonResult<WhoAmI> {
    call.service.whoami(&call.caller, call.read_options()?).await.map(Json)
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], super::OPENAPI).into_response()
}
