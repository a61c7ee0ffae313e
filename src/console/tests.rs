//! Tests the console's router against a scripted cluster. See `chaos/e2e/clients/console.py` for browser tests.

mod approvals;
mod audit;
mod data;
mod freshness;
mod requests;
mod world;

use cryptorun_view::fixtures;
