//! The replicated state machine: scopes, leases, promotions, approvals and the audit log.
//!
//! This crate has no I/O, clock, thread, async code, floating point or unordered map. Time, ids and observations arrive
//! inside commands, so the same log entries produce the same state on every node.
//!
//! | layer | content |
//! | --- | --- |
//! | [`types`] | time, tokens, names and hashes |
//! | [`model`] | the stored records and the commands |
//! | [`machine`] | applies commands, diagnoses faults and evaluates promotions |
//! | [`controller`] | derives the next commands, directives and notifications |
//! | [`wire`] | the JSON of the APIs |
//! | [`migrate`] | converts the records and commands of earlier releases |
//!
//! Each layer imports only those above it in this table.

pub mod controller;
pub mod machine;
pub mod migrate;
pub mod model;
pub mod types;
pub mod wire;

/// As in the program. The tests copy the state machine often, which makes many small allocations.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
