//! The folder that readers open: each table's data files and its Delta log.
//!
//! Files and log entries are written under `.stage` on the local disk, and moved to the [`Storage`] once complete.
//!
//! All calls block. An unresponsive store causes an error, and is never taken to mean that a file is missing.

use crate::tiers::cold::storage::{
    ChunkReader, DiskStorage, ObjectInfo, Storage, host_disk, none_if_not_found, parallel_map,
};
use crate::tiers::cold::versions::VersionEntry;
use crate::tiers::cold::{TRADES, TRADES_CSV};
use bytes::Bytes;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::export::{self, Encoder, ExportFormat, ExportOptions};
use cryptorun_archive::file::FileError;
use cryptorun_archive::file::input::InputFile;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::tables::merge;
use cryptorun_archive::tables::trades::TableTrade;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::disk::{self, Disk, FileStream, OpenMode};
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

const DELTA_LOG_FOLDER: &str = "_delta_log";
const STAGE_FOLDER: &str = ".stage";
const TEMP_EXTENSION: &str = "merging";

/// A scope's tables in this region.
pub struct Folder {
    pub(super) storage: Box<dyn Storage>,
    /// The disk that holds the staging folder. It also holds the tables, unless they are in remote storage.
    pub(super) disk: Arc<dyn Disk>,
    pub(super) staging_dir: PathBuf,
    /// Counter for unique temporary file names: a cancelled compaction may still be writing when the next starts.
    next_temp_id: AtomicU64,
    /// The data files that were written again while they existed, until a version needs them. They keep their old
    /// modification time, which therefore does not protect them from a cleanup.
    reused: Mutex<BTreeSet<String>>,
}

impl Folder {
    /// Opens tables in a folder of the host's file system, creating the folder if necessary.
    pub fn open(root: PathBuf) -> io::Result<Self> {
        Self::on_disk(host_disk(), root)
    }

    /// Opens tables in the folder `root` of `disk`, creating the folder if necessary.
    pub fn on_disk(disk: Arc<dyn Disk>, root: PathBuf) -> io::Result<Self> {
        let stage = root.join(STAGE_FOLDER);
        Self::new(disk.clone(), stage, Box::new(DiskStorage::new(disk, root)))
    }

    /// Opens tables as [`Folder::on_disk`] does, and makes them readable by a Unix group.
    ///
    /// # Errors
    /// Fails if the group is unknown or the worker's user is not a member.
    pub fn open_for_group(disk: Arc<dyn Disk>, root: PathBuf, group: &str) -> io::Result<Self> {
        disk.create_dir_all(&root)?;
        let storage = DiskStorage::new(disk.clone(), root.clone()).shared_with(group)?;
        Self::new(disk, root.join(STAGE_FOLDER), Box::new(storage))
    }

    /// Opens tables in `storage`, staging files below `root` in the host's file system.
    pub fn with_storage(root: &Path, storage: Box<dyn Storage>) -> io::Result<Self> {
        Self::new(host_disk(), root.join(STAGE_FOLDER), storage)
    }

    fn new(
        disk: Arc<dyn Disk>,
        staging_dir: PathBuf,
        storage: Box<dyn Storage>,
    ) -> io::Result<Self> {
        disk.create_dir_all(&staging_dir)?;
        for left in disk.list(&staging_dir)? {
            let left = staging_dir.join(left);
            if left.extension().is_some_and(|it| it == TEMP_EXTENSION) {
                disk.remove(&left)?;
            }
        }
        Ok(Self {
            storage,
            disk,
            staging_dir,
            next_temp_id: AtomicU64::new(0),
            reused: Mutex::default(),
        })
    }

    /// Writes staged files through `disk`, which must be backed by the host's file system.
    #[must_use]
    pub fn with_staging_disk(self, disk: Arc<dyn Disk>) -> Self {
        Self { disk, ..self }
    }

    /// Returns the path or URL at which readers open a table.
    pub fn table_address(&self, table: &str) -> String {
        self.storage.address(table)
    }

    /// Cancels pending and future requests to remote storage. Called at shutdown.
    pub fn close(&self) {
        self.storage.close();
    }

    /// Returns whether a file exists with the expected length.
    pub fn has_file(&self, table: &str, file: &DataFile) -> io::Result<bool> {
        Ok(self.storage.len(&data_file_name(table, file))? == Some(file.bytes))
    }

