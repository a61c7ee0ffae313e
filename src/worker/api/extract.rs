//! The request extractors that the handlers share.

use super::{ApiResult, ErrorResponse, WorkerApi, problem};
use crate::query::budget::{ReadBudget, ReadSize};
use axum::extract::rejection::ExtensionRejection;
use axum::extract::{ConnectInfo, FromRequestParts, Query};
use axum::http::Method;
use axum::http::request::Parts;
use cryptorun_platform::net::Peer;
use serde::de::DeserializeOwned;

/// The API's state and the authenticated client of a request.
#[derive(Clone)]
pub(super) struct ApiCall {
    pub api: WorkerApi,
    pub peer: Peer,
}

impl FromRequestParts<WorkerApi> for ApiCall {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(
        parts: &mut Parts,
        api: &WorkerApi,
    ) -> Result<Self, Self::Rejection> {
        let ConnectInfo(peer) = ConnectInfo::from_request_parts(parts, api).await?;
        let mut api = api.clone();
        api.worker.budget = api.budget_of(&peer, &parts.method);
        Ok(Self { api, peer })
    }
}

impl WorkerApi {
    /// Returns a caller's access to the budget. A read counts as small until its handler knows its size.
    pub(super) fn budget_of(&self, peer: &Peer, method: &Method) -> ReadBudget {
        let size = if method == Method::POST { ReadSize::Large } else { ReadSize::Small };
        self.budget.of(&peer.id.to_string(), size)
    }
}

/// A request's query parameters. Unlike [`Query`], rejects malformed ones with an RFC 9457 response.
pub(super) struct Params<T>(pub T);

impl<T: DeserializeOwned> FromRequestParts<WorkerApi> for Params<T> {
    type Rejection = ErrorResponse;

    async fn from_request_parts(parts: &mut Parts, _: &WorkerApi) -> ApiResult<Self> {
        let query = Query::try_from_uri(&parts.uri).map(|Query(query)| Self(query));
        query.map_err(|error| problem(400, "malformed_query", error.body_text()))
    }
}
