//! Byte-for-byte replication of a fenced log between regions.
//!
//! A follower that needs records which have been deleted copies a snapshot of the rows instead.

pub mod access;
pub mod follower;
pub mod forks;
pub mod outlets;
pub mod peers;
pub mod probe;
pub mod protocol;
pub mod server;
pub mod snapshots;
#[cfg(test)]
mod tests;
