//! Finds the candles whose values were written after readers could have used their minute.

use super::CandleStore;
use crate::ingest::model::Source;
use crate::storage::fenced_log::record::decode_header;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::warm::batch::{decode_row, state_code};
use crate::tiers::warm::candle::{Candle, CandleState};
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::BTreeMap;
use std::ops::Range;

/// The time within which a candle is normally closed and proven, counted from its start.
const SETTLED_WITHIN_US: u64 = 5 * 60_000_000;

/// A candle that late trades changed or created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateChange {
    pub open_us: u64,
    pub written_us: u64,
}

/// The times of records by their numbers, for use across calls. `None` if the record is no longer stored.
pub type RecordTimes = BTreeMap<i64, Option<u64>>;

impl CandleStore {
    /// Returns the late changes among a source's candles that open in `times`, newest candle first.
    pub fn late_changes(
        &self,
        source: &Source,
        times: Range<u64>,
        record_times: &mut RecordTimes,
    ) -> Result<Vec<LateChange>, StoreError> {
        find(self.connection(), source, times, record_times)
            .map_err(|error| self.classify_error(error))
    }
}

fn find(
    db: &Connection,
    source: &Source,
    times: Range<u64>,
    record_times: &mut RecordTimes,
) -> rusqlite::Result<Vec<LateChange>> {
    let mut query = db.prepare_cached(
        "SELECT open_us, seq, CASE WHEN state = ?5 THEN row END FROM candle
         WHERE venue = ?1 AND symbol = ?2 AND open_us >= ?3 AND open_us < ?4 ORDER BY open_us DESC",
    )?;
    let [start, end] = [times.start, times.end].map(|it| i64::try_from(it).unwrap_or(i64::MAX));
    let revised = state_code(CandleState::Revised);
    let mut rows =
        query.query(params![source.venue.code(), source.symbol.as_str(), start, end, revised])?;
    // The record numbers and open times of the later candles that were written in time. Both descend.
    let (mut in_time, mut changes) = (Vec::<(i64, u64)>::new(), Vec::new());
    while let Some(row) = rows.next()? {
        let (open_us, last_seq) = (row.get::<_, i64>(0)?.cast_unsigned(), row.get(1)?);
        let (seq, is_revised) =
            match row.get_ref(2)?.as_blob().ok().and_then(|it| decode_row(it).ok()) {
                Some(candle) => last_change_of_values(db, candle, last_seq)?,
                None => (last_seq, false),
            };
        if !is_revised && in_time.last().is_none_or(|(later_seq, _)| seq <= *later_seq) {
            in_time.push((seq, open_us));
            continue;
        }
        let sealed_us = match record_times.get(&seq) {
            Some(known) => *known,
            None => *record_times.entry(seq).or_insert(sealed_at_us(db, seq)?),
        };
        // Without the record, the first candle that was written after it shows its time.
        let next = in_time[..in_time.partition_point(|(it, _)| *it > seq)].last();
        let estimate_us = next.map_or(u64::MAX, |(_, open_us)| open_us + SETTLED_WITHIN_US);
        changes.push(LateChange { open_us, written_us: sealed_us.unwrap_or(estimate_us) });
    }
    Ok(changes)
}

/// Returns the record that last changed a candle's values, and whether the candle had closed before. A revision that
/// only marked it as complete is skipped, as far as the undo log shows that.
fn last_change_of_values(
    db: &Connection,
    mut candle: Candle,
    mut seq: i64,
) -> rusqlite::Result<(i64, bool)> {
    let mut query = db.prepare_cached(
        "SELECT old_seq, old FROM undo WHERE seq = ?1 AND venue = ?2 AND symbol = ?3 AND open_us = ?4 AND old_seq < ?1",
    )?;
    let values =
        |it: &Candle| (it.trades, it.open, it.high, it.low, it.close, it.volume, it.quote_volume);
    while candle.state == CandleState::Revised {
        let Source { venue, symbol } = &candle.source;
        let key = params![seq, venue.code(), symbol.as_str(), candle.open_us.cast_signed()];
        let old: Option<(i64, Vec<u8>)> =
            query.query_row(key, |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
        let old = old.and_then(|(seq, bytes)| Some((seq, decode_row(&bytes).ok()?)));
        let Some(same) = old.filter(|(_, old)| values(old) == values(&candle)) else {
            return Ok((seq, true));
        };
        (seq, candle) = same;
    }
    Ok((seq, false))
}

fn sealed_at_us(db: &Connection, seq: i64) -> rusqlite::Result<Option<u64>> {
    let mut query = db.prepare_cached("SELECT substr(bytes, 1, 128) FROM batch WHERE seq = ?1")?;
    let start: Option<Vec<u8>> = query.query_row([seq], |row| row.get(0)).optional()?;
    Ok(start.and_then(|it| decode_header(&it).ok()).map(|it| it.sealed_at.0.saturating_mul(1000)))
}
