//! Establishes mutual TLS connections as client or server, and explains handshake failures.

use crate::boxed;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::AlertDescription;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::addresses::{CONNECT_STAGGER, race_addresses};
use crate::net::Peer;

use super::material::LoadedCredentials;
use super::verify::{find_rustls, key_hash, not_after_unix_s, serial_of};
use super::{ClientTls, Reason, ServerTls, TlsError, error_chain, spiffe_of};

/// How long a rejected client has to read the TLS alert. A transoceanic round trip takes 0.3 s.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The most that a server encrypts for one write to its socket. With rustls' 64 KiB, each write ends in a tiny segment,
/// so that a large response fills the congestion window and waits for a delayed acknowledgement.
const WRITE_BYTES_MAX: usize = 512 << 10;

/// The client side of a TLS connection.
pub type TlsIo = tokio_rustls::client::TlsStream<TcpStream>;
/// The server side of a TLS connection.
pub type ServerStream = tokio_rustls::server::TlsStream<TcpStream>;

/// Failure to establish a connection. No request was sent to the peer.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("cannot resolve {endpoint}")]
    Resolve { endpoint: String, source: io::Error },
    #[error("cannot connect to {endpoint}")]
    Connect { endpoint: String, source: io::Error },
    #[error("no connection to {endpoint} within {} ms", within.as_millis())]
    Timeout { endpoint: String, within: Duration },
    /// This client rejected the server's certificate or identity.
    #[error("{endpoint} is not trusted ({}): {detail}", reason.as_str())]
    Untrusted { endpoint: String, reason: Reason, detail: String },
    /// The handshake failed for another reason. `detail` states whether the server rejected this client.
    #[error("tls handshake with {endpoint} failed: {detail}")]
    Handshake { endpoint: String, detail: String },
    #[error("own tls material cannot be used")]
    OwnCredentials(#[source] TlsError),
}

/// Describes the TLS alert with which the server rejected this client, if `error` contains one. Such an alert aborts
/// the server's handshake, so the server has read no application data.
pub(crate) fn refused_by_peer(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let Some(rustls::Error::AlertReceived(alert)) = find_rustls(error) else { return None };
    let reason = match alert {
        AlertDescription::CertificateRequired => "it asks for a certificate",
        AlertDescription::UnknownCA => "it does not know our certificate authority",
        AlertDescription::CertificateExpired => "our certificate is not valid now",
        AlertDescription::CertificateRevoked => "our certificate was revoked",
        AlertDescription::CertificateUnknown | AlertDescription::AccessDenied => {
            "our identity may not connect to it"
        }
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError => "it cannot use our certificate",
        AlertDescription::NoApplicationProtocol => OTHER_PROTOCOL,
        AlertDescription::ProtocolVersion => "it does not support TLS 1.3",
        AlertDescription::HandshakeFailure => "the handshake failed there",
        _ => return None,
    };
    Some(format!("the peer refused us: {reason}"))
}

/// The name of the protocol between nodes and between workers includes the cluster version.
const OTHER_PROTOCOL: &str =
    "it uses another protocol or cluster version; check the port, or finish the upgrade";

impl ClientTls {
    /// Connects to `host:port`, trying each of its addresses, and verifies the server's identity.
    #[boxed]
    pub async fn dial(&self, endpoint: &str, within: Duration) -> Result<TlsIo, DialError> {
        let connected = tokio::time::timeout(within, self.connect(endpoint, within)).await;
        connected.map_err(|_| DialError::Timeout { endpoint: endpoint.to_owned(), within })?
    }

    async fn connect(&self, endpoint: &str, within: Duration) -> Result<TlsIo, DialError> {
        let named = || endpoint.to_owned();
        let resolve = |source| DialError::Resolve { endpoint: named(), source };
        let connect = |source| DialError::Connect { endpoint: named(), source };
        let addrs: Vec<_> = tokio::net::lookup_host(endpoint).await.map_err(resolve)?.collect();
        let share = within / u32::try_from(addrs.len()).unwrap_or(u32::MAX).max(1);
        let reached = race_addresses(addrs, CONNECT_STAGGER.min(share), |addr| async move {
            loop {
                let stream = TcpStream::connect(addr).await.map_err(connect)?;
                let (stream, verified_with) = self.handshake(endpoint, addr, stream).await?;
                // If the credentials were reloaded during the handshake, reconnect to verify the server against the new
                // ones.
                if self.store.are_credentials_current(&verified_with) {
                    return Ok(stream);
                }
            }
        });
        reached.await.map_err(|mut failed| {
            // Prefer a handshake error, which is more informative than a failed TCP connect.
            let preferred =
                failed.iter().position(|error| !matches!(error, DialError::Connect { .. }));
            let preferred = preferred.map(|at| failed.swap_remove(at)).or_else(|| failed.pop());
            preferred
                .unwrap_or_else(|| connect(io::Error::new(io::ErrorKind::NotFound, "no addresses")))
        })
    }

