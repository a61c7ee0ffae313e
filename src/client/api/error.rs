//! Error types of the admin API client.

use cryptorun_core::wire::Problem;

/// An endpoint that gave no usable response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedEndpoint {
    /// The endpoint's address, as `host:port`.
    pub endpoint: String,
    /// A description of the failure, for display.
    pub cause: String,
}

impl FailedEndpoint {
    pub(super) fn new(endpoint: &str, cause: String) -> Self {
        Self { endpoint: endpoint.to_owned(), cause }
    }
}

/// The reason why a request has no result. Each variant implies a different next step for the caller.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The request was refused, and a retry would be refused too.
    #[error("{}", .0.detail)]
    Refused(Box<Problem>),
    /// No endpoint responded, or none could serve the request. It is safe to retry.
    #[error("no endpoint could serve the request")]
    Unreachable { tried: Vec<FailedEndpoint>, hint: Option<String> },
    /// The change may have taken effect. It is safe to retry with the same idempotency key.
    #[error("outcome unknown: request {key} was sent and no response arrived")]
    Unknown { key: String, tried: Vec<FailedEndpoint> },
}
