//! This region's copy of a cold scope's tables: publishes versions to readers and keeps all files present.
//!
//! A version is published once a second region has it and its files. Any two of three sealed sinks then include one
//! that has the version, so a promotion never rolls back data that readers saw. A scope with one member publishes
//! immediately.
//!
//! All files are scanned at startup, periodically and on request. A missing or truncated file is fetched from another
//! region; a file that no region has is reported until it is restored. Files replaced by compaction are scanned while
//! time-travel reads may need them, but are excluded from the totals.

mod cleaner;
pub mod damage;
mod log_scrub;
mod publish;
mod recompaction;
mod survivors;

pub use log_scrub::LogScrubDepth;

use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::store::StoreError;
use crate::storage::findings::StoredPart;
use crate::supervisor::BackgroundTask;
use crate::tiers::cold::copier::Copier;
use crate::tiers::cold::errors::{CopyError, MissingFile};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::storage::MAX_CONCURRENT_REQUESTS;
use crate::tiers::cold::versions::{RetainedRange, TableFile, VersionEntry, VersionStore};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::lock;
use damage::DamageLog;
use publish::WrittenCheckpoint;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use survivors::Survivors;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// The number of versions or files processed in one batch.
const PAGE_SIZE: usize = 256;
/// Delay before missing files are requested again. Short, because no peers are known yet at startup.
const MISSING_FILE_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Bytes of missing files fetched in one batch, so that a time-limited scan does not wait for a large backlog.
const FETCH_BATCH_BYTES: u64 = 64 << 20;
/// A partial scan stops at the next day boundary after this time, well within the API's request timeout.
const PARTIAL_SCAN_DURATION: Duration = Duration::from_secs(20);
/// Maximum number of missing files that are listed by name. The rest are only counted.
const LISTED_PATHS_MAX: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's folder: {0}")]
    Folder(#[from] io::Error),
    #[error("a table's checkpoint: {0}")]
    Checkpoint(#[from] FileError),
    #[error(transparent)]
    Missing(#[from] CopyError),
}

/// Options for [`TableReplica::scan`].
#[derive(Clone, Debug, Default)]
pub struct ScanOptions {
    /// Whether to read each file and verify its hash, instead of checking only its length.
    pub verify_contents: bool,
    /// Ignores versions after this time.
    pub until: Option<WallTime>,
    /// Requests a time-limited partial scan from this table and day. Empty strings start at the beginning.
    pub from: Option<(String, String)>,
}

/// The state of a table as of the last scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The number of versions published to readers.
    pub versions: u64,
    /// The head hash of the table's log after the last published version.
    pub head: Hash,
    /// The time of the last published version.
    pub at: WallTime,
    pub files: u64,
    pub rows: u64,
    pub bytes: u64,
    /// The number of the scanned version's files that compaction has since replaced and that are past their retention.
    pub cleaned_up_files: u64,
    /// The day at which to resume after a partial scan.
    pub resume_day: Option<String>,
    /// Files that the scan fetched from other regions.
    pub fetched_files: u64,
    /// Files that are missing locally and that no other region supplied.
    pub missing: u64,
    /// Files recently found damaged or missing, including those already repaired.
    pub damaged_files: u64,
    /// The number of published versions that this worker's store lacks.
    pub versions_ahead_of_store: u64,
    pub missing_paths: Vec<String>,
    /// The number of the first version that breaks the hash chain: the hash that it records for its predecessor is
    /// wrong.
    pub chain_breaks_at: Option<u64>,
    /// The number of versions whose hash chain is verified, and the head hash after them.
    verified_chain: Option<(u64, Hash)>,
}

impl Inventory {
    fn add(&mut self, file: &DataFile) {
        self.files += 1;
        self.rows += file.rows;
        self.bytes += file.bytes;
    }

    fn add_missing(&mut self, file: String) {
        self.missing += 1;
        if self.missing_paths.len() < LISTED_PATHS_MAX {
            self.missing_paths.push(file);
        }
    }
}

pub struct TableReplica {
    sink: Sink,
    pub cold: Arc<ColdScope>,
    pub copier: Arc<Copier>,
    session: Arc<SessionState>,
    clock: Arc<dyn Clock>,
    scan_interval: Duration,
    inventories: Mutex<BTreeMap<String, Inventory>>,
    /// Serializes publishing. Separate from `scan_lock`, so that new versions do not wait for a long scan. The flag
    /// records whether the folder has been searched for tables that the store does not know.
    publish_lock: tokio::sync::Mutex<bool>,
    scan_lock: tokio::sync::Mutex<()>,
    /// The checkpoints that this process has written or verified, by table and version.
    checkpoints: Mutex<BTreeMap<(String, u64), WrittenCheckpoint>>,
    /// For each table, the version below which log entries have not been written yet, because the newest versions were
    /// published first.
    entries_skipped_below: Mutex<BTreeMap<String, u64>>,
    /// For each table that has been searched, the published versions that the store lacks.
    survivors: Mutex<BTreeMap<String, Option<Survivors>>>,
    published_to: Mutex<Option<WallTime>>,
    pub damage: DamageLog,
}

impl TableReplica {
    pub fn new(
        sink: Sink,
        copier: Arc<Copier>,
        session: Arc<SessionState>,
        clock: Arc<dyn Clock>,
        scan_interval: Duration,
    ) -> Self {
        let (inventories, publish_lock, scan_lock, checkpoints, entries_skipped_below) =
            Default::default();
        let damage = DamageLog::new(sink.scope().clone(), Arc::clone(&clock), scan_interval);
        Self {
            published_to: Mutex::new(sink.view().proofs.newest()),
            sink,
            cold: Arc::clone(&copier.cold),
            copier,
            session,
            clock,
            scan_interval,
            inventories,
            publish_lock,
            scan_lock,
            checkpoints,
            entries_skipped_below,
            survivors: Mutex::default(),
            damage,
        }
    }

    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let scrub = stop.run_until_cancelled(self.keep_scrubbing_logs());
        tokio::join!(self.publish_and_scan_loop(&stop), scrub);
    }

    async fn publish_and_scan_loop(&self, stop: &CancellationToken) {
        let (mut changes, tasks) = (self.sink.watch(), &self.cold.tasks);
        let mut next = Instant::now();
        loop {
            // A change during a scan or a publication stays unseen, so that it is published next.
            let retry = tasks.retry_delay(BackgroundTask::Publishing);
            let is_due =
                async { _ = timeout(retry.unwrap_or(Duration::MAX), changes.changed()).await };
            tokio::select! {
                () = tokio::time::sleep_until(next) => next = self.scan_and_clean().await,
                () = self.damage.wait_for_rescan_request() => next = Instant::now(),
                () = is_due => {
                    // The check `files` reports the files that no region supplies.
                    let published = self.publish().await.or_else(|error| match error {
                        ReplicaError::Missing(_) => Ok(false),
                        error => Err(error),
                    });
                    if tasks.record(BackgroundTask::Publishing, published) == Some(true) {
                        next = Instant::now();
                    }
                }
                () = stop.cancelled() => return,
            }
        }
    }

    /// Returns the time of the next scan.
    async fn scan_and_clean(&self) -> Instant {
        let is_lacking = || {
            self.inventory().values().any(|table| table.missing + table.versions_ahead_of_store > 0)
        };
        let done = match self.scan(ScanOptions::default()).await {
            Ok(_) if !is_lacking() => self.clean().await,
            found => found.map(drop),
        };
        self.cold.tasks.record(BackgroundTask::FileScan, done);
        let retry = self
            .cold
            .tasks
            .retry_delay(BackgroundTask::FileScan)
            .or(is_lacking().then_some(MISSING_FILE_RETRY_INTERVAL));
        Instant::now() + self.scan_interval.min(retry.unwrap_or(Duration::MAX))
    }

    /// Returns the time up to which the versions that readers can open are proven. If this process has published none,
    /// that is the time which the log had when it was first seen.
    pub fn published_to(&self) -> Option<WallTime> {
        let (mut published_to, logged) =
            (lock(&self.published_to), self.sink.view().proofs.newest());
        *published_to = published_to.or(logged).min(logged);
        *published_to
    }

    /// Returns each table's state as of the last scan.
    pub fn inventory(&self) -> BTreeMap<String, Inventory> {
        let mut tables = lock(&self.inventories).clone();
        for (table, inventory) in &mut tables {
            inventory.damaged_files = self.damage.count_recently_damaged(table);
        }
        tables
    }

    /// Checks every file, and fetches the missing ones from other regions.
    pub async fn scan(
        &self,
        options: ScanOptions,
    ) -> Result<BTreeMap<String, Inventory>, ReplicaError> {
        let ScanOptions { verify_contents, until, .. } = options;
        // A version with missing files blocks its own publication and that of all later versions.
        let mut blocking_files = match self.publish().await {
            Err(ReplicaError::Missing(CopyError(files))) => files,
            published => published.map(|_| Vec::new())?,
        };
        let _one = self.scan_lock.lock().await;
        blocking_files.extend(self.repair_unreplicated_files().await?);
        let (published, mut found, begun) = (self.inventory(), BTreeMap::new(), Instant::now());
        for table in self.cold.versions.run_query(|store| store.tables()).await? {
            let (first, day) = options.from.clone().unwrap_or_default();
            if table < first {
                continue;
            }
            let day = if table == first { day } else { String::new() };
            let saved = published.get(&table).cloned().unwrap_or_default();
            let at = until.unwrap_or(WallTime(u64::MAX));
            let snapshot = self.cold.query_table(&table, move |store, table| {
                let (now, last) = (store.last_at(table, saved.versions, at)?, store.last(table)?);
                let Some((now, last)) = now.zip(last) else { return Ok(None) };
                let retention = store.retained_range(&last, last.version.at)?;
                store.verify_files(table)?;
                let files = store.files(table, now.version.at.min(retention.since))?;
                Ok(Some((now, retention, files)))
            });
            // A partial scan takes several requests. Only the request that starts at a table's first day reports the
            // missing files that block publication.
            let is_first = day.is_empty();
            let blocking_files = blocking_files.iter().filter(|it| is_first && it.table == table);
            let blocking_files = blocking_files.map(|it| it.file.path());
            let Some((last, retention, files)) = snapshot.await? else {
                let mut none = Inventory::default();
                blocking_files.for_each(|file| none.add_missing(file));
                if until.is_none() {
                    self.save_scan_result(&table, &none);
                }
                found.insert(table, none);
                continue;
            };
            let mut now = Inventory {
                versions: last.version.number + 1,
                head: last.head(),
                at: last.version.at,
                ..Inventory::default()
            };
            (now.verified_chain, now.chain_breaks_at) = match verify_contents {
                true => (Some((0, Hash::ZERO)), None),
                false => (
                    saved.verified_chain.filter(|(next, _)| *next >= retention.first_version),
                    saved.chain_breaks_at,
                ),
            };
            if is_first {
                self.verify_chain(&table, retention, &mut now).await?;
                let depth =
                    if verify_contents { LogScrubDepth::All } else { LogScrubDepth::Newest };
                self.scrub_log(&table, depth, None).await?;
            }
            let ends = options.from.as_ref().map(|_| begun + PARTIAL_SCAN_DURATION);
            self.scan_files(&table, retention, files, &options, (day, ends), &mut now).await?;
            for file in blocking_files {
                if !now.missing_paths.contains(&file) {
                    now.add_missing(file);
                }
            }
            if now.missing > 0 {
                let (scope, missing) = (self.sink.scope(), now.missing);
                tracing::error!(%scope, table, missing, files = ?now.missing_paths, "files are missing in every region");
            }
            now.damaged_files = self.damage.count_recently_damaged(&table);
            now.versions_ahead_of_store = lock(&self.inventories)
                .get(&table)
                .map_or(0, |saved| saved.versions_ahead_of_store);
            let is_part = now.resume_day.is_some();
            if until.is_none() && is_first && !is_part {
                self.save_scan_result(&table, &now);
            }
            found.insert(table, now);
            if is_part {
                break;
            }
        }
        Ok(found)
    }

    /// Saves the results of a full scan. The version count is left unchanged, because publishing maintains it.
    fn save_scan_result(&self, table: &str, now: &Inventory) {
        let mut saved = lock(&self.inventories);
        let saved = saved.entry(table.to_owned()).or_default();
        (saved.fetched_files, saved.missing) = (now.fetched_files, now.missing);
        (saved.chain_breaks_at, saved.verified_chain) = (now.chain_breaks_at, now.verified_chain);
        saved.missing_paths.clone_from(&now.missing_paths);
    }

    /// Verifies the hash chain of a table's versions, resuming from `now.verified_chain` if it is set.
    async fn verify_chain(
        &self,
        table: &str,
        retention: RetainedRange,
        now: &mut Inventory,
    ) -> Result<(), ReplicaError> {
        let (next, mut head) = now.verified_chain.unzip();
        let mut next = next.unwrap_or(retention.first_version);
        while next < now.versions {
            let page = self.read_version_page(table, next, u64::MAX).await?;
            let page: Vec<VersionEntry> =
                page.into_iter().take_while(|it| it.version.number < now.versions).collect();
            if page.is_empty() {
                break;
            }
            for entry in &page {
                if head.is_some_and(|head| head != entry.version.previous_hash) {
                    now.chain_breaks_at.get_or_insert(entry.version.number);
                }
                (next, head) = (entry.version.number + 1, Some(entry.head()));
            }
        }
        now.verified_chain = head.map(|head| (next, head));
        Ok(())
    }

    /// Checks all files that readers may request or, if `until` is set, only the files of that version.
    async fn scan_files(
        &self,
        table: &str,
        RetainedRange { since, .. }: RetainedRange,
        files: Vec<TableFile>,
        &ScanOptions { verify_contents, until, .. }: &ScanOptions,
        (from, ends): (String, Option<Instant>),
        now: &mut Inventory,
    ) -> Result<(), ReplicaError> {
        let mut needed = Vec::new();
        for kept in files {
            let is_live = kept.is_live_at(now.at);
            let is_obsolete = kept.until.is_some_and(|until| until <= since);
            match (is_live, is_obsolete) {
                (true, true) => now.cleaned_up_files += 1,
                (true, false) => now.add(&kept.file),
                (false, _) => {}
            }
            let is_readable = is_live || until.is_none() && kept.since <= now.at;
            if kept.file.date >= from && !is_obsolete && is_readable {
                needed.push(kept.file);
            }
        }
        let (mut day, mut missing) = (None, Vec::new());
        // Hashing uses small parallel batches; length checks use large batches.
        for page in needed.chunks(if verify_contents { MAX_CONCURRENT_REQUESTS } else { PAGE_SIZE })
        {
            let next = page.first().map(|file| file.date.clone());
            if day.is_some() && day != next && ends.is_some_and(|ends| Instant::now() >= ends) {
                now.resume_day = next;
                break;
            }
            day = next;
            let (check, page) = (
                if verify_contents {
                    Folder::find_damaged_files
                } else {
                    Folder::find_missing_files
                },
                page.to_vec(),
            );
            let lacks = move |folder: &Folder, table: &str| check(folder, table, page);
            missing.extend(self.cold.run_on_table_files(table, lacks).await?);
            let bytes: u64 = missing.iter().map(|file| file.bytes).sum();
            if missing.len() >= PAGE_SIZE || bytes >= FETCH_BATCH_BYTES {
                self.fetch_and_count(table, std::mem::take(&mut missing), now).await;
            }
        }
        self.fetch_and_count(table, missing, now).await;
        Ok(())
    }

    /// Fetches missing files, and records the outcome in the inventory.
    async fn fetch_and_count(&self, table: &str, files: Vec<DataFile>, now: &mut Inventory) {
        let (requested, missing) = (files.len(), self.repair(table, files).await);
        now.fetched_files += (requested - missing.len()) as u64;
        missing.into_iter().for_each(|file| now.add_missing(file.path()));
    }

    /// Fetches published files that are missing or were set aside as damaged. Returns those that no region supplied.
    pub async fn repair(&self, table: &str, files: Vec<DataFile>) -> Vec<DataFile> {
        if files.is_empty() {
            return files;
        }
        // Only a missing file of the latest version counts as damage. A region that was far behind may not have fetched
        // the replaced files yet.
        let live = BTreeSet::from_iter(self.cold.live_files(table).await.unwrap_or_default());
        for file in files.iter().filter(|file| live.contains(file)) {
            self.damage.record_damage(table, file);
        }
        let wanted = files.iter().map(|file| MissingFile::new(table, file.clone())).collect();
        let fetched = self.copier.fetch_missing(wanted, None).await;
        let missing = fetched.err().map(|CopyError(it)| it).unwrap_or_default();
        for missing in &missing {
            tracing::warn!(scope = %self.sink.scope(), why = missing.error_message(), "a file is missing");
        }
        let missing =
            self.compact_again(table, missing.into_iter().map(|it| it.file).collect()).await;
        files
            .iter()
            .filter(|file| !missing.contains(file))
            .filter(|file| self.damage.record_repair(table, file))
            .for_each(|_| self.sink.findings().count_repairs(StoredPart::TableFile, 1));
        missing
    }

    /// Returns the next batch of a table's versions, starting at number `from`. Only log records up to sequence number
    /// `upto` are considered.
    async fn read_version_page(
        &self,
        table: &str,
        from: u64,
        upto: u64,
    ) -> Result<Vec<VersionEntry>, StoreError> {
        self.cold
            .query_table(table, move |store, table| store.versions(table, from, upto, PAGE_SIZE))
            .await
    }

    async fn version(&self, table: &str, number: u64) -> Result<Option<VersionEntry>, StoreError> {
        let read =
            move |store: &VersionStore, table: &str| store.versions(table, number, u64::MAX, 1);
        Ok(self
            .cold
            .query_table(table, read)
            .await?
            .pop()
            .filter(|entry| entry.version.number == number))
    }
}
