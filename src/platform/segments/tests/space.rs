//! Tests that the log reports a full disk, waits where that is safe, and resumes automatically.

use super::crash::{assert_recovered, run_workload};
use super::*;
use crate::disk::DiskFault;

#[test]
fn full_disk_is_reported_early_and_appends_wait_for_space() {
    let settings = settings(BatchLayout::Dense, 4096);
    let disk = SimDisk::new();
    disk.set_capacity(Some(2 * 4096));
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        log.append_durable(1, &body(0, 1000)).await.unwrap();
        assert_eq!(log.no_space(), None, "the next segment was made ahead");
        for id in 1..4 {
            log.append_durable(1, &body(id, 1000)).await.unwrap();
        }
        let mut space = log.watch_no_space();
        let short = space.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        assert_eq!((short.needed, short.free), (4096, Some(0)));
        assert_eq!(short.to_string(), "no space for the next 4096 bytes in log (0 are free)",);
        let mut sent = 4;
        let waiting = loop {
            let log = log.clone();
            let id = sent;
            let append = tokio::spawn(async move { log.append_durable(1, &body(id, 1000)).await });
            tokio::time::sleep(Duration::from_secs(60)).await;
            if !append.is_finished() {
                break append;
            }
            append.await.unwrap().unwrap();
            sent += 1;
        };
        assert!(sent >= 6, "what is left of the current segment is used: {sent}");
        disk.set_capacity(None);
        waiting.await.unwrap().unwrap();
        space.wait_for(Option::is_none).await.unwrap();
        log.append_durable(1, &body(sent + 1, 1000)).await.unwrap();
        let read = log.read(LogOffset::default(), usize::MAX).unwrap();
        assert_eq!(ids(&read), Vec::from_iter(0..sent + 2));
    });
}

#[test]
fn a_log_that_waits_for_space_can_be_closed() {
    let settings = settings(BatchLayout::Dense, 4096);
    let disk = SimDisk::new();
    disk.set_capacity(Some(4096));
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        for id in 0..3 {
            log.append_durable(1, &body(id, 1000)).await.unwrap();
        }
        let append = {
            let log = log.clone();
            tokio::spawn(async move { log.append_durable(1, &body(3, 1000)).await })
        };
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(log.close().await.is_err());
        let error = append.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    });
    assert_eq!(ids_after_power_failure(&disk, &settings), [0, 1, 2]);
}

/// A full disk stops the log only when it fails a sync of written data. Other operations are retried.
#[test]
fn full_disk_at_any_operation_loses_no_acknowledged_record() {
    for layout in LAYOUTS {
        let settings = settings(layout, 16 << 10);
        let whole = SimDisk::new();
        run_workload(&whole, &settings);
        let (mut waited, mut stopped) = (0, 0);
        for after in 0..=whole.change_count() {
            let disk = SimDisk::new();
            disk.fail_after(after, DiskFault::Full);
            let healed = disk.clone();
            let progress = super::crash::run_workload_with(&disk, &settings, async move {
                tokio::time::sleep(Duration::from_secs(3)).await;
                healed.clear_fault();
            });
            match progress.acked == progress.sent {
                true => waited += 1,
                false => stopped += 1,
            }
            for keep in [CrashSurvival::Nothing, CrashSurvival::Everything] {
                let disk = disk.copy();
                disk.crash(keep);
                assert_recovered(&disk, &settings, &progress, &format!("full at change {after}"));
            }
        }
        assert!(waited > stopped, "{waited} waited, {stopped} stopped");
    }
}

#[test]
fn full_disk_prevents_creating_but_not_opening_a_log() {
    let settings = settings(BatchLayout::Dense, 4096);
    let disk = SimDisk::new();
    disk.set_capacity(Some(1000));
    let error = recover_records(&disk, &settings).unwrap_err();
    assert!(matches!(error, SegmentOpenError::Full { action: "allocate", .. }), "{error}");
    disk.set_capacity(None);
    block_on(async {
        let (log, _) = open(&disk, &settings).unwrap();
        log.append_durable(1, &body(0, 100)).await.unwrap();
        log.close().await.unwrap();
    });
    disk.set_capacity(Some(0));
    block_on(async {
        let (log, found) = open(&disk, &settings).unwrap();
        assert_eq!(ids(&found), [0]);
        log.append_durable(1, &body(1, 100)).await.unwrap();
    });
}

#[tokio::test]
async fn threaded_writer_waits_for_space() {
    let settings = settings(BatchLayout::Padded, 16 << 10);
    let disk = SimDisk::new();
    disk.set_capacity(Some(16 << 10));
    let (log, _) =
        SegmentedLog::open(Arc::new(disk.clone()), DIR, settings, WriterMode::Thread).unwrap();
    let mut space = log.watch_no_space();
    space.wait_for(Option::is_some).await.unwrap();
    let append = |id| {
        let log = log.clone();
        tokio::spawn(async move { log.append_durable(1, &body(id, 5000)).await })
    };
    let appends = [append(0), append(1), append(2)];
    disk.set_capacity(None);
    for append in appends {
        append.await.unwrap().unwrap();
    }
    space.wait_for(Option::is_none).await.unwrap();
    log.close().await.unwrap();
}
