//! Imports historical trades and candles from third-party files.
//!
//! A file is either read correctly or rejected with the line and the cause. Ambiguous input is never guessed: the error
//! names the option that resolves it.
//!
//! [`files`] unpacks the input, and [`table`] splits it into cells. [`rows`] and [`collect`] turn these into groups of
//! trades, and [`candle_rows`] and [`candle_collect`] into groups of candles. The [`spool`] makes each [`batch`] for the
//! table's writer from the groups of all files. The batches wait in a [`batch_file`] until every file has been read, and
//! [`compare`] checks their trades against the stored ones. [`reading`] drives all of this for one file.

pub mod batch;
pub mod batch_file;
pub mod batching;
mod blocks;
pub mod candle_batch;
pub mod candle_collect;
mod candle_columns;
mod candle_interval;
pub mod candle_rows;
pub mod collect;
pub mod columns;
pub mod compare;
mod dialect;
pub mod files;
mod instrument;
mod json;
pub mod numbers;
mod packing;
pub mod preview;
pub mod reading;
mod records;
pub mod rows;
pub mod source;
pub mod spool;
pub mod table;
#[cfg(test)]
mod tests;
pub mod times;
pub mod volumes;
mod yahoo;

use crate::interval::Interval;
use columns::{ColumnOverrides, SidePerspective};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use numbers::DecimalSign;
use source::VenueName;
use times::{DayOrder, TimestampUnit, Zone};
use volumes::VolumeUnit;

/// The user's options for an import. Options that are not set are detected from the file.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    pub venue: Option<VenueName>,
    pub symbol: Option<Symbol>,
    pub columns: Option<ColumnOverrides>,
    pub separator: Option<u8>,
    pub decimal_sign: Option<DecimalSign>,
    pub timestamp_unit: Option<TimestampUnit>,
    pub zone: Option<Zone>,
    pub day_order: Option<DayOrder>,
    pub side_perspective: Option<SidePerspective>,
    pub volume_unit: Option<VolumeUnit>,
    /// Identifies rows by their time, and ignores any id column.
    pub without_ids: bool,
    pub interval: Option<Interval>,
    /// Whether every interval that a file of candles omits had no trades.
    pub has_quiet_holes: bool,
    /// Whether to leave out candles that their file has with different values, instead of rejecting the file.
    pub skips_conflicts: bool,
    /// Rows after this time are rejected as being in the future.
    pub latest_us: Option<Micros>,
}

/// The reason why a file or one of its rows is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ImportError {
    /// The line number, or the row number in a file without lines. `None` if the error concerns the whole file.
    pub line: Option<u64>,
    pub reason: String,
    /// Advice for the user, such as the option that resolves the error.
    pub hint: Option<String>,
    pub kind: ImportErrorKind,
}

/// Tells the errors for which one of many files can be left out from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportErrorKind {
    Invalid,
    Empty,
    UnsupportedInterval,
    /// The name of the file means no pair, or several.
    UnknownPair,
}

impl ImportError {
    pub fn for_whole_file(reason: impl Into<String>) -> Self {
        Self { line: None, reason: reason.into(), hint: None, kind: ImportErrorKind::Invalid }
    }

    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    fn empty_file() -> Self {
        Self::for_whole_file("it is empty").of_kind(ImportErrorKind::Empty)
    }

    fn of_kind(self, kind: ImportErrorKind) -> Self {
        Self { kind, ..self }
    }

    fn at_line(self, line: u64) -> Self {
        Self { line: Some(line), ..self }
    }
}

/// Removes surrounding white space. Most cells have none, which their first and last byte show.
#[inline]
fn trimmed(cell: &str) -> &str {
    let edges = cell.as_bytes().first().zip(cell.as_bytes().last());
    if edges.is_some_and(|(a, b)| a.is_ascii_graphic() && b.is_ascii_graphic()) {
        cell
    } else {
        cell.trim()
    }
}

/// Quotes text from a file for an error message, truncated to 40 characters.
fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.chars().count() {
        0..=CHARS_MAX => format!("'{text}'"),
        _ => format!("'{}…'", text.chars().take(CHARS_MAX).collect::<String>()),
    }
}
