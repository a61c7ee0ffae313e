//! Verifies the stored versions against their hash chain, and rebuilds the derived SQLite tables from them.

use super::{
    VersionEntry, VersionStore, read_entry_row, read_u64_column, select_entry,
    update_derived_tables,
};
use crate::storage::fenced_log::sqlite::{self, Checksummed, UNDO_RECORDS_MAX, corrupt};
use crate::storage::fenced_log::store::StoreError;
use cryptorun_core::types::position::Hash;
use rusqlite::{Connection, Transaction, params};

const VERSION_TABLE: Checksummed = Checksummed { table: "version", partition: None };
pub(super) const IDS_TABLE: Checksummed = Checksummed { table: "ids", partition: Some("name") };
pub(super) const FILE_TABLE: Checksummed = Checksummed { table: "file", partition: Some("name") };
pub(super) const SETTINGS_TABLE: Checksummed = Checksummed { table: "settings", partition: None };
const REGION_TABLE: Checksummed = Checksummed { table: "region", partition: None };
pub(super) const CHECKSUMMED_TABLES: &[Checksummed] =
    &[VERSION_TABLE, IDS_TABLE, FILE_TABLE, SETTINGS_TABLE, REGION_TABLE];

/// Calls `visit` with every version and its record's sequence number. Fails if the hash chain is broken.
pub(super) fn for_each_version(
    db: &Connection,
    prefix: &str,
    mut visit: impl FnMut(u64, &VersionEntry) -> rusqlite::Result<()>,
) -> rusqlite::Result<()> {
    let all = format!("{}, seq FROM {prefix}version ORDER BY name, number", select_entry!());
    let mut query = db.prepare(&all)?;
    let (mut rows, mut last) = (query.query([])?, None::<(String, u64, Hash)>);
    while let Some(row) = rows.next()? {
        let entry = read_entry_row(row)?;
        let (table, number) = (&entry.table, entry.version.number);
        let before = last.filter(|(name, ..)| name == table);
        let expected = before.map_or((0, Hash::ZERO), |(_, number, head)| (number + 1, head));
        if (number, entry.version.previous_hash) != expected {
            let cause = format!("version {number} of {table} does not follow the one before");
            return Err(corrupt(cause));
        }
        visit(read_u64_column(row, 4)?, &entry)?;
        last = Some((table.clone(), number, entry.head()));
    }
    Ok(())
}

pub(super) fn reindex(tx: &Transaction<'_>, damaged: &[&str]) -> rusqlite::Result<()> {
    if damaged.contains(&VERSION_TABLE.table) {
        return Err(corrupt("a version is damaged or missing".to_owned()));
    }
    if damaged.contains(&REGION_TABLE.table) {
        tx.execute_batch("DELETE FROM region")?;
    }
    tx.execute_batch("DELETE FROM ids; DELETE FROM file; DELETE FROM settings;")?;
    let settled = sqlite::position(tx)?.seq.saturating_sub(UNDO_RECORDS_MAX);
    for_each_version(tx, "", |seq, entry| {
        update_derived_tables(tx, "", if seq <= settled { 0 } else { seq }, entry)
    })?;
    tx.execute_batch(
        "UPDATE version SET sum = checksum(name, number, seq, entry) WHERE sum IS NULL",
    )
}

impl VersionStore {
    /// Verifies the checksum of a table's file list. Call this before any irreversible action based on the list.
    pub fn verify_files(&self, table: &str) -> Result<(), StoreError> {
        self.run_sql(|db| FILE_TABLE.verify(db, Some(table)))
    }

    /// Returns the table and number of up to `limit` versions that fail their checksums.
    pub fn damaged_versions(&self, limit: u32) -> Result<Vec<(String, u64)>, StoreError> {
        let damaged = "SELECT name, number FROM version
                       WHERE sum != checksum(name, number, seq, entry) LIMIT ?1";
        self.select_all(damaged, [limit], |row| Ok((row.get(0)?, read_u64_column(row, 1)?)))
    }

    /// Restores a version from `entry` if that matches the stored checksum. Returns whether it was restored.
    pub fn restore_version(
        &self,
        table: &str,
        number: u64,
        entry: &[u8],
    ) -> Result<bool, StoreError> {
        self.run_sql(|db| {
            let tx = db.unchecked_transaction()?;
            // Suspend checksum tracking: the table's running checksum already reflects the undamaged row.
            VERSION_TABLE.remove_triggers(&tx)?;
            let put = "UPDATE version SET entry = ?3
                       WHERE name = ?1 AND number = ?2 AND sum = checksum(name, number, seq, ?3)";
            let restored = tx.execute(put, params![table, number.cast_signed(), entry])?;
            VERSION_TABLE.install_triggers(&tx)?;
            tx.commit().map(|()| restored > 0)
        })
    }
}
