//! One scope's log: a hash chain of records, each synced before it becomes visible.
//!
//! Four kinds of entry share one segmented log, and so one order: a record, a cut (truncates the chain; the removed
//! records are a fork), a fence (the highest token seen), and a journal entry. Opening the log replays them.
//!
//! Invariants:
//! 1. [`RecordLog::append`] returns after the sync, and only [`RecordLog::publish`] makes a record visible.
//! 2. Sequence numbers are consecutive, each record names its predecessor, and tokens never decrease.
//! 3. A token's first record is an `EpochStart`. Only a `Reopen` of the same token, or a higher token, may follow its
//!    barrier.
//!
//! The log's folder holds as much of the chain's end as a cut may need, and memory the bytes of its newest part; older
//! records exist only in the store.
//! `start.rs` records where the log begins once its oldest segments are deleted.
//!
//! Lease checks, token checks and concurrent writers are handled in `fence.rs`.

mod recovery;

pub use recovery::StoredRecords;

use crate::storage::fenced_log::journal::{JournalEntry, SinkJournal, Timestamp};
use crate::storage::fenced_log::record::{self, BatchHeader, BatchKind, FieldReader, RecordError};
use crate::storage::fenced_log::start::LogStart;
use bytes::Bytes;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::Fate;
use cryptorun_platform::lock;
use cryptorun_platform::segments::{
    self, LogOffset, SegmentOpenError, SegmentRecord, SegmentedLog,
};
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::oneshot;

const RECORD: u8 = 1;
const CUT: u8 = 2;
const FENCE: u8 = 3;
const JOURNAL_ENTRY: u8 = 4;
/// The entry kind that is written as padding over entries lost to damage.
pub(super) const FILLER: u8 = 5;

/// The minimum number of records that a cut can remove, regardless of their size.
const CUT_RECORDS_MIN: usize = 512;
/// Chunk size for reading the log from disk.
const READ_CHUNK_BYTES: usize = 4 << 20;

/// How a record reached this sink. The discriminants are stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Written by this worker as the holder.
    Local = 1,
    /// Replicated from another sink.
    Replicated = 2,
    /// Fetched from another region's sealed sink during a promotion, under the token reserved for the new holder.
    Adopted = 3,
}

impl Origin {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Local, Self::Replicated, Self::Adopted].into_iter().find(|it| *it as u8 == code)
    }

    pub fn fate(self) -> Fate {
        match self {
            Self::Local => Fate::Visible,
            Self::Replicated | Self::Adopted => Fate::Replicated,
        }
    }
}

/// A record of the chain, with its local metadata.
#[derive(Clone, Debug)]
pub struct ChainEntry {
    pub position: Position,
    pub header: BatchHeader,
    /// The encoded record, exactly as it is hashed.
    pub bytes: Bytes,
    pub origin: Origin,
    /// The fencing token under which the record was written to this sink. For a record fetched during a promotion, this
    /// is the token reserved for the new holder, while the header has the original writer's token.
    pub presented_token: Token,
    /// The time just before the record was written to this sink.
    pub at: Timestamp,
    /// The total number of rows in the chain up to and including this record.
    pub total_rows: u64,
    /// A log offset at or shortly before the record.
    pub log_offset: LogOffset,
}

