//! Copies a running worker's data folder in an order that yields a crash-consistent state.
//!
//! 1. The event log is copied before the scopes, so it has not acknowledged an event that their copies lack.
//! 2. A scope's store is pinned before its log is read, so the log reaches at least as far as the store.
//! 3. A scope's table files are copied after its log, so they include every file that a version references.
//!
//! The tables' Delta logs are skipped, because the worker regenerates them from its store.

use super::repository::{Manifest, Repository, StoredFile};
use super::{CLUSTER_STATE, LAST_BACKUP, WORK_FOLDER, with_path};
use crate::storage::fenced_log::sqlite::Snapshot;
use crate::tiers::cold::storage::none_if_not_found;
use cryptorun_archive::delta::version::DataFile;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

const EVENT_LOG: &str = "queue";
const WAL_HEADER_BYTES: u64 = 32;
const WAL_ATTEMPTS: usize = 5;
const BLOCK_BYTES: u64 = 1 << 20;

struct Capture<'a> {
    data: &'a Path,
    previous_files: BTreeMap<&'a str, &'a StoredFile>,
    repository: &'a mut Repository,
    progress: &'a mut dyn FnMut(&str),
    files: Vec<StoredFile>,
}

/// Stores the files of a data folder in the repository, and returns their manifest entries.
pub(super) fn capture_folder(
    data: &Path,
    previous_files: Option<&Manifest>,
    repository: &mut Repository,
    progress: &mut dyn FnMut(&str),
) -> io::Result<Vec<StoredFile>> {
    let previous_files = previous_files
        .into_iter()
        .flat_map(|it| &it.files)
        .map(|it| (it.path.as_str(), it))
        .collect();
    let mut capture = Capture { data, previous_files, repository, progress, files: Vec::new() };
    let (files, folders) = capture.list("")?;
    if !folders.iter().any(|it| it == EVENT_LOG) {
        return Err(io::Error::other(format!("{} has no worker's data", data.display())));
    }
    if let Some(state) = none_if_not_found(File::open(data.join(WORK_FOLDER).join(CLUSTER_STATE)))?
    {
        capture.put(CLUSTER_STATE, state)?;
    }
    for path in files.iter().filter(|it| ![CLUSTER_STATE, LAST_BACKUP].contains(&it.as_str())) {
        capture.capture_file(path)?;
    }
    capture.capture_log(EVENT_LOG, None)?;
    for scope in folders.iter().filter(|it| *it != EVENT_LOG) {
        capture.capture_scope(scope)?;
    }
    Ok(capture.files)
}

