//! The `candles` table: closed one-minute candles.
//!
//! A candle that late trades change is written again with a higher `revision`. Readers use the highest revision.

use crate::file::row_batch::RowBatch;
use crate::file::sorted_rows::SortedRows;
use crate::file::{
    self, ColumnType, Columns, FileError, Layout, RowGroupWriter, put_decimals, put_longs,
    put_texts,
};
use arrow_array::types::{Decimal128Type, Int32Type as ArrowInt32Type, Int64Type};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use parquet::data_type::{BoolType, Int32Type};
use parquet::file::reader::ChunkReader;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

pub const TABLE: &str = "candles";

/// The columns that `candles` and `candles_by_interval` share, after the columns that identify a candle.
pub(crate) const VALUE_COLUMNS: Columns = &[
    ("open", ColumnType::Decimal),
    ("high", ColumnType::Decimal),
    ("low", ColumnType::Decimal),
    ("close", ColumnType::Decimal),
    ("volume", ColumnType::Decimal),
    ("quote_volume", ColumnType::Decimal),
    ("trades", ColumnType::Long),
    ("complete", ColumnType::Boolean),
    ("revision", ColumnType::Int),
];

/// The last column of both tables. A file has it only if one of its rows has a value.
pub(crate) const TAKER_COLUMN: Columns = &[("taker_buy_volume", ColumnType::OptionalDecimal)];

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "candle",
    columns: &[
        &[("venue", ColumnType::Text), ("symbol", ColumnType::Text), ("time", ColumnType::Time)],
        VALUE_COLUMNS,
        TAKER_COLUMN,
    ],
    increasing_columns: &["time"],
    sorted_by: &[0, 1, 2, 11],
};

/// Where a candle came from, in descending order of authority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum CandleOrigin {
    /// Computed from live, fetched or imported trades.
    #[default]
    Trades,
    /// Fetched from the venue.
    Venue,
    /// Imported from a file of candles.
    File,
}

impl CandleOrigin {
    pub const ALL: [Self; 3] = [Self::Trades, Self::Venue, Self::File];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trades => "trades",
            Self::Venue => "venue",
            Self::File => "file",
        }
    }
}

/// A candle of any interval, as stored in a table. Prices and volumes are in units of 10^-18.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCandle {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    /// The start of the interval, in microseconds since 1970.
    pub open_us: Micros,
    pub open: i128,
    pub high: i128,
    pub low: i128,
    pub close: i128,
    pub volume: i128,
    /// The sum of price times quantity, in the quote currency. Like `trades`, it is always known for a candle that was
    /// computed from trades.
    pub quote_volume: Option<i128>,
    pub trades: Option<u64>,
    /// The part of `volume` that takers bought.
    pub taker_buy_volume: Option<i128>,
    /// For a sum of candles, the origin with the least authority.
    pub origin: CandleOrigin,
    /// Whether the candle includes every trade of its interval.
    pub complete: bool,
    pub revision: u32,
}

impl TableCandle {
    /// Returns the table's sort key, without the revision.
    pub fn sort_key(&self) -> (&str, &Symbol, Micros) {
        (&self.venue, &self.symbol, self.open_us)
    }

    pub fn has_same_source(&self, other: &Self) -> bool {
        self.symbol == other.symbol && self.venue == other.venue
    }

    /// Returns the candle's venue and symbol as one name, such as `kraken:BTC/USD`, the form used in a table's log.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[TableCandle]) -> Result<Vec<u8>, FileError> {
    file::write(&layout_for(&LAYOUT, rows.iter()), |group| {
        put_texts(group, rows.iter().map(|it| &*it.venue))?;
        put_texts(group, rows.iter().map(|it| it.symbol.as_str()))?;
        put_longs(group, rows.iter().map(|it| it.open_us))?;
        put_value_columns(group, rows.iter())
    })
}

/// Returns `layout`, without [`TAKER_COLUMN`] if no row has a value for it.
pub(crate) fn layout_for<'a>(
    layout: &Layout,
    mut rows: impl Iterator<Item = &'a TableCandle>,
) -> Layout {
    let unused = usize::from(rows.all(|it| it.taker_buy_volume.is_none()));
    Layout { columns: &layout.columns[..layout.columns.len() - unused], ..*layout }
}

/// Writes the columns of [`VALUE_COLUMNS`], and [`TAKER_COLUMN`] if the file has it.
pub(crate) fn put_value_columns<'a>(
    group: &mut RowGroupWriter<'_>,
    rows: impl Iterator<Item = &'a TableCandle> + Clone,
) -> Result<(), FileError> {
    put_decimals(group, rows.clone().map(|it| it.open))?;
    put_decimals(group, rows.clone().map(|it| it.high))?;
    put_decimals(group, rows.clone().map(|it| it.low))?;
    put_decimals(group, rows.clone().map(|it| it.close))?;
    put_decimals(group, rows.clone().map(|it| it.volume))?;
    put_decimals(group, rows.clone().map(|it| it.quote_volume.unwrap_or(0)))?;
    put_longs(group, rows.clone().map(|it| it.trades.unwrap_or(0)))?;
    file::put_values::<BoolType>(group, rows.clone().map(|it| it.complete).collect(), None)?;
    file::put_values::<Int32Type>(
        group,
        rows.clone().map(|it| it.revision.cast_signed()).collect(),
        None,
    )?;
    file::put_optional_decimals(group, rows.map(|it| it.taker_buy_volume))
}

