//! A hash-chained log that takes no write under an old token.
//!
//! `fence.rs` is the fence and everything behind it; `record.rs` a record, `log.rs` the chain on the disk,
//! `start.rs` from where on it is kept, `store.rs` what a tier makes of it and `sqlite.rs` how that is kept,
//! `fork.rs` what was cut off,
//! `journal.rs` who wrote what under which token.
//!
//! Deliberately absent: any tier's rows. They are bytes here.

pub mod fence;
pub mod fork;
pub mod journal;
pub mod log;
pub mod proofs;
pub mod record;
pub mod sqlite;
pub mod start;
pub mod store;
