//! The control plane of a node: the admin API, failure detection and the failover controller.
//!
//! Start with [`log`] (the interface to Raft), then [`caller`] and [`authz`] (authorization), [`service`] (operations),
//! [`http`] (routes), [`peer_rpc`] (requests between nodes), [`views`], [`detector`], [`controller`] and [`notifier`].
//!
//! Decisions are made in `core::decide`, and consensus is in `cryptorun-raft`.

pub mod authz;
pub mod caller;
mod clock_sync;
pub mod controller;
pub mod decoders;
pub mod detector;
pub mod drivers;
mod grace;
pub mod history;
pub mod http;
pub mod log;
pub mod metrics;
pub mod notifier;
pub mod peer_directory;
pub mod peer_rpc;
pub mod peer_server;
pub mod problem;
pub mod raft_log;
mod revocations;
pub mod routes;
pub mod run;
pub mod service;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod upkeep;
pub mod validity;
pub mod views;
pub mod watch;

pub use run::{NodeStartError, run};
