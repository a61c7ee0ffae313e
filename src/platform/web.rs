//! HTTP requests to services outside the cluster, such as venues, webhooks and buckets.
//!
//! Proxies, CAs and TLS versions are those of [`crate::dial`]. Redirects are not followed: a request
//! may carry a bearer token. Errors name the host but not the path, which may be a secret.

use crate::dial::{Endpoint, USER_AGENT, public_tls};
use crate::tls::error_chain;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use hyper::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use hyper::{Request, Response, Uri};
use rustls::pki_types::CertificateDer;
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
#[derive(Clone, Debug)]
pub struct WebClient {
    proxied: reqwest::Client,
    loopback: reqwest::Client,
}

impl WebClient {
    /// Reads the system's CAs and the proxy variables of the environment.
    pub fn new() -> io::Result<Self> {
        Self::with(&[], None)
    }

    /// Like [`Self::new`], but also trusts the CAs `own`, and may limit the time to connect.
    pub fn with(
        own: &[CertificateDer<'static>],
        connect_max: Option<Duration>,
    ) -> io::Result<Self> {
        let tls = public_tls(own)?;
        let builder = || {
            connect_max
                .into_iter()
                .fold(reqwest::Client::builder(), reqwest::ClientBuilder::connect_timeout)
                .tls_backend_preconfigured(tls.clone())
                .user_agent(USER_AGENT)
                .redirect(reqwest::redirect::Policy::none())
                .pool_idle_timeout(POOL_IDLE_MAX)
        };
        let proxied = builder().build().map_err(to_io_error)?;
        Ok(Self { proxied, loopback: builder().no_proxy().build().map_err(to_io_error)? })
    }

    /// Returns the client that reaches `uri`.
    pub fn client_for(&self, uri: &Uri) -> &reqwest::Client {
        let is_loopback = Endpoint::of(&uri.to_string()).is_ok_and(|to| to.is_loopback());
        if is_loopback { &self.loopback } else { &self.proxied }
    }
}

#[async_trait]
impl Web for WebClient {
    async fn send(&self, request: Request<Bytes>, body_max: usize) -> io::Result<Response<Bytes>> {
        let client = self.client_for(request.uri());
        // Only the builder turns `user:password@` in a URL into a header.
        let (head, body) = request.into_parts();
        let request =
            client.request(head.method, head.uri.to_string()).headers(head.headers).body(body);
        let mut received = request.send().await.map_err(to_io_error)?;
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

    #[tokio::test]
    async fn login_in_a_url_is_sent_as_a_header() {
        use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ana:p%40ss@{}/hook", server.local_addr().unwrap());
        let receive = async {
            let (mut stream, mut head) =
                (BufReader::new(server.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            head
        };
        let (client, request) =
            (WebClient::new().unwrap(), Request::post(url).body(Bytes::new()).unwrap());
        let (head, response) = tokio::join!(receive, client.send(request, 0));
        assert!(head.contains("authorization: Basic YW5hOnBAc3M=\r\n"), "{head}");
        assert_eq!(response.unwrap().status(), 204);
    }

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
