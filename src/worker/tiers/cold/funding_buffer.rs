//! Passes funding rows from the pollers to the table writer, and knows which times the tables cover.
//!
//! Invariant: a row is accepted only for a time that neither the tables nor the buffer cover. Each writer begins with
//! the tables' own record, so a restart or a failover neither repeats a row nor skips one.

use crate::ingest::funding::FundingVenue;
use crate::ingest::range_set::{RangeSet, Span};
use cryptorun_archive::tables::funding::{FundingRow, FundingSeries};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// No history is fetched while this many rows wait for the next version.
const PENDING_ROWS_MAX: usize = 300_000;

/// The milliseconds in which no row is missing, by the name of the contract's source.
pub type CoveredTimes = BTreeMap<String, RangeSet<u64>>;

#[derive(Default)]
pub struct FundingBuffer {
    /// Empty unless this worker writes the scope.
    tables: Mutex<BTreeMap<FundingSeries, BufferedTable>>,
    pub polls: Mutex<BTreeMap<FundingVenue, PollStatus>>,
}

/// The result of the last poll of a venue.
#[derive(Clone, Default)]
pub struct PollStatus {
    pub has_answered: bool,
    /// The number of contracts that match a pair.
    pub contracts: u64,
    pub problem: Option<String>,
}

#[derive(Default)]
struct BufferedTable {
    covered: CoveredTimes,
    rows: Vec<FundingRow>,
    /// The part of `covered` that no version has recorded yet.
    gained: CoveredTimes,
}

impl FundingBuffer {
    pub(super) fn resume(&self, series: FundingSeries, covered: CoveredTimes) {
        lock(&self.tables).insert(series, BufferedTable { covered, ..BufferedTable::default() });
    }

    pub(super) fn close(&self) {
        lock(&self.tables).clear();
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.tables).len() == FundingSeries::ALL.len()
    }

    pub(super) fn is_full(&self) -> bool {
        lock(&self.tables).values().map(|it| it.rows.len()).sum::<usize>() >= PENDING_ROWS_MAX
    }

    pub(super) fn covered(&self, series: FundingSeries, source: &str) -> RangeSet<u64> {
        lock(&self.tables)
            .get(&series)
            .and_then(|it| it.covered.get(source).cloned())
            .unwrap_or_default()
    }

    /// Adds all rows that a source has within `times`.
    pub(super) fn add(
        &self,
        series: FundingSeries,
        source: &str,
        times: Span<u64>,
        rows: Vec<FundingRow>,
    ) {
        let mut tables = lock(&self.tables);
        let Some(table) = tables.get_mut(&series) else { return };
        let covered = table.covered.entry(source.to_owned()).or_default();
        table.rows.extend(rows.into_iter().filter(|it| !covered.contains(it.at_us.wall().0)));
        covered.insert_range(times);
        table.gained.entry(source.to_owned()).or_default().insert_range(times);
    }

    /// Returns the new rows in table order, and the times that they cover.
    pub(super) fn take(&self, series: FundingSeries) -> Option<(Vec<FundingRow>, CoveredTimes)> {
        let mut tables = lock(&self.tables);
        let table = tables.get_mut(&series).filter(|it| !it.gained.is_empty())?;
        let mut rows = std::mem::take(&mut table.rows);
        rows.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        Some((rows, std::mem::take(&mut table.gained)))
    }
}
