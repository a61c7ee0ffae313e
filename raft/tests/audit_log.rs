//! Tests that audit entries are stored in order and without gaps, and are removed once the cluster prunes them.

use super::AuditLog;
use crate::log_store::tests::writer_mode;
use cryptorun_core::model::audit::{AuditEntry, AuditHead};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::Stamp;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::segments::Owner;
use std::path::Path;
use std::sync::Arc;

fn open(disk: &SimDisk) -> AuditLog {
    let (disk, dir) = (Arc::new(disk.clone()), Path::new("audit"));
    AuditLog::open(disk, dir, Owner::new(1, 1), Some(64 << 10), writer_mode()).unwrap()
}

fn entries(count: u64) -> Vec<AuditEntry> {
    let mut head = AuditHead::default();
    let entry = |index| AuditEntry {
        seq: 0,
        index,
        at: Stamp::default(),
        actor: Actor::Controller,
        via: None,
        action: "grant".to_owned(),
        subject: "warm/global".to_owned(),
        detail: "a sentence with the numbers".repeat(3),
        hash: Hash::ZERO,
    };
    (0..count).map(|index| head.append(entry(index))).collect()
}

#[tokio::test(start_paused = true)]
async fn pruning_removes_whole_segments_and_later_entries_survive_a_restart() {
    let (disk, all) = (SimDisk::new(), entries(3000));
    let log = open(&disk);
    log.put(all.clone());
    log.sync().await.unwrap();
    let (before, first) = (log.segments().disk_bytes(), log.segments().first_segment());
    assert_eq!(log.remove_pruned_segments().unwrap(), 0, "nothing was pruned");
    log.mark_pruned_through(2000);
    let removed = log.remove_pruned_segments().unwrap();
    assert!(removed > 2 && log.segments().disk_bytes() < before / 2, "{removed} segments");
    assert_eq!(log.segments().first_segment(), first + removed);
    assert_eq!(log.remove_pruned_segments().unwrap(), 0);
    assert_eq!(log.read(2001, 5000).unwrap(), all[2000..]);
    log.segments().close().await.unwrap();
    drop(log);
    let log = open(&disk);
    log.mark_pruned_through(2000);
    assert_eq!(log.missing_range(3000), None);
    assert_eq!(log.read(2001, 5000).unwrap(), all[2000..]);
}

#[tokio::test(start_paused = true)]
async fn pruned_entries_are_not_reported_as_missing() {
    let all = entries(300);
    let log = open(&SimDisk::new());
    log.put(all[250..].to_vec()); // Add only the newest entries, as installing a snapshot would.
    assert_eq!(log.missing_range(300), Some(1..251));
    log.mark_pruned_through(100);
    assert_eq!(log.missing_range(300), Some(101..251));
    log.put(all[100..250].to_vec());
    assert_eq!(log.missing_range(300), None);
    log.sync().await.unwrap();
    assert_eq!(log.read(1, 1000).unwrap(), all[100..]);
}

#[tokio::test(start_paused = true)]
async fn reopened_log_reads_any_page_of_old_segments() {
    let (disk, all) = (SimDisk::new(), entries(3000));
    let log = open(&disk);
    log.put(all.clone());
    log.sync().await.unwrap();
    assert!(log.segments().current_segment() > 5);
    log.segments().close().await.unwrap();
    drop(log);
    let log = open(&disk);
    assert_eq!(log.last_contiguous_seq(), 3000);
    for from in [1, 2, 700, 701, 1999, 2990] {
        let at = from as usize - 1;
        assert_eq!(log.read(from, 50).unwrap(), all[at..3000.min(at + 50)], "from {from}");
    }
}
