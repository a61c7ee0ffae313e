//! Relays one TCP connection over a link, delaying the bytes in each direction as its path requires.
//!
//! Invariants:
//! - Bytes arrive in order and exactly once.
//! - While a direction is cut, nothing arrives in it, not even a close or a reset. Data sent during the cut arrives one
//!   delay after the link heals.
//! - A sender that fills the buffer is slowed by backpressure, as by a closed TCP window.

use super::path::WanPath;
use bytes::{Bytes, BytesMut};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::os::PreciseTimer;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

/// The maximum number of chunks in transit in one direction of a connection. Their total size is limited separately.
const CHUNKS_MAX: usize = 8_192;
/// The number of bytes to reserve for reading from a socket.
const READ_MAX: usize = 64 * 1024;
/// More space is reserved when the read buffer has less than this left.
const READ_MIN: usize = 4 * 1024;

/// The two directions of a link, from the point of view of one connection.
#[derive(Clone)]
pub struct PathPair {
    /// The path from the client's region to the server's region.
    pub forward: Arc<WanPath>,
    pub back: Arc<WanPath>,
}

struct Chunk {
    due: BootTime,
    payload: Payload,
    _buffer_permit: Option<OwnedSemaphorePermit>,
}

enum Payload {
    Bytes(Bytes),
    /// The sender closed its side of the connection.
    End,
    /// The sender's connection failed or was reset.
    Reset,
}

/// Relays an accepted connection until both sides have finished or `stop` is cancelled.
pub async fn relay(
    near: TcpStream,
    target: SocketAddr,
    paths: PathPair,
    hold_bytes: usize,
    stop: CancellationToken,
) {
    let _counted = ConnectionCountGuard::new(paths.forward.clone());
    let dead = stop.child_token();
    let carried = try_relay(near, target, paths, hold_bytes, dead.clone());
    tokio::select! {
        () = stop.cancelled() => {}
        result = carried => if let Err(error) = result {
            tracing::warn!(%target, %error, "connection given up");
        }
    }
    dead.cancel();
}

async fn try_relay(
    near: TcpStream,
    target: SocketAddr,
    paths: PathPair,
    hold_bytes: usize,
    dead: CancellationToken,
) -> io::Result<()> {
    near.set_nodelay(true)?;
    let mut timer = PreciseTimer::new()?;
    let accepted = paths.forward.now();
    let (near_read, near_write) = near.into_split();
    // On a real link, the client's first bytes could be sent only after the handshake's round trip.
    let earliest = accepted + paths.forward.delay() + paths.back.delay() + paths.forward.delay();
    let (to_far, for_far) = mpsc::channel(CHUNKS_MAX);
    let ended = CancellationToken::new();
    let forward =
        read_chunks(near_read, to_far, paths.forward.clone(), earliest, hold_bytes, ended.clone());
    let collecting = tokio::spawn(dead.clone().run_until_cancelled_owned(forward));
    tokio::select! {
        arrived = wait_for_arrival(&paths.forward, &mut timer, accepted + paths.forward.delay()) => arrived?,
        // The client gave up during a cut before its SYN arrived, so the target never sees the connection.
        () = client_gave_up(&ended, &paths.forward) => {
            collecting.abort();
            return Ok(());
        }
    }
    let far = match TcpStream::connect(target).await {
        Ok(far) => Some(far),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Err(error) => return Err(error),
    };
    wait_for_arrival(&paths.back, &mut timer, paths.back.now() + paths.back.delay()).await?;
    let Some(far) = far else {
        collecting.abort();
        return reset(near_write); // The target refused the connection, so reset the client's connection too.
    };
    far.set_nodelay(true)?;
    let (far_read, far_write) = far.into_split();
    let (to_near, for_near) = mpsc::channel(CHUNKS_MAX);
    let back_timer = PreciseTimer::new()?;
    let (start, ended) = (BootTime::default(), CancellationToken::new());
    let read_back = read_chunks(far_read, to_near, paths.back.clone(), start, hold_bytes, ended);
    let deliver_forward = deliver_chunks(for_far, far_write, paths.forward, timer, dead.clone());
    let deliver_back = deliver_chunks(for_near, near_write, paths.back, back_timer, dead.clone());
    let _ = tokio::join!(
        collecting,
        dead.run_until_cancelled(read_back),
        dead.run_until_cancelled(deliver_forward),
        dead.run_until_cancelled(deliver_back),
    );
    Ok(())
}

