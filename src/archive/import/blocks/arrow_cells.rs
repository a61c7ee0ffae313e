//! Converts the cells of an Arrow column to text.

use super::cell_text::{date, decimal, local_time, text, time_of_day};
use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_schema::DataType::{self, *};
use arrow_schema::TimeUnit::{Microsecond, Millisecond, Nanosecond, Second};

/// Returns the text of a row's cell.
type CellFormatter<'a> = Box<dyn Fn(usize) -> String + 'a>;

/// Returns whether a column has one plain value per row.
pub(super) fn is_flat(data_type: &DataType) -> bool {
    let is_plain = |it: &DataType| {
        it.is_primitive()
            || matches!(
                it,
                Null | Boolean | Utf8 | LargeUtf8 | Utf8View | Binary | LargeBinary | BinaryView
            )
    };
    match data_type {
        Dictionary(_, values) => is_plain(values),
        other => is_plain(other),
    }
}

/// Returns the formatter of a flat column. A null becomes an empty string.
pub(super) fn formatter(column: &dyn Array) -> CellFormatter<'_> {
    let format = value_formatter(column);
    Box::new(move |row| if column.is_null(row) { String::new() } else { format(row) })
}

fn value_formatter(column: &dyn Array) -> CellFormatter<'_> {
    match *column.data_type() {
        Null => Box::new(|_| String::new()),
        Boolean => Box::new(|row| column.as_boolean().value(row).to_string()),
        Int8 => number::<Int8Type>(column),
        Int16 => number::<Int16Type>(column),
        Int32 => number::<Int32Type>(column),
        Int64 => number::<Int64Type>(column),
        UInt8 => number::<UInt8Type>(column),
        UInt16 => number::<UInt16Type>(column),
        UInt32 => number::<UInt32Type>(column),
        UInt64 => number::<UInt64Type>(column),
        Float32 => number::<Float32Type>(column),
        Float64 => number::<Float64Type>(column),
        Decimal32(_, scale) => scaled::<Decimal32Type>(column, scale),
        Decimal64(_, scale) => scaled::<Decimal64Type>(column, scale),
        Decimal128(_, scale) => scaled::<Decimal128Type>(column, scale),
        Timestamp(Second, _) => timestamp::<TimestampSecondType>(column, 0),
        Timestamp(Millisecond, _) => timestamp::<TimestampMillisecondType>(column, 3),
        Timestamp(Microsecond, _) => timestamp::<TimestampMicrosecondType>(column, 6),
        Timestamp(Nanosecond, _) => timestamp::<TimestampNanosecondType>(column, 9),
        Date32 => primitive::<Date32Type>(column, |days| date(days.into())),
        Date64 => timestamp::<Date64Type>(column, 3),
        Time32(Second) => clock::<Time32SecondType>(column, 0),
        Time32(Millisecond) => clock::<Time32MillisecondType>(column, 3),
        Time64(Microsecond) => clock::<Time64MicrosecondType>(column, 6),
        Time64(Nanosecond) => clock::<Time64NanosecondType>(column, 9),
        Utf8 => Box::new(|row| text(column.as_string::<i32>().value(row).as_bytes())),
        LargeUtf8 => Box::new(|row| text(column.as_string::<i64>().value(row).as_bytes())),
        Utf8View => Box::new(|row| text(column.as_string_view().value(row).as_bytes())),
        Binary => Box::new(|row| text(column.as_binary::<i32>().value(row))),
        LargeBinary => Box::new(|row| text(column.as_binary::<i64>().value(row))),
        BinaryView => Box::new(|row| text(column.as_binary_view().value(row))),
        Dictionary(..) if !column.as_any_dictionary().values().is_empty() => {
            let dictionary = column.as_any_dictionary();
            let (keys, format) = (dictionary.normalized_keys(), formatter(dictionary.values()));
            Box::new(move |row| format(keys[row]))
        }
        // If the column has a role, its rows are rejected with this text.
        _ => Box::new(|_| format!("of type {}", column.data_type())),
    }
}

fn primitive<T: ArrowPrimitiveType>(
    column: &dyn Array,
    format: impl Fn(T::Native) -> String + 'static,
) -> CellFormatter<'_> {
    let values = column.as_primitive::<T>();
    Box::new(move |row| format(values.value(row)))
}

fn number<T: ArrowPrimitiveType<Native: ToString>>(column: &dyn Array) -> CellFormatter<'_> {
    primitive::<T>(column, |value| value.to_string())
}

fn scaled<T: ArrowPrimitiveType<Native: Into<i128>>>(
    column: &dyn Array,
    scale: i8,
) -> CellFormatter<'_> {
    primitive::<T>(column, move |digits| decimal(digits.into(), scale.into()))
}

fn clock<T: ArrowPrimitiveType<Native: Into<i64>>>(
    column: &dyn Array,
    places: u32,
) -> CellFormatter<'_> {
    primitive::<T>(column, move |value| time_of_day(value.into(), places))
}

/// Formats timestamps. Those with a zone are Unix times, whichever zone it is.
fn timestamp<T: ArrowPrimitiveType<Native = i64>>(
    column: &dyn Array,
    places: u32,
) -> CellFormatter<'_> {
    match column.data_type() {
        Timestamp(_, Some(zone)) if !zone.is_empty() => number::<T>(column),
        _ => primitive::<T>(column, move |value| local_time(value, places)),
    }
}
