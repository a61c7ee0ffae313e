//! Encoding of snapshots, and of the applied state that the state store keeps next to the records.
//!
//! A snapshot is one frame: the applied state, then every state machine record in order.

use super::frame::{self, FieldReader, FrameKind, RaftCodecError, put_length_prefixed};
use super::log::{get_log_id, put_log_id};
use super::record;
use super::rpc::{get_meta, put_meta};
use crate::lineage::{HistoryEnd, LEADERSHIPS_KEPT, LeadershipStart, Lineage};
use crate::types::SnapshotMeta;
use cryptorun_core::machine::Machine;
use cryptorun_core::types::position::Hash;

/// The state machine's position in the log, with everything needed to resume applying from there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AppliedState {
    /// The last applied entry, and the membership at that entry.
    pub meta: SnapshotMeta,
    /// The state hash at the last applied entry.
    pub hash: Hash,
    pub lineage: Lineage,
}

impl AppliedState {
    pub fn end(&self) -> Option<HistoryEnd> {
        let (id, leadership) = (self.meta.last_log_id?, self.lineage.0.back().copied());
        Some(HistoryEnd { id, hash: self.hash, leadership })
    }

    /// Returns whether this history and the one that ends at `other` provably cannot both be committed.
    pub fn contradicts(&self, other: &HistoryEnd) -> bool {
        let Some(own) = self.meta.last_log_id else { return false };
        if other.id.index > own.index {
            return other.id.leader_id < own.leader_id;
        }
        other.id > own
            || other.id.index == own.index && (other.id, other.hash) != (own, self.hash)
            || self.lineage.contradicts(other.id, other.leadership)
    }
}

const VERSION: u16 = 3;

fn put_applied_state(out: &mut Vec<u8>, state: &AppliedState) -> Result<(), RaftCodecError> {
    const { assert!(LEADERSHIPS_KEPT <= u8::MAX as usize) };
    put_meta(out, &state.meta)?;
    out.extend_from_slice(&state.hash.0);
    out.push(state.lineage.0.len() as u8);
    state.lineage.0.iter().for_each(|start| put_leadership_start(out, start));
    Ok(())
}

/// Opens a frame, and returns its applied state and the fields that follow.
fn get_applied_state(
    bytes: &[u8],
    kind: FrameKind,
) -> Result<(AppliedState, FieldReader<'_>), RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, kind, VERSION)?);
    let (meta, hash) = (get_meta(&mut fields)?, Hash(fields.hash()?));
    let count = fields.u8()?;
    let starts = (0..count).map(|_| get_leadership_start(&mut fields)).collect::<Result<_, _>>()?;
    Ok((AppliedState { meta, hash, lineage: Lineage(starts) }, fields))
}

pub(super) fn put_leadership_start(out: &mut Vec<u8>, start: &LeadershipStart) {
    put_log_id(out, &start.first);
    out.extend_from_slice(&start.fingerprint.unwrap_or(0).to_le_bytes());
}

pub(super) fn get_leadership_start(
    fields: &mut FieldReader<'_>,
) -> Result<LeadershipStart, RaftCodecError> {
    let (first, fingerprint) = (get_log_id(fields)?, fields.u64()?);
    Ok(LeadershipStart { first, fingerprint: (fingerprint != 0).then_some(fingerprint) })
}

pub(crate) fn encode_applied_state(state: &AppliedState) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::StoreMeta, VERSION, |out| put_applied_state(out, state))
}

pub(crate) fn decode_applied_state(bytes: &[u8]) -> Result<AppliedState, RaftCodecError> {
    let (applied_state, fields) = get_applied_state(bytes, FrameKind::StoreMeta)?;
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
    Ok(get_applied_state(bytes, FrameKind::Snapshot)?.0)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<(AppliedState, Machine), RaftCodecError> {
    let (applied_state, mut fields) = get_applied_state(bytes, FrameKind::Snapshot)?;
    let mut machine = Machine::default();
    while !fields.0.is_empty() {
        machine.load(record::decode(fields.length_prefixed_bytes()?)?);
    }
    Ok((applied_state, machine))
}
