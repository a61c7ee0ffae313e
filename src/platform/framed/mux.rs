//! Multiplexer for one framed connection, on the client or server side: the read and write tasks and their shared
//! state.

use crate::{boxed, lock};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::net::{CallError, Duplex, Peer, PeerHandler};
use crate::spawn::Spawn;

use super::compression::Compressor;
use super::streams::Streams;
use super::wire::{Frame, FrameReader, FrameType, protocol_error};
use super::{FRAME_BYTES_MAX, FramedTiming};

/// Limits on the frames and bytes queued for writing. New frames wait behind the queue, so the byte limit is small: 2
/// MiB takes 0.2 s at 10 MB/s.
const WRITE_FRAMES_MAX: usize = 1024;
const WRITE_BYTES_MAX: usize = 2 << 20;
/// Write batch size, large enough to fill many TLS records.
const FLUSH_BYTES: usize = 256 << 10;
/// Maximum in-flight calls per connection.
pub const CALLS_MAX: usize = 1024;
/// Consecutive call timeouts after which the connection is closed, if it is also silent.
const CONSECUTIVE_TIMEOUTS_MAX: u32 = 3;

/// Handle to a connection's bounded write queue.
#[derive(Clone)]
pub struct FrameSender {
    queue: mpsc::Sender<Queued>,
    byte_permits: Arc<Semaphore>,
}

enum Queued {
    Frame(Frame, OwnedSemaphorePermit),
    /// Signalled once all earlier frames have been written.
    Flush(oneshot::Sender<()>),
}

#[derive(Debug)]
pub struct ConnectionClosed;

impl FrameSender {
    fn queue_cost(frame: &Frame) -> u32 {
        u32::try_from(frame.body.len().clamp(1, WRITE_BYTES_MAX)).unwrap_or(1)
    }

    pub async fn send(&self, frame: Frame) -> Result<(), ConnectionClosed> {
        let room =
            Arc::clone(&self.byte_permits).acquire_many_owned(Self::queue_cost(&frame)).await;
        let room = room.map_err(|_| ConnectionClosed)?;
        self.queue.send(Queued::Frame(frame, room)).await.map_err(|_| ConnectionClosed)
    }

    /// Waits until all frames queued so far have been written.
    pub async fn flushed(&self) -> Result<(), ConnectionClosed> {
        let (done, written) = oneshot::channel();
        self.queue.send(Queued::Flush(done)).await.map_err(|_| ConnectionClosed)?;
        written.await.map_err(|_| ConnectionClosed)
    }

    /// Queues a frame without blocking, and drops it if the queue is full. Used by the read task, which must never
    /// wait.
    fn try_send(&self, frame: Frame) {
        if let Ok(room) =
            Arc::clone(&self.byte_permits).try_acquire_many_owned(Self::queue_cost(&frame))
        {
            let _ = self.queue.try_send(Queued::Frame(frame, room));
        }
    }
}

pub enum ConnectionRole {
    Client,
    Server { peer: Peer, service: Arc<dyn PeerHandler>, running: TaskTracker },
}

type ResponseSender = oneshot::Sender<Result<Bytes, CallError>>;

pub struct Mux {
    pub writer: FrameSender,
    streams: Arc<Streams>,
    calls: Mutex<BTreeMap<u64, ResponseSender>>,
    call_permits: Arc<Semaphore>,
    next_id: AtomicU64,
    timeouts_in_a_row: AtomicU32,
    spawn: Arc<dyn Spawn>,
    timing: FramedTiming,
    started: Instant,
    /// Arrival time of the last frame, in ms since `started`.
    last_received_ms: AtomicU64,
    /// Id and send time of the outstanding ping.
    outstanding_ping: Mutex<Option<(u64, Instant)>>,
    /// Latest round-trip time in microseconds, or 0 before the first pong.
    rtt_us: AtomicU64,
    pub closed: CancellationToken,
    /// Cancelled when the server asks the client to send no new calls on this connection.
    pub retired: CancellationToken,
    close_reason: Mutex<Option<String>>,
}

