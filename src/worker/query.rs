//! Queries for candles, factors and trades, served from whichever tier has them.
//!
//! Table reads block, so they run off the runtime's thread. A result depends only on the warm scope's position and the
//! table versions, so regions at the same position and versions return the same values.

pub mod budget;
pub(crate) mod cache;
pub mod candles;
pub mod factors;
pub mod history;
pub mod import_check;
mod import_doubts;
pub mod limit;
pub mod minutes;
mod origins;
pub mod provenance;
pub mod read_health;
pub mod reads;
pub mod service_levels;
pub mod shared_work;
pub mod steps;
pub mod timelines;
pub mod worker_state;

use crate::ingest::model::Source;
use crate::storage::event_log::EventLogError;
use crate::storage::fenced_log::store::StoreError;
use cryptorun_archive::file::FileError;
use cryptorun_core::types::trade_id::TradeId;

/// About how many rows a read holds in memory at a time.
pub(crate) const CHUNK_ROWS: u64 = 100_000;

#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "cannot read a history file: {0}; read from another region, and run: cryptorun cold verify"
    )]
    File(#[from] FileError),
    #[error("{}; read from another region", cryptorun_platform::tls::error_chain(.0))]
    EventLog(#[from] EventLogError),
    #[error("cannot find trade {id} of {of} in the event log; read from another region")]
    MissingTrade { of: Source, id: TradeId },
    #[error("the tables can be read as of {0} at the earliest")]
    Expired(cryptorun_core::types::time::WallTime),
    #[error(
        "the worker has no memory for another read of yours; let one of them finish, and try again"
    )]
    Busy,
    #[error("the worker is stopping")]
    Stopped,
}