    /// Returns the `files` that are absent or have the wrong length.
    pub fn find_missing_files(
        &self,
        table: &str,
        mut files: Vec<DataFile>,
    ) -> io::Result<Vec<DataFile>> {
        // List each day's folder once instead of checking each file: in a bucket, listing a thousand files costs about
        // as much as checking one.
        let days: BTreeSet<&str> = files.iter().map(|file| file.date.as_str()).collect();
        let mut lengths = BTreeMap::new();
        for day in days {
            let found = self.storage.list(&format!("{table}/date={day}"))?;
            lengths.extend(found.into_iter().map(|found| (found.name, found.bytes)));
        }
        files.retain(|file| lengths.get(&data_file_name(table, file)) != Some(&file.bytes));
        Ok(files)
    }

    /// Reads each file completely, and returns those that are absent or fail their hash check.
    pub fn find_damaged_files(
        &self,
        table: &str,
        files: Vec<DataFile>,
    ) -> io::Result<Vec<DataFile>> {
        self.filter_out(files, |file| self.verify_file(table, file))
    }

    /// Writes a data file that was created locally.
    pub fn put(&self, table: &str, file: &DataFile, bytes: &[u8]) -> io::Result<()> {
        let staged = self.staged_path(file);
        self.write_staged(&staged, bytes)?;
        self.install_staged(&staged, table, file)
    }

    /// Writes several data files, of any tables, as one batch.
    pub fn put_all(&self, files: &[(String, DataFile, Bytes)]) -> io::Result<()> {
        // Deduplicate, because a staged file can be moved into place only once.
        let mut named = BTreeSet::new();
        let files =
            files.iter().filter(|(table, file, _)| named.insert(data_file_name(table, file)));
        let files: Vec<_> = files.collect();
        let mut staged = Vec::with_capacity(files.len());
        for (table, file, bytes) in &files {
            let path = self.staged_path(file);
            self.write_staged(&path, bytes)?;
            staged.push((path, data_file_name(table, file)));
        }
        let created = self.storage.create_all(&staged)?;
        for (((table, file, _), (staged, _)), created) in files.iter().zip(&staged).zip(created) {
            if !created {
                self.install_staged(staged, table, file)?;
            }
        }
        Ok(())
    }

