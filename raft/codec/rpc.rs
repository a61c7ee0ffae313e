//! Encoding of messages between nodes. Each message is one frame, and the transport identifies the sender.

use super::frame::{self, FieldReader, FrameKind, RaftCodecError, put_length_prefixed};
use super::log::{
    get_entries, get_log_id, get_log_id_opt, get_membership, get_vote, put_entries, put_log_id,
    put_log_id_opt, put_membership, put_vote,
};
use super::snapshot::{get_leadership_start, put_leadership_start};
use super::{MESSAGE_MAX, get, put};
use crate::lineage::{HistoryEnd, LeadershipStart};
use crate::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::position::Hash;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

const VERSION: u16 = 1;

pub(crate) type AppendRequest = AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendReply = AppendResult<TypeConfig>;
pub(crate) type RequestVote = VoteRequest<TypeConfig>;
pub(crate) type VoteReply = VoteResponse<TypeConfig>;
pub(crate) type LeaderTransfer = TransferLeaderRequest<TypeConfig>;
pub(crate) type TransferReply = TransferLeaderResponse<TypeConfig>;

/// One chunk of a snapshot. Every chunk carries the vote and metadata that identify its snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Chunk {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    /// Size of the whole snapshot in bytes.
    pub total: u64,
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// The receiver's response to a snapshot chunk.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ChunkReply {
    /// The sender should continue from this offset.
    Next(u64),
    /// The transfer is over: the snapshot is installed, or the receiver knows a newer leader. The receiver's vote tells
    /// the two cases apart.
    Done(Vote),
}

/// The log index that a follower must have applied before it serves a read, and the term in which the leader confirmed
/// that index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadFrom {
    pub index: u64,
    pub term: u64,
    /// The beginning of that term's leadership. `None` if the leader has forgotten it.
    pub leadership: Option<LeadershipStart>,
}

/// The message with which nodes detect a restored disk ([`crate::recovery`]) and tell each other their condition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Progress {
    /// The number of write batches that the sender's Raft log has synced. `None` until the sender knows that its disk
    /// was not restored from a backup.
    pub own_batches: Option<u64>,
    /// The number of write batches that the receiver's Raft log has synced, as the sender remembers it.
    pub peer_batches: u64,
    pub applied: u64,
    pub condition: Option<NodeCondition>,
    /// Set by a node with a restored disk to ask for the leader's vote and last log id ([`Floor`]).
    pub wants_floor: bool,
    pub floor: Option<Floor>,
    pub history: HistoryReport,
}

/// The part of a [`Progress`] message with which nodes compare their histories ([`crate::divergence`]).
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct HistoryReport {
    pub end: Option<HistoryEnd>,
    /// Whether the sender has found that its history and the receiver's contradict each other.
    pub differs: bool,
    /// Whether the sender has had no response from the receiver since it started.
    pub is_first: bool,
    pub is_outvoted: bool,
    pub has_quorum: bool,
}

/// The vote and last log id of a leader that a quorum has confirmed. A node with a restored disk must reach both before
/// it votes again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Floor {
    pub vote: Vote,
    pub last: Option<LogId>,
}

pub(crate) fn encode_append(request: &AppendRequest) -> Result<Vec<u8>, RaftCodecError> {
    let bytes = frame::frame(FrameKind::AppendRequest, VERSION, |out| {
        put_vote(out, &request.vote);
        put_log_id_opt(out, request.prev_log_id.as_ref());
        put_log_id_opt(out, request.leader_commit.as_ref());
        put_entries(out, &request.entries)
    })?;
    frame::ensure_size(bytes.len(), MESSAGE_MAX)?;
    Ok(bytes)
}

pub(crate) fn decode_append(bytes: &[u8]) -> Result<AppendRequest, RaftCodecError> {
    decode_message(bytes, FrameKind::AppendRequest, |fields| {
        Ok(AppendRequest {
            vote: get_vote(fields)?,
            prev_log_id: get_log_id_opt(fields)?,
            leader_commit: get_log_id_opt(fields)?,
            entries: get_entries(fields)?,
        })
    })
}

pub(crate) fn encode_append_reply(reply: &AppendReply) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::AppendResponse, VERSION, |out| {
        match reply {
            Ok(id) => {
                out.push(0);
                put_log_id_opt(out, id.as_ref());
            }
            Err(AppendError::Conflict { log_id, hint: None }) => {
                out.push(1);
                put_log_id(out, log_id);
            }
            Err(AppendError::Conflict { log_id, hint: Some(hint) }) => {
                out.push(3);
                put_log_id(out, log_id);
                hint.log_ids.iter().for_each(|id| put_log_id(out, id));
            }
            Err(AppendError::HigherVote(vote)) => {
                out.push(2);
                put_vote(out, vote);
            }
        }
        Ok(())
    })
}

