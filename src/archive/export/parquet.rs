//! A streaming Parquet writer that returns the encoded bytes after each row group.

use super::{ExportCell, ExportRow};
use crate::file::{self, ColumnType, FileError, put_optional};
use parquet::data_type::{BoolType, DoubleType, Int64Type};
use parquet::file::metadata::KeyValue;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use std::sync::Arc;

pub(super) struct Writer(SerializedFileWriter<Vec<u8>>);

impl Writer {
    pub fn new<R: ExportRow>(header: &str) -> Result<Self, FileError> {
        let example = R::example();
        let fields = R::COLUMNS.iter().map(|(name, cell)| match cell(&example) {
            ExportCell::Text(_) => ColumnType::Text.parquet_field(name),
            ExportCell::Time(_) => ColumnType::Time.parquet_field(name),
            ExportCell::Decimal(_) => ColumnType::Decimal.parquet_field(name),
            ExportCell::Boolean(_) => ColumnType::Boolean.parquet_field(name),
            ExportCell::OptionalDecimal(_) => ColumnType::OptionalDecimal.parquet_field(name),
            ExportCell::Integer(_) => ColumnType::OptionalLong.parquet_field(name),
            ExportCell::OptionalTime(_) => {
                format!("OPTIONAL INT64 {name} (TIMESTAMP(MICROS,true));")
            }
            ExportCell::OptionalBoolean(_) => format!("OPTIONAL BOOLEAN {name};"),
            ExportCell::Float(_) => format!("OPTIONAL DOUBLE {name};"),
        });
        let schema =
            parse_message_type(&format!("message row {{ {} }}", fields.collect::<String>()))?;
        let mut file = file::new_writer(Vec::new(), Arc::new(schema), &["id", "time"])?;
        file.append_key_value_metadata(KeyValue::new("cryptorun".to_owned(), header.to_owned()));
        Ok(Self(file))
    }

    pub fn write<R: ExportRow>(&mut self, rows: &[R]) -> Result<Vec<u8>, FileError> {
        let Some(first) = rows.first() else { return Ok(Vec::new()) };
        let mut group = self.0.next_row_group()?;
        for (_, cell) in R::COLUMNS {
            // All cells of a column have the same type.
            macro_rules! values {
                ($kind:ident) => {
                    rows.iter().filter_map(|row| {
                        if let ExportCell::$kind(value) = cell(row) { Some(value) } else { None }
                    })
                };
            }
            let group = &mut group;
            match cell(first) {
                ExportCell::Text(_) => file::put_texts(group, values!(Text)),
                ExportCell::Decimal(_) => file::put_decimals(group, values!(Decimal)),
                ExportCell::Time(_) => file::put_longs(group, values!(Time)),
                ExportCell::Boolean(_) => {
                    file::put_values::<BoolType>(group, values!(Boolean).collect(), None)
                }
                ExportCell::Integer(_) => put_optional::<Int64Type>(
                    group,
                    values!(Integer).map(|it| it.map(u64::cast_signed)),
                ),
                ExportCell::OptionalTime(_) => put_optional::<Int64Type>(
                    group,
                    values!(OptionalTime).map(|it| it.map(u64::cast_signed)),
                ),
                ExportCell::OptionalDecimal(_) => {
                    file::put_optional_decimals(group, values!(OptionalDecimal))
                }
                ExportCell::OptionalBoolean(_) => {
                    put_optional::<BoolType>(group, values!(OptionalBoolean))
                }
                ExportCell::Float(_) => put_optional::<DoubleType>(group, values!(Float)),
            }?;
        }
        group.close()?;
        Ok(std::mem::take(self.0.inner_mut()))
    }

    pub fn finish(self) -> Result<Vec<u8>, FileError> {
        Ok(self.0.into_inner()?)
    }
}
