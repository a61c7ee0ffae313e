//! The `candles_by_interval` table: candles of five minutes to one day.
//!
//! All intervals share one table, because separate tables would have files of only a few rows. Rows are sorted by
//! interval first, so a reader of one interval can skip the others.

use crate::file::scan::{Scanner, Selection};
use crate::file::{self, ColumnType, FileError, Layout, put_longs, put_texts};
use crate::interval::Interval;
use crate::tables::candles::{self, TableCandle};
use parquet::file::reader::ChunkReader;

pub const TABLE: &str = "candles_by_interval";

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "candle",
    columns: &[
        &[
            ("venue", ColumnType::Text),
            ("symbol", ColumnType::Text),
            ("interval", ColumnType::Text),
            ("time", ColumnType::Time),
        ],
        candles::VALUE_COLUMNS,
        candles::TAKER_COLUMN,
    ],
    increasing_columns: &["time"],
    sorted_by: &[2, 0, 1, 3, 12],
};

impl Interval {
    /// Returns the table that holds candles of this interval.
    pub fn table(self) -> &'static str {
        if self == Self::Minute { candles::TABLE } else { TABLE }
    }
}

impl<R: ChunkReader + Clone + 'static> Scanner<R> {
    /// Returns every revision of the selected candles, from a file of the table that holds this interval.
    pub fn candles(
        &mut self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, FileError> {
        let (named, mut all) = (Some(interval).filter(|it| *it != Interval::Minute), Vec::new());
        while let Some(rows) = self.next_rows(selection, named)? {
            all.extend(candles::read_rows(&rows)?);
        }
        Ok(all)
    }
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[(Interval, TableCandle)]) -> Result<Vec<u8>, FileError> {
    file::write(&candles::layout_for(&LAYOUT, rows.iter().map(|(_, it)| it)), |group| {
        put_texts(group, rows.iter().map(|(_, it)| &*it.venue))?;
        put_texts(group, rows.iter().map(|(_, it)| it.symbol.as_str()))?;
        put_texts(group, rows.iter().map(|(interval, _)| interval.as_str()))?;
        put_longs(group, rows.iter().map(|(_, it)| it.open_us))?;
        candles::put_value_columns(group, rows.iter().map(|(_, it)| it))
    })
}
