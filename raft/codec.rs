//! Binary encoding of everything that a node writes to disk or sends to a peer.
//!
//! A frame is `kind u8 | version u16 | length u32 | crc32c u32 | body`, little endian; the checksum covers kind,
//! version, length and body. Commands and records have named fields. Golden files pin the bytes of every kind: a changed
//! layout needs a new cluster version, and [`crate::migrate`] reads the old one.
//!
//! Invariant: for any input, decoding consumes exactly that input or fails. It never panics and never allocates more
//! than its limit.

pub mod command;
pub mod frame;
pub mod log;
pub mod record;
pub mod rpc;
pub mod snapshot;

pub use frame::{FrameKind, RaftCodecError};

use cryptorun_core::types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of a log entry. An API request body is at most 1 MiB, and its command is smaller than that.
pub const ENTRY_MAX: usize = 2 << 20;
/// Maximum size of a message between peers: below the transport's 16 MiB, with room for framing.
pub const MESSAGE_MAX: usize = codec::VALUE_MAX;

/// Appends the encoding of a payload struct to `out`.
pub(crate) fn put<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), RaftCodecError> {
    Ok(codec::put(out, value)?)
}

/// Decodes a payload struct that must span all of `bytes`.
pub(crate) fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RaftCodecError> {
    Ok(codec::get(bytes)?)
}

#[cfg(test)]
#[path = "tests/codec.rs"]
mod tests;
