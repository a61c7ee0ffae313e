//! Encoding of messages between nodes. Each message is one frame, and the transport identifies the sender.

use super::frame::{self, CodecError, Fields, Kind, put_block};
use super::log::{
    get_entries, get_log_id, get_log_id_opt, get_membership, get_vote, put_entries, put_log_id,
    put_log_id_opt, put_membership, put_vote,
};
use super::{MESSAGE_MAX, get, put};
use crate::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::node_condition::NodeCondition;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

const VERSION: u16 = 1;

pub(crate) type Append = AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendReply = StreamAppendResult<TypeConfig>;
pub(crate) type AskVote = VoteRequest<TypeConfig>;
pub(crate) type VoteReply = VoteResponse<TypeConfig>;
pub(crate) type Transfer = TransferLeaderRequest<TypeConfig>;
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
    /// The snapshot is installed, or the receiver knows a newer leader. The vote shows which.
    Done(Vote),
}

/// The index that a follower must have applied before it serves a read, and the term in which it was confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadFrom {
    pub index: u64,
    pub term: u64,
}

/// The message with which nodes detect a restored disk ([`crate::recovery`]).
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Progress {
    /// The sender's synced batches, once it knows that its disk is current.
    pub own_batches: Option<u64>,
    /// The receiver's synced batches, as the sender remembers them.
    pub peer_batches: u64,
    pub applied: u64,
    pub condition: Option<NodeCondition>,
    pub wants_floor: bool,
    pub floor: Option<Floor>,
}

/// The vote and the last entry of a confirmed leader, which a restored node needs before it votes again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Floor {
    pub vote: Vote,
    pub last: Option<LogId>,
}

pub(crate) fn append(request: &Append) -> Result<Vec<u8>, CodecError> {
    let bytes = frame::frame(Kind::Append, VERSION, |out| {
        put_vote(out, &request.vote);
        put_log_id_opt(out, request.prev_log_id.as_ref());
        put_log_id_opt(out, request.leader_commit.as_ref());
        put_entries(out, &request.entries)
    })?;
    if bytes.len() > MESSAGE_MAX {
        return Err(CodecError::TooLarge { bytes: bytes.len(), limit: MESSAGE_MAX });
    }
    Ok(bytes)
}

pub(crate) fn read_append(bytes: &[u8]) -> Result<Append, CodecError> {
    read(bytes, Kind::Append, |fields| {
        Ok(Append {
            vote: get_vote(fields)?,
            prev_log_id: get_log_id_opt(fields)?,
            leader_commit: get_log_id_opt(fields)?,
            entries: get_entries(fields)?,
        })
    })
}

pub(crate) fn appended(answer: &AppendReply) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::Appended, VERSION, |out| {
        match answer {
            Ok(id) => {
                out.push(0);
                put_log_id_opt(out, id.as_ref());
            }
            Err(StreamAppendError::Conflict(id)) => {
                out.push(1);
                put_log_id(out, id);
            }
            Err(StreamAppendError::HigherVote(vote)) => {
                out.push(2);
                put_vote(out, vote);
            }
        }
        Ok(())
    })
}

pub(crate) fn read_appended(bytes: &[u8]) -> Result<AppendReply, CodecError> {
    read(bytes, Kind::Appended, |fields| {
        Ok(match fields.u8()? {
            0 => Ok(get_log_id_opt(fields)?),
            1 => Err(StreamAppendError::Conflict(get_log_id(fields)?)),
            2 => Err(StreamAppendError::HigherVote(get_vote(fields)?)),
            tag => return Err(CodecError::Tag { what: "append answer", tag: tag.into() }),
        })
    })
}

pub(crate) fn ask_vote(request: &AskVote) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::AskVote, VERSION, |out| {
        put_vote(out, &request.vote);
        put_log_id_opt(out, request.last_log_id.as_ref());
        out.push(u8::from(request.leadership_transfer));
        Ok(())
    })
}

pub(crate) fn read_ask_vote(bytes: &[u8]) -> Result<AskVote, CodecError> {
    read(bytes, Kind::AskVote, |fields| {
        let mut request = AskVote::new(get_vote(fields)?, get_log_id_opt(fields)?);
        request.leadership_transfer = fields.flag("transfer")?;
        Ok(request)
    })
}

