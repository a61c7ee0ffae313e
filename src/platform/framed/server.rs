//! Server side of the framed protocol: accepts connections and dispatches calls and streams to a service.

use crate::boxed;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use crate::listener::{MtlsIo, MtlsListener};
use crate::net::{Peer, PeerHandler};
use crate::spawn::{Spawn, TokioSpawn};

use super::FramedTiming;
use super::mux::{ConnectionRole, Mux};
use super::wire::{Frame, FrameReader, FrameType};

/// How long in-flight calls may take to finish during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until `shutdown` is cancelled, then sends `Bye` to clients, finishes in-flight calls and closes the
/// connections.
#[boxed]
pub async fn serve_framed(
    mut listener: MtlsListener,
    service: Arc<dyn PeerHandler>,
    shutdown: CancellationToken,
) {
    let connections = TaskTracker::new();
    while let Some((io, peer)) = shutdown.run_until_cancelled(listener.next()).await {
        connections.spawn(serve_one(io, peer, Arc::clone(&service), shutdown.clone()));
    }
    // Release the port for the next process while the last responses are sent.
    drop(listener);
    connections.close();
    connections.wait().await;
}

async fn serve_one(
    io: MtlsIo,
    peer: Peer,
    service: Arc<dyn PeerHandler>,
    shutdown: CancellationToken,
) {
    debug!(peer = %peer.id, addr = %peer.addr, "framed connection accepted");
    let (read, write) = tokio::io::split(io);
    let running = TaskTracker::new();
    let role = ConnectionRole::Server { peer: peer.clone(), service, running: running.clone() };
    let spawn: Arc<dyn Spawn> = Arc::new(TokioSpawn);
    let mux = Mux::start(FrameReader::new(read), write, role, FramedTiming::default(), &spawn);
    // A send error can be ignored: it means that the connection has closed, which the code below detects through
    // `mux.closed`.
    let _ = mux.writer.send(Frame::without_body(FrameType::Hello, 0)).await;
    tokio::select! {
        () = mux.closed.cancelled() => {}
        () = shutdown.cancelled() => drain(&mux, &running).await,
    }
    debug!(peer = %peer.id, why = mux.close_reason(), "framed connection closed");
}

async fn drain(mux: &Mux, running: &TaskTracker) {
    let finish = async {
        let _ = mux.writer.send(Frame::without_body(FrameType::Bye, 0)).await;
        running.close();
        running.wait().await;
        let _ = mux.writer.flushed().await;
    };
    // Streams may never end, so they are closed when the timeout expires.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, finish).await;
    mux.close("draining".to_owned());
}
