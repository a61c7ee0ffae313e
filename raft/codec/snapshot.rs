//! Encoding of snapshots, and of the applied state that the state store keeps next to the records.
//!
//! A snapshot is one frame: the applied state, then every state machine record in order.

use super::frame::{self, FieldReader, FrameKind, RaftCodecError, put_length_prefixed};
use super::record;
use super::rpc::{get_meta, put_meta};
use crate::types::SnapshotMeta;
use cryptorun_core::machine::Machine;
use cryptorun_core::types::position::Hash;

const VERSION: u16 = 1;

/// The state machine's position in the log, with everything needed to resume applying from there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AppliedState {
    /// The last applied entry, and the membership at that entry.
    pub meta: SnapshotMeta,
    /// The state hash at the last applied entry.
    pub hash: Hash,
}

fn put_applied_state(out: &mut Vec<u8>, state: &AppliedState) -> Result<(), RaftCodecError> {
    put_meta(out, &state.meta)?;
    out.extend_from_slice(&state.hash.0);
    Ok(())
}

fn get_applied_state(fields: &mut FieldReader<'_>) -> Result<AppliedState, RaftCodecError> {
    Ok(AppliedState { meta: get_meta(fields)?, hash: Hash(fields.hash()?) })
}

pub(crate) fn encode_applied_state(state: &AppliedState) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::StoreMeta, VERSION, |out| put_applied_state(out, state))
}

pub(crate) fn decode_applied_state(bytes: &[u8]) -> Result<AppliedState, RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::StoreMeta, VERSION)?);
    let applied_state = get_applied_state(&mut fields)?;
    fields.ensure_fully_read()?;
    Ok(applied_state)
}

pub(crate) fn encode(machine: &Machine, at: &AppliedState) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::Snapshot, VERSION, |out| {
        put_applied_state(out, at)?;
        for key in machine.keys() {
            if let Some(body) = machine.record(&key) {
                put_length_prefixed(out, &record::encode(body)?)?;
            }
        }
        Ok(())
    })
}

/// Returns a snapshot's applied state. Verifies the checksum of the whole snapshot, but decodes no records.
pub(crate) fn decode_snapshot_header(bytes: &[u8]) -> Result<AppliedState, RaftCodecError> {
    get_applied_state(&mut FieldReader(frame::open(bytes, FrameKind::Snapshot, VERSION)?))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<(AppliedState, Machine), RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::Snapshot, VERSION)?);
    let applied_state = get_applied_state(&mut fields)?;
    let mut machine = Machine::default();
    while !fields.0.is_empty() {
        machine.load(record::decode(fields.length_prefixed_bytes()?)?);
    }
    Ok((applied_state, machine))
}
