//! Encoding of commands in Raft log entries: a frame whose body is the [`Entry`] with named fields.

use super::ENTRY_MAX;
use super::frame::{self, FrameKind, RaftCodecError};
use cryptorun_core::model::command::Entry;
use cryptorun_core::types::codec::{get_named, put_named};

pub(crate) const VERSION: u16 = 2;

/// # Errors
/// The encoded entry would exceed [`ENTRY_MAX`].
pub fn encode(entry: &Entry) -> Result<Vec<u8>, RaftCodecError> {
    let bytes = frame::frame(FrameKind::Command, VERSION, |out| Ok(put_named(out, entry)?))?;
    frame::ensure_size(bytes.len(), ENTRY_MAX)?;
    Ok(bytes)
}

/// # Errors
/// The bytes are not an entry that this version can decode.
pub fn decode(bytes: &[u8]) -> Result<Entry, RaftCodecError> {
    frame::ensure_size(bytes.len(), ENTRY_MAX)?;
    Ok(get_named(frame::open(bytes, FrameKind::Command, VERSION)?)?)
}