impl Mux {
    /// Spawns the tasks that drive a connection until it closes.
    pub fn start(
        reader: FrameReader<impl AsyncRead + Unpin + Send + 'static>,
        write: impl AsyncWrite + Unpin + Send + 'static,
        role: ConnectionRole,
        timing: FramedTiming,
        spawn: &Arc<dyn Spawn>,
    ) -> Arc<Mux> {
        let (queue, queued) = mpsc::channel(WRITE_FRAMES_MAX);
        let writer = FrameSender { queue, byte_permits: Arc::new(Semaphore::new(WRITE_BYTES_MAX)) };
        let mux = Arc::new(Mux {
            writer,
            streams: Arc::default(),
            calls: Mutex::default(),
            call_permits: Arc::new(Semaphore::new(CALLS_MAX)),
            next_id: AtomicU64::new(1),
            timeouts_in_a_row: AtomicU32::new(0),
            spawn: Arc::clone(spawn),
            timing,
            started: Instant::now(),
            last_received_ms: AtomicU64::new(0),
            outstanding_ping: Mutex::default(),
            rtt_us: AtomicU64::new(0),
            closed: CancellationToken::new(),
            retired: CancellationToken::new(),
            close_reason: Mutex::default(),
        });
        let is_client = matches!(role, ConnectionRole::Client);
        let (writing, reading, watching) = (mux.clone(), mux.clone(), mux.clone());
        let write = async move { writing.run_then_close(write_all(write, queued), "closed").await };
        spawn.spawn("framed-write", Box::pin(write));
        let read = async move {
            reading.run_then_close(reading.read_all(reader, role), "closed by peer").await
        };
        spawn.spawn("framed-read", Box::pin(read));
        let watch = async move {
            watching.closed.run_until_cancelled(watching.keep_alive(is_client)).await;
        };
        spawn.spawn("framed-watch", Box::pin(watch));
        mux
    }

    /// Runs `work` until it ends or the connection closes. Then closes the connection, giving the error from `work` as
    /// the cause, or `reason` if there was no error.
    async fn run_then_close(&self, work: impl Future<Output = io::Result<()>>, reason: &str) {
        let error = self.closed.run_until_cancelled(work).await.and_then(Result::err);
        self.close(error.map_or_else(|| reason.to_owned(), |error| error.to_string()));
    }

    /// Compresses all later frames.
    pub fn compress(&self) {
        self.writer.try_send(Frame::without_body(FrameType::Compress, 0));
    }

