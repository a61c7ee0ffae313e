//! Tests of the log store: openraft's storage test suite, and crash recovery.

use super::*;
use crate::audit_log::AuditLog;
use crate::disk_id::MemberDisks;
use crate::snapshot::Snapshots;
use crate::state_machine::{Blocking, StateMachine, StateMachineConfig};
use crate::state_store::MemoryStore;
use crate::types::{EntryPayload, LeaderId};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;
use openraft::StorageError;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::log::{StoreBuilder, Suite};
use std::time::Duration;

pub(crate) fn writer_mode() -> WriterMode {
    let sync_delay = Arc::new(|| Duration::from_millis(1));
    WriterMode::Task { spawn: Arc::new(TokioSpawn), sync_delay }
}

pub(crate) fn open(disk: &SimDisk) -> Result<LogStore, RaftStartError> {
    open_as(disk, 1, new_disk_id())
}

fn open_as(disk: &SimDisk, node: u64, id: DiskId) -> Result<LogStore, RaftStartError> {
    let (disk, owner, gate) =
        (Arc::new(disk.clone()), Owner::new(1, node), Arc::new(AllowAllPurges));
    LogStore::open(disk, Path::new("log"), owner, Some(64 << 10), writer_mode(), gate, id)
}

fn new_disk_id() -> DiskId {
    DiskId::generate(&SeededRandom::new(7))
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let owner = Owner::new(1, 1);
        let audit =
            AuditLog::open(disk.clone(), Path::new("audit"), owner, Some(64 << 10), writer_mode());
        let parts = StateMachineConfig {
            id: 1,
            clock: Arc::new(ManualClock::new(WallTime(0))),
            commit_allowance: cryptorun_core::types::time::Millis::secs(3),
            store: Arc::new(MemoryStore::default()),
            loaded_state: Ok(None),
            snapshots: Snapshots::open(disk, Path::new("snapshots")).expect("opens"),
            audit: audit.expect("opens"),
            blocking: Blocking::Inline,
            disks: Arc::new(MemberDisks::new(new_disk_id())),
            probe: None,
        };
        let log = open(&sim).expect("opens");
        let machine = StateMachine::open(parts, &log).expect("opens");
        Ok(((), log, machine))
    }
}

#[tokio::test(start_paused = true)]
async fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

pub(crate) fn blank_entry(term: u64, index: u64) -> LogEntry {
    LogEntry { log_id: id(term, index), payload: EntryPayload::Blank }
}

pub(crate) async fn append_blank_entries(
    log: &mut LogStore,
    term: u64,
    range: std::ops::Range<u64>,
) {
    let entries: Vec<LogEntry> = range.map(|index| blank_entry(term, index)).collect();
    log.blocking_append(entries).await.expect("appends");
}

async fn log_ids(log: &mut LogStore) -> Vec<LogId> {
    let entries = log.try_get_log_entries(..).await.expect("reads");
    entries.into_iter().map(|entry| entry.log_id).collect()
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_power_loss() {
    let disk = SimDisk::new();
    let mut log = open(&disk).expect("opens");
    log.save_vote(&Vote::new(3, 2)).await.expect("saves");
    append_blank_entries(&mut log, 3, 0..6).await;
    log.truncate_after(Some(id(3, 3))).await.expect("truncates");
    append_blank_entries(&mut log, 4, 4..8).await;
    log.purge(id(3, 1)).await.expect("purges");
    log.save_vote(&Vote::new_committed(4, 2)).await.expect("saves");
    disk.crash(CrashSurvival::Nothing);

    let mut log = open(&disk.restarted()).expect("opens");
    assert_eq!(log.read_vote().await.expect("reads"), Some(Vote::new_committed(4, 2)));
    assert_eq!(log.last_and_purged(), (Some(id(4, 7)), Some(id(3, 1))));
    let kept = [id(3, 2), id(3, 3), id(4, 4), id(4, 5), id(4, 6), id(4, 7)];
    assert_eq!(log_ids(&mut log).await, kept);
}

async fn remove_purged_segments(log: &LogStore) {
    log.segments().flush().await.expect("flushes");
    log.remove_purged_segments().expect("removes");
    assert!(log.segments().first_segment() > 1, "nothing was removed");
}

#[tokio::test(start_paused = true)]
async fn committed_entry_is_never_truncated() {
    let mut log = open(&SimDisk::new()).expect("opens");
    append_blank_entries(&mut log, 1, 0..9).await;
    log.save_committed(Some(id(1, 5))).await.expect("saves");
    assert!(log.truncate_after(Some(id(1, 4))).await.is_err());
    assert_eq!(log_ids(&mut log).await.len(), 9);
    log.truncate_after(Some(id(1, 5))).await.expect("truncates");
}

#[tokio::test(start_paused = true)]
async fn disk_id_survives_purges_but_not_a_wipe() {
    let on = |disk: &SimDisk, id| open_as(disk, 1, DiskId::new(id).unwrap()).expect("opens");
    let disk = SimDisk::new();
    let mut log = on(&disk, 1);
    let first = log.disk_id();
    for start in (0..20_000).step_by(500) {
        append_blank_entries(&mut log, 9, start..start + 500).await;
        if start >= 1000 {
            log.purge(id(9, start - 600)).await.expect("purges");
        }
    }
    remove_purged_segments(&log).await;
    disk.crash(CrashSurvival::Nothing);
    assert_eq!(on(&disk.restarted(), 2).disk_id(), first);
    assert_ne!(on(&SimDisk::new(), 2).disk_id(), first);
}

#[tokio::test(start_paused = true)]
async fn removing_old_segments_keeps_the_vote_and_purge_mark() {
    let disk = SimDisk::new();
    let mut log = open(&disk).expect("opens");
    log.save_vote(&Vote::new_committed(9, 1)).await.expect("saves");
    for start in (0..20_000).step_by(500) {
        append_blank_entries(&mut log, 9, start..start + 500).await;
        if start >= 1000 {
            log.save_committed(Some(id(9, start))).await.expect("saves");
            log.purge(id(9, start - 600)).await.expect("purges");
        }
    }
    remove_purged_segments(&log).await;
    disk.crash(CrashSurvival::Nothing);

    let mut log = open(&disk.restarted()).expect("opens");
    assert_eq!(log.read_vote().await.expect("reads"), Some(Vote::new_committed(9, 1)));
    assert_eq!(log.last_and_purged(), (Some(id(9, 19_999)), Some(id(9, 18_900))));
    assert_eq!(log_ids(&mut log).await.len(), 1099);
}

#[tokio::test(start_paused = true)]
async fn commit_mark_is_clamped_to_the_last_entry() {
    let disk = SimDisk::new();
    let mut log = open(&disk).expect("opens");
    append_blank_entries(&mut log, 1, 0..3).await;
    log.save_committed(Some(id(1, 9))).await.expect("saves");
    log.segments().flush().await.expect("flushes");
    disk.crash(CrashSurvival::Nothing);
    let mut log = open(&disk.restarted()).expect("opens");
    assert_eq!(log.read_committed().await.expect("reads"), Some(id(1, 2)));
}

#[tokio::test(start_paused = true)]
async fn another_nodes_disk_is_refused() {
    let disk = SimDisk::new();
    let log = open(&disk).expect("opens");
    log.segments().close().await.expect("closes");
    disk.crash(CrashSurvival::Nothing);
    let opened = open_as(&disk.restarted(), 2, new_disk_id());
    assert!(matches!(opened.err(), Some(RaftStartError::Log(_))));
}
