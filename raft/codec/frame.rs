//! The checksummed frame that wraps every encoded value, and a reader for fixed-width fields.

use cryptorun_core::types::codec;

/// The type of a frame's body. The numbers are part of the format: never reuse or change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum FrameKind {
    /// A log entry's command, with its timestamp and sender.
    Command = 1,
    /// A state machine record.
    Record = 2,
    /// A complete snapshot.
    Snapshot = 3,
    /// The state machine's log position and hash, which the state store keeps next to the records.
    StoreMeta = 4,
    /// An entry in the audit log.
    Audit = 5,
    LogVote = 16,
    LogAppend = 17,
    /// Log record: all entries after a position are removed.
    LogTruncate = 18,
    /// Log record: all entries up to a position are covered by a snapshot.
    LogPurge = 19,
    /// Log record: the last entry that this node knew to be committed.
    LogCommitted = 20,
    /// Log record: the id of the disk.
    LogDisk = 21,
    /// Log record: how many write batches another node's Raft log is known to have synced. Used to detect a restored
    /// disk.
    LogPeer = 22,
    /// Log record: the cluster version of the program that writes the log.
    LogVersion = 23,
    AppendRequest = 32,
    AppendResponse = 33,
    /// A request for a vote or pre-vote.
    VoteRequest = 34,
    VoteResponse = 35,
    SnapshotChunk = 36,
    SnapshotChunkResponse = 37,
    TransferLeader = 38,
    TransferLeaderResponse = 39,
    /// A request for the index that a follower must apply before it serves a linearizable read.
    ReadIndex = 40,
    ReadIndexResponse = 41,
    /// A request for audit entries by sequence number.
    AuditFetch = 42,
    AuditFetchResponse = 43,
    /// An opaque request forwarded to the leader's control layer.
    Forward = 44,
    ForwardResponse = 45,
    /// A node's count of synced log batches, exchanged to detect a restored disk. Used as both request and response.
    Progress = 46,
    /// A request for the end of an earlier release's log, during an upgrade.
    Survey = 47,
    Offer = 48,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftCodecError {
    #[error("frame is truncated: {have} of {need} bytes")]
    Short { need: usize, have: usize },
    #[error("{bytes} bytes after the end")]
    Trailing { bytes: usize },
    #[error("frame of kind {got} where {want:?} was expected")]
    WrongKind { want: FrameKind, got: u8 },
    #[error("{kind:?} has version {version}, which this program does not read here")]
    Version { kind: FrameKind, version: u16 },
    #[error("checksum does not match")]
    Checksum,
    #[error("{what}: tag {tag} is unknown")]
    Tag { what: &'static str, tag: u16 },
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("cannot decode the body: {why}")]
    Body { why: String },
    #[error("cannot encode the value: {why}")]
    Encode { why: String },
}

impl From<codec::ValueCodecError> for RaftCodecError {
    fn from(error: codec::ValueCodecError) -> Self {
        match error {
            codec::ValueCodecError::Body { why } => Self::Body { why },
            codec::ValueCodecError::Trailing { bytes } => Self::Trailing { bytes },
            codec::ValueCodecError::Encode { why } => Self::Encode { why },
        }
    }
}

/// Size of the frame header: kind, version, length and checksum.
pub const HEADER_BYTES: usize = 1 + 2 + 4 + 4;

/// Appends one frame to `out`. `write` appends the body.
pub(crate) fn put_frame(
    out: &mut Vec<u8>,
    kind: FrameKind,
    version: u16,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), RaftCodecError>,
) -> Result<(), RaftCodecError> {
    let start = out.len();
    out.push(kind as u8);
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&[0; 8]);
    write(out)?;
    let length = out.len() - start - HEADER_BYTES;
    let length = u32::try_from(length)
        .map_err(|_| RaftCodecError::TooLarge { bytes: length, limit: u32::MAX as usize })?;
    out[start + 3..start + 7].copy_from_slice(&length.to_le_bytes());
    let sum = checksum(&out[start..start + 7], &out[start + HEADER_BYTES..]);
    out[start + 7..start + HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

/// Encodes one frame into a new buffer.
pub(crate) fn frame(
    kind: FrameKind,
    version: u16,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), RaftCodecError>,
) -> Result<Vec<u8>, RaftCodecError> {
    let mut out = Vec::with_capacity(256); // The capacity is enough for the log entry or the record of a lease renewal, so those need no reallocation.
    put_frame(&mut out, kind, version, write)?;
    Ok(out)
}

