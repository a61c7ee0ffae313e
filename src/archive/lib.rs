//! The formats of history files and tables, and the arithmetic of candles and factors.
//!
//! A table is a Delta Lake folder: immutable Parquet files and a log with one JSON file per version. Paths are relative,
//! so a copy in another region is also a valid table.
//!
//! This crate encodes and decodes; the worker's cold tier stores the results.

pub mod candles;
pub mod checkpoint;
mod decimals;
pub mod export;
pub mod external;
pub mod factors;
pub mod fetch;
pub mod file;
pub mod import;
pub mod imports;
pub mod intervals;
pub mod liquidity;
pub mod merge;
pub mod quotes;
pub mod responses;
mod row_batch;
pub mod scan;
pub mod schema;
pub mod series;
pub mod trades;
pub mod version;

pub use arrow_array::RecordBatch;
pub use row_batch::RowBatch;

use file::Layout;

/// An invalid value of a command-line option or query parameter. The message tells the user what to write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOption(String);

/// Returns the file layout of a table.
fn layout(table: &str) -> &'static Layout {
    match table {
        candles::TABLE => &candles::LAYOUT,
        external::TABLE => &external::LAYOUT,
        intervals::TABLE => &intervals::LAYOUT,
        liquidity::TABLE => &liquidity::LAYOUT,
        quotes::TABLE => &quotes::LAYOUT,
        _ => &trades::LAYOUT,
    }
}
