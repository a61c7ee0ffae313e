//! Admits only requests from the user's own browser.
//!
//! The access token is the first segment of every URL path. It is not kept in a cookie, because browsers would also
//! send a cookie to every other server on this host, whatever its port.

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use cryptorun_platform::random::{OsRandom, Random};
use std::fmt;
use subtle::ConstantTimeEq;

/// The accepted `Host` names. Any port is accepted, because an SSH tunnel can change it.
const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

const RESPONSE_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    // With `no-referrer`, browsers would send `Origin: null` with our own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
];

/// The random secret that authorizes requests. It changes each time the console starts.
#[derive(Clone)]
pub struct AccessToken(String);

impl AccessToken {
    pub fn random() -> Self {
        Self(format!("{:016x}{:016x}", OsRandom.next_u64(), OsRandom.next_u64()))
    }

    fn is_in_path(&self, path: &str) -> bool {
        let given = path.split('/').nth(1).unwrap_or_default();
        given.as_bytes().ct_eq(self.0.as_bytes()).into()
    }
}

impl fmt::Display for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Rejects requests with a wrong host, origin or token, and adds the security headers to every response.
pub async fn admit(State(token): State<AccessToken>, request: Request, next: Next) -> Response {
    let mut response = match rejection_reason(&token, request.uri().path(), request.headers()) {
        Some(cause) => (StatusCode::FORBIDDEN, format!("refused: {cause}\n")).into_response(),
        None => next.run(request).await,
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn rejection_reason(token: &AccessToken, path: &str, headers: &HeaderMap) -> Option<&'static str> {
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let is_loopback = |it: Authority| LOOPBACK_HOSTS.contains(&it.host()) && !host.contains('@');
    if !host.parse().is_ok_and(is_loopback) {
        return Some("the console serves only 127.0.0.1 and localhost");
    }
    if headers.get_all(header::ORIGIN).iter().any(|origin| *origin != format!("http://{host}")) {
        return Some("the request comes from another site");
    }
    (!token.is_in_path(path)).then_some(
        "the address has no valid token; open the whole address that `cryptorun console` printed. \
         It changes with each start",
    )
}
