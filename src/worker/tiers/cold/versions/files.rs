//! An index of each table's files and their lifetimes, which finds the files of any version without reading versions.
//!
//! Lifetimes use version times, which only increase. A version's files are therefore those added at or before its time
//! and not replaced by then.

use super::recovery::{self, SETTINGS_TABLE};
use super::{LAST_UP_TO_SEQ, VersionEntry, VersionTable, read_u64_column};
use crate::storage::fenced_log::sqlite::SqliteStore;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::RETAINED_CHECKPOINT_INTERVAL;
use crate::tiers::cold::partition_date;
use cryptorun_archive::delta::schema;
use cryptorun_archive::delta::version::{DataFile, TableSettings, Version};
use cryptorun_archive::tables::external;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use rusqlite::{Connection, OptionalExtension, Row, Transaction, params};
use std::ops::Range;

/// The `until` value of a file that has not been replaced.
const NOT_REPLACED: i64 = i64::MAX;

/// SQL that creates the `file` and `settings` tables. `since` and `until` are in milliseconds. `lost` marks a file that
/// was removed without a replacement. `settings` has the table settings that versions declare.
macro_rules! create_files {
    ($prefix:literal) => {
        concat!(
            "CREATE TABLE IF NOT EXISTS ",
            $prefix,
            "file (name TEXT NOT NULL, date TEXT NOT NULL, hash BLOB NOT NULL, since INTEGER NOT NULL,
               until INTEGER NOT NULL, lost INTEGER NOT NULL, merged INTEGER NOT NULL, bytes INTEGER NOT NULL,
               rows INTEGER NOT NULL,
               first_us INTEGER NOT NULL, last_us INTEGER NOT NULL, min_symbol TEXT, max_symbol TEXT, csv_of BLOB,
               PRIMARY KEY (name, date, hash, since)) WITHOUT ROWID;
             CREATE TABLE IF NOT EXISTS ",
            $prefix,
            "settings (name TEXT NOT NULL, since INTEGER NOT NULL, created INTEGER NOT NULL,
               keep_s INTEGER NOT NULL, PRIMARY KEY (name, since)) WITHOUT ROWID;"
        )
    };
}

/// SQL that creates the index on `until`. Renaming a table does not rename its indexes, so this runs after the staged
/// table is renamed.
macro_rules! create_until_index {
    () => {
        "CREATE INDEX IF NOT EXISTS file_until ON file (name, until);"
    };
}

pub(super) use {create_files, create_until_index};

/// A current or former file of a table, with its lifetime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    pub file: DataFile,
    /// The time of the version that added the file.
    pub since: WallTime,
    /// Whether the file was produced by compaction.
    pub is_compacted: bool,
    /// The time of the version that replaced the file, if any.
    pub until: Option<WallTime>,
}

/// How far back a table can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedRange {
    /// Files replaced at or before this time are no longer needed.
    pub since: WallTime,
    /// The first version that the Delta log must retain: a version with a checkpoint, or version 0.
    pub first_version: u64,
}

impl TableFile {
    /// Returns whether the file belongs to the table as of `at`.
    pub fn is_live_at(&self, at: WallTime) -> bool {
        self.since <= at && self.until.is_none_or(|until| until > at)
    }
}

/// Creates the `file` and `settings` tables, or migrates a store written by an older release.
pub(super) fn set_up(db: &mut Connection) -> rusqlite::Result<()> {
    let tx = db.transaction()?;
    for table in ["file", "staged_file"] {
        if tx.table_exists(None, table)? && !tx.column_exists(None, table, "csv_of")? {
            for column in ["min_symbol TEXT", "max_symbol TEXT", "csv_of BLOB"] {
                tx.execute_batch(&format!("ALTER TABLE {table} ADD COLUMN {column}"))?;
            }
        }
    }
    if !tx.table_exists(None, "file")? {
        tx.execute_batch(concat!(create_files!(""), create_until_index!()))?;
        // Deleting the checksums makes the store recompute all derived tables, which fills the new `file` table.
        tx.execute_batch("DELETE FROM checksum")?;
    }
    // An older release may have been staging a snapshot from another region.
    if tx.table_exists(None, "staged_version")? && !tx.table_exists(None, "staged_file")? {
        tx.execute_batch(create_files!("staged_"))?;
        recovery::for_each_version(&tx, "staged_", |_, entry| put(&tx, "staged_", entry))?;
    }
    tx.commit()
}

