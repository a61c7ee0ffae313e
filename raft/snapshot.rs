//! Snapshot files. Each is written under a temporary name, synced and renamed, and then the directory is synced.
//!
//! Invariant: a file was complete when it got its final name. Reading validates it again, so a returned snapshot is
//! intact. The two newest files are kept, so a node survives corruption of the newest if its log still reaches back to
//! the older.

use crate::codec::RaftCodecError;
use crate::error::RaftStartError;
use crate::types::{LogId, SnapshotData};
use cryptorun_platform::disk::{self, Disk};
use cryptorun_platform::segments::NoSpace;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SNAPSHOTS_KEPT: usize = 2;
pub(crate) const SUFFIX: &str = ".snapshot";

/// A directory of snapshots.
#[derive(Clone)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// A snapshot read from disk: the part that the caller decoded, and the raw bytes.
pub(crate) struct LoadedSnapshot<T> {
    pub content: T,
    pub bytes: SnapshotData,
}

impl Snapshots {
    /// Opens the directory, creating it if necessary.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, RaftStartError> {
        let failed =
            |source| RaftStartError::Disk { action: "make", path: disk.display_path(dir), source };
        disk.create_dir_all(dir).map_err(failed)?;
        Ok(Self { dir: dir.to_owned(), disk })
    }

    /// Returns the directory's path for use in messages.
    pub fn display_path(&self) -> PathBuf {
        self.disk.display_path(&self.dir)
    }

    /// Returns the newest snapshot that the `read` function can decode, skipping damaged files.
    pub(crate) fn newest<T>(
        &self,
        read: impl Fn(&[u8]) -> Result<T, RaftCodecError>,
    ) -> Result<Option<LoadedSnapshot<T>>, RaftStartError> {
        let failed = |action, path: &Path, source| RaftStartError::Disk {
            action,
            path: self.disk.display_path(path),
            source,
        };
        let names = self.file_names().map_err(|source| failed("list", &self.dir, source))?;
        for name in names.iter().rev() {
            let path = self.dir.join(name);
            let bytes = self.disk.read(&path).map_err(|source| failed("read", &path, source))?;
            match read(&bytes) {
                Ok(content) => {
                    return Ok(Some(LoadedSnapshot { content, bytes: bytes.into() }));
                }
                Err(error) => {
                    let path = self.disk.display_path(&path);
                    tracing::error!(path = %path.display(), %error, "snapshot is damaged");
                }
            }
        }
        Ok(None)
    }

    /// Writes a snapshot durably, then removes all but the two newest.
    pub(crate) fn save(&self, last: Option<LogId>, bytes: &[u8]) -> io::Result<()> {
        disk::replace(self.disk.as_ref(), &self.dir.join(file_name(last)), bytes)?;
        let names = self.file_names()?;
        let old = names.len().saturating_sub(SNAPSHOTS_KEPT);
        for name in &names[..old] {
            self.disk.remove(&self.dir.join(name))?;
        }
        if old > 0 { self.disk.sync_dir(&self.dir) } else { Ok(()) }
    }

    /// Returns the `NoSpace` error details for a snapshot of this size that does not fit on the disk.
    pub(crate) fn no_space(&self, bytes: usize) -> NoSpace {
        let free = self.disk.free_bytes(&self.dir).ok();
        NoSpace { path: self.display_path(), needed: bytes as u64, free }
    }

    /// Returns the snapshot file names, oldest first. The names are zero-padded, so they sort by index.
    fn file_names(&self) -> io::Result<Vec<String>> {
        let mut names = self.disk.list(&self.dir)?;
        names.retain(|name| name.ends_with(SUFFIX));
        names.sort();
        Ok(names)
    }
}

fn file_name(last: Option<LogId>) -> String {
    let (index, term) = last.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:010}{SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::snapshot::{AppliedState, decode_snapshot_header, encode};
    use crate::types::{LeaderId, SnapshotMeta};
    use cryptorun_core::machine::Machine;
    use cryptorun_platform::disk::{CrashSurvival, SimDisk};

    fn bytes(index: u64) -> (Option<LogId>, Vec<u8>) {
        let last = Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index));
        let meta = SnapshotMeta { last_log_id: last, ..SnapshotMeta::default() };
        let applied_state = AppliedState { meta, ..AppliedState::default() };
        (last, encode(&Machine::default(), &applied_state).expect("encodes"))
    }

    fn newest(disk: &SimDisk) -> Option<u64> {
        let kept = Snapshots::open(Arc::new(disk.clone()), Path::new("s")).expect("opens");
        let found = kept.newest(decode_snapshot_header).expect("lists");
        found.and_then(|found| found.content.meta.last_log_id).map(|id| id.index)
    }

    #[test]
    fn snapshots_survive_power_loss_and_corrupted_ones_are_skipped() {
        let disk = SimDisk::new();
        let kept = Snapshots::open(Arc::new(disk.clone()), Path::new("s")).expect("opens");
        for index in [5, 90, 700] {
            let (last, bytes) = bytes(index);
            kept.save(last, &bytes).expect("keeps");
        }
        disk.crash(CrashSurvival::Nothing);
        let disk = disk.restarted();
        assert_eq!(newest(&disk), Some(700));
        let name = Path::new("s").join(file_name(bytes(700).0));
        disk.corrupt(&name, |bytes| bytes[20] ^= 1).expect("is there");
        assert_eq!(newest(&disk), Some(90));
        let name = Path::new("s").join(file_name(bytes(90).0));
        disk.corrupt(&name, |bytes| bytes.truncate(30)).expect("is there");
        assert_eq!(newest(&disk), None);
    }
}
