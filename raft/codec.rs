//! All bytes on disk and between nodes.
//!
//! A frame is `kind u8 | version u16 | length u32 | crc32c u32 | body`, little endian; the
//! checksum covers kind, version, length and body. Variants carry tags that are written here and
//! never reused; payload structs are written by bincode under one fixed configuration. Golden
//! files hold the bytes of every kind: a changed shape is a new version or a new tag, and the old
//! one stays readable.
//!
//! What always holds: decoding consumes exactly its input or fails; it never panics and never
//! allocates more than its limit, whatever the bytes.

pub mod command;
pub mod frame;
pub mod log;
pub mod record;
pub mod rpc;
pub mod snapshot;

pub use frame::{CodecError, Kind};

use cryptorun_core::types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Largest log entry. An API body is 1 MiB at most, and a command is less than its body.
pub const ENTRY_MAX: usize = 2 << 20;
/// Largest message between peers: below the transport's 16 MiB with room for framing.
pub const MESSAGE_MAX: usize = codec::VALUE_MAX;

/// Writes a payload struct after what is in `out`.
pub(crate) fn put<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    Ok(codec::put(out, value)?)
}

/// Reads a payload struct that fills `bytes`.
pub(crate) fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(codec::get(bytes)?)
}

#[cfg(test)]
#[path = "tests/codec.rs"]
mod tests;
