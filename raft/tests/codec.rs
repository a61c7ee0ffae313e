//! Golden tests for every frame kind, and property tests with arbitrary input.
//!
//! Each line of a golden file is `name <tab> hex <tab> value`. The bytes must decode to that value and re-encode to the
//! same bytes. `CRYPTORUN_GOLDEN=write` adds lines for new samples and rewrites the values. The bytes of an existing
//! line never change, because deployed disks and peers have them.

#[path = "samples.rs"]
mod samples;

use super::frame::FrameKind;
use super::log::LogRecord;
use super::rpc::{self, Chunk, ChunkReply, ReadFrom};
use super::snapshot::AppliedState;
use super::*;
use crate::disk_id::DiskId;
use crate::lineage::{LeadershipStart, Lineage};
use crate::types::{
    EntryPayload, LeaderId, LogEntry, LogId, Member, Membership, Payload, SnapshotMeta,
    StoredMembership, Vote,
};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Deny};
use cryptorun_core::model::record::RecordKey;
use cryptorun_core::types::position::Hash;
use openraft::raft::{AppendError, ConflictHint, TransferLeaderError};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Decodes bytes, and returns the value as text together with its re-encoded bytes.
type RoundTripFn = fn(&[u8]) -> Result<(String, Vec<u8>), RaftCodecError>;

fn check_golden_file(file: &str, samples: Vec<(String, Vec<u8>)>, check: RoundTripFn) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
    if std::env::var("CRYPTORUN_GOLDEN").as_deref() == Ok("write") {
        std::fs::write(&path, updated_golden_text(&path, &samples, check)).expect("writes");
    }
    let text = std::fs::read_to_string(&path).expect("the golden file is committed");
    let mut names = BTreeSet::new();
    for line in text.lines() {
        let (name, bytes, value) = split_golden_line(line);
        let (decoded, again) = check(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(decoded, value, "{file}: {name} decodes to something else");
        assert_eq!(hex(&again), hex(&bytes), "{file}: {name} re-encodes to different bytes");
        names.insert(name.to_owned());
    }
    for (name, bytes) in samples {
        assert!(names.contains(&name), "{file} has no line for {name}: {}", hex(&bytes));
    }
}

/// Returns the golden file's lines with their values reformatted, followed by the samples that it lacks.
fn updated_golden_text(
    path: &std::path::Path,
    samples: &[(String, Vec<u8>)],
    check: RoundTripFn,
) -> String {
    let old = std::fs::read_to_string(path).unwrap_or_default();
    let known = old.lines().map(split_golden_line);
    let mut lines: Vec<_> = known.map(|(name, bytes, _)| (name.to_owned(), bytes)).collect();
    for (name, bytes) in samples {
        if !lines.iter().any(|(known, _)| known == name) {
            lines.push((name.clone(), bytes.clone()));
        }
    }
    let shown = lines.iter().map(|(name, bytes)| {
        let (value, _) = check(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        format!("{name}\t{}\t{value}\n", hex(bytes))
    });
    shown.collect()
}

fn split_golden_line(line: &str) -> (&str, Vec<u8>, &str) {
    let mut parts = line.splitn(3, '\t');
    let mut part = || parts.next().expect("three parts");
    (part(), unhex(part()), part())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hex");
    (0..text.len()).step_by(2).map(digits).collect()
}

#[test]
fn commands_keep_their_bytes() {
    let encode = |command| command::encode(&samples::entry(command)).expect("encodes");
    let others = samples::restores().into_iter().chain(samples::signed_changes());
    let named = samples::commands().into_iter().map(|it| (variant_name(&it), it));
    let all = named.chain(others.map(|(name, it)| (name.to_owned(), it)));
    let samples = all.map(|(name, command)| (name, encode(command))).collect();
    check_golden_file("commands.txt", samples, |bytes| {
        let entry = command::decode(bytes)?;
        Ok((format!("{entry:?}"), command::encode(&entry)?))
    });
}

fn variant_name(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[test]
fn records_keep_their_bytes() {
    let encode = |it| (variant_name(&it), record::encode(&it).expect("encodes"));
    let samples: BTreeMap<_, _> = samples::records().into_iter().map(encode).collect();
    check_golden_file("records.txt", samples.into_iter().collect(), |bytes| {
        let record = record::decode(bytes)?;
        Ok((format!("{record:?}"), record::encode(&record)?))
    });
}

/// The bytes are those of the releases up to 0.5.0.
#[test]
fn released_records_are_converted() {
    check_golden_file("records.released.txt", Vec::new(), |bytes| {
        let record = crate::migrate::decode_record(bytes).expect("is converted");
        assert_eq!(record::decode(&record::encode(&record)?)?, record);
        Ok((format!("{record:?}"), bytes.to_vec()))
    });
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 2 }, index)
}

