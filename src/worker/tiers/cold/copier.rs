//! Fetches table files from other regions, before applying the records that reference them and whenever files are
//! missing.
//!
//! Files are named by their hash, so a partial transfer can resume after a restart and from any region. All missing
//! files are requested in one stream from the nearest region, and the remainder from the next nearest.

use crate::replication::follower::{BlobCopier, BlobError};
use crate::replication::protocol;
use crate::replication::server::{DataService, StreamHandler};
use crate::tiers::cold::errors::{CopyError, MissingFile};
use crate::tiers::cold::fetch_claims::FileClaims;
use crate::tiers::cold::incoming::IncomingFile;
use crate::tiers::cold::progress::{CopyGuard, CopyProgress};
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::throttle::Throttle;
use crate::tiers::cold::transfer::{
    FILES_PER_REQUEST, FILES_STREAM_KIND, FilePart, FilesRequest, PART_BYTES_MAX, READ_BYTES,
    WantedFile,
};
use crate::tiers::cold::versions::{decode_record_entries, is_valid_table_name};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::net::{CallError, Duplex, Peer};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum wait for the next part of a file. Allows for a busy intercontinental link.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// Received bytes are buffered up to this size, so that small files share one disk sync.
const WRITE_BATCH_BYTES: usize = 8 << 20;

/// The refusal of a file that the sender lacks and that only time travel needs.
const LACKS_REPLACED_FILE: &str = "it lacks the file too, which a later version replaces";

/// The reason why a file transfer failed.
enum TransferError {
    /// Only this file failed; the stream can continue with the next.
    File(String),
    /// The stream failed, so all remaining files from this region fail too.
    Stream(String),
}

/// Consecutive parts of a file that are written to disk in one call.
struct ReceivedParts {
    parts: Vec<Bytes>,
    state: TransferState,
}

#[derive(PartialEq)]
enum TransferState {
    InProgress,
    Complete,
    /// The sender sent a status instead of data. `None` if the message could not be decoded.
    Status(Option<FilePart>),
}

impl ReceivedParts {
    /// Waits for the next part, then also takes the parts that are already queued.
    async fn next(rx: &mut mpsc::Receiver<Bytes>) -> Result<Self, TransferError> {
        let next = tokio::time::timeout(PART_TIMEOUT, rx.recv()).await;
        let next = next.map_err(|_| TransferError::Stream("the transfer timed out".to_owned()))?;
        let mut next =
            next.ok_or_else(|| TransferError::Stream("the transfer ended early".to_owned()))?;
        let (mut parts, mut size) = (Vec::new(), 0);
        let state = loop {
            match FilePart::decode(&next) {
                Some(FilePart::More(bytes)) => {
                    size += bytes.len();
                    parts.push(bytes);
                }
                Some(FilePart::Last(bytes)) => {
                    parts.push(bytes);
                    break TransferState::Complete;
                }
                status => break TransferState::Status(status),
            }
            match (size < WRITE_BATCH_BYTES).then(|| rx.try_recv().ok()).flatten() {
                Some(more) => next = more,
                None => break TransferState::InProgress,
            }
        };
        Ok(Self { parts, state })
    }
}

/// Fetches a cold scope's table files from other regions, and serves this region's files to them.
pub struct Copier {
    pub cold: Arc<ColdScope>,
    pub progress: CopyProgress,
    fetch_locks: FileClaims,
    throttle: Throttle,
}

#[async_trait]
impl BlobCopier for Copier {
    async fn copy(&self, records: &[Bytes], from: &RegionName) -> Result<(), BlobError> {
        let mut files = Vec::new();
        for record in records {
            let (_, entries) = decode_record_entries(record)?;
            for entry in entries {
                let of_entry = entry.version.files.into_iter();
                files.extend(of_entry.map(|file| MissingFile::new(&entry.table, file)));
            }
        }
        let Err(CopyError(mut missing)) = self.fetch_missing(files, Some(from)).await else {
            return Ok(());
        };
        missing.retain(|it| !it.errors.iter().any(|error| error.ends_with(LACKS_REPLACED_FILE)));
        if missing.is_empty() { Ok(()) } else { Err(CopyError(missing).into()) }
    }
}

