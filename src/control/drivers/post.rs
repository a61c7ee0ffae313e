//! One POST, on a connection of its own: calls are rare, and a pool can hold a dead one.

use super::DeliveryError;
use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use cryptorun_platform::dial::{Dial, Endpoint, driving};
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;

/// What a refusal says in its body is worth a line, not a page.
const ANSWER_MAX: usize = 200;
const ANSWER_READ_MAX: usize = 64 << 10;

/// Posts JSON; 2xx took it. Errors do not name the path, which may be a secret.
pub(super) async fn post(
    dial: &dyn Dial,
    url: &str,
    key: &str,
    bearer: Option<&str>,
    body: String,
) -> Result<(), DeliveryError> {
    let endpoint = Endpoint::of(url).map_err(|_| "its URL is none".to_owned())?;
    let to = endpoint.authority();
    let broken = |error: hyper::Error| format!("the exchange with {to} broke off: {error}");
    let uri: Uri = url.parse().map_err(|_| "its URL is none".to_owned())?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let wire = dial.dial(&endpoint).await.map_err(|error| format!("cannot reach {to}: {error}"))?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, Full<Bytes>>(TokioIo::new(wire))
            .await
            .map_err(broken)?;
    let mut request = Request::post(path)
        .header(HOST, &to)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("cryptorun/", env!("CARGO_PKG_VERSION")))
        .header("idempotency-key", key);
    if let Some(token) = bearer {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let request = request.body(Full::new(body.into())).map_err(|error| error.to_string())?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = Limited::new(response.into_body(), ANSWER_READ_MAX).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let said: String = String::from_utf8_lossy(&body).chars().take(ANSWER_MAX).collect();
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        let why =
            format!("{to} answered {status}{}{said}", if said.is_empty() { "" } else { ": " });
        Err(match status {
            StatusCode::CONFLICT => DeliveryError::Refused(why),
            _ => DeliveryError::Failed(why),
        })
    };
    driving(connection, answer).await
}