/// Calls `visit` for every row of these files, ordered by source, time and revision.
///
/// Only a small batch of each file is in memory. Files must be verified first: the Parquet reader panics on damaged
/// bytes. Fails if a file is unreadable or has another table's schema.
pub fn scan<R: ChunkReader + Clone + 'static>(
    files: Vec<R>,
    mut visit: impl FnMut(TableCandle),
) -> Result<(), FileError> {
    let mut sorted = SortedRows::open(&LAYOUT, files)?;
    while let Some(rows) = sorted.next_rows()? {
        read_rows(&RowBatch(rows))?.into_iter().for_each(&mut visit);
    }
    Ok(())
}

/// Converts rows of `candles` or `candles_by_interval`.
pub(crate) fn read_rows(rows: &RowBatch) -> Result<Vec<TableCandle>, FileError> {
    let (complete, revisions) =
        (rows.flags("complete")?, rows.values::<ArrowInt32Type>("revision")?);
    let mut candles = Vec::new();
    append_values(rows, &mut candles)?;
    for ((candle, complete), revision) in candles.iter_mut().zip(complete).zip(revisions) {
        (candle.complete, candle.revision) = (complete, revision.cast_unsigned());
    }
    Ok(candles)
}

/// Converts the columns that all tables of candles have, and appends the candles to `to`.
pub(crate) fn append_values(rows: &RowBatch, to: &mut Vec<TableCandle>) -> Result<(), FileError> {
    let (venues, symbols, times_us) = (rows.venues()?, rows.symbols()?, rows.times()?);
    let [open, high, low, close, volume] =
        ["open", "high", "low", "close", "volume"].map(|name| rows.decimals(name));
    let (open, high, low, close, volume) = (open?, high?, low?, close?, volume?);
    let quote_volumes = rows.optional::<Decimal128Type>("quote_volume")?;
    let taker_buy_volumes = rows.optional::<Decimal128Type>("taker_buy_volume")?;
    let trades = rows.optional::<Int64Type>("trades")?;
    let candle = |row: usize| TableCandle {
        venue: venues[row].clone(),
        symbol: symbols[row].clone(),
        open_us: Micros(times_us[row].cast_unsigned()),
        open: open[row],
        high: high[row],
        low: low[row],
        close: close[row],
        volume: volume[row],
        quote_volume: quote_volumes[row],
        trades: trades[row].map(i64::cast_unsigned),
        taker_buy_volume: taker_buy_volumes[row],
        origin: CandleOrigin::Trades,
        complete: true,
        revision: 0,
    };
    to.extend((0..rows.len()).map(candle));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interval::Interval;
    use crate::tables::intervals;
    use bytes::Bytes;
    use parquet::file::reader::{FileReader, SerializedFileReader};

    #[test]
    fn candles_round_trip_and_columns_match_the_delta_schema() {
        let candle = |minute: u64| TableCandle {
            venue: "kraken".into(),
            symbol: "BTC/USD".parse().unwrap(),
            open_us: Micros(minute * 60_000_000),
            open: 5,
            high: 9,
            low: 2,
            close: i128::from(minute),
            volume: 10_i128.pow(30),
            quote_volume: Some(-1),
            trades: Some(minute),
            // The first file has no such column.
            taker_buy_volume: (minute >= 60).then_some(7),
            origin: CandleOrigin::Trades,
            complete: minute.is_multiple_of(2),
            revision: 3,
        };
        let rows: Vec<TableCandle> = (0..100).map(candle).collect();
        let files = [&rows[..40], &rows[40..]].map(|part| Bytes::from(write(part).unwrap()));
        let mut found = Vec::new();
        scan(files.into(), |row| found.push(row)).unwrap();
        assert_eq!(found, rows);
        for (layout, bytes) in [
            (&LAYOUT, write(&rows).unwrap()),
            (&intervals::LAYOUT, intervals::write(&[(Interval::Hour, candle(60))]).unwrap()),
        ] {
            let file = SerializedFileReader::new(Bytes::from(bytes)).unwrap();
            let columns = file.metadata().file_metadata().schema_descr().columns();
            let columns = columns.iter().map(|column| column.name());
            // `date` is the partition column: it is in the folder name, not in the file.
            assert!(columns.chain(["date"]).eq(layout.delta_columns().map(|(name, _)| name)));
        }
    }
}
