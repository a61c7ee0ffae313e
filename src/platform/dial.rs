//! Opens byte streams to services outside the cluster: TCP, through a proxy if one is configured,
//! with TLS 1.2 or 1.3 for `wss` and `https` URLs.
//!
//! Servers are verified against the system's CAs and Mozilla's. Tests inject a pipe instead.

mod polled;
mod proxy;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use self::polled::PolledStream;
use crate::addresses::{CONNECT_STAGGER, race_addresses};

/// `User-Agent` header sent to venues and webhooks.
pub const USER_AGENT: &str = concat!("cryptorun/", env!("CARGO_PKG_VERSION"));

/// A two-way byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

#[async_trait]
pub trait Dial: Send + Sync + 'static {
    async fn dial(&self, to: &Endpoint) -> io::Result<Box<dyn ByteStream>>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("not a url: {url:?}")]
    Malformed { url: String },
    #[error("{url}: the scheme must be one of ws, wss, http, https")]
    Scheme { url: String },
}

impl Endpoint {
    pub fn of(url: &str) -> Result<Self, UrlError> {
        let malformed = || UrlError::Malformed { url: url.to_owned() };
        let uri: Uri = url.parse().map_err(|_| malformed())?;
        let (tls, port) = match uri.scheme_str() {
            Some("ws" | "http") => (false, 80),
            Some("wss" | "https") => (true, 443),
            _ => return Err(UrlError::Scheme { url: url.to_owned() }),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(malformed)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { host, port: uri.port_u16().unwrap_or(port), tls })
    }

    /// Returns the URL of the server's root, without a trailing slash.
    pub fn origin(&self) -> String {
        format!("{}://{}", if self.tls { "https" } else { "http" }, self.authority())
    }

    /// Returns whether the server is on this host. Such a server is never reached through a proxy.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Returns `host[:port]` for the `Host` header, omitting the default port.
    pub fn authority(&self) -> String {
        let host =
            if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        match (self.tls, self.port) {
            (true, 443) | (false, 80) => host,
            (_, port) => format!("{host}:{port}"),
        }
    }
}

/// Returns the TLS settings for outside services, which also trust the CAs `own`. `SSL_CERT_FILE` and `SSL_CERT_DIR`
/// select the system's CAs.
pub(crate) fn public_tls(own: &[CertificateDer<'static>]) -> io::Result<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let system = rustls_native_certs::load_native_certs();
    for error in &system.errors {
        tracing::warn!(%error, "cannot load a system CA");
    }
    roots.add_parsable_certificates(system.certs);
    own.iter().try_for_each(|it| roots.add(it.clone())).map_err(io::Error::other)?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Dials over the real network.
pub struct TcpDial {
    tls: TlsConnector,
    proxies: Matcher,
    /// If set, streams are polled at this interval instead of waking on socket readiness.
    poll_interval: Option<Duration>,
}

impl TcpDial {
    /// Reads the system's CAs and the proxy variables of the environment.
    pub fn new() -> io::Result<Self> {
        let tls = TlsConnector::from(Arc::new(public_tls(&[])?));
        Ok(Self { tls, proxies: Matcher::from_env(), poll_interval: None })
    }

    /// Polls streams at the given interval, which is cheaper when many small messages arrive.
    pub fn poll_interval(self, poll_interval: Duration) -> Self {
        Self { poll_interval: Some(poll_interval), ..self }
    }

    async fn open(&self, to: &Endpoint, stream: TcpStream) -> io::Result<Box<dyn ByteStream>> {
        stream.set_nodelay(true)?;
        match self.poll_interval {
            Some(interval) => self.wrap_tls(to, PolledStream::new(stream, interval)?).await,
            None => self.wrap_tls(to, stream).await,
        }
    }

    async fn wrap_tls(
        &self,
        to: &Endpoint,
        stream: impl ByteStream + 'static,
    ) -> io::Result<Box<dyn ByteStream>> {
        if !to.tls {
            return Ok(Box::new(stream));
        }
        let name = ServerName::try_from(to.host.clone())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        Ok(Box::new(self.tls.connect(name, stream).await?))
    }
}

#[async_trait]
impl Dial for TcpDial {
    async fn dial(&self, to: &Endpoint) -> io::Result<Box<dyn ByteStream>> {
        if let Some(stream) = proxy::tunnel(&self.proxies, to).await? {
            return self.open(to, stream).await;
        }
        let addresses = tokio::net::lookup_host((to.host.as_str(), to.port)).await?;
        let reach =
            |address| async move { self.open(to, TcpStream::connect(address).await?).await };
        let reached = race_addresses(addresses, CONNECT_STAGGER, reach);
        reached.await.map_err(|mut failed| {
            failed.pop().unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no addresses"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_to_host_port_and_tls() {
        let endpoint = |host: &str, port, tls| Ok(Endpoint { host: host.into(), port, tls });
        assert_eq!(Endpoint::of("wss://ws.kraken.com/v2"), endpoint("ws.kraken.com", 443, true));
        let with_query = Endpoint::of("ws://127.0.0.1:9001/?client=us");
        assert_eq!(with_query, endpoint("127.0.0.1", 9001, false));
        assert_eq!(Endpoint::of("http://[::1]:80/"), endpoint("::1", 80, false));
        assert!(matches!(Endpoint::of("ftp://host/"), Err(UrlError::Scheme { .. })));
        assert!(matches!(Endpoint::of("/path"), Err(UrlError::Scheme { .. })));
        assert!(matches!(Endpoint::of("not a url"), Err(UrlError::Malformed { .. })));
        let shown = Endpoint::of("https://[::1]:444").map(|endpoint| endpoint.authority());
        assert_eq!(shown, Ok("[::1]:444".into()));
    }

    #[test]
    fn tls_client_builds_with_public_roots() {
        assert!(TcpDial::new().is_ok());
    }
}
