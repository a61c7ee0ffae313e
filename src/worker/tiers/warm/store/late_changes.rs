//! Finds when minutes were written as closed, and the candles whose values were written after readers could have used
//! their minute.

use super::CandleStore;
use crate::ingest::model::Source;
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::sealed_at;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::warm::batch::state_code;
use crate::tiers::warm::candle::CandleState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::BTreeMap;
use std::ops::Range;

/// The time within which a candle is normally closed and proven, counted from its start.
const SETTLED_WITHIN_US: Micros = Micros::mins(5);

/// A candle that late trades changed or created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateChange {
    pub open_us: Micros,
    pub written_us: Micros,
}

/// The times of records by their numbers, for use across calls. `None` if the record is no longer stored.
pub type RecordTimes = BTreeMap<i64, Option<Micros>>;

impl CandleStore {
    /// Returns the late changes among a source's candles that open in `times`, newest candle first.
    pub fn late_changes(
        &self,
        source: &Source,
        times: Range<Micros>,
        record_times: &mut RecordTimes,
    ) -> Result<Vec<LateChange>, StoreError> {
        find(self.connection(), source, times, record_times)
            .map_err(|error| self.classify_error(error))
    }

    /// Returns the first record from `from_seq` on that was written at `at_us` or later, unless the record before it is
    /// no longer stored.
    pub fn first_record_since(
        &self,
        at_us: Micros,
        from_seq: u64,
    ) -> Result<Option<u64>, StoreError> {
        let end = self.position().seq + 1;
        let time_of = |seq: u64| {
            sealed_at_us(self.connection(), seq.cast_signed()).map_err(|it| self.classify_error(it))
        };
        // The steps double, because the record is usually near.
        let (mut low, mut high, mut step) = (from_seq.max(1), end, 1);
        while low < high {
            let seq = (low + step - 1).min(low.midpoint(high));
            match time_of(seq)? < Some(at_us) {
                true => (low, step) = (seq + 1, step * 2),
                false => high = seq,
            }
        }
        Ok((low < end && time_of(low - 1)?.is_some()).then_some(low))
    }

    /// Returns when a record was written, and how far each source had been processed by then.
    pub fn record_progress(&self, seq: u64) -> Result<Option<(WallTime, Proofs)>, StoreError> {
        let decode = |it: &[u8]| Some((sealed_at(it).ok()?, Proofs::of_record(it).ok()?));
        Ok(self.records(seq - 1, seq, 1)?.pop().and_then(|it| decode(&it)))
    }
}

fn find(
    db: &Connection,
    source: &Source,
    times: Range<Micros>,
    record_times: &mut RecordTimes,
) -> rusqlite::Result<Vec<LateChange>> {
    let mut query = db.prepare_cached(
        "SELECT open_us, seq, state = ?5 FROM candle
         WHERE venue = ?1 AND symbol = ?2 AND open_us >= ?3 AND open_us < ?4 ORDER BY open_us DESC",
    )?;
    let [start, end] = [times.start, times.end].map(|it| i64::try_from(it.0).unwrap_or(i64::MAX));
    let revised = state_code(CandleState::Revised);
    let mut rows =
        query.query(params![source.venue.code(), source.symbol.as_str(), start, end, revised])?;
    // The record numbers and open times of the later candles that were written in time. Both descend.
    let (mut in_time, mut changes) = (Vec::<(i64, Micros)>::new(), Vec::new());
    while let Some(row) = rows.next()? {
        let open_us = Micros(row.get::<_, i64>(0)?.cast_unsigned());
        let (seq, is_revised): (i64, bool) = (row.get(1)?, row.get(2)?);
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
        let estimate_us = next.map_or(Micros::MAX, |(_, open_us)| open_us + SETTLED_WITHIN_US);
        changes.push(LateChange { open_us, written_us: sealed_us.unwrap_or(estimate_us) });
    }
    Ok(changes)
}

fn sealed_at_us(db: &Connection, seq: i64) -> rusqlite::Result<Option<Micros>> {
    let mut query = db.prepare_cached("SELECT substr(bytes, 1, 128) FROM batch WHERE seq = ?1")?;
    let start: Option<Vec<u8>> = query.query_row([seq], |row| row.get(0)).optional()?;
    Ok(start.and_then(|it| sealed_at(&it).ok()).map(|at| at.micros()))
}
