//! Reads a backup back, and names the files that it could not restore.

use super::manifest::{Manifest, StoredFile, has_spare};
use super::record::{BackupRecord, last_backup};
use super::repository::{chunk_name, spare_name};
use super::{Backups, Progress};
use crate::tiers::cold::storage::{MAX_CONCURRENT_REQUESTS, parallel_map};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// A file of a backup with damaged chunks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DamagedFile {
    /// Path relative to the data folder.
    pub path: String,
    pub chunks: Vec<Hash>,
    /// Whether each of these chunks still has an intact copy.
    pub is_restorable: bool,
}

impl Backups {
    /// Reads every copy of every chunk of a backup.
    pub fn verify(
        &self,
        manifest: &Manifest,
        progress: Progress<'_>,
    ) -> io::Result<Vec<DamagedFile>> {
        let mut chunks = BTreeMap::new();
        for file in &manifest.files {
            for hash in &file.chunks {
                let (_, is_doubled) = chunks.entry(*hash).or_insert((&file.path, false));
                *is_doubled |= manifest.has_extents() && has_spare(&file.path);
            }
        }
        let (chunks, mut damaged) = (Vec::from_iter(chunks), BTreeMap::new());
        for page in chunks.chunks(MAX_CONCURRENT_REQUESTS) {
            let copies = parallel_map(page, |(hash, (_, is_doubled))| {
                let is_intact =
                    |name: &str| self.repository.read_verified(name, hash).map(|it| it.is_some());
                let name = chunk_name(hash);
                let first = is_intact(&name)?;
                Ok([first, if *is_doubled { is_intact(&spare_name(&name))? } else { first }])
            })?;
            for ((hash, (path, _)), intact) in page.iter().zip(copies) {
                progress(path);
                if intact.contains(&false) {
                    damaged.insert(*hash, intact.contains(&true));
                }
            }
        }
        let describe = |file: &StoredFile| {
            let chunks: Vec<Hash> =
                file.chunks.iter().copied().filter(|it| damaged.contains_key(it)).collect();
            let is_restorable = chunks.iter().all(|it| damaged[it]);
            (!chunks.is_empty()).then(|| DamagedFile {
                path: file.path.clone(),
                chunks,
                is_restorable,
            })
        };
        Ok(manifest.files.iter().filter_map(describe).collect())
    }

    /// Notes a verification's result in the data folder, for `status` and for the next backup. Returns `false`, and
    /// changes nothing, if no backup was taken from that folder.
    pub fn record_verification(
        &self,
        manifest: &Manifest,
        damaged: &[DamagedFile],
        now: WallTime,
    ) -> io::Result<bool> {
        let Some(last) = last_backup(&self.data_folder) else { return Ok(false) };
        let mut record = BackupRecord::read(&self.data_folder);
        let chunks: BTreeSet<Hash> =
            damaged.iter().flat_map(|it| it.chunks.iter().copied()).collect();
        if manifest.at == last {
            let damaged_files = damaged.len() as u64;
            record =
                BackupRecord { verified_at: Some(now), damaged_files, ..self.record_of(manifest) };
        }
        record.damaged_chunks.extend(chunks);
        record.save(&self.data_folder).map(|()| true)
    }
}
