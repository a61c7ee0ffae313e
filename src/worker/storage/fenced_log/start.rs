//! The start file of a batch log whose oldest segments have been deleted.
//!
//! The store has the records of those segments, and this file has all other state that replaying them would produce. It
//! is replaced atomically before a segment is deleted, so a crash in between only leaves segments that replay skips.

use crate::storage::fenced_log::journal::SinkJournal;
use crate::storage::fenced_log::record::{
    self, BatchHeader, FieldReader, LogFileError, RecordError,
};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_platform::disk::{self, Disk};
use cryptorun_platform::segments;
use std::io;
use std::path::Path;

const MAGIC: &[u8; 8] = b"crstart1";

/// The state from which a log is replayed. The default describes a log that has all its segments.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogStart {
    /// When the log is replayed, records and truncations before this offset are ignored.
    pub from: segments::LogOffset,
    /// Journal entries before this offset are already in `journal`.
    pub journal_from: segments::LogOffset,
    /// The position of the last record before `from`. `last` is that record's header, and `rows` is the total number of
    /// rows up to and including that record.
    pub base: Position,
    pub last: Option<BatchHeader>,
    pub rows: u64,
    /// The highest fencing token that the sink has seen.
    pub highest_token: Token,
    pub journal: SinkJournal,
}

impl LogStart {
    /// Reads the start file. Returns the default if the file does not exist.
    pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        if !disk.exists(path)? {
            return Ok(Self::default());
        }
        Self::decode(&disk.read(path)?).map_err(|error| {
            let text = format!("{} is damaged: {error}", disk.display_path(path).display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }

    /// Replaces the start file atomically and durably.
    pub fn write(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        disk::replace(disk, path, &self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        for place in [self.from, self.journal_from] {
            out.extend(place.segment.to_le_bytes());
            out.extend(place.offset.to_le_bytes());
        }
        record::put_position(&mut out, self.base);
        out.extend(self.rows.to_le_bytes());
        record::put_token(&mut out, self.highest_token);
        let header = self.last.map(BatchHeader::encode).unwrap_or_default();
        out.extend(u32::try_from(header.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend(header);
        self.journal.encode(&mut out);
        record::with_checksum(out)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogFileError> {
        let Some((MAGIC, _)) = bytes.split_first_chunk() else {
            return Err(LogFileError::WrongMagic);
        };
        let bytes = record::strip_checksum(bytes)?;
        let mut reader = FieldReader { bytes, at: MAGIC.len() };
        let mut place = || -> Result<_, RecordError> {
            Ok(segments::LogOffset { segment: reader.u64("place")?, offset: reader.u64("place")? })
        };
        let (from, journal_from) = (place()?, place()?);
        let (base, rows, highest_token) =
            (reader.position()?, reader.u64("rows")?, reader.token()?);
        let header = match reader.u32("header")? as usize {
            0 => None,
            len => Some(record::decode_header(reader.slice(len, "header")?)?),
        };
        let journal = SinkJournal::decode(&mut reader)?;
        reader.expect_end()?;
        Ok(Self { from, journal_from, base, last: header, rows, highest_token, journal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fenced_log::journal::{JournalEntry, Timestamp};
    use crate::storage::fenced_log::record::BatchKind;
    use crate::tiers::warm::batch::tests::batch;
    use cryptorun_core::types::position::Hash;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_core::wire::Fate;

    #[test]
    fn start_file_round_trips_and_any_corruption_is_rejected() {
        let token = Token { incarnation: 2, epoch: 7 };
        let mut journal = SinkJournal::default();
        let at = Timestamp { wall: WallTime(5), boot_ns: 6 };
        for fate in [Fate::Visible, Fate::Forked] {
            journal.add_entry(JournalEntry { token, fate, from_seq: 1, to_seq: 3, rows: 9, at });
        }
        let base = Position { seq: 41, hash: Hash::of(b"41") };
        let start = LogStart {
            from: segments::LogOffset { segment: 3, offset: 4096 },
            journal_from: segments::LogOffset { segment: 4, offset: 64 },
            base,
            last: Some(batch(token, base, BatchKind::Barrier, vec![]).header),
            rows: 12_000,
            highest_token: token,
            journal,
        };
        let written = start.encode();
        assert_eq!(LogStart::decode(&written), Ok(start));
        assert_eq!(LogStart::decode(&LogStart::default().encode()), Ok(LogStart::default()));
        for at in 0..written.len() {
            let mut changed = written.clone();
            changed[at] ^= 0x10;
            assert!(LogStart::decode(&changed).is_err(), "byte {at} changed");
            assert!(LogStart::decode(&written[..at]).is_err(), "cut at {at}");
        }
    }
}
