//! Tests of the state machine and the controller over time, in a simulated cluster of three regions.

mod administration;
mod break_glass;
mod changes;
mod competing_promotions;
mod configuration;
mod coverage;
mod diagnoses;
mod drains;
mod drills;
mod found_by_simulation;
mod liveness;
mod loss;
mod operator_actions;
mod properties;
mod schedule;
mod scripts;
mod sentences;
mod several_workers;
mod signing;
mod topology;
mod universe;
mod validation;
pub(crate) mod world;
