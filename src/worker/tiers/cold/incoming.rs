//! Stages a file that arrives in parts from another region.
//!
//! The file is hashed while it is written and synced in the background, so little work is left after the last part.

use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::storage::none_if_not_found;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::{Disk, FileStream, OpenMode};
use std::io::{self, BufReader, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// How many bytes are written between background syncs. A smaller file never starts a sync thread, and all files in the
/// simulator are smaller.
const SYNC_EVERY_BYTES: u64 = 32 << 20;
const COPY_BYTES: usize = 1 << 20;

pub struct IncomingFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: FileStream,
    hasher: blake3::Hasher,
    unsynced_bytes: u64,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl IncomingFile {
    pub fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.unsynced_bytes += bytes.len() as u64;
        let is_idle = self.syncing.as_ref().is_none_or(JoinHandle::is_finished);
        if self.unsynced_bytes >= SYNC_EVERY_BYTES && is_idle {
            self.wait_for_sync()?;
            let mut file = self.disk.open(&self.path, OpenMode::Write)?;
            self.syncing = Some(thread::spawn(move || file.sync_data()));
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Waits for the background sync and returns its result. The disk reports a sync error only once, so it must not be
    /// lost.
    fn wait_for_sync(&mut self) -> io::Result<()> {
        let ended = self.syncing.take().map(JoinHandle::join);
        ended.unwrap_or(Ok(Ok(()))).unwrap_or_else(|_| Err(io::Error::other("a thread failed")))
    }
}

impl Write for IncomingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Folder {
    /// Returns how many bytes of a file have been received, including before a restart.
    pub fn received_bytes(&self, file: &DataFile) -> u64 {
        self.disk.file_info(&self.staged_path(file)).map_or(0, |info| info.bytes)
    }

    /// Starts receiving a file, or resumes a partial transfer.
    pub fn begin_incoming(&self, file: &DataFile) -> io::Result<IncomingFile> {
        let path = self.staged_path(file);
        let mut earlier =
            none_if_not_found(self.disk.open(&path, OpenMode::Read))?.map(FileStream::new);
        let mode = if earlier.is_some() { OpenMode::Write } else { OpenMode::Create };
        let mut incoming = IncomingFile {
            file: FileStream::new(self.disk.open(&path, mode)?),
            disk: self.disk.clone(),
            path,
            hasher: blake3::Hasher::new(),
            unsynced_bytes: 0,
            syncing: None,
        };
        // After a failed sync, bytes stay readable but never reach the disk unless they are written again.
        if let Some(earlier) = &mut earlier {
            io::copy(&mut BufReader::with_capacity(COPY_BYTES, earlier), &mut incoming)?;
        }
        Ok(incoming)
    }

    /// Moves a received file into its table if its hash and length match. Otherwise deletes it and fails.
    pub fn finish_incoming(
        &self,
        table: &str,
        file: &DataFile,
        mut received: IncomingFile,
    ) -> io::Result<()> {
        received.wait_for_sync()?;
        let hash = Hash(*received.hasher.finalize().as_bytes());
        if (hash, received.hasher.count()) != (file.hash, file.bytes) {
            self.disk.remove(&received.path)?;
            let text = format!("{} failed its checksum after the transfer", file.path());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.install_staged(&received.path, table, file)
    }
}