    /// Compacts files of one day into a new file, and keeps the originals. Leaves no output if `is_cancelled` aborts
    /// it.
    pub fn merge(
        &self,
        table: &str,
        files: &[DataFile],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<DataFile, FileError> {
        let parts = self.open_verified(table, files)?;
        let staged = self.new_temp_path();
        let done = || -> Result<DataFile, FileError> {
            let rows = merge::merge(table, parts, self.create_staged(&staged)?, is_cancelled)?;
            let (hash, bytes) = hash_and_len(self.open_input(&staged)?)?;
            let symbols = files.iter().map(|file| file.symbols.clone()).reduce(|all, more| {
                all.zip(more).map(|(all, more)| (all.0.min(more.0), all.1.max(more.1)))
            });
            let merged = DataFile {
                date: files.first().map(|file| file.date.clone()).unwrap_or_default(),
                hash,
                bytes,
                rows,
                first_us: files.iter().map(|file| file.first_us).min().unwrap_or(Micros::ZERO),
                last_us: files.iter().map(|file| file.last_us).max().unwrap_or(Micros::ZERO),
                symbols: symbols.flatten(),
                csv_of: None,
            };
            if rows != files.iter().map(|file| file.rows).sum::<u64>() {
                return Err(FileError::UnequalColumnLengths);
            }
            self.install_staged(&staged, table, &merged)?;
            Ok(merged)
        };
        done().inspect_err(|_| drop(self.disk.remove(&staged)))
    }

    /// Writes a CSV copy of a trades file.
    pub fn copy_as_csv(&self, original: &DataFile) -> Result<DataFile, FileError> {
        let (mut scanner, staged) =
            (Scanner::open(self.open_file(TRADES, original)?)?, self.new_temp_path());
        let mut done = || -> Result<DataFile, FileError> {
            let options = ExportOptions { format: ExportFormat::Csv, ..ExportOptions::default() };
            let (mut out, mut encoder) =
                (self.create_staged(&staged)?, Encoder::new::<TableTrade>(options, "")?);
            while let Some(rows) = scanner.next_rows(&Selection::everything(), None)? {
                io::Write::write_all(&mut out, &encoder.encode(&export::stored_trades(&rows)?)?)?;
            }
            io::Write::flush(&mut out)?;
            let (hash, bytes) = hash_and_len(self.open_input(&staged)?)?;
            let copy = DataFile { hash, bytes, csv_of: Some(original.hash), ..original.clone() };
            self.install_staged(&staged, TRADES_CSV, &copy)?;
            Ok(copy)
        };
        done().inspect_err(|_| drop(self.disk.remove(&staged)))
    }

    /// Opens files for reading, after verifying the hash of each.
    pub fn open_verified(
        &self,
        table: &str,
        files: &[DataFile],
    ) -> Result<Vec<InputFile>, FileError> {
        let opened = self.map_items(files, |file| self.open_if_intact(table, file))?;
        let whole = opened.into_iter().zip(files);
        whole.map(|(part, file)| part.ok_or(FileError::Damaged { hash: file.hash })).collect()
    }

    /// Opens one file for reading, after verifying its hash.
    pub fn open_file(&self, table: &str, file: &DataFile) -> Result<InputFile, FileError> {
        self.open_if_intact(table, file)?.ok_or(FileError::Damaged { hash: file.hash })
    }

    /// Reads up to `max` bytes of a file from offset `from`. Returns no bytes past the end.
    pub fn read(&self, table: &str, file: &str, from: u64, max: usize) -> io::Result<Vec<u8>> {
        self.storage.read(&format!("{table}/{file}"), from, max)
    }

    /// Reads a data file completely, without verifying it.
    pub(super) fn read_whole(&self, table: &str, file: &DataFile) -> io::Result<Bytes> {
        let max = usize::try_from(file.bytes).unwrap_or(usize::MAX);
        self.read(table, &file.path(), 0, max).map(Bytes::from)
    }

    /// Returns whether a file exists and matches its hash. Moves a damaged file to `.stage`.
    pub fn verify_file(&self, table: &str, file: &DataFile) -> io::Result<bool> {
        let name = data_file_name(table, file);
        self.verify_or_set_aside(&name, file, hash_and_len(self.reader(&name)))
    }

    /// Publishes a version to readers by writing its log entry. All of the version's files must be present.
    ///
    /// # Errors
    /// Fails if a different entry with the same number exists. That entry is kept.
    pub fn publish(&self, entry: &VersionEntry) -> io::Result<()> {
        let (staged, name) =
            (self.stage_entry(entry)?, entry_name(&entry.table, entry.version.number));
        if self.storage.create(&staged, &name)? {
            return Ok(());
        }
        self.disk.remove(&staged)?;
        match self.is_published(entry)? {
            true => Ok(()),
            false => Err(self.conflicting_write_error(&name)),
        }
    }

    /// Writes a version's log entry, overwriting any existing entry with that number.
    pub fn republish(&self, entry: &VersionEntry) -> io::Result<()> {
        let name = entry_name(&entry.table, entry.version.number);
        self.storage.replace(&self.stage_entry(entry)?, &name)
    }

    /// Reads a version's log entry as readers see it.
    pub fn read_entry(&self, table: &str, number: u64) -> io::Result<Option<Vec<u8>>> {
        self.read_if_exists(&entry_name(table, number))
    }

    pub fn entry_address(&self, entry: &VersionEntry) -> String {
        self.storage.address(&entry_name(&entry.table, entry.version.number))
    }

    /// Moves a file that does not belong in a table's log to `.stage`.
    pub fn set_aside_unexpected_log_file(&self, name: &str) -> io::Result<()> {
        self.set_aside(name, &format!("{}.stray", name.replace('/', ".")))
    }

    /// Returns whether the tables are on this host's disk.
    pub fn is_local(&self) -> bool {
        self.storage.path("").is_some()
    }

    /// Returns the number of published versions of a table. Versions are published in order, so the search starts at
    /// the expected `count` and is usually independent of the log's length.
    pub fn published_count(&self, table: &str, count: u64) -> io::Result<u64> {
        let exists =
            |number| Ok::<_, io::Error>(self.storage.len(&entry_name(table, number))?.is_some());
        let mut published = count;
        while exists(published)? {
            published += 1;
        }
        if published == 0 || exists(published - 1)? {
            return Ok(published);
        }
        Ok(self
            .entry_lengths(table)?
            .range(..published)
            .next_back()
            .map_or(0, |(last, _)| last + 1))
    }

    /// Returns a table's data files that are not in `needed` and were written before `before`. They must also be
    /// `age_min` older than the newest file, because the storage's clock may be behind this host's. The `needed` files
    /// belong to a version, so they lose the protection that [`Self::remove`] gives to a file written again.
    pub fn unreferenced_files(
        &self,
        table: &str,
        needed: &BTreeSet<String>,
        before: WallTime,
        age_min: Millis,
    ) -> io::Result<Vec<DataFile>> {
        let prefix = format!("{table}/");
        lock(&self.reused)
            .retain(|name| name.strip_prefix(&prefix).is_none_or(|path| !needed.contains(path)));
        let parse = |it: ObjectInfo| {
            Some((DataFile::from_path(it.name.strip_prefix(&prefix)?)?, it.modified_at))
        };
        let files: Vec<_> = self.storage.list(table)?.into_iter().filter_map(parse).collect();
        let newest = files.iter().map(|it| it.1).max().unwrap_or_default();
        let old = files.into_iter().filter(|(_, at)| *at < before && newest.since(*at) >= age_min);
        Ok(old.map(|it| it.0).filter(|file| !needed.contains(&file.path())).collect())
    }

    /// Deletes a data file, unless it was written again for a version that is not committed yet.
    pub fn remove(&self, table: &str, file: &DataFile) -> io::Result<()> {
        let name = data_file_name(table, file);
        // The lock is held during the deletion, so that a writer either protects the file or finds it absent.
        let reused = lock(&self.reused);
        if reused.contains(&name) { Ok(()) } else { self.storage.remove(&name) }
    }

    /// Returns the lengths of a table's log entries, by version.
    pub fn entry_lengths(&self, table: &str) -> io::Result<BTreeMap<u64, u64>> {
        Ok(self.list_log(table)?.entries)
    }

    /// Unpublishes a version that was rolled back, by moving its log entry to `.stage`.
    pub fn unpublish(&self, table: &str, number: u64) -> io::Result<()> {
        self.drop_checkpoint(table, number)?;
        self.set_aside(&entry_name(table, number), &format!("{table}.{number}.cut"))
    }

    /// Returns the local path of a version's log entry.
    #[cfg(test)]
    pub(super) fn entry_path(&self, table: &str, number: u64) -> PathBuf {
        self.storage.path(&entry_name(table, number)).unwrap()
    }

    /// Returns a streaming reader for a file of any size.
    pub(super) fn reader<'a>(&'a self, name: &'a str) -> ChunkReader<'a> {
        ChunkReader::of(&*self.storage, name)
    }

    /// Reads a small file completely. Returns `None` if it does not exist.
    pub(super) fn read_if_exists(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        let read = self.reader(name).read_to_end(&mut bytes);
        Ok(none_if_not_found(read)?.map(|_| bytes))
    }

    /// Returns whether the published log entry is byte-identical to `entry`.
    pub(super) fn is_published(&self, entry: &VersionEntry) -> io::Result<bool> {
        let found = self.read_entry(&entry.table, entry.version.number)?;
        Ok(found.is_some_and(|found| found == entry.bytes))
    }

    pub(super) fn staged_path(&self, file: &DataFile) -> PathBuf {
        self.staging_dir.join(file.hash.to_string())
    }

    fn stage_entry(&self, entry: &VersionEntry) -> io::Result<PathBuf> {
        let staged = self.staging_dir.join(format!("{}.{}", entry.table, entry.version.number));
        self.write_staged(&staged, &entry.bytes)?;
        // Some Delta readers use the entry's modification time for time travel.
        self.disk.set_modified(&staged, entry.version.at)?;
        Ok(staged)
    }

    fn new_temp_path(&self) -> PathBuf {
        let number = self.next_temp_id.fetch_add(1, Ordering::Relaxed);
        self.staging_dir.join(format!("{number}.{TEMP_EXTENSION}"))
    }

    /// Moves a staged file into its table. An existing intact copy is kept, and a damaged copy is replaced.
    pub(super) fn install_staged(
        &self,
        staged: &Path,
        table: &str,
        file: &DataFile,
    ) -> io::Result<()> {
        let name = data_file_name(table, file);
        for _ in 0..2 {
            if self.storage.create(staged, &name)? {
                return Ok(());
            }
            lock(&self.reused).insert(name.clone());
            if self.verify_file(table, file)? {
                return self.disk.remove(staged);
            }
        }
        Err(self.conflicting_write_error(&name))
    }

    fn conflicting_write_error(&self, name: &str) -> io::Error {
        let text = format!(
            "{} exists with different content and was kept; check for another writer",
            self.storage.address(name)
        );
        io::Error::new(io::ErrorKind::AlreadyExists, text)
    }

    /// Opens a file if it passes the same check as [`Folder::verify_file`], and otherwise returns `None`.
    fn open_if_intact(&self, table: &str, file: &DataFile) -> io::Result<Option<InputFile>> {
        let name = data_file_name(table, file);
        let (read, opened) = match self.open_local_copy(&name) {
            Ok(opened) => (hash_and_len(opened.clone()), Some(opened)),
            Err(error) => (Err(error), None),
        };
        let is_whole = self.verify_or_set_aside(&name, file, read)?;
        Ok(opened.filter(|_| is_whole))
    }

    /// Opens a local file, or downloads a remote file into an unlinked temporary file.
    fn open_local_copy(&self, name: &str) -> io::Result<InputFile> {
        if let Some(path) = self.storage.path(name) {
            return self.open_input(&path);
        }
        let copy = self.new_temp_path();
        let copied = io::copy(&mut self.reader(name), &mut self.create_staged(&copy)?);
        let opened = copied.and_then(|_| self.open_input(&copy));
        self.disk.remove(&copy)?;
        opened
    }

    fn open_input(&self, path: &Path) -> io::Result<InputFile> {
        let file = self.disk.open(path, OpenMode::Read)?;
        let (len, file) = (file.len()?, Mutex::new(file));
        Ok(InputFile::new(len, move |buf, offset| lock(&file).read_at(buf, offset)))
    }

    fn create_staged(&self, path: &Path) -> io::Result<FileStream> {
        disk::overwrite(&*self.disk, path).map(FileStream::new)
    }

    /// Writes a staged file without syncing it. The storage syncs the file when it is moved into place.
    pub(super) fn write_staged(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        disk::overwrite(&*self.disk, path)?.write_at(bytes, 0)
    }

    /// Returns whether the hash and length in `read` match `file`. Moves a mismatching file to `.stage`.
    fn verify_or_set_aside(
        &self,
        name: &str,
        file: &DataFile,
        read: io::Result<(Hash, u64)>,
    ) -> io::Result<bool> {
        match none_if_not_found(read)? {
            Some(read) if read == (file.hash, file.bytes) => Ok(true),
            Some(_) => self.set_aside(name, &format!("{}.damaged", file.hash)).map(|()| false),
            None => Ok(false),
        }
    }

    /// Moves a file out of its table and into `.stage`.
    fn set_aside(&self, name: &str, to: &str) -> io::Result<()> {
        let to = self.staging_dir.join(to);
        if let Some(path) = self.storage.path(name) {
            self.disk.rename(&path, &to)?;
            return path.parent().map_or(Ok(()), |folder| self.disk.sync_dir(folder));
        }
        io::copy(&mut self.reader(name), &mut self.create_staged(&to)?)?;
        self.storage.remove(name)
    }

    /// Returns the items for which `predicate` is false.
    pub(super) fn filter_out<T: Sync>(
        &self,
        mut of: Vec<T>,
        predicate: impl Fn(&T) -> io::Result<bool> + Sync,
    ) -> io::Result<Vec<T>> {
        let mut answers = self.map_items(&of, predicate)?.into_iter();
        of.retain(|_| answers.next() == Some(false));
        Ok(of)
    }

    /// Applies `work` to each item, in parallel if the storage is remote.
    pub(super) fn map_items<T: Sync, A: Send>(
        &self,
        of: &[T],
        work: impl Fn(&T) -> io::Result<A> + Sync,
    ) -> io::Result<Vec<A>> {
        match self.storage.path("") {
            Some(_) => of.iter().map(work).collect(),
            None => parallel_map(of, work),
        }
    }
}

fn data_file_name(table: &str, file: &DataFile) -> String {
    format!("{table}/{}", file.path())
}

pub(super) fn log_name(table: &str) -> String {
    format!("{table}/{DELTA_LOG_FOLDER}")
}

pub(super) fn entry_name(table: &str, number: u64) -> String {
    format!("{table}/{DELTA_LOG_FOLDER}/{number:020}.json")
}

/// Parses the version number from the name of a log file with the given suffix.
pub(super) fn parse_version_number(name: &str, ending: &str) -> Option<u64> {
    name.rsplit('/').next()?.strip_suffix(ending)?.parse().ok()
}

/// Returns the hash and length of a reader's contents.
pub(super) fn hash_and_len(of: impl Read) -> io::Result<(Hash, u64)> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(of)?;
    Ok((Hash(*hasher.finalize().as_bytes()), hasher.count()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::cold::RETAINED_CHECKPOINT_INTERVAL;
    use crate::tiers::cold::tests::{data_file as file, empty_version};
    use cryptorun_archive::delta::checkpoint;
    use cryptorun_archive::delta::version::Version;
    use cryptorun_archive::tables::trades::{self, Taker};
    use cryptorun_core::types::trade_id::TradeId;
    use cryptorun_platform::clock::SystemClock;
    use cryptorun_platform::disk::{CrashSurvival, DiskFault, SimDisk};

    /// Runs `test` on a real disk, on a simulated disk and, with the `s3` feature, in a bucket.
    fn on_each_storage(test: impl Fn(&Folder)) {
        let dir = tempfile::tempdir().unwrap();
        test(&Folder::open(dir.path().join("cold-global")).unwrap());
        let simulated = SimDisk::new();
        simulated.set_clock(Arc::new(SystemClock));
        test(&Folder::on_disk(Arc::new(simulated), "cold-global".into()).unwrap());
        #[cfg(feature = "s3")]
        crate::tiers::cold::bucket::tests::with_folder(test);
    }

    /// Overwrites a file directly, bypassing the folder's integrity checks.
    fn write(folder: &Folder, name: &str, bytes: &[u8]) {
        let staged = folder.staging_dir.join("written");
        folder.write_staged(&staged, bytes).unwrap();
        folder.storage.replace(&staged, name).unwrap();
    }

    fn entry(number: u64, at: u64) -> VersionEntry {
        let version = empty_version(number, WallTime(at), Hash::ZERO);
        VersionEntry::new("trades", Version { files: vec![file(b"x")], ..version })
    }

    #[test]
    fn partial_transfer_is_visible_only_when_complete_and_verified() {
        on_each_storage(|folder| {
            let (good, sent) = (file(b"one two"), b"one two");
            let state = |file: &DataFile| {
                (folder.received_bytes(file), folder.has_file("trades", file).unwrap())
            };
            folder.begin_incoming(&good).unwrap().add(&sent[..4]).unwrap();
            assert_eq!(state(&good), (4, false));
            let mut rest = folder.begin_incoming(&good).unwrap();
            rest.add(&sent[4..]).unwrap();
            folder.finish_incoming("trades", &good, rest).unwrap();
            assert_eq!(state(&good), (0, true));
            assert!(folder.verify_file("trades", &good).unwrap());
            assert_eq!(folder.read("trades", &good.path(), 4, 2).unwrap(), b"tw");
            assert_eq!(folder.read("trades", &good.path(), 7, 2).unwrap(), b"");

            let other = file(b"three");
            let mut corrupted = folder.begin_incoming(&other).unwrap();
            corrupted.add(b"threx").unwrap();
            assert!(folder.finish_incoming("trades", &other, corrupted).is_err());
            assert_eq!(state(&other), (0, false));
        });
    }

    #[test]
    fn batch_write_keeps_intact_files_and_replaces_damaged_ones() {
        on_each_storage(|folder| {
            let of = |text: &'static str| {
                ("trades".to_owned(), file(text.as_bytes()), Bytes::from_static(text.as_bytes()))
            };
            folder.put("trades", &file(b"two"), b"two").unwrap();
            folder.put("trades", &file(b"three"), b"three").unwrap();
            // Corrupt the file without changing its length.
            write(folder, &data_file_name("trades", &file(b"three")), b"thrxx");
            folder.put_all(&["one", "two", "three", "one"].map(of)).unwrap();
            for text in ["one", "two", "three"] {
                assert!(folder.verify_file("trades", &file(text.as_bytes())).unwrap(), "{text}");
            }
        });
    }

    #[test]
    fn file_stored_after_failed_attempt_survives_power_loss() {
        let (one, mut failures) = (file(b"one"), 0);
        for changes in 0..12 {
            let disk = Arc::new(SimDisk::new());
            let folder = Folder::on_disk(disk.clone(), "cold-global".into()).unwrap();
            disk.fail_after(changes, DiskFault::Full);
            failures += usize::from(folder.put("trades", &one, b"one").is_err());
            disk.clear_fault();
            if !folder.has_file("trades", &one).unwrap() {
                folder.put("trades", &one, b"one").unwrap();
            }
            disk.crash(CrashSurvival::Nothing);
            let folder = Folder::on_disk(Arc::new(disk.restarted()), "cold-global".into()).unwrap();
            assert!(folder.verify_file("trades", &one).unwrap(), "failed after {changes} changes");
        }
        assert!((3..12).contains(&failures), "{failures} attempts failed");
    }

    #[test]
    fn transfer_that_resumes_after_a_failed_sync_is_durable() {
        let (bytes, mut resumed) = (b"one two", 0);
        for changes in 0..12 {
            let (disk, one) = (SimDisk::new(), file(bytes));
            let folder = Folder::on_disk(Arc::new(disk.clone()), "cold-global".into()).unwrap();
            disk.fail_after(changes, DiskFault::LossySync);
            drop(folder.put("trades", &one, bytes));
            disk.clear_fault();
            if !folder.has_file("trades", &one).unwrap() {
                let has = folder.received_bytes(&one) as usize;
                let mut rest = folder.begin_incoming(&one).unwrap();
                rest.add(&bytes[has..]).unwrap();
                folder.finish_incoming("trades", &one, rest).unwrap();
                resumed += usize::from(has > 0);
            }
            disk.crash(CrashSurvival::Nothing);
            let folder = Folder::on_disk(Arc::new(disk.restarted()), "cold-global".into()).unwrap();
            assert!(folder.verify_file("trades", &one).unwrap(), "failed after {changes} changes");
        }
        assert!(resumed > 0);
    }

    #[test]
    fn damaged_file_is_set_aside_and_can_be_replaced() {
        on_each_storage(|folder| {
            let (good, short, gone) = (file(b"one two"), file(b"three"), file(b"four"));
            for (file, bytes) in [(&good, &b"one two"[..]), (&short, b"three")] {
                folder.put("trades", file, bytes).unwrap();
            }
            let all = vec![good.clone(), short.clone(), gone.clone()];
            assert_eq!(folder.find_missing_files("trades", all.clone()).unwrap(), all[2..]);
            write(folder, &data_file_name("trades", &good), b"one twx");
            write(folder, &data_file_name("trades", &short), b"thr");
            let missing = folder.find_missing_files("trades", all.clone()).unwrap();
            assert_eq!(missing, all[1..], "a length check misses same-length corruption");
            folder.put("trades", &short, b"three").unwrap();
            assert_eq!(folder.find_damaged_files("trades", all).unwrap(), [good.clone(), gone]);
            assert!(!folder.has_file("trades", &good).unwrap());
            assert!(!folder.verify_file("trades", &good).unwrap(), "the file is missing now");
            let kept = folder
                .disk
                .read(&folder.staging_dir.join(format!("{}.damaged", good.hash)))
                .unwrap();
            assert_eq!(kept, b"one twx");

            let unreferenced = |needed: &[String], before| {
                let needed = needed.iter().cloned().collect();
                folder
                    .unreferenced_files("trades", &needed, WallTime(before), Millis::ZERO)
                    .unwrap()
            };
            assert_eq!(unreferenced(&[], u64::MAX)[0].hash, short.hash);
            assert!(unreferenced(&[], 1).is_empty());
            let by_fast_clock = folder.unreferenced_files(
                "trades",
                &BTreeSet::new(),
                WallTime(u64::MAX),
                Millis::mins(1),
            );
            assert!(by_fast_clock.unwrap().is_empty());
            assert!(unreferenced(&[short.path()], u64::MAX).is_empty());
            folder.remove("trades", &short).unwrap();
            assert!(!folder.has_file("trades", &short).unwrap());
        });
    }

    #[test]
    fn cleanup_keeps_an_expired_file_that_is_written_again() {
        on_each_storage(|folder| {
            let (one, ever) = (file(b"one"), WallTime(u64::MAX));
            folder.put("trades", &one, b"one").unwrap();
            let expired =
                folder.unreferenced_files("trades", &BTreeSet::new(), ever, Millis::ZERO).unwrap();
            folder.put_all(&[("trades".to_owned(), one.clone(), Bytes::from("one"))]).unwrap();
            folder.remove("trades", &expired[0]).unwrap();
            assert!(folder.verify_file("trades", &one).unwrap());

            // A version needs the file, and expires later.
            folder
                .unreferenced_files("trades", &BTreeSet::from([one.path()]), ever, Millis::ZERO)
                .unwrap();
            folder.remove("trades", &expired[0]).unwrap();
            assert!(!folder.has_file("trades", &one).unwrap());
        });
    }

    #[test]
    fn published_version_is_not_overwritten_by_a_different_one() {
        on_each_storage(|folder| {
            assert_eq!(folder.published_count("trades", 3).unwrap(), 0);
            let versions = [0, 1, 2].map(|number| entry(number, 1_000 + number));
            versions.iter().for_each(|entry| folder.publish(entry).unwrap());
            folder.publish(&versions[2]).unwrap();
            assert!(folder.publish(&entry(2, 5_000)).is_err());
            assert!(folder.is_published(&versions[2]).unwrap());
            let counts = [1, 3, 9].map(|count| folder.published_count("trades", count).unwrap());
            assert_eq!(counts, [3; 3]);

            let lengths = folder.entry_lengths("trades").unwrap();
            write(folder, &entry_name("trades", 1), b"{}");
            folder.storage.remove(&entry_name("trades", 0)).unwrap();
            assert_ne!(folder.entry_lengths("trades").unwrap(), lengths);
            versions.iter().for_each(|entry| folder.republish(entry).unwrap());
            assert_eq!(folder.entry_lengths("trades").unwrap(), lengths);
            assert!(versions.iter().all(|entry| folder.is_published(entry).unwrap()));

            folder.unpublish("trades", 2).unwrap();
            assert_eq!(folder.published_count("trades", 3).unwrap(), 2);
            folder.publish(&entry(2, 5_000)).unwrap();
            assert_eq!(folder.prune_log("trades", 2).unwrap(), 2);
            assert!(folder.entry_lengths("trades").unwrap().into_keys().eq([2]));
        });
    }

    #[test]
    fn checkpoint_pointer_detects_a_damaged_checkpoint() {
        on_each_storage(|folder| {
            let number = RETAINED_CHECKPOINT_INTERVAL;
            let point = |bytes: &[u8]| {
                folder.put_checkpoint("trades", number, bytes).unwrap();
                let pointer = checkpoint::encode_pointer(number, bytes, 1, 0);
                folder.put_checkpoint_pointer("trades", number, &pointer).unwrap();
            };
            assert!(!folder.has_checkpoint("trades", number));
            for bytes in [&b"before"[..], b"after it"] {
                point(bytes);
                assert!(folder.has_checkpoint("trades", number));
            }
            let name = format!("{}/{number:020}.checkpoint.parquet", log_name("trades"));
            write(folder, &name, b"damaged!");
            assert!(!folder.has_checkpoint("trades", number));
            point(b"after it");
            assert_eq!(folder.read_if_exists(&name).unwrap().unwrap(), b"after it");
            folder.publish(&entry(number, 1)).unwrap();
            folder.unpublish("trades", number).unwrap();
            assert_eq!(folder.read_if_exists(&name).unwrap(), None);
        });
    }

    #[test]
    fn compaction_works_on_each_storage_and_rejects_damaged_files() {
        on_each_storage(|folder| {
            let made = |id| {
                let (price, quantity) = (1, 2);
                let (venue, symbol) = ("kraken".into(), "BTC/USD".parse().unwrap());
                let trade = TableTrade {
                    venue,
                    symbol,
                    id,
                    at_us: Micros(id.0),
                    price,
                    quantity,
                    taker: Taker::Buy,
                };
                let bytes = trades::write(&[trade]).unwrap();
                let file =
                    DataFile { first_us: Micros(id.0), last_us: Micros(id.0), ..file(&bytes) };
                folder.put("trades", &file, &bytes).unwrap();
                file
            };
            let files = [3, 1, 2].map(TradeId).map(made);
            let merged = folder.merge("trades", &files, &|| false).unwrap();
            assert_eq!((merged.rows, merged.first_us.0, merged.last_us.0), (3, 1, 3));
            let bytes = folder.read("trades", &merged.path(), 0, usize::MAX).unwrap();
            let rows = trades::read(bytes.into(), merged.hash).unwrap();
            assert!(rows.iter().map(|trade| trade.id).eq(1..4));
            write(folder, &data_file_name("trades", &files[1]), b"PAR1");
            let damaged = folder.merge("trades", &files, &|| false);
            assert!(matches!(damaged, Err(FileError::Damaged { hash }) if hash == files[1].hash));
            let left = folder.disk.list(&folder.staging_dir).unwrap();
            assert!(!left.iter().any(|name| name.ends_with(TEMP_EXTENSION)), "{left:?}");
        });
    }
}