/// Why a record cannot follow another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("a record is unreadable: {0}")]
    Unreadable(#[from] RecordError),
    #[error("record {offered} does not follow record {end}")]
    Gap { end: u64, offered: u64 },
    #[error("record {seq} names another predecessor: histories differ")]
    Diverged { seq: u64 },
    #[error("record {seq} has token {token}, below its predecessor's {last}")]
    TokenDecreased { seq: u64, token: Token, last: Token },
    #[error("token {token} does not begin with an epoch start at record {seq}")]
    MissingEpochStart { seq: u64, token: Token },
    #[error("token {token} ended with the barrier before record {seq}")]
    AfterBarrier { seq: u64, token: Token },
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error(transparent)]
    Open(#[from] SegmentOpenError),
    #[error("log entry {number} is damaged: {source}")]
    Damaged { number: u64, source: RecordError },
    #[error("log: {0}")]
    Chain(#[from] ChainError),
    #[error("the log cannot be written: {0}")]
    Io(#[from] io::Error),
    #[error("the log has no readable start: {0}")]
    Start(io::Error),
    #[error("the log cannot be read: {0}")]
    Read(#[from] segments::SegmentReadError),
    #[error("the log was cut at record {to}, and its oldest is {oldest}")]
    CutTooDeep { to: u64, oldest: u64 },
}

pub struct RecordLog {
    log: SegmentedLog,
    memory: Mutex<MemoryState>,
}

#[derive(Debug, Default)]
struct MemoryState {
    entries: VecDeque<ChainEntry>,
    /// The number of the oldest entries whose bytes are only on the disk.
    unloaded: usize,
    bytes: usize,
    /// The size limit of `entries`, from which replicas that lag only a little are served. Older records are read from
    /// the store.
    bytes_max: usize,
    /// When the log is replayed, records and truncations before this offset are ignored, as are journal entries before
    /// `journal_from`.
    replay_from: LogOffset,
    journal_from: LogOffset,
    /// The position of the record before the first one in `entries`.
    base: Position,
    base_rows: u64,
    base_header: Option<BatchHeader>,
    highest_token: Token,
    journal: SinkJournal,
    /// Set if entries after `replay_from` were lost, so that the records may not be consecutive.
    is_incomplete: bool,
    /// Whether the last change replayed from the disk truncated the chain. The store may not have applied that
    /// truncation.
    ends_with_cut: bool,
}

/// A change to the chain, replayed from the disk in its original order.
pub enum ReplayedRecord {
    Record(Bytes, Hash, BatchHeader),
    /// The chain was truncated after this sequence number.
    Cut(u64),
}

/// A record about to be appended.
pub struct NewRecord {
    pub bytes: Bytes,
    pub origin: Origin,
    pub presented_token: Token,
    pub at: Timestamp,
}

impl ChainEntry {
    /// Creates the chain entry for a record that follows `header.prev`. `rows` is the total number of rows in the
    /// chain, including this record's.
    fn new(draft: NewRecord, header: BatchHeader, total_rows: u64, log_offset: LogOffset) -> Self {
        let NewRecord { bytes, origin, presented_token, at } = draft;
        let position = record::position_after(header.prev, &bytes);
        Self { position, header, bytes, origin, presented_token, at, total_rows, log_offset }
    }

    fn journal_entry(&self, at: Timestamp) -> JournalEntry {
        let (token, fate, seq) = (self.header.token, self.origin.fate(), self.position.seq);
        JournalEntry { token, fate, from_seq: seq, to_seq: seq, rows: self.header.rows.into(), at }
    }
}

impl RecordLog {
    /// Opens and replays the log. The `open` callback opens the segment files and passes each stored entry to the
    /// visitor that it is given. The last `bytes_max` bytes of records are kept in memory. `start` is `None` if the
    /// file that records where the log starts is unreadable.
    pub fn open(
        start: Option<LogStart>,
        bytes_max: usize,
        stored: StoredRecords<'_>,
        open: impl FnOnce(&mut dyn FnMut(SegmentRecord)) -> Result<SegmentedLog, SegmentOpenError>,
    ) -> Result<Self, LogError> {
        let (is_incomplete, start) = (start.is_none(), start.unwrap_or_default());
        let new =
            |bytes_max| MemoryState { is_incomplete, ..MemoryState::new(start.clone(), bytes_max) };
        let (mut memory, mut number, mut replay_error) = (new(bytes_max), 0, None);
        let log = open(&mut |record| {
            number += 1;
            if replay_error.is_none() {
                replay_error = memory.replay(number, &record, stored).err();
            }
        })?;
        match replay_error {
            None => {}
            // Older releases kept the whole log in memory, so they could truncate the chain further back than
            // `bytes_max` reaches. Replay again without the limit.
            Some(LogError::CutTooDeep { .. }) => {
                memory = new(usize::MAX);
                read_all(&log, |number, record| memory.replay(number, &record, stored))?;
                memory.bytes_max = bytes_max;
                memory.trim();
            }
            Some(error) => return Err(error),
        }
        // Detect a log that has lost its end: its last segment is before its recorded start, or the store has newer
        // records, although the log is always synced first.
        memory.is_incomplete |= log.current_segment() < start.from.segment;
        if memory.is_incomplete || !memory.ends_with_cut {
            memory.is_incomplete |= memory.fill_from_store(stored, u64::MAX, log.end());
        }
        if memory.is_incomplete {
            log.append(FILLER, |_| {}, None);
        }
        memory.restore_journal_entries();
        Ok(Self { log, memory: Mutex::new(memory) })
    }

    /// Returns the position before the oldest record in memory.
    pub fn base(&self) -> Position {
        self.memory().base
    }

    /// Returns whether segments have been deleted.
    pub fn is_shortened(&self) -> bool {
        self.log.first_segment() > 0
    }

    /// Returns whether the disk has whole segments that precede the oldest record in memory.
    pub fn has_obsolete_segments(&self) -> bool {
        let needed = self.memory().entries.front().map(|first| first.log_offset.segment);
        needed.is_some_and(|needed| needed > self.log.first_segment())
    }

    /// Returns a [`LogStart`] that would make the log begin at the oldest record in memory, so that earlier segments
    /// can be deleted.
    pub async fn next_start(&self) -> Result<LogStart, LogError> {
        let (replay, receiver) = oneshot::channel();
        let start = {
            let memory = self.memory();
            let placed: segments::OnDurableAt = Box::new(move |placed| drop(replay.send(placed)));
            // Append an entry that repeats the highest token, only to learn its offset. That offset separates the
            // journal entries included in `start` from later ones.
            self.log.append_with_offset(
                FENCE,
                |out| record::put_token(out, memory.highest_token),
                placed,
            );
            memory.start()
        };
        let journal_from =
            receiver.await.unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()))?;
        Ok(LogStart { journal_from, ..start })
    }

    /// Returns a [`LogStart`] for a log that continues after position `base` and has none of the earlier records.
    pub async fn start_after(
        &self,
        base: Position,
        last: BatchHeader,
        rows: u64,
    ) -> Result<LogStart, LogError> {
        let start = self.next_start().await?;
        Ok(LogStart { from: start.journal_from, base, last: Some(last), rows, ..start })
    }

    /// Resets the chain in memory to `start`, which must already be durable.
    pub fn resume_from(&self, start: LogStart) {
        let mut memory = self.memory();
        let journal = std::mem::take(&mut memory.journal);
        *memory = MemoryState { journal, ..MemoryState::new(start, memory.bytes_max) };
    }

    /// Deletes the segments that end before `start`, which must already be durable.
    pub fn delete_segments_before(&self, start: &LogStart) -> io::Result<u64> {
        self.log.remove_segments_below(start.from.segment)
    }

    /// Replays every record and truncation on the disk, for a store that lacks records which are no longer in memory.
    /// Blocks.
    pub fn replay<E: From<LogError>>(
        &self,
        mut replay: impl FnMut(ReplayedRecord) -> Result<(), E>,
    ) -> Result<(), E> {
        let from = self.memory().replay_from;
        read_all(&self.log, |number, record| {
            let damaged = |source| LogError::Damaged { number, source };
            match record.kind {
                _ if record.at < from => Ok(()),
                RECORD => {
                    let bytes = decode_entry(&record.body).map_err(damaged)?.bytes;
                    let header = record::decode_header(&bytes).map_err(damaged)?;
                    let hash = record::position_after(header.prev, &bytes).hash;
                    replay(ReplayedRecord::Record(bytes, hash, header))
                }
                CUT => replay(ReplayedRecord::Cut(
                    FieldReader { bytes: &record.body, at: 0 }.u64("cut").map_err(damaged)?,
                )),
                _ => Ok(()),
            }
        })
    }

    /// Appends and syncs consecutive records that follow the chain's end. They are not part of the chain until
    /// [`RecordLog::publish`] is called.
    pub async fn append(&self, drafts: Vec<NewRecord>) -> Result<Vec<ChainEntry>, LogError> {
        let (mut end, mut last, mut rows) = {
            let memory = self.memory();
            (memory.end(), memory.last(), memory.rows())
        };
        let log_offset = self.log.end();
        let mut entries = Vec::with_capacity(drafts.len());
        for draft in drafts {
            let header = check_successor(end, last.as_ref(), &draft.bytes)?;
            rows += u64::from(header.rows);
            let entry = ChainEntry::new(draft, header, rows, log_offset);
            (end, last) = (entry.position, Some(header));
            entries.push(entry);
        }
        let Some((last_entry, before)) = entries.split_last() else { return Ok(entries) };
        for entry in before {
            self.log.append(RECORD, |out| encode_entry(out, entry), None);
        }
        let mut body = Vec::new();
        encode_entry(&mut body, last_entry);
        self.log.append_durable(RECORD, &body).await?;
        Ok(entries)
    }

    /// Adds appended records to the chain, which makes them visible, and journals them.
    pub fn publish(&self, entries: &[ChainEntry], at: Timestamp) {
        let mut memory = self.memory();
        for entry in entries {
            let journal_entry = entry.journal_entry(at);
            self.log.append(JOURNAL_ENTRY, |out| out.extend(journal_entry.encode()), None);
            memory.journal.add_entry(journal_entry);
            memory.push(entry.clone());
        }
        memory.trim();
    }

    /// Durably truncates the chain after record `to`. The removed records must already be saved as a fork.
    pub async fn cut(&self, to: u64) -> Result<(), LogError> {
        self.log.append_durable(CUT, &to.to_le_bytes()).await?;
        self.memory().cut(to);
        Ok(())
    }

    /// Durably stores `token` as the highest token seen. Does nothing unless it is higher than the current one.
    pub async fn raise_fence(&self, token: Token) -> Result<(), LogError> {
        if token <= self.highest_token() {
            return Ok(());
        }
        let mut body = Vec::new();
        record::put_token(&mut body, token);
        self.log.append_durable(FENCE, &body).await?;
        let mut memory = self.memory();
        memory.highest_token = memory.highest_token.max(token);
        Ok(())
    }

    /// Journals an event that is not a record of the chain: a rejected write or a fork.
    pub fn add_journal_entry(&self, journal_entry: JournalEntry) {
        let mut memory = self.memory();
        self.log.append(JOURNAL_ENTRY, |out| out.extend(journal_entry.encode()), None);
        memory.journal.add_entry(journal_entry);
    }

    pub fn highest_token(&self) -> Token {
        self.memory().highest_token
    }

    pub fn end(&self) -> Position {
        self.memory().end()
    }

    pub fn last(&self) -> Option<BatchHeader> {
        self.memory().last()
    }

    /// Returns the total number of rows in the chain.
    pub fn rows(&self) -> u64 {
        self.memory().rows()
    }

    pub fn with_journal<T>(&self, read: impl FnOnce(&SinkJournal) -> T) -> T {
        read(&self.memory().journal)
    }

    /// Returns the entries that follow record `after`, or `None` if some of them are no longer in memory.
    pub fn entries_after(&self, after: u64) -> Option<Vec<ChainEntry>> {
        let memory = self.memory();
        let is_loaded = after >= memory.base.seq + memory.unloaded as u64;
        is_loaded.then(|| memory.entries_after(after).cloned().collect())
    }

    /// Returns the entries that follow record `after`, as far back as a cut can reach and the disk has them intact. Blocks
    /// if some are not in memory.
    pub fn load_entries_after(&self, after: u64) -> Vec<ChainEntry> {
        let mut entries: Vec<ChainEntry> = self.memory().entries_after(after).cloned().collect();
        let Some(first) = entries.first().filter(|it| it.bytes.is_empty()) else {
            return entries;
        };
        let first_seq = first.position.seq;
        // The scrub reports an unreadable log. Here it only shortens the result.
        let _ = self.replay(|past| {
            if let ReplayedRecord::Record(bytes, hash, header) = past
                && let Some(at) = header.seq().checked_sub(first_seq)
                && let Some(entry) =
                    entries.get_mut(at as usize).filter(|it| it.position.hash == hash)
            {
                entry.bytes = bytes;
            }
            Ok::<_, LogError>(())
        });
        let intact = entries.iter().rposition(|it| it.bytes.is_empty()).map_or(0, |at| at + 1);
        entries.split_off(intact)
    }

    /// Returns the sequence number and token of each record in memory.
    pub fn tokens(&self) -> Vec<(u64, Token)> {
        self.memory().entries.iter().map(|e| (e.position.seq, e.header.token)).collect()
    }

    /// Returns the position of record `seq`, if it is in memory or directly precedes the oldest one there.
    pub fn position_at(&self, seq: u64) -> Option<Position> {
        self.memory().position_at(seq)
    }

    /// Returns an error if the disk currently has no space for the log's next segment.
    pub fn no_space(&self) -> Option<segments::NoSpace> {
        self.log.no_space()
    }

    /// Waits until a disk error stops the log.
    pub async fn wait_for_failure(&self) -> segments::SegmentLogFailure {
        self.log.failed().await
    }

    pub async fn close(&self) -> io::Result<()> {
        self.log.close().await
    }

    fn memory(&self) -> MutexGuard<'_, MemoryState> {
        lock(&self.memory)
    }
}

