//! Running checksums of whole tables, which reveal a changed, missing or extra row without rebuilding the table.
//!
//! The `checksum` table holds the sum of the row CRCs for each table and partition. Temporary triggers keep it current,
//! so only this connection's changes count. Rewriting a damaged row does not hide the damage, because the sum stays
//! wrong.

use super::corrupt;
use cryptorun_core::types::position::Position;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::BTreeMap;

pub(super) const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS checksum (
    of TEXT NOT NULL, part NOT NULL, sum INTEGER NOT NULL, PRIMARY KEY (of, part)) WITHOUT ROWID;";

/// A SQLite table whose checksums are updated with every change to its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksummed {
    pub table: &'static str,
    /// The column that partitions the table. Each of its values has a separate checksum.
    pub partition: Option<&'static str>,
}

impl Checksummed {
    /// Fails with a corruption error unless one partition's rows, or all rows, match their checksums.
    pub fn verify(self, db: &Connection, partition: Option<&str>) -> rusqlite::Result<()> {
        match self.is_intact(db, partition)? {
            true => Ok(()),
            false => Err(corrupt(self.mismatch_message())),
        }
    }

    pub(super) fn mismatch_message(self) -> String {
        format!("table {} does not match its checksum", self.table)
    }

    pub(super) fn is_intact(self, db: &Connection, only: Option<&str>) -> rusqlite::Result<bool> {
        let stored =
            "SELECT CAST(part AS BLOB), sum FROM checksum WHERE of = ?2 AND coalesce(part = ?1, 1)";
        Ok(sums(db, stored, params![only, self.table])? == self.compute(db, only)?)
    }

    fn compute(self, db: &Connection, only: Option<&str>) -> rusqlite::Result<Sums> {
        let (table, (part, sum)) = (self.table, self.sql_expressions(db, self.table)?);
        let filter = if only.is_some() { format!("{part} = ?1") } else { "?1 IS NULL".to_owned() };
        sums(db, &format!("SELECT CAST({part} AS BLOB), {sum} FROM {table} WHERE {filter}"), [only])
    }

    /// Returns two SQL expressions, for a row's partition and for its checksum. `row` is the name by which the SQL
    /// statement refers to the row.
    fn sql_expressions(self, db: &Connection, row: &str) -> rusqlite::Result<(String, String)> {
        let mut query = db.prepare_cached("SELECT name FROM pragma_table_info(?1)")?;
        let column = |it: &rusqlite::Row<'_>| Ok(format!("{row}.\"{}\"", it.get::<_, String>(0)?));
        let columns = query.query_map([self.table], column)?.collect::<Result<Vec<_>, _>>()?;
        let part = self.partition.map_or("''".to_owned(), |column| format!("{row}.{column}"));
        Ok((part, format!("checksum({})", columns.join(", "))))
    }

    /// Recomputes the checksums, treating the current rows as intact.
    pub(super) fn reset(self, db: &Connection) -> rusqlite::Result<()> {
        db.execute("DELETE FROM checksum WHERE of = ?1", [self.table])?;
        for (part, sum) in self.compute(db, None)? {
            let put = "INSERT INTO checksum (of, part, sum) VALUES (?1, CAST(?2 AS TEXT), ?3)";
            db.execute(put, params![self.table, part, sum])?;
        }
        Ok(())
    }

    /// Installs the triggers that update the checksums for this connection's changes.
    pub fn install_triggers(self, db: &Connection) -> rusqlite::Result<()> {
        let table = self.table;
        let add = |row: &str, sign: char| -> rusqlite::Result<String> {
            let (part, sum) = self.sql_expressions(db, row)?;
            Ok(format!(
                "INSERT INTO checksum (of, part, sum) VALUES ('{table}', {part}, {sign}{sum})
                 ON CONFLICT (of, part) DO UPDATE SET sum = sum + excluded.sum;"
            ))
        };
        let (new, old) = (add("new", '+')?, add("old", '-')?);
        for (event, body) in [("UPDATE", format!("{old}{new}")), ("INSERT", new), ("DELETE", old)] {
            db.execute_batch(&format!(
                "CREATE TEMP TRIGGER IF NOT EXISTS {table}_{event} AFTER {event} ON main.{table} BEGIN {body} END"
            ))?;
        }
        Ok(())
    }

    pub fn remove_triggers(self, db: &Connection) -> rusqlite::Result<()> {
        let drop = |event| format!("DROP TRIGGER IF EXISTS temp.{}_{event};", self.table);
        db.execute_batch(&["UPDATE", "INSERT", "DELETE"].map(drop).concat())
    }
}

/// Defines the SQL function `checksum(…)`: the CRC-32C of its arguments' types and values.
pub(super) fn define_checksum_function(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    db.create_scalar_function("checksum", -1, flags, |call| {
        let add = |crc, kind: u8, bytes: &[u8]| {
            crc32c::crc32c_append(crc32c::crc32c_append(crc, bytes), &[kind])
        };
        Ok((0..call.len()).fold(0, |crc, at| match call.get_raw(at) {
            ValueRef::Null => add(crc, 0, &[]),
            ValueRef::Integer(number) => add(crc, 1, &number.to_le_bytes()),
            ValueRef::Real(number) => add(crc, 2, &number.to_le_bytes()),
            ValueRef::Text(bytes) => add(crc, 3, bytes),
            ValueRef::Blob(bytes) => add(crc, 4, bytes),
        }))
    })
}

/// Records that the checksums are valid for position `at`.
pub(super) fn set_position(db: &Connection, at: Position) -> rusqlite::Result<()> {
    let put =
        "INSERT OR REPLACE INTO checksum (of, part, sum) VALUES ('position', '', checksum(?1))";
    db.prepare_cached(put)?.execute([at.hash.0]).map(drop)
}

/// Returns whether the checksums are valid at position `at`. They are not if an older release, which maintains no
/// checksums, has written to the store since their last update.
pub(super) fn are_current(db: &Connection, at: Position) -> rusqlite::Result<bool> {
    let same = "SELECT sum IS checksum(?1) FROM checksum WHERE of = 'position'";
    Ok(db.query_row(same, [at.hash.0], |row| row.get(0)).optional()?.unwrap_or(false))
}

/// Checksums by partition. Empty partitions are omitted.
type Sums = BTreeMap<Vec<u8>, i64>;

fn sums(db: &Connection, query: &str, with: impl rusqlite::Params) -> rusqlite::Result<Sums> {
    let (mut query, mut sums) = (db.prepare_cached(query)?, Sums::new());
    let mut rows = query.query(with)?;
    while let Some(row) = rows.next()? {
        let part = row.get_ref(0)?.as_bytes().unwrap_or_default();
        let more = row.get_ref(1)?.as_i64().unwrap_or(i64::MIN);
        match sums.get_mut(part) {
            Some(sum) => *sum = sum.wrapping_add(more),
            None => drop(sums.insert(part.to_vec(), more)),
        }
    }
    sums.retain(|_, sum| *sum != 0);
    Ok(sums)
}
