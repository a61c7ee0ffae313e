//! Reads candles, factors and trades from whichever tier has them.
//!
//! Readers of tables block, and run off the runtime's thread. A result is a function of the warm scope's position and
//! the tables' versions, so regions that have the same ones return the same values.

pub mod candles;
pub mod factors;
pub mod history;
pub mod limit;
pub mod minutes;
pub mod service_levels;
pub mod timelines;
pub mod worker_state;

use crate::storage::fenced_log::store::StoreError;
use cryptorun_archive::file::FileError;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "cannot read a history file: {0}; read from another region, and run: cryptorun cold verify"
    )]
    File(#[from] FileError),
    #[error("the tables can be read as of {0} at the earliest")]
    Expired(cryptorun_core::types::time::WallTime),
    #[error("the worker is stopping")]
    Stopped,
}
