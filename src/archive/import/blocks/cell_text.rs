//! Formats the typed values that Parquet and Arrow have in common.

use crate::import::records::LINE_BYTES_MAX;
use cryptorun_core::types::decimal::render;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const DAY_SECONDS: i64 = 86_400;

/// Formats a timestamp without a time zone, which counts units of 10^-`places` seconds.
pub(super) fn local_time(value: i64, places: u32) -> String {
    to_civil(value, places).map_or_else(|| value.to_string(), |it| it.to_string())
}

/// Formats a time since midnight, which counts units of 10^-`places` seconds.
pub(super) fn time_of_day(value: i64, places: u32) -> String {
    to_civil(value, places).map_or_else(String::new, |it| it.time().to_string())
}

/// Formats a number of days since 1970.
pub(super) fn date(days: i64) -> String {
    to_civil(days.saturating_mul(DAY_SECONDS), 0)
        .map_or_else(String::new, |it| it.date().to_string())
}

pub(super) fn decimal(digits: i128, scale: i32) -> String {
    match u8::try_from(scale) {
        Ok(scale) => render(digits, scale),
        Err(_) => format!("{digits}e{}", -i64::from(scale)),
    }
}

/// Copies a text. Of an oversized one, it copies only enough to have it refused.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..=LINE_BYTES_MAX).unwrap_or(bytes)).into_owned()
}

fn to_civil(value: i64, places: u32) -> Option<DateTime> {
    let per_second = 10_i64.pow(places);
    let nanos = (value % per_second) as i32 * 10_i32.pow(9 - places);
    Timestamp::new(value / per_second, nanos).ok().map(|at| Offset::UTC.to_datetime(at))
}