pub(crate) fn voted(answer: &VoteReply) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::Voted, VERSION, |out| {
        put_vote(out, &answer.vote);
        out.push(u8::from(answer.vote_granted));
        put_log_id_opt(out, answer.last_log_id.as_ref());
        Ok(())
    })
}

pub(crate) fn read_voted(bytes: &[u8]) -> Result<VoteReply, CodecError> {
    read(bytes, Kind::Voted, |fields| {
        Ok(VoteReply {
            vote: get_vote(fields)?,
            vote_granted: fields.flag("granted")?,
            last_log_id: get_log_id_opt(fields)?,
        })
    })
}

pub(crate) fn chunk(chunk: &Chunk) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::SnapshotChunk, VERSION, |out| {
        put_vote(out, &chunk.vote);
        put_meta(out, &chunk.meta)?;
        out.extend_from_slice(&chunk.total.to_le_bytes());
        out.extend_from_slice(&chunk.offset.to_le_bytes());
        put_block(out, &chunk.bytes)
    })
}

pub(crate) fn read_chunk(bytes: &[u8]) -> Result<Chunk, CodecError> {
    read(bytes, Kind::SnapshotChunk, |fields| {
        Ok(Chunk {
            vote: get_vote(fields)?,
            meta: get_meta(fields)?,
            total: fields.u64()?,
            offset: fields.u64()?,
            bytes: fields.block()?.to_vec(),
        })
    })
}

pub(crate) fn taken(answer: &ChunkReply) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::SnapshotTaken, VERSION, |out| {
        match answer {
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

pub(crate) fn read_taken(bytes: &[u8]) -> Result<ChunkReply, CodecError> {
    read(bytes, Kind::SnapshotTaken, |fields| {
        Ok(match fields.u8()? {
            0 => ChunkReply::Next(fields.u64()?),
            1 => ChunkReply::Done(get_vote(fields)?),
            tag => return Err(CodecError::Tag { what: "snapshot answer", tag: tag.into() }),
        })
    })
}

pub(crate) fn transfer(request: &Transfer) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::TransferLeader, VERSION, |out| {
        put_vote(out, request.from_leader());
        out.extend_from_slice(&request.to_node_id().to_le_bytes());
        put_log_id_opt(out, request.last_log_id());
        Ok(())
    })
}

pub(crate) fn read_transfer(bytes: &[u8]) -> Result<Transfer, CodecError> {
    read(bytes, Kind::TransferLeader, |fields| {
        Ok(Transfer::new(get_vote(fields)?, fields.u64()?, get_log_id_opt(fields)?))
    })
}

pub(crate) fn transferred(answer: &TransferReply) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::TransferAnswer, VERSION, |out| {
        match answer {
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

pub(crate) fn read_transferred(bytes: &[u8]) -> Result<TransferReply, CodecError> {
    read(bytes, Kind::TransferAnswer, |fields| {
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
            tag => return Err(CodecError::Tag { what: "transfer answer", tag: tag.into() }),
        })
    })
}

/// Encodes a read index request. If `lease` is set, the leader may rely on its leader lease.
pub(crate) fn read_index(lease: bool) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::ReadIndex, VERSION, |out| {
        out.push(u8::from(lease));
        Ok(())
    })
}

pub(crate) fn read_read_index(bytes: &[u8]) -> Result<bool, CodecError> {
    read(bytes, Kind::ReadIndex, |fields| fields.flag("lease"))
}

pub(crate) fn read_from(answer: ReadFrom) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::ReadIndexAnswer, VERSION, |out| {
        out.extend_from_slice(&answer.index.to_le_bytes());
        out.extend_from_slice(&answer.term.to_le_bytes());
        Ok(())
    })
}

pub(crate) fn read_read_from(bytes: &[u8]) -> Result<ReadFrom, CodecError> {
    read(bytes, Kind::ReadIndexAnswer, |fields| {
        Ok(ReadFrom { index: fields.u64()?, term: fields.u64()? })
    })
}

pub(crate) fn progress(message: &Progress) -> Result<Vec<u8>, CodecError> {
    let Progress { own_batches, peer_batches, applied, condition, wants_floor, floor } = message;
    frame::frame(Kind::Progress, VERSION, |out| {
        let mut fixed = Vec::new();
        put(&mut fixed, &(own_batches, peer_batches, applied, condition, wants_floor))?;
        put_block(out, &fixed)?;
        out.push(u8::from(floor.is_some()));
        if let Some(Floor { vote, last }) = floor {
            put_vote(out, vote);
            put_log_id_opt(out, last.as_ref());
        }
        Ok(())
    })
}

