//! Writes exports and backups: files of JSON lines that end with a trailer line.
//!
//! Invariants:
//! - A file under its final name is complete and synced, and an existing file is not overwritten.
//! - An unfinished file is removed.
//! - Only the owner can read the file.
//! - The trailer's hash detects a changed byte or a missing line.

use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::private;
use cryptorun_view::failure::Failure;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// A running hash of lines: `hash(n) = BLAKE3( hash(n−1) | line )`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineHashChain {
    /// Number of lines hashed.
    pub lines: u64,
    pub hash: Hash,
}

impl LineHashChain {
    /// Adds a line, given without its newline.
    pub fn add(&mut self, line: &[u8]) {
        let mut bytes = Vec::with_capacity(32 + line.len());
        bytes.extend_from_slice(&self.hash.0);
        bytes.extend_from_slice(line);
        self.hash = Hash::of(&bytes);
        self.lines += 1;
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Trailer {
    End { lines: u64, hash: Hash },
}

/// Writes a file under a `.part` name, and renames it when it is complete.
pub struct LineFileWriter {
    out: Option<BufWriter<File>>,
    temporary_path: PathBuf,
    path: PathBuf,
    line_hashes: LineHashChain,
}

impl LineFileWriter {
    /// Starts a new file. Fails if `path` exists.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        ensure_absent(path)?;
        let mut temporary_path = path.as_os_str().to_owned();
        temporary_path.push(".part");
        let temporary_path = PathBuf::from(temporary_path);
        let file = private::create(&temporary_path)
            .map_err(|e| file_error("write", &temporary_path, &e))?;
        let out = BufWriter::new(file);
        Ok(Self {
            out: Some(out),
            temporary_path,
            path: path.to_owned(),
            line_hashes: LineHashChain::default(),
        })
    }

    pub fn write_line(&mut self, line: &impl Serialize) -> Result<(), Failure> {
        let written =
            serde_json::to_vec(line).map_err(std::io::Error::other).and_then(|mut bytes| {
                self.line_hashes.add(&bytes);
                bytes.push(b'\n');
                self.out.as_mut().map_or(Ok(()), |out| out.write_all(&bytes))
            });
        written.map_err(|e| file_error("write", &self.temporary_path, &e))
    }

    /// Writes the trailer, syncs the file and renames it to its final path. Returns the hash of the lines.
    pub fn finish(mut self) -> Result<Hash, Failure> {
        let LineHashChain { lines, hash } = self.line_hashes;
        self.write_line(&Trailer::End { lines, hash })?;
        ensure_absent(&self.path)?; // Check again, because another process may have created the file since writing began.
        let named = match self.out.take() {
            None => Ok(()),
            Some(out) => out
                .into_inner()
                .map_err(std::io::IntoInnerError::into_error)
                .and_then(|file| file.sync_all())
                .and_then(|()| std::fs::rename(&self.temporary_path, &self.path))
                .and_then(|()| File::open(parent(&self.path))?.sync_all()),
        };
        named.map_err(|e| {
            let _ = std::fs::remove_file(&self.temporary_path);
            file_error("write", &self.path, &e)
        })?;
        Ok(hash)
    }
}

impl Drop for LineFileWriter {
    /// Removes an unfinished file.
    fn drop(&mut self) {
        if let Some(out) = self.out.take() {
            drop(out.into_parts()); // Discard the buffer without flushing it.
            let _ = std::fs::remove_file(&self.temporary_path);
        }
    }
}

fn ensure_absent(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Err(_) => Ok(()), // Treat any error as "not found". Another kind of error will occur again, and be reported, when the file is opened.
        Ok(_) => Err(Failure::usage_hint(
            format!("{} already exists", path.display()),
            "choose another name; files are never overwritten",
        )),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the failure for a file that cannot be read or written.
pub fn file_error(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::usage_hint(
        format!("cannot {action} {}: {error}", path.display()),
        "nothing was changed in the cluster",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn new_file() -> (tempfile::TempDir, PathBuf, LineFileWriter) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.jsonl");
        let writer = LineFileWriter::create(&path).unwrap();
        (dir, path, writer)
    }

    #[test]
    fn unfinished_file_is_removed() {
        let (dir, _, mut writer) = new_file();
        writer.write_line(&"one").unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        drop(writer);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn file_is_readable_only_by_its_owner() {
        let (dir, path, writer) = new_file();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        let part = dir.path().join("a.jsonl.part");
        assert_eq!(mode(&part), 0o600, "private before any data is written");
        writer.finish().unwrap();
        assert_eq!(mode(&path), 0o600);
    }

    #[test]
    fn concurrently_created_file_is_not_overwritten() {
        let (dir, path, writer) = new_file();
        std::fs::write(&path, "theirs").unwrap();
        assert!(writer.finish().is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "theirs");
        assert!(LineFileWriter::create(&path).is_err());
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, 1, "only the other file remains");
    }
}
