//! The CLI commands, with one module per group and one file per command.

pub mod audit;
pub(crate) mod cluster;
pub(crate) mod cold;
pub(crate) mod completions;
pub(crate) mod compliance;
pub(crate) mod config;
pub(crate) mod context;
pub(crate) mod copies;
pub(crate) mod data;
pub mod doctor;
pub(crate) mod hot;
pub mod lease;
pub(crate) mod notify;
pub(crate) mod reconcile;
pub(crate) mod region;
pub(crate) mod replication;
pub(crate) mod reviews;
pub(crate) mod roster;
pub(crate) mod selection;
pub(crate) mod signing;
pub(crate) mod slo;
pub(crate) mod universe;
pub(crate) mod user;
pub(crate) mod warm;
pub(crate) mod whoami;
