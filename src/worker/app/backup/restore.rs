//! Restores a backup into the data folder of a stopped worker.

use super::repository::{Manifest, StoredFile};
use super::{Backups, WORK_FOLDER, lock_file, with_path};
use crate::scope::roster::file::{self as roster_file, ROSTER_FILE};
use crate::tiers::cold::storage::none_if_not_found;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::private;
use std::fs;
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};

impl Backups {
    /// Restores a backup. The data folder changes only after every file has been fetched and verified. Returns the
    /// folder to which the previous contents were moved, if there were any.
    ///
    /// # Errors
    /// Fails if the worker is running, the folder has data and `replace` is false, or the backup is damaged.
    pub fn restore(
        &self,
        manifest: &Manifest,
        replace: bool,
        now: WallTime,
        progress: &mut dyn FnMut(&str),
    ) -> io::Result<Option<PathBuf>> {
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
        for file in &manifest.files {
            progress(&file.path);
            self.fetch(file, &fetched)?;
        }
        self.keep_newer_roster(&fetched)?;
        let aside =
            (!present.is_empty()).then(|| self.data_folder.join(format!(".replaced-{}", now.0)));
        if let Some(aside) = &aside {
            private::create_folder(aside)?;
            move_all(&present, aside)?;
        }
        move_all(&contents(&fetched)?, &self.data_folder)?;
        let mut restored: Vec<PathBuf> =
            manifest.files.iter().map(|it| self.data_folder.join(&it.path)).collect();
        restored.extend(Some(self.data_folder.join(ROSTER_FILE)).filter(|it| it.exists()));
        private::sync(restored.iter().map(PathBuf::as_path))?;
        Ok(aside)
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

    fn fetch(&self, file: &StoredFile, folder: &Path) -> io::Result<()> {
        if !Path::new(&file.path).components().all(|part| matches!(part, Component::Normal(_))) {
            let text = format!("the backup has a path outside the data folder: {}", file.path);
            return Err(io::Error::other(text));
        }
        let path = folder.join(&file.path);
        path.parent().map_or(Ok(()), private::create_folder)?;
        let mut out = private::create(&path).map_err(with_path(&path))?;
        for hash in &file.chunks {
            out.write_all(&self.repository.chunk(hash)?).map_err(with_path(&path))?;
        }
        out.set_len(file.bytes).map_err(with_path(&path))
    }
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
