//! Takes a backup, judges whether it is complete, and deletes the backups that it replaces.

use super::capture::{Captured, capture_folder};
use super::catalog::{Catalog, CatalogEntry};
use super::chunk_writer::{ChunkTotals, ChunkWriter};
use super::extent::Continuity;
use super::manifest::{FORMAT, Manifest};
use super::record::{self, BackupRecord};
use super::repository::{chunk_name, manifest_name};
use super::{Backups, CLUSTER_STATE, Progress, WORK_FOLDER, with_path};
use crate::tiers::cold::storage::{ObjectInfo, none_if_not_found, parallel_map};
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

#[derive(Default)]
pub struct BackupRequest {
    pub at: WallTime,
    /// The reasons, known so far, why the backup is not complete.
    pub problems: Vec<String>,
    /// Whether the worker's tables are in a bucket, so that the disk is not expected to have their files.
    pub has_bucket: bool,
    /// Whether to go on although the destination has lost the last backup.
    pub starts_afresh: bool,
}

pub struct Created {
    pub manifest: Manifest,
    pub totals: ChunkTotals,
    catalog: Catalog,
    listed: Vec<ObjectInfo>,
}

impl Created {
    /// Returns the earlier backups that are never deleted, because this one does not continue them.
    pub fn kept_apart(&self) -> Vec<&str> {
        let names = self.catalog.names().into_iter();
        names.filter(|name| !self.manifest.supersedes.contains(*name)).collect()
    }
}

impl Backups {
    /// Returns the path at which to save the cluster's state so that the next backup includes it.
    ///
    /// # Errors
    /// Fails if a stale file at that path cannot be removed.
    pub fn cluster_state_file(&self) -> io::Result<PathBuf> {
        let path = self.data_folder.join(WORK_FOLDER).join(CLUSTER_STATE);
        for stale in [path.clone(), path.with_extension("backup.part")] {
            none_if_not_found(fs::remove_file(&stale)).map_err(with_path(&stale))?;
        }
        Ok(path)
    }

    /// Writes a backup.
    ///
    /// # Errors
    /// Fails if the destination cannot be written, has lost this worker's backups, or has another cluster's.
    pub fn create(
        &self,
        BackupRequest { at, mut problems, has_bucket, starts_afresh }: BackupRequest,
        progress: Progress<'_>,
    ) -> io::Result<Created> {
        let catalog = self.catalog()?;
        if let Some(name) = catalog.foreign.keys().next_back() {
            return Err(io::Error::other(format!(
                "{} has backup {name} of another cluster with the same name; give each cluster its own folder or prefix",
                self.address()
            )));
        }
        let record = BackupRecord::read(&self.data_folder);
        if !starts_afresh && catalog.names().is_empty() && record.address == Some(self.address()) {
            return Err(io::Error::other(format!(
                "the backups in {} are gone; mount their volume, or run: cryptorun backup create --afresh",
                self.address()
            )));
        }
        let now = catalog.time_for_new_backup(at);
        let previous = match catalog.newest() {
            Some((name, entry)) => Some((entry, self.manifest(name)?)),
            None => None,
        };
        let previous = previous.as_ref().map(|(entry, manifest)| (*entry, manifest));
        let suspects = record.damaged_chunks;
        let listed = self.repository.list_contents()?;
        let mut chunks =
            ChunkWriter::begin(&self.repository, &listed, previous, &suspects, now, progress)?;
        let captured = capture_folder(
            (&self.data_folder, has_bucket),
            &catalog,
            previous.map(|it| it.1),
            &mut chunks,
            now,
            progress,
        )?;
        let supersedes = self.superseded(&catalog, &captured);
        let Captured { files, scopes, problems: found, .. } = captured;
        problems.extend(found);
        let mut others = catalog
            .backups
            .iter()
            .rev()
            .filter(|(name, it)| it.is_complete() && !supersedes.contains(*name));
        problems.extend(others.find_map(|(name, it)| {
            Some(format!(
                "this worker is behind backup {name}, which has {}",
                it.later_rows_than(&scopes)?
            ))
        }));
        let manifest = Manifest {
            format: FORMAT,
            at: now,
            host: cryptorun_platform::os::host_name(),
            owner: Some(self.owner.clone()),
            problems: Some(problems),
            scopes,
            supersedes,
            read_back: [chunks.verified_at; 7],
            files,
        };
        self.repository.commit(&manifest)?;
        self.ensure_chunks_exist(&manifest, previous.map(|it| it.1))?;
        Ok(Created { manifest, totals: chunks.totals, catalog, listed })
    }

    /// If the new backup is complete, records it as the last one, and deletes all but `keep` of those that it replaces.
    pub fn finish(&self, created: &Created, keep: usize) -> io::Result<()> {
        if !created.manifest.problems().is_empty() {
            return Ok(());
        }
        self.record_of(&created.manifest).save_as_last(&self.data_folder)?;
        created.catalog.prune(&self.repository, &created.listed, &created.manifest, keep)
    }

    /// Returns the earlier backups whose scopes the captured data continues, directly or through another backup.
    fn superseded(&self, catalog: &Catalog, captured: &Captured) -> BTreeSet<String> {
        let last = record::last_backup(&self.data_folder);
        // Backups of release 0.4.0 have no positions, so the data folder must name one of them as its last backup.
        let is_own = |it: &CatalogEntry| !it.manifest.has_extents() && Some(it.manifest.at) == last;
        let own_until = catalog.backups.values().find(|it| is_own(it)).map(|it| it.manifest.at);
        let newest = catalog.newest().map(|it| it.0);
        let mut superseded = BTreeSet::new();
        for (name, CatalogEntry { manifest, .. }) in &catalog.backups {
            let is_continued = match captured.continuity.get(name) {
                _ if !manifest.has_extents() => Some(manifest.at) <= own_until,
                Some(Continuity::Proven) => true,
                Some(Continuity::Likely) => newest == Some(name),
                Some(Continuity::Broken) | None => false,
            };
            if is_continued {
                superseded.extend(manifest.supersedes.iter().chain([name]).cloned());
            }
        }
        superseded.retain(|name| catalog.backups.contains_key(name));
        superseded
    }

    /// Withdraws a new backup if another host has pruned one of its chunks meanwhile.
    ///
    /// If `previous` outlasted the new manifest's commit, its chunks need no check: every host that has pruned since
    /// saw one of the two manifests.
    fn ensure_chunks_exist(
        &self,
        manifest: &Manifest,
        previous: Option<&Manifest>,
    ) -> io::Result<()> {
        let mut exposed: BTreeSet<_> = manifest.chunks().collect();
        if let Some(previous) = previous
            && self.repository.exists(&manifest_name(&previous.name()))?
        {
            for hash in previous.chunks() {
                exposed.remove(hash);
            }
        }
        let exists = |hash: &&_| self.repository.exists(&chunk_name(hash));
        if !parallel_map(&Vec::from_iter(exposed), exists)?.contains(&false) {
            return Ok(());
        }
        self.repository.remove(&manifest_name(&manifest.name()))?;
        Err(io::Error::other(format!(
            "chunks in {} were deleted during the backup; try again",
            self.address()
        )))
    }
}