fn membership() -> Membership {
    let member = |name: &str| Member {
        region: "us-east-1".into(),
        name: name.to_owned(),
        raft: "10.0.0.1:7401".to_owned(),
        api: "10.0.0.1:7400".to_owned(),
        disk: None,
    };
    let nodes = BTreeMap::from([(1, member("n1")), (2, member("n2")), (3, member("n3"))]);
    let configs = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
    Membership::new(configs, nodes).expect("is valid")
}

fn entries() -> Vec<LogEntry> {
    let command = samples::commands().pop().expect("there are some");
    let payload = Payload::new(samples::entry(command)).expect("encodes");
    vec![
        LogEntry { log_id: id(3, 7), payload: EntryPayload::Blank },
        LogEntry { log_id: id(3, 8), payload: EntryPayload::Normal(payload) },
        LogEntry { log_id: id(3, 9), payload: EntryPayload::Membership(membership()) },
    ]
}

fn sample_disk_id(number: u64) -> DiskId {
    DiskId::new(number).expect("is not zero")
}

fn membership_entry_with_disk_ids() -> LogEntry {
    let nodes: BTreeMap<u64, Member> = membership()
        .nodes()
        .map(|(id, member)| (*id, Member { disk: Some(sample_disk_id(*id)), ..member.clone() }))
        .collect();
    let members = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("is valid");
    LogEntry { log_id: id(3, 10), payload: EntryPayload::Membership(members) }
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(id(3, 9)),
        last_membership: StoredMembership::new(Some(id(3, 9)), membership()),
    }
}

#[test]
fn log_records_keep_their_bytes() {
    let records = [
        ("version", LogRecord::Version(7)),
        ("vote", LogRecord::Vote(Vote::new_committed(4, 2))),
        ("append", LogRecord::Append(entries())),
        ("truncate", LogRecord::Truncate(None)),
        ("purge", LogRecord::Purge(id(3, 9))),
        ("committed", LogRecord::Committed(Some(id(3, 9)))),
        ("append_with_disks", LogRecord::Append(vec![membership_entry_with_disk_ids()])),
        ("disk", LogRecord::Disk(sample_disk_id(0x0D15_C001))),
        ("peer", LogRecord::Peer { node: 2, batches: 812 }),
    ];
    let encode = |record: &LogRecord| {
        let mut out = Vec::new();
        log::put_record(&mut out, record).map(|()| out)
    };
    let samples =
        records.map(|(name, record)| (name.to_owned(), encode(&record).expect("encodes")));
    check_golden_file("log.txt", samples.into(), |bytes| {
        let record = log::decode_record(bytes)?;
        let mut out = Vec::new();
        log::put_record(&mut out, &record)?;
        Ok((format!("{record:?}"), out))
    });
}

