//! Checks that the kept backups are of use: reads the older ones back, and restores the newest on trial.

use super::extent::{ScopeExtent, scope_of};
use super::manifest::{Manifest, StoredFile, table_file};
use super::record::BackupRecord;
use super::{Backups, Progress, WORK_FOLDER, with_path};
use crate::storage::fenced_log::sqlite::Snapshot;
use crate::tiers::cold::storage::{host_disk, none_if_not_found};
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

const TRIAL_INTERVAL: Millis = Millis::days(7);

impl Backups {
    /// Reads back the chunks that only backups other than `newest` have.
    ///
    /// # Errors
    /// Fails if one of them is damaged. The worker's data has changed since, so no later backup can repair it.
    pub fn verify_older(&self, newest: &Manifest, progress: Progress<'_>) -> io::Result<()> {
        let (catalog, mut read) = (self.catalog()?, BTreeSet::from_iter(newest.chunks().copied()));
        let mut damaged = Vec::from_iter(catalog.unreadable.keys());
        for name in catalog.backups.keys() {
            let mut manifest = self.manifest(name)?;
            manifest.files.iter_mut().for_each(|file| file.chunks.retain(|it| read.insert(*it)));
            if self.verify(&manifest, progress)?.iter().any(|it| !it.is_restorable) {
                damaged.push(name);
            }
        }
        damaged.first().map_or(Ok(()), |name| {
            let address = self.address();
            Err(io::Error::other(format!(
                "the older backup {name} is damaged; check the storage, and delete {address}/backups/{name}.json"
            )))
        })
    }

    /// Restores a backup on trial, unless one was tried within a week. Only one file or store is on the disk at a time.
    ///
    /// # Errors
    /// Fails if a restored file or store differs from what the backup states.
    pub fn try_restore(
        &self,
        manifest: &Manifest,
        now: WallTime,
        progress: Progress<'_>,
    ) -> io::Result<()> {
        let record = BackupRecord::read(&self.data_folder);
        if record.tried_at.is_some_and(|at| at <= now && now.since(at) < TRIAL_INTERVAL) {
            return Ok(());
        }
        let folder = self.data_folder.join(WORK_FOLDER).join("trial");
        let is_one_store = |a: &StoredFile, b: &StoredFile| a.path == format!("{}-wal", b.path);
        for files in manifest.files.chunk_by(is_one_store) {
            let tried = self.try_files(manifest, files, &folder, progress);
            none_if_not_found(fs::remove_dir_all(&folder)).map_err(with_path(&folder))?;
            let name = manifest.name();
            tried.map_err(|error| {
                io::Error::other(format!("cannot restore backup {name}: {error}"))
            })?;
        }
        BackupRecord { tried_at: Some(now), ..record }.save(&self.data_folder)
    }

    fn try_files(
        &self,
        manifest: &Manifest,
        files: &[StoredFile],
        folder: &Path,
        progress: Progress<'_>,
    ) -> io::Result<()> {
        let Some(file) = files.last() else { return Ok(()) };
        let wrong = |what: &str| io::Error::other(format!("{} {what}", file.path));
        if host_disk().free_bytes(&self.data_folder)? / 2 < file.bytes {
            return Err(wrong("would take over half of the free space"));
        }
        if !self.fetch_all(files, folder, progress)?.is_empty() {
            return Err(wrong("is damaged"));
        }
        let path = folder.join(&file.path);
        if let Some(listed) = table_file(&file.path) {
            let hash = blake3::Hasher::new().update_reader(fs::File::open(&path)?)?.finalize();
            if listed.hash.0 != *hash.as_bytes() {
                return Err(wrong("differs from the hash in its name"));
            }
        }
        let scope =
            file.path.strip_suffix(".sqlite").and_then(|it| scope_of(it.split_once('/')?.0));
        let Some((scope, stated)) = scope.and_then(|it| manifest.scopes.get_key_value(&it)) else {
            return Ok(());
        };
        let store =
            Snapshot::of(&path).map_err(|error| wrong(&format!("does not open: {error}")))?;
        let verdict =
            store.db.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));
        let extent = ScopeExtent::read(scope.tier, &store, manifest.at);
        match verdict.is_ok_and(|it| it == "ok")
            && extent.is_ok_and(|it| it.position == stated.position)
        {
            true => Ok(()),
            false => Err(wrong("lacks the records that the backup states")),
        }
    }
}
