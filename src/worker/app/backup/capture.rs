//! Copies a running worker's data folder in an order that yields a crash-consistent state.
//!
//! 1. The event log is copied before the scopes, so it has not acknowledged an event that their copies lack.
//! 2. A scope's store is pinned before its log is read, so the log reaches at least as far as the store.
//! 3. A scope's table files are copied after its log, so they include every file that a version references.
//!
//! The tables' Delta logs are skipped, because the worker regenerates them from its store.

use super::catalog::Catalog;
use super::chunk_writer::ChunkWriter;
use super::extent::{Continuity, Extents, ScopeExtent, current_table_files, scope_of};
use super::manifest::{Manifest, StoredFile, table_file};
use super::readable::Readable;
use super::{CLUSTER_STATE, EVENT_LOG, LAST_BACKUP, Progress, WORK_FOLDER, with_path};
use crate::storage::fenced_log::sqlite::Snapshot;
use crate::tiers::cold::storage::none_if_not_found;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

const WAL_HEADER_BYTES: u64 = 32;
const WAL_ATTEMPTS: usize = 5;
const BLOCK_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Captured {
    pub files: Vec<StoredFile>,
    pub scopes: Extents,
    /// For each earlier backup, how the worst of its scopes is continued.
    pub continuity: BTreeMap<String, Continuity>,
    pub problems: Vec<String>,
}

struct Capture<'a, 'r> {
    data: &'a Path,
    has_bucket: bool,
    now: WallTime,
    catalog: &'a Catalog,
    previous_files: BTreeMap<&'a str, &'a StoredFile>,
    chunks: &'a mut ChunkWriter<'r>,
    progress: Progress<'a>,
    /// How each scope continues each earlier backup that has rows of it.
    compared: BTreeMap<(&'a str, ScopeId), Continuity>,
    damaged_files: Vec<String>,
    found: Captured,
}

/// Stores the files of a data folder as chunks.
pub(super) fn capture_folder(
    (data, has_bucket): (&Path, bool),
    catalog: &Catalog,
    previous: Option<&Manifest>,
    chunks: &mut ChunkWriter<'_>,
    now: WallTime,
    progress: Progress<'_>,
) -> io::Result<Captured> {
    let previous_files =
        previous.into_iter().flat_map(|it| &it.files).map(|it| (it.path.as_str(), it)).collect();
    let (compared, damaged_files, found) = Default::default();
    let mut capture = Capture {
        data,
        has_bucket,
        now,
        catalog,
        previous_files,
        chunks,
        progress,
        compared,
        damaged_files,
        found,
    };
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
    Ok(capture.finish())
}

impl Capture<'_, '_> {
    fn finish(mut self) -> Captured {
        for (name, entry) in &self.catalog.backups {
            let with_rows = entry.manifest.scopes.iter().filter(|(_, it)| it.to.is_some());
            let compared = with_rows.map(|(scope, _)| {
                self.compared
                    .get(&(name.as_str(), scope.clone()))
                    .copied()
                    .unwrap_or(Continuity::Broken)
            });
            self.found
                .continuity
                .insert(name.clone(), compared.min().unwrap_or(Continuity::Proven));
        }
        if let [first, ..] = &self.damaged_files[..] {
            let count = self.damaged_files.len();
            self.found.problems.push(format!(
                "it lacks table files that are damaged or missing on the disk ({count}, such as {first}); repair them: cryptorun cold verify"
            ));
        }
        self.found
    }

    /// Records how much of a scope its store holds, and compares that with the earlier backups.
    fn describe_scope(&mut self, folder: &str, store: &Snapshot) {
        let Some(scope) = scope_of(folder) else { return };
        let extent = match ScopeExtent::read(scope.tier, store, self.now) {
            Ok(extent) => extent,
            Err(error) => {
                return self
                    .found
                    .problems
                    .push(format!("the store of {scope} is damaged: {error}"));
            }
        };
        for (name, entry) in &self.catalog.backups {
            if let Some(earlier) = entry.manifest.scopes.get(&scope) {
                let continuity = extent.continues(earlier, store, &self.data.join(folder));
                self.compared.insert((name, scope.clone()), continuity);
            }
        }
        self.found.scopes.insert(scope, extent);
    }

    /// Notes the current table files that the store lists and the disk lacks. A file that the previous backup has is
    /// listed again, so that a loss on the disk does not spread to the backups.
    fn find_lost_files(&mut self, folder: &str, listed: Vec<String>) {
        let captured: BTreeSet<&str> = self.found.files.iter().map(|it| it.path.as_str()).collect();
        let paths = listed.into_iter().map(|path| format!("{folder}/{path}"));
        let lost: Vec<String> = paths.filter(|it| !captured.contains(it.as_str())).collect();
        for path in lost {
            if !self.reuse(&path) {
                self.damaged_files.push(path);
            }
        }
    }

    /// Lists a table file as the previous backup has it, if its chunks are intact.
    fn reuse(&mut self, path: &str) -> bool {
        let known = self.previous_files.get(path).filter(|it| self.chunks.can_reuse(it));
        self.found.files.extend(known.map(|it| (*it).clone()));
        known.is_some()
    }

