//! The Raft state machine: applies entries, and produces results, stored records, audit entries and snapshots.
//!
//! Invariants:
//!  1. Exactly the records that the core reports as changed are stored. Each batch ends at an entry boundary, and
//!     includes the last applied log id and the membership.
//!  2. The state hash covers the index, keys and bytes of every change since the beginning, so two nodes that diverge
//!     at any index have different hashes at that index.
//!  3. A snapshot is durable before openraft is told about it. On a full disk, the write waits for space.
//!
//! Reads are served from memory. The state store lags by up to 30 s ([`SAVE_INTERVAL`]): the log provides
//! durability, and a record that changes many times in that interval is written once. If the store fails, a warning is
//! logged, it is no longer updated, and it is rebuilt at the next start.

pub mod changes;

use crate::audit_log::AuditLog;
use crate::codec::snapshot::{AppliedState, decode, decode_snapshot_header, encode};
use crate::codec::{RaftCodecError, record};
use crate::disk_id::MemberDisks;
use crate::error::RaftStartError;
use crate::leadership::{LogTimeAnchor, counted_election_time};
use crate::log_store::{AppendTimes, LogStore, PurgeGate};
use crate::probe::{AppliedEntry, RaftProbe};
use crate::snapshot::{LoadedSnapshot, Snapshots};
use crate::state_store::{self, StateStore, StateStoreError};
use crate::types::{
    ApplyResponse, EntryPayload, LogEntry, LogId, SnapshotData, SnapshotMeta, SnapshotOf,
    StoredMembership, TypeConfig,
};
use bytes::Bytes;
use changes::Subscribers;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::CommandResult;
use cryptorun_core::model::record::{RecordKey, RecordRef};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk::is_full;
use cryptorun_platform::lock;
use cryptorun_platform::segments::NoSpace;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How far the state store may lag. Changes that it loses in a crash are applied again from the log. Each save
/// writes about 40 kB, however little has changed.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Delay between attempts to write a snapshot on a full disk.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Number of recent state hashes cached: more than half a minute's worth at 100 entries per second.
const HASHES_KEPT: usize = 4096;

/// A handle to the state machine. Clones share the same state.
#[derive(Clone)]
pub struct StateMachine(Arc<Inner>);

pub(crate) struct Inner {
    id: u64,
    /// The clock on which `LogTime` is counted.
    pub clock: Arc<dyn Clock>,
    commit_allowance: Millis,
    state: RwLock<MachineState>,
    /// The lock serializes writers, so that the last write to the store is the newest.
    store: Mutex<Arc<dyn StateStore>>,
    store_failed: AtomicBool,
    snapshots: Snapshots,
    pub audit: AuditLog,
    /// Index of the newest durable snapshot plus one, or zero if there is no snapshot.
    durable_snapshot_end: AtomicU64,
    current_snapshot: Mutex<Option<(SnapshotMeta, Bytes)>>,
    pub blocking: Blocking,
    disk_space_wait: watch::Sender<DiskSpaceWait>,
    /// Index of the last applied entry.
    pub applied: watch::Sender<u64>,
    /// Index of the last entry that changed any state besides the clock ([`Machine::last_change`]).
    pub last_change: watch::Sender<u64>,
    pub subscribers: Subscribers,
    /// Recent state hashes with their indexes, oldest first.
    hashes: Mutex<VecDeque<(u64, Hash)>>,
    pub log_time_anchor: watch::Sender<Option<LogTimeAnchor>>,
    append_times: AppendTimes,
    /// Wakes the task that fetches audit entries when some may be missing.
    pub(crate) audit_gap_detected: Notify,
    disks: Arc<MemberDisks>,
    probe: Option<Arc<dyn RaftProbe>>,
}

/// The state of a snapshot write that waits for disk space.
#[derive(Default)]
struct DiskSpaceWait {
    shortage: Option<NoSpace>,
    /// The node is stopping, so writes no longer wait for space.
    is_stopping: bool,
}

#[derive(Default)]
struct MachineState {
    machine: Machine,
    applied_state: AppliedState,
    /// Keys of the records that changed since the last write to the state store.
    unsaved_keys: BTreeSet<RecordKey>,
    /// The input of the last entry's hash, kept to reuse the allocation.
    hash_buffer: Vec<u8>,
}

