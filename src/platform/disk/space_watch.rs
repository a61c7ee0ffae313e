//! Watches a disk's space: measures it, records the last "no space" error, and keeps a reserve for the host's node.

use super::{Disk, DiskFile, DiskLock, FileInfo, OpenMode, is_full};
use crate::clock::{BootTime, Clock};
use crate::lock;
use cryptorun_core::model::disk_space::DiskSpace;
use cryptorun_core::types::time::WallTime;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

const MEASURE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);
/// The reserve is a hundredth of the volume, and at most this. It holds several of a node's segments and snapshots.
const RESERVE_BYTES_MAX: u64 = 512 << 20;

/// Keeps `latest` at the space of a platform's disk. A report reads that, because the disk may hang.
pub async fn measure_space(platform: &crate::Platform, latest: &Arc<Mutex<Option<DiskSpace>>>) {
    loop {
        let (disk, latest) = (Arc::clone(&platform.disk), Arc::clone(latest));
        let measure = move || {
            // Whole megabytes keep most reports unchanged.
            let space =
                disk.space(Path::new("")).map(|it| DiskSpace { free: it.free >> 20 << 20, ..it });
            *lock(&latest) = space.ok();
        };
        _ = platform.spawn.blocking(Box::new(measure)).await;
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

/// The time of the last "no space" error on the disks that it watches. Clones share it.
#[derive(Clone)]
pub struct SpaceWatch {
    clock: Arc<dyn Clock>,
    last_full: Arc<Mutex<Option<BootTime>>>,
}

impl SpaceWatch {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last_full: Arc::default() }
    }

    /// Wraps `disk` so that its "no space" errors are recorded, and so that no log gets a new segment out of the reserve.
    /// Without room in its logs, a worker stops writing altogether.
    pub fn watch(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Watched { inner: Arc::clone(&disk), disk, watch: self.clone() })
    }

    pub fn last_full(&self) -> Option<BootTime> {
        *lock(&self.last_full)
    }

    fn record_if_full<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(is_full) {
            *lock(&self.last_full) = Some(self.clock.boot());
        }
        result
    }
}

struct Watched<T> {
    inner: T,
    disk: Arc<dyn Disk>,
    watch: SpaceWatch,
}

impl Disk for Watched<Arc<dyn Disk>> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.watch.record_if_full(self.inner.create_dir_all(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list_dirs(dir)
    }

    fn file_info(&self, path: &Path) -> io::Result<FileInfo> {
        self.inner.file_info(path)
    }

    fn set_modified(&self, path: &Path, at: WallTime) -> io::Result<()> {
        self.watch.record_if_full(self.inner.set_modified(path, at))
    }

    fn sync_files(&self, paths: &[&Path]) -> io::Result<()> {
        self.watch.record_if_full(self.inner.sync_files(paths))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.inner.read(path)
    }

    fn open(&self, path: &Path, open: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let inner = self.watch.record_if_full(self.inner.open(path, open))?;
        Ok(Box::new(Watched { inner, disk: Arc::clone(&self.disk), watch: self.watch.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.watch.record_if_full(self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.watch.record_if_full(self.inner.remove(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.watch.record_if_full(self.inner.sync_dir(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.watch.record_if_full(self.inner.lock(path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner.space(path)
    }

    fn display_path(&self, path: &Path) -> PathBuf {
        self.inner.display_path(path)
    }
}

impl DiskFile for Watched<Box<dyn DiskFile>> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.watch.record_if_full(self.inner.write_at(bytes, offset))
    }

    fn fill_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let is_reserve = |it: DiskSpace| it.free < RESERVE_BYTES_MAX.min(it.size / 100);
        let is_refused = self.disk.space(Path::new("")).is_ok_and(is_reserve)
            && offset + bytes.len() as u64 > self.inner.len()?;
        self.watch.record_if_full(match is_refused {
            true => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "no space left beside the node's reserve",
            )),
            false => self.inner.fill_at(bytes, offset),
        })
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.watch.record_if_full(self.inner.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn log_does_not_grow_into_the_reserve() {
        let disk = SimDisk::new();
        let watch = SpaceWatch::new(crate::Platform::real("".into()).clock);
        let mut file =
            watch.watch(Arc::new(disk.clone())).open(Path::new("a.seg"), OpenMode::Create).unwrap();
        for (free, fits) in [(600 << 20, true), (400 << 20, false)] {
            disk.set_reported_space(Some(DiskSpace { free, size: 100 << 30 }));
            assert_eq!(file.fill_at(&[0; 8], file.len().unwrap()).is_ok(), fits);
            assert_eq!(watch.last_full().is_none(), fits);
        }
    }
}
