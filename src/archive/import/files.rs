//! What is in a file: a text, packed or not, or Parquet; of an archive each file in it.

use super::{ImportError, quoted};
use flate2::read::MultiGzDecoder;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use zip::ZipArchive;

/// One table of rows.
#[derive(Clone, Debug)]
pub struct Part {
    path: PathBuf,
    /// Where its file is an archive.
    entry: Option<usize>,
    /// For people: the path as it was given, and the name in the archive.
    pub name: String,
}

pub enum Body<'a> {
    Text(Box<dyn Read + 'a>),
    Parquet(File),
}

/// What a file has to read.
pub fn parts(path: &Path) -> Result<Vec<Part>, ImportError> {
    let name = path.display().to_string();
    let mut file = File::open(path).map_err(failed)?;
    let mut first = Vec::new();
    file.by_ref().take(4).read_to_end(&mut first).map_err(failed)?;
    if first != *b"PK\x03\x04" {
        return Ok(vec![Part { path: path.to_owned(), entry: None, name }]);
    }
    let archive = ZipArchive::new(file).map_err(damaged)?;
    if archive.file_names().any(|name| name == "[Content_Types].xml") {
        return Err(ImportError::file("it is a spreadsheet: save it as CSV"));
    }
    let mut parts = Vec::new();
    for (entry, inside) in archive.file_names().enumerate() {
        // What macOS adds of its own.
        if !inside.ends_with('/')
            && !inside.starts_with("__MACOSX/")
            && !inside.ends_with(".DS_Store")
        {
            let name = format!("{name}/{inside}");
            parts.push(Part { path: path.to_owned(), entry: Some(entry), name });
        }
    }
    Ok(parts)
}

impl Part {
    /// Hands out what is in it; `done` counts bytes of the file.
    pub fn read<T>(
        &self,
        done: &AtomicU64,
        act: impl FnOnce(Body<'_>) -> Result<T, ImportError>,
    ) -> Result<T, ImportError> {
        let file = File::open(&self.path).map_err(failed)?;
        let Some(entry) = self.entry else {
            let (magic, text) = begun(Counted { file: &file, done }).map_err(failed)?;
            return match &magic {
                b"PAR1" => act(Body::Parquet(File::open(&self.path).map_err(failed)?)),
                _ => act(Body::Text(unpacked(magic, text)?)),
            };
        };
        let mut archive = ZipArchive::new(Counted { file: &file, done }).map_err(damaged)?;
        let (magic, text) = begun(archive.by_index(entry).map_err(damaged)?).map_err(failed)?;
        match &magic {
            b"PAR1" => Err(ImportError::file("it is Parquet in an archive: unpack it first")),
            _ => act(Body::Text(unpacked(magic, text)?)),
        }
    }
}

/// The first bytes, zeros where there are fewer, and all of it.
fn begun<'a>(mut from: impl Read + 'a) -> io::Result<([u8; 4], impl Read + 'a)> {
    let (mut first, mut magic) = (Vec::new(), [0; 4]);
    from.by_ref().take(4).read_to_end(&mut first)?;
    magic[..first.len()].copy_from_slice(&first);
    Ok((magic, Cursor::new(first).chain(from)))
}

fn unpacked<'a>(magic: [u8; 4], text: impl Read + 'a) -> Result<Box<dyn Read + 'a>, ImportError> {
    let other =
        |what: &str| Err(ImportError::file(format!("it is {what}, which is not supported")));
    match magic {
        [0x1F, 0x8B, ..] => Ok(Box::new(MultiGzDecoder::new(text))),
        [0x28, 0xB5, 0x2F, 0xFD] => Ok(Box::new(zstd::Decoder::new(text).map_err(failed)?)),
        [b'B', b'Z', b'h', _] | [0xFD, b'7', b'z', b'X'] | [b'7', b'z', 0xBC, 0xAF] => {
            other("compressed with something other than gzip, zip or zstd")
                .map_err(|it| it.hint("unpack it first"))
        }
        [0xD0, 0xCF, 0x11, 0xE0] => other("a spreadsheet: save it as CSV"),
        [b'{' | b'[', ..] => other("JSON"),
        _ => Ok(Box::new(text)),
    }
}

pub(super) fn failed(error: io::Error) -> ImportError {
    ImportError::file(format!("it cannot be read: {error}"))
}

fn damaged(error: zip::result::ZipError) -> ImportError {
    ImportError::file(format!("its archive cannot be read: {}", quoted(&error.to_string())))
}

/// Counts how far a file has been read.
struct Counted<'a> {
    file: &'a File,
    done: &'a AtomicU64,
}

impl Read for Counted<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(to)?;
        self.done.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

impl Seek for Counted<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}
