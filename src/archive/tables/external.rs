//! The `external_candles` table: candles that were fetched from a venue or imported from a file.
//!
//! Rows are stored as their source gave them, in their own interval. A partition is a month, because a day has only one
//! daily candle per pair. Rows are sorted by interval and source in small row groups, so that a reader of a few symbols
//! skips the others by their statistics.
//!
//! Invariant: a source, interval, time and origin have at most one row.

pub mod compare;
#[cfg(test)]
mod tests;

use crate::file::row_batch::RowBatch;
use crate::file::scan::{Scanner, Selection};
use crate::file::{
    self, ColumnType, FileError, Layout, put_decimals, put_longs, put_optional_decimals, put_texts,
};
use crate::interval::Interval;
use crate::tables::candles::{self, CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use parquet::data_type::Int64Type;
use parquet::file::reader::ChunkReader;
use parquet::file::writer::SerializedFileWriter;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const TABLE: &str = "external_candles";

/// The rows per row group, which is the least that a reader decodes.
pub(crate) const GROUP_ROWS: usize = 8_192;

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "candle",
    columns: &[&[
        ("venue", ColumnType::Text),
        ("symbol", ColumnType::Text),
        ("interval", ColumnType::Text),
        ("time", ColumnType::Time),
        ("open", ColumnType::Decimal),
        ("high", ColumnType::Decimal),
        ("low", ColumnType::Decimal),
        ("close", ColumnType::Decimal),
        ("volume", ColumnType::Decimal),
        ("quote_volume", ColumnType::OptionalDecimal),
        ("trades", ColumnType::OptionalLong),
        ("taker_buy_volume", ColumnType::OptionalDecimal),
        ("origin", ColumnType::Text),
        ("import", ColumnType::Text),
    ]],
    increasing_columns: &["time"],
    sorted_by: &[INTERVAL, 0, 1, TIME, ORIGIN],
};

const INTERVAL: usize = 2;
const TIME: usize = 3;
const ORIGIN: usize = 12;

/// The lowest and the highest price of the candles that begin on a day, by source and day.
pub type DailyRanges = BTreeMap<(String, Micros), [i128; 2]>;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalCandle {
    pub interval: Interval,
    pub candle: TableCandle,
    /// The id of the import or fetch that stored the row.
    pub import: Arc<str>,
}

/// A file that is left after rows were removed from another.
pub struct Remainder {
    pub bytes: Vec<u8>,
    pub rows: u64,
    /// The open times of the earliest and the latest row, in microseconds.
    pub first_us: Micros,
    pub last_us: Micros,
}

/// Returns the start of the month, in UTC, that contains a time.
pub fn partition_start(at_us: Micros) -> Micros {
    let day = Interval::Day.floor(at_us);
    let at = jiff::Timestamp::from_microsecond(day.cast_signed());
    let day_of_month = at.map_or(1, |at| jiff::tz::Offset::UTC.to_datetime(at).day());
    day.saturating_sub(u64::from(day_of_month.unsigned_abs() - 1) * Interval::Day.micros())
}

/// Sorts rows into the table's order.
pub fn sort(rows: &mut [ExternalCandle]) {
    fn key(it: &ExternalCandle) -> impl Ord + '_ {
        (it.interval.as_str(), it.candle.sort_key(), it.candle.origin.as_str())
    }
    rows.sort_by(|a, b| key(a).cmp(&key(b)));
}

/// Encodes sorted rows as one Parquet file.
pub fn write(rows: &[ExternalCandle]) -> Result<Vec<u8>, FileError> {
    let mut file = file::new_writer(Vec::new(), LAYOUT.schema()?, LAYOUT.increasing_columns)?;
    rows.chunks(GROUP_ROWS).try_for_each(|rows| put_row_group(&mut file, rows))?;
    Ok(file.into_inner()?)
}

/// Returns the selected candles of one interval from a verified file, by source and time.
pub fn read<R: ChunkReader + Clone + 'static>(
    file: R,
    interval: Interval,
    selection: &Selection,
) -> Result<Vec<TableCandle>, FileError> {
    let (mut scanner, mut batches) = (Scanner::open(file)?, Vec::new());
    while let Some(picked) = scanner.next_rows(selection, Some(interval))? {
        batches.push(picked);
    }
    read_candles(&batches)
}

/// Widens `ranges` to the selected candles of a verified file, whatever their interval and origin.
pub fn add_price_ranges<R: ChunkReader + Clone + 'static>(
    file: R,
    selection: &Selection,
    ranges: &mut DailyRanges,
) -> Result<(), FileError> {
    let mut scanner = Scanner::open(file)?.with_columns(["venue", "symbol", "time", "low", "high"]);
    while let Some(rows) = scanner.next_rows(selection, None)? {
        let (venues, symbols, times_us) = (rows.venues()?, rows.symbols()?, rows.times()?);
        let (lows, highs) = (rows.decimals("low")?, rows.decimals("high")?);
        let mut start = 0;
        while start < rows.len() {
            let day = Interval::Day.floor(Micros(times_us[start].cast_unsigned()));
            let times = day.cast_signed()..(day + Interval::Day.micros()).cast_signed();
            let (mut end, mut low, mut high) = (start, i128::MAX, i128::MIN);
            while end < rows.len()
                && venues.keys[end] == venues.keys[start]
                && symbols.keys[end] == symbols.keys[start]
                && times.contains(&times_us[end])
            {
                (low, high, end) = (low.min(lows[end]), high.max(highs[end]), end + 1);
            }
            let key = (format!("{}:{}", venues[start], symbols[start]), day);
            let range = ranges.entry(key).or_insert([low, high]);
            (*range, start) = ([range[0].min(low), range[1].max(high)], end.max(start + 1));
        }
    }
    Ok(())
}

