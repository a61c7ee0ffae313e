//! Reads a third-party Parquet file row by row, with each cell converted to the text that a CSV file would have.

use super::ImportError;
use cryptorun_core::types::decimal::render;
use cryptorun_core::types::time::WallTime;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::DataType;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::schema::types::ColumnDescriptor;
use std::fs::File;

/// The number of rows that are read into memory at once.
const BLOCK_ROWS: usize = 4_096;

pub(super) struct ParquetRows {
    file: SerializedFileReader<File>,
    /// Indexes of the leaf columns that are neither nested nor repeated.
    flat_columns: Vec<usize>,
    /// Indexes of the leaf columns that are read.
    selected_columns: Vec<usize>,
    next_row_group: usize,
    readers: Vec<ColumnReader>,
    /// The cells of the buffered rows, by column.
    buffered_cells: Vec<Vec<String>>,
    next_row: usize,
}

impl ParquetRows {
    pub fn open(file: File) -> Result<Self, ImportError> {
        let file = SerializedFileReader::new(file).map_err(parquet_error)?;
        let schema = file.metadata().file_metadata().schema_descr();
        let is_flat = |leaf: &usize| {
            let column = schema.column(*leaf);
            column.path().parts().len() == 1 && column.max_rep_level() == 0
        };
        let flat_columns: Vec<usize> = (0..schema.num_columns()).filter(is_flat).collect();
        let selected_columns = flat_columns.clone();
        let (next_row_group, readers, buffered_cells, next_row) = Default::default();
        Ok(Self {
            file,
            flat_columns,
            selected_columns,
            next_row_group,
            readers,
            buffered_cells,
            next_row,
        })
    }

    pub fn column_names(&self) -> Vec<String> {
        let schema = self.file.metadata().file_metadata().schema_descr();
        self.flat_columns.iter().map(|leaf| schema.column(*leaf).name().to_owned()).collect()
    }

    /// Returns the first block of rows, with all columns. Call [`Self::select_columns`] afterwards to return to the
    /// first row.
    pub fn sample(&mut self) -> Result<Vec<Vec<String>>, ImportError> {
        self.read_block()?;
        let rows = self.buffered_cells.first().map_or(0, Vec::len);
        Ok((0..rows)
            .map(|row| self.buffered_cells.iter().map(|it| it[row].clone()).collect())
            .collect())
    }

    /// Rewinds to the first row, and reads only these columns from then on.
    pub fn select_columns(&mut self, columns: impl Iterator<Item = usize>) {
        self.selected_columns = columns.map(|column| self.flat_columns[column]).collect();
        (self.next_row_group, self.next_row) = (0, 0);
        (self.readers, self.buffered_cells) = (Vec::new(), Vec::new());
    }

    /// Returns the selected cells of the next row, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<impl Iterator<Item = &str>>, ImportError> {
        if self.next_row == self.buffered_cells.first().map_or(0, Vec::len) && !self.read_block()? {
            return Ok(None);
        }
        let row = self.next_row;
        self.next_row += 1;
        Ok(Some(self.buffered_cells.iter().map(move |column| column[row].as_str())))
    }

    /// Reads the next block of rows. Returns false at the end of the file.
    fn read_block(&mut self) -> Result<bool, ImportError> {
        self.next_row = 0;
        loop {
            let schema = self.file.metadata().file_metadata().schema_descr();
            let columns = self.readers.iter_mut().zip(&self.selected_columns);
            let block = columns.map(|(reader, leaf)| read_column(reader, &schema.column(*leaf)));
            self.buffered_cells = block.collect::<Result<_, _>>().map_err(parquet_error)?;
            let rows = self.buffered_cells.first().map_or(0, Vec::len);
            if self.buffered_cells.iter().any(|column| column.len() != rows) {
                return Err(ImportError::for_whole_file(
                    "its columns have different numbers of rows",
                ));
            }
            if rows > 0 || self.next_row_group == self.file.num_row_groups() {
                return Ok(rows > 0);
            }
            let group = self.file.get_row_group(self.next_row_group).map_err(parquet_error)?;
            let readers = self.selected_columns.iter().map(|leaf| group.get_column_reader(*leaf));
            self.readers = readers.collect::<Result<_, _>>().map_err(parquet_error)?;
            self.next_row_group += 1;
        }
    }
}

fn parquet_error(error: ParquetError) -> ImportError {
    ImportError::for_whole_file(format!("it cannot be read as Parquet: {:.200}", error.to_string()))
}