impl Capture<'_> {
    fn capture_scope(&mut self, folder: &str) -> io::Result<()> {
        let (files, folders) = self.list(folder)?;
        let store = files.iter().find(|it| it.ends_with(".sqlite"));
        let pinned = store.map(|path| PinnedStore::open(&self.data.join(path))).transpose()?;
        let log = format!("{folder}/log");
        self.capture_log(&log, Some(&format!("{log}.start")))?;
        if let Some((path, pinned)) = store.zip(pinned) {
            self.put(&format!("{path}-wal"), pinned.wal.as_slice())?;
            self.put(path, &pinned.file)?;
        }
        for path in files.iter().filter(|it| !it.contains(".sqlite") && !it.ends_with("log.start"))
        {
            self.capture_file(path)?;
        }
        folders.iter().filter(|it| **it != log).try_for_each(|it| self.capture_tree(it))
    }

    /// Backs up a log's segment files, each up to its last written byte, and the file that records where the log
    /// starts.
    fn capture_log(&mut self, folder: &str, start: Option<&str>) -> io::Result<()> {
        // Open all segments first, because an open file stays readable even if the worker deletes it. Measure their
        // lengths before copying, newest segment first, because an older segment is complete once a newer one has data.
        let mut segments = Vec::new();
        for path in self.list(folder)?.0.into_iter().filter(|it| it.ends_with(".seg")).rev() {
            let Some(file) = self.open(&path)? else { break };
            segments.push((path, written_bytes(&file)?, file));
        }
        start.map_or(Ok(()), |path| self.capture_file(path))?;
        for (path, written, file) in segments {
            self.put(&path, (&file).take(written))?.bytes = file.metadata()?.len();
        }
        Ok(())
    }

    fn capture_tree(&mut self, folder: &str) -> io::Result<()> {
        let (files, folders) = self.list(folder)?;
        files.iter().try_for_each(|path| self.capture_file(path))?;
        let mut folders = folders.iter().filter(|it| !it.ends_with("/_delta_log"));
        folders.try_for_each(|it| self.capture_tree(it))
    }

    /// Stores a file that is never modified in place. Skips the file if it was deleted after it was listed.
    fn capture_file(&mut self, path: &str) -> io::Result<()> {
        let in_table = path.find("/date=").and_then(|at| DataFile::from_path(&path[at + 1..]));
        let known = self
            .previous_files
            .get(path)
            .filter(|it| in_table.is_some() && self.repository.has_all_chunks(it));
        if let Some(known) = known {
            self.files.push((*known).clone());
            return Ok(());
        }
        let Some(file) = self.open(path)? else { return Ok(()) };
        (self.progress)(path);
        let (stored, hash) = self.repository.put(path, file)?;
        if in_table.is_some_and(|it| it.hash != hash) {
            let text = format!("{path} is damaged; repair it and try again: cryptorun cold verify");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.files.push(stored);
        Ok(())
    }

    fn put(&mut self, path: &str, contents: impl Read) -> io::Result<&mut StoredFile> {
        (self.progress)(path);
        let index = self.files.len();
        self.files.push(self.repository.put(path, contents)?.0);
        Ok(&mut self.files[index])
    }

    fn open(&self, path: &str) -> io::Result<Option<File>> {
        let path = self.data.join(path);
        none_if_not_found(File::open(&path)).map_err(with_path(&path))
    }

    /// Returns a folder's files and subfolders, sorted, excluding locks and temporary or damaged files.
    fn list(&self, folder: &str) -> io::Result<(Vec<String>, Vec<String>)> {
        let (mut files, mut folders, path) = (Vec::new(), Vec::new(), self.data.join(folder));
        let entries = none_if_not_found(fs::read_dir(&path)).map_err(with_path(&path))?;
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_transient = name.starts_with('.')
                || ["lock", "LOCK", "lost+found"].contains(&name.as_str())
                || name.ends_with(".new")
                || name.contains(".damaged");
            if !is_transient {
                let list = if entry.path().is_dir() { &mut folders } else { &mut files };
                list.push(if folder.is_empty() { name } else { format!("{folder}/{name}") });
            }
        }
        files.sort();
        folders.sort();
        Ok((files, folders))
    }
}

/// An SQLite database with an open read transaction.
///
/// While the transaction is open, SQLite changes only pages that are also in the copied write-ahead log, so the file
/// and the log together are consistent however long the copy takes. Unlike SQLite's backup API, this needs no space for
/// a second database.
struct PinnedStore {
    /// The open read transaction. It must be dropped before `file`, because closing the file releases this process's
    /// locks on the database.
    _transaction: Snapshot,
    file: File,
    wal: Vec<u8>,
}

impl PinnedStore {
    fn open(path: &Path) -> io::Result<Self> {
        let transaction =
            Snapshot::of(path).map_err(|error| with_path(path)(io::Error::other(error)))?;
        let (file, wal_path) = (File::open(path)?, path.with_extension("sqlite-wal"));
        let Some(mut log) = none_if_not_found(File::open(&wal_path))? else {
            return Ok(Self { _transaction: transaction, file, wal: Vec::new() });
        };
        for _ in 0..WAL_ATTEMPTS {
            let (mut wal, mut header) = (Vec::new(), Vec::new());
            log.rewind()?;
            log.read_to_end(&mut wal)?;
            log.rewind()?;
            (&log).take(WAL_HEADER_BYTES).read_to_end(&mut header)?;
            // A changed header means that the writer restarted the write-ahead log during the read.
            if wal.starts_with(&header) {
                return Ok(Self { _transaction: transaction, file, wal });
            }
        }
        Err(io::Error::other(format!("{} keeps changing", wal_path.display())))
    }
}

/// Returns a segment's length without its trailing zeros. Only the last batch in that range can be incomplete.
fn written_bytes(file: &File) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        let mut block = vec![0; (end - start) as usize];
        file.read_exact_at(&mut block, start)?;
        if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}
