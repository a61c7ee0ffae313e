//! What a tier keeps of a chain: its rows as they stand at one record, and the records that the log has
//! let go of, for as long as somebody may ask for them one by one. Who comes later takes the rows as they
//! stand: a copy is staged beside the own rows and takes their place whole.
//!
//! The log is the truth and is synced first: a store that lost its last changes in a power cut takes them
//! from there. Blocking: callers on the runtime bring a thread.

use crate::storage::fenced_log::record::RecordError;
use crate::storage::findings::Findings;
use bytes::Bytes;
use cryptorun_core::types::position::{Hash, Position};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the store {path} cannot be used: {source}")]
    Unusable { path: PathBuf, source: Box<dyn Error + Send + Sync> },
    #[error("no space left for the store {path}")]
    Full { path: PathBuf },
    #[error("the store {path} is damaged: {cause}")]
    Corrupt { path: PathBuf, cause: String },
    #[error("the store {path} is damaged and not rebuilt yet")]
    Withheld { path: PathBuf },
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
    #[error("the store ends at record {at} and the log has nothing that follows it")]
    Unfollowed { at: u64 },
    #[error("the worker is stopping")]
    Stopped,
}

impl StoreError {
    pub(crate) fn of_file(path: &Path, source: io::Error) -> Self {
        match cryptorun_platform::disk::is_full(&source) {
            true => Self::Full { path: path.to_owned() },
            false => Self::Unusable { path: path.to_owned(), source: Box::new(source) },
        }
    }

    /// Returns whether the stored bytes are at fault, so that retrying cannot help.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Withheld { .. })
    }
}

/// Damage that an examination has found, with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// The file's pages or schema.
    File(String),
    /// A kept record does not match the hash chain; those after `to` do.
    Records { to: i64, cause: String },
    /// The rows of a tier's table.
    Tables(String),
}

impl StoreFault {
    pub fn cause(&self) -> &str {
        match self {
            Self::File(cause) | Self::Records { cause, .. } | Self::Tables(cause) => cause,
        }
    }
}

/// Reads a whole store without its lock. Blocks.
pub type Examination = Box<dyn FnOnce() -> Result<Option<StoreFault>, StoreError> + Send>;

/// Finding and repairing damage to a store.
pub trait Recovery {
    /// Returns where the store reports damage that a read or a write meets.
    fn findings(&self) -> Findings;

    /// Refuses all reads until the store is replaced: its rows are not those of the chain.
    fn withhold(&mut self, cause: &str);

    /// Fails while the store is withheld.
    fn ensure_readable(&self) -> Result<(), StoreError>;

    fn examination(&self) -> Examination;

    /// Repairs a fault from the store's own rows, or fails with [`StoreError::is_damage`] and changes nothing.
    fn repair(&mut self, fault: &StoreFault) -> Result<(), StoreError>;

    /// Returns an empty store beside this one, in place of any earlier replacement.
    fn begin_replacement(&mut self) -> Result<Arc<Mutex<dyn Store>>, StoreError>;

    /// Fills the replacement with the rows that can still be read. The log has the records after `base`.
    fn salvage(&mut self, base: Position) -> Result<(), StoreError>;

    /// Continues with the replacement's contents, and keeps the old file as `*.damaged`. Durable on return.
    fn take_replacement(&mut self) -> Result<(), StoreError>;

    fn drop_replacement(&mut self);
}

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    New,
    Duplicate,
}

pub trait Store: Recovery + Send {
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
    /// Each is verified against its hash.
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
