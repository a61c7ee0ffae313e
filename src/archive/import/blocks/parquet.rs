//! Reads a third-party Parquet file.

use super::parquet_pages::LimitedPages;
use super::{BLOCK_ROWS, Block, BlockReader, TextBudget, cell_text, oversized_cells};
use crate::import::ImportError;
use parquet::basic::{ConvertedType, Encoding, LogicalType, TimeUnit, Type};
use parquet::column::page::PageReader;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::DataType;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::ColumnDescriptor;
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

/// The size of the widest decimal.
const NUMBER_BYTES_MAX: i32 = 32;

pub struct ParquetBlocks {
    file: Arc<File>,
    /// Only pages of text are limited, because some writers put millions of numbers into one page.
    text_pages: Arc<LimitedPages>,
    metadata: ParquetMetaData,
    /// Indexes of the leaf columns that are neither nested nor repeated.
    flat_columns: Vec<usize>,
    row_group: usize,
    /// The readers of the current row group, by column.
    readers: BTreeMap<usize, ColumnReader>,
}

impl ParquetBlocks {
    pub fn open(file: File) -> Result<Self, ImportError> {
        let metadata =
            ParquetMetaDataReader::new().parse_and_finish(&file).map_err(parquet_error)?;
        let schema = metadata.file_metadata().schema_descr();
        let is_flat = |leaf: &usize| {
            let column = schema.column(*leaf);
            column.path().parts().len() == 1 && column.max_rep_level() == 0
        };
        let flat_columns = (0..schema.num_columns()).filter(is_flat).collect();
        let file = Arc::new(file);
        let text_pages = Arc::new(LimitedPages::new(Arc::clone(&file)));
        Ok(Self {
            file,
            text_pages,
            metadata,
            flat_columns,
            row_group: 0,
            readers: BTreeMap::new(),
        })
    }

    fn open_chunk(&self, chunk: &ColumnChunkMetaData) -> Result<ColumnReader, ParquetError> {
        let rows = usize::try_from(chunk.num_values())?;
        let has_text = chunk.column_type() == Type::BYTE_ARRAY
            || chunk.column_type() == Type::FIXED_LEN_BYTE_ARRAY
                && chunk.column_descr().type_length() > NUMBER_BYTES_MAX;
        let pages: Box<dyn PageReader> = match has_text {
            true => Box::new(SerializedPageReader::new(
                Arc::clone(&self.text_pages),
                chunk,
                rows,
                None,
            )?),
            false => {
                Box::new(SerializedPageReader::new(Arc::clone(&self.file), chunk, rows, None)?)
            }
        };
        Ok(get_column_reader(chunk.column_descr_ptr(), pages))
    }

    fn read_column(
        &mut self,
        column: usize,
        budget: &mut TextBudget,
    ) -> Result<Vec<String>, ImportError> {
        let chunk = self.metadata.row_group(self.row_group).column(self.flat_columns[column]);
        let reader = self.readers.remove(&column).map_or_else(|| self.open_chunk(chunk), Ok);
        let reader = self.readers.entry(column).or_insert(reader.map_err(parquet_error)?);
        match read_cells(reader, chunk, budget) {
            Err(_) if self.text_pages.is_exceeded() => {
                Err(oversized_cells(chunk.column_descr().name()))
            }
            cells => cells,
        }
    }
}

impl BlockReader for ParquetBlocks {
    fn column_names(&self) -> Vec<String> {
        let schema = self.metadata.file_metadata().schema_descr();
        self.flat_columns.iter().map(|leaf| schema.column(*leaf).name().to_owned()).collect()
    }

    fn read_block(
        &mut self,
        columns: &[usize],
        budget: &mut TextBudget,
    ) -> Result<Block, ImportError> {
        self.readers.retain(|column, _| columns.contains(column));
        while self.row_group < self.metadata.num_row_groups() {
            self.text_pages.reset();
            let mut block = Block::new();
            for column in columns {
                // A column with two roles has only one reader.
                block.push(match columns[..block.len()].iter().position(|it| it == column) {
                    Some(earlier) => block[earlier].clone(),
                    None => self.read_column(*column, budget)?,
                });
            }
            if block.iter().any(|cells| !cells.is_empty()) {
                return Ok(block);
            }
            self.readers.clear();
            self.row_group += 1;
        }
        Ok(Block::new())
    }
}

fn parquet_error(error: ParquetError) -> ImportError {
    ImportError::for_whole_file(format!("it cannot be read as Parquet: {:.200}", error.to_string()))
}

