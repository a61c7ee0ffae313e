//! The description of one backup. Fields with a default are absent in backups of release 0.4.0.

use super::extent::Extents;
use super::{CLUSTER_STATE, EVENT_LOG};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(super) const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub(super) format: u32,
    /// The backup's start time. The backup contains every trade that the worker had stored by then.
    pub at: WallTime,
    #[serde(default)]
    pub host: Option<String>,
    /// Absent in backups of releases up to 0.5.0.
    #[serde(default)]
    pub owner: Option<BackupOwner>,
    /// Why the backup is not complete; empty if it is.
    #[serde(default)]
    pub(super) problems: Option<Vec<String>>,
    /// The position and time range of each warm and cold scope.
    #[serde(default)]
    pub scopes: Extents,
    /// The earlier backups whose scopes this one continues, so that they may be deleted.
    #[serde(default)]
    pub(super) supersedes: BTreeSet<String>,
    /// When the chunks were last read back. Release 0.5.0 read them in seven parts, each with its own time.
    #[serde(default)]
    pub(super) read_back: [WallTime; 7],
    pub files: Vec<StoredFile>,
}

/// Identifies the cluster that a backup belongs to. Names do not, because many installations are called `prod`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOwner {
    /// `None` if the worker has never joined a cluster with this disk.
    pub cluster: Option<ClusterId>,
    /// The key ids of the CAs that the worker trusts. They identify the cluster after a restore, which changes its id.
    pub authorities: BTreeSet<String>,
}

impl BackupOwner {
    pub(super) fn is_related_to(&self, other: &Self) -> bool {
        self.cluster.is_some() && self.cluster == other.cluster
            || !self.authorities.is_disjoint(&other.authorities)
    }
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
    /// Returns the backup's name, such as `20260110T030000Z`.
    pub fn name(&self) -> String {
        WallTime(self.at.0 - self.at.0 % 1000).to_string().replace(['-', ':'], "")
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.owner.as_ref()?.cluster
    }

    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub fn has_cluster_state(&self) -> bool {
        self.files.iter().any(|file| file.path == CLUSTER_STATE)
    }

    /// Returns why the backup is not complete. A backup of release 0.4.0 does not say so, and counts as complete if it
    /// has the cluster's state.
    pub fn problems(&self) -> Vec<String> {
        let guessed = (!self.has_cluster_state()).then(|| "it may have failed".to_owned());
        self.problems.clone().unwrap_or(guessed.into_iter().collect())
    }

    /// Returns the time since which every chunk has been read back.
    pub fn verified_at(&self) -> Option<WallTime> {
        self.read_back.into_iter().min().filter(|it| it.0 > 0)
    }

    pub(super) fn has_extents(&self) -> bool {
        self.problems.is_some()
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &Hash> {
        self.files.iter().flat_map(|it| &it.chunks)
    }
}

/// Returns the table file that a path in the data folder names, if any.
pub(super) fn table_file(path: &str) -> Option<DataFile> {
    DataFile::from_path(&path[path.find("/date=")? + 1..])
}

/// Returns whether a file's chunks are stored twice. That is so for the small files on which all the others depend.
pub(super) fn has_spare(path: &str) -> bool {
    let is_bulk = [EVENT_LOG, "warm-", "hot-"].iter().any(|it| path.starts_with(it));
    table_file(path).is_none() && (!is_bulk || !path.contains(".sqlite") && !path.ends_with(".seg"))
}
