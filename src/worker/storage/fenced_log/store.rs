//! The store interface: a tier's rows at one position of the chain, and older records that other regions may still
//! fetch after the log has deleted them. A region that lags further copies a row snapshot, which is staged next to its
//! own rows and then replaces them atomically.
//!
//! The log is the source of truth and is synced first, so a store that loses its last changes in a power failure
//! replays them from the log. Store calls block; async callers must use a blocking thread.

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
    RollbackTooDeep { to: u64, oldest: u64 },
    #[error("the store ends at record {at} and the log has nothing that follows it")]
    NoSuccessorInLog { at: u64 },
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

/// Damage that a full check of the store has found, with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// The file's pages or schema are damaged.
    File(String),
    /// Record `to` does not match the hash chain; all later records do.
    Records { to: i64, cause: String },
    /// The rows of one of the tier's tables are damaged.
    Tables(String),
}

impl StoreFault {
    pub fn cause(&self) -> &str {
        match self {
            Self::File(cause) | Self::Records { cause, .. } | Self::Tables(cause) => cause,
        }
    }
}

/// A check of a whole store that runs without the store's lock. Blocks.
pub type Examination = Box<dyn FnOnce() -> Result<StepResult, StoreError> + Send>;

/// How far a check of a store has come. It reads the records from the newest on, then the rows by key, and last what
/// cannot be divided: SQLite's own structures and the checksums of whole tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ExaminedTo {
    #[default]
    Start,
    /// The sequence number of the last record that was read.
    Record(i64),
    /// The tier's cursor of the last row that was read.
    Row(String),
}

#[derive(Debug, PartialEq, Eq)]
pub enum StepResult {
    Reached(ExaminedTo),
    /// The check has ended.
    Intact,
    Damaged(StoreFault),
}

/// Detects and repairs damage to a store.
pub trait Recovery {
    /// Returns the tracker in which the store records any damage that its reads and writes detect.
    fn findings(&self) -> Findings;

    /// Rejects all reads until the store is replaced, because its rows do not match the chain.
    fn withhold(&mut self, cause: &str);

    /// Fails if [`Recovery::withhold`] has blocked reads and the store has not been replaced since.
    fn ensure_readable(&self) -> Result<(), StoreError>;

    /// Prepares the check of the range after `from`, or without that of the whole store.
    fn examination(&self, from: Option<ExaminedTo>) -> Examination;

    /// Repairs damage using only the store's own rows. If that is impossible, changes nothing and returns an error for
    /// which [`StoreError::is_damage`] is true.
    fn repair(&mut self, fault: &StoreFault) -> Result<(), StoreError>;

    /// Creates an empty replacement store next to this one, discarding any earlier replacement.
    fn begin_replacement(&mut self) -> Result<Arc<Mutex<dyn Store>>, StoreError>;

    /// Fills the replacement store with the rows that can still be read from this one. The log still has the records
    /// after `base`, which can be applied afterwards.
    fn salvage(&mut self, base: Position) -> Result<(), StoreError>;

    /// Swaps in the replacement, and keeps the old file as `*.damaged`. Durable on return.
    fn install_replacement(&mut self) -> Result<(), StoreError>;

    fn drop_replacement(&mut self);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyResult {
    New,
    Duplicate,
}

pub trait Store: Recovery + Send {
    /// Returns the position of the last applied record.
    fn position(&self) -> Position;

    /// Applies one record atomically. `hash` is the chain hash after `bytes`.
    fn apply(&mut self, bytes: &[u8], hash: Hash) -> Result<ApplyResult, StoreError>;

    /// Reverts the store to its state just after record `to`.
    fn roll_back(&mut self, to: u64) -> Result<(), StoreError>;

    /// Returns the hash of record `seq`, if it is retained or directly precedes the oldest retained record.
    fn hash_at(&self, seq: u64) -> Result<Option<Hash>, StoreError>;

    /// Returns the sequence number of the oldest retained record, or of the next record if none is retained.
    fn oldest_seq(&self) -> Result<u64, StoreError>;

    /// Returns the retained records that follow `after`, through `to`, each verified against its hash. Stops at
    /// `bytes_max` bytes, but returns at least one record if any exists.
    fn records(&self, after: u64, to: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, StoreError>;

    /// Makes applied records durable, as far as concurrent readers allow. Returns whether all of them are durable.
    fn try_sync(&self) -> Result<bool, StoreError>;

    /// Returns a snapshot of the current rows that later writes do not affect.
    fn row_snapshot(&self) -> Result<Box<dyn RowSnapshot>, StoreError>;

    /// Stores a page of another region's rows in staging tables, without touching this store's own rows. If
    /// `is_first_page` is set, any rows staged earlier are discarded first.
    fn stage(&mut self, rows: &[Bytes], is_first_page: bool) -> Result<(), StoreError>;

    /// Marks the staged rows as the complete snapshot at `at`. Durable on return.
    fn finish_staging(&mut self, at: Position) -> Result<(), StoreError>;

    /// Returns the log position of the row snapshot staged from another region, or `None` unless that snapshot is
    /// complete.
    fn staged_at(&self) -> Result<Option<Position>, StoreError>;

    /// Replaces the store's rows with the staged ones if `install` is set and they are complete. Otherwise discards
    /// them.
    fn install_or_discard_staged(&mut self, install: bool) -> Result<(), StoreError>;
}

/// A snapshot of a store's rows, read page by page.
pub trait RowSnapshot: Send {
    fn at(&self) -> Position;

    /// Returns about `bytes_max` bytes of rows after an earlier page's cursor.
    fn page(&self, after: Option<&str>, bytes_max: usize) -> Result<RowPage, StoreError>;
}

pub struct RowPage {
    pub rows: Vec<Vec<u8>>,
    /// The cursor of the next page; `None` on the last page.
    pub next: Option<String>,
}