fn read_cells(
    reader: &mut ColumnReader,
    chunk: &ColumnChunkMetaData,
    budget: &mut TextBudget,
) -> Result<Vec<String>, ImportError> {
    let descriptor = chunk.column_descr();
    match reader {
        ColumnReader::BoolColumnReader(it) => read_as_text(it, chunk, budget, bool::to_string),
        ColumnReader::Int32ColumnReader(it) => {
            read_as_text(it, chunk, budget, |value| format_integer(descriptor, i64::from(*value)))
        }
        ColumnReader::Int64ColumnReader(it) => {
            read_as_text(it, chunk, budget, |value| format_integer(descriptor, *value))
        }
        ColumnReader::Int96ColumnReader(it) => {
            read_as_text(it, chunk, budget, |value| value.to_nanos().to_string())
        }
        // `to_string` gives the shortest digits that round-trip, which recovers the original decimal.
        ColumnReader::FloatColumnReader(it) => read_as_text(it, chunk, budget, f32::to_string),
        ColumnReader::DoubleColumnReader(it) => read_as_text(it, chunk, budget, f64::to_string),
        ColumnReader::ByteArrayColumnReader(it) => {
            read_as_text(it, chunk, budget, |value| format_bytes(descriptor, value.data()))
        }
        ColumnReader::FixedLenByteArrayColumnReader(it) => {
            read_as_text(it, chunk, budget, |value| format_bytes(descriptor, value.data()))
        }
    }
}

/// Reads the next block of a column as text. A null becomes an empty string.
fn read_as_text<T: DataType>(
    reader: &mut ColumnReaderImpl<T>,
    chunk: &ColumnChunkMetaData,
    budget: &mut TextBudget,
    text: impl Fn(&T::T) -> String,
) -> Result<Vec<String>, ImportError> {
    let (name, present_level) = (chunk.column_descr().name(), chunk.column_descr().max_def_level());
    // This encoding copies a shared prefix into each value, so a small page can hold many large values.
    let step =
        if chunk.encodings().any(|it| it == Encoding::DELTA_BYTE_ARRAY) { 1 } else { BLOCK_ROWS };
    let mut cells = Vec::new();
    for _ in 0..BLOCK_ROWS / step {
        let (mut levels, mut values) = (Vec::new(), Vec::new());
        let read = reader.read_records(
            step,
            (present_level > 0).then_some(&mut levels),
            None,
            &mut values,
        );
        let (rows, mut values) = (read.map_err(parquet_error)?.0, values.iter());
        cells.reserve(rows);
        for row in 0..rows {
            let is_present = levels.get(row).is_none_or(|level| *level == present_level);
            let cell = if is_present { values.next().map(&text) } else { None };
            cells.push(budget.admit(name, cell.unwrap_or_default())?);
        }
    }
    Ok(cells)
}

fn format_integer(descriptor: &ColumnDescriptor, value: i64) -> String {
    let places = |unit: &TimeUnit| match unit {
        TimeUnit::MILLIS => 3,
        TimeUnit::MICROS => 6,
        TimeUnit::NANOS => 9,
    };
    match (descriptor.logical_type_ref(), descriptor.converted_type()) {
        (Some(LogicalType::Timestamp(time)), _) if !time.is_adjusted_to_u_t_c => {
            cell_text::local_time(value, places(&time.unit))
        }
        (Some(LogicalType::Time(time)), _) => cell_text::time_of_day(value, places(&time.unit)),
        (_, ConvertedType::DECIMAL) => cell_text::decimal(value.into(), descriptor.type_scale()),
        (_, ConvertedType::UINT_32) => (value as u32).to_string(),
        (_, ConvertedType::UINT_64) => value.cast_unsigned().to_string(),
        (_, ConvertedType::DATE) => cell_text::date(value),
        _ => value.to_string(),
    }
}

fn format_bytes(descriptor: &ColumnDescriptor, value: &[u8]) -> String {
    if descriptor.converted_type() != ConvertedType::DECIMAL {
        return cell_text::text(value);
    }
    let sign = if value.first().is_some_and(|first| *first >= 0x80) { 0xFF } else { 0 };
    let mut wide = [sign; 16];
    match wide.len().checked_sub(value.len()) {
        Some(at) => wide[at..].copy_from_slice(value),
        None => return "too many digits".to_owned(), // The row is then rejected, because this text is not a number.
    }
    cell_text::decimal(i128::from_be_bytes(wide), descriptor.type_scale())
}
