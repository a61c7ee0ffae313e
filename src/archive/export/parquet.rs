//! A streaming Parquet writer that returns the encoded bytes after each row group.

use super::{Cell, Row};
use crate::file::{self, FileError, Group, Kind};
use parquet::data_type::{BoolType, DataType, DoubleType, Int64Type};
use parquet::file::metadata::KeyValue;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use std::sync::Arc;

pub(super) struct Writer(SerializedFileWriter<Vec<u8>>);

impl Writer {
    pub fn new<R: Row>(header: &str) -> Result<Self, FileError> {
        let example = R::example();
        let fields = R::COLUMNS.iter().map(|(name, cell)| match cell(&example) {
            Cell::Text(_) => Kind::Text.field(name),
            Cell::Time(_) => Kind::Time.field(name),
            Cell::Decimal(_) => Kind::Decimal.field(name),
            Cell::Boolean(_) => Kind::Truth.field(name),
            Cell::Integer(_) => format!("OPTIONAL INT64 {name};"),
            Cell::Float(_) => format!("OPTIONAL DOUBLE {name};"),
        });
        let schema =
            parse_message_type(&format!("message row {{ {} }}", fields.collect::<String>()))?;
        let mut file = file::begin(Vec::new(), Arc::new(schema), &["id", "time"])?;
        file.append_key_value_metadata(KeyValue::new("cryptorun".to_owned(), header.to_owned()));
        Ok(Self(file))
    }

    pub fn write<R: Row>(&mut self, rows: &[R]) -> Result<Vec<u8>, FileError> {
        let Some(first) = rows.first() else { return Ok(Vec::new()) };
        let mut group = self.0.next_row_group()?;
        for (_, cell) in R::COLUMNS {
            // All cells of a column have the same type.
            macro_rules! values {
                ($kind:ident) => {
                    rows.iter().filter_map(|row| {
                        if let Cell::$kind(value) = cell(row) { Some(value) } else { None }
                    })
                };
            }
            let group = &mut group;
            match cell(first) {
                Cell::Text(_) => file::put_texts(group, values!(Text)),
                Cell::Decimal(_) => file::put_decimals(group, values!(Decimal)),
                Cell::Time(_) => file::put_values::<Int64Type>(
                    group,
                    values!(Time).map(u64::cast_signed).collect(),
                    None,
                ),
                Cell::Boolean(_) => {
                    file::put_values::<BoolType>(group, values!(Boolean).collect(), None)
                }
                Cell::Integer(_) => put_optional::<Int64Type>(
                    group,
                    values!(Integer).map(|it| it.map(u64::cast_signed)),
                ),
                Cell::Float(_) => put_optional::<DoubleType>(group, values!(Float)),
            }?;
        }
        group.close()?;
        Ok(std::mem::take(self.0.inner_mut()))
    }

    pub fn finish(self) -> Result<Vec<u8>, FileError> {
        Ok(self.0.into_inner()?)
    }
}

fn put_optional<T: DataType>(
    group: &mut Group<'_>,
    cells: impl Iterator<Item = Option<T::T>>,
) -> Result<(), FileError> {
    let mut levels = Vec::new();
    let values = cells.inspect(|cell| levels.push(i16::from(cell.is_some()))).flatten().collect();
    file::put_values::<T>(group, values, Some(&levels))
}
