//! Gzip compression of past days' history files, which shrinks them to about a tenth.

use cryptorun_platform::disk::{Disk, DiskFile, OpenMode};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use std::io::{self, Read, Write};
use std::path::Path;

/// Adapts a [`DiskFile`] to sequential [`Read`] and [`Write`].
struct SequentialFile {
    file: Box<dyn DiskFile>,
    offset: u64,
}

impl SequentialFile {
    fn open(disk: &dyn Disk, path: &Path, open: OpenMode) -> io::Result<Self> {
        Ok(Self { file: disk.open(path, open)?, offset: 0 })
    }
}

impl Read for SequentialFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Write for SequentialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens a history file, decompressing it if its name ends in `.gz`.
pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn Read>> {
    let file = SequentialFile::open(disk, path, OpenMode::Read)?;
    Ok(match path.extension().is_some_and(|extension| extension == "gz") {
        true => Box::new(MultiGzDecoder::new(file)),
        false => Box::new(file),
    })
}

/// Replaces `plain` with its compressed form. After a crash, one or both files exist and are complete.
pub(super) fn compress(disk: &dyn Disk, plain: &Path, compressed: &Path) -> io::Result<()> {
    let part = compressed.with_extension("part");
    if disk.exists(&part)? {
        disk.remove(&part)?; // Remove the partial file that an earlier crash left behind.
    }
    let written = write(disk, plain, &part);
    if let Err(error) = written.and_then(|()| disk.rename(&part, compressed)) {
        let _ = disk.remove(&part); // Remove the partial file to free its disk space now, instead of at the next compression attempt.
        return Err(error);
    }
    disk.sync_dir(compressed.parent().unwrap_or(Path::new("")))?;
    disk.remove(plain)
}

fn write(disk: &dyn Disk, plain: &Path, part: &Path) -> io::Result<()> {
    let mut from = SequentialFile::open(disk, plain, OpenMode::Read)?;
    let to = SequentialFile::open(disk, part, OpenMode::Create)?;
    let mut encoder = GzEncoder::new(io::BufWriter::new(to), Compression::default());
    io::copy(&mut from, &mut encoder)?;
    let mut to = encoder.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    to.file.sync_data()
}
