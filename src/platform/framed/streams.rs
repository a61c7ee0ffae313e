//! Flow control and lifecycle of the streams on one connection.
//!
//! A sender starts with a window of credit, and the receiver returns credit as its reader consumes messages. The task
//! that reads the connection can therefore always queue data without waiting, and each stream buffers at most one
//! window.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::lock;
use crate::net::Duplex;
use crate::spawn::Spawn;

use super::mux::FrameSender;
use super::wire::{Frame, FrameType, protocol_error};

/// Flow-control window in bytes. Sustains 57 MB/s at a round-trip time of 140 ms.
const WINDOW: usize = 8 << 20;
/// Extra bytes charged per message, so that the window also bounds the number of empty messages.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
/// A receiver returns flow-control credit in steps of this many bytes. A quarter of the window keeps the sender from
/// stalling.
const CREDIT_STEP: usize = WINDOW / 4;
/// Capacity, in messages, of the channel in each direction between a service and its stream.
const CHANNEL_CAPACITY: usize = 64;
/// Maximum streams per connection. A node needs only a few per peer, so reaching this limit indicates a leak.
const STREAMS_MAX: usize = 256;

/// Returns the flow-control credit that a message consumes. The cost is capped at half the window, so that a sender can
/// always send a message even while the receiver has not yet returned one [`CREDIT_STEP`].
fn credit_cost(body: &Bytes) -> usize {
    (body.len() + MESSAGE_OVERHEAD_BYTES).min(WINDOW / 2)
}

#[derive(Default)]
pub struct Streams {
    entries: Mutex<BTreeMap<u64, Entry>>,
}

struct Entry {
    /// Queue for received data, bounded by the window. `None` once the peer has ended its direction.
    inbound: Option<mpsc::UnboundedSender<Bytes>>,
    /// Bytes received for which credit has not yet been returned.
    uncredited_bytes: usize,
    /// Remaining send credit, in bytes.
    credit: Arc<Semaphore>,
    /// Cancelled when the peer stops reading the stream.
    reset: CancellationToken,
    outbound_ended: bool,
}

