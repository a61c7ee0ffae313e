//! Encoding of commands in Raft log entries.
//!
//! The body of a `Command` frame is `tag u16 | length u32 | head | payload`. The head (stamp, actor, via, request) and
//! the payload struct use bincode. The tags are defined in [`cryptorun_core::model::command::codec`].

use super::frame::{self, FieldReader, FrameKind, RaftCodecError, put_length_prefixed};
use super::{ENTRY_MAX, get, put};
use cryptorun_core::model::command::Entry;
pub use cryptorun_core::model::command::codec::{TAGS, tag};
use cryptorun_core::model::command::codec::{get_payload, put_payload};
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::Stamp;
use serde::{Deserialize, Serialize};

const VERSION: u16 = 1;

#[derive(Serialize, Deserialize)]
struct Head {
    stamp: Stamp,
    actor: Actor,
    via: Option<u64>,
    request: Option<RequestKey>,
}

/// # Errors
/// The encoded entry would exceed [`ENTRY_MAX`].
pub fn encode(entry: &Entry) -> Result<Vec<u8>, RaftCodecError> {
    let (actor, request) = (entry.actor.clone(), entry.request.clone());
    let head = Head { stamp: entry.stamp, actor, via: entry.via, request };
    let bytes = frame::frame(FrameKind::Command, VERSION, |out| {
        out.extend_from_slice(&tag(&entry.command).to_le_bytes());
        let mut head_bytes = Vec::with_capacity(64);
        put(&mut head_bytes, &head)?;
        put_length_prefixed(out, &head_bytes)?;
        Ok(put_payload(out, &entry.command)?)
    })?;
    frame::ensure_size(bytes.len(), ENTRY_MAX)?;
    Ok(bytes)
}

/// # Errors
/// The bytes are not an entry that this version can decode.
pub fn decode(bytes: &[u8]) -> Result<Entry, RaftCodecError> {
    frame::ensure_size(bytes.len(), ENTRY_MAX)?;
    let mut fields = FieldReader(frame::open(bytes, FrameKind::Command, VERSION)?);
    let tag = fields.u16()?;
    let Head { stamp, actor, via, request } = get(fields.length_prefixed_bytes()?)?;
    Ok(Entry { stamp, actor, via, request, command: get_payload(tag, fields.rest())? })
}