/// Decodes and re-encodes a message according to its frame kind.
fn round_trip_message(bytes: &[u8]) -> Result<(String, Vec<u8>), RaftCodecError> {
    fn describe_and_reencode<T: std::fmt::Debug>(
        value: T,
        again: impl FnOnce(&T) -> Result<Vec<u8>, RaftCodecError>,
    ) -> Result<(String, Vec<u8>), RaftCodecError> {
        let bytes = again(&value)?;
        Ok((format!("{value:?}"), bytes))
    }
    let kind = bytes.first().copied().unwrap_or(0);
    let is = |one: FrameKind| kind == one as u8;
    if is(FrameKind::AppendRequest) {
        describe_and_reencode(rpc::decode_append(bytes)?, rpc::encode_append)
    } else if is(FrameKind::AppendResponse) {
        describe_and_reencode(rpc::decode_append_reply(bytes)?, rpc::encode_append_reply)
    } else if is(FrameKind::VoteRequest) {
        describe_and_reencode(rpc::decode_vote_request(bytes)?, rpc::encode_vote_request)
    } else if is(FrameKind::VoteResponse) {
        describe_and_reencode(rpc::decode_vote_reply(bytes)?, rpc::encode_vote_reply)
    } else if is(FrameKind::SnapshotChunk) {
        describe_and_reencode(rpc::decode_chunk(bytes)?, rpc::encode_chunk)
    } else if is(FrameKind::SnapshotChunkResponse) {
        describe_and_reencode(rpc::decode_chunk_reply(bytes)?, rpc::encode_chunk_reply)
    } else if is(FrameKind::TransferLeader) {
        describe_and_reencode(rpc::decode_transfer(bytes)?, rpc::encode_transfer)
    } else if is(FrameKind::TransferLeaderResponse) {
        describe_and_reencode(rpc::decode_transfer_reply(bytes)?, rpc::encode_transfer_reply)
    } else if is(FrameKind::ReadIndex) {
        describe_and_reencode(rpc::decode_read_index(bytes)?, |lease| {
            rpc::encode_read_index(*lease)
        })
    } else if is(FrameKind::ReadIndexResponse) {
        describe_and_reencode(rpc::decode_read_index_reply(bytes)?, |from| {
            rpc::encode_read_index_reply(*from)
        })
    } else if is(FrameKind::AuditFetch) {
        describe_and_reencode(rpc::decode_audit_fetch(bytes)?, |(from, max)| {
            rpc::encode_audit_fetch(*from, *max)
        })
    } else if is(FrameKind::AuditFetchResponse) {
        describe_and_reencode(rpc::decode_audit_entries(bytes)?, |bodies| {
            rpc::encode_audit_entries(bodies)
        })
    } else if is(FrameKind::Progress) {
        describe_and_reencode(rpc::decode_progress(bytes)?, rpc::encode_progress)
    } else if is(FrameKind::StoreMeta) {
        describe_and_reencode(snapshot::decode_applied_state(bytes)?, |state| {
            snapshot::encode_applied_state(state)
        })
    } else if is(FrameKind::Snapshot) {
        describe_and_reencode(snapshot::decode(bytes)?, |(at, machine)| {
            snapshot::encode(machine, at)
        })
    } else {
        describe_and_reencode(rpc::decode_opaque(bytes, FrameKind::Forward)?.to_vec(), |body| {
            rpc::encode_opaque(FrameKind::Forward, body)
        })
    }
}

#[test]
fn messages_and_snapshots_keep_their_bytes() {
    let vote = Vote::new_committed(4, 2);
    let applied_state = AppliedState { meta: meta(), hash: Hash([9; 32]), ..Default::default() };
    let starts = [(id(2, 0), Some(77)), (id(3, 9), None)];
    let starts = starts.map(|(first, fingerprint)| LeadershipStart { first, fingerprint });
    let with_lineage = AppliedState { lineage: Lineage(starts.into()), ..applied_state.clone() };
    let history = rpc::HistoryReport {
        end: with_lineage.end(),
        differs: true,
        is_first: false,
        is_outvoted: true,
        has_quorum: false,
    };
    let read_from = |leadership| ReadFrom { index: 9, term: 4, leadership };
    let conflict = |hint| Err(AppendError::Conflict { log_id: id(3, 9), hint });
    let mut machine = Machine::default();
    samples::records().into_iter().for_each(|record| machine.load(record));
    let append = rpc::AppendRequest {
        vote,
        prev_log_id: Some(id(2, 6)),
        leader_commit: None,
        entries: entries(),
    };
    let mut ask = rpc::RequestVote::new(Vote::new(5, 2), Some(id(3, 9)));
    ask.leadership_transfer_from = Some(Vote::new_committed(3, 2));
    let voted = rpc::VoteReply { vote, vote_granted: true, last_log_id: Some(id(3, 9)) };
    let progress = rpc::Progress {
        own_batches: Some(7),
        peer_batches: 812,
        applied: 9,
        condition: Some(cryptorun_core::model::node_condition::NodeCondition::Behind),
        wants_floor: true,
        floor: Some(rpc::Floor { vote, last: Some(id(3, 9)) }),
        history,
    };
    let chunk = Chunk { vote, meta: meta(), total: 10, offset: 4, bytes: b"piece".to_vec() };
    let changed = TransferLeaderError::VoteChanged { expected: vote, actual: Vote::new(5, 1) };
    let unflushed = TransferLeaderError::LogNotFlushed { expected: Some(id(3, 9)), actual: None };
    let audited: Vec<_> = machine.audit().values().take(2).cloned().collect();
    let samples = [
        ("append", rpc::encode_append(&append)),
        ("appended", rpc::encode_append_reply(&Ok(Some(id(3, 9))))),
        ("appended conflict", rpc::encode_append_reply(&conflict(None))),
        (
            "conflict with hint",
            rpc::encode_append_reply(&conflict(Some(ConflictHint::new(vec![id(2, 6)])))),
        ),
        ("appended higher", rpc::encode_append_reply(&Err(AppendError::HigherVote(vote)))),
        ("ask vote", rpc::encode_vote_request(&ask)),
        ("voted", rpc::encode_vote_reply(&voted)),
        ("progress", rpc::encode_progress(&progress)),
        ("chunk", rpc::encode_chunk(&chunk)),
        ("taken next", rpc::encode_chunk_reply(&ChunkReply::Next(9))),
        ("taken done", rpc::encode_chunk_reply(&ChunkReply::Done(vote))),
        ("transfer", rpc::encode_transfer(&rpc::LeaderTransfer::new(vote, 3, Some(id(3, 9))))),
        ("transferred", rpc::encode_transfer_reply(&Ok(()))),
        ("transferred changed", rpc::encode_transfer_reply(&Err(changed))),
        ("transferred unflushed", rpc::encode_transfer_reply(&Err(unflushed))),
        ("read index", rpc::encode_read_index(true)),
        ("read from", rpc::encode_read_index_reply(read_from(None))),
        ("read from with leadership", rpc::encode_read_index_reply(read_from(Some(starts[0])))),
        ("audit fetch", rpc::encode_audit_fetch(5, 100)),
        ("audit bodies", rpc::encode_audit_entries(&audited)),
        ("forward", rpc::encode_opaque(FrameKind::Forward, b"opaque")),
        ("standing", snapshot::encode_applied_state(&with_lineage)),
        ("snapshot", snapshot::encode(&machine, &with_lineage)),
    ];
    let samples = samples.map(|(name, bytes)| (name.to_owned(), bytes.expect("encodes")));
    check_golden_file("messages.txt", samples.into(), round_trip_message);
}

