//! A hash-chained log that rejects writes with a stale fencing token.
//!
//! `fence.rs` defines the sink, which combines the chain on disk (`log.rs`), the tier's store (`store.rs`), the forks
//! (`fork.rs`) and the journal of writes (`journal.rs`). Rows are opaque bytes in this layer.

pub mod fence;
pub mod fork;
pub mod journal;
pub mod log;
pub mod proofs;
pub mod record;
pub mod sqlite;
pub mod start;
pub mod store;
