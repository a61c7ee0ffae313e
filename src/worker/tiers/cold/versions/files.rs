//! Which files a table has had, since when and until when: what readers need at any moment is found without
//! reading versions.
//!
//! Times are those of versions, which only grow. So the files of a version are those that came at its time or
//! before and were not replaced by then.

use super::recovery::{self, SETTINGS};
use super::{Entry, VersionTable, selected};
use crate::storage::fenced_log::sqlite::SqliteStore;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::checkpoints::KEPT_EVERY;
use crate::tiers::cold::day;
use cryptorun_archive::schema;
use cryptorun_archive::version::{DataFile, TableSettings, Version};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use rusqlite::{Connection, OptionalExtension, Row, Transaction, params};
use std::ops::Range;

/// Of a file that nothing has replaced.
const NEVER: i64 = i64::MAX;

/// `since` and `until` in ms, `lost` where nothing took its place; `settings` are those that each version may bring.
macro_rules! files {
    ($before:literal) => {
        concat!(
            "CREATE TABLE IF NOT EXISTS ",
            $before,
            "file (name TEXT NOT NULL, date TEXT NOT NULL, hash BLOB NOT NULL, since INTEGER NOT NULL,
               until INTEGER NOT NULL, lost INTEGER NOT NULL, merged INTEGER NOT NULL, bytes INTEGER NOT NULL,
               rows INTEGER NOT NULL,
               first_us INTEGER NOT NULL, last_us INTEGER NOT NULL, min_symbol TEXT, max_symbol TEXT, csv_of BLOB,
               PRIMARY KEY (name, date, hash, since)) WITHOUT ROWID;
             CREATE TABLE IF NOT EXISTS ",
            $before,
            "settings (name TEXT NOT NULL, since INTEGER NOT NULL, created INTEGER NOT NULL,
               keep_s INTEGER NOT NULL, PRIMARY KEY (name, since)) WITHOUT ROWID;"
        )
    };
}

/// An index takes the name of no other when its table does, so it is made behind that.
macro_rules! files_by_end {
    () => {
        "CREATE INDEX IF NOT EXISTS file_until ON file (name, until);"
    };
}

pub(super) use {files, files_by_end};

/// A file as a table had or has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    pub file: DataFile,
    /// When it came.
    pub since: WallTime,
    /// Whether it was made of others.
    pub merged: bool,
    /// When another took its place.
    pub until: Option<WallTime>,
}

/// How far back a table can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedRange {
    /// What was replaced by then is nobody's any more.
    pub since: WallTime,
    /// Where its log begins for readers: a version with a checkpoint, or the first of all.
    pub first: u64,
}

impl TableFile {
    /// Whether the version of that moment has it.
    pub fn is_in(&self, at: WallTime) -> bool {
        self.since <= at && self.until.is_none_or(|until| until > at)
    }
}

/// Makes the tables, from versions that an earlier program stored without them.
pub(super) fn set_up(db: &mut Connection) -> rusqlite::Result<()> {
    let exists = |db: &Connection, name: &str| -> rusqlite::Result<bool> {
        let found = "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = ?1";
        db.query_row(found, [name], |row| row.get(0))
    };
    let tx = db.transaction()?;
    // Earlier programs ignore these columns and leave them empty.
    for table in ["file", "staged_file"] {
        if exists(&tx, table)? && !tx.column_exists(None, table, "csv_of")? {
            for column in ["min_symbol TEXT", "max_symbol TEXT", "csv_of BLOB"] {
                tx.execute_batch(&format!("ALTER TABLE {table} ADD COLUMN {column}"))?;
            }
        }
    }
    if !exists(&tx, "file")? {
        tx.execute_batch(concat!(files!(""), files_by_end!()))?;
        // The store then computes all derived tables.
        tx.execute_batch("DELETE FROM checksum")?;
    }
    // A copy of another region's rows may have been on its way.
    if exists(&tx, "staged_version")? && !exists(&tx, "staged_file")? {
        tx.execute_batch(files!("staged_"))?;
        recovery::walk(&tx, "staged_", |_, entry| put(&tx, "staged_", entry))?;
    }
    tx.commit()
}

