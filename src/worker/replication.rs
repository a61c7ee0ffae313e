//! Copies of a fenced log in other regions, byte for byte: `follower.rs` asks, `server.rs` answers, in the words
//! of `protocol.rs`; `peers.rs` knows where the others are. Who lacks records that are gone
//! everywhere gets the rows as they stand (`copies.rs`).

pub mod access;
pub mod copies;
pub mod follower;
pub mod forks;
pub mod peers;
pub mod probe;
pub mod protocol;
pub mod server;
#[cfg(test)]
mod tests;
