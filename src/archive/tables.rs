//! The tables of the history: each one's columns, and how its files are written and read.

pub mod candles;
pub mod external;
pub mod funding;
pub mod intervals;
pub mod liquidity;
pub mod merge;
pub mod quotes;
pub mod trades;

use crate::file::scan::Scanner;
use crate::file::{FileError, Layout};
use parquet::file::reader::ChunkReader;

impl<R: ChunkReader + Clone + 'static> Scanner<R> {
    /// Fails if the file has columns that a newer release added, because a rewrite would lose them.
    pub fn ensure_known_columns(&self, table: &str) -> Result<(), FileError> {
        let known = layout(table).columns.iter().map(|part| part.len()).sum::<usize>();
        if self.column_count() <= known { Ok(()) } else { Err(FileError::SchemaMismatch) }
    }
}

/// Returns the file layout of a table.
pub(crate) fn layout(table: &str) -> &'static Layout {
    match table {
        candles::TABLE => &candles::LAYOUT,
        external::TABLE => &external::LAYOUT,
        funding::RATES => &funding::RATES_LAYOUT,
        funding::OPEN_INTEREST => &funding::OPEN_INTEREST_LAYOUT,
        intervals::TABLE => &intervals::LAYOUT,
        liquidity::TABLE => &liquidity::LAYOUT,
        quotes::TABLE => &quotes::LAYOUT,
        _ => &trades::LAYOUT,
    }
}
