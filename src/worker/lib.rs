//! The worker: ingests, stores and replicates the market data of one region.
//!
//! A worker appends venue events to a durable log. While it holds a scope's lease, it writes that scope's candles or
//! tables, which the other regions replicate. It follows the cluster's directives and takes no part in decisions.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`session`] | leases, directives, renewals and reports |
//! | [`assignment`] | the scopes and symbols that the cluster assigns |
//! | [`ingest`] | venue connections and gap detection, in their own crate |
//! | [`events`] | the event log |
//! | [`fenced_log`] | a hash chain of batches that rejects stale tokens |
//! | [`replication`] | copies that chain between regions |
//! | [`scope`] | carries out directives, for any tier |
//! | [`hot`] | live trades, shared between regions |
//! | [`warm`] | candles |
//! | [`cold`] | history tables |
//! | [`coverage`] | the trade ids that each tier holds, and the repair of holes |
//! | [`quality`] | how far each source is proven |
//! | [`read`] | candles, factors and trades for readers |
//! | [`validation`] | checks of a scope's copy |
//! | [`backup`] | copies the data folder elsewhere, and back |
//! | [`api`] | the data API and health port |
//! | [`fanout`] | publishes trades to a broker |
//!
//! [`assembly`] builds a worker from these parts, and [`run`] runs it as a process.

pub mod access;
pub mod api;
pub mod assembly;
pub mod assignment;
pub mod backup;
pub mod cold;
pub mod coverage;
pub mod decoders;
pub mod events;
pub mod fanout;
pub mod fenced_log;
pub mod hot;
mod metrics;
pub mod probe;
pub mod quality;
pub mod read;
pub mod removed_scopes;
pub mod replication;
pub mod report;
pub mod run;
pub mod scope;
pub mod service_levels;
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