    fn capture_scope(&mut self, folder: &str) -> io::Result<()> {
        let (files, folders) = self.list(folder)?;
        let store = files.iter().find(|it| it.ends_with(".sqlite"));
        let pinned =
            store.and_then(|path| self.readable(path, PinnedStore::open(&self.data.join(path))));
        let log = format!("{folder}/log");
        self.capture_log(&log, Some(&format!("{log}.start")))?;
        let mut listed = Vec::new();
        if let Some((path, pinned)) = store.zip(pinned) {
            self.describe_scope(folder, &pinned.transaction);
            if !self.has_bucket {
                listed = current_table_files(&pinned.transaction);
            }
            self.put(&format!("{path}-wal"), pinned.wal.as_slice())?;
            self.put_readable(path, &pinned.file, u64::MAX)?;
        }
        for path in files.iter().filter(|it| !it.contains(".sqlite") && !it.ends_with("log.start"))
        {
            self.capture_file(path)?;
        }
        folders.iter().filter(|it| **it != log).try_for_each(|it| self.capture_tree(it))?;
        self.find_lost_files(folder, listed);
        Ok(())
    }

    /// Backs up a log's segment files, each up to its last written byte, and the file that records where the log
    /// starts.
    fn capture_log(&mut self, folder: &str, start: Option<&str>) -> io::Result<()> {
        // Open all segments first, because an open file stays readable even if the worker deletes it. Measure their
        // lengths before copying, newest segment first, because an older segment is complete once a newer one has data.
        let mut segments = Vec::new();
        for path in self.list(folder)?.0.into_iter().filter(|it| it.ends_with(".seg")).rev() {
            let opened = none_if_not_found(File::open(self.data.join(&path)));
            match self.readable(&path, opened) {
                Some(Some(file)) => segments.push((path, written_bytes(&file)?, file)),
                Some(None) => break,
                None => {}
            }
        }
        start.map_or(Ok(()), |path| self.capture_file(path))?;
        for (path, written, file) in segments {
            self.put_readable(&path, &file, written)?.bytes = file.metadata()?.len();
        }
        Ok(())
    }

    fn capture_tree(&mut self, folder: &str) -> io::Result<()> {
        let (files, folders) = self.list(folder)?;
        files.iter().try_for_each(|path| self.capture_file(path))?;
        let mut folders = folders.iter().filter(|it| !it.ends_with("/_delta_log"));
        folders.try_for_each(|it| self.capture_tree(it))
    }

    /// Stores a file that is never modified in place. Skips the file if it was deleted after it was listed, or if it is
    /// a damaged table file.
    fn capture_file(&mut self, path: &str) -> io::Result<()> {
        let in_table = table_file(path);
        if in_table.is_some() && self.reuse(path) {
            return Ok(());
        }
        let opened = none_if_not_found(File::open(self.data.join(path)));
        let Some(Some(file)) = self.readable(path, opened) else { return Ok(()) };
        (self.progress)(path);
        let mut contents = Readable::new(&file);
        let (stored, hash) = self.chunks.put(path, &mut contents)?;
        let stored = self.readable(path, contents.error.map_or(Ok(stored), Err));
        self.found.files.extend(stored.filter(|_| in_table.is_none_or(|it| it.hash == hash)));
        Ok(())
    }

    /// Stores up to `max` bytes of a log or a store. The worker finds and repairs the zeros in place of a bad sector.
    fn put_readable(&mut self, path: &str, file: &File, max: u64) -> io::Result<&mut StoredFile> {
        let (mut contents, index) = (Readable::new(file), self.found.files.len());
        self.put(path, contents.by_ref().take(max))?;
        self.readable(path, contents.error.map_or(Ok(()), Err));
        Ok(&mut self.found.files[index])
    }

    /// Returns the result of reading a file. An error makes the backup incomplete, and does not stop it.
    fn readable<T>(&mut self, path: &str, read: io::Result<T>) -> Option<T> {
        let note = |error| self.found.problems.push(format!("cannot read {path}: {error}"));
        read.map_err(note).ok()
    }

    fn put(&mut self, path: &str, contents: impl Read) -> io::Result<()> {
        (self.progress)(path);
        self.found.files.push(self.chunks.put(path, contents)?.0);
        Ok(())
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
    transaction: Snapshot,
    file: File,
    wal: Vec<u8>,
}

impl PinnedStore {
    fn open(path: &Path) -> io::Result<Self> {
        let transaction = Snapshot::of(path).map_err(io::Error::other)?;
        let (file, wal_path) = (File::open(path)?, path.with_extension("sqlite-wal"));
        let Some(mut log) = none_if_not_found(File::open(&wal_path))? else {
            return Ok(Self { transaction, file, wal: Vec::new() });
        };
        for _ in 0..WAL_ATTEMPTS {
            let (mut wal, mut header) = (Vec::new(), Vec::new());
            log.rewind()?;
            log.read_to_end(&mut wal)?;
            log.rewind()?;
            (&log).take(WAL_HEADER_BYTES).read_to_end(&mut header)?;
            // A changed header means that the writer restarted the write-ahead log during the read.
            if wal.starts_with(&header) {
                return Ok(Self { transaction, file, wal });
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
        if file.read_exact_at(&mut block, start).is_err() {
            return Ok(end); // The copy finds and reports the bad sector.
        }
        if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}
