//! Checks histories of register operations for linearizability, from simulated and real clients.
//!
//! `history.rs` records the operations, and `wgl.rs` searches for a valid order.

pub mod history;
pub mod wgl;
