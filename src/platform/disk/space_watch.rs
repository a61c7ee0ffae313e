//! Disk wrapper that records when any component last hit a "no space" error.

use super::{Disk, DiskFile, DiskLock, FileInfo, OpenMode, is_full};
use crate::clock::{BootTime, Clock};
use crate::lock;
use cryptorun_core::types::time::WallTime;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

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

    /// Wraps `disk` so that its "no space" errors are recorded.
    pub fn watch(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Watched { inner: disk, watch: self.clone() })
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
        Ok(Box::new(Watched { inner, watch: self.watch.clone() }))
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

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(path)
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
        self.watch.record_if_full(self.inner.fill_at(bytes, offset))
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.watch.record_if_full(self.inner.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
}
