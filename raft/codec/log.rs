//! Encoding of log ids, votes, memberships, entries and log records, shared by the disk log and the peer protocol.

use super::frame::{self, FieldReader, FrameKind, RaftCodecError, put_length_prefixed};
use crate::disk_id::DiskId;
use crate::types::{EntryPayload, LeaderId, LogEntry, LogId, Member, Membership, Payload, Vote};
use std::collections::{BTreeMap, BTreeSet};

const VERSION: u16 = 1;

pub(crate) const RECORD_KINDS: [FrameKind; 8] = [
    FrameKind::LogVersion,
    FrameKind::LogVote,
    FrameKind::LogAppend,
    FrameKind::LogTruncate,
    FrameKind::LogPurge,
    FrameKind::LogCommitted,
    FrameKind::LogDisk,
    FrameKind::LogPeer,
];

/// One record of the on-disk Raft log.
#[derive(Clone, Debug, PartialEq)]
pub enum LogRecord {
    Vote(Vote),
    /// Consecutive log entries.
    Append(Vec<LogEntry>),
    /// Removes all entries after this id, or every entry if it is `None`.
    Truncate(Option<LogId>),
    /// All entries up to and including this id are covered by a snapshot.
    Purge(LogId),
    /// The last entry known to be committed.
    Committed(Option<LogId>),
    Disk(DiskId),
    /// The cluster version. Earlier releases wrote none, and refuse a log that has it.
    Version(u32),
    /// How many write batches a node's Raft log is known to have synced. A node that restarts with fewer has a restored
    /// disk.
    Peer {
        node: u64,
        batches: u64,
    },
}

impl LogRecord {
    fn kind(&self) -> FrameKind {
        match self {
            Self::Vote(_) => FrameKind::LogVote,
            Self::Append(_) => FrameKind::LogAppend,
            Self::Truncate(_) => FrameKind::LogTruncate,
            Self::Purge(_) => FrameKind::LogPurge,
            Self::Committed(_) => FrameKind::LogCommitted,
            Self::Disk(_) => FrameKind::LogDisk,
            Self::Version(_) => FrameKind::LogVersion,
            Self::Peer { .. } => FrameKind::LogPeer,
        }
    }
}

pub(crate) fn put_record(out: &mut Vec<u8>, record: &LogRecord) -> Result<(), RaftCodecError> {
    frame::put_frame(out, record.kind(), VERSION, |out| {
        match record {
            LogRecord::Vote(vote) => put_vote(out, vote),
            LogRecord::Append(entries) => put_entries(out, entries)?,
            LogRecord::Truncate(id) | LogRecord::Committed(id) => put_log_id_opt(out, id.as_ref()),
            LogRecord::Purge(id) => put_log_id(out, id),
            LogRecord::Disk(id) => put_disk_id(out, Some(*id)),
            LogRecord::Version(version) => out.extend_from_slice(&version.to_le_bytes()),
            LogRecord::Peer { node, batches } => {
                out.extend_from_slice(&node.to_le_bytes());
                out.extend_from_slice(&batches.to_le_bytes());
            }
        }
        Ok(())
    })
}

pub fn decode_record(bytes: &[u8]) -> Result<LogRecord, RaftCodecError> {
    let tag = FieldReader(bytes).u8()?;
    let unknown = || RaftCodecError::Tag { what: "log record", tag: tag.into() };
    let kind = RECORD_KINDS.into_iter().find(|kind| *kind as u8 == tag).ok_or_else(unknown)?;
    let mut fields = FieldReader(frame::open(bytes, kind, VERSION)?);
    let no_id = || RaftCodecError::Body { why: "a disk without an id".to_owned() };
    let record = match kind {
        FrameKind::LogVote => LogRecord::Vote(get_vote(&mut fields)?),
        FrameKind::LogAppend => LogRecord::Append(get_entries(&mut fields)?),
        FrameKind::LogTruncate => LogRecord::Truncate(get_log_id_opt(&mut fields)?),
        FrameKind::LogPurge => LogRecord::Purge(get_log_id(&mut fields)?),
        FrameKind::LogCommitted => LogRecord::Committed(get_log_id_opt(&mut fields)?),
        FrameKind::LogDisk => LogRecord::Disk(get_disk_id(&mut fields)?.ok_or_else(no_id)?),
        FrameKind::LogVersion => LogRecord::Version(fields.u32()?),
        FrameKind::LogPeer => LogRecord::Peer { node: fields.u64()?, batches: fields.u64()? },
        _ => return Err(unknown()),
    };
    fields.ensure_fully_read()?;
    Ok(record)
}

