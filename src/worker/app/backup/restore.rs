//! Restores a backup into the data folder of a stopped worker.
//!
//! A damaged chunk does not stop a restore. The file is taken from an earlier backup if that is safe. Otherwise a table
//! file is left out and any other file gets zeros there, both of which the worker finds and repairs.

use super::catalog::Catalog;
use super::manifest::{Manifest, StoredFile, table_file};
use super::record::BackupRecord;
use super::{Backups, CLUSTER_STATE, Progress, WORK_FOLDER, lock_file, with_path};
use crate::scope::roster::file::{self as roster_file, ROSTER_FILE};
use crate::tiers::cold::storage::{
    MAX_CONCURRENT_REQUESTS, PART_BYTES, none_if_not_found, parallel_map,
};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::private;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

#[derive(Debug, Default)]
pub struct Restored {
    /// The folder to which the previous contents were moved, if there were any.
    pub aside: Option<PathBuf>,
    /// The files that are missing or have a hole.
    pub damaged: BTreeSet<String>,
    /// The files and scope folders that come from an earlier backup, each with that backup's name.
    pub substituted: BTreeMap<String, String>,
    /// The number of table files, table versions and forks that only the previous contents had.
    pub kept_files: u64,
    pub has_cluster_state: bool,
}

impl Restored {
    /// Returns whether the data folder has everything that the worker had when it took the backup.
    pub fn is_whole(&self, manifest: &Manifest) -> bool {
        self.damaged.is_empty()
            && self.substituted.is_empty()
            && manifest.problems.as_ref().is_none_or(Vec::is_empty)
    }
}

impl Backups {
    /// Restores a backup. The data folder changes only after every readable file has been fetched and verified.
    ///
    /// # Errors
    /// Fails if the worker is running, the folder has data and `replace` is false, or the backups are out of reach.
    pub fn restore(
        &self,
        manifest: &Manifest,
        replace: bool,
        now: WallTime,
        progress: Progress<'_>,
    ) -> io::Result<Restored> {
        let _worker =
            lock_file(&self.data_folder.join("lock"), "the worker is running; stop it first")?;
        let present = contents(&self.data_folder)?;
        if !present.is_empty() && !replace {
            let text = format!(
                "{} is not empty; --replace moves its contents aside",
                self.data_folder.display()
            );
            return Err(io::Error::other(text));
        }
        let fetched = self.data_folder.join(WORK_FOLDER).join("restored");
        none_if_not_found(fs::remove_dir_all(&fetched)).map_err(with_path(&fetched))?;
        private::create_folder(&fetched)?;
        let mut restored = Restored {
            damaged: self.fetch_all(&manifest.files, &fetched, progress)?,
            ..Restored::default()
        };
        self.substitute(manifest, &fetched, &mut restored, progress)?;
        self.keep_newer_roster(&fetched)?;
        private::sync(files_below(&fetched)?.iter().map(PathBuf::as_path))?;
        self.keep_survivors(&present, &fetched, &mut restored)?;
        restored.has_cluster_state = fetched.join(CLUSTER_STATE).exists();
        restored.aside =
            (!present.is_empty()).then(|| self.data_folder.join(format!(".replaced-{}", now.0)));
        if let Some(aside) = &restored.aside {
            private::create_folder(aside)?;
            move_all(&present, aside)?;
        }
        move_all(&contents(&fetched)?, &self.data_folder)?;
        if manifest.problems().is_empty() {
            let damaged_files = restored.damaged.len() as u64;
            let record =
                BackupRecord { verified_at: Some(now), damaged_files, ..self.record_of(manifest) };
            let files = manifest.files.iter().filter(|it| restored.damaged.contains(&it.path));
            let damaged_chunks = files.flat_map(|it| it.chunks.iter().copied()).collect();
            BackupRecord { damaged_chunks, ..record }.save_as_last(&self.data_folder)?;
        }
        Ok(restored)
    }

    /// Takes from an earlier backup of the same data what cannot be used with a hole: the cluster's state, also if this
    /// backup failed to save it, and a warm scope whose store is damaged. Later trades can be fetched again.
    fn substitute(
        &self,
        manifest: &Manifest,
        fetched: &Path,
        restored: &mut Restored,
        progress: Progress<'_>,
    ) -> io::Result<()> {
        let stores =
            restored.damaged.iter().filter(|it| it.starts_with("warm-") && it.contains(".sqlite"));
        let mut wanted: BTreeSet<String> =
            stores.filter_map(|it| Some(it.split_once('/')?.0.to_owned())).collect();
        let has_failed = !manifest.has_cluster_state() && !manifest.problems().is_empty();
        wanted.extend(
            (has_failed || restored.damaged.contains(CLUSTER_STATE))
                .then(|| CLUSTER_STATE.to_owned()),
        );
        if wanted.is_empty() {
            return Ok(());
        }
        let trial = fetched.with_file_name("substitute");
        for name in Catalog::read(&self.repository)?.backups.keys().rev() {
            if wanted.is_empty() || !manifest.supersedes.contains(name) {
                continue;
            }
            let earlier = self.manifest(name)?;
            for part in wanted.clone() {
                let is_inside = |path: &str| Path::new(path).starts_with(&part);
                let files: Vec<StoredFile> =
                    earlier.files.iter().filter(|it| is_inside(&it.path)).cloned().collect();
                none_if_not_found(fs::remove_dir_all(&trial))?;
                if files.is_empty() || !self.fetch_all(&files, &trial, progress)?.is_empty() {
                    continue;
                }
                if fetched.join(&part).is_dir() {
                    fs::remove_dir_all(fetched.join(&part))?;
                }
                fs::rename(trial.join(&part), fetched.join(&part))?;
                restored.damaged.retain(|it| !is_inside(it));
                wanted.remove(&part);
                restored.substituted.insert(part, name.clone());
            }
        }
        none_if_not_found(fs::remove_dir_all(&trial))?;
        if wanted.contains(CLUSTER_STATE) {
            none_if_not_found(fs::remove_file(fetched.join(CLUSTER_STATE)))?;
        }
        Ok(())
    }