/// Selects where blocking file I/O runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocking {
    /// On tokio's blocking threads.
    Threads,
    /// On the calling task, because simulated disks do not block.
    Inline,
}

impl Blocking {
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::Inline => work(),
            Self::Threads => tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?,
        }
    }
}

pub(crate) struct StateMachineConfig {
    pub id: u64,
    pub clock: Arc<dyn Clock>,
    pub commit_allowance: Millis,
    pub store: Arc<dyn StateStore>,
    /// The result of loading the state machine from `store`.
    pub loaded_state: Result<Option<(AppliedState, Machine)>, StateStoreError>,
    pub snapshots: Snapshots,
    pub audit: AuditLog,
    pub blocking: Blocking,
    pub disks: Arc<MemberDisks>,
    pub probe: Option<Arc<dyn RaftProbe>>,
}

impl StateMachine {
    /// Restores the newest state that is consistent with the Raft log. Tries the state store first, then a snapshot,
    /// and otherwise starts empty.
    pub(crate) fn open(config: StateMachineConfig, log: &LogStore) -> Result<Self, RaftStartError> {
        let StateMachineConfig { loaded_state, snapshots, .. } = config;
        let loaded_state = loaded_state.unwrap_or_else(|error| {
            tracing::warn!(%error, "rebuilding the state store");
            None
        });
        let newest = snapshots.newest(decode_snapshot_header)?;
        let last = newest.as_ref().and_then(|found| found.content.meta.last_log_id);
        let loaded_state =
            loaded_state.filter(|(at, _)| can_resume_from(log, last, at.meta.last_log_id));
        let is_stored = loaded_state.is_some();
        let (held, current) = match loaded_state {
            Some(loaded_state) => (
                Some(loaded_state),
                newest.map(|LoadedSnapshot { content, bytes }| (content.meta, bytes)),
            ),
            // Decode the whole snapshot only when it is needed, because it may be large.
            None => snapshots
                .newest(decode)?
                .map(|LoadedSnapshot { content, bytes }| {
                    let meta = content.0.meta.clone();
                    (content, (meta, bytes))
                })
                .unzip(),
        };
        let (applied_state, machine) = held.unwrap_or_default();
        let applied = applied_state.meta.last_log_id;
        let durable = current.as_ref().and_then(|(meta, _)| meta.last_log_id);
        let inner = Inner {
            id: config.id,
            clock: config.clock,
            commit_allowance: config.commit_allowance,
            state: RwLock::new(MachineState { machine, applied_state, ..MachineState::default() }),
            store: Mutex::new(config.store),
            store_failed: AtomicBool::new(false),
            snapshots,
            audit: config.audit,
            durable_snapshot_end: AtomicU64::new(durable.map_or(0, |id| id.index + 1)),
            current_snapshot: Mutex::new(current),
            blocking: config.blocking,
            disk_space_wait: watch::Sender::new(DiskSpaceWait::default()),
            applied: watch::Sender::new(applied.map_or(0, |id| id.index)),
            last_change: watch::Sender::new(0),
            subscribers: Subscribers::default(),
            hashes: Mutex::default(),
            log_time_anchor: watch::Sender::new(None),
            append_times: log.append_times(),
            audit_gap_detected: Notify::new(),
            disks: config.disks,
            probe: config.probe,
        };
        if !is_stored {
            inner.reset_store();
        }
        if let (_, Some(purged)) = log.last_and_purged()
            && applied < Some(purged)
        {
            let path = inner.snapshots.display_path();
            return Err(RaftStartError::NoSnapshot { path, needed: purged.index });
        }
        {
            let held = inner.read();
            inner.import_audit_entries(&held.machine);
            inner.disks.set_membership(held.applied_state.meta.last_membership.membership());
        }
        Ok(Self(Arc::new(inner)))
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.0
    }

    /// Returns the check that must pass before the Raft log purges entries.
    pub(crate) fn purge_gate(&self) -> Arc<dyn PurgeGate> {
        self.0.clone()
    }
}

