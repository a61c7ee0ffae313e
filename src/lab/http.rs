//! Plain HTTP requests to the lab's own control and health ports.

use cryptorun_platform::tls::error_chain;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, redirect};
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const BODY_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum LabHttpError {
    #[error("nothing listens on {address}")]
    Unreachable { address: SocketAddr, source: reqwest::Error },
    #[error("no answer from {address} within {within_ms} ms")]
    TimedOut { address: SocketAddr, within_ms: u128 },
    #[error("the connection to {address} broke: {reason}")]
    Broken { address: SocketAddr, reason: String },
    #[error("{reason}")]
    Refused { status: u16, reason: String },
    #[error("{address} answered what was not expected: {reason}")]
    Malformed { address: SocketAddr, reason: String },
}

pub async fn get<A: DeserializeOwned>(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<A, LabHttpError> {
    parse_response(address, send(address, Method::GET, path, Vec::new(), timeout).await?)
}

pub async fn post<A: DeserializeOwned>(
    address: SocketAddr,
    path: &str,
    body: &impl Serialize,
    timeout: Duration,
) -> Result<A, LabHttpError> {
    let body = serde_json::to_vec(body)
        .map_err(|error| LabHttpError::Malformed { address, reason: error.to_string() })?;
    parse_response(address, send(address, Method::POST, path, body, timeout).await?)
}

/// Returns the status and the body of a page, whatever the status is.
pub async fn get_text(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<(u16, String), LabHttpError> {
    let (status, body) = send(address, Method::GET, path, Vec::new(), timeout).await?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

fn parse_response<A: DeserializeOwned>(
    address: SocketAddr,
    (status, body): (u16, Vec<u8>),
) -> Result<A, LabHttpError> {
    if !(200..300).contains(&status) {
        let reason = String::from_utf8_lossy(&body).trim().to_owned();
        return Err(LabHttpError::Refused { status, reason });
    }
    serde_json::from_slice(&body)
        .map_err(|error| LabHttpError::Malformed { address, reason: error.to_string() })
}

/// Sends one request on a new connection. It uses no proxy, because every address is on this machine.
async fn send(
    address: SocketAddr,
    method: Method,
    path: &str,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<(u16, Vec<u8>), LabHttpError> {
    let broken = |reason: String| LabHttpError::Broken { address, reason };
    let failed = |source: reqwest::Error| match source {
        _ if source.is_timeout() => {
            LabHttpError::TimedOut { address, within_ms: timeout.as_millis() }
        }
        _ if source.is_connect() => LabHttpError::Unreachable { address, source },
        _ => broken(error_chain(&source.without_url())),
    };
    // reqwest needs a TLS configuration even for plain HTTP. This one trusts no server.
    let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().map_err(|e| broken(e.to_string()))?;
    let tls = tls.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let client = Client::builder().tls_backend_preconfigured(tls).no_proxy().timeout(timeout);
    let client = client.redirect(redirect::Policy::none()).build().map_err(failed)?;
    let request = client.request(method, format!("http://{address}{path}")).body(body);
    let request = request.header(CONTENT_TYPE, "application/json");
    let (mut response, mut body) = (request.send().await.map_err(failed)?, Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > BODY_MAX {
            return Err(broken("length limit exceeded".to_owned()));
        }
    }
    Ok((response.status().as_u16(), body))
}
