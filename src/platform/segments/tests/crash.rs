//! Crash recovery tests: crashes at every disk operation, with the last write torn at every byte.

use std::path::PathBuf;

use super::*;
use crate::disk::DiskFault;

/// The records that the test workload has sent and seen acknowledged, against which the recovered log is checked.
#[derive(Default)]
pub struct WorkloadProgress {
    pub sent: u32,
    pub acked: u32,
    /// Id of the first record that must survive. Earlier records may have been deleted with their segments.
    first_kept_id: u32,
}

/// Creates a log, fills three segments and deletes the oldest ones. Stops early if the disk fails.
pub fn run_workload(disk: &SimDisk, settings: &Settings) -> WorkloadProgress {
    run_workload_with(disk, settings, async {})
}

/// Like `run_workload`, with `background` running concurrently.
pub fn run_workload_with(
    disk: &SimDisk,
    settings: &Settings,
    background: impl Future<Output = ()> + Send + 'static,
) -> WorkloadProgress {
    let mut progress = WorkloadProgress::default();
    block_on(async {
        tokio::spawn(background);
        let Ok((log, _)) = open(disk, settings) else { return };
        for len in [9, 300, 1100, 40, 700, 3, 1500, 600, 90, 2500, 5, 1000] {
            if len % 2 == 1 {
                log.append(1, |buf| buf.extend(body(progress.sent, len)), None);
                progress.sent += 1;
            }
            let id = progress.sent;
            progress.sent += 1;
            if log.append_durable(1, &body(id, len)).await.is_err() {
                return;
            }
            progress.acked = progress.sent;
            if len == 90 {
                let current = log.current_segment();
                let here = log.read(LogOffset { segment: current, offset: 0 }, usize::MAX);
                progress.first_kept_id =
                    here.map_or(0, |here| ids(&here).first().copied().unwrap_or(0));
                if log.remove_segments_below(current).is_err() {
                    return;
                }
            }
        }
        let _ = log.close().await;
    });
    progress
}

/// Asserts that every acknowledged record was recovered, that none is duplicated or altered, and that the log accepts
/// appends.
pub fn assert_recovered(
    disk: &SimDisk,
    settings: &Settings,
    progress: &WorkloadProgress,
    what: &str,
) {
    let before =
        ids(&recover_records(disk, settings).unwrap_or_else(|error| panic!("{what}: {error}")));
    let from = before.first().copied().unwrap_or(0);
    let to = before.last().map_or(0, |last| last + 1);
    assert_eq!(before, Vec::from_iter(from..to), "{what}");
    assert!(from <= progress.first_kept_id, "{what}: lost {} to {from}", progress.first_kept_id);
    let WorkloadProgress { acked, sent, .. } = *progress;
    assert!((acked..=sent).contains(&to), "{what}: {to} of {acked} acked");

    let disk = disk.copy();
    block_on(async {
        let (log, _) = open(&disk.restarted(), settings).unwrap();
        log.append_durable(1, &body(to, 70)).await.unwrap();
        let now = ids(&log.read(LogOffset::default(), usize::MAX).unwrap());
        assert_eq!(now, Vec::from_iter(from..=to), "{what}");
    });
    let after = ids_after_power_failure(&disk, settings);
    assert_eq!(after, Vec::from_iter(from..=to), "{what}, then lost what was synced");
}

/// Returns the crash outcomes to test for the disk's pending changes.
fn crash_outcomes(disk: &SimDisk, torn_at_each: usize) -> Vec<CrashSurvival> {
    let mut keeps = vec![CrashSurvival::Nothing, CrashSurvival::Everything];
    let len = disk.last_unsynced_write().map_or(0, |(_, bytes)| bytes.len());
    // Large writes are mostly zeros, which look the same wherever they are torn, so sample them.
    let step = if len > 3000 { 509 } else { torn_at_each };
    keeps.extend((0..=len).step_by(step).map(|bytes| CrashSurvival::Torn { bytes }));
    if disk.unsynced_change_count() > 0 {
        keeps.extend((0..40).map(|seed| CrashSurvival::Sectors { seed }));
    }
    keeps
}

fn check_every_crash_point(settings: &Settings) -> usize {
    let whole = SimDisk::new();
    let progress = run_workload(&whole, settings);
    assert_eq!(progress.acked, progress.sent);
    assert!(progress.first_kept_id > 0);
    let mut points = 0;
    for after in 0..=whole.change_count() {
        let disk = SimDisk::new();
        disk.fail_after(after, DiskFault::Io);
        let progress = run_workload(&disk, settings);
        for keep in crash_outcomes(&disk, 1) {
            let disk = disk.copy();
            disk.crash(keep);
            assert_recovered(&disk, settings, &progress, &format!("change {after}, {keep:?}"));
            points += 1;
        }
    }
    points
}

