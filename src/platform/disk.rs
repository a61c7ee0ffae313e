//! File system abstraction for crash-safe code. All paths are relative to one root.
//!
//! Guarantees of both the real and the simulated disk (one contract test covers both):
//! 1. A write is durable only once [`DiskFile::sync_data`] has returned.
//! 2. A file creation, rename or removal is durable once [`Disk::sync_dir`] has returned for its directory. New
//!    directories are durable on return.
//! 3. Errors do not name the file; the caller adds the path with [`Disk::display_path`].
//!
//! All operations block, so async callers must keep them short or use a separate thread. Append mode, permissions,
//! links and memory maps are deliberately unsupported.

pub mod private;
mod real;
mod sim;
pub mod space_watch;
mod stream;

use cryptorun_core::model::disk_space::DiskSpace;
use std::io;
use std::path::{Path, PathBuf};

use cryptorun_core::types::time::WallTime;

pub use real::RealDisk;
pub use sim::{Access, CrashSurvival, DeniedAccess, DiskFault, SimDisk};
pub use space_watch::SpaceWatch;
pub use stream::FileStream;

/// The unit in which file systems write, in bytes. No common device has larger sectors.
pub const BLOCK_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates a file for reading and writing, accessible only to its owner. Fails if the file exists.
    Create,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileInfo {
    pub bytes: u64,
    /// Time of the last write, unless [`Disk::set_modified`] has set another time since.
    pub modified: WallTime,
}

pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents, accessible only to the owner. They are durable on return.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files in a directory, excluding subdirectories.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Returns the names of the directories in a directory, sorted.
    fn list_dirs(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn file_info(&self, path: &Path) -> io::Result<FileInfo>;
    /// Sets a file's modification time. A rename keeps it.
    fn set_modified(&self, path: &Path, at: WallTime) -> io::Result<()>;
    /// Syncs the contents and times of several files, overlapping the waits where the device can.
    fn sync_files(&self, paths: &[&Path]) -> io::Result<()>;
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    fn open(&self, path: &Path, open: OpenMode) -> io::Result<Box<dyn DiskFile>>;
    /// Renames a file, atomically replacing `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Locks a file, creating it if missing, until the guard is dropped or the process exits. Fails with `WouldBlock`
    /// if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Returns the size and the available bytes of the file system that contains `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.space(path)?.free)
    }
    /// Returns `path` joined to the root, for use in messages.
    fn display_path(&self, path: &Path) -> PathBuf;
}

/// Guard that releases the lock from [`Disk::lock`] when dropped.
pub trait DiskLock: Send + Sync {}

pub trait DiskFile: Send {
    /// Reads until the buffer is full or the file ends, and returns the number of bytes read.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes`. After an error, any part may have been written.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all writes and the file length durable. After an error, the state of every write since the last successful
    /// sync is unknown, so the caller must stop rather than retry.
    fn sync_data(&mut self) -> io::Result<()>;
    /// Like [`Self::write_at`], for a range that small writes will replace later.
    fn fill_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Replaces a file atomically, so that a crash leaves either the old or the new contents. Writes and syncs a temporary
/// file, renames it, and syncs the directory.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let mut temporary = name.to_os_string();
    temporary.push(".new");
    let temporary = path.with_file_name(temporary);
    if disk.exists(&temporary)? {
        disk.remove(&temporary)?; // A crash left this temporary file behind.
    }
    let mut file = disk.open(&temporary, OpenMode::Create)?;
    let written = file.write_at(bytes, 0).and_then(|()| file.sync_data());
    if let Err(error) = written.and_then(|()| disk.rename(&temporary, path)) {
        let _ = disk.remove(&temporary); // Do not let the partial file use up disk space.
        return Err(error);
    }
    disk.sync_dir(path.parent().unwrap_or(Path::new("")))
}

/// Creates an empty file in place of any file of that name. Nothing is synced.
pub fn overwrite(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn DiskFile>> {
    match disk.open(path, OpenMode::Create) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove(path)?;
            disk.open(path, OpenMode::Create)
        }
        opened => opened,
    }
}

/// Returns whether the error means that the disk or quota is full. Unlike other disk errors, this one is transient.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod contract;
