//! The file format shared by all tables: Parquet, compressed with zstd.
//!
//! Prices and quantities are `DECIMAL(38,18)` regardless of the pair's scale, which is exact and gives all pairs one
//! type. They use plain encoding, because polars and DuckDB read no other encoding for decimals of that width.

pub(crate) mod decimals;
pub mod input;
pub mod row_batch;
pub mod scan;
pub(crate) mod sorted_rows;
pub(crate) mod text_builder;

use arrow_schema::{ArrowError, DataType as ArrowType, FieldRef, Schema, SchemaRef, TimeUnit};
use bytes::Bytes;
use cryptorun_core::types::position::Hash;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ArrowWriter, parquet_to_arrow_schema};
use parquet::basic::{Compression, Encoding, Type, ZstdLevel};
use parquet::data_type::{
    ByteArray, ByteArrayType, DataType, FixedLenByteArray, FixedLenByteArrayType, Int64Type,
};
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaDataReader;
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use parquet::file::reader::ChunkReader;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::{ColumnPath, SchemaDescriptor, TypePtr};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

/// The number of decimal places of prices and quantities.
pub const SCALE: u8 = 18;
const PRECISION: u8 = 38;
/// The most rows per row group, which is DuckDB's row group size.
pub(crate) const GROUP_ROWS: usize = 122_880;

/// The zstd level of a file.
#[derive(Clone, Copy)]
pub(crate) enum Effort {
    /// For responses, and for new files of trades, which compaction rewrites.
    Fast = 1,
    Thorough = 3,
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Parquet(#[from] ParquetError),
    #[error(transparent)]
    Disk(#[from] std::io::Error),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error("a row has an invalid {column}")]
    Malformed { column: &'static str },
    #[error("its content does not match the hash {hash}")]
    Damaged { hash: Hash },
    #[error("its columns have different numbers of rows")]
    UnequalColumnLengths,
    #[error("its columns are not those of the table")]
    SchemaMismatch,
    #[error("compaction was cancelled")]
    Cancelled,
}

pub(crate) type RowGroupWriter<'a, W = Vec<u8>> = SerializedRowGroupWriter<'a, W>;

#[derive(Clone, Copy)]
pub(crate) enum ColumnType {
    Text,
    Time,
    Decimal,
    /// A decimal that may be null.
    OptionalDecimal,
    Long,
    /// A long that may be null.
    OptionalLong,
    Int,
    Double,
    /// A floating-point number that may be null.
    OptionalDouble,
    Boolean,
}

impl ColumnType {
    fn parquet_type(self) -> (&'static str, &'static str) {
        match self {
            Self::Text => ("BYTE_ARRAY", "(STRING)"),
            Self::Time => ("INT64", "(TIMESTAMP(MICROS,true))"),
            Self::Decimal | Self::OptionalDecimal => {
                ("FIXED_LEN_BYTE_ARRAY(16)", "(DECIMAL(38,18))")
            }
            Self::Long | Self::OptionalLong => ("INT64", ""),
            Self::Int => ("INT32", ""),
            Self::Double | Self::OptionalDouble => ("DOUBLE", ""),
            Self::Boolean => ("BOOLEAN", ""),
        }
    }

    /// Returns the definition of a column in Parquet's schema language.
    fn parquet_field(self, name: &str) -> String {
        let (stored, annotation) = self.parquet_type();
        let is_optional =
            matches!(self, Self::OptionalDecimal | Self::OptionalLong | Self::OptionalDouble);
        let repetition = if is_optional { "OPTIONAL" } else { "REQUIRED" };
        format!("{repetition} {stored} {name} {annotation};")
    }

    fn delta_type(self) -> &'static str {
        match self {
            Self::Text => "string",
            Self::Time => "timestamp",
            Self::Decimal | Self::OptionalDecimal => "decimal(38,18)",
            Self::Long | Self::OptionalLong => "long",
            Self::Int => "integer",
            Self::Double | Self::OptionalDouble => "double",
            Self::Boolean => "boolean",
        }
    }
}

pub(crate) type Columns = &'static [(&'static str, ColumnType)];

