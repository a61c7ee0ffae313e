//! Ingest: from a venue's socket to trades that are proven, ordered and unique.
//!
//! A venue adapter (`venue.rs`; `kraken/`, `binance.rs`, `coinbase.rs`, `okx.rs`) is pure: bytes in, events out.
//! The intake (`intake.rs`) is pure too: it keeps books and trade sequences, finds gaps and says what
//! to do about them. One session loop (`session.rs`) owns the socket and the clock and does what the
//! intake says. So a recorded file, a simulator and the live venue drive the same code. How many connections a
//! venue takes, `connections.rs` knows; nobody else sees more than one feed.
//!
//! What always holds:
//!  1. a trade id of a source leaves here at most once, and a missing one is named as a gap;
//!  2. a book that failed its checksum shows no price until a new snapshot has passed;
//!  3. nothing a venue sends can stop the process;
//!  4. a fault of one pair never ends its connection: the pair is set aside and retried.
//!
//! Deliberately absent: leases and tokens. Ingestion never waits for the control plane.

pub mod binance;
pub mod book;
pub mod coinbase;
pub mod connections;
pub mod decimal;
mod delay;
pub mod feed;
mod fields;
pub mod history;
pub mod ids;
pub mod intake;
pub mod kraken;
pub mod model;
mod next_connection;
pub mod okx;
pub mod pace;
pub mod progress;
pub mod region_updates;
pub mod rest;
pub mod sequence;
pub mod session;
pub mod settings;
mod socket;
pub mod stream;
pub mod venue;
pub mod venue_time;

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;

#[cfg(test)]
mod tests;
