//! Writes values as JSON and CSV text.

use super::{ExportCell, ExportRow};
use crate::file::FileError;
use crate::file::row_batch::dictionary_of;
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::BooleanBuffer;
use cryptorun_core::types::market_time::Micros;

const ONE: u128 = 1_000_000_000_000_000_000;

/// Writes RFC 3339 times, and caches the formatted date.
#[derive(Default)]
pub struct TimeWriter {
    cached_date: Option<(u64, String)>,
}

impl TimeWriter {
    /// Writes a time, always with six decimals, because some CSV readers infer the format from the first row.
    fn write(&mut self, out: &mut Vec<u8>, at_us: Micros) {
        self.cached_date.take_if(|(day, _)| *day != at_us / Micros::DAY);
        let (_, date) =
            self.cached_date.get_or_insert_with(|| (at_us / Micros::DAY, at_us.wall().to_string()));
        out.extend(date.bytes().take(11));
        let (seconds, micros) = (at_us % Micros::DAY / Micros::SECOND, at_us % Micros::SECOND);
        for (value, after) in
            [(seconds / 3_600, b':'), (seconds / 60 % 60, b':'), (seconds % 60, b'.')]
        {
            out.extend([b'0' + (value / 10) as u8, b'0' + (value % 10) as u8, after]);
        }
        out.extend(&itoa::Buffer::new().format(1_000_000 + micros.0).as_bytes()[1..]);
        out.push(b'Z');
    }
}

/// Returns a time in RFC 3339, with microseconds.
pub fn format_time_micros(at_us: Micros) -> String {
    let mut text = Vec::new();
    TimeWriter::default().write(&mut text, at_us);
    String::from_utf8_lossy(&text).into_owned()
}

/// Writes a row as a JSON object. Decimals are strings, so that no digit is lost.
pub fn write_json_row<R: ExportRow>(out: &mut Vec<u8>, row: &R, times: &mut TimeWriter) {
    for (index, (name, cell)) in R::COLUMNS.iter().enumerate() {
        out.extend(if index == 0 { b"{\"" } else { b",\"" });
        out.extend(name.as_bytes());
        out.extend(b"\":");
        write_json_cell(out, cell(row), times);
    }
    out.push(b'}');
}

/// Writes one or more rows as [`write_json_row`] does. `follows_rows` says whether the array already has elements.
pub(super) fn write_json_rows(
    out: &mut Vec<u8>,
    rows: &RecordBatch,
    follows_rows: bool,
) -> Result<(), FileError> {
    let schema = rows.schema();
    let names = schema.fields().iter().enumerate().map(|(index, field)| {
        format!("{}\"{}\":", if index == 0 { '{' } else { ',' }, field.name())
    });
    out.extend(if follows_rows { ",\n" } else { "" }.as_bytes());
    write_rows(out, rows, names, "},\n", write_json_cell)?;
    out.truncate(out.len() - ",\n".len());
    Ok(())
}

pub(super) fn write_csv_rows(out: &mut Vec<u8>, rows: &RecordBatch) -> Result<(), FileError> {
    let separators = (0..rows.num_columns()).map(|index| ",".repeat(index.min(1)));
    write_rows(out, rows, separators, "\n", write_csv_cell)
}

