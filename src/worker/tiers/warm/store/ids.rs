//! A table of the trade ids in each source's stored candles, updated in the same transactions as the candles.
//!
//! It serves coverage checks without reading candles, and reveals rows that were deleted externally.

use super::{CandleStore, recovery, source_of, verify_row};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::Source;
use crate::storage::codec::{decode, encode};
use crate::storage::fenced_log::store::StoreError;
use rusqlite::{OptionalExtension, Transaction, params};

pub(super) const IDS_TABLE_NAME: &str = "ids";
pub(super) const STAGED_IDS_TABLE_NAME: &str = "staged_ids";

macro_rules! ids_table {
    ($name:literal) => {
        concat!(
            "CREATE TABLE IF NOT EXISTS ",
            $name,
            " (venue INTEGER NOT NULL, symbol TEXT NOT NULL, ids BLOB NOT NULL,
               PRIMARY KEY (venue, symbol)) WITHOUT ROWID;"
        )
    };
}
pub(super) use ids_table;

/// Creates the id tables.
pub(super) fn set_up(tx: &Transaction<'_>) -> rusqlite::Result<()> {
    if !tx.table_exists(None, IDS_TABLE_NAME)? {
        tx.execute_batch(concat!(ids_table!("ids"), "DELETE FROM checksum;"))?;
    }
    tx.execute_batch("DROP TABLE IF EXISTS ids_position")?;
    if tx.table_exists(None, "staged")? {
        tx.execute_batch(ids_table!("staged_ids"))?;
        rebuild(tx, "SELECT venue, symbol, open_us, row, sum FROM staged", STAGED_IDS_TABLE_NAME)?;
    }
    Ok(())
}

pub(super) fn rebuild(tx: &Transaction<'_>, rows: &str, table: &str) -> rusqlite::Result<()> {
    let mut all = SourceIds::new();
    for row in tx.prepare(rows)?.query_map([], verify_row)? {
        if let Ok((candle, _)) = row? {
            all.entry(candle.source.clone()).or_default().insert_all(&candle.ids());
        }
    }
    tx.execute(&format!("DELETE FROM {table}"), [])?;
    all.iter().try_for_each(|(source, ids)| update_ids(tx, table, source, &IdSet::new(), ids))
}

pub(super) fn update_ids(
    tx: &Transaction<'_>,
    table: &str,
    source: &Source,
    removed: &IdSet,
    added: &IdSet,
) -> rusqlite::Result<()> {
    if removed == added {
        return Ok(());
    }
    let (venue, symbol) = (source.venue.code(), source.symbol.as_str());
    let mut get =
        tx.prepare_cached(&format!("SELECT ids FROM {table} WHERE venue = ?1 AND symbol = ?2"))?;
    let known: Option<Vec<u8>> =
        get.query_row(params![venue, symbol], |row| row.get(0)).optional()?;
    let mut ids = known.and_then(|bytes| decode::<IdSet>(&bytes).ok()).unwrap_or_default();
    if !removed.is_empty() {
        ids = ids.without(removed);
    }
    ids.insert_all(added);
    let put = format!("INSERT OR REPLACE INTO {table} (venue, symbol, ids) VALUES (?1, ?2, ?3)");
    tx.prepare_cached(&put)?.execute(params![venue, symbol, &encode(&ids)[..]]).map(drop)
}

impl CandleStore {
    /// Returns the trade ids that the candles of each source hold.
    pub fn ids(&self) -> Result<SourceIds, StoreError> {
        let entry = |row: &rusqlite::Row<'_>| {
            let ids = decode::<IdSet>(row.get_ref(2)?.as_blob()?).unwrap_or_default();
            Ok(source_of(row.get(0)?, row.get_ref(1)?.as_str()?).map(|source| (source, ids)))
        };
        self.run_sql(|db| recovery::IDS_TABLE.verify(db, None))?;
        let all = self.select_all("SELECT venue, symbol, ids FROM ids", [], entry)?;
        Ok(all.into_iter().flatten().collect())
    }
}
