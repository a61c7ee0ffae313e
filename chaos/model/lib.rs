//! Model checks the production state machine, held leases, step runner and directives with stateright.
//!
//! A model is an environment that injects faults within printed bounds. The checker visits every reachable state and
//! checks named properties in each. `cases.rs` has the bounds, and `docs/model.md` what is not modelled.
//!
//! Start with [`cluster`], then [`clock`], [`lease`], [`sinks`], [`approvals`], [`mutants`], [`cases`] and [`report`].

pub mod approvals;
pub mod cases;
pub mod clock;
pub mod cluster;
pub mod digest;
pub mod facts;
pub mod lease;
pub mod mutants;
pub mod report;
pub mod setup;
pub mod sinks;
pub mod transitions;
