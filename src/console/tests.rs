//! Tests the console's router against a scripted cluster. See `console.py` and `phone.py` in
//! `chaos/e2e/clients` for browser tests.

mod approvals;
mod audit;
mod data;
mod freshness;
mod phone;
mod requests;
mod signatures;
mod world;

use cryptorun_view::fixtures;
