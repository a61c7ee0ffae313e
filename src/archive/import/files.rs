//! Opens import files: plain or compressed text, Parquet, Feather, and the members of zip archives.

use super::{ImportError, ImportOptions, instrument, json, quoted};
use cryptorun_core::types::market_time::Micros;
use encoding_rs_io::DecodeReaderBytes;
use flate2::read::MultiGzDecoder;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;
use tempfile::{NamedTempFile, TempPath};
use zip::ZipArchive;

/// The number of bytes at the start of a text in which JSON is recognised.
const JSON_START_BYTES: u64 = 1_024;

/// One table to import: a file, or a member of a zip archive.
#[derive(Clone, Debug)]
pub struct ImportFile {
    path: PathBuf,
    /// If the input was a pipe, this handle keeps the temporary file with its contents from being deleted.
    _copy: Option<Arc<TempPath>>,
    /// The zip archive that contains this file, and the file's index in it. Members share the archive's directory,
    /// because reading it for each of thousands of members would take minutes.
    member: Option<(ZipArchive<ReopenedFile>, usize)>,
    /// When the file or its archive was last written, in microseconds since 1970.
    pub saved_us: Option<Micros>,
    /// The name shown to users: the path as given, followed by the path inside the archive.
    pub name: String,
    /// The path inside the archive.
    pub path_in_archive: Option<String>,
}

pub enum Body<'a> {
    Text(Box<dyn Read + 'a>),
    /// JSON in UTF-8, with one object per row.
    JsonObjects(Box<dyn Read + 'a>),
    Parquet(File),
    /// An Arrow IPC file or stream.
    Feather(File),
}

impl Body<'_> {
    pub(super) fn format_name(&self) -> &'static str {
        match self {
            Self::Text(_) => "text",
            Self::JsonObjects(_) => "JSON",
            Self::Parquet(_) => "Parquet",
            Self::Feather(_) => "Feather",
        }
    }
}

/// Lists the tables in a file; `-` is standard input. A pipe is first copied to a temporary file.
pub fn list_import_files(path: &Path) -> Result<Vec<ImportFile>, ImportError> {
    let name = path.display().to_string();
    let copy = match path.metadata() {
        _ if name == "-" => Some(copy_to_temp_file(io::stdin().lock())?),
        Ok(metadata) if metadata.is_dir() => {
            return Err(ImportError::for_whole_file("it is a folder: name its files"));
        }
        Ok(metadata) if !metadata.is_file() => {
            Some(copy_to_temp_file(File::open(path).map_err(read_error)?)?)
        }
        _ => None,
    };
    let path = copy.as_deref().map_or(path, |copy| copy);
    let modified = path.metadata().and_then(|it| it.modified()).ok();
    let saved = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    let whole = ImportFile {
        path: path.to_owned(),
        _copy: copy.clone(),
        member: None,
        saved_us: saved.map(Micros::from),
        name,
        path_in_archive: None,
    };
    let mut file = File::open(path).map_err(read_error)?;
    let mut first = Vec::new();
    file.by_ref().take(4).read_to_end(&mut first).map_err(read_error)?;
    if first != *b"PK\x03\x04" {
        return Ok(vec![whole]);
    }
    let archive =
        ZipArchive::new(ReopenedFile { path: path.into(), file: None }).map_err(zip_error)?;
    if archive.file_names().any(|name| name == "[Content_Types].xml") {
        return Err(ImportError::for_whole_file("it is a spreadsheet: save it as CSV"));
    }
    let mut parts = Vec::new();
    for (entry, inside) in archive.file_names().enumerate() {
        // Skip folders and macOS metadata.
        if !inside.ends_with('/')
            && !inside.starts_with("__MACOSX/")
            && !inside.ends_with(".DS_Store")
        {
            let (name, path_in_archive) =
                (format!("{}/{inside}", whole.name), Some(inside.to_owned()));
            parts.push(ImportFile {
                member: Some((archive.clone(), entry)),
                name,
                path_in_archive,
                ..whole.clone()
            });
        }
    }
    Ok(parts)
}

