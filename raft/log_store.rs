//! The on-disk Raft log. Votes, entries, truncations, purges and commit marks form one ordered stream of segment
//! records.
//!
//! Invariants:
//!  1. A vote is durable before `save_vote` returns, and after everything that was queued before it.
//!  2. An entry is readable as soon as `append` returns, and is acknowledged only after it is synced.
//!  3. Each new segment starts with the version, disk id, vote, commit mark, purge mark and the peers' progress. So older
//!     segments are needed only for their entries, and may be removed once those are purged.
//!  4. An entry is purged only if a durable snapshot covers it and its audit entries are durable.
//!  5. A committed entry is never truncated.
//!
//! Entries since the last purge are cached in memory, and read from disk only at startup: there are few between
//! snapshots.

use crate::codec::log::{
    LogRecord, cluster_version, decode_record, last_appended_index, purged_log_id, put_record,
};
use crate::disk_id::DiskId;
use crate::error::RaftStartError;
use crate::types::{EntryPayload, LeaderId, LogEntry, LogId, TypeConfig, Vote};
use crate::write_times::WriteTimes;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::time::{LogTime, Timing};
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::disk::Disk;
use cryptorun_platform::lock;
use cryptorun_platform::segments::{
    BatchBuffer, LogOffset, Owner, RecoveredLog, SegmentRecord, SegmentedLog, Settings, WriterMode,
};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The only segment record kind that this log writes. The frame inside the record identifies its content.
const RAFT_RECORD_KIND: u8 = 1;

/// Maximum number of entries in one append request.
pub const APPEND_ENTRIES_MAX: u64 = 256;

/// Segments are small because startup reads them whole, and the log keeps only about 15 000 entries (typically 6 MB).
const SEGMENT_BYTES: u64 = 4 << 20;

/// A check that must pass before Raft log entries are purged.
pub trait PurgeGate: Send + Sync {
    /// Fails unless all entries up to `id` can be recovered without the log.
    fn check_purge(&self, id: LogId) -> io::Result<()>;
}

/// A [`PurgeGate`] that allows every purge, for testing the log on its own.
#[derive(Debug)]
pub struct AllowAllPurges;

impl PurgeGate for AllowAllPurges {
    fn check_purge(&self, _id: LogId) -> io::Result<()> {
        Ok(())
    }
}

/// A handle to the Raft log. Clones share the same log.
#[derive(Clone)]
pub struct LogStore {
    log: SegmentedLog,
    cache: Arc<Mutex<LogCache>>,
    purge_gate: Arc<dyn PurgeGate>,
    clock: Option<Arc<dyn Clock>>,
    /// Whether a vote is being written, which blocks openraft.
    pub is_saving_vote: watch::Sender<bool>,
}

/// Provides the times at which entries were appended. Unlike a [`LogStore`], it does not keep the log open.
pub(crate) struct AppendTimes(Arc<Mutex<LogCache>>);

impl AppendTimes {
    /// Returns when the entry at `index` was appended, or `None` if this process did not append it or it is purged.
    pub fn of(&self, index: u64) -> Option<BootTime> {
        lock(&self.0).entry(index)?.appended_at
    }
}

struct LogCache {
    disk_id: DiskId,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// For each node id, how many write batches that node's log is known to have synced. See [`LogRecord::Peer`].
    peer_batches: BTreeMap<u64, u64>,
    /// The consecutive entries that follow the last purged entry.
    entries: VecDeque<CachedEntry>,
    /// The segments below this number have only entries whose purge is durable.
    first_needed_segment: u64,
    write_times: WriteTimes,
}

struct CachedEntry {
    entry: LogEntry,
    /// A lower bound on the number of the segment that contains the entry.
    segment: u64,
    appended_at: Option<BootTime>,
}

