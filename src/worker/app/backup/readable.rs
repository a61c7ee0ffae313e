//! Reads around the bad sectors of a file, so that one of them costs only itself.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

const SECTOR_BYTES: u64 = 4096;

/// A file, or a stand-in that fails on purpose.
pub(super) trait Sectors {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    fn size(&self) -> io::Result<u64>;
}

impl Sectors for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}

/// Yields a file's bytes, with zeros for each sector that cannot be read. Never fails.
pub(super) struct Readable<'f> {
    file: &'f dyn Sectors,
    offset: u64,
    /// The first error.
    pub error: Option<io::Error>,
}

impl<'f> Readable<'f> {
    pub fn new(file: &'f dyn Sectors) -> Self {
        Self { file, offset: 0, error: None }
    }
}

impl Read for Readable<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let in_sector = buffer.len().min((SECTOR_BYTES - self.offset % SECTOR_BYTES) as usize);
        let read = self.file.read_at(buffer, self.offset);
        let count = read.or_else(|_| self.file.read_at(&mut buffer[..in_sector], self.offset));
        let count = count.unwrap_or_else(|error| {
            self.error.get_or_insert(error);
            let left = self.file.size().unwrap_or(0).saturating_sub(self.offset);
            let count = left.min(in_sector as u64) as usize;
            buffer[..count].fill(0);
            count
        });
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three and a half sectors of ones, of which those with these numbers are bad.
    struct Damaged(&'static [u64]);

    impl Sectors for Damaged {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            let end = (offset + buffer.len() as u64).min(self.size()?);
            if (offset..end).any(|at| self.0.contains(&(at / SECTOR_BYTES))) {
                return Err(io::Error::other("bad sector"));
            }
            buffer.fill(1);
            Ok((end - offset) as usize)
        }

        fn size(&self) -> io::Result<u64> {
            Ok(SECTOR_BYTES * 7 / 2)
        }
    }

    #[test]
    fn only_bad_sectors_become_zeros() {
        for bad in [&[][..], &[1], &[0, 3]] {
            let (file, mut bytes) = (Damaged(bad), Vec::new());
            let mut reader = Readable::new(&file);
            reader.read_to_end(&mut bytes).unwrap();
            let expected = (0..SECTOR_BYTES * 7 / 2).map(|at| !bad.contains(&(at / SECTOR_BYTES)));
            assert!(bytes.into_iter().eq(expected.map(u8::from)), "{bad:?}");
            assert_eq!(reader.error.is_none(), bad.is_empty());
        }
    }
}
