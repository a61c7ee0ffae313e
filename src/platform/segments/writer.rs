//! Writes batches to the active segment, and rolls over to a new segment when it is full.

use std::path::PathBuf;
use std::sync::Arc;

use super::error::{FileFailure, IoContext, SYNC_ACTION};
use super::format::{
    BATCH_OVERHEAD, BEGIN, BEGIN_SIZE, BatchBegin, END, FORMAT, HEADER_BYTES, MAX_KIND,
    NONZERO_END_BYTE, RECORD_OVERHEAD, SegmentHeader, declared_size, file_name, push_record,
};
use super::recover::{ActiveSegment, Recovered, Segment};
use super::spare::Spares;
use super::{BatchLayout, LogOffset, MAX_RECORD_BYTES, Settings};
use crate::disk::{BLOCK_BYTES, Disk, DiskLock};

/// Maximum bytes of records per batch, unless a single record is larger. Bounds the latency of the appends queued
/// behind it.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Buffer of encoded records for one batch. At the start of a segment, the `at_segment_start` hook pushes the caller's
/// state into it.
pub struct BatchBuffer {
    bytes: Vec<u8>,
    version: u8,
}

impl BatchBuffer {
    pub fn push(&mut self, kind: u8, body: &[u8]) {
        assert!(kind <= MAX_KIND && body.len() <= MAX_RECORD_BYTES, "an impossible record");
        push_record(&mut self.bytes, kind, self.version, body);
    }
}

pub struct SegmentWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    settings: Settings,
    spares: Spares,
    active: ActiveSegment,
    next_batch: u64,
    /// Records of the batch being built. `record_offsets` holds their offsets in this buffer.
    records: BatchBuffer,
    record_offsets: Vec<usize>,
    buf: Vec<u8>,
    /// Size and record positions of a batch in `buf` that hit a full disk. The retry must write the same bytes at the
    /// same offset, or the partial write could leave stale bytes after a different batch.
    pending_retry: Option<(usize, Vec<LogOffset>)>,
    /// Directory lock, held for as long as the writer may write.
    _lock: Box<dyn DiskLock>,
}

impl ActiveSegment {
    /// Returns whether the `at_segment_start` hook must write the caller's state before any other record. This applies
    /// to every empty segment except the log's first, including one left empty by a crash.
    fn needs_owner_state(&self) -> bool {
        !self.has_records && self.header.segment > 0
    }
}

/// A batch that has been written but not yet synced.
pub struct WrittenBatch {
    pub segment: u64,
    pub segment_metadata: Segment,
    pub number: u64,
    next_offset: u64,
    /// Position of each of the caller's records.
    pub offsets: Vec<LogOffset>,
}

impl SegmentWriter {
    /// Resumes a recovered log or creates a new one. For a new log, also returns the first segment's metadata.
    pub fn new(
        recovered: Recovered,
        settings: Settings,
        mut spares: Spares,
    ) -> Result<(Self, Option<Segment>), FileFailure> {
        let Recovered { disk, dir, lock, last_segment, next_batch, .. } = recovered;
        let is_new = last_segment.is_none();
        let active = match last_segment {
            Some(last_segment) => last_segment,
            None => create_segment(&mut spares, &settings, 0, 0, 0)?,
        };
        let (size, end) = (active.header.size, active.next_offset);
        let first = Segment { size, end, is_verified: true, has_records: false };
        let writer = Self {
            disk,
            dir,
            spares,
            active,
            next_batch,
            records: BatchBuffer { bytes: Vec::new(), version: settings.record_version },
            settings,
            record_offsets: Vec::new(),
            buf: Vec::new(),
            pending_retry: None,
            _lock: lock,
        };
        Ok((writer, is_new.then_some(first)))
    }

    pub fn next_batch(&self) -> u64 {
        self.next_batch
    }

