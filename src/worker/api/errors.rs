//! Error responses in RFC 9457 format.

use crate::replication::access::Denied;
use crate::storage::fenced_log::store::StoreError;
use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use cryptorun_core::wire::Problem;
use std::fmt::Display;

const RETRY_AFTER_SECONDS: u32 = 2;

pub(super) type ApiResult<T> = Result<T, ErrorResponse>;

/// An error response. It is boxed because it is rare and large.
pub(super) struct ErrorResponse(pub(super) Box<Response>);

/// Marks an error that another region would not have returned, with its cause.
#[derive(Clone)]
pub(super) struct WorkerFault(pub String);

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl From<Denied> for ErrorResponse {
    fn from(denied: Denied) -> Self {
        let (status, kind) = match denied {
            Denied::Role { .. } | Denied::NotAUser(_) | Denied::Key { .. } => (403, "not_allowed"),
            Denied::Residency { .. } => (403, "residency"),
            Denied::NoUserTable(_) | Denied::ResidencyNotKnownYet { .. } => (503, "not_ready"),
        };
        problem(status, kind, denied)
    }
}

impl From<StoreError> for ErrorResponse {
    fn from(error: StoreError) -> Self {
        problem(500, "store", error)
    }
}

pub(super) fn problem(status: u16, kind: &str, detail: impl Display) -> ErrorResponse {
    ErrorResponse::from(Problem {
        kind: format!("https://cryptorun.dev/problems/{kind}"),
        title: kind.replace('_', " "),
        status,
        detail: detail.to_string(),
        ..Problem::default()
    })
}

impl From<Problem> for ErrorResponse {
    fn from(body: Problem) -> Self {
        let code = StatusCode::from_u16(body.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let is_own_fault = body.status == 500
            || ["too_slow", "unreadable", "clock_in_quarantine"].contains(&body.name());
        let fault = is_own_fault.then(|| WorkerFault(body.detail.clone()));
        let needs_permit = body.permit.is_some();
        let mut response = (code, Json(body)).into_response();
        if let Some(fault) = fault {
            response.extensions_mut().insert(fault);
        }
        if needs_permit {
            response.extensions_mut().insert(super::deferred::NeedsPermit);
        }
        if code == StatusCode::TOO_MANY_REQUESTS {
            response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS.into());
        }
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        Self(Box::new(response))
    }
}