    async fn handshake(
        &self,
        endpoint: &str,
        addr: SocketAddr,
        stream: TcpStream,
    ) -> Result<(TlsIo, Arc<LoadedCredentials>), DialError> {
        let named = || endpoint.to_owned();
        // Disable Nagle's algorithm, so that small frames are not delayed.
        stream
            .set_nodelay(true)
            .map_err(|source| DialError::Connect { endpoint: named(), source })?;
        let built = self.config().map_err(DialError::OwnCredentials)?;
        let connector = TlsConnector::from(Arc::clone(&built.config));
        // This name is neither sent nor checked: SNI is disabled, and peers are verified by identity.
        let name = ServerName::IpAddress(addr.ip().into());
        let error = match connector.connect(name, stream).await {
            Ok(stream) => {
                let agreed = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
                if agreed == Some(self.protocol.alpn()) {
                    self.store
                        .record_peer(stream.get_ref().1.peer_certificates().unwrap_or_default());
                    return Ok((stream, Arc::clone(&built.built_from)));
                }
                let detail = OTHER_PROTOCOL.to_owned();
                return Err(DialError::Handshake { endpoint: named(), detail });
            }
            Err(error) => error,
        };
        if let Some(rustls::Error::InvalidCertificate(_)) = find_rustls(&error) {
            let (reason, detail) = (Reason::of(&error), error_chain(&error));
            self.store.refusals.record(reason, addr, &detail);
            return Err(DialError::Untrusted { endpoint: named(), reason, detail });
        }
        let detail = refused_by_peer(&error).unwrap_or_else(|| error_chain(&error));
        Err(DialError::Handshake { endpoint: named(), detail })
    }
}

/// The result of a successful server-side handshake.
pub(crate) struct Accepted {
    pub stream: ServerStream,
    pub peer: Peer,
    pub chain: Vec<CertificateDer<'static>>,
    pub not_after_unix_s: u64,
    verified_with: Arc<LoadedCredentials>,
}

/// Closes a connection without losing the TLS alert. A TLS 1.3 client may send a request before the server has verified
/// its certificate. Closing with unread data would reset the connection, and the client would see the reset instead of
/// the alert.
async fn close_after_alert(mut stream: TcpStream) {
    let drain = async {
        stream.shutdown().await?;
        let mut sink = [0; 4096];
        while stream.read(&mut sink).await? > 0 {}
        io::Result::Ok(())
    };
    // Errors do not matter, because the connection is being closed.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
}

/// Returns whether the client closed without sending data, as a load balancer's TCP health check does. This is not
/// counted as a rejection.
async fn closed_without_data(stream: &TcpStream) -> bool {
    matches!(stream.peek(&mut [0]).await, Ok(0) | Err(_))
}

impl ServerTls {
    /// Performs the server side of the handshake. Returns `None` if the peer was rejected or only probed the port.
    /// Rejections are counted in the metrics.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        addr: SocketAddr,
        within: Duration,
    ) -> Option<Accepted> {
        let refusals = &self.store.refusals;
        let deadline = Instant::now() + within;
        if let Ok(true) = timeout_at(deadline, closed_without_data(&stream)).await {
            return None;
        }
        let reject = |detail: String| refusals.record(Reason::Other, addr, &detail);
        let built = self.config().map_err(|error| reject(error_chain(&error))).ok()?;
        let acceptor = TlsAcceptor::from(Arc::clone(&built.config));
        stream.set_nodelay(true).map_err(|error| reject(error.to_string())).ok()?;
        let handshake = acceptor
            .accept_with(stream, |it| it.set_buffer_limit(Some(WRITE_BYTES_MAX)))
            .into_fallible();
        let stream = match timeout_at(deadline, handshake).await {
            Ok(Ok(stream)) => stream,
            Ok(Err((error, stream))) => {
                refusals.record(Reason::of(&error), addr, &error_chain(&error));
                close_after_alert(stream).await;
                return None;
            }
            Err(_) => {
                let detail = format!("no handshake within {} ms", within.as_millis());
                refusals.record(Reason::Timeout, addr, &detail);
                return None;
            }
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let parse = |leaf| Some((leaf, spiffe_of(leaf).ok()?, not_after_unix_s(leaf).ok()?));
        let Some((leaf, id, not_after_unix_s)) = chain.first().and_then(parse) else {
            // Should be unreachable: the verifier has already parsed this leaf.
            refusals.record(Reason::NoCertificate, addr, "no identity after the handshake");
            return None;
        };
        self.store.record_peer(&chain);
        let (serial, tls_key) = (serial_of(leaf).map(Arc::from), key_hash(leaf));
        let peer = Peer { addr, id: Arc::new(id), serial, tls_key };
        Some(Accepted {
            stream,
            peer,
            chain,
            not_after_unix_s,
            verified_with: built.built_from.clone(),
        })
    }

    /// Counts the rejection of an authenticated peer that has reached its connection limit.
    pub(crate) fn record_connection_limit(&self, peer: &Peer, max: usize) {
        let detail = format!("{} has reached the limit of {max} connections per identity", peer.id);
        self.store.refusals.record(Reason::TooManyConnections, peer.addr, &detail);
    }

    /// Returns whether the peer was verified with credentials that have since been reloaded.
    pub(crate) fn predates_reload(&self, accepted: &Accepted) -> bool {
        !self.store.are_credentials_current(&accepted.verified_with)
    }

    /// Verifies a connected peer against the current credentials and time. A failure is counted as a rejection.
    pub(crate) fn is_still_trusted(&self, peer: &Peer, chain: &[CertificateDer<'_>]) -> bool {
        let material = self.store.current.load();
        let refusals = &self.store.refusals;
        let checked = material.verify_connected_client(chain, &self.expect, refusals);
        checked
            .map_err(|error| refusals.record(Reason::of(&error), peer.addr, &error_chain(&error)))
            .is_ok()
    }
}
