//! The `quotes` table: the best bid and ask of each pair, once a second.

use crate::file::{self, ColumnType, FileError, Layout, put_decimals, put_longs, put_texts};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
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
    pub at_us: Micros,
    pub bid: i128,
    pub bid_quantity: i128,
    pub ask: i128,
    pub ask_quantity: i128,
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[TableQuote]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        put_texts(group, rows.iter().map(|it| &*it.venue))?;
        put_texts(group, rows.iter().map(|it| it.symbol.as_str()))?;
        put_longs(group, rows.iter().map(|it| it.at_us))?;
        put_decimals(group, rows.iter().map(|it| it.bid))?;
        put_decimals(group, rows.iter().map(|it| it.bid_quantity))?;
        put_decimals(group, rows.iter().map(|it| it.ask))?;
        put_decimals(group, rows.iter().map(|it| it.ask_quantity))
    })
}
