//! Sequential access to a [`DiskFile`], for code that takes `Read` or `Write`.

use std::io::{self, Read, Write};

use super::DiskFile;

/// An unbuffered cursor over a file. Flushing does not sync.
pub struct FileStream {
    file: Box<dyn DiskFile>,
    position: u64,
}

impl FileStream {
    /// Starts at the beginning of the file.
    pub fn new(file: Box<dyn DiskFile>) -> Self {
        Self { file, position: 0 }
    }
}

impl Read for FileStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buf, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for FileStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
