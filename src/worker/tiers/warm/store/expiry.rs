//! Removes the candles that a record declares expired.
//!
//! Every replica applies the same record, so replicas at equal positions stay equal. Each source keeps the candles
//! after the time up to which it is known to be complete. It also keeps its newest candle, so that a gap before later
//! trade ids can be detected.

use super::{DELETE, SELECT_EARLIEST_IN_RANGE, SELECT_LATEST_IN_RANGE, ids, source_of, verify_row};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::storage::fenced_log::proofs::Proofs;
use rusqlite::{OptionalExtension, Transaction, params};

const KEEP_FOR_UNDO: &str = "INSERT OR IGNORE INTO undo (seq, venue, symbol, open_us, old_seq, old)
    SELECT ?4, venue, symbol, open_us, seq, row FROM candle WHERE venue = ?1 AND symbol = ?2 AND open_us = ?3";

/// Removes the expired candles of all sources. Returns whether any candle was removed.
pub(super) fn expire(tx: &Transaction<'_>, seq: u64, proofs: &Proofs) -> rusqlite::Result<bool> {
    if proofs.expired_before().0 == 0 {
        return Ok(false);
    }
    let mut query = tx.prepare_cached("SELECT venue, symbol FROM ids")?;
    let sources =
        query.query_map([], |row| Ok(source_of(row.get(0)?, row.get_ref(1)?.as_str()?)))?;
    let mut has_removed = false;
    for source in sources.collect::<rusqlite::Result<Vec<_>>>()?.into_iter().flatten() {
        let proven_to = proofs.get(&source).map(|it| it.proven_to);
        let before =
            proven_to.map_or(proofs.expired_before(), |it| it.min(proofs.expired_before()));
        has_removed |= expire_source(tx, seq, &source, before.micros().cast_signed())?;
    }
    Ok(has_removed)
}

fn expire_source(
    tx: &Transaction<'_>,
    seq: u64,
    source: &Source,
    before_us: i64,
) -> rusqlite::Result<bool> {
    let (venue, symbol) = (source.venue.code(), source.symbol.as_str());
    let newest: Option<i64> = tx
        .prepare_cached(SELECT_LATEST_IN_RANGE)?
        .query_row(params![venue, symbol, 0, i64::MAX, 1], |row| row.get(2))
        .optional()?;
    let before_us = before_us.min(newest.unwrap_or(0));
    let mut query = tx.prepare_cached(SELECT_EARLIEST_IN_RANGE)?;
    let rows = query.query_map(params![venue, symbol, 0, before_us, i64::MAX], verify_row)?;
    let mut gone = IdSet::new();
    // Skip damaged rows. The validator removes them, because no other region has them any more.
    for (candle, _) in rows.collect::<rusqlite::Result<Vec<_>>>()?.into_iter().flatten() {
        let open_us = candle.open_us.cast_signed();
        tx.prepare_cached(KEEP_FOR_UNDO)?.execute((venue, symbol, open_us, seq.cast_signed()))?;
        tx.prepare_cached(DELETE)?.execute(params![venue, symbol, open_us])?;
        gone.insert_all(&candle.ids());
    }
    ids::update_ids(tx, ids::IDS_TABLE_NAME, source, &gone, &IdSet::new())?;
    Ok(!gone.is_empty())
}
