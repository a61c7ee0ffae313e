//! The meaning of everything: what a lease is, who may hold one, when a tier may move, and why not.
//!
//! Pure: no input or output, no clock, no thread, no async, no floating point, no map with an
//! unstable order. Time, ids and observations arrive inside commands; answers and changed records
//! leave as values. The same entries give the same machine on every node.
//!
//! Reading order: [`time`], [`token`], [`scope`], [`session`], [`lease`], [`held_leases`] (the holder's
//! side), [`promotion`], [`rules`], [`break_glass`], [`schedule`], [`drain`], [`reconcile`], [`notify`], [`traffic`], [`steps`], [`path`], [`offset`], [`report`], [`diagnose`], [`decide`], [`machine`].

#![warn(missing_docs)]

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
pub mod time;
pub mod token;
pub mod trade_comparison;
pub mod traffic;
pub mod wire;