impl MemoryState {
    fn new(start: LogStart, bytes_max: usize) -> Self {
        let LogStart {
            from: replay_from,
            journal_from,
            base,
            rows: base_rows,
            last: base_header,
            highest_token,
            journal,
        } = start;
        let empty = Self::default();
        Self {
            bytes_max,
            replay_from,
            journal_from,
            base,
            base_rows,
            base_header,
            highest_token,
            journal,
            ..empty
        }
    }

    fn position_at(&self, seq: u64) -> Option<Position> {
        match seq.checked_sub(self.base.seq)? {
            0 => Some(self.base),
            count => self.entries.get(usize::try_from(count - 1).ok()?).map(|entry| entry.position),
        }
    }

    /// Returns a [`LogStart`] with the state before the oldest record in memory. The caller must update its
    /// `journal_from`.
    fn start(&self) -> LogStart {
        LogStart {
            from: self.entries.front().map_or(self.replay_from, |first| first.log_offset),
            journal_from: self.journal_from,
            base: self.base,
            rows: self.base_rows,
            last: self.base_header,
            highest_token: self.highest_token,
            journal: self.journal.clone(),
        }
    }

    fn end(&self) -> Position {
        self.entries.back().map_or(self.base, |entry| entry.position)
    }

    fn last(&self) -> Option<BatchHeader> {
        self.entries.back().map(|entry| entry.header).or(self.base_header)
    }

