//! HTTP requests to services outside the cluster, such as venues and webhooks.
//!
//! Proxies, CAs and TLS versions are those of [`crate::dial`]. Redirects are not followed: a request
//! may carry a bearer token. Errors name the host but not the path, which may be a secret.

use crate::dial::{Endpoint, USER_AGENT, public_tls};
use crate::tls::error_chain;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use hyper::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use hyper::{Request, Response};
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// Idle timeout of pooled connections. It is shorter than the minute or so after which load balancers drop them.
const POOL_IDLE_MAX: Duration = Duration::from_secs(20);

/// Sends HTTP requests. The caller is responsible for timeouts.
#[async_trait]
pub trait Web: Send + Sync + 'static {
    /// Returns the response, whatever its status, with a body of at most `body_max` bytes.
    async fn send(&self, request: Request<Bytes>, body_max: usize) -> io::Result<Response<Bytes>>;
}

/// [`Web`] implementation that uses the real network.
pub struct WebClient {
    proxied: reqwest::Client,
    loopback: reqwest::Client,
}

impl WebClient {
    /// Reads the system's CAs and the proxy variables of the environment.
    pub fn new() -> io::Result<Self> {
        let tls = public_tls()?;
        let builder = || {
            reqwest::Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .user_agent(USER_AGENT)
                .redirect(reqwest::redirect::Policy::none())
                .pool_idle_timeout(POOL_IDLE_MAX)
        };
        let proxied = builder().build().map_err(to_io_error)?;
        Ok(Self { proxied, loopback: builder().no_proxy().build().map_err(to_io_error)? })
    }
}

#[async_trait]
impl Web for WebClient {
    async fn send(&self, request: Request<Bytes>, body_max: usize) -> io::Result<Response<Bytes>> {
        let is_loopback = Endpoint::of(&request.uri().to_string()).is_ok_and(|to| to.is_loopback());
        let client = if is_loopback { &self.loopback } else { &self.proxied };
        let request = request.try_into().map_err(to_io_error)?;
        let mut received = client.execute(request).await.map_err(to_io_error)?;
        let mut body = Vec::new();
        while let Some(chunk) = received.chunk().await.map_err(to_io_error)? {
            if body.len() + chunk.len() > body_max {
                return Err(io::Error::other(format!("the response exceeds {body_max} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = received.status();
        *response.headers_mut() = std::mem::take(received.headers_mut());
        Ok(response)
    }
}

/// Returns the server's clock from the `Date` header, rounded down to a second.
pub fn server_time(headers: &HeaderMap) -> Option<WallTime> {
    date(headers, &DATE)
}

/// Returns the wait that `Retry-After` asks for, given in seconds or as a date.
pub fn retry_after(headers: &HeaderMap, now: WallTime) -> Option<Duration> {
    match headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            let now = server_time(headers).unwrap_or(now);
            Some(date(headers, &RETRY_AFTER)?.since(now).to_duration())
        }
    }
}

fn date(headers: &HeaderMap, name: &HeaderName) -> Option<WallTime> {
    let time = httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()?;
    Some(WallTime(time.duration_since(UNIX_EPOCH).ok()?.as_secs().checked_mul(1_000)?))
}

fn to_io_error(error: reqwest::Error) -> io::Error {
    io::Error::other(error_chain(&error.without_url()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_on_the_servers_clock() {
        let wait = |pairs: &[(HeaderName, &str)]| {
            let headers = pairs.iter().map(|(name, text)| (name.clone(), text.parse().unwrap()));
            retry_after(&headers.collect(), WallTime(0)).map(|wait| wait.as_secs())
        };
        assert_eq!(wait(&[(RETRY_AFTER, "120")]), Some(120));
        let dated = [
            (RETRY_AFTER, "Fri, 10 Jul 2026 00:01:30 GMT"),
            (DATE, "Fri, 10 Jul 2026 00:00:00 GMT"),
        ];
        assert_eq!(wait(&dated), Some(90));
        assert_eq!(wait(&[(RETRY_AFTER, "soon")]), None);
        assert_eq!(wait(&[]), None);
    }
}
