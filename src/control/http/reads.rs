//! HTTP handlers for `GET` routes that read the state machine.

use super::HttpState;
use super::extract::{Authorized, QueryParams, Read};
use super::json::Json;
use crate::api::{ReadQuery, StatusInputs};
use crate::caller::Caller;
use crate::problem::ApiError;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::record::Request;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Explanation, RegionStatus, ScopeStatus, Status, WhoAmI};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) async fn status(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Read(read): Read,
) -> Answer<Status> {
    web.api.status(&caller, read).await.map(Json)
}

pub(super) async fn scopes(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Read(read): Read,
) -> Answer<Vec<ScopeStatus>> {
    web.api.scopes(&caller, read).await.map(Json)
}

pub(super) async fn scope(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Path((tier, group)): Path<(String, String)>,
    Read(read): Read,
) -> Result<Response, ApiError> {
    one_scope(&web, &caller, &tier, &group, read).await
}

/// Responds with one scope's status. Shared by the router and the fast path.
pub(super) async fn one_scope(
    web: &HttpState,
    caller: &Caller,
    tier: &str,
    group: &str,
    read: ReadQuery,
) -> Result<Response, ApiError> {
    let tier: Tier = tier.parse().map_err(ApiError::bad_request)?;
    let show = |inputs, status: &dyn Fn() -> ScopeStatus| web.scope_cache.json(inputs, status);
    let json = web.api.with_scope_status(caller, tier, group, read, show).await??;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// Caches scope statuses as JSON for the latest log index and millisecond. At tens of thousands of reads per second,
/// many reads share both.
#[derive(Default)]
pub(crate) struct ScopeCache(Mutex<CachedResponses>);

/// The cached responses for one log index and wall time, by scope and user.
#[derive(Default)]
struct CachedResponses {
    at: (u64, WallTime),
    texts: BTreeMap<(ScopeId, Option<OperatorId>), Bytes>,
}

const CACHED_RESPONSES_MAX: usize = 256;

impl ScopeCache {
    fn json(
        &self,
        inputs: StatusInputs,
        status: &dyn Fn() -> ScopeStatus,
    ) -> Result<Bytes, ApiError> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.at != inputs.moment || kept.texts.len() >= CACHED_RESPONSES_MAX {
            kept.at = inputs.moment;
            kept.texts.clear();
        }
        if let Some(text) = kept.texts.get(&inputs.scope_and_user) {
            return Ok(text.clone());
        }
        let text = serde_json::to_vec(&status());
        let text = Bytes::from(text.map_err(|e| ApiError::Internal { why: e.to_string() })?);
        kept.texts.insert(inputs.scope_and_user, text.clone());
        Ok(text)
    }
}

pub(super) async fn regions(
    State(web): State<HttpState>,
    Read(read): Read,
) -> Answer<Vec<RegionStatus>> {
    web.api.regions(read).await.map(Json)
}

pub(super) async fn request(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    Path(key): Path<String>,
    Read(read): Read,
) -> Answer<Request> {
    web.api.request(&caller, &key, read).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct ExplainQuery {
    tier: Tier,
    #[serde(default = "global")]
    group: String,
    target: String,
}

pub(super) fn global() -> String {
    "global".to_owned()
}

pub(super) async fn explain(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
    QueryParams(params): QueryParams<ExplainQuery>,
    Read(read): Read,
) -> Answer<Explanation> {
    let scope = (params.tier, params.group.as_str());
    web.api.explain(&caller, scope, &params.target, read).await.map(Json)
}

#[derive(Deserialize)]
pub(super) struct JournalQuery {
    scope: String,
    region: Option<String>,
}

/// Redirects to the worker that has the journal, or returns an error.
pub(super) async fn journal(
    State(web): State<HttpState>,
    QueryParams(params): QueryParams<JournalQuery>,
) -> ApiError {
    let scope: ScopeId = match params.scope.parse() {
        Ok(scope) => scope,
        Err(why) => return ApiError::bad_request(why),
    };
    let at = (scope.tier, scope.group.as_str());
    match web.api.journal(at, params.region.as_deref()).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

pub(super) async fn whoami(
    State(web): State<HttpState>,
    Authorized(caller): Authorized,
) -> Answer<WhoAmI> {
    web.api.whoami(&caller).await.map(Json)
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], super::OPENAPI).into_response()
}
