//! CLI tests, which run a command line and check its stdout, stderr and exit code.

mod audit;
mod client;
mod compliance;
mod config;
mod files;
mod grammar;
mod harness;
mod import;
mod lost_region;
mod names;
mod notify;
mod output;
mod promotions;
mod proof;
mod reconcile;
mod rendering;
mod scan;
mod signing;
mod slo;
mod tls;
mod universe;

use cryptorun_view::fixtures;
