//! Limits the size of Parquet pages before they are decompressed.
//!
//! The `parquet` crate allocates the size that a page's header states, and has no setting for a limit. It calls
//! [`ChunkReader::get_read`] at the start of each header, so the size is checked there.

use super::UNPACKED_BYTES_MAX;
use bytes::Bytes;
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::{ChunkReader, Length};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// In Thrift's compact protocol, the byte before a struct's next field if that is a 32-bit integer.
const NEXT_I32: u8 = 0x15;
const VARINT_BYTES_MAX: usize = 5;

pub(super) struct LimitedPages {
    file: Arc<File>,
    /// The size of the pages that were read since the last reset.
    unpacked_bytes: AtomicU64,
}

impl LimitedPages {
    pub fn new(file: Arc<File>) -> Self {
        Self { file, unpacked_bytes: AtomicU64::new(0) }
    }

    pub fn reset(&self) {
        self.unpacked_bytes.store(0, Relaxed);
    }

    pub fn is_exceeded(&self) -> bool {
        self.unpacked_bytes.load(Relaxed) > UNPACKED_BYTES_MAX
    }
}

impl Length for LimitedPages {
    fn len(&self) -> u64 {
        self.file.len()
    }
}

impl ChunkReader for LimitedPages {
    type T = BufReader<File>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        let mut reader = self.file.get_read(start)?;
        self.unpacked_bytes.fetch_add(unpacked_size(reader.fill_buf()?).unwrap_or(0), Relaxed);
        match self.is_exceeded() {
            true => Err(ParquetError::General("a page is too large".to_owned())),
            false => Ok(reader),
        }
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.file.get_bytes(start, length)
    }
}

/// Reads the second field of a page's header, a zigzag varint.
fn unpacked_size(header: &[u8]) -> Option<u64> {
    let [NEXT_I32, _page_type, NEXT_I32, size @ ..] = header else { return None };
    let last = size.iter().take(VARINT_BYTES_MAX).position(|byte| *byte < 0x80)?;
    Some(size[..=last].iter().rfold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7F)) >> 1)
}