    fn rows(&self) -> u64 {
        self.entries.back().map_or(self.base_rows, |entry| entry.total_rows)
    }

    fn entries_after(&self, after: u64) -> impl Iterator<Item = &ChainEntry> {
        self.entries.iter().filter(move |entry| entry.position.seq > after)
    }

    fn push(&mut self, entry: ChainEntry) {
        self.bytes += entry.bytes.len();
        self.entries.push_back(entry);
    }

    fn trim(&mut self) {
        while self.bytes > self.bytes_max && self.unloaded + 1 < self.entries.len() {
            self.bytes -= std::mem::take(&mut self.entries[self.unloaded].bytes).len();
            self.unloaded += 1;
        }
        self.forget_oldest(self.unloaded.min(self.entries.len().saturating_sub(CUT_RECORDS_MIN)));
    }

    /// Moves the base past this many unloaded entries.
    fn forget_oldest(&mut self, count: usize) {
        if let Some(last) = self.entries.drain(..count).next_back() {
            (self.base, self.base_rows) = (last.position, last.total_rows);
            self.base_header = Some(last.header);
        }
        self.unloaded -= count;
    }

    fn cut(&mut self, to: u64) {
        while self.entries.back().is_some_and(|entry| entry.position.seq > to) {
            let gone = self.entries.pop_back();
            self.bytes -= gone.map_or(0, |entry| entry.bytes.len());
        }
        self.unloaded = self.unloaded.min(self.entries.len());
    }