pub(super) fn put(
    tx: &Transaction<'_>,
    prefix: &str,
    entry: &VersionEntry,
) -> rusqlite::Result<()> {
    let VersionEntry { table, version, .. } = entry;
    let Version { files, replaced, settings, .. } = version;
    let at = version.at.0.cast_signed();
    if let Some(TableSettings { created, retention_s }) = settings {
        let put = format!(
            "INSERT OR REPLACE INTO {prefix}settings (name, since, created, keep_s) VALUES (?1, ?2, ?3, ?4)"
        );
        let values = params![table, at, created.0.cast_signed(), retention_s.cast_signed()];
        tx.prepare_cached(&put)?.execute(values)?;
    }
    // End the lifetime of each replaced file. If a file is added again, end its earlier lifetime too.
    for DataFile { date, hash, .. } in replaced.iter().chain(files) {
        let end = format!(
            "UPDATE {prefix}file SET until = ?4, lost = ?5
             WHERE name = ?1 AND date = ?2 AND hash = ?3 AND until = {NOT_REPLACED}"
        );
        tx.prepare_cached(&end)?.execute((table, date, hash.0, at, version.drops_lost_files()))?;
    }
    for DataFile { date, hash, bytes, rows, first_us, last_us, symbols, csv_of } in files {
        let put = format!(
            "INSERT OR REPLACE INTO {prefix}file
               (name, date, hash, since, until, lost, merged, bytes, rows, first_us, last_us, min_symbol, max_symbol, csv_of)
             VALUES (?1, ?2, ?3, ?4, {NOT_REPLACED}, 0, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)"
        );
        let [bytes, rows, first, last] =
            [*bytes, *rows, first_us.0, last_us.0].map(|it| it.cast_signed());
        let ((least, most), csv_of) = (symbols.clone().unzip(), csv_of.map(|it| it.0));
        let merged = version.rewrites_files();
        let values =
            (table, date, hash.0, at, merged, bytes, rows, first, last, least, most, csv_of);
        tx.prepare_cached(&put)?.execute(values)?;
    }
    Ok(())
}

/// Undoes the changes made by the records after `to`.
pub(super) fn undo(tx: &Transaction<'_>, to: u64) -> rusqlite::Result<()> {
    let mut tables = tx.prepare_cached("SELECT DISTINCT name FROM settings")?;
    let tables: rusqlite::Result<Vec<String>> = tables.query_map([], |row| row.get(0))?.collect();
    for table in tables? {
        // Search from the end: a table may have many versions, but few are rolled back.
        let mut last = tx.prepare_cached(LAST_UP_TO_SEQ)?;
        let last = last.query_row(params![table, to.cast_signed()], super::read_entry_row);
        let at = last.optional()?.map_or(-1, |last| last.version.at.0.cast_signed());
        tx.execute("DELETE FROM settings WHERE name = ?1 AND since > ?2", params![table, at])?;
        let since = "DELETE FROM file WHERE name = ?1 AND until > ?2 AND since > ?2";
        tx.execute(since, params![table, at])?;
        let until = format!(
            "UPDATE file SET until = {NOT_REPLACED}, lost = 0 WHERE name = ?1 AND until > ?2 AND until < {NOT_REPLACED}"
        );
        tx.execute(&until, params![table, at])?;
    }
    Ok(())
}

impl SqliteStore<VersionTable> {
    /// Returns the files that a table had at any time since `at`, excluding lost files.
    pub fn files(&self, table: &str, at: WallTime) -> Result<Vec<TableFile>, StoreError> {
        let filter = "name = ?1 AND until > ?2 AND lost = 0 ORDER BY date, first_us, hash";
        self.select_files(filter, params![table, at.0.cast_signed()])
    }

    /// Returns a table's current files.
    pub fn live_files(&self, table: &str) -> Result<Vec<TableFile>, StoreError> {
        self.files(table, WallTime(NOT_REPLACED.cast_unsigned() - 1))
    }

