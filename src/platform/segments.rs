//! Segmented, checksummed, append-only log with group commit. It backs the Raft WAL, the worker's event, origin and
//! batch logs, and the audit bodies.
//!
//! Appends are queued. A single writer writes the queued records as one *batch*, syncs once, and then runs the
//! callbacks in order. Batches are numbered consecutively, and each is written only after the previous one is synced,
//! which lets recovery distinguish a torn tail from corruption.
//!
//! ```text
//! segment = header (64 bytes) | zeros up to `start` | batch* | zeros      zeroed on creation
//! batch   = BEGIN{number, bytes, padded} | record* | END | zeros up to 4 KiB if padded
//! record  = len u32 | crc32c u32 | kind u8 | version u8 | body            len counts kind..body
//! ```
//!
//! The checksum also covers the owner tag, the segment number and the record's offset, so bytes from another log,
//! segment or offset never pass as a record.
//!
//! Invariants:
//! 1. A record whose callback received `Ok` survives any crash. Records are recovered in order without gaps, and
//!    batches are atomic.
//! 2. Recovered records are durable. Recovery rewrites and syncs the last batch, which may exist only in the page cache
//!    if the process died before or during its sync.
//! 3. After an I/O error nothing more is written: that batch and all later appends fail. A full disk is the exception:
//!    the batch waits until there is space or the log is closed.
//! 4. A segment gets its final name only after it is zeroed, has its header and is synced. Incomplete segments are
//!    named `*.new`, and recovery removes them.
//! 5. Segments are deleted oldest first, with a directory sync after each, so a crash cannot leave a gap.
//!
//! # Torn writes and corruption
//!
//! Let *n* be the first unreadable batch. If it is not in the last segment, or a valid BEGIN with a higher number
//! follows it, then *n* had been synced: the log is corrupt and does not open. Otherwise *n* is torn only if it shows
//! traces of an unfinished write, which leaves the original zeros in place. BEGIN starts and END ends with a nonzero
//! byte, so a partial write leaves a zero there, and a device that reorders sectors leaves a whole sector zero. Without
//! such a trace, the batch is corrupt.
//!
//! Recovery zeroes a torn batch to the end of the file and syncs, so that its number and offset can be reused. One case
//! is ambiguous: the last batch was synced and later overwritten with zeros. `close` appends an empty batch, so this
//! can only happen after a crash.
//!
//! The log never drops a record on its own. An owner that can restore records from elsewhere may replace corrupt
//! batches with filler ([`SegmentedLog::repair`]); Raft and the audit log never do. Truncation (Raft records it as an
//! entry), deletion within a segment and file reuse are deliberately unsupported.

pub(crate) mod decoders;
mod driver;
mod error;
mod format;
mod read;
mod recover;
mod repair;
mod space;
mod spare;
mod writer;

use crate::boxed;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::disk::Disk;
use crate::spawn::Spawn;
use driver::SharedLogState;
pub use error::{NoSpace, SegmentLogFailure, SegmentOpenError, SegmentReadError};
pub use format::{MAX_KIND, Owner};
pub use repair::{RepairedSegment, repair_closed_log};
pub use writer::BatchBuffer;

/// A position in the log, in append order. The default precedes every record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogOffset {
    pub segment: u64,
    pub offset: u64,
}

/// A record read from the log, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRecord {
    pub at: LogOffset,
    /// The position from which to read the following records.
    pub next: LogOffset,
    pub kind: u8,
    pub version: u8,
    pub body: Bytes,
}

/// Callback that runs once the record is durable, or with an error if the append failed.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Like [`OnDurable`], but also receives the record's position.
pub type OnDurableAt = Box<dyn FnOnce(io::Result<LogOffset>) + Send>;
/// Hook through which the component that uses the log writes its current state at the start of each segment. See
/// [`Settings::at_segment_start`].
pub type SegmentStartHook = Arc<dyn Fn(&mut BatchBuffer) + Send + Sync>;

/// How much of the log is read when it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// Replays every record, which detects corruption anywhere in the log.
    All,
    /// Replays the two newest segments and only the first batch of each older one, so that a long log opens quickly.
    /// Other corruption is detected when that part is read.
    Newest,
}

/// Where the writer places batches. Readers accept both layouts, also within one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchLayout {
    Dense,
    /// Each batch fills whole blocks, as in the Raft logs of releases up to 0.4. Tests write such logs.
    Padded,
}

