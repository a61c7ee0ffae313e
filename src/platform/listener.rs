//! TCP listeners: a mutual TLS listener that identifies each peer, and a plaintext one for load balancers and
//! Prometheus. Both work with `axum::serve`.
//!
//! Invariants:
//! 1. Each handshake runs in its own task with a deadline, so a slow client does not delay others.
//! 2. Connections and handshakes are bounded. Excess clients wait in the backlog.
//! 3. A connection is closed when its peer is no longer trusted (its certificate expired or was revoked, or the roots
//!    changed). A peer whose handshake overlapped a reload is verified again.
//! 4. One identity can hold only a share of the connections.

use crate::{boxed, lock};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use futures_util::task::AtomicWaker;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{JoinHandle, JoinSet};
use tracing::warn;

pub use body::RequestBody;
pub use serve::{Disconnect, Handler, HttpVersion, serve_http, serve_http_with_drain_timeout};

use crate::net::Peer;
use crate::tls::{ServerStream, ServerTls};

#[cfg(test)]
mod accept_tests;
mod body;
mod serve;
#[cfg(test)]
mod tests;

/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 1024;
/// Delay after `accept` fails, usually for lack of file descriptors, to let some connections close.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// Interval between checks of open connections for expired certificates.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub struct ListenerLimits {
    pub connections: usize,
    /// Maximum connections per identity. Further connections are rejected.
    pub connections_per_identity: usize,
    pub handshakes: usize,
    pub handshake_timeout: Duration,
}

impl Default for ListenerLimits {
    fn default() -> Self {
        // A connection needs about 100 KiB of buffers. A handshake takes about 1 ms of CPU and two round trips, so 5 s
        // is generous even across an ocean. Our clients keep a few dozen connections, so an identity that uses a
        // quarter of the limit is faulty or malicious.
        Self {
            connections: 1024,
            connections_per_identity: 256,
            handshakes: 128,
            handshake_timeout: Duration::from_secs(5),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen on {addr}: the port is taken by {by}")]
    Taken { addr: SocketAddr, by: String },
    #[error("cannot listen on {addr}: not permitted")]
    Denied { addr: SocketAddr, source: io::Error },
    #[error("cannot listen on {addr}")]
    Failed { addr: SocketAddr, source: io::Error },
}

/// Listens at an address. `[::]` accepts IPv4 too, and only IPv4 on a host without IPv6.
///
/// # Errors
/// The address is taken, or is not one of this host's.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let is_dual = addr.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() } {
        Err(_) if is_dual => return listen((Ipv4Addr::UNSPECIFIED, addr.port()).into()),
        socket => socket?,
    };
    if is_dual {
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

async fn bind(addr: SocketAddr) -> Result<(TcpListener, SocketAddr), ListenError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => {
            let by = crate::os::describe_port_owner(addr.port());
            ListenError::Taken { addr, by: by.unwrap_or_else(|| "another process".to_owned()) }
        }
        io::ErrorKind::PermissionDenied => ListenError::Denied { addr, source },
        _ => ListenError::Failed { addr, source },
    };
    let listener = listen(addr).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Accepts connections from peers whose certificate meets this port's requirements.
pub struct MtlsListener {
    incoming: mpsc::Receiver<(MtlsIo, Peer)>,
    local: Peer,
    accepting: JoinHandle<()>,
}

impl MtlsListener {
    #[boxed]
    pub async fn bind(
        addr: SocketAddr,
        tls: ServerTls,
        limits: ListenerLimits,
    ) -> Result<Self, ListenError> {
        let (listener, bound) = bind(addr).await?;
        let local = Peer::named(bound, tls.store().id());
        let (ready, incoming) = mpsc::channel(limits.handshakes);
        let acceptor = Acceptor {
            listener,
            tls: Arc::new(tls),
            limits,
            ready,
            connection_slots: Arc::new(Semaphore::new(limits.connections)),
            handshake_slots: Arc::new(Semaphore::new(limits.handshakes)),
            registry: Arc::default(),
        };
        Ok(Self { incoming, local, accepting: tokio::spawn(acceptor.run()) })
    }

