//! Integration tests of ingestion, with recorded frames and mock venues.

mod binance;
mod bulk_proof;
mod candles;
mod coinbase;
mod containment;
mod damaged_input;
mod funding;
mod harness;
mod history;
mod liquidity;
mod numbering;
mod okx;
mod region_updates;
mod repairer;
mod replay;
mod rest;
mod samples;
mod session;
mod subscriptions;
mod trade_walk;
