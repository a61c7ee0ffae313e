//! A minimal JSON HTTP client for the lab's control ports on loopback.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

const BODY_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum LabHttpError {
    #[error("nothing listens on {address}")]
    Unreachable { address: SocketAddr, source: std::io::Error },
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
    parse_response(address, send(address, "GET", path, Bytes::new(), timeout).await?)
}

pub async fn post<A: DeserializeOwned>(
    address: SocketAddr,
    path: &str,
    body: &impl Serialize,
    timeout: Duration,
) -> Result<A, LabHttpError> {
    let body = serde_json::to_vec(body)
        .map_err(|error| LabHttpError::Malformed { address, reason: error.to_string() })?;
    parse_response(address, send(address, "POST", path, body.into(), timeout).await?)
}

fn parse_response<A: DeserializeOwned>(
    address: SocketAddr,
    (status, body): (u16, Bytes),
) -> Result<A, LabHttpError> {
    if !(200..300).contains(&status) {
        let reason = String::from_utf8_lossy(&body).trim().to_owned();
        return Err(LabHttpError::Refused { status, reason });
    }
    serde_json::from_slice(&body)
        .map_err(|error| LabHttpError::Malformed { address, reason: error.to_string() })
}

async fn send(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<(u16, Bytes), LabHttpError> {
    let broken = |reason: String| LabHttpError::Broken { address, reason };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, address.to_string())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body))
        .map_err(|error| broken(error.to_string()))?;
    let exchange = async {
        let stream = TcpStream::connect(address)
            .await
            .map_err(|source| LabHttpError::Unreachable { address, source })?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| broken(error.to_string()))?;
        let answer = async {
            let response =
                sender.send_request(request).await.map_err(|error| broken(error.to_string()))?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), BODY_MAX)
                .collect()
                .await
                .map_err(|error| broken(error.to_string()))?;
            Ok((status, body.to_bytes()))
        };
        let mut connection = std::pin::pin!(connection);
        let mut answer = std::pin::pin!(answer);
        tokio::select! {
            biased;
            result = &mut answer => result,
            ended = &mut connection => match ended {
                Ok(()) => answer.await,
                Err(error) => Err(broken(error.to_string())),
            },
        }
    };
    match tokio::time::timeout(timeout, exchange).await {
        Ok(result) => result,
        Err(_) => Err(LabHttpError::TimedOut { address, within_ms: timeout.as_millis() }),
    }
}