async fn client_gave_up(ended: &CancellationToken, there: &WanPath) {
    ended.cancelled().await;
    if !there.is_cut() {
        std::future::pending::<()>().await;
    }
}

/// Waits until the arrival time `due`. If the link is cut at that time, waits until it heals and then for one more
/// one-way delay.
async fn wait_for_arrival(
    path: &WanPath,
    timer: &mut PreciseTimer,
    mut due: BootTime,
) -> io::Result<()> {
    loop {
        timer.sleep(due - path.now()).await?;
        if !path.is_cut() {
            return Ok(());
        }
        due = path.wait_until_open().await + path.delay();
    }
}

async fn read_chunks(
    mut from: OwnedReadHalf,
    to: mpsc::Sender<Chunk>,
    path: Arc<WanPath>,
    earliest: BootTime,
    hold_bytes: usize,
    ended: CancellationToken,
) {
    let room = Arc::new(Semaphore::new(hold_bytes.clamp(READ_MAX, Semaphore::MAX_PERMITS)));
    let mut buffer = BytesMut::new();
    loop {
        if buffer.capacity() - buffer.len() < READ_MIN {
            buffer.reserve(READ_MAX);
        }
        let payload = match from.read_buf(&mut buffer).await {
            Ok(0) => Payload::End,
            Ok(_) => Payload::Bytes(buffer.split().freeze()),
            Err(_) => Payload::Reset,
        };
        let (taken, last) = match &payload {
            Payload::Bytes(bytes) => (bytes.len(), false),
            Payload::End | Payload::Reset => (0, true),
        };
        let due = path.schedule_arrival(taken).max(earliest);
        path.held_bytes.fetch_add(taken as u64, Ordering::Relaxed);
        // A read is at most `READ_MAX` bytes, so it cannot need more permits than the semaphore has.
        let permits = u32::try_from(taken).unwrap_or(u32::MAX);
        let Ok(room) = room.clone().acquire_many_owned(permits).await else { return };
        let held = taken as u64;
        if to.send(Chunk { due, payload, _buffer_permit: Some(room) }).await.is_err() {
            path.held_bytes.fetch_sub(held, Ordering::Relaxed);
            return;
        }
        if last {
            ended.cancel();
            return;
        }
    }
}

async fn deliver_chunks(
    mut chunks: mpsc::Receiver<Chunk>,
    mut to: OwnedWriteHalf,
    path: Arc<WanPath>,
    mut timer: PreciseTimer,
    dead: CancellationToken,
) {
    let held = HeldBytesGuard { path: path.clone(), undelivered: &mut chunks };
    while let Some(chunk) = held.undelivered.recv().await {
        if let Err(error) = wait_for_arrival(&path, &mut timer, chunk.due).await {
            tracing::warn!(link = path.id(), %error, "cannot keep time");
            dead.cancel();
            return;
        }
        match chunk.payload {
            Payload::Bytes(bytes) => {
                path.held_bytes.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
                if to.write_all(&bytes).await.is_err() {
                    return; // The receiver has gone. The relay for the opposite direction reports this to the sender.
                }
                path.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            }
            Payload::End => {
                let _ = to.shutdown().await;
                return;
            }
            Payload::Reset => {
                let _ = reset(to);
                dead.cancel();
                return;
            }
        }
    }
}

/// Makes the socket send a reset instead of closing normally, once its read half is dropped too.
fn reset(half: OwnedWriteHalf) -> io::Result<()> {
    let lingers = half.as_ref().set_zero_linger();
    half.forget();
    lingers
}

/// A guard that subtracts a connection's undelivered bytes from the link's count of buffered bytes when the connection
/// ends.
struct HeldBytesGuard<'a> {
    path: Arc<WanPath>,
    undelivered: &'a mut mpsc::Receiver<Chunk>,
}

impl Drop for HeldBytesGuard<'_> {
    fn drop(&mut self) {
        self.undelivered.close();
        while let Ok(chunk) = self.undelivered.try_recv() {
            if let Payload::Bytes(bytes) = chunk.payload {
                self.path.held_bytes.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
            }
        }
    }
}

/// A guard that counts a connection as open until it is dropped.
struct ConnectionCountGuard(Arc<WanPath>);

impl ConnectionCountGuard {
    fn new(path: Arc<WanPath>) -> Self {
        path.connections.fetch_add(1, Ordering::Relaxed);
        Self(path)
    }
}

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