/// Returns the duration of each simulated sync.
pub type SyncDelay = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Maximum size of a record body in bytes. It exceeds the maximum size of a peer frame.
pub const MAX_RECORD_BYTES: usize = 64 << 20;
/// Limit on queued bytes. Exceeding it means that the disk has stalled, so the log fails rather than exhaust memory.
/// Callers avoid this with [`SegmentedLog::wait_for_capacity`].
pub const MAX_QUEUED_BYTES: usize = 256 << 20;

#[derive(Clone)]
pub struct Settings {
    pub owner: Owner,
    /// Size of a segment file, rounded up to 4 KiB. An oversized batch gets a larger file.
    pub segment_bytes: u64,
    pub layout: BatchLayout,
    /// Version of the caller's record encoding, stored with each record.
    pub record_version: u8,
    /// Called by the writer at the start of every segment except the log's first, so that the caller can write its
    /// current state there. Once [`SegmentedLog::current_segment`] returns the new segment, the caller may delete older
    /// segments. The hook runs at write time, so the state may be newer than the records after it, but is never older
    /// than the records before it.
    pub at_segment_start: Option<SegmentStartHook>,
    pub replay: Replay,
}

impl Settings {
    pub fn new(owner: Owner) -> Self {
        Self {
            owner,
            // A segment of this size holds half a day of control-plane decisions, or minutes at full load, and takes
            // 0.1 s to fill with zeros.
            segment_bytes: 64 << 20,
            layout: BatchLayout::Dense,
            record_version: 1,
            at_segment_start: None,
            replay: Replay::All,
        }
    }
}

/// Selects whether the log's writer runs on threads or as a task.
#[derive(Clone)]
pub enum WriterMode {
    /// One thread writes, and another preallocates the next segment.
    Thread,
    /// For the simulator: a single task that blocks on each write, waits `sync_delay` before each sync, and
    /// preallocates the next segment when idle.
    Task { spawn: Arc<dyn Spawn>, sync_delay: SyncDelay },
}

/// Handle to an open log, shared by clones. When the last clone is dropped, the writer flushes the queue and exits.
#[derive(Clone)]
pub struct SegmentedLog {
    handle: Arc<Handle>,
}

/// Closes the log when the last clone of [`SegmentedLog`] is dropped.
struct Handle(Arc<SharedLogState>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.start_closing();
    }
}

/// A log that has been read and locked, and has no writer yet. Dropping it releases the lock at once.
pub struct RecoveredLog {
    recovered: recover::Recovered,
    settings: Settings,
    /// The records selected by [`Settings::replay`].
    pub records: Vec<SegmentRecord>,
}

impl RecoveredLog {
    pub fn read(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        settings: Settings,
    ) -> Result<Self, SegmentOpenError> {
        let mut records = Vec::new();
        let recovered =
            recover::recover(disk, dir.into(), &settings, |record| records.push(record))?;
        Ok(Self { recovered, settings, records })
    }

    /// See [`SegmentedLog::synced_batches`].
    pub fn synced_batches(&self) -> u64 {
        self.recovered.next_batch
    }

    /// Starts the writer.
    pub fn start(
        self,
        mode: WriterMode,
    ) -> Result<(SegmentedLog, Vec<SegmentRecord>), SegmentOpenError> {
        let shared = driver::start(self.recovered, self.settings, mode)?;
        Ok((SegmentedLog { handle: Arc::new(Handle(shared)) }, self.records))
    }
}

