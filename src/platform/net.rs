//! Transport-independent interfaces for calls and ordered streams between peers. `framed` is the production
//! implementation; the simulator's `Peers` delivers each call to the target's `PeerHandler` after a simulated delay.
//!
//! Invariants:
//! 1. `CallError::Unreachable` means that nothing was sent, so retrying is safe.
//! 2. `CallError::TimedOut` means that no response arrived, so the call may have been executed.
//! 3. A stream delivers messages in order in each direction, and yields `None` once the other side has closed.
//!
//! This layer does not retry, because only the caller knows whether a call is idempotent. It does not interpret `kind`
//! or `body`.

use cryptorun_core::model::tls_key::TlsKey;
use cryptorun_core::model::users::OperatorId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::position::Hash;
use tokio::sync::mpsc;

use crate::identity::SpiffeId;

/// The address and certified identity of a connection's remote end. Cheap to clone, because every request carries a
/// copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub addr: SocketAddr,
    pub id: Arc<SpiffeId>,
    /// The certificate's serial number in hex, for the audit log. `None` if there is no certificate.
    pub serial: Option<Arc<str>>,
    /// The hash of the certificate's public key. Zero if there is no certificate.
    pub tls_key: Hash,
}

impl Peer {
    /// Returns the name and the TLS key of a user or service.
    pub fn user_key(&self) -> Option<(OperatorId, TlsKey)> {
        Some((
            self.id.user()?,
            TlsKey { region: self.id.region.as_str().into(), key: self.tls_key },
        ))
    }

    /// Creates a peer without a certificate, for tests and simulations.
    pub fn named(addr: SocketAddr, id: SpiffeId) -> Self {
        Self { addr, id: Arc::new(id), serial: None, tls_key: Hash::ZERO }
    }
}

/// One side of a bidirectional, ordered message stream. Dropping `tx` ends only the outgoing direction.
#[derive(Debug)]
pub struct Duplex {
    pub tx: mpsc::Sender<Bytes>,
    pub rx: mpsc::Receiver<Bytes>,
}

impl Duplex {
    /// Returns two connected ends that buffer up to `bound` messages per direction, for tests and simulations.
    pub fn pair(bound: usize) -> (Duplex, Duplex) {
        let (left_tx, right_rx) = mpsc::channel(bound);
        let (right_tx, left_rx) = mpsc::channel(bound);
        (Duplex { tx: left_tx, rx: left_rx }, Duplex { tx: right_tx, rx: right_rx })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call was not sent, so it is safe to retry.
    #[error("peer is unreachable")]
    Unreachable,
    /// The call was sent, but no response arrived before the timeout or the loss of the connection.
    #[error("no answer from peer: the call may have been carried out")]
    TimedOut,
    /// The peer's service returned an error.
    #[error("refused by peer: {0}")]
    Refused(String),
}

/// An error returned by a [`PeerHandler`]. The caller receives its text as [`CallError::Refused`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ServiceError(pub String);

impl<T: Into<String>> From<T> for ServiceError {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

/// Client interface to this process's peers, which are addressed by numeric id.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Sends `body` and waits up to `ttl` for the response. Concurrent calls may be reordered.
    async fn call(&self, to: u64, kind: u8, body: Bytes, ttl: Duration)
    -> Result<Bytes, CallError>;

    /// Opens a stream. Success means only that the peer is connected; it may still end the stream immediately.
    async fn stream(&self, to: u64, kind: u8) -> Result<Duplex, CallError>;
}

/// A [`Peers`] implementation for which every peer is unreachable.
pub struct NoPeers;

#[async_trait]
impl Peers for NoPeers {
    async fn call(&self, _: u64, _: u8, _: Bytes, _: Duration) -> Result<Bytes, CallError> {
        Err(CallError::Unreachable)
    }

    async fn stream(&self, _: u64, _: u8) -> Result<Duplex, CallError> {
        Err(CallError::Unreachable)
    }
}

/// Handles calls and streams from peers.
#[async_trait]
pub trait PeerHandler: Send + Sync {
    async fn call(&self, from: &Peer, kind: u8, body: Bytes) -> Result<Bytes, ServiceError>;

    /// Serves one stream, which ends when this method returns. For an unknown `kind`, return immediately.
    async fn stream(&self, from: &Peer, kind: u8, duplex: Duplex);
}
