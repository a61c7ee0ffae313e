//! The storage interface for a scope's tables, and its implementation for a local disk. `bucket.rs` implements it for
//! S3.
//!
//! An object's name is its path in the scope's folder, such as `trades/date=2026-01-10/….parquet`. Files are staged and
//! then moved into place, so readers never see a partial file, even after a power loss. All calls block.

use super::sharing::GroupReadAccess;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::{Disk, OpenMode, RealDisk};
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

/// Bytes of a file that are held in memory while it is read or uploaded.
pub const PART_BYTES: usize = 8 << 20;

/// Maximum number of concurrent requests to remote storage.
pub const MAX_CONCURRENT_REQUESTS: usize = 8;

pub struct ObjectInfo {
    pub name: String,
    pub bytes: u64,
    pub modified_at: WallTime,
}

pub trait Storage: Send + Sync {
    /// Returns the path or URL at which readers open `name`.
    fn address(&self, name: &str) -> String;

    /// Returns the file's path on the disk that holds the staged files, or `None` for remote storage.
    fn path(&self, name: &str) -> Option<PathBuf>;

    /// Returns a file's length, or `None` if it does not exist.
    fn len(&self, name: &str) -> io::Result<Option<u64>>;

    /// Reads up to `max` bytes from offset `from`. Returns no bytes past the end.
    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>>;

    /// Lists all files under `folder`, recursively.
    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>>;

    /// Moves a staged file to `name`. If `name` exists, returns `false` and leaves both files in place.
    fn create(&self, staged: &Path, name: &str) -> io::Result<bool>;

    /// Moves several staged files as [`Storage::create`] does, and returns the result for each.
    fn create_all(&self, files: &[(PathBuf, String)]) -> io::Result<Vec<bool>> {
        parallel_map(files, |(staged, name)| self.create(staged, name))
    }

    /// Moves a staged file to `name`, overwriting any existing file.
    fn replace(&self, staged: &Path, name: &str) -> io::Result<()>;

    /// Deletes a file. Succeeds if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Cancels pending and future remote requests.
    fn close(&self);
}

/// A folder on a [`Disk`]. Staged files must be on the same disk.
pub struct DiskStorage {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    sharing: Option<GroupReadAccess>,
    /// The folders into which moving a staged file failed. Files that are visible there may not be durable yet.
    unsynced_folders: Mutex<BTreeSet<PathBuf>>,
}

impl DiskStorage {
    pub fn new(disk: Arc<dyn Disk>, root: PathBuf) -> Self {
        Self { disk, root, sharing: None, unsynced_folders: Mutex::default() }
    }

    /// Lets a Unix group read the tables. The disk must be backed by the host's file system.
    pub fn shared_with(self, group: &str) -> io::Result<Self> {
        let sharing = GroupReadAccess::start(self.disk.display_path(&self.root), group)?;
        Ok(Self { sharing: Some(sharing), ..self })
    }

    /// Durably moves staged files to their final paths.
    fn publish(&self, files: &BTreeMap<PathBuf, &Path>) -> io::Result<()> {
        self.sync_after_failures()?;
        self.rename_all(files).inspect_err(|_| {
            let folders = files.keys().filter_map(|path| path.parent());
            lock(&self.unsynced_folders).extend(folders.map(Path::to_owned));
        })
    }

    /// Syncs the folders in which publishing failed, and their ancestors, which may also be new.
    fn sync_after_failures(&self) -> io::Result<()> {
        let mut unsynced = lock(&self.unsynced_folders);
        for folder in unsynced.iter().flat_map(|it| it.ancestors()) {
            if folder.starts_with(&self.root) {
                none_if_not_found(self.disk.sync_dir(folder))?;
            }
        }
        unsynced.clear();
        Ok(())
    }

    /// Syncs staged files, renames them and syncs each target folder once.
    fn rename_all(&self, files: &BTreeMap<PathBuf, &Path>) -> io::Result<()> {
        self.disk.sync_files(&files.values().copied().collect::<Vec<_>>())?;
        let mut folders = BTreeSet::new();
        for (path, staged) in files {
            let folder = path.parent().unwrap_or(&self.root);
            if folders.insert(folder) && !self.disk.exists(folder)? {
                self.disk.create_dir_all(folder)?;
            }
            if let Some(sharing) = &self.sharing {
                sharing.share_folder(&self.disk.display_path(folder))?;
                sharing.share_file(&self.disk.display_path(staged))?;
            }
            self.disk.rename(staged, path)?;
        }
        folders.into_iter().try_for_each(|folder| self.disk.sync_dir(folder))
    }
}