    /// Returns the bound address, including the assigned port if port 0 was requested.
    pub fn addr(&self) -> SocketAddr {
        self.local.addr
    }

    /// Waits for the next authenticated connection.
    #[boxed]
    pub async fn next(&mut self) -> (MtlsIo, Peer) {
        match self.incoming.recv().await {
            Some(accepted) => accepted,
            // The accept task ends only when the runtime shuts down.
            None => std::future::pending().await,
        }
    }
}

impl Drop for MtlsListener {
    fn drop(&mut self) {
        // Release the port. Connections that were already returned stay open.
        self.accepting.abort();
    }
}

impl axum::serve::Listener for MtlsListener {
    type Io = MtlsIo;
    type Addr = Peer;

    async fn accept(&mut self) -> (MtlsIo, Peer) {
        self.next().await
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(self.local.clone())
    }
}

/// Lets handlers take `ConnectInfo<Peer>`.
impl Connected<IncomingStream<'_, MtlsListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, MtlsListener>) -> Self {
        stream.remote_addr().clone()
    }
}

/// Open connections, keyed by order of arrival.
#[derive(Default)]
struct ConnectionRegistry {
    next_id: u64,
    connections: BTreeMap<u64, OpenConnection>,
}

struct OpenConnection {
    peer: Peer,
    chain: Vec<CertificateDer<'static>>,
    not_after_unix_s: u64,
    abort_signal: Arc<AbortSignal>,
}

/// Signals that a connection's peer is no longer trusted. Every read and write checks it.
#[derive(Default)]
struct AbortSignal {
    is_aborted: AtomicBool,
    read_waker: AtomicWaker,
}

impl AbortSignal {
    fn abort(&self) {
        self.is_aborted.store(true, Ordering::Release);
        self.read_waker.wake();
    }

