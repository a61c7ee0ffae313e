//! Tracks whether the disk has space for the log's next segment.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::NoSpace;
use super::error::FileFailure;
use crate::disk::Disk;

/// Interval between retries while the disk is full.
pub const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub struct SpaceMonitor {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// Bytes needed for one segment.
    pub needed: u64,
    state: watch::Sender<Option<NoSpace>>,
}

impl SpaceMonitor {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, needed: u64) -> Self {
        Self { disk, dir, needed, state: watch::Sender::new(None) }
    }

    pub fn watch(&self) -> watch::Receiver<Option<NoSpace>> {
        self.state.subscribe()
    }

    /// Records that an operation failed because the disk is full. Logs only the first failure.
    pub fn mark_full(&self, failed: &FileFailure) {
        let path = self.disk.display_path(&self.dir);
        let now = NoSpace { path, needed: self.needed, free: self.disk.free_bytes(&self.dir).ok() };
        let first = self.state.send_replace(Some(now)).is_none();
        if first {
            let (path, cause) = (failed.path.display(), &failed.source);
            tracing::error!(%path, action = failed.action, %cause, "no space for the log; waiting");
        }
    }

    /// Records that disk space is available again.
    pub fn mark_available(&self) {
        if self.state.send_if_modified(|state| state.take().is_some()) {
            let path = self.disk.display_path(&self.dir);
            tracing::info!(path = %path.display(), "space is available again; the log resumes");
        }
    }
}
