//! Relays one TCP connection over a link, delaying the bytes in each direction as its path requires.
//!
//! Invariants:
//! - Bytes arrive in order and exactly once.
//! - While a direction is cut, nothing arrives in it, not even a close or a reset. Data sent during the cut arrives one
//!   delay after the link heals.
//! - A sender that fills the buffer is slowed by backpressure, as by a closed TCP window.

use super::path::Path;
use super::timer::Timer;
use bytes::{Bytes, BytesMut};
use cryptorun_platform::clock::BootTime;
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
const PIECES_MAX: usize = 8_192;
/// The number of bytes to reserve for reading from a socket.
const READ_MAX: usize = 64 * 1024;
/// More space is reserved when the read buffer has less than this left.
const READ_MIN: usize = 4 * 1024;

/// The two directions of a link, from the point of view of one connection.
#[derive(Clone)]
pub struct PathPair {
    /// The path from the client's region to the server's region.
    pub there: Arc<Path>,
    pub back: Arc<Path>,
}

struct Piece {
    due: BootTime,
    what: What,
    _room: Option<OwnedSemaphorePermit>,
}

enum What {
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
    way: PathPair,
    hold_bytes: usize,
    stop: CancellationToken,
) {
    let _counted = Counted::new(way.there.clone());
    let dead = stop.child_token();
    let carried = try_carry(near, target, way, hold_bytes, dead.clone());
    tokio::select! {
        () = stop.cancelled() => {}
        result = carried => if let Err(error) = result {
            tracing::warn!(%target, %error, "connection given up");
        }
    }
    dead.cancel();
}

async fn try_carry(
    near: TcpStream,
    target: SocketAddr,
    way: PathPair,
    hold_bytes: usize,
    dead: CancellationToken,
) -> io::Result<()> {
    near.set_nodelay(true)?;
    let mut timer = Timer::new()?;
    let accepted = way.there.now();
    let (near_read, near_write) = near.into_split();
    // On a real link, the client's first bytes could be sent only after the handshake's round trip.
    let earliest = accepted + way.there.delay() + way.back.delay() + way.there.delay();
    let (to_far, for_far) = mpsc::channel(PIECES_MAX);
    let ended = CancellationToken::new();
    let collecting = tokio::spawn(guarded(
        collect(near_read, to_far, way.there.clone(), earliest, hold_bytes, ended.clone()),
        dead.clone(),
    ));
    tokio::select! {
        arrived = arrive(&way.there, &mut timer, accepted + way.there.delay()) => arrived?,
        // The client gave up during a cut before its SYN arrived, so the target never sees the connection.
        () = given_up(&ended, &way.there) => {
            collecting.abort();
            return Ok(());
        }
    }
    let far = match TcpStream::connect(target).await {
        Ok(far) => Some(far),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Err(error) => return Err(error),
    };
    arrive(&way.back, &mut timer, way.back.now() + way.back.delay()).await?;
    let Some(far) = far else {
        collecting.abort();
        return reset(near_write); // Pass on the target's refusal.
    };
    far.set_nodelay(true)?;
    let (far_read, far_write) = far.into_split();
    let (to_near, for_near) = mpsc::channel(PIECES_MAX);
    let back_timer = Timer::new()?;
    let back = way.back.clone();
    let start = BootTime::default();
    tokio::join!(
        async {
            let _ = collecting.await;
        },
        guarded(
            collect(far_read, to_near, back.clone(), start, hold_bytes, CancellationToken::new()),
            dead.clone()
        ),
        guarded(deliver(for_far, far_write, way.there.clone(), timer, dead.clone()), dead.clone()),
        guarded(deliver(for_near, near_write, back, back_timer, dead.clone()), dead.clone()),
    );
    Ok(())
}

async fn given_up(ended: &CancellationToken, there: &Path) {
    ended.cancelled().await;
    if !there.is_cut() {
        std::future::pending::<()>().await;
    }
}

/// Waits until `due`. If the path is cut by then, waits until one delay after it heals.
async fn arrive(path: &Path, timer: &mut Timer, mut due: BootTime) -> io::Result<()> {
    loop {
        timer.sleep(due - path.now()).await?;
        if !path.is_cut() {
            return Ok(());
        }
        due = path.open().await + path.delay();
    }
}

async fn collect(
    mut from: OwnedReadHalf,
    to: mpsc::Sender<Piece>,
    path: Arc<Path>,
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
        let what = match from.read_buf(&mut buffer).await {
            Ok(0) => What::End,
            Ok(_) => What::Bytes(buffer.split().freeze()),
            Err(_) => What::Reset,
        };
        let (taken, last) = match &what {
            What::Bytes(bytes) => (bytes.len(), false),
            What::End | What::Reset => (0, true),
        };
        let due = path.due(taken).max(earliest);
        path.held.fetch_add(taken as u64, Ordering::Relaxed);
        // A read is at most `READ_MAX` bytes, so it cannot need more permits than the semaphore has.
        let permits = u32::try_from(taken).unwrap_or(u32::MAX);
        let Ok(room) = room.clone().acquire_many_owned(permits).await else { return };
        let held = taken as u64;
        if to.send(Piece { due, what, _room: Some(room) }).await.is_err() {
            path.held.fetch_sub(held, Ordering::Relaxed);
            return;
        }
        if last {
            ended.cancel();
            return;
        }
    }
}

async fn deliver(
    mut pieces: mpsc::Receiver<Piece>,
    mut to: OwnedWriteHalf,
    path: Arc<Path>,
    mut timer: Timer,
    dead: CancellationToken,
) {
    let held = Held { path: path.clone(), rest: &mut pieces };
    while let Some(piece) = held.rest.recv().await {
        if let Err(error) = arrive(&path, &mut timer, piece.due).await {
            tracing::warn!(link = path.id(), %error, "cannot keep time");
            dead.cancel();
            return;
        }
        match piece.what {
            What::Bytes(bytes) => {
                path.held.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
                if to.write_all(&bytes).await.is_err() {
                    return; // The receiver is gone; the opposite direction reports that to the sender.
                }
                path.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            }
            What::End => {
                let _ = to.shutdown().await;
                return;
            }
            What::Reset => {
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

/// A guard that subtracts undelivered bytes from the path's count of held bytes when a connection ends.
struct Held<'a> {
    path: Arc<Path>,
    rest: &'a mut mpsc::Receiver<Piece>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.rest.close();
        while let Ok(piece) = self.rest.try_recv() {
            if let What::Bytes(bytes) = piece.what {
                self.path.held.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
            }
        }
    }
}

async fn guarded(pump: impl Future<Output = ()>, dead: CancellationToken) {
    tokio::select! {
        () = dead.cancelled() => {}
        () = pump => {}
    }
}

/// A guard that counts a connection as open until it is dropped.
struct Counted(Arc<Path>);

impl Counted {
    fn new(path: Arc<Path>) -> Self {
        path.connections.fetch_add(1, Ordering::Relaxed);
        Self(path)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