fn read_column(
    column: &mut ColumnReader,
    descriptor: &ColumnDescriptor,
) -> Result<Vec<String>, ParquetError> {
    match column {
        ColumnReader::BoolColumnReader(it) => read_as_text(it, descriptor, bool::to_string),
        ColumnReader::Int32ColumnReader(it) => {
            read_as_text(it, descriptor, |value| format_integer(descriptor, i64::from(*value)))
        }
        ColumnReader::Int64ColumnReader(it) => {
            read_as_text(it, descriptor, |value| format_integer(descriptor, *value))
        }
        ColumnReader::Int96ColumnReader(it) => {
            read_as_text(it, descriptor, |value| value.to_nanos().to_string())
        }
        // `to_string` gives the shortest digits that round-trip, which recovers the original decimal.
        ColumnReader::FloatColumnReader(it) => read_as_text(it, descriptor, f32::to_string),
        ColumnReader::DoubleColumnReader(it) => read_as_text(it, descriptor, f64::to_string),
        ColumnReader::ByteArrayColumnReader(it) => {
            read_as_text(it, descriptor, |value| format_bytes(descriptor, value.data()))
        }
        ColumnReader::FixedLenByteArrayColumnReader(it) => {
            read_as_text(it, descriptor, |value| format_bytes(descriptor, value.data()))
        }
    }
}

/// Reads the next block of a column as text. A null becomes an empty string.
fn read_as_text<T: DataType>(
    column: &mut ColumnReaderImpl<T>,
    descriptor: &ColumnDescriptor,
    text: impl Fn(&T::T) -> String,
) -> Result<Vec<String>, ParquetError> {
    let (mut levels, mut values) = (Vec::new(), Vec::new());
    let is_nullable = descriptor.max_def_level() > 0;
    column.read_records(BLOCK_ROWS, is_nullable.then_some(&mut levels), None, &mut values)?;
    if !is_nullable {
        return Ok(values.iter().map(text).collect());
    }
    let mut values = values.iter();
    let mut next = |is_present: bool| if is_present { values.next().map(&text) } else { None };
    let is_present = |level: &i16| *level == descriptor.max_def_level();
    Ok(levels.iter().map(|level| next(is_present(level)).unwrap_or_default()).collect())
}

fn format_integer(descriptor: &ColumnDescriptor, value: i64) -> String {
    if let Some(LogicalType::Timestamp(time)) = descriptor.logical_type_ref()
        && !time.is_adjusted_to_u_t_c
    {
        return format_local_time(value, &time.unit);
    }
    match descriptor.converted_type() {
        ConvertedType::DECIMAL => format_decimal(value.into(), descriptor.type_scale()),
        ConvertedType::UINT_64 => value.cast_unsigned().to_string(),
        ConvertedType::DATE => {
            format_local_time(value * 86_400_000, &TimeUnit::MILLIS)[..10].to_owned()
        }
        _ => value.to_string(),
    }
}

/// Formats a timestamp that has no time zone as a local date and time.
fn format_local_time(value: i64, unit: &TimeUnit) -> String {
    let per_second = match unit {
        TimeUnit::MILLIS => 1_000,
        TimeUnit::MICROS => 1_000_000,
        TimeUnit::NANOS => 1_000_000_000,
    };
    let (seconds, part) = (value.div_euclid(per_second), value.rem_euclid(per_second));
    let Ok(seconds) = u64::try_from(seconds) else { return value.to_string() };
    let places = per_second.ilog10() as usize;
    let whole = WallTime(seconds.saturating_mul(1000)).to_string();
    format!("{}.{part:0places$}", whole.trim_end_matches('Z'))
}

fn format_bytes(descriptor: &ColumnDescriptor, value: &[u8]) -> String {
    if descriptor.converted_type() != ConvertedType::DECIMAL {
        return String::from_utf8_lossy(value).into_owned();
    }
    let sign = if value.first().is_some_and(|first| *first >= 0x80) { 0xFF } else { 0 };
    let mut wide = [sign; 16];
    match wide.len().checked_sub(value.len()) {
        Some(at) => wide[at..].copy_from_slice(value),
        None => return "too many digits".to_owned(), // The row is then rejected, because this text is not a number.
    }
    format_decimal(i128::from_be_bytes(wide), descriptor.type_scale())
}

fn format_decimal(value: i128, scale: i32) -> String {
    render(value, u8::try_from(scale).unwrap_or(0))
}
