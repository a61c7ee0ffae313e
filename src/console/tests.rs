//! The console's router over a scripted cluster. `chaos/e2e/clients/console.py` runs it in a browser against real nodes.

mod approvals;
mod audit;
mod data;
mod freshness;
mod requests;
mod world;

use cryptorun_view::fixtures;
