//! The format in which a fenced log's records are hashed, stored and sent: a header followed by the tier's rows.
//!
//! The [`Chain::Batch`] hash covers exactly these bytes, so every sink of a scope has the same bytes at the same
//! sequence number, whichever token was presented to store them. Each tier defines its own row encoding; see
//! `warm/batch.rs` for candles.

use cryptorun_core::types::chain::Chain;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;

/// The version number of the basic layout. Any layout change needs a new number.
const LAYOUT: u8 = 1;
/// The version number of the record layout used from cluster version 5 on. It has per-source completeness information
/// (`Proofs`) between the header and the rows.
const LAYOUT_WITH_PROOFS: u8 = 2;
/// The maximum number of rows per record. 4 venues × 200 symbols × a burst of revisions is below a tenth of this.
pub const ROWS_MAX: usize = 100_000;

/// The kind of a record in a scope's log. The discriminants are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BatchKind {
    Data = 1,
    /// A record without rows, which shows that the lease holder is alive.
    Heartbeat = 2,
    /// The first record of an epoch.
    EpochStart = 3,
    /// The last record that a holder writes before it hands over or releases its lease, with its remaining rows. Only a
    /// [`BatchKind::Reopen`] can follow it under the same token.
    Barrier = 4,
    /// Resumes writing under the same token after a [`BatchKind::Barrier`], when the planned handover did not happen.
    Reopen = 5,
}

impl BatchKind {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Data, Self::Heartbeat, Self::EpochStart, Self::Barrier, Self::Reopen]
            .into_iter()
            .find(|kind| *kind as u8 == code)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The token under which the record was originally written.
    pub token: Token,
    /// The position of the preceding record.
    pub prev: Position,
    pub kind: BatchKind,
    /// When the batch started to collect rows, by the writer's wall clock.
    pub opened_at: WallTime,
    /// When the batch was closed, by the writer's wall clock.
    pub sealed_at: WallTime,
    /// All input up to and including this time has been processed.
    pub watermark: WallTime,
    pub rows: u32,
}

impl BatchHeader {
    pub fn seq(&self) -> u64 {
        self.prev.seq + 1
    }

    /// Encodes a record that consists of only this header.
    pub fn encode(self) -> Vec<u8> {
        BatchRecord { header: self, proofs: Vec::new(), rows: Vec::new() }.encode()
    }
}

/// A record that has not been encoded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRecord {
    pub header: BatchHeader,
    /// The encoded [`super::proofs::Proofs`], which say how far each source's trades are complete; empty if the record
    /// has none.
    pub proofs: Vec<u8>,
    /// The concatenated rows; `header.rows` gives their number.
    pub rows: Vec<u8>,
}

/// An error in decoding a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("a record ends after {len} bytes, in the middle of its {field}")]
    Truncated { field: &'static str, len: usize },
    #[error("a record has an unknown {field}: {value}")]
    Unknown { field: &'static str, value: u8 },
    #[error("a record claims {rows} rows, more than {ROWS_MAX}")]
    TooManyRows { rows: u32 },
    #[error("a record names a predecessor that can have no successor")]
    SequenceOverflow,
    #[error("{extra} bytes follow a record's last row")]
    TrailingBytes { extra: usize },
    #[error("a record has an invalid {field}")]
    Malformed { field: &'static str },
}

/// An error in decoding a fork file or a log's start file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LogFileError {
    #[error("it has an invalid header")]
    WrongMagic,
    #[error("its checksum is wrong")]
    Checksum,
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Appends the CRC-32C of a file's bytes to them.
pub(crate) fn with_checksum(mut file: Vec<u8>) -> Vec<u8> {
    file.extend(crc32c::crc32c(&file).to_le_bytes());
    file
}

/// Verifies and removes the checksum that [`with_checksum`] appended.
pub(crate) fn strip_checksum(file: &[u8]) -> Result<&[u8], LogFileError> {
    let (bytes, crc) = file.split_last_chunk().ok_or(LogFileError::Checksum)?;
    let is_intact = crc32c::crc32c(bytes) == u32::from_le_bytes(*crc);
    is_intact.then_some(bytes).ok_or(LogFileError::Checksum)
}

impl BatchRecord {
    /// Encodes the record. The chain's hash covers exactly these bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(96 + self.proofs.len() + self.rows.len());
        let h = &self.header;
        out.push(if self.proofs.is_empty() { LAYOUT } else { LAYOUT_WITH_PROOFS });
        out.push(h.kind as u8);
        put_token(&mut out, h.token);
        put_position(&mut out, h.prev);
        for time in [h.opened_at, h.sealed_at, h.watermark] {
            out.extend(time.0.to_le_bytes());
        }
        out.extend(h.rows.to_le_bytes());
        if !self.proofs.is_empty() {
            out.extend(u32::try_from(self.proofs.len()).unwrap_or(u32::MAX).to_le_bytes());
            out.extend(&self.proofs);
        }
        out.extend(&self.rows);
        out
    }
}

/// Decodes a record's header without reading its rows.
pub fn decode_header(bytes: &[u8]) -> Result<BatchHeader, RecordError> {
    read_header(&mut FieldReader { bytes, at: 0 })
}

/// Returns when a record was written. Unlike [`decode_header`], needs only the record's first 128 bytes.
pub fn sealed_at(start: &[u8]) -> Result<WallTime, RecordError> {
    Ok(read_fixed_fields(&mut FieldReader { bytes: start, at: 0 })?.0.sealed_at)
}

/// Returns a record's header and its still encoded completeness information (`Proofs`).
pub fn split_proofs(bytes: &[u8]) -> Result<(BatchHeader, &[u8]), RecordError> {
    read_header_and_proofs(&mut FieldReader { bytes, at: 0 })
}

/// Returns the chain's position after the record `bytes` is appended at `end`.
pub fn position_after(end: Position, bytes: &[u8]) -> Position {
    Chain::Batch.append(end, bytes)
}

pub(crate) fn put_token(out: &mut Vec<u8>, token: Token) {
    out.extend(token.incarnation.to_le_bytes());
    out.extend(token.epoch.to_le_bytes());
}

pub(crate) fn put_position(out: &mut Vec<u8>, position: Position) {
    out.extend(position.seq.to_le_bytes());
    out.extend(position.hash.0);
}

/// Reads a record's header and skips everything else before the rows, leaving the reader at the first row.
pub(crate) fn read_header(reader: &mut FieldReader<'_>) -> Result<BatchHeader, RecordError> {
    read_header_and_proofs(reader).map(|(header, _)| header)
}

pub(crate) fn read_header_and_proofs<'a>(
    reader: &mut FieldReader<'a>,
) -> Result<(BatchHeader, &'a [u8]), RecordError> {
    let (header, has_proofs) = read_fixed_fields(reader)?;
    let length = if has_proofs { reader.u32("proofs")? } else { 0 };
    if has_proofs && length == 0 {
        return Err(RecordError::Malformed { field: "proofs" });
    }
    Ok((header, reader.slice(length as usize, "proofs")?))
}

