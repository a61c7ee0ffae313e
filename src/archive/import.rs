//! History that people have already: trades in files that others wrote, as rows of the table `trades`.
//!
//! A file is read as it was meant, or refused with the line and the cause. What could mean two things is never
//! guessed: the refusal names the option that settles it.
//!
//! `files.rs` unpacks, `text.rs` decodes, `dialect.rs` tells columns apart, `columns.rs` knows what is in them,
//! `numbers.rs` and `times.rs` read a cell, `columnar.rs` reads Parquet, and `rows.rs` makes trades of it all.
//! `collect.rs` puts them into batches for the table's writer, in the form of `batch.rs`; `compare.rs` finds what
//! the table has of them.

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

use columns::{ColumnOverrides, SideOf};
use cryptorun_core::types::symbol::Symbol;
use numbers::DecimalSign;
use source::Venue;
use times::{DayOrder, Unit, Zone};

/// What somebody says of their files; the rest is found out.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    pub venue: Option<Venue>,
    pub symbol: Option<Symbol>,
    pub columns: Option<ColumnOverrides>,
    pub separator: Option<u8>,
    pub decimal: Option<DecimalSign>,
    pub unit: Option<Unit>,
    pub zone: Option<Zone>,
    pub days: Option<DayOrder>,
    pub side: Option<SideOf>,
    /// Rows are told apart by their time, whatever numbers they have.
    pub without_ids: bool,
    /// Later times are in the future.
    pub latest_us: Option<u64>,
}

/// Why a file, or a row of it, is not taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct ImportError {
    /// Of a text; in Parquet the number of the row. None where it is about the whole file.
    pub line: Option<u64>,
    pub why: String,
    /// The option that settles it.
    pub hint: Option<String>,
}

impl ImportError {
    /// Returns whether the file has nothing but white space.
    pub fn is_empty_file(&self) -> bool {
        *self == Self::empty_file()
    }

    fn empty_file() -> Self {
        Self::file("it is empty")
    }

    fn file(why: impl Into<String>) -> Self {
        Self { line: None, why: why.into(), hint: None }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    fn at(self, line: u64) -> Self {
        Self { line: Some(line), ..self }
    }
}

/// Somebody's text in a message: no longer than tells what it is.
fn quoted(text: &str) -> String {
    const LONG: usize = 40;
    match text.chars().count() {
        0..=LONG => format!("'{text}'"),
        _ => format!("'{}…'", text.chars().take(LONG).collect::<String>()),
    }
}