    /// Returns the maximum bytes of records to pass to one `write` call.
    pub fn batch_bytes(&self) -> usize {
        let overhead = first_batch_offset(self.settings.layout) as usize + BATCH_OVERHEAD;
        let segment = usize::try_from(self.settings.segment_bytes).unwrap_or(usize::MAX);
        MAX_BATCH_BYTES.min(segment.saturating_sub(overhead)).max(1)
    }

    /// Preallocates the next segment, unless a background thread does so. Returns `false` if the disk is full.
    pub fn preallocate(&mut self) -> bool {
        self.spares.preallocate()
    }

    /// Writes one batch, rolling over to a new segment if needed. The batch is not durable until
    /// [`SegmentWriter::sync`]. Returns `None` if there are no records. After a retryable error, the next call must
    /// pass the same records.
    pub fn write<'a>(
        &mut self,
        records: impl Iterator<Item = (u8, &'a [u8])>,
    ) -> Result<Option<WrittenBatch>, FileFailure> {
        if let Some((size, offsets)) = self.pending_retry.take() {
            let written = self.write_encoded_batch(size, offsets)?;
            self.spares.space.mark_available();
            return Ok(Some(written));
        }
        self.records.bytes.clear();
        self.record_offsets.clear();
        for (kind, body) in records {
            self.record_offsets.push(self.records.bytes.len());
            self.records.push(kind, body);
        }
        if self.record_offsets.is_empty() {
            return Ok(None);
        }
        let mut owner_state = BatchBuffer { bytes: Vec::new(), version: self.records.version };
        let own = BATCH_OVERHEAD + self.records.bytes.len();
        let full = !self.fits(own);
        if let Some(write_owner_state) = &self.settings.at_segment_start
            && (full || self.active.needs_owner_state())
        {
            write_owner_state(&mut owner_state);
        }
        let size = own + owner_state.bytes.len();
        if full || !self.fits(size) {
            let segment = self.active.header.segment + 1;
            self.active =
                create_segment(&mut self.spares, &self.settings, segment, self.next_batch, size)?;
        }
        self.encode_batch(&owner_state.bytes);
        self.active.sealed = false;
        let first = self.active.next_offset + (BEGIN_SIZE + owner_state.bytes.len()) as u64;
        let segment = self.active.header.segment;
        let place = |start: &usize| LogOffset { segment, offset: first + *start as u64 };
        let offsets = self.record_offsets.iter().map(place).collect();
        self.write_encoded_batch(size, offsets).map(Some)
    }

    fn write_encoded_batch(
        &mut self,
        size: usize,
        offsets: Vec<LogOffset>,
    ) -> Result<WrittenBatch, FileFailure> {
        let written = match self.write_buffer(size, offsets.clone()) {
            Err(failed) if failed.is_retryable() => {
                self.pending_retry = Some((size, offsets));
                return Err(failed);
            }
            other => other?,
        };
        self.active.has_records = true;
        if self.buf.capacity() > 2 * MAX_BATCH_BYTES {
            (self.buf, self.records.bytes) = (Vec::new(), Vec::new());
        }
        Ok(written)
    }

    /// Makes a written batch durable and advances the write position.
    pub fn sync(&mut self, written: &WrittenBatch) -> Result<(), FileFailure> {
        let path = self.path();
        self.active.file.sync_data().file_context(&*self.disk, SYNC_ACTION, &path)?;
        self.active.next_offset = written.next_offset;
        self.next_batch += 1;
        Ok(())
    }

    /// Appends an empty batch if it fits, so that recovery cannot mistake corruption of the last batch for a torn
    /// write.
    pub fn seal(&mut self) -> Result<(), FileFailure> {
        if self.active.sealed || !self.fits(BATCH_OVERHEAD) {
            return Ok(());
        }
        self.records.bytes.clear();
        self.encode_batch(&[]);
        let written = self.write_buffer(BATCH_OVERHEAD, Vec::new())?;
        self.active.sealed = true;
        self.sync(&written)
    }

    fn fits(&self, batch: usize) -> bool {
        self.active.next_offset + batch as u64 <= self.active.header.size
    }