pub(crate) fn decode_append_reply(bytes: &[u8]) -> Result<AppendReply, RaftCodecError> {
    decode_message(bytes, FrameKind::AppendResponse, |fields| {
        Ok(match fields.u8()? {
            0 => Ok(get_log_id_opt(fields)?),
            1 => Err(AppendError::Conflict { log_id: get_log_id(fields)?, hint: None }),
            2 => Err(AppendError::HigherVote(get_vote(fields)?)),
            3 => {
                let (log_id, mut log_ids) = (get_log_id(fields)?, Vec::new());
                while !fields.0.is_empty() {
                    log_ids.push(get_log_id(fields)?);
                }
                Err(AppendError::Conflict { log_id, hint: Some(ConflictHint::new(log_ids)) })
            }
            tag => return Err(RaftCodecError::Tag { what: "append answer", tag: tag.into() }),
        })
    })
}

pub(crate) fn encode_vote_request(request: &RequestVote) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::VoteRequest, VERSION, |out| {
        put_vote(out, &request.vote);
        put_log_id_opt(out, request.last_log_id.as_ref());
        out.push(u8::from(request.leadership_transfer_from.is_some()));
        Ok(())
    })
}

pub(crate) fn decode_vote_request(bytes: &[u8]) -> Result<RequestVote, RaftCodecError> {
    decode_message(bytes, FrameKind::VoteRequest, |fields| {
        let mut request = RequestVote::new(get_vote(fields)?, get_log_id_opt(fields)?);
        // The target of a transfer campaigns only once it has the leader's whole log, which ends with an entry of that
        // leader. So a flag is enough to name the leader, whichever program sent it.
        let leader = request.last_log_id.map(|id| id.leader_id);
        request.leadership_transfer_from = match fields.flag("transfer")? {
            true => leader.map(|it| Vote::new_committed(it.term, it.node_id)),
            false => None,
        };
        Ok(request)
    })
}

pub(crate) fn encode_vote_reply(reply: &VoteReply) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::VoteResponse, VERSION, |out| {
        put_vote(out, &reply.vote);
        out.push(u8::from(reply.vote_granted));
        put_log_id_opt(out, reply.last_log_id.as_ref());
        Ok(())
    })
}

pub(crate) fn decode_vote_reply(bytes: &[u8]) -> Result<VoteReply, RaftCodecError> {
    decode_message(bytes, FrameKind::VoteResponse, |fields| {
        Ok(VoteReply {
            vote: get_vote(fields)?,
            vote_granted: fields.flag("granted")?,
            last_log_id: get_log_id_opt(fields)?,
        })
    })
}

pub(crate) fn encode_chunk(chunk: &Chunk) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::SnapshotChunk, VERSION, |out| {
        put_vote(out, &chunk.vote);
        put_meta(out, &chunk.meta)?;
        out.extend_from_slice(&chunk.total.to_le_bytes());
        out.extend_from_slice(&chunk.offset.to_le_bytes());
        put_length_prefixed(out, &chunk.bytes)
    })
}

pub(crate) fn decode_chunk(bytes: &[u8]) -> Result<Chunk, RaftCodecError> {
    decode_message(bytes, FrameKind::SnapshotChunk, |fields| {
        Ok(Chunk {
            vote: get_vote(fields)?,
            meta: get_meta(fields)?,
            total: fields.u64()?,
            offset: fields.u64()?,
            bytes: fields.length_prefixed_bytes()?.to_vec(),
        })
    })
}

pub(crate) fn encode_chunk_reply(reply: &ChunkReply) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::SnapshotChunkResponse, VERSION, |out| {
        match reply {
            ChunkReply::Next(offset) => {
                out.push(0);
                out.extend_from_slice(&offset.to_le_bytes());
            }
            ChunkReply::Done(vote) => {
                out.push(1);
                put_vote(out, vote);
            }
        }
        Ok(())
    })
}

pub(crate) fn decode_chunk_reply(bytes: &[u8]) -> Result<ChunkReply, RaftCodecError> {
    decode_message(bytes, FrameKind::SnapshotChunkResponse, |fields| {
        Ok(match fields.u8()? {
            0 => ChunkReply::Next(fields.u64()?),
            1 => ChunkReply::Done(get_vote(fields)?),
            tag => return Err(RaftCodecError::Tag { what: "snapshot answer", tag: tag.into() }),
        })
    })
}

