//! Online backups of a worker's data folder (`docs/runbooks/lost-hosts.md`).
//!
//! A backup is a manifest that lists each file as chunks. Chunks are named by their hash and shared between backups, so
//! only changes are written. The manifest is written last, which makes a backup atomic. All calls block.
//!
//! Invariants:
//! 1. A backup is deleted only after a complete one that continues each of its scopes has been written.
//! 2. Listing, verifying and restoring write nothing to the place of the backups.

mod capture;
mod catalog;
mod chunk_writer;
mod create;
mod extent;
mod manifest;
mod readable;
mod record;
mod repository;
mod restore;
mod schedule;
#[cfg(test)]
mod tests;
mod trial;
mod verify;

pub use catalog::{Catalog, CatalogEntry, DefaultBackup};
pub use chunk_writer::ChunkTotals;
pub use create::{BackupRequest, Created};
pub use extent::ScopeExtent;
pub use manifest::{BackupOwner, Manifest};
pub(crate) use record::{backup_states, export_backup_metrics};
pub use restore::Restored;
pub(crate) use schedule::BackupSchedule;
pub use verify::DamagedFile;

use crate::app::run::owner_tag;
use crate::replication::outlets::{Outlet, OutletKind};
use crate::tiers::cold::bucket::BucketSettings;
use crate::tiers::cold::storage::{DiskStorage, host_disk};
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::{DiskLock, private};
use cryptorun_platform::identity::SpiffeId;
use repository::Repository;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Name of the file that holds the cluster's state, in a backup and in a restored data folder.
pub const CLUSTER_STATE: &str = "cluster.backup";
/// Name of the file that holds the start time of the last complete backup.
const LAST_BACKUP: &str = "last-backup";
/// Subfolder of the data folder for the backup lock, the record of the last backup, and temporary files.
const WORK_FOLDER: &str = ".backup";
/// Subfolder of the data folder for the event log.
const EVENT_LOG: &str = "queue";

/// Called with the path of each file, or with the name of another step.
pub type Progress<'a> = &'a mut dyn FnMut(&str);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub destination: Option<Destination>,
    /// The region in which a destination folder's volume is declared to be.
    pub folder_region: Option<RegionName>,
    /// The number of latest backups to retain, and of days whose last backup is retained.
    pub keep: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Folder(PathBuf),
    Bucket(BucketSettings),
}

/// What a command does with the backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupAccess {
    /// Listing and verifying, which take no lock.
    Read,
    /// Restoring, which locks the data folder against other backup commands.
    Restore,
    /// Taking a backup, which also writes to the destination.
    Create,
    /// Taking a backup that the cluster has ordered. Other commands wait for it instead of failing.
    CreateScheduled,
}

/// One worker's backups.
pub struct Backups {
    data_folder: PathBuf,
    repository: Repository,
    owner: BackupOwner,
    _locks: (Option<Box<dyn DiskLock>>, Option<fs::File>),
}

impl Destination {
    /// Describes where the backups go. A folder is on the host of the worker, which is in `own`.
    pub fn outlet(&self, own: &RegionName) -> Outlet {
        match self {
            Self::Folder(folder) => Outlet {
                kind: OutletKind::Backups,
                name: folder.display().to_string(),
                region: own.clone(),
            },
            Self::Bucket(bucket) => bucket.outlet(OutletKind::Backups),
        }
    }
}

impl Backups {
    /// Opens the backups of the worker `id`, whose data folder is `data`.
    ///
    /// # Errors
    /// Fails if the destination is unusable, or if a lock is needed and another backup command has it.
    pub fn open(
        data: &Path,
        destination: &Destination,
        id: &SpiffeId,
        owner: BackupOwner,
        access: BackupAccess,
    ) -> io::Result<Self> {
        let (work, name) =
            (data.join(WORK_FOLDER), format!("{}.{}.{}", id.cluster, id.region, id.id));
        let is_writer = matches!(access, BackupAccess::Create | BackupAccess::CreateScheduled);
        let mut locks = (None, None);
        if access != BackupAccess::Read {
            private::create_folder(&work).map_err(with_path(&work))?;
            let path = work.join("scheduled");
            let turn = fs::File::create(&path)
                .and_then(|it| it.lock().map(|()| it))
                .map_err(with_path(&path))?;
            let lock = lock_file(&work.join("lock"), "another backup command is running")?;
            locks = (Some(lock), (access == BackupAccess::CreateScheduled).then_some(turn));
        }
        let repository = match destination {
            Destination::Folder(folder) => {
                // The folder is not created here: a missing folder usually means an unmounted volume.
                if matches!(folder.try_exists(), Ok(false)) {
                    let text = format!(
                        "the backup folder {} does not exist; mount its volume, or create it",
                        folder.display()
                    );
                    return Err(io::Error::new(io::ErrorKind::NotFound, text));
                }
                let resolved = fs::canonicalize(folder).map_err(with_path(folder))?;
                if fs::canonicalize(data).is_ok_and(|data| resolved.starts_with(data)) {
                    let text = format!("{} is inside the data folder", folder.display());
                    return Err(io::Error::other(text));
                }
                let root = folder.join(name);
                if is_writer {
                    private::create_folder(&root).map_err(with_path(&root))?;
                }
                // Another host may write to the same folder.
                let staged = root.join(format!(".staged-{}", crate::app::run::instance_id(data)));
                Repository::new(Box::new(DiskStorage::new(host_disk(), root)), staged)
            }
            Destination::Bucket(bucket) => {
                let writer = is_writer.then(|| owner_tag(&id.cluster, &id.id));
                Repository::new(bucket.open(Path::new(&name), writer)?, work.join("staged"))
            }
        };
        Ok(Self { data_folder: data.to_owned(), repository, owner, _locks: locks })
    }

    /// Returns the folder or bucket address of these backups.
    pub fn address(&self) -> String {
        self.repository.address()
    }

    /// Reads all manifests, without their lists of files.
    pub fn catalog(&self) -> io::Result<Catalog> {
        let last = record::last_backup(&self.data_folder);
        Ok(Catalog::read(&self.repository)?.of(&self.owner, last))
    }

    /// Reads a backup's manifest. Fails if there is no such backup or the manifest is damaged.
    pub fn manifest(&self, name: &str) -> io::Result<Manifest> {
        self.repository.manifest(name)
    }
}

fn lock_file(path: &Path, in_use: &str) -> io::Result<Box<dyn DiskLock>> {
    host_disk().lock(path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other(in_use.to_owned()),
        _ => with_path(path)(error),
    })
}

/// Returns a function that prefixes an I/O error with `path`.
fn with_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
