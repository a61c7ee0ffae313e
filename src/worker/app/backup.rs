//! Online backups of a worker's data folder (`docs/runbooks/lost-hosts.md`).
//!
//! A backup is a manifest that lists each file as chunks. Chunks are named by their hash and shared between backups, so
//! only changes are written. The manifest is written last, which makes a backup atomic. All calls block.

mod capture;
mod repository;
mod restore;
#[cfg(test)]
mod tests;

pub use repository::Manifest;

use crate::app::run::owner_tag;
use crate::app::settings::WorkerSettings;
use crate::tiers::cold::bucket::BucketSettings;
use crate::tiers::cold::storage::{DiskStorage, host_disk, none_if_not_found};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk::{self, DiskLock, private};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::metrics::Metrics;
use repository::Repository;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Name of the file that holds the cluster's state, in a backup and in a restored data folder.
pub const CLUSTER_STATE: &str = "cluster.backup";
/// Name of the file that holds the start time of the last complete backup.
const LAST_BACKUP: &str = "last-backup";
/// Subfolder of the data folder for the backup lock and temporary files.
const WORK_FOLDER: &str = ".backup";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub destination: Option<Destination>,
    /// The number of backups to retain.
    pub keep: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Folder(PathBuf),
    Bucket(BucketSettings),
}

/// One worker's backups. A file lock limits access to one process at a time.
pub struct Backups {
    data_folder: PathBuf,
    repository: Repository,
    _lock: Box<dyn DiskLock>,
}

impl Backups {
    /// Opens the backups of the worker `id`, whose data folder is `data`.
    ///
    /// # Errors
    /// Fails if the destination is unusable or another backup command is running.
    pub fn open(data: &Path, destination: &Destination, id: &SpiffeId) -> io::Result<Self> {
        let (work, name) =
            (data.join(WORK_FOLDER), format!("{}.{}.{}", id.cluster, id.region, id.id));
        private::create_folder(&work).map_err(with_path(&work))?;
        let lock = lock_file(&work.join("lock"), "another backup command is running")?;
        let repository = match destination {
            Destination::Folder(folder) => {
                // The folder is not created here: a missing folder usually means an unmounted volume.
                let resolved = fs::canonicalize(folder).map_err(with_path(folder))?;
                if resolved.starts_with(fs::canonicalize(data)?) {
                    let text = format!("{} is inside the data folder", folder.display());
                    return Err(io::Error::other(text));
                }
                let root = folder.join(name);
                private::create_folder(&root).map_err(with_path(&root))?;
                let staged = root.join(".staged");
                Repository::new(Box::new(DiskStorage::new(host_disk(), root)), staged)
            }
            Destination::Bucket(bucket) => Repository::new(
                bucket.open(Path::new(&name), owner_tag(&id.cluster, &id.id))?,
                work.join("staged"),
            ),
        };
        Ok(Self { data_folder: data.to_owned(), repository, _lock: lock })
    }

    /// Returns the folder or bucket address of these backups.
    pub fn address(&self) -> String {
        self.repository.address()
    }

    /// Returns the path at which to save the cluster's state so that the next backup includes it.
    ///
    /// # Errors
    /// Fails if a stale file at that path cannot be removed.
    pub fn cluster_state_file(&self) -> io::Result<PathBuf> {
        let path = self.data_folder.join(WORK_FOLDER).join(CLUSTER_STATE);
        for stale in [path.clone(), path.with_extension("backup.part")] {
            none_if_not_found(fs::remove_file(&stale)).map_err(with_path(&stale))?;
        }
        Ok(path)
    }

    /// Writes a backup, calling `progress` with each file's path. Returns the manifest and the number of new bytes.
    ///
    /// # Errors
    /// Fails if a file is unreadable or damaged, or the destination cannot be written.
    pub fn create(
        &mut self,
        now: WallTime,
        progress: &mut dyn FnMut(&str),
    ) -> io::Result<(Manifest, u64)> {
        let previous = self.repository.begin(now)?;
        let files = capture::capture_folder(
            &self.data_folder,
            previous.as_ref(),
            &mut self.repository,
            progress,
        )?;
        let manifest = Manifest::new(now, files);
        let new_bytes = self.repository.commit(&manifest)?;
        Ok((manifest, new_bytes))
    }

    /// Records a backup as the last complete one, and deletes all but the newest `keep` backups.
    pub fn mark_complete_and_prune(&self, manifest: &Manifest, keep: usize) -> io::Result<()> {
        let started_at = manifest.at.to_string();
        disk::replace(&*host_disk(), &self.data_folder.join(LAST_BACKUP), started_at.as_bytes())?;
        self.repository.prune(keep, &manifest.name())
    }

    /// Returns the backups' names, oldest first.
    pub fn backup_names(&self) -> io::Result<Vec<String>> {
        self.repository.backup_names()
    }

    /// Reads a backup's manifest. Fails if there is no such backup or the manifest is damaged.
    pub fn manifest(&self, name: &str) -> io::Result<Manifest> {
        self.repository.manifest(name)
    }
}

/// Exports the age of the last complete backup. The age is infinite if backups are configured but none exists.
pub(crate) fn export_backup_age(
    metrics: &Metrics,
    settings: &WorkerSettings,
    clock: Arc<dyn Clock>,
) {
    let (path, region) = (settings.data.join(LAST_BACKUP), settings.region.clone());
    let never = settings.backup.destination.as_ref().map(|_| f64::INFINITY);
    metrics.on_render(move |page| {
        let last =
            fs::read_to_string(&path).ok().and_then(|text| WallTime::parse(text.trim()).ok());
        match last.map(|at| clock.wall().since(at).to_duration().as_secs_f64()).or(never) {
            Some(age) => page.backup_age_seconds.set([region.as_str()], age),
            None => page.backup_age_seconds.remove([region.as_str()]),
        }
    });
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
