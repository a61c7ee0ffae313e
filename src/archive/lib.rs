//! The formats of history files and tables, and the arithmetic of candles and factors.
//!
//! A table is a Delta Lake folder: immutable Parquet files and a log with one JSON file per version. Paths are relative,
//! so a copy in another region is also a valid table.
//!
//! This crate encodes and decodes; the worker's cold tier stores the results. The layers are [`mod@file`], which knows no
//! table, then [`tables`], their [`delta`] log, the arithmetic, [`export`] and [`import`].

pub mod agreement;
pub mod break_decisions;
pub mod breaks;
pub mod delta;
pub mod export;
pub mod factors;
pub mod fetch;
pub mod file;
pub mod import;
pub mod imports;
pub mod interval;
pub mod responses;
pub mod series;
pub mod tables;

pub use arrow_array::RecordBatch;

/// An invalid value of a command-line option or query parameter. The message tells the user what to write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOption(String);