impl Copier {
    /// Creates a copier that fetches at most `rate` bytes per second, if that is set.
    pub fn new(cold: Arc<ColdScope>, rate: Option<u64>) -> Arc<Self> {
        let (progress, fetch_locks) = Default::default();
        Arc::new(Self { cold, progress, fetch_locks, throttle: Throttle::new(rate) })
    }

    /// Fetches the `files` that are missing locally, trying the region `first` and then the others, nearest first.
    /// Skips files that the sender has cleaned up after compaction.
    ///
    /// # Errors
    /// Returns the files that no region supplied or that could not be written.
    pub async fn fetch_missing(
        &self,
        files: Vec<MissingFile>,
        first: Option<&RegionName>,
    ) -> Result<(), CopyError> {
        let others = self.cold.regions.nearest_first(&self.cold.id).into_iter();
        let others = others.filter(|region| Some(region) != first);
        let regions: Vec<RegionName> = first.cloned().into_iter().chain(others).collect();
        let _claim = self.fetch_locks.claim(files.iter().map(|it| it.file.hash).collect()).await;
        let mut missing = self.filter_missing(files).await?;
        for region in regions {
            if missing.is_empty() {
                return Ok(());
            }
            missing = self.fetch(missing, &region).await;
        }
        if missing.is_empty() { Ok(()) } else { Err(CopyError(missing)) }
    }

    async fn filter_missing(&self, files: Vec<MissingFile>) -> Result<Vec<MissingFile>, CopyError> {
        if files.is_empty() {
            return Ok(files);
        }
        let requested = files.clone();
        let here = self.cold.run_on_folder(move |folder| {
            folder.filter_out(files, |it| folder.has_file(&it.table, &it.file))
        });
        here.await.map_err(|error| CopyError(with_fetch_error(requested, &error.to_string())))
    }

    /// Fetches files from one region, and returns those that failed.
    async fn fetch(&self, mut wanted: Vec<MissingFile>, from: &RegionName) -> Vec<MissingFile> {
        let stream =
            self.cold.regions.open_bulk_stream(&self.cold.id, from, FILES_STREAM_KIND).await;
        let Duplex { tx, mut rx } = match stream {
            Ok(duplex) => duplex,
            Err(error) => return with_fetch_error(wanted, &format!("{from}: {error}")),
        };
        let files = wanted.clone();
        let arrived = self.cold.run_on_folder(move |folder| {
            Ok(files.iter().map(|it| folder.received_bytes(&it.file)).collect::<Vec<_>>())
        });
        let arrived = match arrived.await {
            Ok(arrived) => arrived,
            Err(error) => return with_fetch_error(wanted, &error.to_string()),
        };
        let mut copying = self.progress.begin();
        for (MissingFile { table, file, .. }, has) in wanted.iter().zip(&arrived) {
            copying.add_file(table, file.bytes.saturating_sub(*has));
        }
        let requested = wanted.iter().zip(&arrived).map(|(it, from)| WantedFile {
            table: it.table.clone(),
            file: it.file.path(),
            from: *from,
        });
        let requested: Vec<WantedFile> = requested.collect();
        let send_requests = async {
            for files in requested.chunks(FILES_PER_REQUEST) {
                let (scope, files) = (self.cold.id.clone(), files.to_vec());
                // Ignore send errors: the receiving side notices a closed stream.
                drop(tx.send(protocol::encode_request(&FilesRequest { scope, files })).await);
            }
        };
        let take = async {
            let (mut left, mut small, mut size) = (Vec::new(), Vec::new(), 0);
            let mut remaining = wanted.drain(..).zip(arrived);
            while let Some((mut missing, has)) = remaining.next() {
                let taken = self.receive_file(&missing, has, &mut rx, &mut copying).await;
                copying.finish_file(&missing.table);
                match taken {
                    Ok(None) => {}
                    Ok(Some(bytes)) => {
                        size += bytes.len();
                        small.push((missing, bytes));
                        if size >= WRITE_BATCH_BYTES {
                            left.extend(self.write(std::mem::take(&mut small)).await);
                            size = 0;
                        }
                    }
                    Err(TransferError::File(reason)) => {
                        missing.errors.push(format!("{from}: {reason}"));
                        left.push(missing);
                    }
                    Err(TransferError::Stream(reason)) => {
                        let rest = remaining.by_ref().map(|(missing, _)| missing);
                        let rest = std::iter::once(missing).chain(rest).collect();
                        left.extend(with_fetch_error(rest, &format!("{from}: {reason}")));
                    }
                }
            }
            left.extend(self.write(small).await);
            left
        };
        // Request and receive concurrently, because the peer starts sending before all requests are out.
        tokio::join!(send_requests, take).1
    }