    fn replay(
        &mut self,
        number: u64,
        record: &SegmentRecord,
        stored: StoredRecords<'_>,
    ) -> Result<(), LogError> {
        let damaged = |source| LogError::Damaged { number, source };
        let body = &record.body;
        let mut reader = FieldReader { bytes: body, at: 0 };
        self.is_incomplete |= number == 1 && record.at.segment > self.replay_from.segment;
        if matches!(record.kind, RECORD | CUT) && record.at >= self.replay_from {
            self.ends_with_cut = record.kind == CUT;
        }
        match record.kind {
            RECORD | CUT | FILLER if record.at < self.replay_from => {}
            JOURNAL_ENTRY if record.at < self.journal_from => {}
            FILLER => self.is_incomplete = true,
            RECORD if self.is_incomplete => {
                let draft = decode_entry(body).map_err(damaged)?;
                let header = record::decode_header(&draft.bytes).map_err(damaged)?;
                self.fill_from_store(stored, header.prev.seq, record.at);
                self.push_recovered(ChainEntry::new(draft, header, 0, record.at));
            }
            RECORD => {
                let draft = decode_entry(body).map_err(damaged)?;
                // A record that was appended but never made visible is normally followed by a truncation that removes
                // it. If the process ended before that truncation, the record is kept, because it is synced and extends
                // the chain.
                let header = check_successor(self.end(), self.last().as_ref(), &draft.bytes)?;
                let rows = self.rows() + u64::from(header.rows);
                self.push(ChainEntry::new(draft, header, rows, record.at));
                self.trim();
            }
            CUT => match reader.u64("cut").map_err(damaged)? {
                to if to < self.base.seq && self.is_incomplete => {
                    self.cut(0);
                    (self.base, self.base_rows, self.base_header) = (Position::START, 0, None);
                    self.fill_from_store(stored, to, record.at);
                }
                to if to < self.base.seq => {
                    return Err(LogError::CutTooDeep { to, oldest: self.base.seq });
                }
                to => self.cut(to),
            },
            FENCE => self.highest_token = self.highest_token.max(reader.token().map_err(damaged)?),
            JOURNAL_ENTRY => self.journal.add_entry(JournalEntry::decode(body).map_err(damaged)?),
            value => return Err(damaged(RecordError::Unknown { field: "entry kind", value })),
        }
        Ok(())
    }

