//! The state of each region's backups of a scope, and the schedule that follows from it.

use crate::types::region::RegionName;
use crate::types::time::{LogTime, Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const BACKUP_INTERVAL: Millis = Millis::days(1);
/// The age at which a daily backup is overdue.
pub const BACKUP_AGE_MAX: Millis = Millis::days(2);

/// A region's last complete backup of a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupState {
    /// When the backup started; absent if backups are configured, but none has this scope.
    pub at: Option<WallTime>,
    /// Every part of the backup has been read back at this time or later.
    pub verified_at: Option<WallTime>,
    /// The number of files that the last verification could not read.
    pub damaged_files: u64,
    /// When one of the region's backups was last restored on trial.
    pub tried_at: Option<WallTime>,
    /// Whether the worker has a destination that residency allows, so that the cluster can order a backup.
    pub has_destination: bool,
    /// Why the last backup that the cluster ordered has failed.
    pub failure: Option<String>,
}

/// The cluster's record of a scope's backups. It outlasts the sessions of the workers that took them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeBackups {
    pub regions: BTreeMap<RegionName, BackupState>,
    pub due_since: Option<LogTime>,
    /// The region that is to take the due backup.
    pub ordered_from: Option<RegionName>,
    /// A backup that started before this time has an outdated roster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roster_changed_at: Option<WallTime>,
}

impl BackupState {
    /// Returns whether the backup is missing, overdue or damaged.
    pub fn needs_attention(&self, now: WallTime) -> bool {
        self.damaged_files > 0 || self.at.is_none_or(|at| now.since(at) > BACKUP_AGE_MAX)
    }

    pub fn set_failure(&mut self, cause: &str) {
        self.failure = Some(super::checks::bounded(cause));
    }
}

impl ScopeBackups {
    /// Returns the newest backup. One from a wrong clock's future would hide that no other is taken.
    pub fn newest(&self, now: WallTime) -> Option<(&RegionName, &BackupState)> {
        let is_past = |at: WallTime| at.since(now) < Millis::mins(60);
        self.regions.iter().filter(|it| it.1.at.is_some_and(is_past)).max_by_key(|it| it.1.at)
    }

    pub fn is_due(&self, now: WallTime) -> bool {
        let has_roster = |at| self.roster_changed_at.is_none_or(|it| it <= at || it > now);
        let is_current = |it: &BackupState| {
            it.damaged_files == 0
                && it.at.is_some_and(|at| now.since(at) < BACKUP_INTERVAL && has_roster(at))
        };
        !self.regions.is_empty() && !self.newest(now).is_some_and(|it| is_current(it.1))
    }
}
