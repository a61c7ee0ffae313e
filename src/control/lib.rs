//! The control plane's side of a node: what operators and workers ask of it, what it sees of the
//! regions, and what it does while it leads.
//!
//! Reading order: [`log`] (what it stands on), [`caller`] (who may), [`api`] (the operations),
//! [`forward`] (between nodes), [`access_denials`] (who was turned away), [`views`], [`http`] (the operations over HTTP), [`detector`] (what
//! is seen), [`controller`] (what the leader does about it), [`notifier`] (whom it notifies).
//!
//! Deliberately absent: deciding (`core::decide`), agreeing (`cryptorun-raft`), data.

pub mod access_denials;
pub mod api;
pub mod caller;
mod clock_sync;
pub mod controller;
pub mod decoders;
pub mod detector;
pub mod drivers;
mod expiries;
pub mod forward;
pub mod health;
pub mod history;
pub mod http;
pub mod log;
pub mod metrics;
pub mod notifier;
pub mod peer_directory;
pub mod problem;
pub mod raft_log;
pub mod recorder;
pub mod refusals;
mod replay;
pub mod run;
pub mod settings;
pub mod simulate;
#[cfg(test)]
mod tests;
pub mod upkeep;
pub mod views;
pub mod watch;

pub use run::{StartError, run};
