//! Where a scope's tables lie: in a folder on this host's disk, or in a bucket.
//!
//! A name is a path in that folder, `trades/date=2026-01-10/….parquet`. A file is made elsewhere and gets its name
//! once it is whole, so a reader, and a power cut, find it whole or not at all.
//!
//! Blocking. `bucket.rs` has the other kind.

use cryptorun_core::time::WallTime;
use cryptorun_platform::disk::private;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::UNIX_EPOCH;

/// What is in memory of a file that is read, or on its way to a bucket.
pub const PART_BYTES: usize = 8 << 20;

/// Files that are asked for side by side where each answer comes over a network.
pub const AT_ONCE: usize = 8;

pub struct ObjectInfo {
    pub name: String,
    pub bytes: u64,
    /// When it was written.
    pub at: WallTime,
}

pub trait Storage: Send + Sync {
    /// What a reader opens.
    fn address(&self, name: &str) -> String;

    /// Where on this host it lies; none where it lies elsewhere.
    fn path(&self, name: &str) -> Option<PathBuf>;

    /// Of a file; none where there is none.
    fn len(&self, name: &str) -> io::Result<Option<u64>>;

    /// At most so many bytes from there on; none behind the end.
    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>>;

    /// All files in a folder and those below it.
    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>>;

    /// Moves a file from this host's disk to a name that nothing has. False, and it stays, where something has it.
    fn create(&self, staged: &Path, name: &str) -> io::Result<bool>;

    /// The same for many.
    fn create_all(&self, files: &[(PathBuf, String)]) -> io::Result<Vec<bool>> {
        side_by_side(files, |(staged, name)| self.create(staged, name))
    }

    /// The same, whatever has that name.
    fn replace(&self, staged: &Path, name: &str) -> io::Result<()>;

    /// Whether it was there or not.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Calls it off for good that somebody waits for an answer.
    fn close(&self);
}

/// A folder on this host. Past `platform::disk`, because others read here and a file's time has a meaning to them.
pub struct LocalStorage(pub PathBuf);

impl Storage for LocalStorage {
    fn address(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.0.join(name))
    }

    fn len(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(found(self.0.join(name).metadata())?.map(|found| found.len()))
    }

    fn read(&self, name: &str, from: u64, max: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.0.join(name))?;
        file.seek(SeekFrom::Start(from))?;
        let rest = file.metadata()?.len().saturating_sub(from).min(max as u64);
        let mut bytes = Vec::with_capacity(usize::try_from(rest).unwrap_or(0));
        file.take(max as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<ObjectInfo>> {
        let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
        while let Some(folder) = folders.pop() {
            for entry in found(fs::read_dir(self.0.join(&folder)))?.into_iter().flatten() {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let name = format!("{folder}/{name}");
                // Somebody may have taken it away since.
                let Some(is) = found(entry.metadata())? else { continue };
                if is.is_dir() {
                    folders.push(name);
                } else {
                    let at = is.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                    let at = WallTime(u64::try_from(at.as_millis()).unwrap_or(u64::MAX));
                    files.push(ObjectInfo { name, bytes: is.len(), at });
                }
            }
        }
        Ok(files)
    }

    fn create(&self, staged: &Path, name: &str) -> io::Result<bool> {
        // Nobody else writes here: the data folder is locked.
        let is_free = self.len(name)?.is_none();
        if is_free {
            self.replace(staged, name)?;
        }
        Ok(is_free)
    }

    fn create_all(&self, files: &[(PathBuf, String)]) -> io::Result<Vec<bool>> {
        let mut created = Vec::with_capacity(files.len());
        for (_, name) in files {
            created.push(self.len(name)?.is_none());
        }
        let new = files.iter().zip(&created).filter(|(_, created)| **created);
        let new: BTreeMap<PathBuf, &PathBuf> =
            new.map(|((staged, name), _)| (self.0.join(name), staged)).collect();
        private::sync(new.values().map(|staged| staged.as_path()))?;
        let mut folders = BTreeMap::new();
        for (path, staged) in new {
            self.make_folder(&path)?;
            fs::rename(staged, &path)?;
            folders.insert(path.parent().map(Path::to_owned), path);
        }
        folders.values().try_for_each(|path| sync_folder(path))?;
        Ok(created)
    }

    /// On the disk on return.
    fn replace(&self, staged: &Path, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        self.make_folder(&path)?;
        private::sync(std::iter::once(staged))?;
        fs::rename(staged, &path)?;
        sync_folder(&path)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        found(fs::remove_file(self.0.join(name))).map(drop)
    }

    fn close(&self) {}
}

impl LocalStorage {
    /// Makes the folder that a file is to be in.
    fn make_folder(&self, path: &Path) -> io::Result<()> {
        let folder = path.parent().unwrap_or(&self.0);
        if folder.exists() {
            return Ok(());
        }
        private::create_folder(folder)?;
        folder.ancestors().take_while(|it| *it != self.0).try_for_each(sync_folder)
    }
}

/// Does the same for many, some of them side by side: each answer comes over a network.
pub fn side_by_side<T: Sync, A: Send>(
    of: &[T],
    act: impl Fn(&T) -> io::Result<A> + Sync,
) -> io::Result<Vec<A>> {
    let mut done = Vec::with_capacity(of.len());
    for some in of.chunks(AT_ONCE) {
        let answers: io::Result<Vec<A>> = thread::scope(|scope| {
            let running: Vec<_> = some.iter().map(|one| scope.spawn(|| act(one))).collect();
            let ended = running.into_iter().map(|one| one.join());
            ended
                .map(|it| it.unwrap_or_else(|_| Err(io::Error::other("a thread failed"))))
                .collect()
        });
        done.extend(answers?);
    }
    Ok(done)
}

/// None where there is no such file.
pub fn found<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}

/// Syncs the folder that something is in.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

/// A file of any length as a stream: a part of it at a time is in memory.
pub struct ChunkReader<'a> {
    storage: &'a dyn Storage,
    name: &'a str,
    next: u64,
    part: Cursor<Vec<u8>>,
    is_last: bool,
}

impl<'a> ChunkReader<'a> {
    pub fn of(storage: &'a dyn Storage, name: &'a str) -> Self {
        Self { storage, name, next: 0, part: Cursor::default(), is_last: false }
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if !self.is_last && self.part.position() == self.part.get_ref().len() as u64 {
            let part = self.storage.read(self.name, self.next, PART_BYTES)?;
            self.next += part.len() as u64;
            self.is_last = part.len() < PART_BYTES;
            self.part = Cursor::new(part);
        }
        self.part.read(to)
    }
}
