//! On-disk encoding of segments. The parent module describes the layout and its rationale.
//!
//! The layout of the first 64 bytes must never change, so that an old version can report a newer file as such rather
//! than as corrupt.

use std::fmt;

pub const FORMAT: u32 = 1;
pub const HEADER_BYTES: usize = 64;
/// Size of a record's `len | crc` prefix, which `len` does not include.
const RECORD_PREFIX_BYTES: usize = 8;
/// Bytes that a record adds to its body: length, checksum, kind and version.
pub const RECORD_OVERHEAD: usize = RECORD_PREFIX_BYTES + 2;
pub const BEGIN_SIZE: usize = RECORD_OVERHEAD + BEGIN_BODY_BYTES;
pub const END_SIZE: usize = RECORD_OVERHEAD + 1;
/// Bytes that the BEGIN and END records add to a batch.
pub const BATCH_OVERHEAD: usize = BEGIN_SIZE + END_SIZE;

/// The highest record kind that callers may use. Higher kinds are reserved for the log's own records.
pub const MAX_KIND: u8 = 0xEF;
pub const BEGIN: u8 = 0xFE;
pub const END: u8 = 0xFF;
/// The last byte of a batch's BEGIN and END records. It is nonzero, so a zero in its place indicates an incomplete
/// write.
pub const NONZERO_END_BYTE: u8 = 0xA5;

const MAGIC: [u8; 8] = *b"crseg\r\n\x1a";
/// Size of the body of a batch's BEGIN record: `number u64 | bytes u32 | padded u16 | mark`. With this size, the
/// record's first byte (its length) is 17. That value has two bits set, so a single bit flip cannot turn it into the
/// zero of unwritten space.
const BEGIN_BODY_BYTES: usize = 15;

/// Tag that identifies a log's owner. It consists of two 64-bit values, such as a cluster id and a node id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Owner(pub [u8; 16]);

impl Owner {
    pub fn new(cluster: u64, node: u64) -> Self {
        let mut tag = [0; 16];
        tag[..8].copy_from_slice(&cluster.to_be_bytes());
        tag[8..].copy_from_slice(&node.to_be_bytes());
        Self(tag)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(i, byte)| {
            let dash = if i == 8 { "-" } else { "" };
            write!(f, "{dash}{byte:02x}")
        })
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({self})")
    }
}

pub fn file_name(segment: u64) -> String {
    format!("{segment:020}.seg")
}

/// Parses the segment number from a file name. Returns `None` for other files.
pub fn segment_of(name: &str) -> Option<u64> {
    let segment = name.strip_suffix(".seg")?.parse().ok()?;
    (file_name(segment) == name).then_some(segment)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub format: u32,
    /// Offset of the first batch.
    pub start: u32,
    pub owner: Owner,
    pub segment: u64,
    /// Allocated size of the file in bytes.
    pub size: u64,
    pub first_batch: u64,
}

