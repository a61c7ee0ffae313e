//! The worker: ingests, stores and replicates the market data of one region.
//!
//! A worker appends venue events to a durable log. While it holds a scope's lease, it writes that scope's candles or
//! tables, which the other regions replicate. It follows the cluster's directives and takes no part in decisions.
//!
//! | layer | content |
//! | --- | --- |
//! | [`supervisor`] | starts background tasks, and tracks their failures |
//! | [`storage`] | the event log, and the fenced log: a hash chain of batches that rejects stale tokens |
//! | [`replication`] | copies a fenced log between regions, and decides who may read |
//! | [`scope`] | carries out directives and schedules checks, for any tier |
//! | [`tiers`] | live trades, candles and history tables, with their coverage and quality |
//! | [`query`] | candles, factors, trades and service levels for readers |
//! | [`api`] | the data API and the health port |
//! | [`app`] | settings, assembly and the process |
//!
//! Each layer imports only those above it in this table. Venue connections are in their own crate, [`ingest`].

pub mod api;
pub mod app;
pub mod query;
pub mod replication;
pub mod scope;
pub mod storage;
pub mod supervisor;
#[cfg(feature = "test-util")]
pub mod testkit;
pub mod tiers;

pub use cryptorun_ingest as ingest;

use cryptorun_platform::spawn::Spawn;

/// Runs `work` on a blocking thread. Returns `None` if the worker stops before it finishes.
async fn run_blocking<T: Send + 'static>(
    spawn: &dyn Spawn,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (reply, result) = tokio::sync::oneshot::channel();
    spawn.blocking(Box::new(move || drop(reply.send(work())))).await;
    result.await.ok()
}
