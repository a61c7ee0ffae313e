//! The on-disk log of this node's audit entries, in order. The state machine keeps only the newest ones.
//!
//! Invariants: sequence numbers are contiguous, and a Raft log entry may be purged only once the audit entries that it
//! produced are durable ([`AuditLog::sync`]). Installing a snapshot leaves a gap: [`AuditLog::missing_range`] reports
//! the gap, and the node fetches the missing entries from its peers. Entries after a gap wait in memory until the gap
//! is filled.
//!
//! The cluster agrees on where the audit log starts ([`cryptorun_core::model::audit::marks`]). Earlier entries count as
//! pruned: they are not waited for, and are removed one segment at a time.

use crate::codec::frame::{self, FieldReader, FrameKind};
use crate::codec::{self, RaftCodecError};
use crate::error::RaftStartError;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::lock;
use cryptorun_platform::segments::{
    LogOffset, Owner, Replay, SegmentRecord, SegmentedLog, Settings, WriterMode,
};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

const AUDIT_RECORD_KIND: u8 = 1;
const VERSION: u16 = 1;
/// The in-memory index stores the file offset of one entry in this many. A read starts at an indexed entry and skips
/// forward.
const INDEX_STRIDE: u64 = 64;
/// Size of one segment file. Audit entries are rare and about 200 bytes each, so a segment holds about 20 000 entries.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Approximate size of an audit entry on disk.
const ENTRY_BYTES: usize = 256;
/// Maximum size of one disk read.
const READ_BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries held in memory while earlier entries are missing. Further entries are dropped and fetched
/// again later.
const BUFFERED_ENTRIES_MAX: usize = 20_000;

/// A handle to the audit log. Clones share the same log.
#[derive(Clone)]
pub struct AuditLog {
    log: SegmentedLog,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Sequence number of the last entry that was appended or pruned.
    last_seq: u64,
    /// Sequence number of the first entry on this disk.
    first_seq: u64,
    /// The log offset of every [`INDEX_STRIDE`]th durable entry, by sequence number. If a segment was not fully read at
    /// startup, only its start is indexed until a later read covers the segment.
    offsets: BTreeMap<u64, LogOffset>,
    /// Entries that arrived after a gap and wait for it to be filled.
    buffered: BTreeMap<u64, AuditEntry>,
    /// Sequence number of the last entry that the cluster has pruned.
    pruned_through: u64,
}