    /// Writes completely received files as one batch. Returns all of them as still missing if the write fails.
    async fn write(&self, files: Vec<(MissingFile, Bytes)>) -> Vec<MissingFile> {
        if files.is_empty() {
            return Vec::new();
        }
        let missing: Vec<MissingFile> = files.iter().map(|(missing, _)| missing.clone()).collect();
        let files =
            files.into_iter().map(|(MissingFile { table, file, .. }, it)| (table, file, it));
        let files: Vec<_> = files.collect();
        let written = self.cold.run_on_folder(move |folder| folder.put_all(&files)).await;
        written.map_or_else(|error| with_fetch_error(missing, &error.to_string()), |()| Vec::new())
    }

    /// Receives the next file in the stream, of which the first `has` bytes are already on disk. A file that arrives in
    /// a single part is returned for the caller to write.
    async fn receive_file(
        &self,
        MissingFile { table, file, .. }: &MissingFile,
        mut has: u64,
        rx: &mut mpsc::Receiver<Bytes>,
        copying: &mut CopyGuard<'_>,
    ) -> Result<Option<Bytes>, TransferError> {
        let mut incoming: Option<IncomingFile> = None;
        loop {
            let ReceivedParts { parts, state } = ReceivedParts::next(rx).await?;
            let (is_last, size) =
                (state == TransferState::Complete, parts.iter().map(Bytes::len).sum());
            copying.record_bytes(table, size as u64);
            self.throttle.consume(size).await;
            if let [whole] = &parts[..]
                && has == 0
                && is_last
                && Hash::of(whole) == file.hash
            {
                return Ok(Some(whole.clone()));
            }
            has += size as u64;
            if has > file.bytes {
                let reason = format!("it sent more than the size of {}", file.path());
                return Err(TransferError::Stream(reason));
            }
            if !parts.is_empty() {
                let (table, file, before) = (table.clone(), file.clone(), incoming.take());
                let written = self.cold.run_on_folder(move |folder| {
                    let mut incoming = before.map_or_else(|| folder.begin_incoming(&file), Ok)?;
                    parts.iter().try_for_each(|bytes| incoming.add(bytes))?;
                    if !is_last {
                        return Ok(Some(incoming));
                    }
                    folder.finish_incoming(&table, &file, incoming).map(|()| None)
                });
                incoming = written.await.map_err(|error| match is_last {
                    true => TransferError::File(error.to_string()),
                    // The file's remaining parts cannot be stored, so abandon the stream.
                    false => TransferError::Stream(error.to_string()),
                })?;
            }
            let TransferState::Status(status) = state else {
                if is_last {
                    return Ok(None);
                }
                continue;
            };
            return match status {
                Some(FilePart::Cleaned) => Ok(None),
                Some(FilePart::Refused(reason)) => Err(TransferError::File(reason)),
                Some(_) => Err(TransferError::File("it lacks the file too".to_owned())),
                None => Err(TransferError::Stream("its response is unreadable".to_owned())),
            };
        }
    }

