//! The state of a region's last complete backup of a scope.

use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};

/// The age at which a daily backup is overdue.
pub const BACKUP_AGE_MAX: Millis = Millis::days(2);

/// A region's last complete backup of a scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupState {
    /// When the backup started; absent if backups are configured, but none has this scope.
    pub at: Option<WallTime>,
    /// Every part of the backup has been read back at this time or later.
    pub verified_at: Option<WallTime>,
    /// The number of files that the last verification could not read.
    pub damaged_files: u64,
}

impl BackupState {
    /// Returns whether the backup is missing, overdue or damaged.
    pub fn needs_attention(&self, now: WallTime) -> bool {
        self.damaged_files > 0 || self.at.is_none_or(|at| now.since(at) > BACKUP_AGE_MAX)
    }
}
