//! Middleware for every handler: rate limits, timeouts, auditing of denials and error responses.

use super::HttpState;
use super::extract::{parse_query, peer_of, read_body};
use super::json::Json;
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::service::ReadQuery;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use cryptorun_core::wire::{Consistency, Problem};
use cryptorun_platform::identity::SpiffeId;
use governor::clock::DefaultClock;
use governor::state::keyed::HashMapStateStore;
use governor::{Quota, RateLimiter};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// The time limit of a request. Cluster operations and history replays get [`LONG_RESPONSE_TIMEOUT`] instead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const LONG_RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The header with the age of the node's own state in milliseconds.
const LOCAL_AGE: &str = "cryptorun-local-age";
/// The routes that never ask a quorum.
const LOCAL_PATHS: [&str; 5] =
    ["/v1/assignment", "/v1/certs", "/v1/cluster/certs", "/v1/cluster/node", "/v1/cluster/nodes"];

/// Per-identity rate limiter. Its size is bounded because identities come from certificates.
pub struct Limiter {
    per_second: NonZeroU32,
    by_identity: RateLimiter<Arc<SpiffeId>, HashMapStateStore<Arc<SpiffeId>>, DefaultClock>,
}

impl Limiter {
    /// Allows `per_second` requests per second, in bursts of up to the same number.
    pub fn new(per_second: u32) -> Self {
        let per_second = NonZeroU32::new(per_second).unwrap_or(NonZeroU32::MIN);
        Self { per_second, by_identity: RateLimiter::hashmap(Quota::per_second(per_second)) }
    }

    fn check(&self, identity: &Arc<SpiffeId>) -> ApiResult<()> {
        let too_many = |_| RequestFailure::RateLimited { per_second: self.per_second.get() };
        self.by_identity.check_key(identity).map_err(too_many)
    }
}

/// The target of a 307 redirect. Without `path`, the request's own path is used.
#[derive(Clone)]
struct RedirectTarget {
    authority: String,
    path: Option<String>,
}

/// Response extension with the cause of an access denial, for the audit log.
#[derive(Clone)]
struct AccessDenied(String);

impl IntoResponse for RequestFailure {
    fn into_response(self) -> Response {
        let problem = self.problem();
        let mut response = problem_response(&problem);
        if matches!(problem.status, 429 | 503) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if matches!(self, Self::NotAllowed { .. } | Self::Forbidden(_)) {
            let text = format!("{}: {self}", self.kind());
            response.extensions_mut().insert(AccessDenied(text));
        }
        let redirect = match self {
            Self::NotLeader { api, .. } => {
                api.map(|authority| RedirectTarget { authority, path: None })
            }
            Self::Moved { at, path } => Some(RedirectTarget { authority: at, path: Some(path) }),
            _ => None,
        };
        if let Some(redirect) = redirect {
            response.extensions_mut().insert(redirect);
        }
        response
    }
}

/// Reads the body and applies [`with_request_limits`] to every request that goes through the router.
pub(super) async fn middleware(
    State(web): State<HttpState>,
    request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let identity = peer_of(request.extensions()).map(|peer| Arc::clone(&peer.id));
    let handler = async {
        let (head, body) = request.into_parts();
        match read_body(body).await {
            Ok(body) => next.run(Request::from_parts(head, Body::from(body))).await,
            Err(error) => error.into_response(),
        }
    };
    with_request_limits(&web, &uri, identity.as_ref(), handler).await
}

/// Applies the rate limit and timeout to a request, then audits a denial, completes a redirect and counts the response.
/// Both the router and the fast path use it.
pub(super) async fn with_request_limits(
    web: &HttpState,
    uri: &Uri,
    identity: Option<&Arc<SpiffeId>>,
    handler: impl Future<Output = Response>,
) -> Response {
    let refused = identity.and_then(|identity| web.limiter.check(identity).err());
    let long = ["/v1/cluster/", "/v1/simulations", "/v1/refusals"]
        .iter()
        .any(|of| uri.path().starts_with(of));
    let timeout = if long { LONG_RESPONSE_TIMEOUT } else { RESPONSE_TIMEOUT };
    let mut response = match refused {
        Some(error) => error.into_response(),
        // The timeout covers only the response head, so it does not end streams.
        None => tokio::time::timeout(timeout, handler)
            .await
            .unwrap_or_else(|_| RequestFailure::OutcomeUnknown.into_response()),
    };
    if response.status().is_success()
        && is_local(uri)
        && let Ok(read) = web.service.log().read(Consistency::Stale).await
    {
        response.headers_mut().insert(LOCAL_AGE, read.age.0.into());
    }
    let denial = response.extensions_mut().remove::<AccessDenied>();
    if let (Some(AccessDenied(why)), Some(identity)) = (denial, identity) {
        // A certificate without a valid identity has no actor to audit.
        if let Ok(caller) = Caller::new(Arc::clone(identity), None) {
            let actor = caller.qualified_actor();
            web.service.record_denial(actor, audit_subject(uri.path()), &why);
        }
    }
    if let Some(redirect) = response.extensions_mut().remove::<RedirectTarget>() {
        let same = || uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        let path = redirect.path.unwrap_or_else(same);
        let target = format!("https://{}{path}", redirect.authority);
        if let Ok(location) = HeaderValue::from_str(&target) {
            response.headers_mut().insert(header::LOCATION, location);
        }
    }
    let class = match response.status().as_u16() {
        200..=299 => "2xx",
        300..=399 => "3xx",
        400..=499 => "4xx",
        _ => "5xx",
    };
    web.service.deps().metrics.api_answers_total.inc([class]);
    response
}

/// Returns whether a response comes from this node's own state, without the confirmation of a quorum.
fn is_local(uri: &Uri) -> bool {
    let is_stale =
        || parse_query::<ReadQuery>(uri).is_ok_and(|it| it.consistency == Consistency::Stale);
    LOCAL_PATHS.contains(&uri.path())
        || uri.query().is_some_and(|it| it.contains("consistency")) && is_stale()
}

/// Returns the audit subject for a path: the promotion or rule change id in it, or else the path itself.
fn audit_subject(path: &str) -> &str {
    let id = ["/v1/promotions/", "/v1/rules/", "/v1/statements/"]
        .iter()
        .find_map(|of| path.strip_prefix(of));
    id.and_then(|rest| rest.split('/').next()).filter(|id| !id.is_empty()).unwrap_or(path)
}

pub(super) async fn route_not_found(request: Request) -> RequestFailure {
    let path = request.uri().path();
    let of_workers =
        ["/v1/warm", "/v1/journal", "/v1/beliefs"].iter().any(|it| path.starts_with(it));
    RequestFailure::not_found(match of_workers {
        true => format!(
            "no route {path}: this is a node; data is served by workers, whose addresses are in GET /v1/sessions"
        ),
        false => format!("no route {path}; see GET /v1/openapi.json"),
    })
}

pub(super) async fn method_not_allowed(request: Request) -> Response {
    problem_response(&Problem {
        kind: format!("{}method_not_allowed", crate::problem::PROBLEM_BASE),
        title: "Method not allowed".to_owned(),
        status: 405,
        detail: format!("{} has no {}", request.uri().path(), request.method()),
        ..Problem::default()
    })
}

fn problem_response(problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [(header::CONTENT_TYPE, "application/problem+json")], Json(problem)).into_response()
}
