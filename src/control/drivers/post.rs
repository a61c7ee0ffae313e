//! Posts one notification to a webhook.

use super::DeliveryError;
use axum::http::StatusCode;
use cryptorun_platform::dial::Endpoint;
use cryptorun_platform::web::Web;
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};

/// The maximum number of characters of a webhook's error response that an error message quotes.
const QUOTED_CHARS_MAX: usize = 200;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Posts JSON and expects a 2xx status. Errors do not name the path, which may be a secret.
pub(super) async fn post(
    web: &dyn Web,
    url: &str,
    key: &str,
    authorization: Option<String>,
    body: String,
) -> Result<(), DeliveryError> {
    let to = Endpoint::of(url).map_err(|_| "its URL is invalid".to_owned())?.authority();
    let mut request =
        Request::post(url).header(CONTENT_TYPE, "application/json").header("idempotency-key", key);
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let request = request.body(body.into()).map_err(|error| error.to_string())?;
    let response = web.send(request, RESPONSE_BYTES_MAX).await;
    let response = response.map_err(|error| format!("cannot reach {to}: {error}"))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let text: String =
        String::from_utf8_lossy(response.body()).chars().take(QUOTED_CHARS_MAX).collect();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let why = format!("{to} answered {status}{}{text}", if text.is_empty() { "" } else { ": " });
    Err(match status {
        StatusCode::CONFLICT => DeliveryError::Refused(why),
        _ => DeliveryError::Failed(why),
    })
}
