//! The hot, warm and cold tiers, and the coverage and quality of their data.

pub mod cold;
pub(crate) mod context;
pub mod coverage;
pub mod fanout;
pub mod handle;
pub mod hot;
pub mod hot_scope;
pub mod ledger;
pub mod prover;
pub mod quality;
pub mod residents;
mod source_map;
pub mod sources;
pub mod store;
pub mod symbol_map;
pub(crate) mod universe;
pub mod venues;
pub mod warm;
