//! Imports historical trades from third-party files into the `trades` table.
//!
//! A file is either read correctly or rejected with the line and the cause. Ambiguous input is never guessed: the error
//! names the option that resolves it.
//!
//! [`files`] unpacks the input, [`rows`] parses it into trades, [`collect`] groups them into a [`batch`] for the
//! table's writer, and [`compare`] checks them against the stored trades.

pub mod batch;
pub mod collect;
mod columnar;
pub mod columns;
pub mod compare;
mod dialect;
pub mod files;
mod instrument;
mod json;
pub mod numbers;
mod records;
pub mod rows;
pub mod source;
#[cfg(test)]
mod tests;
mod text;
pub mod times;

use columns::{ColumnOverrides, SidePerspective};
use cryptorun_core::types::symbol::Symbol;
use numbers::DecimalSign;
use source::VenueName;
use times::{DayOrder, TimestampUnit, Zone};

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
    /// Identifies rows by their time, and ignores any id column.
    pub without_ids: bool,
    /// Rows after this time are rejected as being in the future.
    pub latest_us: Option<u64>,
}

/// The reason why a file or one of its rows is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ImportError {
    /// The line number, or the row number in Parquet. `None` if the error concerns the whole file.
    pub line: Option<u64>,
    pub reason: String,
    /// Advice for the user, such as the option that resolves the error.
    pub hint: Option<String>,
}

impl ImportError {
    /// Returns whether the error is that the file contains only white space.
    pub fn is_empty_file(&self) -> bool {
        *self == Self::empty_file()
    }

    fn empty_file() -> Self {
        Self::for_whole_file("it is empty")
    }

    fn for_whole_file(reason: impl Into<String>) -> Self {
        Self { line: None, reason: reason.into(), hint: None }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    fn at_line(self, line: u64) -> Self {
        Self { line: Some(line), ..self }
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
