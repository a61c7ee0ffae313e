//! Verifies and rebuilds the store's derived data, and salvages candles from a damaged file.

use super::{
    DELETE, PUT, checksum, cursor_of, ids, insert, parse_cursor, select, source_of, verify_row,
};
use crate::storage::fenced_log::sqlite::{Checksummed, corrupt};
use crate::storage::fenced_log::store::{ExaminedTo, StepResult, StoreFault};
use crate::tiers::warm::batch;
use crate::tiers::warm::candle::Candle;
use cryptorun_client::session::state::ClockState;
use rusqlite::types::Value;
use rusqlite::{Connection, Transaction, params_from_iter};

pub(super) const IDS_TABLE: Checksummed = Checksummed { table: "ids", partition: None };
const UNDO_TABLE: Checksummed = Checksummed { table: "undo", partition: None };
pub(super) const CHECKSUMMED_TABLES: &[Checksummed] = &[IDS_TABLE, UNDO_TABLE];

/// A row with a damaged key or index column, which the validator cannot repair: its key, and its candle if intact.
type RowWithDamagedKey = (Vec<Value>, Option<Candle>);

pub(super) fn examine_keys(
    db: &Connection,
    after: Option<&str>,
    bytes_max: usize,
) -> rusqlite::Result<StepResult> {
    let (damaged, next) = find_rows_with_damaged_keys(db, after, bytes_max)?;
    match (damaged.len(), next) {
        (0, None) => Ok(StepResult::Intact),
        (0, Some(next)) if parse_cursor(Some(&next)) > parse_cursor(after) => {
            Ok(StepResult::Reached(ExaminedTo::Row(next)))
        }
        (0, Some(_)) => Err(corrupt("the candles are out of order".to_owned())),
        (count, _) => {
            let cause = format!("the key or the index columns of {count} candles are damaged");
            Ok(StepResult::Damaged(StoreFault::Tables(cause)))
        }
    }
}

pub(super) fn reindex(tx: &Transaction<'_>, damaged: &[&str]) -> rusqlite::Result<()> {
    if damaged.contains(&UNDO_TABLE.table) {
        // Discard the damaged undo log and the stored records. The store can then no longer roll back, so it is rebuilt
        // if a fork requires a rollback.
        tx.execute_batch("DELETE FROM undo; DELETE FROM batch;")?;
    }
    for (key, candle) in find_rows_with_damaged_keys(tx, None, usize::MAX)?.0 {
        tx.execute(DELETE, params_from_iter(key))?;
        candle.map_or(Ok(()), |candle| insert(tx, PUT, 0, &candle))?;
    }
    ids::rebuild(tx, select!(""), ids::IDS_TABLE_NAME)
}

/// Reads candles from both ends of the table up to the first damaged page. Validation and coverage restore the rest.
pub(super) fn salvage(
    db: &Connection,
    keep: &mut dyn FnMut(&Candle) -> rusqlite::Result<()>,
) -> rusqlite::Result<()> {
    for all in [select!(""), select!("ORDER BY venue DESC, symbol DESC, open_us DESC")] {
        let Ok(mut query) = db.prepare(all) else { return Ok(()) };
        let mut rows = query.query([])?;
        loop {
            match rows.next() {
                Ok(Some(row)) => match verify_row(row) {
                    Ok(Ok((candle, _))) => keep(&candle)?,
                    _ => continue,
                },
                Ok(None) => return Ok(()),
                Err(_) => break,
            }
        }
    }
    Ok(())
}

/// Reads about `bytes_max` bytes of rows after a cursor. Also returns the next cursor, unless the table has ended.
fn find_rows_with_damaged_keys(
    db: &Connection,
    after: Option<&str>,
    bytes_max: usize,
) -> rusqlite::Result<(Vec<RowWithDamagedKey>, Option<String>)> {
    let mut query = db.prepare(
        "SELECT venue, symbol, open_us, row, sum, revision, state, quarantined FROM candle
         WHERE (venue, symbol, open_us) > (?1, ?2, ?3) ORDER BY venue, symbol, open_us",
    )?;
    let (mut rows, mut found, mut size) = (query.query(parse_cursor(after))?, Vec::new(), 0);
    while let Some(row) = rows.next()? {
        let number = |at| row.get_ref_unwrap(at).as_i64().ok();
        let symbol = row.get_ref(1)?.as_str().unwrap_or_default();
        let source = number(0).and_then(|venue| source_of(venue, symbol));
        let bytes = row.get_ref(3)?.as_blob().unwrap_or_default();
        let is_intact = number(4).is_none_or(|sum| sum == checksum(bytes));
        let candle = batch::decode_row(bytes).ok().filter(|_| is_intact);
        let is_misfiled = match &candle {
            Some(it) => {
                let is_quarantined = (it.clock == ClockState::Quarantined).then_some(1);
                (source.as_ref(), number(2)) != (Some(&it.source), Some(it.open_us.cast_signed()))
                    || number(5) != Some(it.revision.into())
                    || number(6) != Some(batch::state_code(it.state).into())
                    || number(7) != is_quarantined
            }
            // An intact row of an unknown source was written by a later release, so keep it.
            None => source.is_none() && !is_intact,
        };
        if is_misfiled {
            found.push(((0..3).map(|at| row.get(at)).collect::<Result<_, _>>()?, candle));
        }
        size += bytes.len();
        if size >= bytes_max && !is_misfiled {
            return Ok((found, Some(cursor_of(row)?)));
        }
    }
    Ok((found, None))
}