/// Runs every decoder on the bytes.
fn decode_everything(bytes: &[u8]) {
    drop(command::decode(bytes));
    drop(crate::migrate::decode_record(bytes));
    drop(log::decode_record(bytes));
    drop(round_trip_message(bytes));
    drop(snapshot::decode(bytes));
    drop(snapshot::decode_applied_state(bytes));
}

const KINDS: [FrameKind; 21] = [
    FrameKind::Command,
    FrameKind::Record,
    FrameKind::Snapshot,
    FrameKind::StoreMeta,
    FrameKind::LogVote,
    FrameKind::LogAppend,
    FrameKind::LogTruncate,
    FrameKind::LogPurge,
    FrameKind::LogCommitted,
    FrameKind::LogDisk,
    FrameKind::AppendRequest,
    FrameKind::AppendResponse,
    FrameKind::VoteRequest,
    FrameKind::VoteResponse,
    FrameKind::SnapshotChunk,
    FrameKind::SnapshotChunkResponse,
    FrameKind::TransferLeader,
    FrameKind::TransferLeaderResponse,
    FrameKind::ReadIndex,
    FrameKind::AuditFetch,
    FrameKind::AuditFetchResponse,
];

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        decode_everything(&bytes);
    }

    #[test]
    fn arbitrary_bodies_in_good_frames_never_panic(
        kind in 0..KINDS.len(), version in 1..=3u16, body in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let bytes = frame::wrap(KINDS[kind], version, &body).expect("encodes");
        decode_everything(&bytes);
    }

    /// Corrupts one byte of a command, and wraps the result in a frame with a valid checksum.
    #[test]
    fn corrupted_commands_never_panic(which in 0usize..24, at in any::<prop::sample::Index>(), byte: u8) {
        let entry = samples::entry(samples::commands().swap_remove(which));
        let good = command::encode(&entry).expect("encodes");
        let mut body = good[frame::HEADER_BYTES..].to_vec();
        let at = at.index(body.len());
        body[at] = byte;
        let bytes = frame::wrap(FrameKind::Command, command::VERSION, &body).expect("encodes");
        decode_everything(&bytes);
    }
}

#[test]
fn a_command_too_large_for_the_log_is_refused() {
    let reason = "x".repeat(ENTRY_MAX);
    let deny = Deny { promotion: cryptorun_core::model::promotion::PromotionId(1), reason };
    let result = Payload::new(samples::entry(Command::Deny(deny)));
    assert!(matches!(result, Err(RaftCodecError::TooLarge { .. })));
}

#[test]
fn record_keys_are_unique_and_numbers_sort_as_numbers() {
    let key = |number| record::encode_key(&RecordKey::Audit(number)).expect("encodes");
    assert!(key(9) < key(10) && key(255) < key(256));
    assert_ne!(key(9), record::encode_key(&RecordKey::Review(9)).expect("encodes"));
}
