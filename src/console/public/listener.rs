//! Accepts the approval page's connections. No client is authenticated, so each connection carries one request and
//! has a deadline, and one address can hold only a share of the connections.

use super::certificate::ReloadingCertificate;
use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{self, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Below the usual limit of 1024 open files. Further clients wait in the backlog.
const CONNECTIONS_MAX: usize = 512;
/// A browser opens up to six.
const CONNECTIONS_PER_CLIENT_MAX: usize = 32;
/// The time for the TLS handshake, and again for the request's headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// It allows for a signature that is sent to a node that has just failed, and then to the next.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(45);
const HEAD_BYTES_MAX: usize = 32 << 10;
/// The delay after `accept` fails, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// Serves until the future is dropped.
pub async fn serve(
    socket: TcpListener,
    mut certificate: Option<ReloadingCertificate>,
    router: Router,
) {
    let mut connections = JoinSet::new();
    let mut clients = HashMap::<task::Id, IpAddr>::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(ended) = connections.join_next_with_id() => {
                clients.remove(&ended.map_or_else(|error| error.id(), |(id, _)| id));
                continue;
            }
            accepted = socket.accept(), if clients.len() < CONNECTIONS_MAX => accepted,
        };
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let client = client_of(from.ip());
        if has_room(client, clients.values()) {
            let tls = certificate.as_mut().map(ReloadingCertificate::acceptor);
            let connection = timeout(CONNECTION_TIMEOUT, connect(stream, tls, router.clone()));
            clients.insert(connections.spawn(connection).id(), client);
        }
    }
}

/// Returns the address under which a client is counted. An IPv6 client usually has a whole /64.
fn client_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(it) if !it.is_loopback() => Ipv6Addr::from_bits(it.to_bits() >> 64 << 64).into(),
        other => other,
    }
}

/// A reverse proxy on loopback carries all clients, so it has no share.
fn has_room<'a>(client: IpAddr, open: impl Iterator<Item = &'a IpAddr>) -> bool {
    client.is_loopback() || open.filter(|it| **it == client).count() < CONNECTIONS_PER_CLIENT_MAX
}

async fn connect(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router) {
    let Some(tls) = tls else { return respond(stream, router).await };
    if let Ok(Ok(stream)) = timeout(HEAD_TIMEOUT, tls.accept(stream)).await {
        respond(stream, router).await;
    }
}

async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, router: Router) {
    let connection = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    // A broken connection is the client's problem, and logging it would let anyone fill the log.
    let _ = connection.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_holds_only_a_share_of_the_connections() {
        let client = |text: &str| client_of(text.parse().unwrap());
        for (holder, next, is_admitted) in [
            ("192.0.2.1", "::ffff:192.0.2.1", false),
            ("192.0.2.1", "192.0.2.2", true),
            ("2001:db8::1", "2001:db8::2", false),
            ("2001:db8::1", "2001:db8:0:1::1", true),
            ("::1", "::1", true),
        ] {
            let open = [client(holder); CONNECTIONS_PER_CLIENT_MAX];
            assert_eq!(has_room(client(next), open.iter()), is_admitted, "{next}");
            assert!(has_room(client(next), open[1..].iter()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_a_request_is_closed() {
        let (_client, server) = tokio::io::duplex(64);
        let began = tokio::time::Instant::now();
        respond(server, Router::new()).await;
        assert_eq!(began.elapsed(), HEAD_TIMEOUT);
    }
}
