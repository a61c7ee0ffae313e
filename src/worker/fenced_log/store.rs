//! What a tier keeps of a chain: its rows as they stand at one record, and the records that the log has
//! let go of, for as long as somebody may ask for them one by one. Who comes later takes the rows as they
//! stand: a copy is staged beside the own rows and takes their place whole.
//!
//! The log is the truth and is synced first: a store that lost its last changes in a power cut takes them
//! from there. Blocking: callers on the runtime bring a thread.

use crate::fenced_log::record::RecordError;
use bytes::Bytes;
use cryptorun_core::position::{Hash, Position};
use std::error::Error;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the store {path} cannot be used: {source}")]
    Unusable { path: PathBuf, source: Box<dyn Error + Send + Sync> },
    #[error("the store {path} holds a row it did not write: {source}")]
    Damaged { path: PathBuf, source: RecordError },
    #[error("record {seq} has hash {offered} where the store has {stored}: histories differ")]
    Diverged { seq: u64, stored: String, offered: String },
    #[error("record {offered} does not follow record {at}")]
    Gap { at: u64, offered: u64 },
    #[error(
        "the store cannot roll back to record {to}: the rows that record {oldest} replaced are gone"
    )]
    TooFarBack { to: u64, oldest: u64 },
    #[error(
        "the store ends at record {at} and the log has nothing that follows it: restore the store's file, \
         or move all but `forks` out of this scope's folder to copy it from other regions"
    )]
    Unfollowed { at: u64 },
    #[error("the worker is stopping")]
    Stopped,
}

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    New,
    Duplicate,
}

pub trait Store: Send {
    /// The record up to which it is applied.
    fn position(&self) -> Position;

    /// Applies one record, `bytes` being what `hash` was made of: all of it, or nothing.
    fn apply(&mut self, bytes: &[u8], hash: Hash) -> Result<Applied, StoreError>;

    /// Back to the state behind record `to`.
    fn roll_back(&mut self, to: u64) -> Result<(), StoreError>;

    /// Of a record that is kept, or of the one before the oldest of them.
    fn hash_at(&self, seq: u64) -> Result<Option<Hash>, StoreError>;

    /// The oldest record that is kept; the next one to come where none is.
    fn oldest(&self) -> Result<u64, StoreError>;

    /// Records behind `after` up to `to` that are kept, at most `bytes_max` of them in bytes but always one.
    fn records(&self, after: u64, to: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, StoreError>;

    /// Puts all that was applied on the disk for good, as far as readers let it; whether all of it is.
    fn settle(&self) -> Result<bool, StoreError>;

    /// The rows as they stand now, whatever is written while somebody reads them.
    fn rows(&self) -> Result<Box<dyn Rows>, StoreError>;

    /// Puts rows of another store beside its own; `anew` lets go of those that were there.
    fn stage(&mut self, rows: &[Bytes], anew: bool) -> Result<(), StoreError>;

    /// All of them are staged, as they stand at `at`. On the disk on return.
    fn staged(&mut self, at: Position) -> Result<(), StoreError>;

    /// Where the staged rows stand, once they are whole.
    fn staged_at(&self) -> Result<Option<Position>, StoreError>;

    /// The staged rows take the place of its own, or are let go of.
    fn take_staged(&mut self, take: bool) -> Result<(), StoreError>;
}

/// The rows of one moment, page by page.
pub trait Rows: Send {
    fn at(&self) -> Position;

    /// Behind an earlier page's cursor, about `bytes_max` of them.
    fn page(&self, after: Option<&str>, bytes_max: usize) -> Result<Page, StoreError>;
}

pub struct Page {
    pub rows: Vec<Vec<u8>>,
    /// To go on with; none after the last.
    pub next: Option<String>,
}
