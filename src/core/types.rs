//! Basic value types without business logic: time, tokens, names, hashes and measurements.

#[macro_use]
mod unit;

pub mod amount;
pub mod chain;
pub mod clock_offset;
pub mod codec;
pub mod decimal;
pub mod fact;
pub mod link_stats;
pub mod market_time;
pub mod name;
pub mod parse;
pub mod pattern;
pub mod position;
pub mod quality;
pub mod region;
pub mod ssh;
pub mod symbol;
pub mod text;
pub mod time;
pub mod token;
pub mod trade_id;
