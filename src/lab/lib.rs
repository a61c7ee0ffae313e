//! Runs three regions on one machine, with simulated venues, WAN links that can be cut, and supervised processes.
//!
//! All traffic stays on loopback, or in one network namespace per region (`netns.rs`). See `venue/` and
//! `wan/`. `protocol.rs` defines the requests to a running demo, and `control.rs` serves them.

pub mod cli;
pub mod control;
pub mod demo;
pub mod http;
pub mod netns;
pub mod ports;
pub mod probe;
pub mod protocol;
pub mod venue;
pub mod wan;

pub use cryptorun_platform::supervisor;
