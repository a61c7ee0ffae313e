//! Errors of the segmented log, classified by what the operator can do about them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, is_full};

/// Failure to open a log. After `Corrupt`, `Foreign`, `Newer`, `Missing` and `InUse`, the existing segments are
/// unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SegmentOpenError {
    #[error(
        "segment {segment} is damaged at offset {offset} of {path}: {why}; \
         restore this disk from a peer, do not delete the file"
    )]
    Corrupt { path: PathBuf, segment: u64, offset: u64, why: &'static str },
    #[error("{path} belongs to another owner ({found}, this is {expected}); check the data path")]
    Foreign { path: PathBuf, found: String, expected: String },
    #[error("{path} has format {found}, this version reads up to {supported}; use a newer one")]
    Newer { path: PathBuf, found: u32, supported: u32 },
    #[error("segment {segment} is missing in {dir}; restore this disk from a peer")]
    Missing { dir: PathBuf, segment: u64 },
    #[error("{path} is held by another process; stop it, or give this one its own data path")]
    InUse { path: PathBuf },
    #[error("no permission to {action} {path}; check its owner and mode")]
    Denied { action: &'static str, path: PathBuf, source: io::Error },
    #[error("no space left to {action} {path}; free some and start again")]
    Full { action: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot {action} {path}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

/// Failure to read records. It does not affect appends.
#[derive(Debug, thiserror::Error)]
pub enum SegmentReadError {
    #[error("segment {segment} was removed, the oldest is {oldest}")]
    Removed { segment: u64, oldest: u64 },
    #[error("segment {segment} cannot be read at offset {offset} of {path}: {why}")]
    Corrupt { path: PathBuf, segment: u64, offset: u64, why: &'static str },
    #[error("cannot read {path}")]
    Io { path: PathBuf, source: io::Error },
}

impl SegmentReadError {
    /// Converts an I/O error on a known segment. A missing file counts as corruption.
    pub(super) fn of(path: PathBuf, segment: u64, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::NotFound => {
                Self::Corrupt { path, segment, offset: 0, why: "the file is missing" }
            }
            _ => Self::Io { path, source },
        }
    }
}

/// The I/O error that stopped a log. It can be cloned for every waiting caller.
#[derive(Clone, Debug, thiserror::Error)]
#[error("log stopped: cannot {action} {path}")]
pub struct SegmentLogFailure {
    pub action: &'static str,
    pub path: PathBuf,
    pub source: Arc<io::Error>,
}

impl SegmentLogFailure {
    /// Wraps this failure in an `io::Error` of the same kind.
    pub fn to_io(&self) -> io::Error {
        io::Error::new(self.source.kind(), self.clone())
    }
}

/// The disk has no space for the log's next segment. The log fills its current segment, then waits, and resumes
/// automatically once space is available.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no space for the next {needed} bytes in {path}{}", free.map(|free| format!(" ({free} are free)")).unwrap_or_default())]
pub struct NoSpace {
    pub path: PathBuf,
    pub needed: u64,
    /// Free bytes on the disk, if known.
    pub free: Option<u64>,
}

impl NoSpace {
    /// Wraps this value in an `io::Error` of kind `StorageFull`.
    pub fn to_io(&self) -> io::Error {
        io::Error::new(io::ErrorKind::StorageFull, self.clone())
    }
}

/// A disk error with the operation and file that caused it.
#[derive(Debug)]
pub(super) struct FileFailure {
    pub action: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

impl FileFailure {
    /// Returns whether the operation can be retried once the disk has space. A sync cannot, because its failure leaves
    /// earlier writes in an unknown state.
    pub fn is_retryable(&self) -> bool {
        is_full(&self.source) && self.action != SYNC_ACTION
    }
}

/// The value of [`FileFailure::action`] for a failed sync.
pub(super) const SYNC_ACTION: &str = "sync";

/// Adds the operation and path to an I/O error: `disk.remove(path).file_context(disk, "remove", path)?`.
pub(super) trait IoContext<T> {
    fn file_context(
        self,
        disk: &dyn Disk,
        action: &'static str,
        path: &Path,
    ) -> Result<T, FileFailure>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn file_context(
        self,
        disk: &dyn Disk,
        action: &'static str,
        path: &Path,
    ) -> Result<T, FileFailure> {
        self.map_err(|source| FileFailure { action, path: disk.display_path(path), source })
    }
}

impl From<FileFailure> for SegmentLogFailure {
    fn from(FileFailure { action, path, source }: FileFailure) -> Self {
        Self { action, path, source: Arc::new(source) }
    }
}

impl From<FileFailure> for SegmentOpenError {
    fn from(FileFailure { action, path, source }: FileFailure) -> Self {
        match source.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                Self::Denied { action, path, source }
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full { action, path, source }
            }
            _ => Self::Io { action, path, source },
        }
    }
}