pub(super) fn put(tx: &Transaction<'_>, before: &str, entry: &Entry) -> rusqlite::Result<()> {
    let Entry { table, version, .. } = entry;
    let Version { files, replaced, settings, .. } = version;
    let at = version.at.0.cast_signed();
    if let Some(TableSettings { created, keep_s }) = settings {
        let put = format!(
            "INSERT OR REPLACE INTO {before}settings (name, since, created, keep_s) VALUES (?1, ?2, ?3, ?4)"
        );
        let with = params![table, at, created.0.cast_signed(), keep_s.cast_signed()];
        tx.prepare_cached(&put)?.execute(with)?;
    }
    // One that is named again takes its own place.
    for DataFile { date, hash, .. } in replaced.iter().chain(files) {
        let end = format!(
            "UPDATE {before}file SET until = ?4, lost = ?5
             WHERE name = ?1 AND date = ?2 AND hash = ?3 AND until = {NEVER}"
        );
        tx.prepare_cached(&end)?.execute(params![
            table,
            date,
            hash.0,
            at,
            version.drops_lost_files()
        ])?;
    }
    for DataFile { date, hash, bytes, rows, first_us, last_us, symbols, csv_of } in files {
        let put = format!(
            "INSERT OR REPLACE INTO {before}file
               (name, date, hash, since, until, lost, merged, bytes, rows, first_us, last_us, min_symbol, max_symbol, csv_of)
             VALUES (?1, ?2, ?3, ?4, {NEVER}, 0, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)"
        );
        let [bytes, rows, first, last] =
            [bytes, rows, first_us, last_us].map(|it| it.cast_signed());
        let ((least, most), csv_of) = (symbols.clone().unzip(), csv_of.map(|it| it.0));
        let with = params![
            table,
            date,
            hash.0,
            at,
            version.merges(),
            bytes,
            rows,
            first,
            last,
            least,
            most,
            csv_of
        ];
        tx.prepare_cached(&put)?.execute(with)?;
    }
    Ok(())
}

/// Takes back what versions of records behind `to` did.
pub(super) fn undo(tx: &Transaction<'_>, to: u64) -> rusqlite::Result<()> {
    let mut tables = tx.prepare_cached("SELECT DISTINCT name FROM settings")?;
    let tables: rusqlite::Result<Vec<String>> = tables.query_map([], |row| row.get(0))?.collect();
    for table in tables? {
        // From the end: a table may have many versions, and few are taken back.
        let mut last = tx.prepare_cached(concat!(
            selected!(),
            " FROM version WHERE name = ?1 AND seq <= ?2 ORDER BY number DESC LIMIT 1"
        ))?;
        let last = last.query_row(params![table, to.cast_signed()], super::entry);
        let at = last.optional()?.map_or(-1, |last| last.version.at.0.cast_signed());
        tx.execute("DELETE FROM settings WHERE name = ?1 AND since > ?2", params![table, at])?;
        let since = "DELETE FROM file WHERE name = ?1 AND until > ?2 AND since > ?2";
        tx.execute(since, params![table, at])?;
        let until = format!(
            "UPDATE file SET until = {NEVER}, lost = 0 WHERE name = ?1 AND until > ?2 AND until < {NEVER}"
        );
        tx.execute(&until, params![table, at])?;
    }
    Ok(())
}

impl SqliteStore<VersionTable> {
    /// The files that a table had at `at` or later, up to now. Lost ones no version has had.
    pub fn files(&self, table: &str, at: WallTime) -> Result<Vec<TableFile>, StoreError> {
        self.query(
            "SELECT date, hash, bytes, rows, first_us, last_us, since, merged, until,
               min_symbol, max_symbol, csv_of FROM file
             WHERE name = ?1 AND until > ?2 AND lost = 0 ORDER BY date, first_us, hash",
            params![table, at.0.cast_signed()],
        )
    }

    /// The files that nothing has replaced.
    pub fn live_files(&self, table: &str) -> Result<Vec<TableFile>, StoreError> {
        self.files(table, WallTime(NEVER.cast_unsigned() - 1))
    }

