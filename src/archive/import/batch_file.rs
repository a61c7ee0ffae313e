//! Keeps the encoded batches of an import in a temporary file, until all of its input is known to be readable.

use super::columns::RowKind;
use super::spool::EncodedBatch;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use tempfile::SpooledTempFile;

/// The batches are kept in memory up to this size.
const MEMORY_BYTES_MAX: usize = 16 << 20;

pub struct BatchFile {
    file: SpooledTempFile,
    entries: Vec<Entry>,
}

struct Entry {
    kind: RowKind,
    rows: usize,
    bytes: Range<u64>,
}

impl Default for BatchFile {
    fn default() -> Self {
        Self { file: SpooledTempFile::new(MEMORY_BYTES_MAX), entries: Vec::new() }
    }
}

impl BatchFile {
    pub fn batch_count(&self) -> usize {
        self.entries.len()
    }

    pub fn push(&mut self, kind: RowKind, batch: &EncodedBatch) -> io::Result<()> {
        let start = self.entries.last().map_or(0, |it| it.bytes.end);
        self.file.seek(SeekFrom::Start(start))?;
        self.file.write_all(&batch.bytes)?;
        let bytes = start..start + batch.bytes.len() as u64;
        self.entries.push(Entry { kind, rows: batch.rows, bytes });
        Ok(())
    }

    /// Reads a batch. `index` must be below [`Self::batch_count`].
    pub fn read(&mut self, index: usize) -> io::Result<(RowKind, EncodedBatch)> {
        let Entry { kind, rows, bytes: range } = &self.entries[index];
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.seek(SeekFrom::Start(range.start))?;
        self.file.read_exact(&mut bytes)?;
        Ok((*kind, EncodedBatch { bytes, rows: *rows }))
    }
}
