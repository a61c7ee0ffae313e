//! Turns a venue's WebSocket and REST data into ordered, unique trades and verified order books.
//!
//! Each venue has a folder in `venue/`, whose adapter parses frames without I/O. The intake (`intake.rs`),
//! also without I/O, tracks books and trade ids and detects gaps. The session loop (`session.rs`) owns the socket and
//! the clock. Recordings, the simulator and live venues therefore run the same code. `connections.rs` combines a venue's
//! connections into one feed. A feed only reports its gaps; `repairer.rs` decides how the worker fills them.
//!
//! Invariants:
//!  1. Each trade id of a source is emitted at most once, and a missing id is reported as a gap.
//!  2. A book that failed its checksum has no price until a new snapshot passes.
//!  3. No input from a venue stops the process.
//!  4. A fault of one pair never closes its connection; the pair is set aside and retried.
//!
//! Ingestion does not depend on leases or the control plane.

pub mod book;
pub mod candles;
pub mod check;
pub mod connections;
pub mod decimal;
mod delay;
pub mod feed;
mod fields;
pub mod funding;
pub mod history;
pub mod ids;
pub mod intake;
mod lag;
mod lateness;
pub mod liquidity;
pub mod model;
mod next_connection;
pub mod overload;
pub mod pace;
pub mod progress;
pub mod range_set;
pub mod recording;
pub mod region_updates;
pub mod repairer;
pub mod rest;
pub mod sequence;
pub mod series;
pub mod session;
pub mod settings;
mod socket;
pub mod stream;
pub mod tickers;
pub mod venue;
pub mod venue_time;

#[cfg(any(test, feature = "test-util"))]
pub mod test_util;

#[cfg(test)]
mod tests;
