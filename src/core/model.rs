//! The records that the state machine stores, and the commands that change them.
//!
//! These types are formats: the log, snapshots and the API serialize them (`docs/formats.md`).

pub mod application;
pub mod audit;
pub mod backup_state;
pub mod break_glass;
pub mod change;
pub mod checks;
pub mod command;
pub mod config;
pub mod data_act;
pub mod decision;
pub mod drain;
pub mod drill;
pub mod enrollment;
pub mod fresh_pairs;
pub mod held_leases;
pub mod incident;
pub mod job;
pub mod loss;
pub mod membership;
pub mod newer_history;
pub mod node_condition;
pub mod notify;
pub mod plan;
pub mod promotion;
pub mod reconcile;
pub mod record;
pub mod refusal;
pub mod report;
pub mod restore;
pub mod revocation;
pub mod roster;
pub mod rules;
pub mod schedule;
pub mod scope;
pub mod session;
pub mod severity;
pub mod slo;
pub mod statement;
pub mod trade_comparison;
pub mod universe;
pub mod user_certificate;
pub mod users;
pub mod wording;
pub mod worker_key;
