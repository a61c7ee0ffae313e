//! cryptorun-worker: what a region does with market data.
//!
//! It takes frames from venues, proves them complete, keeps what is not yet safe elsewhere on
//! disk, turns trades into candles, and, while it holds a scope's lease, writes them where the
//! other regions follow. It obeys the cluster and never takes part in its decisions.
//!
//! | folder | what is in it |
//! | --- | --- |
//! | [`session`] | the cluster's leases and directives, renewals, reports |
//! | [`ingest`] | a crate of its own: connections to venues, and the proof that nothing is missing |
//! | [`events`] | what came in, on the disk until its consumers are done |
//! | [`fenced_log`] | a chain of batches that takes no write under an old token |
//! | [`replication`] | the same chain in the other regions |
//! | [`scope`] | from a directive to what is done about it, whatever the tier |
//! | [`hot`] | trades, shared between regions as they come |
//! | [`warm`] | candles |
//! | [`cold`] | tables of history |
//! | [`coverage`] | which trade ids each tier holds, and the repair of holes |
//! | [`validation`] | checks of a scope's copy |
//! | [`api`] | what readers ask |
//! | [`fanout`] | the same trades for a message broker |
//!
//! [`assembly`] puts it together, and [`run`] makes it a process.

pub mod access;
pub mod api;
pub mod assembly;
pub mod assignment;
pub mod cold;
pub mod coverage;
pub mod decoders;
pub mod events;
pub mod fanout;
pub mod fenced_log;
pub mod hot;
mod metrics;
pub mod probe;
pub mod removed_scopes;
pub mod replication;
pub mod report;
pub mod run;
pub mod scope;
pub mod service_levels;
pub mod session;
pub mod settings;
pub mod symbol_map;
pub mod validation;
pub mod venues;
pub mod warm;
mod watchdog;

pub use cryptorun_ingest as ingest;
pub use run::{StartError, Stopped, run};

/// Locks a mutex, also after a holder has panicked.
fn lock<T: ?Sized>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