impl LogStore {
    /// Opens or creates the log in `dir`. A new log gets `new_disk_id` as its disk id.
    ///
    /// # Errors
    /// The log is another node's, damaged, locked or inaccessible, the disk is full, or a record does not decode.
    pub fn open(
        disk_id: Arc<dyn Disk>,
        dir: &Path,
        owner: Owner,
        segment_bytes: Option<u64>,
        writer_mode: WriterMode,
        purge_gate: Arc<dyn PurgeGate>,
        new_disk_id: DiskId,
    ) -> Result<Self, RaftStartError> {
        let cache = Arc::new(Mutex::new(LogCache::new(new_disk_id)));
        let mut settings = Settings::new(owner);
        settings.segment_bytes = segment_bytes.unwrap_or(SEGMENT_BYTES);
        let shared_cache = cache.clone();
        settings.at_segment_start = Some(Arc::new(move |batch: &mut BatchBuffer| {
            for record in lock(&shared_cache).segment_preamble() {
                let mut body = Vec::with_capacity(64);
                encode_record(&mut body, &record);
                batch.push(RAFT_RECORD_KIND, &body);
            }
        }));
        let display_path = disk_id.display_path(dir);
        let recovered = RecoveredLog::read(disk_id, dir, settings)?;
        match recovered.records.iter().find_map(|record| cluster_version(&record.body)) {
            Some(version) if version > CLUSTER_VERSION => {
                return Err(RaftStartError::LaterRelease { path: display_path, version });
            }
            None if !recovered.records.is_empty() => return Err(RaftStartError::EarlierRelease),
            _ => {}
        }
        let (log, records) = recovered.start(writer_mode)?;
        let has_disk_id = lock(&cache).replay(&records, &display_path)?;
        let store =
            Self { log, cache, purge_gate, clock: None, is_saving_vote: watch::Sender::default() };
        if !has_disk_id {
            // These are written before any vote or entry.
            store.append_unsynced(&LogRecord::Version(CLUSTER_VERSION));
            store.append_unsynced(&LogRecord::Disk(new_disk_id));
        }
        Ok(store)
    }

    /// Returns the disk id, which was assigned when the log was created.
    pub fn disk_id(&self) -> DiskId {
        lock(&self.cache).disk_id
    }

    /// Returns the last saved vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        lock(&self.cache).vote
    }

    /// Returns the last entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        lock(&self.cache).committed
    }

    /// Returns the timestamp of the first command after `index`.
    pub(crate) fn first_stamp_after(&self, index: u64) -> Option<LogTime> {
        let cache = lock(&self.cache);
        (index + 1..).map_while(|index| cache.entry(index)).find_map(|it| match &it.entry.payload {
            EntryPayload::Normal(payload) => Some(payload.entry().stamp.log),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    }

    /// Returns whether the disk is slow or hung, and the write time that shows it. A full disk is reported separately.
    pub(crate) fn disk_problem(&self, timing: &Timing) -> Option<(NodeCondition, Duration)> {
        let now = self.clock.as_ref()?.boot();
        let problem = lock(&self.cache).write_times.problem(now, timing);
        problem.filter(|_| self.log.no_space().is_none())
    }

    /// Deletes the segments that have only purged entries. This blocks, and syncs the folder for each one.
    pub(crate) fn remove_purged_segments(&self) -> io::Result<u64> {
        let first_needed = lock(&self.cache).first_needed_segment;
        self.log.remove_segments_below(first_needed)
    }

    /// Returns, for each node id, how many write batches that node's log is known to have synced.
    pub(crate) fn peer_batches(&self) -> BTreeMap<u64, u64> {
        lock(&self.cache).peer_batches.clone()
    }

    /// Records the number of batches that a node's log has synced. The record becomes durable with the next sync.
    pub(crate) fn set_peer_batches(&self, node: u64, batches: u64) {
        let before = lock(&self.cache).peer_batches.insert(node, batches);
        if before.unwrap_or_default() != batches {
            self.append_unsynced(&LogRecord::Peer { node, batches });
        }
    }

    /// Makes this handle and its clones record when they append an entry, and time their writes.
    pub(crate) fn with_clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock: Some(clock), ..self }
    }

    pub(crate) fn append_times(&self) -> AppendTimes {
        AppendTimes(self.cache.clone())
    }

    /// Returns the underlying segment log, for monitoring and closing.
    pub fn segments(&self) -> &SegmentedLog {
        &self.log
    }

    /// Returns the log id at `index`, if that entry is in the log or is the last purged one.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        let cache = lock(&self.cache);
        match &cache.purged {
            Some(purged) if purged.index == index => Some(*purged),
            _ => cache.entry(index).map(|cached| cached.entry.log_id),
        }
    }

    /// Returns the index of the first entry that a later leadership than `leader` has appended.
    pub(crate) fn first_index_after_leader(&self, leader: LeaderId) -> Option<u64> {
        let cache = lock(&self.cache);
        let mut ids = cache.entries.iter().map(|cached| cached.entry.log_id);
        ids.find(|id| id.leader_id > leader).map(|id| id.index)
    }

    /// Returns the ids of the last entry and of the last purged entry.
    pub fn last_and_purged(&self) -> (Option<LogId>, Option<LogId>) {
        let cache = lock(&self.cache);
        (cache.last(), cache.purged)
    }

    async fn append_durable(&self, record: &LogRecord) -> io::Result<()> {
        let mut body = Vec::with_capacity(64);
        encode_record(&mut body, record);
        let (sender, durable) = tokio::sync::oneshot::channel();
        self.append_synced(body, move |result| drop(sender.send(result)));
        durable.await.map_err(io::Error::other)?
    }

    /// Queues a record and a sync, and calls `done` once the record is durable.
    fn append_synced(&self, body: Vec<u8>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let start = |clock: &&Arc<dyn Clock>| lock(&self.cache).write_times.start(clock.boot());
        let timer = self.clock.as_ref().filter(start).map(|it| (it.clone(), self.cache.clone()));
        let done = Box::new(move |result| {
            timer.inspect(|(clock, cache)| lock(cache).write_times.finish(clock.boot()));
            done(result);
        });
        self.log.append(RAFT_RECORD_KIND, |out| *out = body, Some(done));
    }

    fn append_unsynced(&self, record: &LogRecord) {
        self.log.append(RAFT_RECORD_KIND, |out| encode_record(out, record), None);
    }
}

