//! Builds the Arrow columns of a response, from computed rows or from a table's own columns.

use super::{ExportCell, ExportRow, Numbers};
use crate::file::decimals::to_float;
use crate::file::row_batch::RowBatch;
use crate::file::text_builder::TextBuilder;
use crate::file::{FileError, decimal_type, text_type, time_type};
use crate::tables::trades::TableTrade;
use arrow_array::builder::{
    BooleanBuilder, Decimal128Builder, Float64Builder, Int64Builder, TimestampMicrosecondBuilder,
};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type};
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::{DataType, Field, Schema};
use cryptorun_core::types::market_time::Micros;
use std::sync::Arc;

/// This many rows stay in a core's cache while one column after another is read from them.
const CACHED_ROWS: usize = 128;

/// Converts rows to columns.
pub fn to_batch<R: ExportRow>(rows: &[R]) -> Result<RecordBatch, FileError> {
    let (example, schema) = (R::example(), Arc::new(schema::<R>(Numbers::Exact)));
    let mut builders: Vec<ColumnBuilder<'_>> = R::COLUMNS
        .iter()
        .map(|(_, cell)| ColumnBuilder::like(cell(&example), rows.len()))
        .collect();
    for rows in rows.chunks(CACHED_ROWS) {
        for (builder, (_, cell)) in builders.iter_mut().zip(R::COLUMNS) {
            rows.iter().for_each(|row| builder.push(cell(row)));
        }
    }
    let columns = builders.into_iter().map(ColumnBuilder::finish).collect::<Result<_, _>>()?;
    Ok(RecordBatch::try_new(schema, columns)?)
}

/// Converts rows of the `trades` table without copying them.
pub fn stored_trades(rows: &RowBatch) -> Result<RecordBatch, FileError> {
    let column = |&(name, _): &(&str, _)| {
        let stored = rows.required(name)?;
        let Some(ids) = stored.as_primitive_opt::<Int64Type>().filter(|_| name == "id") else {
            return Ok(Arc::clone(stored));
        };
        // A synthetic id is negative, and is not shown to readers.
        let ids = ids.values();
        let is_issued =
            NullBuffer::new(BooleanBuffer::collect_bool(ids.len(), |row| ids[row] >= 0));
        Ok::<ArrayRef, FileError>(Arc::new(Int64Array::new(ids.clone(), Some(is_issued))))
    };
    let columns = TableTrade::COLUMNS.iter().map(column).collect::<Result<_, _>>()?;
    Ok(RecordBatch::try_new(Arc::new(schema::<TableTrade>(Numbers::Exact)), columns)?)
}

pub(super) fn schema<R: ExportRow>(numbers: Numbers) -> Schema {
    let example = R::example();
    let decimal = || if numbers == Numbers::Float { DataType::Float64 } else { decimal_type() };
    let fields = R::COLUMNS.iter().map(|(name, cell)| {
        let (data_type, is_nullable) = match cell(&example) {
            ExportCell::Text(_) => (text_type(), false),
            ExportCell::Time(_) => (time_type(), false),
            ExportCell::OptionalTime(_) => (time_type(), true),
            ExportCell::Decimal(_) => (decimal(), false),
            ExportCell::OptionalDecimal(_) => (decimal(), true),
            ExportCell::Boolean(_) => (DataType::Boolean, false),
            ExportCell::OptionalBoolean(_) => (DataType::Boolean, true),
            ExportCell::Integer(_) => (DataType::Int64, true),
            ExportCell::Float(_) => (DataType::Float64, true),
        };
        Field::new(*name, data_type, is_nullable)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

/// Converts a column of decimals to floating point, if `numbers` asks for that.
pub(super) fn with_numbers(column: &ArrayRef, numbers: Numbers) -> ArrayRef {
    match column.as_primitive_opt::<Decimal128Type>().filter(|_| numbers == Numbers::Float) {
        Some(decimals) => Arc::new(decimals.unary::<_, Float64Type>(to_float)),
        None => Arc::clone(column),
    }
}

enum ColumnBuilder<'a> {
    Text(TextBuilder<'a>),
    Time(TimestampMicrosecondBuilder),
    Decimal(Decimal128Builder),
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
}

impl<'a> ColumnBuilder<'a> {
    fn like(example: ExportCell<'_>, rows: usize) -> Self {
        match example {
            ExportCell::Text(_) => Self::Text(TextBuilder::default()),
            ExportCell::Time(_) | ExportCell::OptionalTime(_) => Self::Time(
                TimestampMicrosecondBuilder::with_capacity(rows).with_data_type(time_type()),
            ),
            ExportCell::Decimal(_) | ExportCell::OptionalDecimal(_) => {
                Self::Decimal(Decimal128Builder::with_capacity(rows).with_data_type(decimal_type()))
            }
            ExportCell::Boolean(_) | ExportCell::OptionalBoolean(_) => {
                Self::Boolean(BooleanBuilder::with_capacity(rows))
            }
            ExportCell::Integer(_) => Self::Integer(Int64Builder::with_capacity(rows)),
            ExportCell::Float(_) => Self::Float(Float64Builder::with_capacity(rows)),
        }
    }

    #[inline(always)]
    fn push(&mut self, cell: ExportCell<'a>) {
        match (self, cell) {
            (Self::Text(to), ExportCell::Text(text)) => to.push(text, 1),
            (Self::Time(to), ExportCell::Time(at_us)) => to.append_value(at_us.cast_signed()),
            (Self::Time(to), ExportCell::OptionalTime(at_us)) => {
                to.append_option(at_us.map(Micros::cast_signed))
            }
            (Self::Decimal(to), ExportCell::Decimal(value)) => to.append_value(value),
            (Self::Decimal(to), ExportCell::OptionalDecimal(value)) => to.append_option(value),
            (Self::Boolean(to), ExportCell::Boolean(value)) => to.append_value(value),
            (Self::Boolean(to), ExportCell::OptionalBoolean(value)) => to.append_option(value),
            (Self::Integer(to), ExportCell::Integer(value)) => {
                to.append_option(value.map(u64::cast_signed))
            }
            // JSON has no infinity, and every format must have the same values.
            (Self::Float(to), ExportCell::Float(value)) => {
                to.append_option(value.filter(|it| it.is_finite()))
            }
            _ => {} // A cell of another type leaves the column short, so the batch is refused.
        }
    }

    fn finish(self) -> Result<ArrayRef, FileError> {
        Ok(match self {
            Self::Text(builder) => builder.finish()?,
            Self::Time(mut builder) => Arc::new(builder.finish()),
            Self::Decimal(mut builder) => Arc::new(builder.finish()),
            Self::Boolean(mut builder) => Arc::new(builder.finish()),
            Self::Integer(mut builder) => Arc::new(builder.finish()),
            Self::Float(mut builder) => Arc::new(builder.finish()),
        })
    }
}
