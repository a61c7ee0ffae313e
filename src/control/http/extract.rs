//! Parses a request's caller, idempotency key, path, query and body.

use super::{BODY_BYTES_MAX, HttpState};
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::service::{ReadQuery, Service};
use axum::BoxError;
use axum::body::{Bytes, HttpBody};
use axum::extract::rejection::PathRejection;
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{Extensions, Uri};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::default_group;
use cryptorun_platform::net::Peer;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::str::FromStr;

/// A request that has passed its route's permission check. Its methods parse the parts that a handler needs.
pub(super) struct ApiCall {
    pub service: Service,
    pub caller: Caller,
    head: Parts,
    /// The path's only parameter, or an error if the route does not have exactly one.
    parameter: Result<Path<String>, PathRejection>,
    pub body: Bytes,
}

impl FromRequest<HttpState> for ApiCall {
    type Rejection = RequestFailure;

    async fn from_request(request: Request, web: &HttpState) -> ApiResult<Self> {
        let (mut head, body) = request.into_parts();
        let unchecked = || RequestFailure::internal("the route has no authorization check");
        let caller = head.extensions.remove::<Caller>().ok_or_else(unchecked)?;
        let parameter = Path::from_request_parts(&mut head, web).await;
        Ok(Self {
            service: web.service.clone(),
            caller,
            head,
            parameter,
            body: read_body(body).await?,
        })
    }
}

impl ApiCall {
    /// Returns the optional `Idempotency-Key` header.
    pub fn idempotency_key(&self) -> ApiResult<Option<&str>> {
        let key = self.head.headers.get("idempotency-key").map(|value| value.to_str()).transpose();
        key.map_err(|_| RequestFailure::bad_request("Idempotency-Key is not printable text"))
    }

    /// Parses the path parameter as the id of a promotion, rule change or session.
    pub fn id<T: FromStr<Err: Display>>(&self) -> ApiResult<T> {
        self.parameter()?.parse().map_err(RequestFailure::bad_request)
    }

    /// Parses the path parameter as a review id or an audit sequence number.
    pub fn number(&self) -> ApiResult<u64> {
        let text = self.parameter()?;
        text.parse().map_err(|_| RequestFailure::bad_request(format!("'{text}' is not a number")))
    }

    pub fn node_id(&self) -> ApiResult<u64> {
        let text = self.parameter()?;
        text.parse()
            .map_err(|_| RequestFailure::bad_request(format!("'{text}' is not a node's number")))
    }

    pub fn query<T: DeserializeOwned>(&self) -> ApiResult<T> {
        parse_query(&self.head.uri)
    }

    /// Parses the consistency options of a read.
    pub fn read_options(&self) -> ApiResult<ReadQuery> {
        self.query()
    }

    /// Parses the JSON body. Rejecting unknown fields is up to `T`.
    pub fn body<T: DeserializeOwned>(&self) -> ApiResult<T> {
        parse_body(&self.body)
    }

    fn parameter(&self) -> ApiResult<&str> {
        self.parameter
            .as_ref()
            .map(|text| text.as_str())
            .map_err(|error| RequestFailure::bad_request(error.body_text()))
    }
}

/// The query parameters that name a scope.
#[derive(Deserialize)]
pub(super) struct ScopeQuery {
    pub tier: Tier,
    #[serde(default = "default_group")]
    pub group: String,
}

/// Returns the connection's authenticated peer, which the listener stores in the request.
pub(super) fn peer_of(extensions: &Extensions) -> Option<&Peer> {
    extensions.get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| peer)
}

pub(super) fn parse_query<T: DeserializeOwned>(uri: &Uri) -> ApiResult<T> {
    Query::try_from_uri(uri).map(|Query(value)| value).map_err(|error| {
        RequestFailure::bad_request(format!("the query cannot be read: {}", error.body_text()))
    })
}

/// Reads a body up to the size limit. Responding before the client has finished sending could close the connection
/// before the client sees the response.
pub(super) async fn read_body<B>(body: B) -> ApiResult<Bytes>
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>>,
{
    match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(RequestFailure::TooLarge { max: BODY_BYTES_MAX })
        }
        Err(_) => Err(RequestFailure::bad_request("the request body is incomplete")),
    }
}

/// Deserializes a JSON request body.
pub(super) fn parse_body<T: DeserializeOwned>(bytes: &[u8]) -> ApiResult<T> {
    // A request without arguments may omit the body.
    let bytes = if bytes.is_empty() { b"{}" } else { bytes };
    serde_json::from_slice(bytes)
        .map_err(|error| RequestFailure::bad_request(format!("invalid request body: {error}")))
}

/// Parses an optional timestamp from a query parameter.
pub(super) fn parse_optional_time(text: Option<String>) -> ApiResult<Option<WallTime>> {
    text.as_deref().map(WallTime::parse).transpose().map_err(RequestFailure::bad_request)
}
