//! The data folder's record of its last complete backup, from which the worker reports and exports that backup's state.

use super::manifest::Manifest;
use super::{LAST_BACKUP, WORK_FOLDER};
use crate::app::settings::WorkerSettings;
use crate::tiers::cold::storage::host_disk;
use cryptorun_core::model::backup_state::BackupState;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::disk;
use cryptorun_platform::metrics::Metrics;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

const RECORD: &str = "record.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupRecord {
    pub at: WallTime,
    /// Absent for a backup of release 0.4.0, which is taken to have every scope.
    pub scopes: Option<BTreeSet<ScopeId>>,
    pub verified_at: Option<WallTime>,
    pub damaged_files: u64,
    /// The folder or bucket that has the backup.
    pub address: Option<String>,
    /// The time of the last restore on trial.
    pub tried_at: Option<WallTime>,
    /// The chunks that a verification found damaged, which the next backup writes again.
    pub damaged_chunks: BTreeSet<Hash>,
}

impl super::Backups {
    pub(super) fn record_of(&self, manifest: &Manifest) -> BackupRecord {
        BackupRecord {
            at: manifest.at,
            scopes: manifest.has_extents().then(|| manifest.scopes.keys().cloned().collect()),
            verified_at: manifest.verified_at(),
            address: Some(self.address()),
            tried_at: BackupRecord::read(&self.data_folder).tried_at,
            ..BackupRecord::default()
        }
    }
}

impl BackupRecord {
    /// Returns the record, or an empty one if it is absent or damaged.
    pub fn read(data: &Path) -> Self {
        let bytes = fs::read(data.join(WORK_FOLDER).join(RECORD)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub fn save(&self, data: &Path) -> io::Result<()> {
        let path = data.join(WORK_FOLDER).join(RECORD);
        disk::replace(&*host_disk(), &path, &serde_json::to_vec(self)?)
    }

    pub fn save_as_last(&self, data: &Path) -> io::Result<()> {
        self.save(data)?;
        disk::replace(&*host_disk(), &data.join(LAST_BACKUP), self.at.to_string().as_bytes())
    }
}

/// Returns the start of the last complete backup that was taken from a data folder, or restored into it.
pub(super) fn last_backup(data: &Path) -> Option<WallTime> {
    WallTime::parse(fs::read_to_string(data.join(LAST_BACKUP)).ok()?.trim()).ok()
}

/// Returns the state of the last backup of each warm and cold scope. Returns none if this worker takes no backups.
pub(crate) fn backup_states(
    settings: &WorkerSettings,
    has_destination: bool,
) -> BTreeMap<ScopeId, BackupState> {
    let at = last_backup(&settings.data);
    let record = Some(BackupRecord::read(&settings.data)).filter(|it| Some(it.at) == at);
    let BackupRecord { scopes, verified_at, damaged_files, tried_at, .. } =
        record.unwrap_or_default();
    let state = |scope: &ScopeId| match scopes.as_ref().is_none_or(|it| it.contains(scope)) {
        true => {
            BackupState { at, verified_at, damaged_files, tried_at, has_destination, failure: None }
        }
        false => BackupState { has_destination, ..BackupState::default() },
    };
    let takes_backups = at.is_some() || has_destination;
    scopes_with_rows(settings).filter(|_| takes_backups).map(|it| (it.clone(), state(it))).collect()
}

fn scopes_with_rows(settings: &WorkerSettings) -> impl Iterator<Item = &ScopeId> {
    settings.scopes.keys().filter(|it| it.tier != Tier::Hot)
}

/// Exports the age of the last complete backup, of the worker and of each scope, and its damage. A scope without a
/// backup has an infinite age.
pub(crate) fn export_backup_metrics(
    metrics: &Metrics,
    settings: &WorkerSettings,
    clock: Arc<dyn Clock>,
) {
    let settings = settings.clone();
    metrics.on_render(move |page| {
        let (region, states) = (settings.region.as_str(), backup_states(&settings, false));
        let age = |at: Option<WallTime>| {
            at.map_or(f64::INFINITY, |at| clock.wall().since(at).to_duration().as_secs_f64())
        };
        let last = last_backup(&settings.data);
        if last.is_some() {
            page.backup_age_seconds.set([region], age(last));
            let damaged = states.values().map(|it| it.damaged_files).max();
            page.backup_damaged_files.set([region], damaged.unwrap_or(0) as f64);
        } else {
            page.backup_age_seconds.remove([region]);
            page.backup_damaged_files.remove([region]);
        }
        for scope in scopes_with_rows(&settings) {
            let labels = [region, &scope.tier.to_string(), scope.group.as_str()];
            page.scope_backup_age_seconds.set(labels, age(states.get(scope).and_then(|it| it.at)));
        }
    });
}
