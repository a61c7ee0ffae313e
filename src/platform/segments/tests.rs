//! Shared helpers, and tests of the log's normal operation. The submodules cover faults.

mod crash;
mod damage;
mod model;
mod repair;
mod space;

use std::path::Path;
use std::sync::Mutex;

use super::*;
use crate::disk::{CrashSurvival, RealDisk, SimDisk};
use crate::spawn::TokioSpawn;

/// Kind of the state record that these tests write at the start of each segment.
const STATE_KIND: u8 = 200;
const DIR: &str = "log";

fn settings(layout: BatchLayout, segment_bytes: u64) -> Settings {
    let restate: SegmentStartHook = Arc::new(|batch| batch.push(STATE_KIND, b"state"));
    let at_segment_start = Some(restate);
    Settings { layout, segment_bytes, at_segment_start, ..Settings::new(Owner::new(7, 1)) }
}

fn task_writer_mode() -> WriterMode {
    WriterMode::Task { spawn: Arc::new(TokioSpawn), sync_delay: Arc::new(|| Duration::ZERO) }
}

/// Runs `future` on a temporary runtime. Dropping the runtime also stops every writer task.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().unwrap().block_on(future)
}

fn open(
    disk: &SimDisk,
    settings: &Settings,
) -> Result<(SegmentedLog, Vec<SegmentRecord>), SegmentOpenError> {
    SegmentedLog::open(Arc::new(disk.clone()), DIR, settings.clone(), task_writer_mode())
}

/// Opens the log in a new process, and returns the recovered records.
fn recover_records(
    disk: &SimDisk,
    settings: &Settings,
) -> Result<Vec<SegmentRecord>, SegmentOpenError> {
    block_on(async { open(&disk.restarted(), settings).map(|(_, records)| records) })
}

/// Cuts the power, and returns the ids of the records that survive.
fn ids_after_power_failure(disk: &SimDisk, settings: &Settings) -> Vec<u32> {
    disk.crash(CrashSurvival::Nothing);
    ids(&recover_records(disk, settings).unwrap())
}

/// Appends a record, and returns once its batch is written but not yet synced.
async fn append_unsynced(log: &SegmentedLog, disk: &SimDisk, body: Vec<u8>) {
    log.append(1, |buf| buf.extend(body), Some(Box::new(drop)));
    while disk.unsynced_change_count() == 0 {
        tokio::task::yield_now().await;
    }
}

/// Returns a record body that encodes `id`. Every third body is mostly zeros.
fn body(id: u32, len: usize) -> Vec<u8> {
    let mut body = vec![if id.is_multiple_of(3) { 0 } else { id as u8 | 1 }; len.max(4)];
    body[..4].copy_from_slice(&id.to_le_bytes());
    body
}

fn ids(records: &[SegmentRecord]) -> Vec<u32> {
    let own = records.iter().filter(|record| record.kind != STATE_KIND);
    own.map(|record| {
        let id = u32::from_le_bytes(*record.body.first_chunk().unwrap());
        assert_eq!(record.body, body(id, record.body.len()), "record {id} has other bytes");
        id
    })
    .collect()
}

#[tokio::test(start_paused = true)]
async fn partial_replay_verifies_older_segments_on_first_read() {
    let disk = SimDisk::new();
    let all = settings(BatchLayout::Dense, 16 << 10);
    let (log, _) = open(&disk, &all).unwrap();
    for id in 0..200 {
        log.append_durable(1, &body(id, 600)).await.unwrap();
    }
    let last = log.current_segment();
    assert!(last > 4);
    log.close().await.unwrap();
    let newest = Settings { replay: Replay::Newest, ..all.clone() };
    let (log, records) = open(&disk, &newest).unwrap();
    let whole = |record: &&SegmentRecord| record.at.segment + 1 >= last;
    let (new, old): (Vec<_>, Vec<_>) = records.iter().partition(whole);
    assert_eq!(old.iter().filter(|r| r.kind != STATE_KIND).count() as u64, last - 1);
    assert_eq!(ids(&records).last(), Some(&199));
    let read = log.read(LogOffset::default(), usize::MAX).unwrap();
    assert_eq!(ids(&read), Vec::from_iter(0..200));
    assert!(new.iter().all(|record| read.contains(record)));
    log.append_durable(1, &body(200, 5)).await.unwrap();
    log.close().await.unwrap();

    let second = std::path::PathBuf::from(DIR).join(format!("{:020}.seg", 2));
    disk.corrupt(&second, |bytes| bytes[9_000] ^= 1).unwrap();
    assert!(matches!(open(&disk, &all), Err(SegmentOpenError::Corrupt { segment: 2, .. })));
    let (log, _) = open(&disk, &newest).unwrap();
    let third = LogOffset { segment: 3, offset: 0 };
    assert!(ids(&log.read(third, usize::MAX).unwrap()).ends_with(&[199, 200]));
    let error = log.read(LogOffset::default(), usize::MAX).unwrap_err();
    assert!(matches!(error, SegmentReadError::Corrupt { segment: 2, .. }), "{error}");
}