fn copy_to_temp_file(mut pipe: impl Read) -> Result<Arc<TempPath>, ImportError> {
    let cannot = |error| {
        ImportError::for_whole_file(format!("it cannot be copied to a temporary file: {error}"))
            .hint("set TMPDIR to a folder with enough space")
    };
    let mut copy = NamedTempFile::new().map_err(cannot)?;
    io::copy(&mut pipe, &mut copy).map_err(cannot)?;
    Ok(Arc::new(copy.into_temp_path()))
}

/// Returns whether an archive is organised by pair: one of its members is named after the pair of `--source`.
pub fn is_by_pair(parts: &[ImportFile], options: &ImportOptions) -> bool {
    let mut members = parts.iter().filter_map(|part| part.path_in_archive.as_deref());
    let given = options.symbol.as_ref();
    given.is_some_and(|given| members.any(|it| instrument::contains_pair(it, given)))
}

impl ImportFile {
    /// Checks a zip archive member that has no column for the trading pair: the member's path must not name a pair
    /// other than the one given with `--source`.
    pub fn check_pair(&self, options: &ImportOptions, is_by_pair: bool) -> Result<(), ImportError> {
        let (Some(member), Some(venue), Some(given)) =
            (&self.path_in_archive, &options.venue, &options.symbol)
        else {
            return Ok(());
        };
        if instrument::contains_pair(member, given) {
            return Ok(());
        }
        // Check the names of the member, its folders, and the archive itself.
        let mut names = self.name.rsplit('/').take(member.split('/').count() + 1);
        names.try_for_each(|name| instrument::check_name_matches_pair(name, venue, given))?;
        let reason = format!("other members are named after {given}, and this one is not");
        if is_by_pair { Err(ImportError::for_whole_file(reason)) } else { Ok(()) }
    }

    /// Opens and decompresses the file, and passes its contents to `act`. For a text file or an archive, the bytes read
    /// are added to `bytes_read` to show progress.
    pub fn read<T>(
        &self,
        bytes_read: &AtomicU64,
        act: impl FnOnce(Body<'_>) -> Result<T, ImportError>,
    ) -> Result<T, ImportError> {
        let Some((mut archive, entry)) = self.member.clone() else {
            let from = File::open(&self.path).map_err(read_error)?;
            let (magic, text) = peek_magic(CountingReader { from, bytes_read, compression: 1.0 })
                .map_err(read_error)?;
            let reopen = || File::open(&self.path).map_err(read_error);
            return match &magic {
                b"PAR1" => act(Body::Parquet(reopen()?)),
                b"ARRO" | [0xFF, 0xFF, 0xFF, 0xFF] => act(Body::Feather(reopen()?)),
                _ => act(decompress(magic, text)?),
            };
        };
        let from = archive.by_index(entry).map_err(zip_error)?;
        let compression = from.compressed_size() as f64 / from.size().max(1) as f64;
        let (magic, text) =
            peek_magic(CountingReader { from, bytes_read, compression }).map_err(read_error)?;
        match &magic {
            b"PAR1" => {
                Err(ImportError::for_whole_file("it is Parquet in an archive: unpack it first"))
            }
            _ => act(decompress(magic, text)?),
        }
    }
}

/// Returns the first four bytes, padded with zeros, and a reader that still yields the entire input.
fn peek_magic<'a>(mut from: impl Read + 'a) -> io::Result<([u8; 4], impl Read + 'a)> {
    let (mut first, mut magic) = (Vec::new(), [0; 4]);
    from.by_ref().take(4).read_to_end(&mut first)?;
    magic[..first.len()].copy_from_slice(&first);
    Ok((magic, Cursor::new(first).chain(from)))
}

