//! The approval page's routes, and the checks that every request passes.

use super::relay::{self, PasskeyApproval, RelayError};
use super::site::ApprovalSite;
use crate::assets;
use crate::views::phone;
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Path, RawQuery, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const BODY_BYTES_MAX: usize = 16 << 10;
/// A notice can arrive before the next poll of the cluster, so an unknown link is looked up again after this delay.
const UNKNOWN_LINK_DELAY: Duration = Duration::from_millis(1_500);
const RESPONSE_HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'none'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("x-robots-tag"), "noindex"),
];

type Shared = State<Arc<ApprovalSite>>;

pub fn router(site: Arc<ApprovalSite>) -> Router {
    let router = Router::new()
        .route("/", get(Html(phone::home())))
        .route("/enroll", get(Html(phone::enrollment())))
        .route("/approve/{nonce}", get(show).post(approve));
    assets::serve(router, "/", &assets::PHONE)
        .fallback((StatusCode::NOT_FOUND, Html(phone::unknown_link())))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(Arc::clone(&site), admit))
        .with_state(site)
}

/// Rejects requests for another host or from another site, and adds the security headers to every response.
async fn admit(State(site): Shared, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let reason = || rejection_reason(site.origin().as_deref(), &head.method, &head.headers);
    if reason().is_some() {
        // The roster may have just given the page another address.
        site.refresh_roster().await;
    }
    let mut response = match reason() {
        Some(cause) => (StatusCode::FORBIDDEN, format!("refused: {cause}\n")).into_response(),
        None => next.run(Request::from_parts(head, body)).await,
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn rejection_reason(
    origin: Option<&str>,
    method: &Method,
    headers: &HeaderMap,
) -> Option<&'static str> {
    let Some((origin, (_, own_host))) = origin.and_then(|it| Some((it, it.split_once("://")?)))
    else {
        return Some("the roster names no approval page");
    };
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok()).unwrap_or_default();
    if !host.eq_ignore_ascii_case(own_host) {
        return Some(
            "the Host header is not the roster's approval page; a reverse proxy must pass it unchanged",
        );
    }
    let is_unproven = !method.is_safe() && !headers.contains_key(header::ORIGIN);
    let is_foreign = headers.get_all(header::ORIGIN).iter().any(|it| it != origin);
    (is_unproven || is_foreign).then_some("the request does not come from the approval page")
}

async fn show(
    State(site): Shared,
    Path(nonce): Path<String>,
    RawQuery(query): RawQuery,
) -> (StatusCode, Html<String>) {
    // Mail and chat programs add punctuation that follows a link to the link.
    let nonce = nonce.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
    if !site.snapshot().is_ok_and(|snapshot| site.resolve(&snapshot, nonce).is_some()) {
        tokio::time::sleep(UNKNOWN_LINK_DELAY).await;
    }
    let snapshot = match site.snapshot() {
        Ok(snapshot) => snapshot,
        Err(cause) => return (StatusCode::SERVICE_UNAVAILABLE, Html(phone::unavailable(cause))),
    };
    let Some(linked) = site.resolve(&snapshot, nonce) else {
        return (StatusCode::NOT_FOUND, Html(phone::unknown_link()));
    };
    let has_signed = query.as_deref() == Some("signed");
    (StatusCode::OK, Html(phone::approval(&site, &snapshot, &linked, has_signed).await))
}

async fn approve(
    State(site): Shared,
    Path(nonce): Path<String>,
    body: Result<Json<PasskeyApproval>, JsonRejection>,
) -> Response {
    let (status, result) = match body {
        Err(rejection) => (rejection.status(), Err(RelayError::Malformed)),
        Ok(Json(approval)) => {
            // A phone that loses its connection must not cancel the request to the cluster or its receipt.
            let task = tokio::spawn(async move { relay::approve(&site, &nonce, approval).await });
            let result = task.await.unwrap_or(Err(RelayError::Unavailable("The page has failed.")));
            (result.as_ref().map_or_else(RelayError::status, |_| StatusCode::OK), result)
        }
    };
    let is_signed = matches!(result, Ok(_) | Err(RelayError::AlreadySigned(..)));
    let message = result.unwrap_or_else(|error| error.to_string());
    (status, Json(json!({ "signed": is_signed, "message": message }))).into_response()
}
