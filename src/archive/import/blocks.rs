//! Reads files with named, typed columns in blocks of rows. Each cell becomes the text that a CSV file would have.
//!
//! A small file can expand to any size, through compression or a dictionary. So every reader checks a size before it
//! allocates the memory.

mod arrow;
mod arrow_cells;
mod arrow_messages;
mod cell_text;
mod json_objects;
mod parquet;
mod parquet_pages;

pub(super) use self::{arrow::ArrowBlocks, json_objects::JsonBlocks, parquet::ParquetBlocks};

use super::records::LINE_BYTES_MAX;
use super::{ImportError, quoted};

/// The most rows that are converted to text at once.
const BLOCK_ROWS: usize = 1_024;
/// The most memory for the text of one block.
const BLOCK_BYTES_MAX: usize = 64 << 20;
/// The most bytes that are decompressed at once.
const UNPACKED_BYTES_MAX: u64 = 256 << 20;

/// The cells of consecutive rows, by column.
type Block = Vec<Vec<String>>;

pub(super) trait BlockReader {
    /// Returns the names of the columns that can be read. Nested columns are left out.
    fn column_names(&self) -> Vec<String>;

    /// Reads these columns of the next rows, at most [`BLOCK_ROWS`]. The block has no rows only at the end of the file.
    /// A column that one call omits is never requested again.
    fn read_block(
        &mut self,
        columns: &[usize],
        budget: &mut TextBudget,
    ) -> Result<Block, ImportError>;
}

pub(super) struct BlockRows<'a> {
    reader: Box<dyn BlockReader + 'a>,
    pub column_names: Vec<String>,
    selected_columns: Vec<usize>,
    block: Block,
    next_row: usize,
}

impl<'a> BlockRows<'a> {
    /// Reads the first rows, with all columns.
    pub fn open(reader: Box<dyn BlockReader + 'a>) -> Result<Self, ImportError> {
        let column_names = reader.column_names();
        let selected_columns = (0..column_names.len()).collect();
        let block = vec![Vec::new(); column_names.len()];
        let mut rows = Self { reader, column_names, selected_columns, block, next_row: 0 };
        // A recorder may write one row per batch, which is too few to detect a format.
        let mut budget = TextBudget::default();
        while row_count(&rows.block) < BLOCK_ROWS
            && let Some(more) = rows.read_block(&mut budget)?
        {
            rows.block.iter_mut().zip(more).for_each(|(column, cells)| column.extend(cells));
        }
        Ok(rows)
    }

    /// Returns the first rows. Call it before [`Self::select_columns`].
    pub fn sample(&self) -> Vec<Vec<String>> {
        let cells_of = |row: usize| self.block.iter().map(|it| it[row].clone()).collect();
        (0..row_count(&self.block)).map(cells_of).collect()
    }

    /// Restricts all rows to these columns. Call it once.
    pub fn select_columns(&mut self, columns: impl Iterator<Item = usize>) {
        self.selected_columns = columns.collect();
        self.block = self.selected_columns.iter().map(|it| self.block[*it].clone()).collect();
    }

    /// Returns the selected cells of the next row, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<impl Iterator<Item = &str>>, ImportError> {
        if self.next_row == row_count(&self.block) {
            let Some(block) = self.read_block(&mut TextBudget::default())? else { return Ok(None) };
            (self.block, self.next_row) = (block, 0);
        }
        let row = self.next_row;
        self.next_row += 1;
        Ok(Some(self.block.iter().map(move |column| column[row].as_str())))
    }

    fn read_block(&mut self, budget: &mut TextBudget) -> Result<Option<Block>, ImportError> {
        let block = self.reader.read_block(&self.selected_columns, budget)?;
        let rows = row_count(&block);
        if block.iter().any(|column| column.len() != rows) {
            return Err(ImportError::for_whole_file("its columns have different numbers of rows"));
        }
        Ok((rows > 0).then_some(block))
    }
}

/// Counts the memory that the cells of one block take.
#[derive(Default)]
pub(super) struct TextBudget {
    used_bytes: usize,
}

impl TextBudget {
    /// Returns the cell, or an error if the cell or its block is too large.
    fn admit(&mut self, column: &str, cell: String) -> Result<String, ImportError> {
        self.used_bytes += size_of::<String>() + cell.len();
        match cell.len() > LINE_BYTES_MAX || self.used_bytes > BLOCK_BYTES_MAX {
            true => Err(oversized_cells(column)),
            false => Ok(cell),
        }
    }
}

fn oversized_cells(column: &str) -> ImportError {
    ImportError::for_whole_file(format!("its cells are too large, in column {}", quoted(column)))
        .hint("save it with only the columns of trades or candles")
}

fn row_count(block: &Block) -> usize {
    block.first().map_or(0, Vec::len)
}
