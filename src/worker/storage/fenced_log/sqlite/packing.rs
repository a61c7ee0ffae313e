//! Compresses the records in the table `batch` that can no longer be rolled back.

use rusqlite::{Connection, OptionalExtension, Row, Transaction, params};
use std::borrow::Cow;

/// A record's header lies within these bytes, which stay as they are, so that queries can read them.
const PLAIN_BYTES: usize = 128;
/// Higher levels gain little on candles, and delay a write.
const LEVEL: i32 = 1;

/// Adds the column that holds a packed record's length. Release 0.5.0 has none.
pub(super) fn migrate(db: &Connection) -> rusqlite::Result<()> {
    if !db.column_exists(None, "batch", "unpacked_len")? {
        db.execute_batch("ALTER TABLE batch ADD COLUMN unpacked_len INTEGER")?;
    }
    Ok(())
}

/// Packs a record, unless it is missing or packed.
pub(super) fn pack(tx: &Transaction<'_>, seq: u64) -> rusqlite::Result<()> {
    let seq = seq.cast_signed();
    let mut read =
        tx.prepare_cached("SELECT bytes FROM batch WHERE seq = ?1 AND unpacked_len IS NULL")?;
    let bytes =
        read.query_row([seq], |row| Ok(row.get_ref(0)?.as_blob().unwrap_or_default().to_vec()));
    let Some(bytes) = bytes.optional()? else { return Ok(()) };
    let (plain, rest) = bytes.split_at(PLAIN_BYTES.min(bytes.len()));
    let rest = zstd::bulk::compress(rest, LEVEL)
        .map_err(|it| rusqlite::Error::ToSqlConversionFailure(it.into()))?;
    let mut write =
        tx.prepare_cached("UPDATE batch SET bytes = ?2, unpacked_len = ?3 WHERE seq = ?1")?;
    write.execute(params![seq, [plain, &rest].concat(), bytes.len() as i64]).map(drop)
}

/// Returns whether any record after `seq` is packed.
pub(super) fn has_packed_after(db: &Connection, seq: u64) -> rusqlite::Result<bool> {
    db.prepare_cached("SELECT 1 FROM batch WHERE seq > ?1 AND unpacked_len IS NOT NULL")?
        .exists([seq.cast_signed()])
}

/// Returns the record in a row of `seq, hash, bytes, unpacked_len`. A damaged row gives bytes that fail the record's hash.
pub(super) fn unpack<'a>(row: &'a Row<'_>) -> rusqlite::Result<Cow<'a, [u8]>> {
    let stored = row.get_ref(2)?.as_blob().unwrap_or_default();
    let Ok(len) = row.get_ref(3)?.as_i64() else { return Ok(stored.into()) };
    let (plain, packed) = stored.split_at(PLAIN_BYTES.min(len as usize).min(stored.len()));
    let rest = zstd::stream::decode_all(packed).unwrap_or_default();
    Ok([plain, &rest].concat().into())
}
