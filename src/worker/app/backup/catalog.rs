//! The backups in one place, and the decisions that depend on all of them: which to restore and which to delete.

use super::extent::Extents;
use super::manifest::{BackupOwner, Manifest, table_file};
use super::repository::{MANIFESTS, Repository, backup_name, chunk_hash, manifest_name};
use crate::tiers::cold::storage::ObjectInfo;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// A chunk that no manifest has ever named is kept for this long, because another host may still be writing its backup.
const ORPHAN_AGE: Millis = Millis::days(1);

/// The last backup of each period is kept for this many periods.
const KEPT_PERIODS: [(Millis, u64); 2] = [(Millis::days(7), 4), (Millis::days(30), 6)];

/// A manifest without its list of files.
#[derive(Clone, Debug)]
pub struct CatalogEntry {
    pub manifest: Manifest,
    pub files: usize,
    pub bytes: u64,
    pub has_cluster_state: bool,
    pub problems: Vec<String>,
    /// Whether the backup has any rows.
    has_rows: bool,
    /// When the manifest was stored, by the storage's clock.
    pub(super) stored_at: WallTime,
}

#[derive(Default)]
pub struct Catalog {
    /// The readable backups by name, which is the order of their times.
    pub backups: BTreeMap<String, CatalogEntry>,
    /// The other backups, each with the reason why its manifest cannot be used.
    pub unreadable: BTreeMap<String, io::Error>,
    /// The backups of other clusters with the same names. They are used only if the user names one.
    pub foreign: BTreeMap<String, CatalogEntry>,
}

/// The backup to use if the user names none.
#[derive(Debug, PartialEq, Eq)]
pub enum DefaultBackup {
    None,
    Is(String),
    /// The newest complete backup lacks data that the other one has.
    Unclear {
        newest: String,
        other: String,
        why: String,
    },
}

