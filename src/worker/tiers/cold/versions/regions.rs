//! Records the scope's other member regions, outside the replicated log.
//!
//! The list survives restarts, so that cleanup does not delete files that an absent region still needs.

use super::VersionTable;
use crate::storage::fenced_log::sqlite::SqliteStore;
use crate::storage::fenced_log::store::StoreError;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use rusqlite::params;

macro_rules! create_regions {
    () => {
        "CREATE TABLE IF NOT EXISTS region (name TEXT PRIMARY KEY, heard INTEGER NOT NULL) WITHOUT ROWID;"
    };
}

pub(super) use create_regions;

impl SqliteStore<VersionTable> {
    /// Records that `regions` are members of the scope at `now`.
    pub fn record_members(&self, regions: &[RegionName], now: WallTime) -> Result<(), StoreError> {
        let put = "INSERT OR REPLACE INTO region (name, heard) VALUES (?1, ?2)";
        regions.iter().try_for_each(|region| {
            let with = params![region.as_str(), now.0.cast_signed()];
            self.run_sql(|db| db.prepare_cached(put)?.execute(with).map(drop))
        })
    }

    /// Returns the regions that were members at any time after `at`.
    pub fn members_since(&self, at: WallTime) -> Result<Vec<RegionName>, StoreError> {
        let sql = "SELECT name FROM region WHERE heard > ?1";
        self.select_all(sql, [at.0.cast_signed()], |row| Ok(row.get::<_, String>(0)?.into()))
    }
}