/// Writes each cell after its column's prefix, and `end` after each row.
fn write_rows(
    out: &mut Vec<u8>,
    rows: &RecordBatch,
    prefixes: impl Iterator<Item = String>,
    end: &str,
    write: impl Fn(&mut Vec<u8>, ExportCell<'_>, &mut TimeWriter),
) -> Result<(), FileError> {
    const TYPICAL_CELL_BYTES: usize = 24;
    let (mut columns, mut prefix, mut times) = (Vec::new(), Vec::new(), TimeWriter::default());
    for (column, own_prefix) in rows.columns().iter().zip(prefixes) {
        prefix.extend(own_prefix.as_bytes());
        // A cell that is the same in every row becomes part of the next prefix.
        match (Values::of(column, &write).ok_or(FileError::SchemaMismatch)?, column.nulls()) {
            _ if column.null_count() == column.len() => {
                write(&mut prefix, ExportCell::Integer(None), &mut times)
            }
            (Values::Text { written, .. }, None) if written.len() == 1 => {
                prefix.extend(&written[0])
            }
            (values, nulls) => columns.push((std::mem::take(&mut prefix), values, nulls)),
        }
    }
    let end = [&prefix, end.as_bytes()].concat();
    let cells_bytes: usize = columns.iter().map(|it| it.0.len() + TYPICAL_CELL_BYTES).sum();
    out.reserve(rows.num_rows() * (cells_bytes + end.len()));
    for row in 0..rows.num_rows() {
        for (prefix, values, nulls) in &columns {
            out.extend(prefix);
            let cell = match values {
                _ if nulls.is_some_and(|it| it.is_null(row)) => ExportCell::Integer(None),
                Values::Text { keys, written } => {
                    out.extend(&written[keys[row] as usize]);
                    continue;
                }
                Values::Time(values) => ExportCell::Time(Micros(values[row].cast_unsigned())),
                Values::Decimal(values) => ExportCell::Decimal(values[row]),
                Values::Integer(values) => ExportCell::Integer(Some(values[row].cast_unsigned())),
                Values::Float(values) => ExportCell::Float(Some(values[row])),
                Values::Boolean(values) => ExportCell::Boolean(values.value(row)),
            };
            write(out, cell, &mut times);
        }
        out.extend(&end);
    }
    Ok(())
}

/// The values of one column. Each distinct text is escaped once.
enum Values<'a> {
    Text { keys: &'a [i32], written: Vec<Vec<u8>> },
    Time(&'a [i64]),
    Decimal(&'a [i128]),
    Integer(&'a [i64]),
    Float(&'a [f64]),
    Boolean(&'a BooleanBuffer),
}

impl<'a> Values<'a> {
    fn of(
        column: &'a ArrayRef,
        write: &impl Fn(&mut Vec<u8>, ExportCell<'_>, &mut TimeWriter),
    ) -> Option<Self> {
        if let Some((keys, texts)) = dictionary_of(column) {
            let written = texts.iter().map(|text| {
                let mut out = Vec::new();
                write(
                    &mut out,
                    ExportCell::Text(text.unwrap_or_default()),
                    &mut TimeWriter::default(),
                );
                out
            });
            return Some(Self::Text { keys, written: written.collect() });
        }
        let times =
            column.as_primitive_opt::<TimestampMicrosecondType>().map(|it| Self::Time(it.values()));
        times
            .or_else(|| Some(Self::Decimal(column.as_primitive_opt::<Decimal128Type>()?.values())))
            .or_else(|| Some(Self::Integer(column.as_primitive_opt::<Int64Type>()?.values())))
            .or_else(|| Some(Self::Float(column.as_primitive_opt::<Float64Type>()?.values())))
            .or_else(|| Some(Self::Boolean(column.as_boolean_opt()?.values())))
    }
}

fn write_json_cell(out: &mut Vec<u8>, cell: ExportCell<'_>, times: &mut TimeWriter) {
    match cell {
        // Writing to a vector cannot fail.
        ExportCell::Text(text) => drop(serde_json::to_writer(out, text)),
        ExportCell::Integer(None)
        | ExportCell::Float(None)
        | ExportCell::OptionalTime(None)
        | ExportCell::OptionalDecimal(None)
        | ExportCell::OptionalBoolean(None) => out.extend(b"null"),
        ExportCell::Time(_)
        | ExportCell::Decimal(_)
        | ExportCell::OptionalTime(_)
        | ExportCell::OptionalDecimal(_) => {
            out.push(b'"');
            write_csv_cell(out, cell, times);
            out.push(b'"');
        }
        _ => write_csv_cell(out, cell, times),
    }
}

fn write_csv_cell(out: &mut Vec<u8>, cell: ExportCell<'_>, times: &mut TimeWriter) {
    match cell {
        ExportCell::Text(text) => write_csv_text(out, text),
        ExportCell::Time(at_us) | ExportCell::OptionalTime(Some(at_us)) => times.write(out, at_us),
        ExportCell::Decimal(value) | ExportCell::OptionalDecimal(Some(value)) => {
            write_decimal(out, value)
        }
        ExportCell::Integer(Some(value)) => {
            out.extend(itoa::Buffer::new().format(value).as_bytes())
        }
        ExportCell::Float(Some(value)) => drop(serde_json::to_writer(out, &value)),
        ExportCell::Boolean(value) | ExportCell::OptionalBoolean(Some(value)) => {
            out.extend(if value { &b"true"[..] } else { b"false" })
        }
        ExportCell::Integer(None)
        | ExportCell::Float(None)
        | ExportCell::OptionalTime(None)
        | ExportCell::OptionalDecimal(None)
        | ExportCell::OptionalBoolean(None) => {}
    }
}

/// Writes a CSV cell. Text that a spreadsheet would evaluate gets a leading apostrophe.
pub fn write_csv_text(out: &mut Vec<u8>, text: &str) {
    let is_formula = matches!(
        text.trim_start_matches(' ').as_bytes().first(),
        Some(b'=' | b'+' | b'-' | b'@' | b'\t' | b'\r')
    );
    let needs_quotes =
        text.bytes().any(|it| matches!(it, b',' | b';' | b'"' | b'\t' | b'\n' | b'\r'));
    if needs_quotes {
        let prefix = if is_formula { "'" } else { "" };
        return out.extend(format!("\"{prefix}{}\"", text.replace('"', "\"\"")).as_bytes());
    }
    out.extend(is_formula.then_some(b'\''));
    out.extend(text.as_bytes());
}

/// Writes a number given in units of 10^-18 as a decimal without trailing zeros.
fn write_decimal(out: &mut Vec<u8>, value: i128) {
    out.extend((value < 0).then_some(b'-'));
    let whole = value.unsigned_abs() / ONE;
    let fraction = (value.unsigned_abs() - whole * ONE) as u64;
    let mut digits = itoa::Buffer::new();
    match u64::try_from(whole) {
        Ok(whole) => out.extend(digits.format(whole).as_bytes()),
        Err(_) => out.extend(digits.format(whole).as_bytes()),
    }
    if fraction > 0 {
        let padded = match fraction % 1_000_000_000 {
            0 => digits.format(1_000_000_000 + fraction / 1_000_000_000),
            _ => digits.format(ONE as u64 + fraction),
        };
        out.push(b'.');
        out.extend(padded[1..].trim_end_matches('0').as_bytes());
    }
}
