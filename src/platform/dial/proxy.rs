//! Tunnels through the HTTP proxy named by `HTTPS_PROXY`, `HTTP_PROXY` or `ALL_PROXY`, unless
//! `NO_PROXY` excludes the host.

use super::Endpoint;
use crate::tls::error_chain;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use std::io;
use tokio::net::TcpStream;
use tower::ServiceExt as _;

/// Returns a stream to `to` through its proxy, or `None` if no proxy applies.
pub(super) async fn tunnel(proxies: &Matcher, to: &Endpoint) -> io::Result<Option<TcpStream>> {
    let origin: Uri = to.origin().parse().map_err(io::Error::other)?;
    let Some(proxy) = proxies.intercept(&origin).filter(|_| !to.is_loopback()) else {
        return Ok(None);
    };
    // The matcher has removed any credentials from this URI.
    let address = proxy.uri();
    if address.scheme_str() != Some("http") {
        let cause = format!("proxy {address} is not supported: use an http:// proxy");
        return Err(io::Error::new(io::ErrorKind::Unsupported, cause));
    }
    let mut tunnel = Tunnel::new(address.clone(), HttpConnector::new());
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    // CONNECT assumes port 443 unless the target names one.
    let host = origin.host().unwrap_or(&to.host);
    let target = format!("http://{host}:{}", to.port).parse().map_err(io::Error::other)?;
    match tunnel.oneshot(target).await {
        Ok(stream) => Ok(Some(stream.into_inner())),
        Err(error) => Err(io::Error::other(format!("proxy {address}: {}", error_chain(&error)))),
    }
}