/// Returns the last index in an append record without decoding its entries, or `None` for any other record.
pub(crate) fn last_appended_index(bytes: &[u8]) -> Option<u64> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::LogAppend, VERSION).ok()?);
    let (count, first) = (fields.u32().ok()?, get_log_id(&mut fields).ok()?);
    first.index.checked_add(u64::from(count))?.checked_sub(1)
}

/// Returns the cluster version in a version record, or `None` for any other record.
pub(crate) fn cluster_version(bytes: &[u8]) -> Option<u32> {
    FieldReader(frame::open(bytes, FrameKind::LogVersion, VERSION).ok()?).u32().ok()
}

/// Returns the log id in a purge record, or `None` for any other record.
pub(crate) fn purged_log_id(bytes: &[u8]) -> Option<LogId> {
    get_log_id(&mut FieldReader(frame::open(bytes, FrameKind::LogPurge, VERSION).ok()?)).ok()
}

pub(crate) fn put_log_id(out: &mut Vec<u8>, id: &LogId) {
    for number in [id.leader_id.term, id.leader_id.node_id, id.index] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

pub(crate) fn get_log_id(fields: &mut FieldReader<'_>) -> Result<LogId, RaftCodecError> {
    let leader = LeaderId { term: fields.u64()?, node_id: fields.u64()? };
    Ok(LogId::new(leader, fields.u64()?))
}

pub(crate) fn put_log_id_opt(out: &mut Vec<u8>, id: Option<&LogId>) {
    out.push(u8::from(id.is_some()));
    if let Some(id) = id {
        put_log_id(out, id);
    }
}

pub(crate) fn get_log_id_opt(
    fields: &mut FieldReader<'_>,
) -> Result<Option<LogId>, RaftCodecError> {
    if fields.flag("log id")? { get_log_id(fields).map(Some) } else { Ok(None) }
}

pub(crate) fn put_vote(out: &mut Vec<u8>, vote: &Vote) {
    out.extend_from_slice(&vote.leader_id.term.to_le_bytes());
    out.extend_from_slice(&vote.leader_id.node_id.to_le_bytes());
    out.push(u8::from(vote.committed));
}

pub(crate) fn get_vote(fields: &mut FieldReader<'_>) -> Result<Vote, RaftCodecError> {
    let (term, node) = (fields.u64()?, fields.u64()?);
    Ok(if fields.flag("vote")? { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

/// A bit that is set in a membership's encoded node count if each encoded node is followed by its disk id.
const HAS_DISK_IDS_FLAG: u32 = 1 << 31;

pub(crate) fn put_membership(
    out: &mut Vec<u8>,
    members: &Membership,
) -> Result<(), RaftCodecError> {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX).to_le_bytes();
    let configs = members.get_joint_config();
    out.extend_from_slice(&count(configs.len()));
    for config in configs {
        out.extend_from_slice(&count(config.len()));
        config.iter().for_each(|id| out.extend_from_slice(&id.to_le_bytes()));
    }
    let with_disks = members.nodes().any(|(_, member)| member.disk.is_some());
    let nodes = u32::try_from(members.nodes().count()).unwrap_or(u32::MAX);
    let mark = if with_disks { HAS_DISK_IDS_FLAG } else { 0 };
    out.extend_from_slice(&(nodes | mark).to_le_bytes());
    for (id, member) in members.nodes() {
        out.extend_from_slice(&id.to_le_bytes());
        for text in [member.region.as_str(), &member.name, &member.raft, &member.api] {
            put_length_prefixed(out, text.as_bytes())?;
        }
        if with_disks {
            put_disk_id(out, member.disk);
        }
    }
    Ok(())
}

pub(crate) fn get_membership(fields: &mut FieldReader<'_>) -> Result<Membership, RaftCodecError> {
    let mut configs = Vec::new();
    for _ in 0..fields.u32()? {
        let voters = (0..fields.u32()?).map(|_| fields.u64());
        configs.push(voters.collect::<Result<BTreeSet<_>, _>>()?);
    }
    let mut nodes = BTreeMap::new();
    let nodes_and_mark = fields.u32()?;
    for _ in 0..nodes_and_mark & !HAS_DISK_IDS_FLAG {
        let id = fields.u64()?;
        let member = Member {
            region: fields.text()?.into(),
            name: fields.text()?,
            raft: fields.text()?,
            api: fields.text()?,
            disk: if nodes_and_mark & HAS_DISK_IDS_FLAG == 0 { None } else { get_disk_id(fields)? },
        };
        nodes.insert(id, member);
    }
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| RaftCodecError::Body { why: error.to_string() })
}

/// Writes a disk id, or zero if it is unknown.
fn put_disk_id(out: &mut Vec<u8>, disk: Option<DiskId>) {
    out.extend_from_slice(&disk.map_or(0, DiskId::number).to_le_bytes());
}

fn get_disk_id(fields: &mut FieldReader<'_>) -> Result<Option<DiskId>, RaftCodecError> {
    fields.u64().map(DiskId::new)
}

const BLANK_ENTRY_TAG: u8 = 0;
pub(crate) const NORMAL_ENTRY_TAG: u8 = 1;
pub(crate) const MEMBERSHIP_ENTRY_TAG: u8 = 2;

fn put_entry(out: &mut Vec<u8>, entry: &LogEntry) -> Result<(), RaftCodecError> {
    put_log_id(out, &entry.log_id);
    match &entry.payload {
        EntryPayload::Blank => out.push(BLANK_ENTRY_TAG),
        EntryPayload::Normal(payload) => {
            out.push(NORMAL_ENTRY_TAG);
            put_length_prefixed(out, payload.bytes())?;
        }
        EntryPayload::Membership(members) => {
            out.push(MEMBERSHIP_ENTRY_TAG);
            put_membership(out, members)?;
        }
    }
    Ok(())
}

fn get_entry(fields: &mut FieldReader<'_>) -> Result<LogEntry, RaftCodecError> {
    let log_id = get_log_id(fields)?;
    let payload = match fields.u8()? {
        BLANK_ENTRY_TAG => EntryPayload::Blank,
        NORMAL_ENTRY_TAG => EntryPayload::Normal(Payload::decode(fields.length_prefixed_bytes()?)?),
        MEMBERSHIP_ENTRY_TAG => EntryPayload::Membership(get_membership(fields)?),
        tag => return Err(RaftCodecError::Tag { what: "entry", tag: tag.into() }),
    };
    Ok(LogEntry { log_id, payload })
}

pub(crate) fn put_entries(out: &mut Vec<u8>, entries: &[LogEntry]) -> Result<(), RaftCodecError> {
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&count.to_le_bytes());
    entries.iter().try_for_each(|entry| put_entry(out, entry))
}

pub(crate) fn get_entries(fields: &mut FieldReader<'_>) -> Result<Vec<LogEntry>, RaftCodecError> {
    // Collecting results does not preallocate from the untrusted count: a wrong count fails at the first missing entry.
    (0..fields.u32()?).map(|_| get_entry(fields)).collect()
}

/// Returns the approximate encoded size of an entry, for limiting message sizes.
pub(crate) fn entry_size(entry: &LogEntry) -> usize {
    32 + match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(payload) => payload.bytes().len(),
        EntryPayload::Membership(_) => 4096,
    }
}
