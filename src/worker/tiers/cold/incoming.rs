//! A file that comes from another region in parts: hashed as it is written, and synced beside that, so that its end
//! is not waited for twice.

use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::storage::found;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::{Disk, FileStream, Open};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// Bytes between background syncs. Smaller files, which include all simulated ones, never start a thread.
const SYNC_EVERY: u64 = 32 << 20;

pub struct Incoming {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: FileStream,
    hasher: blake3::Hasher,
    unsynced: u64,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl Incoming {
    pub fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.unsynced += bytes.len() as u64;
        let is_idle = self.syncing.as_ref().is_none_or(JoinHandle::is_finished);
        if self.unsynced >= SYNC_EVERY && is_idle {
            self.synced()?;
            let mut file = self.disk.open(&self.path, Open::Write)?;
            self.syncing = Some(thread::spawn(move || file.sync_data()));
            self.unsynced = 0;
        }
        Ok(())
    }

    /// A disk says only once that it failed, and only there.
    fn synced(&mut self) -> io::Result<()> {
        let ended = self.syncing.take().map(JoinHandle::join);
        ended.unwrap_or(Ok(Ok(()))).unwrap_or_else(|_| Err(io::Error::other("a thread failed")))
    }
}

impl Folder {
    /// How much of a file has come from elsewhere, across restarts.
    pub fn arrived(&self, file: &DataFile) -> u64 {
        self.disk.file_info(&self.staged(file)).map_or(0, |info| info.bytes)
    }

    /// Goes on with a file of which so much has come, or begins with it.
    pub fn incoming(&self, file: &DataFile) -> io::Result<Incoming> {
        let path = self.staged(file);
        let mut file = FileStream::new(match found(self.disk.open(&path, Open::Write))? {
            Some(partial) => partial,
            None => self.disk.open(&path, Open::Create)?,
        });
        let mut hasher = blake3::Hasher::new();
        // Leaves the stream at the end, where the next part goes.
        hasher.update_reader(&mut file)?;
        Ok(Incoming { disk: self.disk.clone(), path, file, hasher, unsynced: 0, syncing: None })
    }

    /// Gives a file that has come its name, if it is what was asked for; else lets go of it.
    pub fn take(&self, table: &str, file: &DataFile, mut came: Incoming) -> io::Result<()> {
        came.synced()?;
        if (Hash(*came.hasher.finalize().as_bytes()), came.hasher.count())
            != (file.hash, file.bytes)
        {
            self.disk.remove(&came.path)?;
            let text = format!("{} failed its checksum after the transfer", file.path());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.place(&came.path, table, file)
    }
}