impl SegmentedLog {
    /// Opens or creates the log in `dir`, and returns the records selected by [`Settings::replay`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        settings: Settings,
        mode: WriterMode,
    ) -> Result<(Self, Vec<SegmentRecord>), SegmentOpenError> {
        RecoveredLog::read(disk, dir, settings)?.start(mode)
    }

    /// Like [`SegmentedLog::open`], but passes records to `visit` one at a time, for logs larger than memory. Records
    /// already visited remain valid if opening then fails.
    pub fn open_with(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        settings: Settings,
        mode: WriterMode,
        visit: impl FnMut(SegmentRecord),
    ) -> Result<Self, SegmentOpenError> {
        let recovered = recover::recover(disk, dir.into(), &settings, visit)?;
        let shared = driver::start(recovered, settings, mode)?;
        Ok(Self { handle: Arc::new(Handle(shared)) })
    }

    /// Queues a record whose body `fill` writes. Without `done`, the record is lazy: it does not trigger a sync and is
    /// written with the next batch. `kind` must not exceed [`MAX_KIND`].
    pub fn append(&self, kind: u8, fill: impl FnOnce(&mut Vec<u8>), done: Option<OnDurable>) {
        let done = done.map(|done| -> OnDurableAt { Box::new(|result| done(result.map(drop))) });
        self.shared().append(kind, fill, done);
    }

    /// Like [`SegmentedLog::append`], but the callback receives the record's position.
    pub fn append_with_offset(
        &self,
        kind: u8,
        fill: impl FnOnce(&mut Vec<u8>),
        on_durable: OnDurableAt,
    ) {
        self.shared().append(kind, fill, Some(on_durable));
    }

    /// Appends a record and waits until it is durable. Cancelling the wait does not cancel the append.
    #[boxed]
    pub async fn append_durable(&self, kind: u8, body: &[u8]) -> io::Result<LogOffset> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let on_durable: OnDurableAt = Box::new(move |result| drop(sender.send(result)));
        self.append_with_offset(kind, |buf| buf.extend_from_slice(body), on_durable);
        receiver.await.unwrap_or_else(|_| Err(self.shared().stopped_error()))
    }

    /// Waits until all records appended so far, including lazy ones, are durable.
    #[boxed]
    pub async fn flush(&self) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.shared().flush(Box::new(move |result| drop(sender.send(result.map(drop)))));
        receiver.await.unwrap_or_else(|_| Err(self.shared().stopped_error()))
    }

    /// Waits until the write queue is below its backpressure threshold.
    #[boxed]
    pub async fn wait_for_capacity(&self) {
        self.shared().wait_for_capacity().await;
    }

    /// Writes the queued records and a final empty batch, then releases the directory lock. Later appends fail on every
    /// clone of the handle.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        self.shared().start_closing();
        self.shared().closed().await
    }

    /// Resolves only if an I/O error stops the log.
    #[boxed]
    pub async fn failed(&self) -> SegmentLogFailure {
        self.shared().failed().await
    }

    /// Returns the details if the disk has no room for the next segment. The rest of the current segment is still
    /// writable, so callers should reserve it for urgent records.
    pub fn no_space(&self) -> Option<NoSpace> {
        self.watch_no_space().borrow().clone()
    }

    /// Returns a receiver that tracks [`SegmentedLog::no_space`].
    pub fn watch_no_space(&self) -> watch::Receiver<Option<NoSpace>> {
        self.shared().space.watch()
    }

    /// Reads durable records starting at `from`, up to about `max_bytes` of bodies but at least one if available.
    /// `from` must be [`LogOffset::default`], or a record's `at` or `next`. Blocks.
    pub fn read(
        &self,
        from: LogOffset,
        max_bytes: usize,
    ) -> Result<Vec<SegmentRecord>, SegmentReadError> {
        read::read(self.shared(), from, max_bytes)
    }

    /// Reads one segment from the disk and verifies its checksums. Blocks.
    pub fn verify(&self, segment: u64) -> Result<(), SegmentReadError> {
        read::verify(self.shared(), segment)
    }

    /// Replaces a segment's corrupt batches with a record of kind `filler`; other records keep their offsets. Returns
    /// `None` if nothing changed. Stops the log if the active segment's file was deleted or replaced. Blocks.
    pub fn repair(&self, segment: u64, filler: u8) -> io::Result<Option<RepairedSegment>> {
        self.shared().repair(segment, filler)
    }

    /// Deletes the segments numbered below `segment`, except the current one, and returns how many were deleted.
    /// Blocks.
    pub fn remove_segments_below(&self, segment: u64) -> io::Result<u64> {
        self.shared().remove_segments_below(segment)
    }

    /// Returns the number of the segment that contains the last durable record.
    pub fn current_segment(&self) -> u64 {
        self.shared().view().end.segment
    }

    pub fn first_segment(&self) -> u64 {
        self.shared().view().first_segment()
    }

    /// Returns the end of the durable records. Reading from this position yields only later records.
    pub fn end(&self) -> LogOffset {
        self.shared().view().end
    }

    /// Returns the number of write batches that this log has ever synced. The count never decreases, even after a
    /// crash.
    pub fn synced_batches(&self) -> u64 {
        self.shared().view().next_batch
    }

    /// Returns the total size of the segment files, excluding the preallocated one.
    pub fn disk_bytes(&self) -> u64 {
        self.shared().view().segments.values().map(|segment| segment.size).sum()
    }

    fn shared(&self) -> &Arc<SharedLogState> {
        &self.handle.0
    }
}

#[cfg(test)]
mod tests;