pub(crate) fn encode_transfer(request: &LeaderTransfer) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::TransferLeader, VERSION, |out| {
        put_vote(out, request.from_leader());
        out.extend_from_slice(&request.to_node_id().to_le_bytes());
        put_log_id_opt(out, request.last_log_id());
        Ok(())
    })
}

pub(crate) fn decode_transfer(bytes: &[u8]) -> Result<LeaderTransfer, RaftCodecError> {
    decode_message(bytes, FrameKind::TransferLeader, |fields| {
        Ok(LeaderTransfer::new(get_vote(fields)?, fields.u64()?, get_log_id_opt(fields)?))
    })
}

pub(crate) fn encode_transfer_reply(reply: &TransferReply) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::TransferLeaderResponse, VERSION, |out| {
        match reply {
            Ok(()) => out.push(0),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                out.push(1);
                put_vote(out, expected);
                put_vote(out, actual);
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                out.push(2);
                put_log_id_opt(out, expected.as_ref());
                put_log_id_opt(out, actual.as_ref());
            }
        }
        Ok(())
    })
}

pub(crate) fn decode_transfer_reply(bytes: &[u8]) -> Result<TransferReply, RaftCodecError> {
    decode_message(bytes, FrameKind::TransferLeaderResponse, |fields| {
        Ok(match fields.u8()? {
            0 => Ok(()),
            1 => Err(TransferLeaderError::VoteChanged {
                expected: get_vote(fields)?,
                actual: get_vote(fields)?,
            }),
            2 => Err(TransferLeaderError::LogNotFlushed {
                expected: get_log_id_opt(fields)?,
                actual: get_log_id_opt(fields)?,
            }),
            tag => return Err(RaftCodecError::Tag { what: "transfer answer", tag: tag.into() }),
        })
    })
}

/// Encodes a read index request. If `lease` is set, the leader may rely on its leader lease.
pub(crate) fn encode_read_index(lease: bool) -> Result<Vec<u8>, RaftCodecError> {
    frame::wrap(FrameKind::ReadIndex, VERSION, &[u8::from(lease)])
}

pub(crate) fn decode_read_index(bytes: &[u8]) -> Result<bool, RaftCodecError> {
    decode_message(bytes, FrameKind::ReadIndex, |fields| fields.flag("lease"))
}

pub(crate) fn encode_read_index_reply(reply: ReadFrom) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::ReadIndexResponse, VERSION, |out| {
        out.extend_from_slice(&reply.index.to_le_bytes());
        out.extend_from_slice(&reply.term.to_le_bytes());
        put_leadership(out, reply.leadership);
        Ok(())
    })
}

pub(crate) fn decode_read_index_reply(bytes: &[u8]) -> Result<ReadFrom, RaftCodecError> {
    decode_message(bytes, FrameKind::ReadIndexResponse, |fields| {
        Ok(ReadFrom {
            index: fields.u64()?,
            term: fields.u64()?,
            leadership: get_leadership(fields)?,
        })
    })
}

fn put_leadership(out: &mut Vec<u8>, leadership: Option<LeadershipStart>) {
    out.push(u8::from(leadership.is_some()));
    leadership.inspect(|start| put_leadership_start(out, start));
}

fn get_leadership(fields: &mut FieldReader<'_>) -> Result<Option<LeadershipStart>, RaftCodecError> {
    fields.flag("leadership")?.then(|| get_leadership_start(fields)).transpose()
}

pub(crate) fn encode_progress(message: &Progress) -> Result<Vec<u8>, RaftCodecError> {
    let Progress { own_batches, peer_batches, applied, condition, wants_floor, floor, history } =
        *message;
    frame::frame(FrameKind::Progress, VERSION, |out| {
        let mut fixed = Vec::new();
        put(&mut fixed, &(own_batches, peer_batches, applied, condition, wants_floor))?;
        put_length_prefixed(out, &fixed)?;
        out.push(u8::from(floor.is_some()));
        if let Some(Floor { vote, last }) = floor {
            put_vote(out, &vote);
            put_log_id_opt(out, last.as_ref());
        }
        put_history_report(out, &history);
        Ok(())
    })
}

pub(crate) fn decode_progress(bytes: &[u8]) -> Result<Progress, RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::Progress, VERSION)?);
    let (own_batches, peer_batches, applied, condition, wants_floor) =
        get(fields.length_prefixed_bytes()?)?;
    let floor = match fields.flag("floor")? {
        true => Some(Floor { vote: get_vote(&mut fields)?, last: get_log_id_opt(&mut fields)? }),
        false => None,
    };
    let history = get_history_report(&mut fields)?;
    fields.ensure_fully_read()?;
    Ok(Progress { own_batches, peer_batches, applied, condition, wants_floor, floor, history })
}