impl CatalogEntry {
    pub fn of(mut manifest: Manifest) -> Self {
        let has_rows = manifest.scopes.values().any(|it| it.to.is_some())
            || manifest.files.iter().any(|it| table_file(&it.path).is_some());
        let (bytes, has_cluster_state) = (manifest.bytes(), manifest.has_cluster_state());
        let problems = manifest.problems();
        let files = std::mem::take(&mut manifest.files).len();
        Self {
            manifest,
            files,
            bytes,
            has_cluster_state,
            problems,
            has_rows,
            stored_at: WallTime(0),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.problems.is_empty()
    }

    /// Describes the newer rows that this backup has and that a worker with these `scopes` lacks.
    pub(super) fn later_rows_than(&self, scopes: &Extents) -> Option<String> {
        if self.has_rows && scopes.values().all(|it| it.to.is_none()) {
            return Some("data".to_owned());
        }
        self.manifest.scopes.iter().find_map(|(scope, own)| {
            let to = own.to.filter(|_| scopes.get(scope).is_some_and(|it| it.to < own.to))?;
            Some(format!("{scope} up to {to}"))
        })
    }

    /// Describes rows that this backup has and that `other` lacks, as far as their time ranges show.
    fn rows_missing_in(&self, other: &Self) -> Option<String> {
        // Two clusters may have one CA.
        if let Some((own, theirs)) = self.manifest.cluster().zip(other.manifest.cluster())
            && own != theirs
            && self.is_complete()
        {
            return Some(format!("the data of cluster {own}"));
        }
        let scopes = &other.manifest.scopes;
        if !other.manifest.has_extents() {
            return (self.has_rows && !other.has_rows).then(|| "data".to_owned());
        }
        if !self.manifest.has_extents() && self.has_rows && self.is_complete() {
            return Some("data from another disk".to_owned());
        }
        self.later_rows_than(scopes).or_else(|| {
            self.manifest.scopes.iter().find_map(|(scope, own)| {
                let begins = scopes.get(scope).and_then(|it| it.from);
                let from = own.from.filter(|from| begins.is_none_or(|it| it > *from))?;
                Some(format!("{scope} since {from}"))
            })
        })
    }
}

impl Catalog {
    pub(super) fn read(repository: &Repository) -> io::Result<Self> {
        let mut catalog = Self::default();
        for object in repository.list(MANIFESTS)? {
            let Some(name) = backup_name(&object.name) else { continue };
            match repository.manifest(name) {
                Ok(manifest) => {
                    let entry = CatalogEntry {
                        stored_at: object.modified_at,
                        ..CatalogEntry::of(manifest)
                    };
                    catalog.backups.insert(name.to_owned(), entry);
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::InvalidData | io::ErrorKind::Unsupported
                    ) =>
                {
                    catalog.unreadable.insert(name.to_owned(), error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(catalog)
    }

    /// Sets apart the backups that are related neither to `owner` nor to its data folder's `last` backup.
    pub(super) fn of(mut self, owner: &BackupOwner, last: Option<WallTime>) -> Self {
        let last = self.backups.values().find(|it| Some(it.manifest.at) == last);
        let earlier = last.and_then(|it| it.manifest.owner.clone());
        let is_own =
            |of: &BackupOwner| earlier.iter().chain([owner]).any(|it| it.is_related_to(of));
        (self.backups, self.foreign) = (self.backups.into_iter())
            .partition(|(_, it)| it.manifest.owner.as_ref().is_none_or(is_own));
        self
    }

    pub fn names(&self) -> BTreeSet<&str> {
        self.backups
            .keys()
            .chain(self.unreadable.keys())
            .chain(self.foreign.keys())
            .map(String::as_str)
            .collect()
    }

    /// Returns the time, and so the name, of a backup that begins `now`. The name of a pruned backup is not used again
    /// while another backup supersedes it, because the new one would then count as superseded too.
    pub(super) fn time_for_new_backup(&self, now: WallTime) -> WallTime {
        let mut taken = self.names();
        taken.extend(
            self.backups.values().flat_map(|it| &it.manifest.supersedes).map(String::as_str),
        );
        // Backups within one second get later times. A larger lead comes from a wrong clock, and is not followed.
        let times = self.backups.values().map(|it| it.manifest.at);
        let mut at = times.filter(|it| it.since(now) < Millis::mins(1)).fold(now, WallTime::max);
        while taken.contains(Manifest { at, ..Manifest::default() }.name().as_str()) {
            at.0 += 1000;
        }
        at
    }

    /// Returns the last complete backup, or the last one if none is complete. The order is that of descent, and then
    /// that of time, because a host's clock may have been wrong.
    pub fn newest(&self) -> Option<(&String, &CatalogEntry)> {
        let is_superseded = |name: &String| {
            self.backups
                .values()
                .any(|it| it.is_complete() && it.manifest.supersedes.contains(name))
        };
        self.backups.iter().max_by_key(|(name, it)| (it.is_complete(), !is_superseded(name), *name))
    }

    pub fn default_backup(&self) -> DefaultBackup {
        let Some((newest, entry)) = self.newest() else { return DefaultBackup::None };
        let is_older_release =
            |it: &CatalogEntry| !it.manifest.has_extents() && !entry.manifest.has_extents();
        let others = self.backups.iter().rev().filter(|(name, it)| {
            *name != newest
                && !entry.manifest.supersedes.contains(*name)
                && (!is_older_release(it) || !entry.has_rows)
        });
        let mut lacking = others.filter_map(|(name, it)| Some((name, it.rows_missing_in(entry)?)));
        match lacking.next() {
            Some((other, why)) => {
                DefaultBackup::Unclear { newest: newest.clone(), other: other.clone(), why }
            }
            None => DefaultBackup::Is(newest.clone()),
        }
    }

    /// Deletes the backups that the complete backup `current` supersedes, except those since the `keep`-th last complete
    /// one, the last of each of `keep` days, and the weekly and monthly ones. Then deletes the chunks that no backup
    /// needs. `self` and `listed` are from before `current`.
    pub(super) fn prune(
        &self,
        repository: &Repository,
        listed: &[ObjectInfo],
        current: &Manifest,
        keep: usize,
    ) -> io::Result<()> {
        let (mut complete, mut released, mut later) = (1, BTreeSet::new(), current.at);
        // Many backups in one day must not displace those of the days before.
        let days = (Millis::days(1), keep.saturating_sub(1) as u64);
        for (name, entry) in
            self.backups.iter().rev().filter(|it| current.supersedes.contains(it.0))
        {
            let at = entry.manifest.at;
            let ends_period = |(period, count): (Millis, u64)| {
                at.0 / period.0 < later.0 / period.0
                    && current.at.0 / period.0 <= (at.0 / period.0).saturating_add(count)
            };
            let is_periodic =
                entry.is_complete() && KEPT_PERIODS.into_iter().chain([days]).any(ends_period);
            later = if entry.is_complete() { at } else { later };
            if complete >= keep && !is_periodic {
                released.extend(repository.hashes_in_manifest(name)?);
                repository.remove(&manifest_name(name))?;
            }
            complete += usize::from(entry.is_complete());
        }
        // Another host may have added a backup meanwhile.
        let (manifests, mut used) = (repository.list(MANIFESTS)?, BTreeSet::new());
        let names: BTreeSet<&str> =
            manifests.iter().filter_map(|it| backup_name(&it.name)).collect();
        for name in &names {
            match repository.manifest(name) {
                Ok(manifest) => used.extend(manifest.chunks().copied()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    used.extend(repository.hashes_in_manifest(name)?);
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        for object in listed {
            let is_old = current.at.since(object.modified_at) > ORPHAN_AGE;
            let is_unused = match (chunk_hash(&object.name), backup_name(&object.name)) {
                (Some(hash), _) => !used.contains(&hash) && (is_old || released.contains(&hash)),
                (None, name) => name.is_some_and(|name| !names.contains(name)),
            };
            if is_unused {
                repository.remove(&object.name)?;
            }
        }
        Ok(())
    }
}
