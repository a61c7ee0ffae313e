//! Fuzzing entry points for every decoder in this crate, used by `chaos/fuzz`.
//!
//! Each decoder receives the input twice: unchanged, and wrapped in a frame with a valid checksum.

use crate::codec::frame::{self, FrameKind, RaftCodecError};
use crate::codec::{self, command, log, record, rpc, snapshot};
use crate::disk_id::{DiskId, MemberDisks};
use bytes::Bytes;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_platform::decoders::Decoder;
use cryptorun_platform::random::SeededRandom;

pub const ALL: &[(&str, Decoder)] = &[
    ("raft_command", |bytes| fuzz(FrameKind::Command, bytes, read_command)),
    ("raft_record", |bytes| fuzz(FrameKind::Record, bytes, read_record)),
    ("raft_snapshot", |bytes| fuzz(FrameKind::Snapshot, bytes, snapshot::decode)),
    ("raft_standing", |bytes| fuzz(FrameKind::StoreMeta, bytes, snapshot::decode_applied_state)),
    ("raft_audit", |bytes| fuzz(FrameKind::Audit, bytes, read_audit)),
    ("raft_log", raft_log),
    ("raft_append", |bytes| fuzz(FrameKind::AppendRequest, bytes, rpc::decode_append)),
    ("raft_messages", raft_messages),
    ("raft_envelope", raft_envelope),
];

/// Calls `read` on the raw bytes, then on valid frames that have them as their body.
fn fuzz<T>(kind: FrameKind, bytes: &[u8], read: fn(&[u8]) -> T) {
    read(bytes);
    for framed in [1, 2, 3].into_iter().flat_map(|version| frame::wrap(kind, version, bytes)) {
        read(&framed);
    }
}

fn read_command(bytes: &[u8]) {
    if let Ok(entry) = command::decode(bytes) {
        let again = command::encode(&entry).and_then(|bytes| command::decode(&bytes));
        assert_eq!(again, Ok(entry));
    }
}

fn read_record(bytes: &[u8]) {
    if let Ok(record) = crate::migrate::decode_record(bytes) {
        let again = record::encode(&record).and_then(|bytes| record::decode(&bytes));
        assert_eq!(again, Ok(record));
    }
}

fn read_audit(bytes: &[u8]) -> Result<AuditEntry, RaftCodecError> {
    codec::get(frame::open(bytes, FrameKind::Audit, 1)?)
}

fn raft_log(bytes: &[u8]) {
    let read: fn(&[u8]) = |bytes| {
        if let Ok(record) = log::decode_record(bytes) {
            let mut out = Vec::new();
            assert_eq!(log::put_record(&mut out, &record), Ok(()));
            assert!(log::decode_record(&out).is_ok(), "{record:?} does not read back");
        }
    };
    read(bytes);
    let Some((first, body)) = bytes.split_first() else { return };
    let kinds = log::RECORD_KINDS;
    fuzz(kinds[usize::from(*first) % kinds.len()], body, read);
}

/// Uses the first byte to select the message type, and decodes the rest as that message.
fn raft_messages(bytes: &[u8]) {
    let Some((first, body)) = bytes.split_first() else { return };
    fuzz(FrameKind::Progress, body, rpc::decode_progress);
    fuzz(FrameKind::Offer, body, crate::migrate::takeover::decode_offer);
    match first % 12 {
        0 => fuzz(FrameKind::AppendResponse, body, rpc::decode_append_reply),
        1 => fuzz(FrameKind::VoteRequest, body, rpc::decode_vote_request),
        2 => fuzz(FrameKind::VoteResponse, body, rpc::decode_vote_reply),
        3 => fuzz(FrameKind::SnapshotChunk, body, rpc::decode_chunk),
        4 => fuzz(FrameKind::SnapshotChunkResponse, body, rpc::decode_chunk_reply),
        5 => fuzz(FrameKind::TransferLeader, body, rpc::decode_transfer),
        6 => fuzz(FrameKind::TransferLeaderResponse, body, rpc::decode_transfer_reply),
        7 => fuzz(FrameKind::ReadIndex, body, rpc::decode_read_index),
        8 => fuzz(FrameKind::ReadIndexResponse, body, rpc::decode_read_index_reply),
        9 => fuzz(FrameKind::AuditFetch, body, rpc::decode_audit_fetch),
        10 => fuzz(FrameKind::AuditFetchResponse, body, rpc::decode_audit_entries),
        _ => fuzz(FrameKind::Forward, body, |b| rpc::decode_opaque(b, FrameKind::Forward).is_ok()),
    }
}

fn raft_envelope(bytes: &[u8]) {
    let disks = MemberDisks::new(DiskId::generate(&SeededRandom::new(1)));
    let _ = disks.open_envelope(1, Bytes::copy_from_slice(bytes));
}
