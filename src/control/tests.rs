//! Tests of the API's operations, using a single-node log and the real state machine.

mod applications;
mod approvals;
mod clocks;
mod configuration;
mod dry_runs;
mod examples;
mod forwarding;
mod metrics;
mod notifications;
#[cfg(feature = "openapi")]
mod openapi;
mod promotions;
mod recorded_day;
mod region_failover;
mod roles;
mod routes;
mod scenario;
mod sessions;
mod signed_approvals;
mod solo_log;
pub(crate) mod world;
