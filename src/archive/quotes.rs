//! The `quotes` table: the best bid and ask of each pair, once a second.

use crate::file::{self, ColumnType, FileError, Layout, decimal, put_column, text};
use cryptorun_core::types::symbol::Symbol;
use parquet::data_type::{ByteArrayType, FixedLenByteArrayType, Int64Type};
use std::borrow::Cow;

pub const TABLE: &str = "quotes";

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "quote",
    columns: &[&[
        ("venue", ColumnType::Text),
        ("symbol", ColumnType::Text),
        ("time", ColumnType::Time),
        ("bid", ColumnType::Decimal),
        ("bid_quantity", ColumnType::Decimal),
        ("ask", ColumnType::Decimal),
        ("ask_quantity", ColumnType::Decimal),
    ]],
    increasing_columns: &["time"],
    sorted_by: &[0, 1, 2],
};

/// A row of the `quotes` table. Prices and quantities are in units of 10^-18.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableQuote {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    /// The second that was sampled, in microseconds since 1970.
    pub at_us: u64,
    pub bid: i128,
    pub bid_quantity: i128,
    pub ask: i128,
    pub ask_quantity: i128,
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[TableQuote]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        put_column::<ByteArrayType, _>(group, rows, |it| text(&it.venue))?;
        put_column::<ByteArrayType, _>(group, rows, |it| text(it.symbol.as_str()))?;
        put_column::<Int64Type, _>(group, rows, |it| it.at_us.cast_signed())?;
        put_column::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.bid))?;
        put_column::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.bid_quantity))?;
        put_column::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.ask))?;
        put_column::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.ask_quantity))
    })
}
