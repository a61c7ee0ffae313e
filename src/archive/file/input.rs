//! A Parquet file that is read by offset, so that the caller decides where its bytes are stored.

use bytes::Bytes;
use parquet::errors::Result;
use parquet::file::reader::{ChunkReader, Length};
use std::io::{self, BufReader, Read};
use std::sync::Arc;

type ReadAt = dyn Fn(&mut [u8], u64) -> io::Result<usize> + Send + Sync;

/// An open file to merge or scan. Clones share the file and have their own position.
#[derive(Clone)]
pub struct InputFile {
    read_at: Arc<ReadAt>,
    len: u64,
    position: u64,
}

impl InputFile {
    /// Creates an input of `len` bytes. `read_at` fills a buffer from an offset and returns the number of bytes read,
    /// which is 0 at the end of the file.
    pub fn new(
        len: u64,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<usize> + Send + Sync + 'static,
    ) -> Self {
        Self { read_at: Arc::new(read_at), len, position: 0 }
    }

    fn at(&self, position: u64) -> Self {
        Self { position, ..self.clone() }
    }
}

impl Read for InputFile {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = (self.read_at)(buf, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Length for InputFile {
    fn len(&self) -> u64 {
        self.len
    }
}

impl ChunkReader for InputFile {
    type T = BufReader<Self>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(BufReader::new(self.at(start)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        let mut bytes = vec![0; length];
        self.at(start).read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}