    /// Links the table files, table versions and forks that only the present contents have into the restored folder.
    /// The worker then keeps newer versions as a fork.
    fn keep_survivors(
        &self,
        present: &[PathBuf],
        fetched: &Path,
        restored: &mut Restored,
    ) -> io::Result<()> {
        for folder in present.iter().filter(|it| it.is_dir()) {
            for file in files_below(folder)? {
                let path = file.strip_prefix(&self.data_folder).unwrap_or(&file).to_string_lossy();
                let target = fetched.join(&*path);
                let is_fork = path.ends_with(".fork");
                if !is_fork && !path.contains("/_delta_log/") && table_file(&path).is_none() {
                    continue;
                }
                // A fork's file only grows.
                if let Some(known) = none_if_not_found(fs::metadata(&target))? {
                    if !is_fork || known.len() >= fs::metadata(&file)?.len() {
                        continue;
                    }
                    fs::remove_file(&target)?;
                }
                target.parent().map_or(Ok(()), private::create_folder)?;
                let linked =
                    fs::hard_link(&file, &target).or_else(|_| fs::copy(&file, &target).map(drop));
                linked.map_err(with_path(&file))?;
                restored.damaged.remove(&*path);
                restored.kept_files += 1;
            }
        }
        Ok(())
    }

    /// Copies the worker's pinned roster over the backup's unless that has more entries, so that a restore does not
    /// make the worker trust a removed key again.
    fn keep_newer_roster(&self, fetched: &Path) -> io::Result<()> {
        let (present, restored) = (self.data_folder.join(ROSTER_FILE), fetched.join(ROSTER_FILE));
        let entries = |path: &Path| {
            Some(roster_file::decode(&fs::read(path).ok()?).ok()?.chain.last_number())
        };
        if entries(&present).is_some_and(|count| Some(count) >= entries(&restored)) {
            fs::copy(&present, &restored).map_err(with_path(&restored))?;
        }
        Ok(())
    }

    /// Fetches files into `folder`, and returns the paths of the damaged ones.
    pub(super) fn fetch_all(
        &self,
        files: &[StoredFile],
        folder: &Path,
        progress: Progress<'_>,
    ) -> io::Result<BTreeSet<String>> {
        let mut damaged = BTreeSet::new();
        for page in files.chunks(MAX_CONCURRENT_REQUESTS) {
            page.iter().for_each(|file| progress(&file.path));
            let are_whole = parallel_map(page, |file| self.fetch(file, folder))?;
            damaged
                .extend(page.iter().zip(are_whole).filter(|it| !it.1).map(|it| it.0.path.clone()));
        }
        Ok(damaged)
    }

    /// Fetches a file, and returns whether it is whole.
    fn fetch(&self, file: &StoredFile, folder: &Path) -> io::Result<bool> {
        if !Path::new(&file.path).components().all(|part| matches!(part, Component::Normal(_))) {
            let text = format!("the backup has a path outside the data folder: {}", file.path);
            return Err(io::Error::other(text));
        }
        let (path, mut is_whole) = (folder.join(&file.path), true);
        path.parent().map_or(Ok(()), private::create_folder)?;
        let out = private::create(&path).map_err(with_path(&path))?;
        for (hash, offset) in file.chunks.iter().zip((0..).step_by(PART_BYTES)) {
            match self.repository.chunk(hash)? {
                Some(bytes) => out.write_all_at(&bytes, offset).map_err(with_path(&path))?,
                None => is_whole = false,
            }
        }
        out.set_len(file.bytes).map_err(with_path(&path))?;
        if !is_whole && table_file(&file.path).is_some() {
            fs::remove_file(&path)?;
        }
        Ok(is_whole)
    }
}

/// Lists the files below a folder, excluding hidden entries.
fn files_below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in contents(&folder)? {
            if path.is_dir() { &mut folders } else { &mut files }.push(path);
        }
    }
    Ok(files)
}

/// Lists a folder's entries, excluding the lock, `lost+found` and hidden entries.
fn contents(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).map_err(with_path(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && name != "lock" && name != "lost+found" {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

fn move_all(paths: &[PathBuf], folder: &Path) -> io::Result<()> {
    let moved = |path: &PathBuf| {
        fs::rename(path, folder.join(path.file_name().unwrap_or_default())).map_err(with_path(path))
    };
    paths.iter().try_for_each(moved)
}