    /// Those of one day.
    pub fn live_files_of(&self, table: &str, date: &str) -> Result<Vec<TableFile>, StoreError> {
        self.query(
            "SELECT date, hash, bytes, rows, first_us, last_us, since, merged, until,
               min_symbol, max_symbol, csv_of FROM file
             WHERE name = ?1 AND date = ?2 AND until = ?3 ORDER BY first_us, hash",
            params![table, date, NEVER],
        )
    }

    /// Returns the files of the version of `at` that may have rows of these times, in the order of time.
    pub fn files_during(
        &self,
        table: &str,
        at: WallTime,
        times_us: &Range<u64>,
    ) -> Result<Vec<DataFile>, StoreError> {
        /// In the year 2255.
        const LATEST_US: u64 = 1 << 53;
        let [start, end] = [times_us.start, times_us.end].map(|it| it.min(LATEST_US));
        let (first_day, last_day) = (day(WallTime(start / 1000)), day(WallTime(end / 1000)));
        let at = i64::try_from(at.0).unwrap_or(NEVER - 1);
        let files = self.query(
            "SELECT date, hash, bytes, rows, first_us, last_us, since, merged, until,
               min_symbol, max_symbol, csv_of FROM file
             WHERE name = ?1 AND date BETWEEN ?2 AND ?3 AND since <= ?4 AND +until > ?4 AND lost = 0
               AND last_us >= ?5 AND first_us < ?6 ORDER BY date, first_us, hash",
            params![table, first_day, last_day, at, start.cast_signed(), end.cast_signed()],
        );
        Ok(files?.into_iter().map(|kept| kept.file).collect())
    }

    /// Returns the start of the first day that a table has had rows of, in microseconds.
    pub fn first_time(&self, table: &str) -> Result<Option<u64>, StoreError> {
        let first = "SELECT min(date) FROM file WHERE name = ?1";
        let first: Option<String> = self
            .connection()
            .query_row(first, [table], |row| row.get(0))
            .map_err(|it| self.failed(it))?;
        Ok(first
            .and_then(|date| WallTime::parse(&format!("{date}T00:00:00Z")).ok())
            .map(|at| at.0 * 1000))
    }

    /// The files of one day that were given up.
    pub fn lost_files_of(&self, table: &str, date: &str) -> Result<Vec<TableFile>, StoreError> {
        self.query(
            "SELECT date, hash, bytes, rows, first_us, last_us, since, merged, until,
               min_symbol, max_symbol, csv_of FROM file
             WHERE name = ?1 AND date = ?2 AND lost = 1",
            params![table, date],
        )
    }

    /// The files that this version brought and readers may still ask for.
    pub fn needed(&self, entry: &Entry) -> Result<Vec<DataFile>, StoreError> {
        let mut needed = Vec::new();
        for file in &entry.version.files {
            if !self.is_over(&entry.table, file)? {
                needed.push(file.clone());
            }
        }
        Ok(needed)
    }

