//! Encodes rows for readers as JSON, CSV, Parquet or Arrow. Every format is written from the same Arrow columns, one
//! batch at a time.

mod columns;
mod compression;
mod encoder;
pub mod freqtrade;
mod rows;
#[cfg(test)]
mod tests;
pub mod text;

pub use columns::{stored_trades, to_batch};
pub use compression::Compression;
pub use encoder::Encoder;
pub use rows::{CoverageRow, OpenInterestRow, RateRow};

use cryptorun_core::types::market_time::Micros;
use serde::Deserialize;

#[derive(Clone, Copy, Debug, Default)]
pub struct ExportOptions {
    pub format: ExportFormat,
    pub numbers: Numbers,
    /// The compression that the reader accepts.
    pub compression: Option<Compression>,
}

impl ExportOptions {
    /// Returns the compression of the output. Only text is compressed: Parquet already is, and Arrow is for speed.
    pub fn applied_compression(self) -> Option<Compression> {
        self.compression.filter(|_| matches!(self.format, ExportFormat::Json | ExportFormat::Csv))
    }
}

/// The type in which prices and quantities are returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Numbers {
    #[default]
    Exact,
    /// The nearest 64-bit floating-point number.
    Float,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExportFormat {
    #[default]
    Json,
    Csv,
    Parquet,
    /// An Arrow IPC stream.
    Arrow,
}

impl ExportFormat {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Csv => "text/csv; charset=utf-8",
            Self::Parquet => "application/vnd.apache.parquet",
            Self::Arrow => "application/vnd.apache.arrow.stream",
        }
    }
}

/// One value of an exported row. Times are in microseconds, and decimals in units of 10^-18.
#[derive(Clone, Copy, Debug)]
pub enum ExportCell<'a> {
    Text(&'a str),
    Time(Micros),
    Decimal(i128),
    OptionalTime(Option<Micros>),
    OptionalDecimal(Option<i128>),
    OptionalBoolean(Option<bool>),
    Integer(Option<u64>),
    Float(Option<f64>),
    Boolean(bool),
}

/// A column's name and how to get its value from a row.
pub type Column<R> = (&'static str, for<'a> fn(&'a R) -> ExportCell<'a>);

pub trait ExportRow: Sized + 'static {
    const COLUMNS: &'static [Column<Self>];

    /// Returns a placeholder row, from which the column types are derived even if the response has no rows.
    fn example() -> Self;
}