#[test]
fn nothing_acknowledged_is_lost_by_any_crash() {
    let points = check_every_crash_point(&settings(BatchLayout::Dense, 4096));
    assert!(points > 10_000, "{points}");
}

#[test]
fn nothing_acknowledged_is_lost_by_any_crash_of_padded_batches() {
    let points = check_every_crash_point(&settings(BatchLayout::Padded, 16 << 10));
    assert!(points > 2_000, "{points}");
}

#[test]
fn a_crash_inside_recovery_changes_nothing() {
    for layout in LAYOUTS {
        let settings = settings(layout, 16 << 10);
        let mut tried = 0;
        for seed in 0..8 {
            // Crash during the write of a large, unacknowledged batch.
            let disk = SimDisk::new();
            let progress = block_on(async {
                let (log, _) = open(&disk, &settings).unwrap();
                log.append_durable(1, &body(0, 300)).await.unwrap();
                append_unsynced(&log, &disk, body(1, 2000)).await;
                WorkloadProgress { sent: 2, acked: 1, first_kept_id: 0 }
            });
            disk.crash(CrashSurvival::Sectors { seed });
            let whole = disk.copy();
            recover_records(&whole, &settings).unwrap();
            for after in 0..=whole.change_count() {
                let disk = disk.copy();
                disk.fail_after(after, DiskFault::Io);
                let _ = recover_records(&disk, &settings);
                for keep in crash_outcomes(&disk, 29) {
                    let disk = disk.copy();
                    disk.crash(keep);
                    let what = format!("seed {seed}, change {after}, {keep:?}");
                    assert_recovered(&disk, &settings, &progress, &what);
                    tried += 1;
                }
            }
        }
        assert!(tried > 400, "{tried}");
    }
}

#[test]
fn recovered_records_survive_a_later_power_failure() {
    let disk = SimDisk::new();
    let settings = settings(BatchLayout::Dense, 4096);
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        append_unsynced(&log, &disk, body(0, 50)).await;
        // The process stops between write and sync, so the record is only in the page cache.
    });
    disk.kill();
    let found = recover_records(&disk, &settings).unwrap();
    assert_eq!(ids(&found), [0]);
    assert_eq!(ids_after_power_failure(&disk, &settings), [0]);
}

#[test]
fn recovery_rewrites_data_cached_after_a_failed_sync() {
    let disk = SimDisk::new();
    let settings = settings(BatchLayout::Dense, 4096);
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        disk.fail_after(1, DiskFault::LossySync);
        log.append_durable(1, &body(0, 50)).await.unwrap_err();
    });
    disk.clear_fault();
    disk.kill();
    let found = recover_records(&disk, &settings).unwrap();
    assert_eq!(ids(&found), [0], "the record is visible in the page cache");
    assert_eq!(
        ids_after_power_failure(&disk, &settings),
        [0],
        "the recovered record survives a power failure"
    );
}

#[test]
fn an_error_is_reported_once_and_stops_the_log() {
    // Each case is a fault and the number of disk operations before it. A write to a full disk waits instead of
    // failing, so a full disk is injected only at the sync.
    for (fault, after) in [(DiskFault::Full, 1), (DiskFault::Io, 0), (DiskFault::Io, 1)] {
        let disk = SimDisk::new();
        let settings = settings(BatchLayout::Dense, 4096);
        block_on(async {
            let (log, _) = open(&disk, &settings).unwrap();
            log.append_durable(1, &body(0, 20)).await.unwrap();
            log.flush().await.unwrap(); // Let the writer preallocate the next segment.
            disk.fail_after(after, fault);
            let error = log.append_durable(1, &body(1, 20)).await.unwrap_err();
            assert_eq!(error.kind(), fault.kind());
            disk.clear_fault();
            let changes = disk.change_count();
            let late = log.append_durable(1, &body(2, 20)).await.unwrap_err();
            assert_eq!(late.kind(), fault.kind());
            let failure = log.failed().await;
            assert_eq!(failure.action, ["write", "sync"][after as usize]);
            assert_eq!(failure.path, PathBuf::from("log").join(format::file_name(0)));
            assert!(log.close().await.is_err());
            assert_eq!(disk.change_count(), changes, "nothing is written after an error");
        });
        assert_eq!(ids_after_power_failure(&disk, &settings), [0]);
    }
}

#[test]
fn appends_fail_after_the_writer_task_is_dropped() {
    let disk = SimDisk::new();
    let log = block_on(async { open(&disk, &settings(BatchLayout::Dense, 4096)).unwrap().0 });
    let error = block_on(log.append_durable(1, b"never written")).unwrap_err();
    assert!(error.to_string().contains("log stopped"), "{error}");
}