fn decompress<'a>(magic: [u8; 4], text: impl Read + 'a) -> Result<Body<'a>, ImportError> {
    let inner: Box<dyn Read> = match magic {
        [0x1F, 0x8B, ..] => Box::new(MultiGzDecoder::new(text)),
        [0x28, 0xB5, 0x2F, 0xFD] => Box::new(zstd::Decoder::new(text).map_err(read_error)?),
        _ => Box::new(text),
    };
    let (magic, text) = peek_magic(inner).map_err(read_error)?;
    let unsupported = |format_name: &str, hint: &str| {
        Err(ImportError::for_whole_file(format!("it is {format_name}, which is not supported"))
            .hint(hint))
    };
    match &magic {
        [b'B', b'Z', b'h', _]
        | [0xFD, b'7', b'z', b'X']
        | [b'7', b'z', 0xBC, 0xAF]
        | [0x1F, 0x8B, ..] => unsupported(
            "compressed twice, or with something other than gzip, zip or zstd",
            "unpack it first",
        ),
        b"PAR1" => unsupported("compressed Parquet", "unpack it first"),
        b"ARRO" | [0xFF, 0xFF, 0xFF, 0xFF] => {
            unsupported("Feather in an archive", "unpack it first")
        }
        b"FEA1" => unsupported(
            "version 1 of Feather",
            "convert it with pandas.read_feather(FILE).to_feather(NEW)",
        ),
        [0xD0, 0xCF, 0x11, 0xE0] => unsupported("a spreadsheet", "save it as CSV"),
        [1..=0xFF, 0, 1..=0xFF, 0] | [0, 1..=0xFF, 0, 1..=0xFF] => {
            unsupported("UTF-16 without a byte order mark", "save it as UTF-8")
        }
        _ => detect_json(Box::new(text)).map_err(read_error),
    }
}

fn detect_json<'a>(from: Box<dyn Read + 'a>) -> io::Result<Body<'a>> {
    let (mut from, mut start) = (DecodeReaderBytes::new(from), Vec::new());
    from.by_ref().take(JSON_START_BYTES).read_to_end(&mut start)?;
    let mut signs = start.iter().copied().filter(|it| !it.is_ascii_whitespace());
    let signs = (signs.next(), signs.next());
    let all = Box::new(Cursor::new(start).chain(from));
    Ok(match signs {
        (Some(b'{'), _) | (Some(b'['), Some(b'{')) => Body::JsonObjects(all),
        (Some(b'['), _) => Body::Text(Box::new(json::as_csv(all)?)),
        _ => Body::Text(all),
    })
}

pub(super) fn read_error(error: io::Error) -> ImportError {
    ImportError::for_whole_file(format!("it cannot be read: {error}"))
}

fn zip_error(error: zip::result::ZipError) -> ImportError {
    ImportError::for_whole_file(format!(
        "its archive cannot be read: {}",
        quoted(&error.to_string())
    ))
}

/// A reader that counts the bytes read, for progress reporting.
struct CountingReader<'a, R> {
    from: R,
    bytes_read: &'a AtomicU64,
    /// The bytes on disk for each byte of `from`.
    compression: f64,
}

impl<R: Read> Read for CountingReader<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(to)?;
        self.bytes_read.fetch_add((count as f64 * self.compression) as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// A file that each clone opens on first use, so that listed archives hold no file descriptors.
#[derive(Debug)]
struct ReopenedFile {
    path: Arc<Path>,
    file: Option<File>,
}

impl ReopenedFile {
    fn open(&mut self) -> io::Result<&mut File> {
        let file = self.file.take().map_or_else(|| File::open(&self.path), Ok)?;
        Ok(self.file.insert(file))
    }
}

impl Clone for ReopenedFile {
    fn clone(&self) -> Self {
        Self { path: Arc::clone(&self.path), file: None }
    }
}

impl Read for ReopenedFile {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.open()?.read(to)
    }
}

impl Seek for ReopenedFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.open()?.seek(to)
    }
}