/// The schema and sort order of a table's files.
pub(crate) struct Layout {
    /// The name of the Parquet schema's root message.
    pub row_name: &'static str,
    /// The table's columns, split into groups so that several tables can reuse a group.
    pub columns: &'static [Columns],
    /// Columns with increasing values, which are delta-encoded.
    pub increasing_columns: &'static [&'static str],
    /// Indexes of the columns that rows are sorted by, most significant first.
    pub sorted_by: &'static [usize],
}

impl Layout {
    pub fn schema(&self) -> Result<TypePtr, FileError> {
        let message = format!("message {} {{ {} }}", self.row_name, self.parquet_fields());
        Ok(Arc::new(parse_message_type(&message)?))
    }

    /// Returns the column definitions in Parquet's schema language.
    pub fn parquet_fields(&self) -> String {
        self.columns
            .iter()
            .copied()
            .flatten()
            .map(|(name, kind)| kind.parquet_field(name))
            .collect()
    }

    /// Returns the column names and Delta Lake types, followed by the partition column `date`.
    pub fn delta_columns(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let columns = self.columns.iter().copied().flatten();
        columns.map(|(name, kind)| (*name, kind.delta_type())).chain([("date", "date")])
    }
}

/// Returns the Arrow type of text, which has few distinct values in every table and response.
pub(crate) fn text_type() -> ArrowType {
    ArrowType::Dictionary(Box::new(ArrowType::Int32), Box::new(ArrowType::Utf8))
}

pub(crate) fn time_type() -> ArrowType {
    ArrowType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

pub(crate) fn decimal_type() -> ArrowType {
    ArrowType::Decimal128(PRECISION, SCALE.cast_signed())
}

/// Returns the Arrow columns in which the rows of a Parquet schema are read and written.
pub(crate) fn arrow_schema(stored: &SchemaDescriptor) -> Result<SchemaRef, FileError> {
    let as_dictionary = |field: &FieldRef| match field.data_type() {
        ArrowType::Utf8 => Arc::new((**field).clone().with_data_type(text_type())),
        _ => Arc::clone(field),
    };
    let plain = parquet_to_arrow_schema(stored, None)?;
    Ok(Arc::new(Schema::new(plain.fields().iter().map(as_dictionary).collect::<Vec<_>>())))
}

/// Reads a file's footer.
pub(crate) fn read_metadata(file: &impl ChunkReader) -> Result<ArrowReaderMetadata, FileError> {
    let metadata = ParquetMetaDataReader::new().parse_and_finish(file)?;
    let schema = arrow_schema(metadata.file_metadata().schema_descr())?;
    let options = ArrowReaderOptions::new().with_schema(schema);
    Ok(ArrowReaderMetadata::try_new(Arc::new(metadata), options)?)
}

/// Creates a Parquet writer for batches with the [`arrow_schema()`] of `schema`. The `increasing` columns are
/// delta-encoded.
pub(crate) fn new_batch_writer<W: Write + Send>(
    to: W,
    schema: TypePtr,
    increasing: &[&str],
    group_rows: usize,
    effort: Effort,
) -> Result<ArrowWriter<W>, FileError> {
    let properties =
        properties(&schema, increasing, effort)?.set_max_row_group_row_count(Some(group_rows));
    let stored = SchemaDescriptor::new(schema);
    let columns = arrow_schema(&stored)?;
    // With Arrow's own metadata, other programs would read text as dictionaries from some files and not from others.
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_parquet_schema(stored)
        .with_skip_arrow_metadata(true);
    Ok(ArrowWriter::try_new_with_options(to, columns, options)?)
}

/// Creates a Parquet writer that takes one column at a time. The `increasing` columns are delta-encoded.
pub(crate) fn new_writer<W: Write + Send>(
    to: W,
    schema: TypePtr,
    increasing: &[&str],
) -> Result<SerializedFileWriter<W>, FileError> {
    let properties = Arc::new(properties(&schema, increasing, Effort::Thorough)?.build());
    Ok(SerializedFileWriter::new(to, schema, properties)?)
}

fn properties(
    schema: &TypePtr,
    increasing: &[&str],
    effort: Effort,
) -> Result<WriterPropertiesBuilder, FileError> {
    let mut properties = WriterProperties::builder()
        .set_created_by(concat!("cryptorun ", env!("CARGO_PKG_VERSION")).to_owned())
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(effort as i32)?));
    let decimals = schema.get_fields().iter().filter(|column| {
        column.is_primitive() && column.get_physical_type() == Type::FIXED_LEN_BYTE_ARRAY
    });
    let plain = decimals.map(|column| (column.name(), Encoding::PLAIN));
    let deltas = increasing.iter().map(|column| (*column, Encoding::DELTA_BINARY_PACKED));
    for (column, encoding) in plain.chain(deltas) {
        let column = ColumnPath::from(column);
        properties = properties
            .set_column_dictionary_enabled(column.clone(), false)
            .set_column_encoding(column, encoding);
    }
    Ok(properties)
}

