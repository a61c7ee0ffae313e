//! Axum extractors for the caller, the idempotency key, read options, parameters and the body.

use super::{BODY_BYTES_MAX, HttpState};
use crate::api::ReadQuery;
use crate::caller::Caller;
use crate::problem::ApiError;
use axum::BoxError;
use axum::body::{Bytes, HttpBody};
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{Extensions, Uri};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::Consistency;
use cryptorun_platform::net::Peer;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::str::FromStr;

/// Returns the connection's authenticated peer, which the listener stores in the request.
pub(super) fn peer_of(extensions: &Extensions) -> Option<&Peer> {
    extensions.get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| peer)
}

/// A caller that has passed the route's permission check.
#[derive(Clone)]
pub(super) struct Authorized(pub Caller);

impl FromRequestParts<HttpState> for Authorized {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, ApiError> {
        let why = || "the route has no authorization check".to_owned();
        parts.extensions.get::<Self>().cloned().ok_or_else(|| ApiError::Internal { why: why() })
    }
}

/// The optional `Idempotency-Key` header.
pub(super) struct IdempotencyKey(Option<String>);

impl IdempotencyKey {
    pub(super) fn as_deref(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl FromRequestParts<HttpState> for IdempotencyKey {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, ApiError> {
        let Some(value) = parts.headers.get("idempotency-key") else { return Ok(Self(None)) };
        let text = value.to_str();
        text.map(|text| Self(Some(text.to_owned())))
            .map_err(|_| ApiError::bad_request("Idempotency-Key is not printable text"))
    }
}

/// The `consistency` and `wait_index` query parameters.
pub(super) struct Read(pub ReadQuery);

#[derive(Deserialize)]
struct ReadParameters {
    consistency: Option<Consistency>,
    wait_index: Option<u64>,
}

impl Read {
    pub(super) fn of(uri: &Uri) -> Result<Self, ApiError> {
        let QueryParams(given) = QueryParams::<ReadParameters>::of(uri)?;
        Ok(Self(ReadQuery {
            consistency: given.consistency.unwrap_or(Consistency::Linearizable),
            wait_index: given.wait_index,
        }))
    }
}

impl FromRequestParts<HttpState> for Read {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, ApiError> {
        Self::of(&parts.uri)
    }
}

/// The query string, deserialized into `T`.
pub(super) struct QueryParams<T>(pub T);

impl<T: DeserializeOwned> FromRequestParts<HttpState> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, ApiError> {
        Self::of(&parts.uri)
    }
}

impl<T: DeserializeOwned> QueryParams<T> {
    pub(super) fn of(uri: &Uri) -> Result<Self, ApiError> {
        match Query::<T>::try_from_uri(uri) {
            Ok(Query(value)) => Ok(Self(value)),
            Err(error) => Err(ApiError::bad_request(format!(
                "the query cannot be read: {}",
                error.body_text()
            ))),
        }
    }
}

/// A path parameter, parsed with `FromStr`.
pub(super) struct PathParam<T>(pub T);

impl<T> FromRequestParts<HttpState> for PathParam<T>
where
    T: FromStr<Err = String> + Send,
{
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, web: &HttpState) -> Result<Self, ApiError> {
        let Path(text) = Path::<String>::from_request_parts(parts, web)
            .await
            .map_err(|error| ApiError::bad_request(error.body_text()))?;
        text.parse().map(Self).map_err(ApiError::bad_request)
    }
}

/// A numeric path parameter, such as a review id or an audit sequence number.
pub(super) struct Number(pub u64);

impl FromStr for Number {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| format!("'{text}' is not a number"))
    }
}

/// A JSON request body. Rejecting unknown fields is up to `T`.
pub(super) struct Body<T>(pub T);

impl<T: DeserializeOwned> FromRequest<HttpState> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, web: &HttpState) -> Result<Self, ApiError> {
        let bytes = Bytes::from_request(request, web).await.map_err(|error| {
            match error.status().as_u16() {
                413 => ApiError::TooLarge { max: BODY_BYTES_MAX },
                _ => ApiError::bad_request("the request body is incomplete"),
            }
        })?;
        parse_body(&bytes).map(Self)
    }
}

/// Reads a body up to the size limit. Responding before the client has finished sending could close the connection
/// before the client sees the response.
pub(super) async fn read_body<B>(body: B) -> Result<Bytes, ApiError>
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>>,
{
    match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(ApiError::TooLarge { max: BODY_BYTES_MAX })
        }
        Err(_) => Err(ApiError::bad_request("the request body is incomplete")),
    }
}

/// Deserializes a JSON request body.
pub(super) fn parse_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    // A request without arguments may omit the body.
    let bytes = if bytes.is_empty() { b"{}" } else { bytes };
    serde_json::from_slice(bytes)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

/// Parses an optional timestamp from a query parameter.
pub(super) fn parse_optional_time(text: Option<&str>) -> Result<Option<WallTime>, String> {
    text.map(WallTime::parse).transpose()
}