impl Inner {
    pub fn with_machine<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        read(&self.read().machine)
    }

    pub fn with_applied_state<T>(&self, read: impl FnOnce(&AppliedState) -> T) -> T {
        read(&self.read().applied_state)
    }

    pub fn with_machine_at<T>(&self, read: impl FnOnce(&Machine, u64) -> T) -> T {
        let held = self.read();
        read(&held.machine, held.applied_state.meta.last_log_id.map_or(0, |id| id.index))
    }

    /// Returns the last applied index and the state hash at that index.
    pub fn state_hash(&self) -> (Option<u64>, Hash) {
        let held = self.read();
        (held.applied_state.meta.last_log_id.map(|id| id.index), held.applied_state.hash)
    }

    /// Returns the state hash at `index`, if it is still cached.
    pub fn hash_at(&self, index: u64) -> Option<Hash> {
        let hashes = lock(&self.hashes);
        let at = hashes.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        hashes.get(at).map(|(_, hash)| *hash)
    }

    fn remember_hash(&self, index: u64, hash: Hash) {
        let mut hashes = lock(&self.hashes);
        if hashes.back().is_some_and(|(last, _)| *last >= index) {
            hashes.clear(); // A snapshot replaced the state machine.
        }
        if hashes.len() == HASHES_KEPT {
            hashes.pop_front();
        }
        hashes.push_back((index, hash));
    }

    fn read(&self) -> RwLockReadGuard<'_, MachineState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, MachineState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the audit entries of a state machine that was loaded from disk or received from a peer into the audit
    /// log, and tells the log which older entries are pruned.
    fn import_audit_entries(&self, machine: &Machine) {
        self.audit.mark_pruned_through(machine.audit_start().end.seq);
        self.audit.put(machine.audit().values().cloned());
    }

    fn apply(&self, entry: &LogEntry) -> io::Result<Option<CommandResult>> {
        let log_id = entry.log_id;
        let mut held = self.write();
        let MachineState { machine, applied_state, unsaved_keys, hash_buffer } = &mut *held;
        let previous = applied_state.meta.last_log_id.replace(log_id);
        let mut answer = None;
        let mut chain = StateHasher::after(applied_state.hash, log_id.index, hash_buffer);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                self.disks.set_membership(members);
                applied_state.meta.last_membership =
                    StoredMembership::new(Some(log_id), members.clone());
            }
            EntryPayload::Normal(payload) => {
                let applied = machine.apply(log_id.index, payload.entry());
                self.subscribers.record(&applied.changed_records);
                for key in applied.changed_records {
                    match machine.record(&key) {
                        Some(RecordRef::Audit(entry)) => self.audit.put([entry.clone()]),
                        Some(RecordRef::AuditMarks(_)) => {
                            self.audit.mark_pruned_through(machine.audit_start().end.seq);
                        }
                        _ => {}
                    }
                    chain.add_record(machine, &key).map_err(io::Error::other)?;
                    unsaved_keys.insert(key);
                }
                answer = Some(applied.answer);
            }
        }
        applied_state.hash = chain.finish();
        applied_state.lineage.record(previous, log_id, applied_state.hash);
        self.remember_hash(log_id.index, applied_state.hash);
        if let Some(probe) = &self.probe {
            let hash = applied_state.hash;
            probe.applied(AppliedEntry { log_id: &log_id, entry, hash, machine });
        }
        if log_id.leader_id.node_id == self.id {
            let has_led = previous.is_some_and(|it| it.leader_id.node_id == self.id);
            self.update_anchor(machine, entry, has_led);
        }
        let changed = held.machine.last_change() == log_id.index;
        drop(held);
        self.applied.send_replace(log_id.index);
        if changed {
            self.last_change.send_replace(log_id.index);
        }
        Ok(answer)
    }

    /// Sets the anchor of `LogTime` where needed, after an entry that this node appended as leader was applied.
    /// `has_led` says whether it also appended the entry before.
    fn update_anchor(&self, machine: &Machine, entry: &LogEntry, has_led: bool) {
        let (leader, applied) = (entry.log_id.leader_id, machine.now().log);
        let anchor = self.log_time_anchor.borrow().filter(|anchor| anchor.leader == leader);
        // Read the clock only after the state machine's time, because `LogTime` may fall behind real time but must not
        // run ahead of it.
        let at = self.clock.boot();
        let base = match (anchor, &entry.payload) {
            // If a leader follows itself, no region has failed whose leases should expire sooner.
            (None, EntryPayload::Blank) if !has_led => {
                let arrived = self.append_times.of(entry.log_id.index.saturating_sub(1));
                let election = machine.timing().zip(arrived);
                applied
                    + election
                        .map_or(Millis::ZERO, |(it, since)| counted_election_time(it, at - since))
            }
            (None, _) => applied,
            // A restored cluster continues from its backup's time.
            (Some(_), EntryPayload::Normal(payload)) if applied > payload.entry().stamp.log => {
                applied
            }
            // The entry took too long to commit, and the excess is not counted.
            (Some(anchor), EntryPayload::Normal(_))
                if anchor.time_at(at) > applied + self.commit_allowance =>
            {
                applied + self.commit_allowance
            }
            (Some(_), _) => return,
        };
        self.log_time_anchor.send_replace(Some(LogTimeAnchor { leader, base, at }));
    }

    /// Writes the unsaved changes to the state store.
    pub async fn save_state(self: &Arc<Self>) {
        let inner = self.clone();
        let saved = self.blocking.run(move || {
            inner.write_store();
            Ok(())
        });
        if let Err(error) = saved.await {
            tracing::warn!(%error, "cannot write the state store");
        }
    }

    fn write_store(&self) {
        let store = lock(&self.store);
        let changes = {
            let mut held = self.write();
            let unsaved = std::mem::take(&mut held.unsaved_keys);
            if unsaved.is_empty() || self.store_failed.load(Ordering::Relaxed) {
                return;
            }
            state_store::batch_for_keys(&held.machine, &unsaved, &held.applied_state)
        };
        self.record_store_result(changes.map_err(Into::into).and_then(|it| store.write(it)));
    }

    /// Replaces the content of the state store with the whole state machine.
    fn reset_store(&self) {
        let store = lock(&self.store);
        let whole = {
            let mut held = self.write();
            held.unsaved_keys.clear();
            state_store::all_records(&held.machine, &held.applied_state)
        };
        self.record_store_result(whole.map_err(Into::into).and_then(|it| store.reset(it)));
    }

    fn record_store_result(&self, result: Result<(), StateStoreError>) {
        self.store_failed.store(result.is_err(), Ordering::Relaxed);
        if let Err(error) = result {
            tracing::warn!(%error, "state store failed; it is rebuilt at the next start");
        }
    }
}