const LAYOUTS: [BatchLayout; 2] = [BatchLayout::Dense, BatchLayout::Padded];

async fn check_records_round_trip(disk: Arc<dyn Disk>, driver: fn() -> WriterMode) {
    for (i, layout) in LAYOUTS.into_iter().enumerate() {
        let dir = format!("log-{i}");
        let settings = settings(layout, 16 << 10);
        let open = || SegmentedLog::open(disk.clone(), &dir, settings.clone(), driver());
        let (log, records) = open().unwrap();
        assert_eq!(records, []);
        let mut places = Vec::new();
        for id in 0..60 {
            log.append(1, |buf| buf.extend(body(2 * id, 10)), None);
            places.push(log.append_durable(2, &body(2 * id + 1, id as usize * 17)).await.unwrap());
        }
        assert!(log.current_segment() >= 2);
        let read = log.read(LogOffset::default(), usize::MAX).unwrap();
        assert_eq!(ids(&read), Vec::from_iter(0..120));
        assert!(read.iter().filter(|r| r.kind == 2).map(|r| r.at).eq(places));
        log.close().await.unwrap();
        assert!(log.append_durable(1, b"late").await.is_err());

        let (log, records) = open().unwrap();
        assert_eq!(records, read);
        log.append_durable(1, &body(120, 5)).await.unwrap();
        let newest = log.read(records.last().unwrap().next, usize::MAX).unwrap();
        assert_eq!(ids(&newest), [120]);
        let current = log.current_segment();
        assert_eq!(log.remove_segments_below(u64::MAX).unwrap(), current);
        let state = log.read(LogOffset::default(), 1).unwrap();
        assert_eq!((state[0].kind, &state[0].body[..]), (STATE_KIND, &b"state"[..]));
        let error = log.read(read[2].at, 1).unwrap_err();
        assert!(
            matches!(error, SegmentReadError::Removed { segment: 0, oldest } if oldest == current)
        );
        log.close().await.unwrap();
        let (log, records) = open().unwrap();
        assert_eq!(records, log.read(LogOffset::default(), usize::MAX).unwrap());
        assert_eq!(log.first_segment(), current);
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn records_round_trip_on_the_simulated_disk() {
    check_records_round_trip(Arc::new(SimDisk::new()), task_writer_mode).await;
}

#[tokio::test]
async fn records_round_trip_on_a_real_disk() {
    let root = tempfile::tempdir().unwrap();
    check_records_round_trip(Arc::new(RealDisk::new(root.path())), task_writer_mode).await;
}

#[tokio::test]
async fn records_round_trip_with_the_threaded_writer() {
    let root = tempfile::tempdir().unwrap();
    check_records_round_trip(Arc::new(RealDisk::new(root.path())), || WriterMode::Thread).await;
}

#[tokio::test]
async fn log_can_be_reopened_with_another_layout() {
    let mut disk = SimDisk::new();
    let mut sent = 0;
    for round in 0..40 {
        let settings = settings(LAYOUTS[round % 2], 12 << 10);
        let (log, records) = open(&disk, &settings).unwrap();
        assert_eq!(ids(&records), Vec::from_iter(0..sent));
        for len in [30, 900] {
            log.append_durable(1, &body(sent, len + 50 * round)).await.unwrap();
            sent += 1;
        }
        assert_eq!(ids(&log.read(LogOffset::default(), usize::MAX).unwrap()).len() as u32, sent);
        if round % 3 == 0 {
            log.close().await.unwrap();
        }
        disk.crash(CrashSurvival::Nothing);
        disk = disk.restarted();
    }
}

#[tokio::test]
async fn appends_share_one_sync_and_complete_in_order() {
    let disk = SimDisk::new();
    let (log, _) = open(&disk, &settings(BatchLayout::Dense, 1 << 20)).unwrap();
    log.flush().await.unwrap();
    tokio::task::yield_now().await; // Let the writer preallocate the next segment.
    let before = disk.change_count();
    let completed: Arc<Mutex<Vec<u32>>> = Arc::default();
    for id in 0..100 {
        let completed = completed.clone();
        let done: OnDurable = Box::new(move |result| {
            result.unwrap();
            completed.lock().unwrap().push(id);
        });
        log.append(1, |buf| buf.extend(body(id, 20)), Some(done));
    }
    log.flush().await.unwrap();
    assert_eq!(*completed.lock().unwrap(), Vec::from_iter(0..100));
    assert_eq!(disk.change_count() - before, 2, "one write, one sync");
}

#[tokio::test]
async fn lazy_record_is_written_with_the_next_sync() {
    let disk = SimDisk::new();
    let (log, _) = open(&disk, &settings(BatchLayout::Dense, 1 << 20)).unwrap();
    log.flush().await.unwrap();
    tokio::task::yield_now().await; // Let the writer preallocate the next segment.
    let before = disk.change_count();
    log.append(1, |buf| buf.extend(body(0, 9)), None);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    assert_eq!(disk.change_count(), before);
    assert_eq!(log.read(LogOffset::default(), 1).unwrap(), []);
    log.append_durable(1, &body(1, 9)).await.unwrap();
    assert_eq!(ids(&log.read(LogOffset::default(), 1000).unwrap()), [0, 1]);
    log.append(1, |buf| buf.extend(body(2, 9)), None);
    log.flush().await.unwrap();
    assert_eq!(ids(&log.read(LogOffset::default(), 1000).unwrap()), [0, 1, 2]);
}

#[tokio::test]
async fn dropping_the_last_handle_flushes_queued_records() {
    let disk = SimDisk::new();
    let settings = settings(BatchLayout::Dense, 1 << 20);
    let (log, _) = open(&disk, &settings).unwrap();
    log.append(1, |buf| buf.extend(body(0, 9)), None);
    let shared = log.shared().clone();
    drop(log);
    shared.closed().await.unwrap();
    assert_eq!(ids(&open(&disk, &settings).unwrap().1), [0]);
}

#[tokio::test]
async fn a_record_larger_than_a_segment_gets_a_larger_file() {
    let disk = SimDisk::new();
    for layout in LAYOUTS {
        let dir = format!("{layout:?}");
        let open = || {
            let (disk, settings) = (Arc::new(disk.clone()), settings(layout, 4096));
            SegmentedLog::open(disk, &dir, settings, task_writer_mode()).unwrap()
        };
        let (log, _) = open();
        for id in 0..4 {
            let len = if id == 2 { 100_000 } else { 10 };
            log.append_durable(1, &body(id, len)).await.unwrap();
        }
        assert_eq!(ids(&log.read(LogOffset::default(), usize::MAX).unwrap()), [0, 1, 2, 3]);
        log.close().await.unwrap();
        assert_eq!(ids(&open().1), [0, 1, 2, 3]);
    }
    let (log, _) = open(&disk, &settings(BatchLayout::Dense, 4096)).unwrap();
    let error = log.append_durable(1, &vec![1; MAX_RECORD_BYTES + 1]).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    log.append_durable(1, b"goes on").await.unwrap();
}

#[tokio::test]
async fn two_processes_do_not_share_a_log() {
    let disk = SimDisk::new();
    let settings = settings(BatchLayout::Dense, 4096);
    let (log, _) = open(&disk, &settings).unwrap();
    let error = open(&disk, &settings).err().unwrap();
    assert!(matches!(error, SegmentOpenError::InUse { path } if path == Path::new("log/LOCK")));
    log.close().await.unwrap();
    open(&disk, &settings).unwrap();
}
