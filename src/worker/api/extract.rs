//! The request extractors that the handlers share.

use super::{ApiResult, ErrorResponse, WorkerApi, problem};
use axum::extract::rejection::ExtensionRejection;
use axum::extract::{ConnectInfo, FromRequestParts, Query};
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
        Ok(Self { api: api.clone(), peer })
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