/// Computes one link of the state's hash chain, from the previous hash, the entry's index, and the new value of each
/// record that the entry changed.
pub struct StateHasher<'a>(&'a mut Vec<u8>);

impl<'a> StateHasher<'a> {
    /// Starts hashing the entry at `index`, chained to the previous `hash`. `space` is a scratch buffer, which is
    /// cleared and reused.
    pub fn after(hash: Hash, index: u64, space: &'a mut Vec<u8>) -> Self {
        space.clear();
        space.extend_from_slice(&hash.0);
        space.extend_from_slice(&index.to_le_bytes());
        Self(space)
    }

    /// Adds a changed record's key and current value to the hash.
    pub fn add_record(&mut self, machine: &Machine, key: &RecordKey) -> Result<(), RaftCodecError> {
        put_sized(self.0, |out| record::put_key(out, key))?;
        let content = machine.record(key);
        self.0.push(u8::from(content.is_some()));
        match content {
            Some(content) => put_sized(self.0, |out| crate::codec::put(out, &content)),
            None => Ok(()),
        }
    }

    /// Returns the new state hash.
    pub fn finish(self) -> Hash {
        Hash::of(self.0)
    }
}

/// Appends the output of `write`, prefixed with its length.
fn put_sized(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), RaftCodecError>,
) -> Result<(), RaftCodecError> {
    let at = out.len();
    out.extend_from_slice(&[0; 8]);
    write(out)?;
    let len = (out.len() - at - 8) as u64;
    out[at..at + 8].copy_from_slice(&len.to_le_bytes());
    Ok(())
}

/// Returns whether a state machine that has applied entries up to `stored` can resume from this log and is not older
/// than the snapshot.
fn can_resume_from(log: &LogStore, snapshot: Option<LogId>, stored: Option<LogId>) -> bool {
    let (end, _) = log.last_and_purged();
    let is_there = |id: LogId| Some(id) == snapshot || log.log_id(id.index) == Some(id);
    stored >= snapshot && stored <= end && stored.is_none_or(is_there)
}