    /// Restores the journal entries that a crash lost although their records survived.
    fn restore_journal_entries(&mut self) {
        for entry in &self.entries {
            if !self.journal.has_accepted(entry.header.token, entry.position.seq) {
                self.journal.add_entry(entry.journal_entry(entry.at));
            }
        }
    }
}

/// Fuzz target: replays arbitrary entries. See [`crate::app::decoders`].
pub(crate) fn replay_any(entries: &[(u8, Bytes)]) {
    let mut memory = MemoryState::default();
    for (number, (kind, body)) in (1..).zip(entries) {
        let (at, body) = (LogOffset { segment: 0, offset: number }, body.clone());
        let record = SegmentRecord { at, next: at, kind: *kind, version: 1, body };
        let _ = memory.replay(number, &record, &|_| Vec::new());
    }
    memory.restore_journal_entries();
}

/// Visits every entry of a log in order, reading it in chunks. Blocks.
fn read_all<E: From<LogError>>(
    log: &SegmentedLog,
    mut visit: impl FnMut(u64, SegmentRecord) -> Result<(), E>,
) -> Result<(), E> {
    let (mut at, mut number) = (LogOffset::default(), 0);
    loop {
        let records = log.read(at, READ_CHUNK_BYTES).map_err(LogError::from)?;
        let Some(last) = records.last() else { return Ok(()) };
        at = last.next;
        for record in records {
            number += 1;
            visit(number, record)?;
        }
    }
}

