//! Deterministic simulation of a whole cluster in one thread.
//!
//! It runs the production nodes, API, detector, controller and workers with simulated time, network, disks and clocks,
//! and injects faults. The seed determines the run, so a failure prints a command that replays it. A process is killed
//! by cutting its I/O, like a power failure. Each file under `invariants/` checks one invariant at every event, and
//! each invariant has [`mutants`] that it must catch.
//!
//! Start with [`world`], then `cluster` (the schedule), `nemesis` and `faults`, `node` and `worker` (processes), `market`
//! and `venue` (market data), `workload` and `reader` (clients), [`invariants`] and [`tally`] (coverage).
//! [`diagnosis`], [`boundaries`] and [`stories`] are directed tests, which follow a script instead of injecting random
//! faults.
//!
//! Sockets, TLS, HTTP, real fsync and threads are not simulated; the scenarios with real processes cover them.

mod api_client;
mod application;
pub mod batch;
pub mod boundaries;
mod clock;
mod cluster;
pub mod corrupt_input;
pub mod crash;
pub mod diagnosis;
mod directed;
mod dishonest_leader;
pub mod explain;
mod faults;
mod final_checks;
pub mod invariants;
mod late_restore;
mod log;
mod market;
pub mod mutants;
mod nemesis;
mod net;
mod network;
mod node;
mod pager;
mod reader;
mod session;
mod signals;
mod signing;
mod spawn;
mod state_coverage;
pub mod stories;
pub mod tally;
mod venue;
mod worker;
mod workload;
pub mod world;

pub use batch::{Batch, BatchOptions, RunSummary, parallel_map, run_directed, run_seeds};
pub use directed::UnknownName;
pub use mutants::Mutant;
pub use signing::Signing;
pub use world::{Options, Outcome, Theme, run};

#[cfg(test)]
mod tests;