impl Storage for DiskStorage {
    fn address(&self, name: &str) -> String {
        self.disk.display_path(&self.root.join(name)).display().to_string()
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.root.join(name))
    }

    fn len(&self, name: &str) -> io::Result<Option<u64>> {
        let path = self.root.join(name);
        let bytes = none_if_not_found(self.disk.file_info(&path))
            .map_err(naming(name))?
            .map(|info| info.bytes);
        // A caller that finds the file will not write it again, so make it durable first.
        if bytes.is_some()
            && path.parent().is_some_and(|it| lock(&self.unsynced_folders).contains(it))
        {
            self.sync_after_failures()?;
        }
        Ok(bytes)
    }

    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>> {
        let file = self.disk.open(&self.root.join(name), OpenMode::Read).map_err(naming(name))?;
        let rest = usize::try_from(file.len()?.saturating_sub(from)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; rest.min(max)];
        let count = file.read_at(&mut bytes, from).map_err(naming(name))?;
        bytes.truncate(count);
        Ok(bytes)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>> {
        let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
        while let Some(folder) = folders.pop() {
            let dir = self.root.join(&folder);
            for name in none_if_not_found(self.disk.list(&dir))
                .map_err(naming(&folder))?
                .unwrap_or_default()
            {
                // The file may have been removed since it was listed.
                let Some(info) = none_if_not_found(self.disk.file_info(&dir.join(&name)))? else {
                    continue;
                };
                let name = format!("{folder}/{name}");
                files.push(ObjectInfo { name, bytes: info.bytes, modified_at: info.modified });
            }
            let below = none_if_not_found(self.disk.list_dirs(&dir))?.unwrap_or_default();
            folders.extend(below.iter().map(|name| format!("{folder}/{name}")));
        }
        Ok(files)
    }

    fn create(&self, staged: &Path, name: &str) -> io::Result<bool> {
        // This check cannot race with another process, because the data folder is locked.
        let is_free = self.len(name)?.is_none();
        if is_free {
            self.replace(staged, name)?;
        }
        Ok(is_free)
    }

    fn create_all(&self, files: &[(PathBuf, String)]) -> io::Result<Vec<bool>> {
        let created = files.iter().map(|(_, name)| self.len(name).map(|len| len.is_none()));
        let created = created.collect::<io::Result<Vec<bool>>>()?;
        let new = files.iter().zip(&created).filter(|(_, created)| **created);
        let new = new.map(|((staged, name), _)| (self.root.join(name), staged.as_path()));
        self.publish(&new.collect())?;
        Ok(created)
    }

    /// Replaces the file, which is durable when the call returns.
    fn replace(&self, staged: &Path, name: &str) -> io::Result<()> {
        self.publish(&BTreeMap::from([(self.root.join(name), staged)]))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        none_if_not_found(self.disk.remove(&self.root.join(name))).map(drop).map_err(naming(name))
    }

    fn close(&self) {}
}

/// Adds an object's name to an error, and keeps the error's kind.
fn naming(name: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{name}: {error}"))
}

/// Returns the host's file system, without a root prefix.
pub(crate) fn host_disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk::new(""))
}

/// Applies `work` to each item on up to [`MAX_CONCURRENT_REQUESTS`] threads, to hide network latency.
pub fn parallel_map<T: Sync, A: Send>(
    of: &[T],
    work: impl Fn(&T) -> io::Result<A> + Sync,
) -> io::Result<Vec<A>> {
    let mut done = Vec::with_capacity(of.len());
    for some in of.chunks(MAX_CONCURRENT_REQUESTS) {
        let results: io::Result<Vec<A>> = thread::scope(|scope| {
            let running: Vec<_> = some.iter().map(|one| scope.spawn(|| work(one))).collect();
            let failed = || Err(io::Error::other("a thread failed"));
            running.into_iter().map(|one| one.join().unwrap_or_else(|_| failed())).collect()
        });
        done.extend(results?);
    }
    Ok(done)
}

/// Converts a `NotFound` error to `None`.
pub fn none_if_not_found<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}

/// A streaming reader for a stored file, which holds one chunk in memory at a time.
pub struct ChunkReader<'a> {
    storage: &'a dyn Storage,
    name: &'a str,
    next_offset: u64,
    part: Cursor<Vec<u8>>,
    is_last: bool,
}

impl<'a> ChunkReader<'a> {
    pub fn of(storage: &'a dyn Storage, name: &'a str) -> Self {
        Self { storage, name, next_offset: 0, part: Cursor::default(), is_last: false }
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if !self.is_last && self.part.position() == self.part.get_ref().len() as u64 {
            let part = self.storage.read(self.name, self.next_offset, PART_BYTES)?;
            self.next_offset += part.len() as u64;
            self.is_last = part.len() < PART_BYTES;
            self.part = Cursor::new(part);
        }
        self.part.read(to)
    }
}
