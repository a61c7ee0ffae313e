//! The `trades` table: its schema, and reading and writing its Parquet files.

mod columns;
pub mod synthetic_ids;

pub use columns::{TradeColumns, TradeRun, TradeValues, id_spans};

use crate::file::row_batch::RowBatch;
use crate::file::scan::{Scanner, Selection};
use crate::file::text_builder::TextBuilder;
use crate::file::{self, ColumnType, Effort, FileError, Layout, decimal_type, time_type};
use arrow_array::{
    ArrayRef, Decimal128Array, DictionaryArray, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use bytes::Bytes;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::trade_id::TradeId;
use parquet::arrow::ArrowWriter;
use parquet::file::reader::ChunkReader;
use std::borrow::Cow;
use std::sync::Arc;

pub const TABLE: &str = "trades";
/// The table that holds CSV copies of the `trades` files.
pub const CSV_TABLE: &str = "trades_csv";

/// The rows per call to the Parquet writer, which needs about 100 bytes for each.
const WRITE_ROWS: usize = 8_192;

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "trade",
    columns: &[&[
        ("venue", ColumnType::Text),
        ("symbol", ColumnType::Text),
        ("id", ColumnType::Long),
        ("time", ColumnType::Time),
        ("price", ColumnType::Decimal),
        ("quantity", ColumnType::Decimal),
        ("taker", ColumnType::Text),
    ]],
    increasing_columns: &["id", "time"],
    sorted_by: &[0, 1, 2],
};

/// A row of the `trades` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableTrade {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    pub id: TradeId,
    /// The time of the trade, in microseconds since 1970.
    pub at_us: Micros,
    /// The price in units of 10^-18. `quantity` has the same unit.
    pub price: i128,
    pub quantity: i128,
    pub taker: Taker,
}

impl TableTrade {
    /// Returns the trade's venue and symbol as one name, such as `kraken:BTC/USD`, the form used in a table's log.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    pub fn has_same_source(&self, other: &Self) -> bool {
        self.symbol == other.symbol && self.venue == other.venue
    }
}

/// The side that took liquidity. The discriminants are its codes in an import batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taker {
    Buy = 0,
    Sell = 1,
    /// The taker's side is not known, which happens only for imported trades.
    Unknown = 2,
}

impl Taker {
    pub(crate) const ALL: [Self; 3] = [Self::Buy, Self::Sell, Self::Unknown];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
            Self::Unknown => "unknown",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|taker| taker.as_str() == name)
    }
}

/// Encodes the trades as one Parquet file, in the given order.
pub fn write(trades: &[TableTrade]) -> Result<Vec<u8>, FileError> {
    write_runs(&TradeRun::from_rows(trades))
}

pub fn write_runs(runs: &[TradeRun]) -> Result<Vec<u8>, FileError> {
    let mut out = new_writer(Effort::Fast)?;
    let all = to_batch(runs)?;
    for start in (0..all.num_rows()).step_by(WRITE_ROWS) {
        out.write(&all.slice(start, WRITE_ROWS.min(all.num_rows() - start)))?;
    }
    Ok(out.into_inner()?)
}

/// Verifies a file against `hash` and returns its trades. The hash is checked first, because the Parquet reader panics
/// on damaged bytes.
pub fn read(file: Bytes, hash: Hash) -> Result<Vec<TableTrade>, FileError> {
    let mut trades = Vec::new();
    read_runs(file, hash, |run| trades.extend(run.rows()))?;
    Ok(trades)
}

/// Works like [`read`], but passes the trades to `each` a part at a time.
pub fn read_runs(file: Bytes, hash: Hash, mut each: impl FnMut(TradeRun)) -> Result<(), FileError> {
    if Hash::of(&file) != hash {
        return Err(FileError::Damaged { hash });
    }
    let mut file = Scanner::open(file)?;
    while let Some(runs) = file.trades(&Selection::everything())? {
        runs.into_iter().for_each(&mut each);
    }
    Ok(())
}

/// Rewrites a verified file with the rows that `remove` leaves in each run, and returns the new file and its row count.
///
/// Fails if the file has columns that this release does not know.
pub fn filter<R: ChunkReader + Clone + 'static>(
    file: R,
    mut remove: impl FnMut(&mut TradeRun),
) -> Result<(Vec<u8>, u64), FileError> {
    let (mut input, mut out, mut rows) = (Scanner::open(file)?, new_writer(Effort::Thorough)?, 0);
    input.ensure_known_columns(TABLE)?;
    while let Some(mut runs) = input.trades(&Selection::everything())? {
        runs.iter_mut().for_each(&mut remove);
        let batch = to_batch(&runs)?;
        out.write(&batch)?;
        rows += batch.num_rows() as u64;
    }
    Ok((out.into_inner()?, rows))
}

