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
    ("raft_command", |bytes| decode_raw_and_framed(FrameKind::Command, bytes, read_command)),
    ("raft_record", |bytes| decode_raw_and_framed(FrameKind::Record, bytes, read_record)),
    ("raft_snapshot", |bytes| {
        decode_raw_and_framed(FrameKind::Snapshot, bytes, |b| discard(snapshot::decode(b)))
    }),
    ("raft_standing", |bytes| {
        decode_raw_and_framed(FrameKind::StoreMeta, bytes, |b| {
            discard(snapshot::decode_applied_state(b))
        })
    }),
    ("raft_audit", |bytes| decode_raw_and_framed(FrameKind::Audit, bytes, read_audit)),
    ("raft_log", raft_log),
    ("raft_append", |bytes| {
        decode_raw_and_framed(FrameKind::AppendRequest, bytes, |b| discard(rpc::decode_append(b)))
    }),
    ("raft_messages", raft_messages),
    ("raft_envelope", raft_envelope),
];

/// Calls `read` on the raw bytes, then on a valid frame that has them as its body.
fn decode_raw_and_framed(kind: FrameKind, bytes: &[u8], read: fn(&[u8])) {
    read(bytes);
    let framed = frame::frame(kind, 1, |out| {
        out.extend_from_slice(bytes);
        Ok(())
    });
    if let Ok(framed) = framed {
        read(&framed);
    }
}

fn discard<T>(_read: Result<T, RaftCodecError>) {}

fn read_command(bytes: &[u8]) {
    if let Ok(entry) = command::decode(bytes) {
        let again = command::encode(&entry).and_then(|bytes| command::decode(&bytes));
        assert_eq!(again, Ok(entry));
    }
}

fn read_record(bytes: &[u8]) {
    if let Ok(record) = record::decode(bytes) {
        let again = record::encode(&record).and_then(|bytes| record::decode(&bytes));
        assert_eq!(again, Ok(record));
    }
}

fn read_audit(bytes: &[u8]) {
    let body = frame::open(bytes, FrameKind::Audit, 1);
    discard(body.and_then(codec::get::<AuditEntry>));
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
    let kinds = [
        FrameKind::LogVote,
        FrameKind::LogAppend,
        FrameKind::LogTruncate,
        FrameKind::LogPurge,
        FrameKind::LogCommitted,
        FrameKind::LogDisk,
        FrameKind::LogPeer,
    ];
    decode_raw_and_framed(kinds[usize::from(*first) % kinds.len()], body, read);
}

/// Uses the first byte to select the message type, and decodes the rest as that message.
fn raft_messages(bytes: &[u8]) {
    let Some((first, body)) = bytes.split_first() else { return };
    decode_raw_and_framed(FrameKind::Progress, body, |b| discard(rpc::decode_progress(b)));
    match first % 12 {
        0 => decode_raw_and_framed(FrameKind::AppendResponse, body, |b| {
            discard(rpc::decode_append_reply(b))
        }),
        1 => decode_raw_and_framed(FrameKind::VoteRequest, body, |b| {
            discard(rpc::decode_vote_request(b))
        }),
        2 => decode_raw_and_framed(FrameKind::VoteResponse, body, |b| {
            discard(rpc::decode_vote_reply(b))
        }),
        3 => {
            decode_raw_and_framed(FrameKind::SnapshotChunk, body, |b| discard(rpc::decode_chunk(b)))
        }
        4 => decode_raw_and_framed(FrameKind::SnapshotChunkResponse, body, |b| {
            discard(rpc::decode_chunk_reply(b))
        }),
        5 => decode_raw_and_framed(FrameKind::TransferLeader, body, |b| {
            discard(rpc::decode_transfer(b))
        }),
        6 => decode_raw_and_framed(FrameKind::TransferLeaderResponse, body, |b| {
            discard(rpc::decode_transfer_reply(b))
        }),
        7 => decode_raw_and_framed(FrameKind::ReadIndex, body, |b| {
            discard(rpc::decode_read_index(b))
        }),
        8 => decode_raw_and_framed(FrameKind::ReadIndexResponse, body, |b| {
            discard(rpc::decode_read_index_reply(b))
        }),
        9 => decode_raw_and_framed(FrameKind::AuditFetch, body, |b| {
            discard(rpc::decode_audit_fetch(b))
        }),
        10 => decode_raw_and_framed(FrameKind::AuditFetchResponse, body, |b| {
            discard(rpc::decode_audit_entries(b))
        }),
        _ => decode_raw_and_framed(FrameKind::Forward, body, |b| {
            discard(rpc::decode_opaque(b, FrameKind::Forward).map(drop))
        }),
    }
}

fn raft_envelope(bytes: &[u8]) {
    let disks = MemberDisks::new(DiskId::generate(&SeededRandom::new(1)));
    let _ = disks.open_envelope(1, Bytes::copy_from_slice(bytes));
}