/// Returns the header, and whether proofs follow it.
fn read_fixed_fields(reader: &mut FieldReader<'_>) -> Result<(BatchHeader, bool), RecordError> {
    let has_proofs = match reader.u8("layout")? {
        LAYOUT => false,
        LAYOUT_WITH_PROOFS => true,
        value => return Err(RecordError::Unknown { field: "layout", value }),
    };
    let code = reader.u8("kind")?;
    let kind =
        BatchKind::from_code(code).ok_or(RecordError::Unknown { field: "kind", value: code })?;
    let token = reader.token()?;
    let prev = reader.position()?;
    if prev.seq == u64::MAX {
        return Err(RecordError::SequenceOverflow); // This record's sequence number would overflow.
    }
    let mut time = || Ok(WallTime(reader.u64("times")?));
    let (opened_at, sealed_at, watermark) = (time()?, time()?, time()?);
    let rows = reader.u32("row count")?;
    if rows as usize > ROWS_MAX {
        return Err(RecordError::TooManyRows { rows });
    }
    Ok((BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows }, has_proofs))
}

/// A bounds-checked reader of consecutive fields in a byte slice.
pub(crate) struct FieldReader<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) at: usize,
}

impl<'a> FieldReader<'a> {
    pub(crate) fn slice(
        &mut self,
        len: usize,
        field: &'static str,
    ) -> Result<&'a [u8], RecordError> {
        let short = RecordError::Truncated { field, len: self.bytes.len() };
        let end = self.at.checked_add(len).ok_or(short.clone())?;
        let part = self.bytes.get(self.at..end).ok_or(short)?;
        self.at = end;
        Ok(part)
    }

    pub(crate) fn array<const N: usize>(
        &mut self,
        field: &'static str,
    ) -> Result<[u8; N], RecordError> {
        let mut array = [0; N];
        array.copy_from_slice(self.slice(N, field)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, RecordError> {
        Ok(self.array::<1>(field)?[0])
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, RecordError> {
        Ok(u32::from_le_bytes(self.array(field)?))
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, RecordError> {
        Ok(u64::from_le_bytes(self.array(field)?))
    }

    pub(crate) fn token(&mut self) -> Result<Token, RecordError> {
        Ok(Token { incarnation: self.u32("token")?, epoch: self.u64("token")? })
    }

    pub(crate) fn position(&mut self) -> Result<Position, RecordError> {
        Ok(Position { seq: self.u64("position")?, hash: Hash(self.array("position")?) })
    }

    pub(crate) fn expect_end(&self) -> Result<(), RecordError> {
        match self.bytes.len() - self.at {
            0 => Ok(()),
            extra => Err(RecordError::TrailingBytes { extra }),
        }
    }
}