impl<R: ChunkReader + Clone + 'static> Scanner<R> {
    /// Returns the next selected trades.
    pub fn trades(&mut self, selection: &Selection) -> Result<Option<Vec<TradeRun>>, FileError> {
        self.next_rows(selection, None)?.as_ref().map(runs_of).transpose()
    }
}

/// Splits rows of the table by source.
pub(crate) fn runs_of(rows: &RowBatch) -> Result<Vec<TradeRun>, FileError> {
    let (venues, symbols) = (rows.venues()?, rows.symbols()?);
    let (ids, times_us) = (rows.longs("id")?, rows.times()?);
    let (prices, quantities) = (rows.decimals("price")?, rows.decimals("quantity")?);
    let takers = rows.labels("taker", Taker::from_name)?;
    let source_of = |row: usize| (venues.keys[row], symbols.keys[row]);
    let unsigned = |values: &[i64]| values.iter().map(|it| TradeId(it.cast_unsigned())).collect();
    let (mut runs, mut start) = (Vec::new(), 0);
    while start < rows.len() {
        let end = (start..rows.len()).find(|row| source_of(*row) != source_of(start));
        let run = start..end.unwrap_or(rows.len());
        let trades = TradeColumns {
            ids: unsigned(&ids[run.clone()]),
            times_us: times_us[run.clone()].iter().map(|it| Micros(it.cast_unsigned())).collect(),
            prices: prices[run.clone()].to_vec(),
            quantities: quantities[run.clone()].to_vec(),
            takers: run.clone().map(|row| takers[row]).collect(),
        };
        runs.push(TradeRun {
            venue: venues[start].clone(),
            symbol: symbols[start].clone(),
            trades,
        });
        start = run.end;
    }
    Ok(runs)
}

fn new_writer(effort: Effort) -> Result<ArrowWriter<Vec<u8>>, FileError> {
    file::new_batch_writer(
        Vec::new(),
        LAYOUT.schema()?,
        LAYOUT.increasing_columns,
        file::GROUP_ROWS,
        effort,
    )
}

fn to_batch(runs: &[TradeRun]) -> Result<RecordBatch, FileError> {
    let (mut venues, mut symbols) = (TextBuilder::default(), TextBuilder::default());
    let mut all = TradeColumns::with_capacity(runs.iter().map(|it| it.trades.len()).sum());
    for TradeRun { venue, symbol, trades } in runs {
        venues.push(venue, trades.len());
        symbols.push(symbol.as_str(), trades.len());
        all.append(trades);
    }
    let signed = |values: Vec<u64>| values.into_iter().map(u64::cast_signed).collect::<Vec<_>>();
    let takers = Int32Array::from_iter_values(all.takers.into_iter().map(|it| it as i32));
    let taker_names = Arc::new(StringArray::from_iter_values(Taker::ALL.map(Taker::as_str)));
    let columns: [ArrayRef; _] = [
        venues.finish()?,
        symbols.finish()?,
        Arc::new(Int64Array::from(signed(all.ids.into_iter().map(u64::from).collect()))),
        Arc::new(
            TimestampMicrosecondArray::from(signed(
                all.times_us.into_iter().map(u64::from).collect(),
            ))
            .with_data_type(time_type()),
        ),
        Arc::new(Decimal128Array::from(all.prices).with_data_type(decimal_type())),
        Arc::new(Decimal128Array::from(all.quantities).with_data_type(decimal_type())),
        Arc::new(DictionaryArray::try_new(takers, taker_names)?),
    ];
    Ok(RecordBatch::try_from_iter(LAYOUT.columns[0].iter().map(|it| it.0).zip(columns))?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn trade(id: u64) -> TableTrade {
        TableTrade {
            venue: "kraken".into(),
            symbol: "BTC/USD".parse().unwrap(),
            id: TradeId(id),
            at_us: Micros(1_766_000_000_000_000 + id),
            price: 45_281_100_000_000_000_000_000 + i128::from(id),
            quantity: 5_100,
            taker: if id.is_multiple_of(2) { Taker::Buy } else { Taker::Sell },
        }
    }

    #[test]
    fn a_file_reads_back_and_a_damaged_one_is_refused() {
        let trades: Vec<TableTrade> = (1..=300).map(trade).collect();
        let file = write(&trades).unwrap();
        let hash = Hash::of(&file);
        assert_eq!(read(file.clone().into(), hash).unwrap(), trades);
        let empty = write(&[]).unwrap();
        assert_eq!(read(empty.clone().into(), Hash::of(&empty)).unwrap(), []);
        for at in (0..file.len()).step_by(7) {
            let mut corrupted = file.clone();
            corrupted[at] ^= 0x21;
            assert!(read(corrupted.into(), hash).is_err(), "byte {at} changed");
            assert!(read(file[..at].to_vec().into(), hash).is_err(), "cut at {at}");
        }
    }
}
