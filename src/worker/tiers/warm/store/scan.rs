//! Scans a time bucket of the candle store for validation, and applies repairs.

use super::{
    CandleStore, SELECT_EARLIEST_IN_RANGE, SELECT_LATEST_IN_RANGE, StoredRow, ids, replace,
    source_of,
};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::storage::fenced_log::store::{Recovery, Store, StoreError};
use crate::storage::findings::StoredPart;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::damage::Flaw;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Rows read on each side of a bucket, because their trade ids may interleave with those inside it.
const NEIGHBOUR_ROWS: usize = 2;
const COLUMNS: [&str; 9] =
    ["venue", "symbol", "open_us", "revision", "state", "seq", "row", "sum", "quarantined"];

/// For each candle open time, the number of intact rows of all sources and the sum of their checksums.
pub type MinuteDigests = BTreeMap<Micros, (u32, i64)>;

/// The result of scanning the candles of one time range at one log position: their digests, and any damaged or missing
/// rows.
pub struct BucketScan {
    pub at: Position,
    pub digests: MinuteDigests,
    pub faults: Vec<RowFault>,
}

/// Damaged or missing rows of one source.
#[derive(Clone, Debug)]
pub struct RowFault {
    pub source: Source,
    pub times: Range<Micros>,
    pub flaw: Flaw,
    /// Ids that the store's id table lists but no row holds.
    pub missing_ids: IdSet,
}

/// Replacement rows by source and open time. `None` deletes the row.
pub type Patch = BTreeMap<(Source, Micros), Option<Candle>>;

impl CandleStore {
    /// Returns the open times of the oldest and the newest row.
    pub fn time_span(&self) -> Result<Option<(Micros, Micros)>, StoreError> {
        let mut times = BTreeSet::new();
        for source in self.sources()? {
            for end in [SELECT_EARLIEST_IN_RANGE, SELECT_LATEST_IN_RANGE] {
                times.extend(
                    self.range(end, &source, Micros::ZERO..Micros::MAX, 1)?.iter().map(open_time),
                );
            }
        }
        Ok(times.first().copied().zip(times.last().copied()))
    }

    /// Verifies every row that opens within `times`.
    pub fn scan(&self, times: Range<Micros>) -> Result<BucketScan, StoreError> {
        let mut scan =
            BucketScan { at: self.position(), digests: MinuteDigests::new(), faults: Vec::new() };
        let counted = self.ids()?;
        let sources = self.sources()?.into_iter().chain(counted.keys().cloned());
        for source in BTreeSet::from_iter(sources) {
            let rows = self.range(SELECT_EARLIEST_IN_RANGE, &source, times.clone(), usize::MAX)?;
            let faults = scan.faults.len();
            for row in &rows {
                let flaw = match row {
                    Ok((candle, sum)) => {
                        let (count, sums) = scan.digests.entry(candle.open_us).or_default();
                        (*count, *sums) = (*count + 1, sums.wrapping_add(*sum));
                        candle.check_structure().err().map(|_| Flaw::Malformed)
                    }
                    Err(damaged) => {
                        self.observer().damage.add(damaged.clone());
                        Some(damaged.flaw)
                    }
                };
                let Some(flaw) = flaw else { continue };
                let (source, times) = (source.clone(), open_time(row)..open_time(row) + Micros(1));
                scan.faults.push(RowFault { source, times, flaw, missing_ids: IdSet::new() });
            }
            if let Some(counted) = counted.get(&source).filter(|_| scan.faults.len() == faults) {
                scan.faults.extend(self.find_missing_rows(&source, &times, rows, counted)?);
            }
        }
        Ok(scan)
    }

