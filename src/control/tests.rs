//! Operations over a log of one node and the real machine: who may, what comes back, what travels.

mod applications;
mod approvals;
mod clocks;
mod configuration;
mod dry_runs;
mod forwarding;
mod metrics;
mod notifying;
mod openapi;
mod promotions;
mod recorded_day;
mod region_failover;
mod roles;
mod routes;
mod sessions;
mod solo_log;
mod story;
mod world;
