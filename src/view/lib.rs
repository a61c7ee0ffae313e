//! The part of a client that the command line and the console share.
//!
//! [`args`], [`contexts`] and [`client`] connect to a cluster. [`workers`], [`slo`] and [`audit`] combine several
//! requests into one result. [`render`] turns results into text, and [`failure`] and [`exit`] describe errors.
//! [`signing`] checks and signs the statements of requests, and [`scan`] defines the ranking of pairs.

pub mod args;
pub mod audit;
pub mod client;
pub mod contexts;
pub mod exit;
pub mod failure;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod render;
pub mod scan;
pub mod signing;
pub mod slo;
pub mod terminal;
pub mod workers;