    pub fn rtt(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.rtt_us.load(Ordering::Relaxed)))
            .filter(|rtt| !rtt.is_zero())
    }

    pub fn close_reason(&self) -> String {
        lock(&self.close_reason).clone().unwrap_or_default()
    }

    /// Closes the connection. Only the first close reason is kept.
    pub fn close(&self, reason: String) {
        lock(&self.close_reason).get_or_insert(reason);
        self.closed.cancel();
        self.writer.byte_permits.close();
        self.call_permits.close();
        self.streams.close();
        // Dropping the senders wakes the waiting callers.
        lock(&self.calls).clear();
    }

    /// Closes the connection once all in-flight calls have finished, or after `within` at the latest.
    pub async fn close_when_idle(&self, within: Duration) {
        let all = u32::try_from(CALLS_MAX).unwrap_or(u32::MAX);
        // Acquiring every permit means that no call is in flight.
        let _ = tokio::time::timeout(within, self.call_permits.acquire_many(all)).await;
        self.close("replaced".to_owned());
    }

    #[boxed]
    pub async fn call(&self, kind: u8, body: Bytes, deadline: Instant) -> Result<Bytes, CallError> {
        if body.len() > FRAME_BYTES_MAX {
            return Err(CallError::Refused(format!("{} bytes are too large", body.len())));
        }
        let free = timeout_at(deadline, Arc::clone(&self.call_permits).acquire_owned()).await;
        // Nothing was sent: no call slot became free in time, or the connection closed.
        let Ok(Ok(_permit)) = free else { return Err(CallError::Unreachable) };

        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (done, answer) = oneshot::channel();
        lock(&self.calls).insert(id, done);
        let _guard = PendingCallGuard { mux: self, id };
        if self.closed.is_cancelled() {
            return Err(CallError::Unreachable);
        }
        let send = self.writer.send(Frame::new(FrameType::Call, kind, id, body));
        let Ok(Ok(())) = timeout_at(deadline, send).await else {
            return Err(CallError::Unreachable);
        };
        match timeout_at(deadline, answer).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(CallError::TimedOut),
            Err(_) => {
                self.record_timeout();
                Err(CallError::TimedOut)
            }
        }
    }

    #[boxed]
    pub async fn open(&self, kind: u8) -> Result<Duplex, CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let duplex = self.streams.start(id, &self.writer, &self.spawn);
        let duplex = duplex.ok_or(CallError::Unreachable)?;
        // Data frames cannot overtake `Open`, because the caller cannot send any until this function returns.
        let open = Frame::new(FrameType::Open, kind, id, Bytes::new());
        self.writer.send(open).await.map_err(|ConnectionClosed| CallError::Unreachable)?;
        Ok(duplex)
    }

    /// Counts a call timeout, and closes the connection after several if pings also go unanswered. A slow service still
    /// responds to pings, but a dead network path does not.
    fn record_timeout(&self) {
        let missed = self.timeouts_in_a_row.fetch_add(1, Ordering::Relaxed) + 1;
        if missed >= CONSECUTIVE_TIMEOUTS_MAX && self.time_since_last_frame() > self.timing.ping * 2
        {
            self.close(format!("{missed} calls in a row went unanswered, and pings too"));
        }
    }

    fn time_since_last_frame(&self) -> Duration {
        let last_received = Duration::from_millis(self.last_received_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(last_received)
    }

    async fn read_all<R: AsyncRead + Unpin>(
        &self,
        mut reader: FrameReader<R>,
        role: ConnectionRole,
    ) -> io::Result<()> {
        while let Some(frame) = reader.next().await? {
            let ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.last_received_ms.store(ms, Ordering::Relaxed);
            self.handle_frame(frame, &role)?;
        }
        Ok(())
    }

    /// Handles one received frame without blocking.
    fn handle_frame(&self, frame: Frame, role: &ConnectionRole) -> io::Result<()> {
        let Frame { typ, kind, id, mut body } = frame;
        match (typ, role) {
            (FrameType::Call, ConnectionRole::Server { peer, service, running }) => {
                self.serve_call(kind, id, body, peer, service, running);
            }
            (FrameType::Open, ConnectionRole::Server { peer, service, running }) => {
                let Some(duplex) = self.streams.start(id, &self.writer, &self.spawn) else {
                    self.writer.try_send(Frame::without_body(FrameType::Reset, id));
                    self.writer.try_send(Frame::without_body(FrameType::End, id));
                    return Ok(());
                };
                let (peer, service) = (peer.clone(), Arc::clone(service));
                let serve = async move { service.stream(&peer, kind, duplex).await };
                self.spawn.spawn("framed-stream", Box::pin(running.track_future(serve)));
            }
            (FrameType::Response | FrameType::Refusal, ConnectionRole::Client) => {
                self.timeouts_in_a_row.store(0, Ordering::Relaxed);
                // Drop a late response whose caller has stopped waiting.
                if let Some(waiting) = lock(&self.calls).remove(&id) {
                    let _ = waiting.send(match typ {
                        FrameType::Response => Ok(body),
                        _ => Err(CallError::Refused(String::from_utf8_lossy(&body).into_owned())),
                    });
                }
            }
            (FrameType::Bye, ConnectionRole::Client) => self.retired.cancel(),
            (FrameType::Compress, ConnectionRole::Server { .. }) => self.compress(),
            (FrameType::Compress, ConnectionRole::Client) => {}
            (FrameType::Data, _) => self.streams.on_data(id, body)?,
            (FrameType::End, _) => self.streams.end(id),
            (FrameType::Reset, _) => self.streams.on_reset(id),
            (FrameType::Credit, _) if body.len() == 4 => {
                self.streams.on_credit(id, body.get_u32_le() as usize)?;
            }
            (FrameType::Ping, _) => self.writer.try_send(Frame::without_body(FrameType::Pong, id)),
            (FrameType::Pong, _) => self.record_pong(id),
            _ => return Err(protocol_error(format!("unexpected {typ:?} frame"))),
        }
        Ok(())
    }

    fn serve_call(
        &self,
        kind: u8,
        id: u64,
        body: Bytes,
        peer: &Peer,
        service: &Arc<dyn PeerHandler>,
        running: &TaskTracker,
    ) {
        let Ok(permit) = Arc::clone(&self.call_permits).try_acquire_owned() else {
            let reason = Bytes::from_static(b"too many calls in flight");
            self.writer.try_send(Frame::new(FrameType::Refusal, kind, id, reason));
            return;
        };
        let (peer, service, writer) = (peer.clone(), Arc::clone(service), self.writer.clone());
        let answer = async move {
            let frame = match service.call(&peer, kind, body).await {
                Ok(body) if body.len() > FRAME_BYTES_MAX => {
                    let reason = format!("the response is too large: {} bytes", body.len());
                    Frame::new(FrameType::Refusal, kind, id, reason.into())
                }
                Ok(body) => Frame::new(FrameType::Response, kind, id, body),
                Err(error) => Frame::new(FrameType::Refusal, kind, id, error.0.into()),
            };
            // A failed send means that the caller's connection has closed.
            let _ = writer.send(frame).await;
            drop(permit);
        };
        self.spawn.spawn("framed-call", Box::pin(running.track_future(answer)));
    }

    fn record_pong(&self, id: u64) {
        let mut ping = lock(&self.outstanding_ping);
        if let Some((_, left)) = ping.take_if(|(out, _)| *out == id) {
            let us = u64::try_from(left.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
            self.rtt_us.store(us, Ordering::Relaxed);
        }
    }

    /// Closes the connection when it has been silent for too long. A client also sends pings.
    async fn keep_alive(&self, is_client: bool) {
        let silent =
            if is_client { self.timing.idle_timeout } else { self.timing.idle_timeout * 3 };
        let mut tick = tokio::time::interval(self.timing.ping);
        for number in 0.. {
            tick.tick().await;
            if self.time_since_last_frame() > silent {
                return self.close(format!("silent for {} ms", silent.as_millis()));
            }
            if is_client {
                // Timestamp the ping when it is queued, so that the round-trip time includes queueing delay.
                *lock(&self.outstanding_ping) = Some((number, Instant::now()));
                self.writer.try_send(Frame::without_body(FrameType::Ping, number));
            }
        }
    }
}

/// Guard that removes a call from the pending map when its caller stops waiting.
struct PendingCallGuard<'a> {
    mux: &'a Mux,
    id: u64,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        lock(&self.mux.calls).remove(&self.id);
    }
}

