//! Pure functions over the state machine: the commands, directives and notifications that are due next.

pub mod directive;
mod drills;
pub mod dry_run;
pub mod effects;
pub mod explain;
pub mod feed_stand_in;
pub mod incident;
pub mod leader_preference;
pub mod refusal_ledger;
pub mod region_failover;
pub mod scheduler;
pub mod steps;
