//! The command line as its users meet it: words in; stdout, stderr and an exit code out.

mod audit;
mod client;
mod compliance;
mod config;
mod files;
mod grammar;
mod import;
mod lost_region;
mod names;
mod notify;
mod output;
mod promotions;
mod proof;
mod reconcile;
mod rendering;
mod slo;
mod tls;
mod world;

use cryptorun_view::fixtures;