    fn check(&self) -> io::Result<()> {
        if self.is_aborted.load(Ordering::Acquire) {
            let reason = "closing a connection whose certificate is no longer valid";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

/// State of the task that accepts connections.
struct Acceptor {
    listener: TcpListener,
    tls: Arc<ServerTls>,
    limits: ListenerLimits,
    ready: mpsc::Sender<(MtlsIo, Peer)>,
    connection_slots: Arc<Semaphore>,
    handshake_slots: Arc<Semaphore>,
    registry: Arc<Mutex<ConnectionRegistry>>,
}

impl Acceptor {
    async fn run(self) {
        let mut handshakes = JoinSet::new();
        let mut changes = self.tls.store().changes();
        let mut sweep = tokio::time::interval(EXPIRY_CHECK_INTERVAL);
        loop {
            tokio::select! {
                (stream, addr, permits) = self.accept() => {
                    handshakes.spawn(self.handshake(stream, addr, permits));
                }
                Ok(()) = changes.changed() => self.abort_untrusted(|_| true),
                _ = sweep.tick() => {
                    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                    self.abort_untrusted(|known| known.not_after_unix_s < now.as_secs());
                }
                Some(_) = handshakes.join_next() => {}
            }
        }
    }

    async fn accept(&self) -> (TcpStream, SocketAddr, [OwnedSemaphorePermit; 2]) {
        let permits = [
            acquire_permit(&self.connection_slots).await,
            acquire_permit(&self.handshake_slots).await,
        ];
        let (stream, addr) = accept(&self.listener).await;
        (stream, addr, permits)
    }

    fn handshake(
        &self,
        stream: TcpStream,
        addr: SocketAddr,
        [slot, handshake_slot]: [OwnedSemaphorePermit; 2],
    ) -> impl Future<Output = ()> + Send + 'static {
        let (tls, registry) = (Arc::clone(&self.tls), Arc::clone(&self.registry));
        let (ready, limits) = (self.ready.clone(), self.limits);
        async move {
            let Some(accepted) = tls.accept(stream, addr, limits.handshake_timeout).await else {
                return;
            };
            drop(handshake_slot);
            let abort_signal = Arc::<AbortSignal>::default();
            let connection = OpenConnection {
                peer: accepted.peer.clone(),
                not_after_unix_s: accepted.not_after_unix_s,
                chain: accepted.chain.clone(),
                abort_signal: Arc::clone(&abort_signal),
            };
            let Some(entry) =
                Registration::new(registry, connection, limits.connections_per_identity)
            else {
                tls.record_connection_limit(&accepted.peer, limits.connections_per_identity);
                return;
            };
            // If the TLS credentials were reloaded during the handshake, verify the peer again. This check follows the
            // registration, so that any later reload finds the connection in the registry.
            if tls.predates_reload(&accepted)
                && !tls.is_still_trusted(&accepted.peer, &accepted.chain)
            {
                return;
            }
            let io = MtlsIo { stream: accepted.stream, abort_signal, _entry: entry, _slot: slot };
            // If the listener was dropped in the meantime, the connection is dropped too.
            let _ = ready.send((io, accepted.peer)).await;
        }
    }

    fn abort_untrusted(&self, needs_check: impl Fn(&OpenConnection) -> bool) {
        for connection in lock(&self.registry).connections.values() {
            if needs_check(connection)
                && !self.tls.is_still_trusted(&connection.peer, &connection.chain)
            {
                connection.abort_signal.abort();
            }
        }
    }
}

async fn acquire_permit(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    match Arc::clone(semaphore).acquire_owned().await {
        Ok(permit) => permit,
        // Unreachable, because these semaphores are never closed.
        Err(_) => std::future::pending().await,
    }
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // The client disconnected while it was in the backlog.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                warn!(%error, "cannot accept connections");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Guard that removes a connection from the registry when dropped.
struct Registration {
    registry: Arc<Mutex<ConnectionRegistry>>,
    number: u64,
}

impl Registration {
    /// Registers a connection. Returns `None` if its peer already has `max` connections.
    fn new(
        registry: Arc<Mutex<ConnectionRegistry>>,
        connection: OpenConnection,
        max: usize,
    ) -> Option<Self> {
        let mut list = lock(&registry);
        let same = list.connections.values().filter(|other| other.peer.id == connection.peer.id);
        if same.count() >= max {
            return None;
        }
        let number = list.next_id;
        list.next_id += 1;
        list.connections.insert(number, connection);
        drop(list);
        Some(Self { registry, number })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.registry).connections.remove(&self.number);
    }
}

/// A connection accepted by an [`MtlsListener`]. Reads and writes fail once its peer is no longer trusted.
pub struct MtlsIo {
    stream: ServerStream,
    abort_signal: Arc<AbortSignal>,
    _entry: Registration,
    _slot: OwnedSemaphorePermit,
}

impl MtlsIo {
    /// Returns the protocol negotiated through ALPN, if any.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }
}

impl AsyncRead for MtlsIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Register the waker before the check, so that a concurrent abort is not missed.
        self.abort_signal.read_waker.register(cx.waker());
        self.abort_signal.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for MtlsIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.abort_signal.check()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.abort_signal.check()?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.abort_signal.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Accepts plaintext connections without authentication. Used for health and metrics endpoints, on loopback by default.
pub struct PlainListener {
    listener: TcpListener,
    slots: Arc<Semaphore>,
    addr: SocketAddr,
}

impl PlainListener {
    pub async fn bind(addr: SocketAddr, limits: ListenerLimits) -> Result<Self, ListenError> {
        let (listener, addr) = bind(addr).await?;
        Ok(Self { listener, slots: Arc::new(Semaphore::new(limits.connections)), addr })
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl axum::serve::Listener for PlainListener {
    type Io = PlainIo;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (PlainIo, SocketAddr) {
        let slot = acquire_permit(&self.slots).await;
        let (stream, addr) = accept(&self.listener).await;
        (PlainIo { stream, _slot: slot }, addr)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}

pub struct PlainIo {
    stream: TcpStream,
    _slot: OwnedSemaphorePermit,
}

impl AsyncRead for PlainIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for PlainIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
