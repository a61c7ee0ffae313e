//! Encodes batches of columns as one response.

use super::compression::{Compression, Compressor};
use super::{ExportFormat, ExportOptions, ExportRow, Numbers, columns, text};
use crate::file::{self, Effort, FileError, GROUP_ROWS};
use arrow_array::RecordBatch;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{Schema, SchemaRef};
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::file::metadata::KeyValue;
use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;

/// The metadata key under which Parquet and Arrow carry a response's header.
const HEADER_KEY: &str = "cryptorun";

/// Encodes the rows of one API response. In JSON, the response is a header object with an added `rows` array.
pub struct Encoder {
    /// The columns of the output.
    schema: SchemaRef,
    numbers: Numbers,
    target: Target,
    compressor: Option<Compressor>,
}

enum Target {
    Json { pending: Vec<u8>, has_rows: bool },
    Csv { pending: Vec<u8> },
    Parquet(Box<ArrowWriter<Vec<u8>>>),
    Arrow(Box<StreamWriter<Vec<u8>>>),
}

impl Encoder {
    /// Creates an encoder for the columns of `R`. `header` is a JSON object with at least one member.
    pub fn new<R: ExportRow>(options: ExportOptions, header: &str) -> Result<Self, FileError> {
        let schema = Arc::new(columns::schema::<R>(options.numbers));
        let target = match options.format {
            ExportFormat::Json => {
                let start = format!("{},\"rows\":[", header.strip_suffix('}').unwrap_or(header));
                Target::Json { pending: start.into(), has_rows: false }
            }
            ExportFormat::Csv => {
                let names: Vec<&str> =
                    schema.fields().iter().map(|it| it.name().as_str()).collect();
                Target::Csv { pending: (names.join(",") + "\n").into() }
            }
            ExportFormat::Parquet => {
                let stored = ArrowSchemaConverter::new().schema_root("row").convert(&schema)?;
                let (stored, increasing) = (stored.root_schema_ptr(), ["id", "time"]);
                let mut writer = file::new_batch_writer(
                    Vec::new(),
                    stored,
                    &increasing,
                    GROUP_ROWS,
                    Effort::Fast,
                )?;
                writer
                    .append_key_value_metadata(KeyValue::new(HEADER_KEY.into(), header.to_owned()));
                Target::Parquet(Box::new(writer))
            }
            ExportFormat::Arrow => {
                let metadata = HashMap::from([(HEADER_KEY.to_owned(), header.to_owned())]);
                let schema = Schema::new_with_metadata(schema.fields().clone(), metadata);
                Target::Arrow(Box::new(StreamWriter::try_new(Vec::new(), &schema)?))
            }
        };
        let compressor = options.applied_compression().map(Compression::start).transpose()?;
        Ok(Self { schema, numbers: options.numbers, target, compressor })
    }

    /// Encodes the next rows, which must come from [`super::to_batch`] or [`super::stored_trades`].
    pub fn encode(&mut self, rows: &RecordBatch) -> Result<Vec<u8>, FileError> {
        let converted = rows.columns().iter().map(|it| columns::with_numbers(it, self.numbers));
        let rows = RecordBatch::try_new(Arc::clone(&self.schema), converted.collect())?;
        let bytes = match &mut self.target {
            _ if rows.num_rows() == 0 => return Ok(Vec::new()),
            Target::Json { pending, has_rows } => {
                text::write_json_rows(pending, &rows, std::mem::replace(has_rows, true))?;
                take(pending)
            }
            Target::Csv { pending } => {
                text::write_csv_rows(pending, &rows)?;
                take(pending)
            }
            Target::Parquet(writer) => {
                writer.write(&rows)?;
                take(writer.inner_mut())
            }
            Target::Arrow(writer) => {
                writer.get_mut().reserve(rows.get_array_memory_size());
                writer.write(&rows)?;
                // Readers accept a stream that ends between two batches. The last byte is held back, so that a stream
                // that stops here ends within a batch, which they refuse.
                let mut bytes = take(writer.get_mut());
                writer.get_mut().extend(bytes.pop());
                bytes
            }
        };
        match &mut self.compressor {
            Some(compressor) => Ok(compressor.compress(&bytes)?),
            None => Ok(bytes),
        }
    }

    /// Returns the bytes that end the response.
    pub fn finish(self) -> Result<Vec<u8>, FileError> {
        let bytes = match self.target {
            Target::Json { pending, .. } => [&pending[..], b"]}\n"].concat(),
            Target::Csv { pending } => pending,
            Target::Parquet(writer) => writer.into_inner()?,
            Target::Arrow(writer) => writer.into_inner()?,
        };
        match self.compressor {
            Some(compressor) => Ok(compressor.finish(&bytes)?),
            None => Ok(bytes),
        }
    }
}