/// Encodes a file with one row group. `fill` must write the columns in schema order.
pub(crate) fn write(
    layout: &Layout,
    fill: impl FnOnce(&mut RowGroupWriter<'_>) -> Result<(), FileError>,
) -> Result<Vec<u8>, FileError> {
    let mut file = new_writer(Vec::new(), layout.schema()?, layout.increasing_columns)?;
    let mut group = file.next_row_group()?;
    fill(&mut group)?;
    group.close()?;
    Ok(file.into_inner()?)
}

/// Writes a column of ids, counts or times.
pub(crate) fn put_longs(
    group: &mut RowGroupWriter<'_>,
    values: impl Iterator<Item = impl Into<u64>>,
) -> Result<(), FileError> {
    put_values::<Int64Type>(group, values.map(|it| it.into().cast_signed()).collect(), None)
}

/// Writes the next column. For an optional column, `levels` has a 1 for each row with a value.
pub(crate) fn put_values<T: DataType>(
    group: &mut RowGroupWriter<'_>,
    values: Vec<T::T>,
    levels: Option<&[i16]>,
) -> Result<(), FileError> {
    if let Some(mut column) = group.next_column()? {
        column.typed::<T>().write_batch(&values, levels, None)?;
        column.close()?;
    }
    Ok(())
}

/// Writes the next column, which must be optional.
pub(crate) fn put_optional<T: DataType>(
    group: &mut RowGroupWriter<'_>,
    cells: impl Iterator<Item = Option<T::T>>,
) -> Result<(), FileError> {
    let mut levels = Vec::new();
    let values = cells.inspect(|cell| levels.push(i16::from(cell.is_some()))).flatten().collect();
    put_values::<T>(group, values, Some(&levels))
}

/// Writes a string column with few distinct values, without an allocation per row.
pub(crate) fn put_texts<'a>(
    group: &mut RowGroupWriter<'_>,
    texts: impl Iterator<Item = &'a str>,
) -> Result<(), FileError> {
    let mut distinct = BTreeMap::new();
    let values = texts.map(|it| distinct.entry(it).or_insert_with(|| ByteArray::from(it)).clone());
    put_values::<ByteArrayType>(group, values.collect(), None)
}

/// Writes a column of decimals, without an allocation per row.
pub(crate) fn put_decimals(
    group: &mut RowGroupWriter<'_>,
    values: impl Iterator<Item = i128>,
) -> Result<(), FileError> {
    put_values::<FixedLenByteArrayType>(group, encode_decimals(values), None)
}

pub(crate) fn put_optional_decimals(
    group: &mut RowGroupWriter<'_>,
    cells: impl Iterator<Item = Option<i128>>,
) -> Result<(), FileError> {
    let mut levels = Vec::new();
    let values =
        encode_decimals(cells.inspect(|it| levels.push(i16::from(it.is_some()))).flatten());
    put_values::<FixedLenByteArrayType>(group, values, Some(&levels))
}

fn encode_decimals(values: impl Iterator<Item = i128>) -> Vec<FixedLenByteArray> {
    let bytes = Bytes::from(values.map(i128::to_be_bytes).collect::<Vec<_>>().into_flattened());
    (0..bytes.len())
        .step_by(16)
        .map(|at| ByteArray::from(bytes.slice(at..at + 16)).into())
        .collect()
}
