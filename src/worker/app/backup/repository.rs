//! The storage layout of backups: `backups/NAME.json` and `chunks/HH/HASH`.

use super::{CLUSTER_STATE, with_path};
use crate::tiers::cold::storage::{ChunkReader, PART_BYTES, Storage};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::private;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::PathBuf;

const FORMAT: u32 = 1;
const MANIFESTS: &str = "backups";
const CHUNKS: &str = "chunks";
/// With daily backups, every reused chunk is verified once in this many days.
const VERIFY_CYCLE_DAYS: u64 = 7;
const DAY_MS: u64 = 86_400_000;

/// The contents of one backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// The backup's start time. The backup contains every trade that the worker had stored by then.
    pub at: WallTime,
    pub files: Vec<StoredFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredFile {
    /// Path relative to the data folder.
    pub path: String,
    /// File length. If the chunks are shorter, the rest is zeros.
    pub bytes: u64,
    pub chunks: Vec<Hash>,
}

impl Manifest {
    pub(super) fn new(at: WallTime, files: Vec<StoredFile>) -> Self {
        Self { format: FORMAT, at, files }
    }

    /// Returns the backup's name, such as `20260110T030000Z`.
    pub fn name(&self) -> String {
        WallTime(self.at.0 - self.at.0 % 1000).to_string().replace(['-', ':'], "")
    }

    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub fn has_cluster_state(&self) -> bool {
        self.files.iter().any(|file| file.path == CLUSTER_STATE)
    }
}

pub(super) struct Repository {
    storage: Box<dyn Storage>,
    /// Local temporary file through which each object is written to the storage.
    temp_file: PathBuf,
    chunks: BTreeSet<String>,
    new_bytes: u64,
}

impl Repository {
    pub fn new(storage: Box<dyn Storage>, temp_file: PathBuf) -> Self {
        Self { storage, temp_file, chunks: BTreeSet::new(), new_bytes: 0 }
    }

    pub fn address(&self) -> String {
        self.storage.address("").trim_end_matches('/').to_owned()
    }

    /// Starts a backup, and returns the previous backup's manifest if that manifest is readable.
    ///
    /// Also verifies a part of the previous backup's chunks, a different part each day. A damaged chunk is rewritten,
    /// which also repairs the older backups that share it.
    pub fn begin(&mut self, now: WallTime) -> io::Result<Option<Manifest>> {
        self.chunks = self.storage.list(CHUNKS)?.into_iter().map(|it| it.name).collect();
        self.new_bytes = 0;
        let previous = self.backup_names()?.last().and_then(|name| self.manifest(name).ok());
        let is_due = |it: &&Hash| {
            u64::from(it.0[0]) % VERIFY_CYCLE_DAYS == now.0 / DAY_MS % VERIFY_CYCLE_DAYS
        };
        for hash in
            previous.iter().flat_map(|it| &it.files).flat_map(|it| &it.chunks).filter(is_due)
        {
            if let Err(error) = self.chunk(hash) {
                tracing::warn!(%error, "a chunk of the previous backup is unreadable and is not reused");
                self.chunks.remove(&chunk_name(hash));
            }
        }
        Ok(previous)
    }

    pub fn has_all_chunks(&self, file: &StoredFile) -> bool {
        file.chunks.iter().all(|hash| self.chunks.contains(&chunk_name(hash)))
    }

    /// Stores a file's contents as chunks. Returns its manifest entry and the hash of the whole file.
    pub fn put(&mut self, path: &str, mut contents: impl Read) -> io::Result<(StoredFile, Hash)> {
        let mut file = StoredFile { path: path.to_owned(), bytes: 0, chunks: Vec::new() };
        let (mut chunk, mut whole) = (Vec::new(), blake3::Hasher::new());
        while contents.by_ref().take(PART_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            let hash = Hash::of(&chunk);
            if self.chunks.insert(chunk_name(&hash)) {
                self.write(&chunk_name(&hash), &chunk)?;
                self.new_bytes += chunk.len() as u64;
            }
            whole.update(&chunk);
            file.chunks.push(hash);
            file.bytes += chunk.len() as u64;
            chunk.clear();
        }
        Ok((file, Hash(*whole.finalize().as_bytes())))
    }

    /// Writes a manifest as a line of JSON followed by that line's hash. Returns the total size of the new chunks.
    pub fn commit(&self, manifest: &Manifest) -> io::Result<u64> {
        let json = serde_json::to_string(manifest)?;
        let text = format!("{json}\n\"{}\"\n", Hash::of(json.as_bytes()));
        self.write(&manifest_name(&manifest.name()), text.as_bytes())?;
        Ok(self.new_bytes)
    }

    pub fn backup_names(&self) -> io::Result<Vec<String>> {
        let name =
            |object: &str| Some(object.rsplit('/').next()?.strip_suffix(".json")?.to_owned());
        let mut names: Vec<String> =
            self.storage.list(MANIFESTS)?.iter().filter_map(|it| name(&it.name)).collect();
        names.sort();
        Ok(names)
    }

    pub fn manifest(&self, name: &str) -> io::Result<Manifest> {
        let object = manifest_name(name);
        let text = String::from_utf8_lossy(&self.read(&object)?).into_owned();
        let is_intact = |(json, hash): &(&str, &str)| {
            hash.trim() == format!("\"{}\"", Hash::of(json.as_bytes()))
        };
        let (json, _) =
            text.split_once('\n').filter(is_intact).ok_or_else(|| self.damaged_error(&object))?;
        let manifest: Manifest = serde_json::from_str(json)?;
        if manifest.format != FORMAT {
            let text = format!("backup {name} has format {}; use a newer release", manifest.format);
            return Err(io::Error::other(text));
        }
        Ok(manifest)
    }

    /// Reads a chunk and verifies its hash.
    pub fn chunk(&self, hash: &Hash) -> io::Result<Vec<u8>> {
        let name = chunk_name(hash);
        let bytes = self.read(&name)?;
        if Hash::of(&bytes) == *hash { Ok(bytes) } else { Err(self.damaged_error(&name)) }
    }

    /// Deletes all but `keep` backups, always retaining `current`, and then the unreferenced chunks.
    pub fn prune(&self, keep: usize, current: &str) -> io::Result<()> {
        let mut names = self.backup_names()?;
        // If the clock was set back, the current backup does not sort last by name.
        names.sort_by_key(|name| name == current);
        let (old, kept) = names.split_at(names.len().saturating_sub(keep));
        let mut used = BTreeSet::new();
        for name in kept {
            let files = self.manifest(name)?.files;
            used.extend(files.iter().flat_map(|it| &it.chunks).map(chunk_name));
        }
        old.iter().try_for_each(|name| self.storage.remove(&manifest_name(name)))?;
        self.chunks.difference(&used).try_for_each(|chunk| self.storage.remove(chunk))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        private::write(&self.temp_file, bytes).map_err(with_path(&self.temp_file))?;
        let replaced = self.storage.replace(&self.temp_file, name);
        replaced.map_err(with_path(self.storage.address(name).as_ref()))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = ChunkReader::of(&*self.storage, name).read_to_end(&mut bytes);
        read.map_err(with_path(self.storage.address(name).as_ref()))?;
        Ok(bytes)
    }

    fn damaged_error(&self, name: &str) -> io::Error {
        let text = format!("{} is damaged", self.storage.address(name));
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

fn manifest_name(name: &str) -> String {
    format!("{MANIFESTS}/{name}.json")
}

fn chunk_name(hash: &Hash) -> String {
    format!("{CHUNKS}/{:02x}/{hash}", hash.0[0])
}
