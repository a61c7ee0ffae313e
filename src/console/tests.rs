//! The console's router over a scripted cluster. `chaos/clients/console.py` runs it in a browser against real nodes.

mod approvals;
mod audit;
mod data;
#[allow(dead_code)]
#[path = "../cli/tests/fixtures.rs"]
mod fixtures;
mod freshness;
mod requests;
mod world;