impl SegmentHeader {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.format.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.start.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.owner.0);
        bytes[32..40].copy_from_slice(&self.segment.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.size.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.first_batch.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` unless `bytes` starts with a valid header of any format version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_BYTES)?;
        if bytes[..8] != MAGIC || crc32c::crc32c(&bytes[..60]) != u32_at(bytes, 60)? {
            return None;
        }
        Some(Self {
            format: u32_at(bytes, 8)?,
            start: u32_at(bytes, 12)?,
            owner: Owner(bytes[16..32].try_into().ok()?),
            segment: u64_at(bytes, 32)?,
            size: u64_at(bytes, 40)?,
            first_batch: u64_at(bytes, 48)?,
        })
    }

    /// Explains why [`SegmentHeader::decode`] returned `None`.
    pub fn decode_failure_reason(bytes: &[u8]) -> &'static str {
        match bytes.get(..HEADER_BYTES) {
            None => "it is shorter than a segment header",
            Some(header) if header[..8] != MAGIC => "it has no segment header",
            Some(_) => "the header's checksum is wrong",
        }
    }

    pub fn salt(&self) -> Salt {
        Salt::new(self.owner, self.segment)
    }
}

/// Seed of every checksum in a segment, derived from the owner and the segment number.
#[derive(Clone, Copy)]
pub struct Salt(u32);

impl Salt {
    pub fn new(owner: Owner, segment: u64) -> Self {
        Self(crc32c::crc32c_append(crc32c::crc32c(&owner.0), &segment.to_le_bytes()))
    }

    fn crc(self, offset: u64, len: [u8; 4], content: &[u8]) -> u32 {
        let placed = crc32c::crc32c_append(self.0, &offset.to_le_bytes());
        crc32c::crc32c_append(crc32c::crc32c_append(placed, &len), content)
    }

    /// Fills in the checksum of a record from [`push_record`], once its offset is known.
    pub fn write_checksum(self, record: &mut [u8], offset: u64) {
        let (frame, content) = record.split_at_mut(RECORD_PREFIX_BYTES);
        let len = [frame[0], frame[1], frame[2], frame[3]];
        frame[4..].copy_from_slice(&self.crc(offset, len, content).to_le_bytes());
    }

    /// Encodes a record of version 1 with the checksum for `offset`.
    #[cfg(test)]
    pub fn record(self, kind: u8, body: &[u8], offset: u64) -> Vec<u8> {
        let mut record = Vec::new();
        push_record(&mut record, kind, 1, body);
        self.write_checksum(&mut record, offset);
        record
    }

    /// Decodes the record at the start of `bytes`, which is at `offset` in the segment. Returns `None` if it is
    /// truncated or its checksum is wrong.
    pub fn decode_record(self, bytes: &[u8], offset: u64) -> Option<RecordFrame<'_>> {
        let len: [u8; 4] = bytes.get(..4)?.try_into().ok()?;
        let size =
            RECORD_PREFIX_BYTES.checked_add(usize::try_from(u32::from_le_bytes(len)).ok()?)?;
        let content = bytes.get(RECORD_PREFIX_BYTES..size)?;
        let (&[kind, version], body) = content.split_first_chunk()?;
        let is_intact = u32_at(bytes, 4)? == self.crc(offset, len, content);
        is_intact.then_some(RecordFrame { kind, version, body, size })
    }

    /// Decodes the BEGIN record at offset `at`, if there is one.
    pub fn decode_begin(self, segment: &[u8], at: usize) -> Option<BatchBegin> {
        let frame = self.decode_record(segment.get(at..)?, at as u64)?;
        (frame.kind == BEGIN).then(|| frame.begin())?
    }
}

/// A record whose checksum has been verified.
pub struct RecordFrame<'a> {
    pub kind: u8,
    pub version: u8,
    pub body: &'a [u8],
    /// Encoded size, including the record overhead.
    pub size: usize,
}

/// Contents of a batch's BEGIN record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchBegin {
    pub number: u64,
    /// Length of the batch, from the first byte of BEGIN to the last byte of END.
    pub bytes: u32,
    /// Whether the batch is padded with zeros to the next block boundary.
    pub padded: bool,
}

impl RecordFrame<'_> {
    pub fn begin(&self) -> Option<BatchBegin> {
        let body: &[u8; BEGIN_BODY_BYTES] = self.body.try_into().ok()?;
        let (number, bytes) = (u64_at(body, 0)?, u32_at(body, 8)?);
        (body[14] == NONZERO_END_BYTE).then_some(BatchBegin {
            number,
            bytes,
            padded: body[12] != 0,
        })
    }
}

impl BatchBegin {
    pub fn body(&self) -> [u8; BEGIN_BODY_BYTES] {
        let mut body = [0; BEGIN_BODY_BYTES];
        body[..8].copy_from_slice(&self.number.to_le_bytes());
        body[8..12].copy_from_slice(&self.bytes.to_le_bytes());
        body[12] = self.padded.into();
        body[14] = NONZERO_END_BYTE;
        body
    }
}

/// Appends a record to `buf`, leaving its checksum zero.
pub fn push_record(buf: &mut Vec<u8>, kind: u8, version: u8, body: &[u8]) {
    // The length fits in a `u32`, because callers limit bodies to `MAX_RECORD_BYTES`.
    let len = u32::try_from(body.len() + 2).unwrap_or(u32::MAX);
    buf.extend_from_slice(&len.to_le_bytes());
    buf.extend_from_slice(&[0; 4]);
    buf.extend_from_slice(&[kind, version]);
    buf.extend_from_slice(body);
}

/// Returns the size that the record at the start of `bytes` declares, without verifying it. Returns 0 for padding, and
/// `None` if the length field is truncated.
pub fn declared_size(bytes: &[u8]) -> Option<u64> {
    let len = u32_at(bytes, 0)?;
    Some(if len == 0 { 0 } else { RECORD_PREFIX_BYTES as u64 + u64::from(len) })
}

/// Returns the offset of the first valid BEGIN at or after `from` whose batch number exceeds `number`.
pub fn find_begin_above(segment: &[u8], salt: Salt, from: usize, number: u64) -> Option<usize> {
    let next = |(at, _): &(usize, BatchBegin)| find_begin(segment, salt, at + 1);
    let mut all = std::iter::successors(find_begin(segment, salt, from), next);
    all.find(|(_, begin)| begin.number > number).map(|(at, _)| at)
}

/// Returns the first valid BEGIN at or after `from`, with its offset.
pub fn find_begin(segment: &[u8], salt: Salt, from: usize) -> Option<(usize, BatchBegin)> {
    let len = (BEGIN_SIZE - RECORD_PREFIX_BYTES) as u8;
    let mut at = from;
    while let Some(rest) = segment.get(at..)
        && !all_zero(rest)
        && let Some(found) = rest.windows(4).position(|w| w == [len, 0, 0, 0])
    {
        at += found;
        if let Some(begin) = salt.decode_begin(segment, at) {
            return Some((at, begin));
        }
        at += 1;
    }
    None
}

pub fn all_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Owner = Owner(*b"clusterAnode0001");

    #[test]
    fn checksum_binds_a_record_to_owner_segment_and_offset() {
        let salt = Salt::new(OWNER, 5);
        let bytes = salt.record(3, b"vote", 100);
        let frame = salt.decode_record(&bytes, 100).unwrap();
        assert_eq!((frame.kind, frame.version, frame.size), (3, 1, 14));
        assert!(salt.decode_record(&bytes, 101).is_none(), "another place");
        assert!(Salt::new(OWNER, 6).decode_record(&bytes, 100).is_none(), "another segment");
        assert!(Salt::new(Owner([0; 16]), 5).decode_record(&bytes, 100).is_none(), "another owner");
        assert!(salt.decode_record(&bytes[..13], 100).is_none(), "cut");
    }

    #[test]
    fn arbitrary_bytes_are_refused_without_a_panic() {
        let salt = Salt::new(OWNER, 5);
        for len in 0..40 {
            for byte in [0, 1, 2, 17, 0xFF] {
                let bytes = vec![byte; len];
                assert!(salt.decode_record(&bytes, 0).is_none());
                assert!(SegmentHeader::decode(&bytes).is_none());
            }
        }
    }

    /// A valid checksum does not imply that the record has the length of a BEGIN.
    #[test]
    fn begin_with_the_wrong_length_is_rejected() {
        let salt = Salt::new(OWNER, 5);
        let body = BatchBegin { number: 9, bytes: 50, padded: true }.body();
        for len in 0..BEGIN_BODY_BYTES {
            let bytes = salt.record(BEGIN, &body[..len], 0);
            assert!(salt.decode_record(&bytes, 0).is_some());
            assert!(salt.decode_begin(&bytes, 0).is_none(), "{len} bytes");
        }
    }

    /// Existing disks depend on this encoding. If this test fails, increment `FORMAT`.
    #[test]
    fn format_1_encoding_is_stable() {
        let header = SegmentHeader {
            format: 1,
            start: 64,
            owner: OWNER,
            segment: 5,
            size: 4096,
            first_batch: 9,
        };
        assert_eq!(SegmentHeader::decode(&header.encode()), Some(header));
        let begin = BatchBegin { number: 9, bytes: 50, padded: true };
        let begin = header.salt().record(BEGIN, &begin.body(), 64);
        let end = header.salt().record(END, &[NONZERO_END_BYTE], 103);
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let record = header.salt().record(3, b"vote", 89);
        let all = [hex(&header.encode()), hex(&begin), hex(&record), hex(&end)];
        assert_eq!(all.join("\n"), include_str!("format-1.golden").trim_end());
    }
}