impl PurgeGate for Inner {
    fn check_purge(&self, id: LogId) -> io::Result<()> {
        if self.durable_snapshot_end.load(Ordering::Acquire) <= id.index {
            return Err(io::Error::other(format!("no durable snapshot holds entry {}", id.index)));
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let meta = self.0.read().applied_state.meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let answer = self.0.apply(&entry)?;
            if let Some(responder) = responder {
                responder.send(ApplyResponse(answer));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        bytes: SnapshotData,
    ) -> Result<(), io::Error> {
        let (applied_state, machine) = decode(&bytes).map_err(io::Error::other)?;
        if applied_state.meta != *meta {
            return Err(io::Error::other("a snapshot does not match its metadata"));
        }
        let inner = self.0.clone();
        inner.import_audit_entries(&machine);
        inner.save_snapshot(meta.clone(), bytes).await?;
        let (last, hash) = (meta.last_log_id, applied_state.hash);
        inner.disks.set_membership(applied_state.meta.last_membership.membership());
        {
            let mut held = inner.write();
            *held = MachineState { machine, applied_state, ..MachineState::default() };
            inner.subscribers.record_full_replacement();
        }
        inner.reset_store();
        if let Some(probe) = &inner.probe {
            probe.installed(last.map_or(0, |id| id.index), hash);
        }
        inner.applied.send_replace(last.map_or(0, |id| id.index));
        inner.last_change.send_replace(last.map_or(0, |id| id.index));
        inner.audit_gap_detected.notify_one();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        let current = lock(&self.0.current_snapshot).clone();
        Ok(current.map(|(meta, snapshot)| SnapshotOf { meta, snapshot }))
    }
}

impl Inner {
    /// Returns the path and the needed and free bytes while a full disk prevents writing a snapshot.
    pub fn no_space(&self) -> Option<NoSpace> {
        self.disk_space_wait.borrow().shortage.clone()
    }

    /// Stops snapshot writes from waiting for disk space, because the node is stopping.
    pub fn stop_waiting_for_space(&self) {
        self.disk_space_wait.send_modify(|space| space.is_stopping = true);
    }

    /// Writes a snapshot, retrying while the disk is full. Returning that error would stop openraft, and waiting is
    /// safe because the log still has the entries.
    async fn write_snapshot_when_space_allows(
        &self,
        last: Option<LogId>,
        bytes: &Bytes,
    ) -> io::Result<()> {
        let mut space = self.disk_space_wait.subscribe();
        loop {
            let (files, written) = (self.snapshots.clone(), bytes.clone());
            let kept = self.blocking.run(move || files.save(last, &written)).await;
            match kept {
                Err(error) if is_full(&error) && !space.borrow().is_stopping => {
                    let short = self.snapshots.no_space(bytes.len());
                    self.disk_space_wait.send_modify(|space| {
                        if space.shortage.replace(short).is_none() {
                            tracing::error!(%error, "no space for a snapshot; waiting");
                        }
                    });
                    let stopping = space.wait_for(|space| space.is_stopping);
                    drop(tokio::time::timeout(DISK_FULL_RETRY_DELAY, stopping).await);
                }
                other => {
                    self.disk_space_wait.send_modify(|space| space.shortage = None);
                    return other;
                }
            }
        }
    }

    /// Makes a snapshot and the audit entries before it durable, which allows a purge. Then makes it the current one.
    async fn save_snapshot(self: &Arc<Self>, meta: SnapshotMeta, bytes: Bytes) -> io::Result<()> {
        let last = meta.last_log_id;
        self.write_snapshot_when_space_allows(last, &bytes).await?;
        self.audit.sync().await?;
        self.durable_snapshot_end.fetch_max(last.map_or(0, |id| id.index + 1), Ordering::AcqRel);
        let mut current = lock(&self.current_snapshot);
        // A locally built snapshot may finish after a newer one from the leader was installed, and must not replace it.
        if current.as_ref().is_none_or(|(held, _)| held.last_log_id <= meta.last_log_id) {
            *current = Some((meta, bytes));
        }
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let (bytes, meta) = {
            let held = self.0.read();
            let bytes = encode(&held.machine, &held.applied_state).map_err(io::Error::other)?;
            (Bytes::from(bytes), held.applied_state.meta.clone())
        };
        self.0.save_snapshot(meta.clone(), bytes.clone()).await?;
        Ok(SnapshotOf { meta, snapshot: bytes })
    }
}