impl AuditLog {
    /// # Errors
    /// The log is another node's, damaged, locked or inaccessible, the disk is full, or a record does not decode.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        owner: Owner,
        segment_bytes: Option<u64>,
        writer_mode: WriterMode,
    ) -> Result<Self, RaftStartError> {
        let mut settings = Settings::new(owner);
        settings.segment_bytes = segment_bytes.unwrap_or(SEGMENT_BYTES);
        settings.replay = Replay::Newest;
        let path = disk.display_path(dir);
        let mut state = State::default();
        let mut bad = None;
        let replay = |record: SegmentRecord| match decode_seq(&record.body) {
            Ok(seq) => state.record_replayed(seq, record.at),
            Err(source) => bad = bad.take().or(Some((record.at, source))),
        };
        let log = SegmentedLog::open_with(disk, dir, settings, writer_mode, replay)?;
        if let Some((LogOffset { segment, offset }, source)) = bad {
            return Err(RaftStartError::Undecodable { path, segment, offset, source });
        }
        Ok(Self { log, state: Arc::new(Mutex::new(state)) })
    }

    /// Returns the underlying segment log, for monitoring and closing.
    pub fn segments(&self) -> &SegmentedLog {
        &self.log
    }

    /// Returns the sequence number of the last entry that has no gap before it.
    pub fn last_contiguous_seq(&self) -> u64 {
        lock(&self.state).last_seq
    }

    /// Adds entries in any order, skipping those that the log already has.
    pub fn put(&self, entries: impl IntoIterator<Item = AuditEntry>) {
        let mut state = lock(&self.state);
        for entry in entries {
            if entry.seq > state.last_seq
                && (state.buffered.len() < BUFFERED_ENTRIES_MAX || entry.seq == state.last_seq + 1)
            {
                state.buffered.insert(entry.seq, entry);
            }
        }
        while let Some(entry) = state.take_next() {
            self.append(&mut state, &entry);
        }
    }

    /// Records that the cluster has pruned all entries up to and including this sequence number.
    pub fn mark_pruned_through(&self, pruned_through: u64) {
        let mut state = lock(&self.state);
        state.pruned_through = state.pruned_through.max(pruned_through);
        state.last_seq = state.last_seq.max(pruned_through);
    }

    /// Removes the segments that contain only pruned entries, and returns their number. Blocks on disk I/O.
    ///
    /// # Errors
    /// The disk failed. The next call removes the remaining segments.
    pub fn remove_pruned_segments(&self) -> io::Result<u64> {
        let kept_from = {
            let state = lock(&self.state);
            let place = state.offsets.range(..=state.pruned_through + 1).next_back();
            place.map_or(0, |(_, at)| at.segment)
        };
        if kept_from <= self.log.first_segment() {
            return Ok(0);
        }
        let removed = self.log.remove_segments_below(kept_from);
        let first = self.log.first_segment();
        lock(&self.state).offsets.retain(|_, at| at.segment >= first);
        removed
    }

    /// Returns the range of sequence numbers that this log must fetch next, if any. The range ends before the first
    /// entry that waits in memory. If no entry waits, the range includes `head`, the state machine's last audit entry.
    pub fn missing_range(&self, head: u64) -> Option<Range<u64>> {
        let state = lock(&self.state);
        let next = state.buffered.keys().next().copied().unwrap_or(head + 1);
        (state.last_seq + 1 < next).then(|| state.last_seq + 1..next)
    }

    /// Waits until all appended entries are durable. Entries buffered after a gap are not covered: they came with a
    /// snapshot or are known to every peer that applied them, so they can be fetched again.
    pub async fn sync(&self) -> io::Result<()> {
        self.log.flush().await
    }

    /// Reads up to `max` entries, starting at sequence number `from`. Blocks on disk I/O.
    pub fn read(&self, from: u64, max: usize) -> io::Result<Vec<AuditEntry>> {
        let (mut at, last) = {
            let state = lock(&self.state);
            let from = from.max(state.first_seq);
            let place = state.offsets.range(..=from).next_back();
            (place.map_or(LogOffset::default(), |(_, at)| *at), state.last_seq)
        };
        let mut entries = Vec::new();
        while entries.len() < max {
            let wanted = (max - entries.len()).saturating_add(INDEX_STRIDE as usize);
            let bytes = wanted.saturating_mul(ENTRY_BYTES).min(READ_BYTES_MAX);
            let records = self.log.read(at, bytes).map_err(io::Error::other)?;
            let Some(end) = records.last().map(|record| record.next) else { break };
            for SegmentRecord { at, body, .. } in records {
                let entry = decode(&body).map_err(io::Error::other)?;
                if entry.seq.is_multiple_of(INDEX_STRIDE) {
                    lock(&self.state).offsets.insert(entry.seq, at);
                }
                if entry.seq >= from && entry.seq <= last {
                    entries.push(entry);
                }
                if entries.len() == max {
                    break;
                }
            }
            at = end;
        }
        Ok(entries)
    }

    fn append(&self, state: &mut State, entry: &AuditEntry) {
        let seq = entry.seq;
        let Ok(body) = frame::frame(FrameKind::Audit, VERSION, |out| codec::put(out, entry)) else {
            unreachable!("cannot encode an audit entry");
        };
        let fill = |out: &mut Vec<u8>| out.extend_from_slice(&body);
        if seq.is_multiple_of(INDEX_STRIDE) {
            let shared = self.state.clone();
            let placed = Box::new(move |place: io::Result<LogOffset>| {
                if let Ok(at) = place {
                    lock(&shared).offsets.insert(seq, at);
                }
            });
            self.log.append_with_offset(AUDIT_RECORD_KIND, fill, placed);
        } else {
            self.log.append(AUDIT_RECORD_KIND, fill, None);
        }
        if state.first_seq == 0 {
            state.first_seq = seq;
        }
        state.last_seq = seq;
    }
}

impl State {
    fn record_replayed(&mut self, seq: u64, at: LogOffset) {
        if self.first_seq == 0 {
            self.first_seq = seq;
        }
        let newest = self.offsets.last_key_value();
        let is_first = newest.is_none_or(|(_, newest)| newest.segment < at.segment);
        if is_first || seq.is_multiple_of(INDEX_STRIDE) {
            self.offsets.insert(seq, at);
        }
        self.last_seq = seq;
    }

    fn take_next(&mut self) -> Option<AuditEntry> {
        let next = self.last_seq + 1;
        self.buffered.retain(|seq, _| *seq >= next);
        self.buffered.remove(&next)
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<AuditEntry, RaftCodecError> {
    codec::get(frame::open(bytes, FrameKind::Audit, VERSION)?)
}

/// Decodes only the sequence number, which is the first field of an encoded entry.
fn decode_seq(bytes: &[u8]) -> Result<u64, RaftCodecError> {
    FieldReader(frame::open(bytes, FrameKind::Audit, VERSION)?).u64()
}

#[cfg(test)]
#[path = "tests/audit_log.rs"]
mod tests;