    /// Whether no reader may ask for a file: it was replaced long ago, or is lost.
    pub fn is_over(&self, table: &str, file: &DataFile) -> Result<bool, StoreError> {
        match (self.end_of(table, file)?, self.last(table)?) {
            (Some((_, true)), _) => Ok(true),
            (Some((until, false)), Some(last)) if until.0 < NEVER.cast_unsigned() => {
                Ok(until <= self.reach(&last, last.version.at)?.since)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether one of these files has been given up.
    pub fn is_any_lost(&self, table: &str, files: &[DataFile]) -> Result<bool, StoreError> {
        let is_lost = |file| Ok(self.end_of(table, file)?.is_some_and(|(_, is_lost)| is_lost));
        files.iter().try_fold(false, |any, file| Ok(any || is_lost(file)?))
    }

    /// Whether some version names a file.
    pub fn is_named(&self, table: &str, file: &DataFile) -> Result<bool, StoreError> {
        Ok(self.end_of(table, file)?.is_some())
    }

    /// Until when versions had a file, the end of time for one that is live, and whether it is lost.
    fn end_of(&self, table: &str, file: &DataFile) -> Result<Option<(WallTime, bool)>, StoreError> {
        let last = "SELECT until, lost FROM file WHERE name = ?1 AND date = ?2 AND hash = ?3
                    ORDER BY until DESC LIMIT 1";
        let read =
            |row: &Row<'_>| Ok((WallTime(row.get::<_, i64>(0)?.cast_unsigned()), row.get(1)?));
        let found = self.connection().prepare_cached(last).and_then(|mut query| {
            query.query_row(params![table, file.date, file.hash.0], read).optional()
        });
        found.map_err(|source| self.failed(source))
    }

    /// What a table told its readers at a moment.
    pub fn settings(&self, table: &str, at: WallTime) -> Result<Option<TableSettings>, StoreError> {
        let read = |row: &Row<'_>| {
            let created = WallTime(row.get::<_, i64>(0)?.cast_unsigned());
            Ok(TableSettings { created, keep_s: row.get::<_, i64>(1)?.cast_unsigned() })
        };
        let last = "SELECT created, keep_s FROM settings WHERE name = ?1 AND since <= ?2
                    ORDER BY since DESC LIMIT 1";
        let found = self.connection().prepare_cached(last).and_then(|mut query| {
            SETTINGS.verify(self.connection(), None)?;
            query.query_row(params![table, i64::try_from(at.0).unwrap_or(NEVER)], read).optional()
        });
        found.map_err(|source| self.failed(source))
    }

    /// What a table's log said of its columns at a moment.
    pub fn schema(&self, table: &str, at: WallTime) -> Result<Option<String>, StoreError> {
        Ok(self.settings_entry(table, at)?.and_then(|entry| schema::from_entry(&entry.bytes)))
    }

    /// Returns the version whose settings and columns were in force at a moment.
    pub fn settings_entry(&self, table: &str, at: WallTime) -> Result<Option<Entry>, StoreError> {
        let last = "SELECT since FROM settings WHERE name = ?1 AND since <= ?2
                    ORDER BY since DESC LIMIT 1";
        let with = params![table, i64::try_from(at.0).unwrap_or(NEVER)];
        let since = self
            .connection()
            .prepare_cached(last)
            .and_then(|mut query| query.query_row(with, |row| row.get::<_, i64>(0)).optional());
        let since = since.map_err(|source| self.failed(source))?;
        let Some((since, last)) = since.zip(self.last(table)?) else { return Ok(None) };
        self.last_at(table, last.version.number + 1, WallTime(since.cast_unsigned()))
    }

    /// How far readers may go back from `now` in a table whose last version this is.
    pub fn reach(&self, last: &Entry, now: WallTime) -> Result<RetainedRange, StoreError> {
        let Version { at, number, .. } = last.version;
        let keep_s = self.settings(&last.table, at)?.map_or(u64::MAX, |it| it.keep_s);
        let since = WallTime(now.0.saturating_sub(keep_s.saturating_mul(1_000)));
        let first = self.last_at(&last.table, number + 1, since)?;
        let first = first.map_or(0, |it| it.version.number);
        Ok(RetainedRange { since, first: first - first % KEPT_EVERY })
    }

    fn query(&self, sql: &str, with: impl rusqlite::Params) -> Result<Vec<TableFile>, StoreError> {
        let read = |row: &Row<'_>| {
            let number = |at: usize| row.get::<_, i64>(at).map(i64::cast_unsigned);
            let file = DataFile {
                date: row.get(0)?,
                hash: Hash(row.get(1)?),
                bytes: number(2)?,
                rows: number(3)?,
                first_us: number(4)?,
                last_us: number(5)?,
                symbols: row.get::<_, Option<String>>(9)?.zip(row.get(10)?),
                csv_of: row.get::<_, Option<[u8; 32]>>(11)?.map(Hash),
            };
            let until = Some(row.get::<_, i64>(8)?).filter(|until| *until != NEVER);
            let until = until.map(|until| WallTime(until.cast_unsigned()));
            Ok(TableFile { file, since: WallTime(number(6)?), merged: row.get(7)?, until })
        };
        let found = self
            .connection()
            .prepare_cached(sql)
            .and_then(|mut query| query.query_map(with, read)?.collect());
        found.map_err(|source| self.failed(source))
    }
}
