//! Tests that fail the disk and restart the worker after each possible number of writes. Readers must never see a
//! version without its files, and no file may be sent twice.

use super::*;
use crate::tiers::cold::storage::{ObjectInfo, Storage};
use std::io;

/// Storage that reports a full disk after `left` more writes.
pub(super) struct FailingStorage {
    pub disk: DiskStorage,
    pub left: Arc<AtomicUsize>,
}

impl FailingStorage {
    fn count_write(&self) -> io::Result<()> {
        let left = self.left.load(Ordering::Relaxed);
        self.left.store(left.saturating_sub(1), Ordering::Relaxed);
        if left == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Storage for FailingStorage {
    fn address(&self, name: &str) -> String {
        self.disk.address(name)
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.disk.path(name)
    }

    fn len(&self, name: &str) -> io::Result<Option<u64>> {
        self.disk.len(name)
    }

    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>> {
        self.disk.read(name, from, max)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>> {
        self.disk.list(folder)
    }

    fn create(&self, staged: &Path, name: &str) -> io::Result<bool> {
        self.count_write()?;
        self.disk.create(staged, name)
    }

    fn create_all(&self, files: &[(PathBuf, String)]) -> io::Result<Vec<bool>> {
        files.iter().map(|(staged, name)| self.create(staged, name)).collect()
    }

    fn replace(&self, staged: &Path, name: &str) -> io::Result<()> {
        self.count_write()?;
        self.disk.replace(staged, name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.count_write()?;
        self.disk.remove(name)
    }

    fn close(&self) {}
}

/// Asserts that every published version's files exist with the right length.
fn assert_published_files_exist(site: &Site) {
    let table = site.folder.path().join(TRADES);
    for entry in table.join("_delta_log").read_dir().into_iter().flatten() {
        let entry = std::fs::read(entry.unwrap().path()).unwrap();
        for file in Version::parse(0, &entry).unwrap().files {
            assert_eq!(table.join(file.path()).metadata().unwrap().len(), file.bytes);
        }
    }
}

/// The number of versions written before compaction.
const VERSIONS: u64 = 3;
const DAYS: u64 = 2;

/// Advances the clock past all days, and compacts each into one file. Returns `false` if the disk fails.
async fn compact_all_days(site: &Site, writer: &mut TableWriter) -> bool {
    site.clock.advance(Duration::from_secs(DAYS * 24 * 60 * 60));
    while site.live_files().await.len() as u64 > DAYS {
        let Ok(ready) = writer.next_maintenance_write(token(1)).await else { return false };
        if ready.row_count > 0 {
            site.write(ready).await;
        } else if site.writes_left.load(Ordering::Relaxed) == 0 {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    true
}

/// Writes, replicates, publishes and compacts versions that each span two days. Returns `false` if a disk fails.
async fn run_workload(
    sites: [&Site; 2],
    writer: &mut TableWriter,
    follower: &mut Follower,
    ingested: &mut u64,
) -> bool {
    loop {
        writer.drain_input().await.unwrap();
        let Ok(ready) = writer.drain(WallTime(0), token(1)).await else { return false };
        if ready.row_count > 0 {
            sites[0].write(ready).await;
        }
        if *ingested == VERSIONS && !compact_all_days(sites[0], writer).await {
            return false;
        }
        loop {
            match step(follower).await {
                FollowStep::CaughtUp => break,
                FollowStep::Failed(_) => return false,
                _ => {}
            }
        }
        for site in sites {
            match site.replica.scan(ScanOptions::default()).await {
                Ok(found) if found.values().all(|table| table.missing == 0) => {}
                _ => return false,
            }
        }
        if *ingested == VERSIONS {
            return true;
        }
        // Trade id 10 is at midnight.
        sites[0].ingest_trades(8 - *ingested..9 - *ingested).await;
        sites[0].ingest_trades(20 + *ingested..21 + *ingested).await;
        *ingested += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_never_exposes_partial_versions_or_resends_files() {
    for ends in [0, 1] {
        for steps in 0.. {
            let (mut east, mut west, mut writer, mut follower) = two_regions().await;
            let left = [&east, &west][ends].writes_left.clone();
            left.store(steps, Ordering::Relaxed);
            let (mut ingested, mut has_ended) = (0, false);
            while !run_workload([&east, &west], &mut writer, &mut follower, &mut ingested).await {
                assert!(!has_ended, "a write failed after the disk recovered");
                has_ended = true;
                left.store(usize::MAX, Ordering::Relaxed);
                for site in [&mut east, &mut west] {
                    assert_published_files_exist(site);
                    site.replica = replica(&site.sink, &site.copier, &site.session, &site.clock);
                    site.clock.advance(Duration::from_secs(60));
                }
                writer.end();
                writer.begin().await.unwrap();
            }
            let mut size = 0;
            for site in [&east, &west] {
                assert_published_files_exist(site);
                let (versions, fetched, missing) = site.scan_counts(true).await;
                assert!(versions > VERSIONS, "compaction adds a version");
                assert_eq!((fetched, missing), (0, 0), "ended after {steps}");
                assert_eq!(site.live_files().await.len() as u64, DAYS);
                let mut ids = site.trade_ids().await;
                ids.sort_unstable();
                assert_eq!(ids, [6, 7, 8, 20, 21, 22]);
                size = site.files().iter().map(|file| file.metadata().unwrap().len()).sum();
            }
            assert_eq!(
                west.peer_link.file_bytes_received.load(Ordering::Relaxed) as u64,
                size,
                "after {steps}"
            );
            if !has_ended {
                assert!(steps as u64 >= 3 * VERSIONS, "each version has two files and an entry");
                break;
            }
        }
    }
}