impl LogCache {
    fn new(disk_id: DiskId) -> Self {
        let (vote, committed, purged, peer_batches, entries, write_times) = Default::default();
        let first_needed_segment = 0;
        Self {
            disk_id,
            vote,
            committed,
            purged,
            peer_batches,
            entries,
            first_needed_segment,
            write_times,
        }
    }

    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|cached| cached.entry.log_id).or(self.purged)
    }

    /// Returns the log index of the first cached entry.
    fn first_index(&self) -> u64 {
        let first = self.entries.front().map(|cached| cached.entry.log_id.index);
        first.or(self.purged.map(|id| id.index + 1)).unwrap_or(0)
    }

    fn entry(&self, index: u64) -> Option<&CachedEntry> {
        let at = index.checked_sub(self.first_index())?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Returns the records that are written at the start of each segment: the disk id, vote, purge position, commit
    /// position and peers' batch counts. These may be newer than the entries that follow them, which is harmless.
    fn segment_preamble(&self) -> Vec<LogRecord> {
        let disk = Some(LogRecord::Disk(self.disk_id));
        let vote = self.vote.map(LogRecord::Vote);
        let purged = self.purged.map(LogRecord::Purge);
        let committed = self.committed.map(|id| LogRecord::Committed(Some(id)));
        let peers =
            self.peer_batches.iter().map(|(&node, &batches)| LogRecord::Peer { node, batches });
        [Some(LogRecord::Version(CLUSTER_VERSION)), disk, vote, purged, committed]
            .into_iter()
            .flatten()
            .chain(peers)
            .collect()
    }

    /// Rebuilds the cache from the records on disk. Returns whether they contain a disk id.
    fn replay(&mut self, records: &[SegmentRecord], path: &Path) -> Result<bool, RaftStartError> {
        let mut has_disk_id = false;
        // Find the last purge first: most entries in the segments are purged and need not be decoded.
        if let Some(purged) = records.iter().rev().find_map(|record| purged_log_id(&record.body)) {
            self.purge(purged);
        }
        let up_to = self.purged;
        let is_gone = |last| up_to.is_some_and(|purged| last <= purged.index);
        for record in records {
            if last_appended_index(&record.body).is_some_and(is_gone) {
                continue;
            }
            let LogOffset { segment, offset } = record.at;
            let undecodable =
                |source| RaftStartError::Undecodable { path: path.into(), segment, offset, source };
            match decode_record(&record.body).map_err(undecodable)? {
                LogRecord::Disk(id) => (self.disk_id, has_disk_id) = (id, true),
                LogRecord::Peer { node, batches } => drop(self.peer_batches.insert(node, batches)),
                LogRecord::Version(_) => {}
                LogRecord::Vote(vote) => self.vote = Some(vote),
                LogRecord::Committed(id) => self.committed = id,
                LogRecord::Purge(id) => self.purge(id),
                LogRecord::Truncate(id) => self.truncate_after(id),
                LogRecord::Append(entries) => {
                    entries.into_iter().for_each(|it| self.push(it, segment))
                }
            }
        }
        self.validate_after_replay(path)?;
        Ok(has_disk_id)
    }

    /// Adds an entry that was read from disk, unless it is already purged.
    fn push(&mut self, entry: LogEntry, segment: u64) {
        if self.purged.is_none_or(|purged| entry.log_id.index > purged.index) {
            self.entries.push_back(CachedEntry { entry, segment, appended_at: None });
        }
    }

    fn validate_after_replay(&mut self, path: &Path) -> Result<(), RaftStartError> {
        let start = self.purged.map_or(0, |id| id.index + 1);
        let indices = self.entries.iter().map(|cached| cached.entry.log_id.index);
        if let Some((want, _)) = (start..).zip(indices).find(|(want, got)| want != got) {
            return Err(RaftStartError::MissingEntry { path: PathBuf::from(path), index: want });
        }
        // The stored commit position can be ahead of the last entry: it is written lazily and repeated at the start of
        // each segment, so it may survive a crash that loses the entries.
        let last = self.last();
        if self.committed > last {
            self.committed = last;
        }
        Ok(())
    }

    /// Returns the cached entries in `from..to`.
    fn range(&self, from: u64, to: u64) -> Vec<LogEntry> {
        let first = self.first_index();
        let (from, to) = (from.max(first), to.min(first + self.entries.len() as u64));
        if from >= to {
            return Vec::new();
        }
        let range = (from - first) as usize..(to - first) as usize;
        self.entries.range(range).map(|cached| cached.entry.clone()).collect()
    }

    fn truncate_after(&mut self, id: Option<LogId>) {
        let keep_below = id.map_or(0, |id| id.index + 1);
        let keep = keep_below.saturating_sub(self.first_index());
        self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    fn purge(&mut self, id: LogId) {
        if self.purged.is_some_and(|purged| id.index <= purged.index) {
            return;
        }
        while self.entries.front().is_some_and(|cached| cached.entry.log_id.index <= id.index) {
            self.entries.pop_front();
        }
        self.purged = Some(id);
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        Ok(lock(&self.cache).range(from, to))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(lock(&self.cache).vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (last_log_id, last_purged_log_id) = self.last_and_purged();
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        lock(&self.cache).vote = Some(*vote);
        self.is_saving_vote.send_replace(true);
        let saved = self.append_durable(&LogRecord::Vote(*vote)).await;
        self.is_saving_vote.send_replace(false);
        saved
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        lock(&self.cache).committed = committed;
        self.append_unsynced(&LogRecord::Committed(committed));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(lock(&self.cache).committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let record = LogRecord::Append(entries.into_iter().collect());
        let mut body = Vec::new();
        put_record(&mut body, &record)
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        if let LogRecord::Append(entries) = record {
            let segment = self.log.current_segment();
            let appended_at = self.clock.as_ref().map(|it| it.boot());
            let cached =
                entries.into_iter().map(|entry| CachedEntry { entry, segment, appended_at });
            lock(&self.cache).entries.extend(cached);
        }
        self.append_synced(body, move |result| done.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, id: Option<LogId>) -> Result<(), io::Error> {
        let kept = id.map(|id| id.index);
        if let Some(committed) = self.committed().filter(|it| Some(it.index) > kept) {
            return Err(io::Error::other(format!("entry {committed} is committed and must stay")));
        }
        lock(&self.cache).truncate_after(id);
        self.append_durable(&LogRecord::Truncate(id)).await
    }

    /// Does not wait for the disk: openraft handles no heartbeat during this call, and all nodes purge at the same time.
    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        self.purge_gate.check_purge(id)?;
        lock(&self.cache).purge(id);
        let oldest = lock(&self.cache).entries.front().map(|cached| cached.segment);
        // The current segment stays, because it or a later one will store the purge position.
        let keep = oldest.unwrap_or(u64::MAX).min(self.log.current_segment());
        let (mut body, cache) = (Vec::new(), self.cache.clone());
        encode_record(&mut body, &LogRecord::Purge(id));
        // A failed write stops the log, and with it the node.
        self.append_synced(body, move |result| {
            if result.is_ok() {
                lock(&cache).first_needed_segment = keep;
            }
        });
        Ok(())
    }
}

/// Encodes a log record. This cannot fail: entries were size-checked when proposed, and the rest has a fixed size.
fn encode_record(out: &mut Vec<u8>, record: &LogRecord) {
    if let Err(error) = put_record(out, record) {
        unreachable!("cannot encode a log record: {error}");
    }
}

#[cfg(test)]
#[path = "tests/log_store.rs"]
pub(crate) mod tests;
