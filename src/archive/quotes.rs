//! The `quotes` table: the best bid and ask of each pair, once a second.

use crate::file::{self, FileError, Kind, Layout, decimal, put, text};
use cryptorun_core::types::symbol::Symbol;
use parquet::data_type::{ByteArrayType, FixedLenByteArrayType, Int64Type};
use std::borrow::Cow;

pub const TABLE: &str = "quotes";

pub(crate) const LAYOUT: Layout = Layout {
    row: "quote",
    columns: &[&[
        ("venue", Kind::Text),
        ("symbol", Kind::Text),
        ("time", Kind::Time),
        ("bid", Kind::Decimal),
        ("bid_quantity", Kind::Decimal),
        ("ask", Kind::Decimal),
        ("ask_quantity", Kind::Decimal),
    ]],
    grow: &["time"],
    sorted_by: &[0, 1, 2],
};

/// A row of the `quotes` table. Prices and quantities are in units of 10^-18.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quote {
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
pub fn write(rows: &[Quote]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        put::<ByteArrayType, _>(group, rows, |it| text(&it.venue))?;
        put::<ByteArrayType, _>(group, rows, |it| text(it.symbol.as_str()))?;
        put::<Int64Type, _>(group, rows, |it| it.at_us.cast_signed())?;
        put::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.bid))?;
        put::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.bid_quantity))?;
        put::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.ask))?;
        put::<FixedLenByteArrayType, _>(group, rows, |it| decimal(it.ask_quantity))
    })
}