    /// Returns a table's current files in one partition.
    pub fn live_files_of(&self, table: &str, date: &str) -> Result<Vec<TableFile>, StoreError> {
        let filter = "name = ?1 AND date = ?2 AND until = ?3 ORDER BY first_us, hash";
        self.select_files(filter, params![table, date, NOT_REPLACED])
    }

    /// Returns the files, as of `at`, that may have rows within `times_us`, sorted by time.
    pub fn files_during(
        &self,
        table: &str,
        at: WallTime,
        times_us: &Range<Micros>,
    ) -> Result<Vec<DataFile>, StoreError> {
        /// Upper bound for query times, in the year 2255.
        const LATEST_US: Micros = Micros(1 << 53);
        let [start, end] = [times_us.start, times_us.end].map(|it| it.min(LATEST_US));
        let partition =
            if table == external::TABLE { external::partition_start(start) } else { start };
        let (first_day, last_day) = (partition_date(partition.wall()), partition_date(end.wall()));
        let at = i64::try_from(at.0).unwrap_or(NOT_REPLACED - 1);
        let files = self.select_files(
            "name = ?1 AND date BETWEEN ?2 AND ?3 AND since <= ?4 AND +until > ?4 AND lost = 0
               AND last_us >= ?5 AND first_us < ?6 ORDER BY date, first_us, hash",
            params![table, first_day, last_day, at, start.cast_signed(), end.cast_signed()],
        );
        Ok(files?.into_iter().map(|kept| kept.file).collect())
    }

    /// Returns the start of the first partition for which a table ever had rows, in microseconds.
    pub fn first_time(&self, table: &str) -> Result<Option<Micros>, StoreError> {
        let first = "SELECT min(date) FROM file WHERE name = ?1";
        let first: Option<String> = self.select_first(first, [table], |row| row.get(0))?.flatten();
        let start = first.and_then(|date| WallTime::parse(&format!("{date}T00:00:00Z")).ok());
        Ok(start.map(|at| at.micros()))
    }

    /// Returns one day's files that were marked as lost.
    pub fn lost_files_of(&self, table: &str, date: &str) -> Result<Vec<TableFile>, StoreError> {
        self.select_files("name = ?1 AND date = ?2 AND lost = 1", params![table, date])
    }

    /// Returns the files added by this version that readers may still request.
    pub fn needed_files(&self, entry: &VersionEntry) -> Result<Vec<DataFile>, StoreError> {
        let mut needed = Vec::new();
        for file in &entry.version.files {
            if !self.is_obsolete(&entry.table, file)? {
                needed.push(file.clone());
            }
        }
        Ok(needed)
    }

