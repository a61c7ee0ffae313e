//! The replicated state machine: scopes, leases, promotions, approvals and the audit log.
//!
//! This crate has no I/O, clock, thread, async code, floating point or unordered map. Time, ids and observations arrive
//! inside commands, so the same log entries produce the same state on every node.
//!
//! Start with [`time`], [`token`], [`scope`], [`session`], [`lease`] and [`held_leases`] (the holder's side). Then read
//! [`promotion`], [`steps`], [`report`], [`diagnose`], [`decide`] and [`machine`].

#![warn(missing_docs)]

pub mod application;
pub mod audit;
pub mod break_glass;
pub mod chain;
pub mod checks;
pub mod codec;
pub mod command;
pub mod config;
pub mod decide;
pub mod decimal;
pub mod diagnose;
pub mod directive;
pub mod drain;
pub mod dry_run;
pub mod explain;
pub mod feed_stand_in;
pub mod held_leases;
pub mod incident;
pub mod lease;
pub mod ledger;
pub mod machine;
pub mod name;
pub mod notify;
pub mod offset;
pub mod path;
pub mod people;
pub mod plan;
pub mod position;
pub mod preference;
pub mod promotion;
pub mod quality;
pub mod reconcile;
pub mod record;
pub mod refusal;
pub mod region;
pub mod region_failover;
pub mod report;
pub mod restore;
pub mod rules;
pub mod schedule;
pub mod scope;
pub mod session;
pub mod slo;
pub mod steps;
pub mod symbol;
mod text;
pub mod time;
pub mod token;
pub mod trade_comparison;
pub mod traffic;
pub mod wire;
