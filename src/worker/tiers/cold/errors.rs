//! The errors that several parts of the cold tier return.

use crate::scope::tier::TierError;
use crate::storage::event_log::EventLogError;
use crate::storage::fenced_log::store::StoreError;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum WriterError {
    #[error(transparent)]
    EventLog(#[from] EventLogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's file: {0}")]
    File(#[from] FileError),
    #[error("a table's folder: {0}")]
    Folder(#[from] io::Error),
    #[error(transparent)]
    Missing(#[from] CopyError),
    /// Binance numbers its single fills and the aggregated trades of its stream separately.
    #[error(
        "imported trades of {0} have the ids of live ones, as single fills do; to store both, revert that import, and \
         repeat it with --without-ids"
    )]
    ImportedFills(String),
    #[error("the worker is stopping")]
    Stopped,
}

impl From<WriterError> for TierError {
    fn from(error: WriterError) -> Self {
        Self::Data(Box::new(error))
    }
}

/// A table file that this region lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingFile {
    pub table: String,
    pub file: DataFile,
    /// The error from each failed attempt to fetch the file.
    pub errors: Vec<String>,
}

impl MissingFile {
    pub fn new(table: &str, file: DataFile) -> Self {
        Self { table: table.to_owned(), file, errors: Vec::new() }
    }

    pub fn error_message(&self) -> String {
        let status = match self.errors.is_empty() {
            true => "no other region is reachable".to_owned(),
            false => self.errors.join("; "),
        };
        format!("cannot fetch {} ({status})", self.file.path())
    }
}

/// The files that no region could supply. Never empty.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.first().map(MissingFile::error_message).unwrap_or_default())]
pub struct CopyError(pub Vec<MissingFile>);
