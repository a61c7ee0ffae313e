//! Stores the chunks of a new backup, and decides which of the existing ones it can rely on.
//!
//! A new chunk is read back after it is written. An existing one is read back before it is reused, unless the previous
//! backup has it, it has not been modified or reported as damaged since, and it was read back within the last day. A damaged chunk is
//! written again from the live data, which also repairs the older backups that share it.

use super::Progress;
use super::catalog::CatalogEntry;
use super::manifest::{Manifest, StoredFile, has_spare};
use super::repository::{Repository, chunk_hash, chunk_name, spare_name};
use crate::tiers::cold::storage::{MAX_CONCURRENT_REQUESTS, ObjectInfo, PART_BYTES, parallel_map};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

/// Up to this size, each backup reads all of its chunks back.
const ALWAYS_VERIFIED_BYTES: u64 = 256 << 20;
/// The chunks are read back again after this long, so that each daily backup does it.
const READ_BACK_INTERVAL: Millis = Millis::mins(20 * 60);

/// The work that a backup has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChunkTotals {
    pub new_bytes: u64,
    /// The bytes of existing chunks that were read back.
    pub verified_bytes: u64,
    /// The number of damaged chunks that were written again.
    pub replaced: u64,
}

pub(super) struct ChunkWriter<'a> {
    repository: &'a Repository,
    /// The length of each object that exists and has not been read back.
    unread: BTreeMap<String, u64>,
    /// The objects that are known or trusted to be intact.
    sound: BTreeSet<String>,
    /// The objects on which the previous backup relies. To write one of them again is to repair it.
    relied_on: BTreeSet<String>,
    /// The time since which all chunks have been read back.
    pub verified_at: WallTime,
    pub totals: ChunkTotals,
}

impl<'a> ChunkWriter<'a> {
    /// Reads back the due chunks of the previous backup, and the `suspects`.
    pub fn begin(
        repository: &'a Repository,
        listed: &[ObjectInfo],
        previous: Option<(&CatalogEntry, &Manifest)>,
        suspects: &BTreeSet<Hash>,
        now: WallTime,
        progress: Progress<'_>,
    ) -> io::Result<Self> {
        let shared: BTreeSet<&Hash> = previous.iter().flat_map(|it| it.1.chunks()).collect();
        let (mut reused, mut unread) = (Vec::new(), BTreeMap::new());
        for object in listed {
            match chunk_hash(&object.name).filter(|hash| shared.contains(hash)) {
                Some(hash) => reused.push((object, hash)),
                None => drop(unread.insert(object.name.clone(), object.bytes)),
            }
        }
        let is_large = reused.iter().map(|it| it.0.bytes).sum::<u64>() > ALWAYS_VERIFIED_BYTES;
        let is_recent =
            |at: &WallTime| is_large && *at <= now && now.since(*at) < READ_BACK_INTERVAL;
        let verified_at =
            previous.and_then(|it| it.1.verified_at()).filter(is_recent).unwrap_or(now);
        let stored_at = previous.map(|it| it.0.stored_at).unwrap_or_default();
        let (due, trusted): (Vec<_>, Vec<_>) = reused.into_iter().partition(|(object, hash)| {
            verified_at == now || object.modified_at > stored_at || suspects.contains(hash)
        });
        let mut writer = Self {
            repository,
            unread,
            sound: trusted.into_iter().map(|it| it.0.name.clone()).collect(),
            relied_on: shared.into_iter().map(chunk_name).collect(),
            verified_at,
            totals: ChunkTotals::default(),
        };
        for page in due.chunks(MAX_CONCURRENT_REQUESTS) {
            progress("verifying the previous backup");
            let read = parallel_map(page, |(object, hash)| {
                Ok(repository.read_verified(&object.name, hash)?.is_some())
            })?;
            for ((object, _), is_intact) in page.iter().zip(read) {
                writer.totals.verified_bytes += object.bytes;
                if is_intact { &mut writer.sound } else { &mut writer.relied_on }
                    .insert(object.name.clone());
            }
        }
        Ok(writer)
    }

    /// Returns whether a file of the previous backup can be listed again without reading it.
    pub fn can_reuse(&self, file: &StoredFile) -> bool {
        file.chunks.iter().all(|hash| self.sound.contains(&chunk_name(hash)))
    }

    /// Stores a file's contents as chunks. Returns its manifest entry and the hash of the whole file.
    pub fn put(&mut self, path: &str, mut contents: impl Read) -> io::Result<(StoredFile, Hash)> {
        let mut file = StoredFile { path: path.to_owned(), bytes: 0, chunks: Vec::new() };
        let (mut chunk, mut whole) = (Vec::new(), blake3::Hasher::new());
        while contents.by_ref().take(PART_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            let hash = Hash::of(&chunk);
            self.ensure_stored(chunk_name(&hash), &hash, &chunk)?;
            if has_spare(path) {
                self.ensure_stored(spare_name(&chunk_name(&hash)), &hash, &chunk)?;
            }
            whole.update(&chunk);
            file.chunks.push(hash);
            file.bytes += chunk.len() as u64;
            chunk.clear();
        }
        Ok((file, Hash(*whole.finalize().as_bytes())))
    }

    fn ensure_stored(&mut self, name: String, hash: &Hash, bytes: &[u8]) -> io::Result<()> {
        if self.sound.contains(&name) {
            return Ok(());
        }
        let existing = self.unread.remove(&name);
        self.totals.verified_bytes += existing.unwrap_or(0);
        if existing.is_none() || self.repository.read_verified(&name, hash)?.is_none() {
            self.repository.write(&name, bytes)?;
            if self.repository.read_verified(&name, hash)?.is_none() {
                let text = format!(
                    "{}/{name} does not read back as it was written",
                    self.repository.address()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            self.totals.new_bytes += bytes.len() as u64;
            self.totals.replaced += u64::from(existing.is_some() || self.relied_on.contains(&name));
        }
        self.sound.insert(name);
        Ok(())
    }
}