fn put_history_report(out: &mut Vec<u8>, report: &HistoryReport) {
    let HistoryReport { end, differs, is_first, is_outvoted, has_quorum } = *report;
    out.extend([differs, is_first, is_outvoted, has_quorum, end.is_some()].map(u8::from));
    if let Some(HistoryEnd { id, hash, leadership }) = end {
        put_log_id(out, &id);
        out.extend_from_slice(&hash.0);
        put_leadership(out, leadership);
    }
}

fn get_history_report(fields: &mut FieldReader<'_>) -> Result<HistoryReport, RaftCodecError> {
    let get_end = |fields: &mut FieldReader<'_>| {
        let (id, hash) = (get_log_id(fields)?, Hash(fields.hash()?));
        Ok::<_, RaftCodecError>(HistoryEnd { id, hash, leadership: get_leadership(fields)? })
    };
    Ok(HistoryReport {
        differs: fields.flag("differs")?,
        is_first: fields.flag("first")?,
        is_outvoted: fields.flag("outvoted")?,
        has_quorum: fields.flag("quorum")?,
        end: fields.flag("history")?.then(|| get_end(fields)).transpose()?,
    })
}

pub(crate) fn encode_audit_fetch(from: u64, max: u32) -> Result<Vec<u8>, RaftCodecError> {
    let body = [&from.to_le_bytes()[..], &max.to_le_bytes()].concat();
    frame::wrap(FrameKind::AuditFetch, VERSION, &body)
}

pub(crate) fn decode_audit_fetch(bytes: &[u8]) -> Result<(u64, u32), RaftCodecError> {
    decode_message(bytes, FrameKind::AuditFetch, |fields| Ok((fields.u64()?, fields.u32()?)))
}

/// Encodes as many of the entries as fit in one message.
pub(crate) fn encode_audit_entries(entries: &[AuditEntry]) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::AuditFetchResponse, VERSION, |out| {
        for entry in entries {
            let mut body = Vec::with_capacity(256);
            put(&mut body, entry)?;
            if out.len() + body.len() + 64 > MESSAGE_MAX {
                break;
            }
            put_length_prefixed(out, &body)?;
        }
        Ok(())
    })
}

pub(crate) fn decode_audit_entries(bytes: &[u8]) -> Result<Vec<AuditEntry>, RaftCodecError> {
    decode_message(bytes, FrameKind::AuditFetchResponse, |fields| {
        let mut entries = Vec::new();
        while !fields.0.is_empty() {
            entries.push(get(fields.length_prefixed_bytes()?)?);
        }
        Ok(entries)
    })
}

/// Frames a forwarded request or response, whose content this crate does not interpret.
pub fn encode_opaque(kind: FrameKind, bytes: &[u8]) -> Result<Vec<u8>, RaftCodecError> {
    frame::ensure_size(bytes.len(), MESSAGE_MAX - 64)?;
    frame::wrap(kind, VERSION, bytes)
}

pub fn decode_opaque(bytes: &[u8], kind: FrameKind) -> Result<&[u8], RaftCodecError> {
    frame::open(bytes, kind, VERSION)
}

pub(crate) fn put_meta(out: &mut Vec<u8>, meta: &SnapshotMeta) -> Result<(), RaftCodecError> {
    put_log_id_opt(out, meta.last_log_id.as_ref());
    put_log_id_opt(out, meta.last_membership.log_id().as_ref());
    put_membership(out, meta.last_membership.membership())
}

pub(crate) fn get_meta(fields: &mut FieldReader<'_>) -> Result<SnapshotMeta, RaftCodecError> {
    let last_log_id = get_log_id_opt(fields)?;
    let last_membership = StoredMembership::new(get_log_id_opt(fields)?, get_membership(fields)?);
    Ok(SnapshotMeta { last_log_id, last_membership })
}

fn decode_message<T>(
    bytes: &[u8],
    kind: FrameKind,
    body: impl FnOnce(&mut FieldReader<'_>) -> Result<T, RaftCodecError>,
) -> Result<T, RaftCodecError> {
    frame::ensure_size(bytes.len(), MESSAGE_MAX)?;
    let mut fields = FieldReader(frame::open(bytes, kind, VERSION)?);
    let value = body(&mut fields)?;
    fields.ensure_fully_read()?;
    Ok(value)
}