/// Encodes one frame whose body is already encoded.
pub(crate) fn wrap(kind: FrameKind, version: u16, body: &[u8]) -> Result<Vec<u8>, RaftCodecError> {
    frame(kind, version, |out| {
        out.extend_from_slice(body);
        Ok(())
    })
}

pub(crate) fn ensure_size(bytes: usize, limit: usize) -> Result<(), RaftCodecError> {
    if bytes > limit { Err(RaftCodecError::TooLarge { bytes, limit }) } else { Ok(()) }
}

/// Returns the body of a frame that must span all of `bytes` and have this kind and version.
pub(crate) fn open(bytes: &[u8], kind: FrameKind, version: u16) -> Result<&[u8], RaftCodecError> {
    let mut fields = FieldReader(bytes);
    let (got, found) = (fields.u8()?, fields.u16()?);
    let (length, sum) = (fields.u32()? as usize, fields.u32()?);
    if got != kind as u8 {
        return Err(RaftCodecError::WrongKind { want: kind, got });
    }
    let body = fields.bytes(length)?;
    if sum != checksum(&bytes[..7], body) {
        return Err(RaftCodecError::Checksum);
    }
    fields.ensure_fully_read()?;
    if found == version { Ok(body) } else { Err(RaftCodecError::Version { kind, version: found }) }
}

fn checksum(head: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), body)
}

/// A cursor that reads fixed-width little-endian fields.
pub(crate) struct FieldReader<'a>(pub &'a [u8]);

impl<'a> FieldReader<'a> {
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], RaftCodecError> {
        let have = self.0.len();
        self.0.split_off(..count).ok_or(RaftCodecError::Short { need: count, have })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RaftCodecError> {
        let mut out = [0; N];
        out.copy_from_slice(self.bytes(N)?);
        Ok(out)
    }

    pub fn u8(&mut self) -> Result<u8, RaftCodecError> {
        Ok(self.array::<1>()?[0])
    }

    pub fn u16(&mut self) -> Result<u16, RaftCodecError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub fn u32(&mut self) -> Result<u32, RaftCodecError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64, RaftCodecError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn flag(&mut self, what: &'static str) -> Result<bool, RaftCodecError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(RaftCodecError::Tag { what, tag: tag.into() }),
        }
    }

    pub fn hash(&mut self) -> Result<[u8; 32], RaftCodecError> {
        self.array()
    }

    /// Reads a byte string prefixed with its `u32` length.
    pub fn length_prefixed_bytes(&mut self) -> Result<&'a [u8], RaftCodecError> {
        let length = self.u32()? as usize;
        self.bytes(length)
    }

    pub fn text(&mut self) -> Result<String, RaftCodecError> {
        String::from_utf8(self.length_prefixed_bytes()?.to_vec())
            .map_err(|_| RaftCodecError::Body { why: "text is not UTF-8".to_owned() })
    }

    pub fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Fails if any bytes remain unread.
    pub fn ensure_fully_read(self) -> Result<(), RaftCodecError> {
        self.0.is_empty().then_some(()).ok_or(RaftCodecError::Trailing { bytes: self.0.len() })
    }
}

/// Writes a byte string prefixed with its `u32` length.
pub(crate) fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), RaftCodecError> {
    let length = u32::try_from(bytes.len())
        .map_err(|_| RaftCodecError::TooLarge { bytes: bytes.len(), limit: u32::MAX as usize })?;
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_truncation_and_bit_flip_is_detected() {
        let bytes = wrap(FrameKind::Forward, 3, b"a body").expect("encodes");
        assert_eq!(open(&bytes, FrameKind::Forward, 3), Ok(&b"a body"[..]));
        for cut in 0..bytes.len() {
            assert!(open(&bytes[..cut], FrameKind::Forward, 3).is_err(), "cut at {cut}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&bad, FrameKind::Forward, 3).is_err(), "bit {bit}");
        }
        let longer = [&bytes[..], b"x"].concat();
        assert_eq!(
            open(&longer, FrameKind::Forward, 3),
            Err(RaftCodecError::Trailing { bytes: 1 })
        );
        assert!(matches!(open(&bytes, FrameKind::Forward, 2), Err(RaftCodecError::Version { .. })));
    }
}