    /// Sends a file to another region, starting at the requested offset. Returns `false` if the receiver has
    /// disconnected.
    pub async fn send(&self, wanted: WantedFile, to: &mpsc::Sender<Bytes>) -> bool {
        let WantedFile { table, file, mut from } = wanted;
        loop {
            let mut rest = match self.read(&table, &file, from).await {
                Ok(bytes) => Bytes::from(bytes),
                Err(part) => return to.send(part.encode()).await.is_ok(),
            };
            from += rest.len() as u64;
            let is_last = rest.len() < READ_BYTES;
            while rest.len() > PART_BYTES_MAX {
                let part = FilePart::More(rest.split_to(PART_BYTES_MAX));
                if to.send(part.encode()).await.is_err() {
                    return false;
                }
            }
            let part = if is_last { FilePart::Last(rest) } else { FilePart::More(rest) };
            if to.send(part.encode()).await.is_err() {
                return false;
            }
            if is_last {
                return true;
            }
        }
    }

    /// Reads up to [`READ_BYTES`] of a file from offset `from`. On failure, returns the status to send instead.
    async fn read(&self, table: &str, named: &str, from: u64) -> Result<Vec<u8>, FilePart> {
        let Some(file) = DataFile::from_path(named).filter(|_| is_valid_table_name(table)) else {
            return Err(FilePart::Refused(format!("{table} has no file {named}")));
        };
        let path = file.path();
        let read = self.cold.run_on_table_files(table, move |folder, table| {
            folder.read(table, &path, from, READ_BYTES)
        });
        match read.await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let state = self.cold.query_table(table, move |store, table| {
                    Ok((store.is_obsolete(table, &file)?, store.is_replaced(table, &file)?))
                });
                Err(match state.await {
                    Ok((true, _)) => FilePart::Cleaned,
                    Ok((false, true)) => FilePart::Refused(LACKS_REPLACED_FILE.to_owned()),
                    _ => FilePart::Missing,
                })
            }
            read => read.map_err(|error| FilePart::Refused(error.to_string())),
        }
    }

    /// Requests a file's last byte from `region`, to find out whether the region has the file.
    pub async fn probe(
        &self,
        table: &str,
        file: &DataFile,
        region: &RegionName,
    ) -> Result<FilePart, CallError> {
        let Duplex { tx, mut rx } =
            self.cold.regions.open_bulk_stream(&self.cold.id, region, FILES_STREAM_KIND).await?;
        let from = file.bytes.saturating_sub(1);
        let wanted = WantedFile { table: table.to_owned(), file: file.path(), from };
        let requested = FilesRequest { scope: self.cold.id.clone(), files: vec![wanted] };
        drop(tx.send(protocol::encode_request(&requested)).await);
        let answer = tokio::time::timeout(PART_TIMEOUT, rx.recv()).await.ok().flatten();
        answer.and_then(|part| FilePart::decode(&part)).ok_or(CallError::TimedOut)
    }
}

/// Serves file transfer streams ([`FILES_STREAM_KIND`]) from each scope's tables.
pub struct FileServer(pub BTreeMap<ScopeId, Arc<Copier>>);

#[async_trait]
impl StreamHandler for FileServer {
    async fn handle_stream(&self, port: &DataService, from: &Peer, _: u8, duplex: Duplex) {
        let Duplex { tx, mut rx } = duplex;
        while let Some(request) = rx.recv().await {
            let Ok(FilesRequest { scope, files }) = protocol::decode_request(&request) else {
                return;
            };
            let copier = port.authorize(from, &scope).and_then(|()| {
                self.0.get(&scope).ok_or_else(|| format!("{scope} has no files").into())
            });
            for wanted in files {
                let is_sent = match &copier {
                    Ok(copier) => copier.send(wanted, &tx).await,
                    Err(error) => {
                        tx.send(FilePart::Refused(error.0.clone()).encode()).await.is_ok()
                    }
                };
                if !is_sent {
                    return;
                }
            }
        }
    }
}

fn with_fetch_error(mut files: Vec<MissingFile>, reason: &str) -> Vec<MissingFile> {
    files.iter_mut().for_each(|missing| missing.errors.push(reason.to_owned()));
    files
}