/// Checks that the record `bytes` may follow the chain's last record, which has the header `last` and the position
/// `end`. Returns the new record's header.
fn check_successor(
    end: Position,
    last: Option<&BatchHeader>,
    bytes: &Bytes,
) -> Result<BatchHeader, ChainError> {
    let header = record::decode_header(bytes)?;
    let (seq, token) = (header.seq(), header.token);
    if header.prev.seq != end.seq {
        return Err(ChainError::Gap { end: end.seq, offered: seq });
    }
    if header.prev.hash != end.hash {
        return Err(ChainError::Diverged { seq });
    }
    let last_token = last.map_or(Token::NONE, |last| last.token);
    if token < last_token {
        return Err(ChainError::TokenDecreased { seq, token, last: last_token });
    }
    if (token > last_token) != (header.kind == BatchKind::EpochStart) {
        return Err(ChainError::MissingEpochStart { seq, token });
    }
    let is_after_barrier =
        last.is_some_and(|last| last.kind == BatchKind::Barrier && last.token == token);
    if is_after_barrier != (header.kind == BatchKind::Reopen) {
        return Err(ChainError::AfterBarrier { seq, token });
    }
    Ok(header)
}

fn encode_entry(out: &mut Vec<u8>, entry: &ChainEntry) {
    out.push(entry.origin as u8);
    record::put_token(out, entry.presented_token);
    out.extend(entry.at.wall.0.to_le_bytes());
    out.extend(entry.at.boot_ns.to_le_bytes());
    out.extend_from_slice(&entry.bytes);
}

fn decode_entry(body: &Bytes) -> Result<NewRecord, RecordError> {
    let mut reader = FieldReader { bytes: body, at: 0 };
    let code = reader.u8("origin")?;
    let origin =
        Origin::from_code(code).ok_or(RecordError::Unknown { field: "origin", value: code })?;
    let presented_token = reader.token()?;
    let at = Timestamp { wall: WallTime(reader.u64("stamp")?), boot_ns: reader.u64("stamp")? };
    Ok(NewRecord { bytes: body.slice(reader.at..), origin, presented_token, at })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::instant_writer;
    use crate::tiers::warm::batch::tests::batch;
    use cryptorun_platform::disk::SimDisk;
    use cryptorun_platform::segments::{Owner, Settings};
    use std::sync::Arc;

    fn open(disk: &SimDisk, bytes_max: usize) -> RecordLog {
        let (disk, settings) = (Arc::new(disk.clone()), Settings::new(Owner([7; 16])));
        let open = |visit: &mut dyn FnMut(_)| {
            SegmentedLog::open_with(disk, "log", settings, instant_writer(), visit)
        };
        RecordLog::open(Some(LogStart::default()), bytes_max, &|_| Vec::new(), open).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn cut_beyond_the_memory_limit_is_replayed() {
        let (disk, at) = (SimDisk::new(), Timestamp::default());
        let log = open(&disk, usize::MAX);
        for seq in 1..=600 {
            let kind = if seq == 1 { BatchKind::EpochStart } else { BatchKind::Heartbeat };
            let token = Token { incarnation: 0, epoch: 1 };
            let bytes = Bytes::from(batch(token, log.end(), kind, vec![]).encode());
            let draft = NewRecord { bytes, origin: Origin::Local, presented_token: token, at };
            let entries = log.append(vec![draft]).await.unwrap();
            log.publish(&entries, at);
        }
        log.cut(10).await.unwrap();
        let end = log.end();
        log.close().await.unwrap();
        let again = open(&disk, 0);
        assert_eq!((again.end(), end.seq), (end, 10));
    }
}