/// Passes all rows of a verified file to `each`, one row group at a time.
pub fn read_row_groups<R: ChunkReader + Clone + 'static>(
    file: R,
    mut each: impl FnMut(Vec<ExternalCandle>) -> Result<(), FileError>,
) -> Result<(), FileError> {
    let (mut scanner, everything) = (Scanner::open(file)?, Selection::everything());
    while let Some(picked) = scanner.next_rows(&everything, None)? {
        let intervals = picked.labels("interval", |it| it.parse::<Interval>().ok())?;
        let imports = picked.labels("import", |it| Some(Arc::<str>::from(it)))?;
        let rows = read_candles(std::slice::from_ref(&picked))?.into_iter().enumerate().map(
            |(row, candle)| ExternalCandle {
                interval: intervals[row],
                candle,
                import: Arc::clone(&imports[row]),
            },
        );
        each(rows.collect())?;
    }
    Ok(())
}

/// Returns whether a verified file has a row of an import.
pub fn has_rows_of<R: ChunkReader + Clone + 'static>(
    file: R,
    import: &str,
) -> Result<bool, FileError> {
    let (mut scanner, everything) = (Scanner::open(file)?, Selection::everything());
    while let Some(picked) = scanner.next_rows(&everything, None)? {
        let is_of_import = picked.labels("import", |it| Some(it == import))?;
        if (0..picked.len()).any(|row| is_of_import[row]) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rewrites a verified file with only the rows that `keep` accepts. Returns `None` if no row is left.
///
/// Fails if the file has columns that this release does not know.
pub fn filter<R: ChunkReader + Clone + 'static>(
    file: R,
    mut keep: impl FnMut(&ExternalCandle) -> bool,
) -> Result<Option<Remainder>, FileError> {
    Scanner::open(file.clone())?.ensure_known_columns(TABLE)?;
    let mut out = file::new_writer(Vec::new(), LAYOUT.schema()?, LAYOUT.increasing_columns)?;
    let (mut rows, mut first_us, mut last_us) = (0, Micros::MAX, Micros::ZERO);
    read_row_groups(file, |mut part| {
        part.retain(&mut keep);
        for ExternalCandle { candle, .. } in &part {
            (first_us, last_us) = (first_us.min(candle.open_us), last_us.max(candle.open_us));
        }
        rows += part.len() as u64;
        if part.is_empty() { Ok(()) } else { put_row_group(&mut out, &part) }
    })?;
    let bytes = out.into_inner()?;
    Ok((rows > 0).then_some(Remainder { bytes, rows, first_us, last_us }))
}

pub(crate) fn parse_origin(name: &str) -> Option<CandleOrigin> {
    [CandleOrigin::Venue, CandleOrigin::File].into_iter().find(|it| it.as_str() == name)
}

fn put_row_group(
    file: &mut SerializedFileWriter<Vec<u8>>,
    rows: &[ExternalCandle],
) -> Result<(), FileError> {
    let (mut group, candles) = (file.next_row_group()?, || rows.iter().map(|it| &it.candle));
    put_texts(&mut group, candles().map(|it| &*it.venue))?;
    put_texts(&mut group, candles().map(|it| it.symbol.as_str()))?;
    put_texts(&mut group, rows.iter().map(|it| it.interval.as_str()))?;
    put_longs(&mut group, candles().map(|it| it.open_us))?;
    put_decimals(&mut group, candles().map(|it| it.open))?;
    put_decimals(&mut group, candles().map(|it| it.high))?;
    put_decimals(&mut group, candles().map(|it| it.low))?;
    put_decimals(&mut group, candles().map(|it| it.close))?;
    put_decimals(&mut group, candles().map(|it| it.volume))?;
    put_optional_decimals(&mut group, candles().map(|it| it.quote_volume))?;
    file::put_optional::<Int64Type>(
        &mut group,
        candles().map(|it| it.trades.map(u64::cast_signed)),
    )?;
    put_optional_decimals(&mut group, candles().map(|it| it.taker_buy_volume))?;
    put_texts(&mut group, candles().map(|it| it.origin.as_str()))?;
    put_texts(&mut group, rows.iter().map(|it| &*it.import))?;
    group.close()?;
    Ok(())
}

fn read_candles(batches: &[RowBatch]) -> Result<Vec<TableCandle>, FileError> {
    // Candles are large, so growing the vector would cost as much as filling it.
    let mut all = Vec::with_capacity(batches.iter().map(RowBatch::len).sum());
    for rows in batches {
        let (origins, first) = (rows.labels("origin", parse_origin)?, all.len());
        candles::append_values(rows, &mut all)?;
        all[first..].iter_mut().enumerate().for_each(|(row, candle)| candle.origin = origins[row]);
    }
    Ok(all)
}