    /// Finds ids that the id table lists between the rows around a bucket, but that no row holds.
    fn find_missing_rows(
        &self,
        source: &Source,
        times: &Range<Micros>,
        inside: Vec<StoredRow>,
        counted: &IdSet,
    ) -> Result<Option<RowFault>, StoreError> {
        let before =
            self.range(SELECT_LATEST_IN_RANGE, source, Micros::ZERO..times.start, NEIGHBOUR_ROWS)?;
        let after =
            self.range(SELECT_EARLIEST_IN_RANGE, source, times.end..Micros::MAX, NEIGHBOUR_ROWS)?;
        // A damaged neighbour's ids are unknown. The scan of its own bucket reports that row.
        if before.iter().chain(&after).any(Result::is_err) {
            return Ok(None);
        }
        let candles = |rows: Vec<StoredRow>| -> Vec<Candle> {
            rows.into_iter().flatten().map(|it| it.0).collect()
        };
        let (before, inside, after) = (candles(before), candles(inside), candles(after));
        let first = before.first().map_or(TradeId::ZERO, |it| it.last_trade_id);
        let last = after.first().map_or(TradeId::MAX, |it| it.first_trade_id);
        let held =
            before.iter().chain(&inside).chain(&after).flat_map(|it| Vec::from(it.ids())).collect();
        let missing_ids = counted.within(&IdSet::span(first, last)).without(&held);
        let times = before.first().map_or(Micros::ZERO, |it| it.open_us)
            ..after.first().map_or(Micros::MAX, |it| it.open_us);
        let fault = RowFault { source: source.clone(), times, flaw: Flaw::Missing, missing_ids };
        Ok((!fault.missing_ids.is_empty()).then_some(fault))
    }

    /// Returns up to `limit` intact rows per source that open within `times`, for all sources or `only` one.
    pub fn rows_within(
        &self,
        only: Option<&Source>,
        times: Range<Micros>,
        limit: usize,
    ) -> Result<Vec<Candle>, StoreError> {
        let mut rows = Vec::new();
        for source in only.map_or_else(|| self.sources(), |source| Ok(vec![source.clone()]))? {
            rows.extend(self.candles(&source, times.start, times.end, limit)?);
        }
        rows.retain(|row| row.check_structure().is_ok());
        Ok(rows)
    }

    /// Applies a repair that was prepared at position `at`. Returns false and does nothing if the store's position has
    /// changed. The `released` ids are removed from the id table, so that the coverage repair sees them as missing and
    /// refetches their trades.
    pub fn repair(
        &self,
        at: Position,
        patch: &Patch,
        released: Option<(&Source, &IdSet)>,
    ) -> Result<bool, StoreError> {
        if at != self.position() {
            return Ok(false);
        }
        self.run_sql(|db| {
            let tx = db.unchecked_transaction()?;
            if let Some((source, missing_ids)) = released {
                ids::update_ids(&tx, ids::IDS_TABLE_NAME, source, missing_ids, &IdSet::new())?;
            }
            for ((source, open_us), row) in patch {
                replace(&tx, source, *open_us, row.as_ref().map(|row| (0, row)))?;
            }
            tx.commit()
        })?;
        self.findings().count_repairs(StoredPart::Candle, patch.len().max(1) as u64);
        patch.keys().for_each(|(source, open_us)| {
            self.observer().damage.clear(source, *open_us..open_us + Micros(1))
        });
        self.observer().on_replaced();
        Ok(true)
    }

    /// Describes the first problem with the candle table's columns or keys, if any.
    pub fn schema_fault(&self) -> Result<Option<String>, StoreError> {
        for column in COLUMNS {
            if !self.run_sql(|db| db.column_exists(None, "candle", column))? {
                return Ok(Some(format!("table candle has no column {column}")));
            }
        }
        let unknown = self
            .source_keys()?
            .into_iter()
            .find(|(venue, symbol)| source_of(*venue, symbol).is_none());
        Ok(unknown.map(|(venue, symbol)| {
            format!("table candle has rows of an unknown source: {venue} {symbol}")
        }))
    }

    pub fn sources(&self) -> Result<Vec<Source>, StoreError> {
        Ok(self
            .source_keys()?
            .iter()
            .filter_map(|(venue, symbol)| source_of(*venue, symbol))
            .collect())
    }
}

fn open_time(row: &StoredRow) -> Micros {
    row.as_ref().map_or_else(|damaged| damaged.open_us, |(candle, _)| candle.open_us)
}