/// Writes queued frames to the connection in batches.
async fn write_all<W: AsyncWrite + Unpin>(
    mut io: W,
    mut queued: mpsc::Receiver<Queued>,
) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(FLUSH_BYTES);
    let (mut flushed, mut compressor) = (Vec::new(), None);
    while let Some(first) = queued.recv().await {
        let mut next = Some(first);
        while let Some(item) = next {
            match item {
                Queued::Frame(frame, _room) => {
                    frame.encode(&mut buffer);
                    if frame.typ == FrameType::Compress && compressor.is_none() {
                        io.write_all_buf(&mut buffer).await?;
                        compressor = Some(Compressor::new()?);
                    }
                }
                Queued::Flush(done) => flushed.push(done),
            }
            next = if buffer.len() < FLUSH_BYTES { queued.try_recv().ok() } else { None };
        }
        match &mut compressor {
            Some(compressor) => io.write_all(&compressor.compress(&buffer)?).await?,
            None => io.write_all(&buffer).await?,
        }
        io.flush().await?;
        for done in flushed.drain(..) {
            // The task that requested the flush may have stopped waiting.
            let _ = done.send(());
        }
        buffer.clear();
        if buffer.capacity() > 4 * FLUSH_BYTES {
            // Release the memory that a large message added to the buffer.
            buffer = BytesMut::with_capacity(FLUSH_BYTES);
        }
    }
    io.shutdown().await
}