impl Streams {
    /// Registers a stream and spawns its inbound and outbound tasks. Returns `None` if the id is in use or there are
    /// too many streams.
    pub fn start(
        self: &Arc<Self>,
        id: u64,
        writer: &FrameSender,
        spawn: &Arc<dyn Spawn>,
    ) -> Option<Duplex> {
        let (arrived_tx, arrived_rx) = mpsc::unbounded_channel();
        let (credit, reset) = (Arc::new(Semaphore::new(WINDOW)), CancellationToken::new());
        {
            let mut entries = lock(&self.entries);
            if entries.len() >= STREAMS_MAX || entries.contains_key(&id) {
                return None;
            }
            let entry = Entry {
                inbound: Some(arrived_tx),
                uncredited_bytes: 0,
                credit: Arc::clone(&credit),
                reset: reset.clone(),
                outbound_ended: false,
            };
            entries.insert(id, entry);
        }
        let (to_reader, rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (tx, from_writer) = mpsc::channel(CHANNEL_CAPACITY);
        let forwarder = StreamForwarder { streams: Arc::clone(self), id, writer: writer.clone() };
        spawn.spawn("framed-in", Box::pin(forwarder.clone().inbound(arrived_rx, to_reader)));
        spawn.spawn("framed-out", Box::pin(forwarder.outbound(from_writer, credit, reset)));
        Some(Duplex { tx, rx })
    }

    pub fn on_data(&self, id: u64, body: Bytes) -> io::Result<()> {
        let mut entries = lock(&self.entries);
        // Data may still be in flight for a stream that has already ended locally.
        let Some(entry) = entries.get_mut(&id) else { return Ok(()) };
        entry.uncredited_bytes += credit_cost(&body);
        if entry.uncredited_bytes > WINDOW {
            return Err(protocol_error(format!("stream {id} was sent more than its window")));
        }
        if let Some(inbound) = &entry.inbound {
            // A send error can be ignored: it means that the reader was dropped, and a `Reset` frame tells the peer to
            // stop.
            let _ = inbound.send(body);
        }
        Ok(())
    }

    /// Records that the peer has finished sending on a stream.
    pub fn end(&self, id: u64) {
        let mut entries = lock(&self.entries);
        if let Some(entry) = entries.get_mut(&id) {
            entry.inbound = None;
            if entry.outbound_ended {
                entries.remove(&id);
            }
        }
    }

    pub fn on_reset(&self, id: u64) {
        if let Some(entry) = lock(&self.entries).get(&id) {
            entry.reset.cancel();
        }
    }

    pub fn on_credit(&self, id: u64, bytes: usize) -> io::Result<()> {
        if let Some(entry) = lock(&self.entries).get(&id) {
            if entry.credit.available_permits() + bytes > WINDOW {
                return Err(protocol_error(format!("stream {id} was given more than its window")));
            }
            entry.credit.add_permits(bytes);
        }
        Ok(())
    }

    /// Ends all streams after the connection has closed. Readers see the end of the stream, and sends fail.
    pub fn close(&self) {
        for entry in std::mem::take(&mut *lock(&self.entries)).into_values() {
            entry.reset.cancel();
        }
    }

    fn end_outbound(&self, id: u64) {
        let mut entries = lock(&self.entries);
        if let Some(entry) = entries.get_mut(&id) {
            entry.outbound_ended = true;
            if entry.inbound.is_none() {
                entries.remove(&id);
            }
        }
    }

    fn record_credit_returned(&self, id: u64, bytes: usize) {
        if let Some(entry) = lock(&self.entries).get_mut(&id) {
            entry.uncredited_bytes = entry.uncredited_bytes.saturating_sub(bytes);
        }
    }
}

#[derive(Clone)]
struct StreamForwarder {
    streams: Arc<Streams>,
    id: u64,
    writer: FrameSender,
}

impl StreamForwarder {
    /// Forwards messages from the connection to the service, and returns credit to the peer.
    async fn inbound(
        self,
        mut arrived: mpsc::UnboundedReceiver<Bytes>,
        reader: mpsc::Sender<Bytes>,
    ) {
        let mut taken = 0;
        loop {
            let body = tokio::select! {
                body = arrived.recv() => body,
                // Detect a dropped reader even while no data arrives.
                () = reader.closed() => break,
            };
            let Some(body) = body else { return };
            let size = credit_cost(&body);
            if reader.send(body).await.is_err() {
                break;
            }
            taken += size;
            if taken >= CREDIT_STEP {
                self.streams.record_credit_returned(self.id, taken);
                let bytes = u32::try_from(taken).unwrap_or(u32::MAX).to_le_bytes();
                let body = Bytes::copy_from_slice(&bytes);
                let credit = Frame::new(FrameType::Credit, 0, self.id, body);
                if self.writer.send(credit).await.is_err() {
                    return;
                }
                taken = 0;
            }
        }
        // Further data is dropped, and `Reset` stops the peer's sender at its next message.
        let _ = self.writer.send(Frame::without_body(FrameType::Reset, self.id)).await;
    }

    /// Forwards messages from the service to the connection as credit allows.
    async fn outbound(
        self,
        mut queue: mpsc::Receiver<Bytes>,
        credit: Arc<Semaphore>,
        reset: CancellationToken,
    ) {
        let send_all = async {
            while let Some(body) = queue.recv().await {
                let Ok(size) = u32::try_from(credit_cost(&body)) else { return };
                match credit.acquire_many(size).await {
                    Ok(spent) => spent.forget(),
                    Err(_) => return,
                }
                let data = Frame::new(FrameType::Data, 0, self.id, body);
                if self.writer.send(data).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = send_all => {}
            () = reset.cancelled() => {}
        }
        // Make the service's next send fail.
        drop(queue);
        let _ = self.writer.send(Frame::without_body(FrameType::End, self.id)).await;
        self.streams.end_outbound(self.id);
    }
}