pub(crate) fn read_progress(bytes: &[u8]) -> Result<Progress, CodecError> {
    read(bytes, Kind::Progress, |fields| {
        let (own_batches, peer_batches, applied, condition, wants_floor) = get(fields.block()?)?;
        let floor = match fields.flag("floor")? {
            true => Some(Floor { vote: get_vote(fields)?, last: get_log_id_opt(fields)? }),
            false => None,
        };
        Ok(Progress { own_batches, peer_batches, applied, condition, wants_floor, floor })
    })
}

pub(crate) fn audit_fetch(from: u64, max: u32) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::AuditFetch, VERSION, |out| {
        out.extend_from_slice(&from.to_le_bytes());
        out.extend_from_slice(&max.to_le_bytes());
        Ok(())
    })
}

pub(crate) fn read_audit_fetch(bytes: &[u8]) -> Result<(u64, u32), CodecError> {
    read(bytes, Kind::AuditFetch, |fields| Ok((fields.u64()?, fields.u32()?)))
}

/// Encodes as many of the entries as fit in one message.
pub(crate) fn audit_bodies(entries: &[AuditEntry]) -> Result<Vec<u8>, CodecError> {
    frame::frame(Kind::AuditBodies, VERSION, |out| {
        for entry in entries {
            let mut body = Vec::with_capacity(256);
            put(&mut body, entry)?;
            if out.len() + body.len() + 64 > MESSAGE_MAX {
                break;
            }
            put_block(out, &body)?;
        }
        Ok(())
    })
}

pub(crate) fn read_audit_bodies(bytes: &[u8]) -> Result<Vec<AuditEntry>, CodecError> {
    read(bytes, Kind::AuditBodies, |fields| {
        let mut entries = Vec::new();
        while !fields.0.is_empty() {
            entries.push(get(fields.block()?)?);
        }
        Ok(entries)
    })
}

/// Frames a forwarded request or response, whose content this crate does not interpret.
pub fn opaque(kind: Kind, bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    if bytes.len() > MESSAGE_MAX - 64 {
        return Err(CodecError::TooLarge { bytes: bytes.len(), limit: MESSAGE_MAX - 64 });
    }
    frame::frame(kind, VERSION, |out| {
        out.extend_from_slice(bytes);
        Ok(())
    })
}

pub fn read_opaque(bytes: &[u8], kind: Kind) -> Result<&[u8], CodecError> {
    frame::open(bytes, kind, VERSION)
}

pub(crate) fn put_meta(out: &mut Vec<u8>, meta: &SnapshotMeta) -> Result<(), CodecError> {
    put_log_id_opt(out, meta.last_log_id.as_ref());
    put_stored(out, &meta.last_membership)
}

pub(crate) fn get_meta(fields: &mut Fields<'_>) -> Result<SnapshotMeta, CodecError> {
    Ok(SnapshotMeta { last_log_id: get_log_id_opt(fields)?, last_membership: get_stored(fields)? })
}

pub(crate) fn put_stored(out: &mut Vec<u8>, stored: &StoredMembership) -> Result<(), CodecError> {
    let id: &Option<LogId> = stored.log_id();
    put_log_id_opt(out, id.as_ref());
    put_membership(out, stored.membership())
}

pub(crate) fn get_stored(fields: &mut Fields<'_>) -> Result<StoredMembership, CodecError> {
    let id = get_log_id_opt(fields)?;
    Ok(StoredMembership::new(id, get_membership(fields)?))
}

fn read<T>(
    bytes: &[u8],
    kind: Kind,
    body: impl FnOnce(&mut Fields<'_>) -> Result<T, CodecError>,
) -> Result<T, CodecError> {
    if bytes.len() > MESSAGE_MAX {
        return Err(CodecError::TooLarge { bytes: bytes.len(), limit: MESSAGE_MAX });
    }
    let mut fields = Fields(frame::open(bytes, kind, VERSION)?);
    let value = body(&mut fields)?;
    fields.end()?;
    Ok(value)
}
