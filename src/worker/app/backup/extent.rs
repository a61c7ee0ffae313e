//! How much of a scope a store holds, and whether it continues the scope as an earlier backup has it.

use crate::storage::fenced_log::fork::decode_fork_file;
use crate::storage::fenced_log::record::{decode_header, position_after};
use crate::storage::fenced_log::sqlite::{self, Snapshot};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

pub type Extents = BTreeMap<ScopeId, ScopeExtent>;

/// The part of a scope that a backup holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeExtent {
    /// The last record in the scope's store.
    pub position: Position,
    /// The times of the first and the last row; absent if the scope has no rows.
    pub from: Option<WallTime>,
    pub to: Option<WallTime>,
}

/// How a store relates to the same scope in an earlier backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Continuity {
    Broken,
    /// The store is ahead and overlaps in time, but no longer has the record that would prove it.
    Likely,
    Proven,
}

impl ScopeExtent {
    /// Reads the extent of a warm or cold scope. Rows dated after `now` do not extend it.
    pub(super) fn read(tier: Tier, store: &Snapshot, now: WallTime) -> rusqlite::Result<Self> {
        let (from, to) = match tier {
            Tier::Cold => store.db.query_row(
                "SELECT min(first_us), max(last_us) FROM file WHERE until = ?1",
                [i64::MAX],
                |row| Ok((row.get(0)?, row.get(1)?)),
            )?,
            _ => candle_range(&store.db)?,
        };
        let time = |us: Option<i64>| us.map(|us| Micros(us.cast_unsigned()).wall().min(now));
        Ok(Self { position: sqlite::position(&store.db)?, from: time(from), to: time(to) })
    }

    /// Compares this extent, which was read from `store` in `folder`, with an earlier one.
    pub(super) fn continues(&self, earlier: &Self, store: &Snapshot, folder: &Path) -> Continuity {
        let at = earlier.position;
        let stored = store
            .db
            .query_row("SELECT hash FROM batch WHERE seq = ?1", [at.seq.cast_signed()], |row| {
                row.get(0).map(Hash)
            })
            .optional();
        match stored {
            _ if self.position == at => Continuity::Proven,
            Ok(Some(hash)) if hash == at.hash => Continuity::Proven,
            _ if is_in_fork(folder, at) => Continuity::Proven,
            Ok(None)
                if self.position.seq > at.seq && self.from.is_some() && self.from <= earlier.to =>
            {
                Continuity::Likely
            }
            _ => Continuity::Broken,
        }
    }
}

/// Returns the scope that a folder of the data folder holds, if that scope has rows.
pub(super) fn scope_of(folder: &str) -> Option<ScopeId> {
    let scope: ScopeId = folder.replacen('-', "/", 1).parse().ok()?;
    [Tier::Warm, Tier::Cold].contains(&scope.tier).then_some(scope)
}

/// Returns the paths, in the scope's folder, of the files in the tables' latest versions. A store of another tier has
/// none.
pub(super) fn current_table_files(store: &Snapshot) -> Vec<String> {
    let read = |row: &rusqlite::Row<'_>| {
        let (table, csv_of): (String, Option<[u8; 32]>) = (row.get(0)?, row.get(3)?);
        let file = DataFile {
            date: row.get(1)?,
            hash: Hash(row.get(2)?),
            csv_of: csv_of.map(Hash),
            ..DataFile::default()
        };
        Ok(format!("{table}/{}", file.path()))
    };
    let query = store.db.prepare("SELECT name, date, hash, csv_of FROM file WHERE until = ?1");
    query.and_then(|mut it| it.query_map([i64::MAX], read)?.collect()).unwrap_or_default()
}

/// Returns the first and the last candle's time with a few index seeks for each source, instead of a scan.
fn candle_range(db: &Connection) -> rusqlite::Result<(Option<i64>, Option<i64>)> {
    let mut next = db.prepare(
        "SELECT venue, symbol, open_us,
           (SELECT max(open_us) FROM candle WHERE venue = first.venue AND symbol = first.symbol)
         FROM candle AS first WHERE (venue, symbol, open_us) > (?1, ?2, ?3)
         ORDER BY venue, symbol, open_us LIMIT 1",
    )?;
    let (mut source, mut range) = ((-1_i64, String::new()), None);
    let read = |row: &rusqlite::Row<'_>| Ok(((row.get(0)?, row.get(1)?), row.get(2)?, row.get(3)?));
    while let Some((found, first, last)) =
        next.query_row(params![source.0, source.1, i64::MAX], read).optional()?
    {
        let (from, to): (i64, i64) = range.unwrap_or((first, last));
        (source, range) = (found, Some((from.min(first), to.max(last))));
    }
    Ok(range.unzip())
}

/// Returns whether a promotion has moved the record at `at` into one of the scope's forks.
fn is_in_fork(folder: &Path, at: Position) -> bool {
    let files = fs::read_dir(folder.join("forks")).into_iter().flatten().flatten();
    let forks = files.filter_map(|file| decode_fork_file(&fs::read(file.path()).ok()?).ok());
    forks.flat_map(|(_, records)| records).any(|record| {
        decode_header(&record)
            .is_ok_and(|it| it.seq() == at.seq && position_after(it.prev, &record) == at)
    })
}