    /// Encodes the next batch into `buf`, with checksums for its offset in the segment.
    fn encode_batch(&mut self, owner_state: &[u8]) {
        let bytes = BATCH_OVERHEAD + owner_state.len() + self.records.bytes.len();
        // The size fits in a `u32`: it is bounded by the largest record plus the state written at the start of a
        // segment.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let padded = self.settings.layout == BatchLayout::Padded;
        let begin = BatchBegin { number: self.next_batch, bytes, padded };
        let buf = &mut self.buf;
        buf.clear();
        push_record(buf, BEGIN, 1, &begin.body());
        buf.extend_from_slice(owner_state);
        buf.extend_from_slice(&self.records.bytes);
        push_record(buf, END, 1, &[NONZERO_END_BYTE]);
        let salt = self.active.header.salt();
        let mut at = 0;
        while let Some(size) = declared_size(&buf[at..]) {
            let end = at + size as usize;
            salt.write_checksum(&mut buf[at..end], self.active.next_offset + at as u64);
            at = end;
        }
        if padded {
            let start = self.active.next_offset;
            let end = (start + buf.len() as u64).next_multiple_of(BLOCK_BYTES);
            buf.resize((end - start) as usize, 0);
        }
    }

    fn write_buffer(
        &mut self,
        size: usize,
        offsets: Vec<LogOffset>,
    ) -> Result<WrittenBatch, FileFailure> {
        let path = self.path();
        let at = self.active.next_offset;
        self.active.file.write_at(&self.buf, at).file_context(&*self.disk, "write", &path)?;
        Ok(WrittenBatch {
            segment: self.active.header.segment,
            segment_metadata: Segment {
                size: self.active.header.size,
                is_verified: true,
                end: at + size as u64,
                has_records: true, // Readers never see the metadata of an empty batch.
            },
            number: self.next_batch,
            next_offset: at + self.buf.len() as u64,
            offsets,
        })
    }

    fn path(&self) -> PathBuf {
        self.dir.join(file_name(self.active.header.segment))
    }
}

/// Turns a spare file into a segment with room for `batch` bytes: writes and syncs its header, then renames it.
fn create_segment(
    spares: &mut Spares,
    settings: &Settings,
    segment: u64,
    first_batch: u64,
    batch: usize,
) -> Result<ActiveSegment, FileFailure> {
    let space = spares.space.clone();
    let (disk, dir) = (&*space.disk, &space.dir);
    let path = dir.join(file_name(segment));
    let start = first_batch_offset(settings.layout);
    let mut spare = spares.take((u64::from(start) + batch as u64).next_multiple_of(BLOCK_BYTES))?;
    let (owner, size) = (settings.owner, spare.size);
    let header = SegmentHeader { format: FORMAT, start, owner, segment, size, first_batch };
    let file = spare.file.as_mut();
    let prepared = file.write_at(&header.encode(), 0).and_then(|()| file.sync_data());
    let prepared = prepared.file_context(disk, "prepare", &spare.path);
    let named =
        prepared.and_then(|()| disk.rename(&spare.path, &path).file_context(disk, "name", &path));
    if let Err(failed) = named {
        let _ = disk.remove(&spare.path); // The preallocated file's state is unknown after the error, so remove it. A retry uses a new file.
        return Err(failed);
    }
    disk.sync_dir(dir).file_context(disk, SYNC_ACTION, dir)?;
    Ok(ActiveSegment {
        header,
        file: spare.file,
        next_offset: u64::from(start),
        has_records: false,
        sealed: true,
    })
}

/// Returns the offset of a segment's first batch.
pub fn first_batch_offset(layout: BatchLayout) -> u32 {
    match layout {
        BatchLayout::Padded => BLOCK_BYTES as u32,
        BatchLayout::Dense => HEADER_BYTES as u32,
    }
}

/// Returns the on-disk size of a record with a body of `body` bytes.
pub fn record_bytes(body: usize) -> usize {
    RECORD_OVERHEAD + body
}