    /// Returns whether a file is no longer needed, because it is lost or was replaced before the retention period.
    pub fn is_obsolete(&self, table: &str, file: &DataFile) -> Result<bool, StoreError> {
        match (self.removal_of(table, file)?, self.last(table)?) {
            (Some((_, true)), _) => Ok(true),
            (Some((until, false)), Some(last)) if until.0 < NOT_REPLACED.cast_unsigned() => {
                Ok(until <= self.retained_range(&last, last.version.at)?.since)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether a later version has removed a file.
    pub fn is_replaced(&self, table: &str, file: &DataFile) -> Result<bool, StoreError> {
        Ok(self
            .removal_of(table, file)?
            .is_some_and(|(until, _)| until.0 < NOT_REPLACED.cast_unsigned()))
    }

    /// Returns whether any of `files` was marked as lost.
    pub fn is_any_lost(&self, table: &str, files: &[DataFile]) -> Result<bool, StoreError> {
        let is_lost = |file| Ok(self.removal_of(table, file)?.is_some_and(|(_, is_lost)| is_lost));
        files.iter().try_fold(false, |any, file| Ok(any || is_lost(file)?))
    }

    /// Returns whether any version references the file.
    pub fn is_referenced(&self, table: &str, file: &DataFile) -> Result<bool, StoreError> {
        Ok(self.removal_of(table, file)?.is_some())
    }

    /// Returns when a file was removed ([`NOT_REPLACED`] for a live file) and whether it is lost, or `None` for an
    /// unknown file.
    fn removal_of(
        &self,
        table: &str,
        file: &DataFile,
    ) -> Result<Option<(WallTime, bool)>, StoreError> {
        let last = "SELECT until, lost FROM file WHERE name = ?1 AND date = ?2 AND hash = ?3
                    ORDER BY until DESC LIMIT 1";
        let read = |row: &Row<'_>| Ok((WallTime(read_u64_column(row, 0)?), row.get(1)?));
        self.select_first(last, params![table, file.date, file.hash.0], read)
    }

    /// Returns the table settings that were in effect at `at`.
    pub fn settings(&self, table: &str, at: WallTime) -> Result<Option<TableSettings>, StoreError> {
        let read = |row: &Row<'_>| {
            Ok(TableSettings {
                created: WallTime(read_u64_column(row, 0)?),
                retention_s: read_u64_column(row, 1)?,
            })
        };
        let last = "SELECT created, keep_s FROM settings WHERE name = ?1 AND since <= ?2
                    ORDER BY since DESC LIMIT 1";
        self.run_sql(|db| SETTINGS_TABLE.verify(db, None))?;
        self.select_first(last, params![table, i64::try_from(at.0).unwrap_or(NOT_REPLACED)], read)
    }

    /// Returns the table schema that was in effect at `at`.
    pub fn schema(&self, table: &str, at: WallTime) -> Result<Option<String>, StoreError> {
        Ok(self.settings_entry(table, at)?.and_then(|entry| schema::from_entry(&entry.bytes)))
    }

    /// Returns the version that declared the settings and schema in effect at `at`.
    pub fn settings_entry(
        &self,
        table: &str,
        at: WallTime,
    ) -> Result<Option<VersionEntry>, StoreError> {
        let last = "SELECT since FROM settings WHERE name = ?1 AND since <= ?2
                    ORDER BY since DESC LIMIT 1";
        let values = params![table, i64::try_from(at.0).unwrap_or(NOT_REPLACED)];
        let since = self.select_first(last, values, |row| read_u64_column(row, 0))?;
        let Some((since, last)) = since.zip(self.last(table)?) else { return Ok(None) };
        self.last_at(table, last.version.number + 1, WallTime(since))
    }

    /// Returns how far back from `now` readers can go in the table whose last version is `last`.
    pub fn retained_range(
        &self,
        last: &VersionEntry,
        now: WallTime,
    ) -> Result<RetainedRange, StoreError> {
        let Version { at, number, .. } = last.version;
        let keep_s = self.settings(&last.table, at)?.map_or(u64::MAX, |it| it.retention_s);
        let since = WallTime(now.0.saturating_sub(keep_s.saturating_mul(1_000)));
        let first = self.last_at(&last.table, number + 1, since)?;
        let first = first.map_or(0, |it| it.version.number);
        Ok(RetainedRange { since, first_version: first - first % RETAINED_CHECKPOINT_INTERVAL })
    }

    /// Returns the files that match `filter`, which is the rest of the query after `WHERE`.
    fn select_files(
        &self,
        filter: &str,
        values: impl rusqlite::Params,
    ) -> Result<Vec<TableFile>, StoreError> {
        let read = |row: &Row<'_>| {
            let number = |at: usize| read_u64_column(row, at);
            let file = DataFile {
                date: row.get(0)?,
                hash: Hash(row.get(1)?),
                bytes: number(2)?,
                rows: number(3)?,
                first_us: Micros(number(4)?),
                last_us: Micros(number(5)?),
                symbols: row.get::<_, Option<String>>(9)?.zip(row.get(10)?),
                csv_of: row.get::<_, Option<[u8; 32]>>(11)?.map(Hash),
            };
            let until = Some(row.get::<_, i64>(8)?).filter(|until| *until != NOT_REPLACED);
            let until = until.map(|until| WallTime(until.cast_unsigned()));
            Ok(TableFile { file, since: WallTime(number(6)?), is_compacted: row.get(7)?, until })
        };
        let columns = "date, hash, bytes, rows, first_us, last_us, since, merged, until,
                       min_symbol, max_symbol, csv_of";
        self.select_all(&format!("SELECT {columns} FROM file WHERE {filter}"), values, read)
    }
}
