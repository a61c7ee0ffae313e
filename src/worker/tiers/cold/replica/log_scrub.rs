//! Verifies and repairs each table's `_delta_log` against the store: entries, checkpoints and `_last_checkpoint`.
//!
//! Repairs use the store, which verifies each version that it returns. A log with versions that the store lacks is
//! left unchanged (`survivors.rs`).

use super::{ReplicaError, TableReplica};
use crate::storage::findings::StoredPart;
use crate::storage::scrub_pace::{ScrubKey, ScrubPass};
use crate::supervisor::BackgroundTask;
use crate::tiers::cold::CHECKPOINT_INTERVAL;
use crate::tiers::cold::checkpoints::{self, LogListing};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::{VersionEntry, VersionStore};
use cryptorun_archive::delta::version::Version;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::lock;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// Interval between scrubs of a local log's newest entries. Buckets charge for requests, so they use `cold.sync_every`.
const LOCAL_SCRUB_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum number of unknown entries that are read to decide whether they continue the log.
const UNKNOWN_ENTRIES_READ_MAX: usize = 8;

/// How much of a Delta log a scrub reads. File names and lengths are always checked for the whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogScrubDepth {
    /// The last checkpoint and the entries after it, which readers of the newest version open.
    Newest,
    All,
}

impl TableReplica {
    pub(super) async fn keep_scrubbing_logs(&self) {
        let parts = [StoredPart::TableLog, StoredPart::Checkpoint];
        let is_local = self.cold.folder.is_local();
        let interval = if is_local {
            LOCAL_SCRUB_INTERVAL.min(self.scan_interval)
        } else {
            self.scan_interval
        };
        loop {
            tokio::time::sleep(interval).await;
            let is_damaged = parts.iter().any(|part| self.sink.findings().damage(*part).is_some());
            if !is_local && !is_damaged {
                continue; // Skip tables in a bucket, because the periodic file scan already verifies their Delta logs.
            }
            let depth = if is_damaged { LogScrubDepth::All } else { LogScrubDepth::Newest };
            self.cold
                .tasks
                .retry(BackgroundTask::TableLogScrub, || self.scrub_logs(depth, None))
                .await;
            parts
                .iter()
                .filter(|_| is_damaged)
                .for_each(|part| self.sink.findings().dismiss(*part));
        }
    }

    /// Verifies and repairs the logs of all tables: as steps of `pass`, or without one at once.
    pub async fn scrub_logs(
        &self,
        depth: LogScrubDepth,
        mut pass: Option<&mut ScrubPass>,
    ) -> Result<(), ReplicaError> {
        let tables: Vec<String> = lock(&self.inventories).keys().cloned().collect();
        for table in tables {
            self.scrub_log(&table, depth, pass.as_deref_mut()).await?;
        }
        Ok(())
    }

    pub(super) async fn scrub_log(
        &self,
        table: &str,
        depth: LogScrubDepth,
        mut pass: Option<&mut ScrubPass>,
    ) -> Result<(), ReplicaError> {
        let (listing, shown) = {
            let _one = self.publish_lock.lock().await;
            if self.is_frozen(table) {
                return Ok(());
            }
            let of = table.to_owned();
            let listing = self.cold.run_on_folder(move |folder| folder.list_log(&of)).await?;
            let Some(shown) = self.remove_unexpected_log_files(table, &listing).await? else {
                lock(&self.survivors).remove(table); // The next publication searches the log again.
                return Ok(());
            };
            (listing, shown)
        };
        let (of, first) = (table.to_owned(), self.retained_versions(table, shown).await?.start);
        let lengths = self
            .cold
            .versions
            .run_query(move |store| store.entry_lengths(&of, first, shown))
            .await?;
        let compared_from = match depth {
            LogScrubDepth::Newest => checkpoints::latest_checkpoint_version(shown).unwrap_or(0),
            LogScrubDepth::All => first,
        };
        let is_suspect = |(number, len): &(u64, u64)| {
            *number >= compared_from || listing.entries.get(number) != Some(len)
        };
        let suspects: Vec<u64> = lengths.into_iter().filter(is_suspect).map(|it| it.0).collect();
        // Restore the newest entries first, in small batches so that publishing is not blocked for long.
        for numbers in suspects.rchunks(CHECKPOINT_INTERVAL as usize) {
            let key = ScrubKey::new(format!("log {table} 1"), numbers[0], 0);
            self.run_scrub_step(
                pass.as_deref_mut(),
                key,
                self.restore_entries(table, numbers, shown),
            )
            .await?;
        }
        lock(&self.entries_skipped_below).remove(table);

        let mut numbers: BTreeSet<u64> =
            checkpoints::latest_checkpoint_version(shown).into_iter().collect();
        if depth != LogScrubDepth::Newest {
            numbers.extend(checkpoints::required_checkpoint_versions(first, shown));
            numbers.extend(listing.checkpoints.range(first..shown.max(first)));
            let is_kept = |(of, number): &(String, u64)| {
                of != table || *number >= shown || numbers.contains(number)
            };
            lock(&self.checkpoints).retain(|key, _| is_kept(key));
        }
        for number in numbers.into_iter().rev() {
            let key = ScrubKey::new(format!("log {table} 2"), number, 0);
            self.run_scrub_step(
                pass.as_deref_mut(),
                key,
                self.restore_checkpoint(table, number, shown),
            )
            .await?;
        }
        Ok(())
    }

    async fn run_scrub_step(
        &self,
        pass: Option<&mut ScrubPass>,
        key: ScrubKey,
        step: impl Future<Output = Result<(), ReplicaError>>,
    ) -> Result<(), ReplicaError> {
        if let Some(pass) = &pass
            && !pass.reach(&key).await
        {
            return Ok(());
        }
        let one = self.publish_lock.lock().await;
        let begun = self.clock.boot();
        step.await?;
        drop(one);
        if let Some(pass) = pass {
            pass.advance(Some(key), self.clock.boot() - begun).await;
        }
        Ok(())
    }

    /// Returns the range of versions below `published` whose log entries must exist.
    async fn retained_versions(
        &self,
        table: &str,
        published: u64,
    ) -> Result<Range<u64>, ReplicaError> {
        let first = self.cold.query_table(table, |store, table| match store.last(table)? {
            Some(last) => Ok(store.retained_range(&last, last.version.at)?.first_version),
            None => Ok(0),
        });
        Ok(first.await?
            ..published.min(lock(&self.inventories).get(table).map_or(0, |seen| seen.versions)))
    }

    async fn restore_entries(
        &self,
        table: &str,
        numbers: &[u64],
        published: u64,
    ) -> Result<(), ReplicaError> {
        let (retained, mut entries) = (self.retained_versions(table, published).await?, Vec::new());
        for number in numbers.iter().filter(|number| retained.contains(number)) {
            entries.extend(self.version(table, *number).await?);
        }
        let (findings, skipped) = (
            self.sink.findings().clone(),
            lock(&self.entries_skipped_below).get(table).copied().unwrap_or(0),
        );
        let restore = move |folder: &Folder| {
            for entry in folder.filter_out(entries, |entry| folder.is_published(entry))? {
                // A missing entry is not damage if this region was behind and skipped the entry to publish the newest
                // versions first.
                let is_damage = entry.version.number >= skipped;
                if is_damage {
                    let cause = format!("{} is damaged or missing", folder.entry_address(&entry));
                    findings.found(StoredPart::TableLog, cause);
                }
                folder.republish(&entry)?;
                if is_damage {
                    findings.record_repair(StoredPart::TableLog, "written again from the store");
                }
            }
            Ok(())
        };
        Ok(self.cold.run_on_folder(restore).await?)
    }

    async fn restore_checkpoint(
        &self,
        table: &str,
        number: u64,
        published: u64,
    ) -> Result<(), ReplicaError> {
        let retained = self.retained_versions(table, published).await?;
        let published = lock(&self.inventories).get(table).map_or(0, |seen| seen.versions);
        // An optional checkpoint may have been deleted since it was listed.
        let is_wanted =
            checkpoints::required_checkpoint_versions(retained.start, published).contains(&number);
        let exists = move |folder: &Folder, table: &str| {
            Ok(is_wanted || folder.checkpoint(table, number)?.is_some())
        };
        if retained.contains(&number) && self.cold.run_on_table_files(table, exists).await? {
            self.ensure_checkpoint(
                table,
                number,
                checkpoints::latest_checkpoint_version(published) == Some(number),
            )
            .await?;
        }
        Ok(())
    }

    /// Moves the files in the Delta log that belong to no version to `.stage`. Returns the number of published
    /// versions, or `None` if the log has valid entries beyond those versions.
    async fn remove_unexpected_log_files(
        &self,
        table: &str,
        listing: &LogListing,
    ) -> Result<Option<u64>, ReplicaError> {
        let count = self.cold.query_table(table, VersionStore::version_count).await?;
        let Some(seen) = lock(&self.inventories).get(table).map(|seen| seen.versions) else {
            return Ok(None);
        };
        let published = seen.min(count);
        let before = match published.checked_sub(1) {
            Some(number) => self.version(table, number).await?,
            None => None,
        };
        let has_strays = listing.unexpected_names(published).next().is_some();
        let (listing, findings) = (listing.clone(), self.sink.findings().clone());
        let remove = move |folder: &Folder, table: &str| {
            for (number, _) in listing.entries.range(published..).take(UNKNOWN_ENTRIES_READ_MAX) {
                if continues_log(folder, table, *number, before.as_ref())? {
                    return Ok(false);
                }
            }
            for name in listing.unexpected_names(published) {
                let cause =
                    format!("{} belongs to no version of the table", folder.table_address(&name));
                findings.found(StoredPart::TableLog, cause);
                folder.set_aside_unexpected_log_file(&name)?;
                findings.record_repair(StoredPart::TableLog, "moved to .stage");
            }
            Ok(true)
        };
        if !self.cold.run_on_table_files(table, remove).await? {
            return Ok(None);
        }
        if let Some(seen) =
            lock(&self.inventories).get_mut(table).filter(|seen| seen.versions > published)
        {
            (seen.versions, seen.versions_ahead_of_store, seen.at) =
                (published, 0, WallTime::default());
        }
        // A log entry that belonged to no version may have blocked the publication of a real one.
        if has_strays {
            self.damage.rescan();
        }
        Ok(Some(published))
    }
}

/// Returns whether log entry `number` records the hash of the entry before it. That earlier entry is taken from the
/// folder or from the store (`known`).
pub(super) fn continues_log(
    folder: &Folder,
    table: &str,
    number: u64,
    known: Option<&VersionEntry>,
) -> io::Result<bool> {
    let read = |number| {
        let parsed = |bytes: Vec<u8>| Some((Version::parse(number, &bytes).ok()?, bytes));
        folder.read_entry(table, number).map(|bytes| bytes.and_then(parsed))
    };
    let Some((Version { previous_hash, .. }, _)) = read(number)? else { return Ok(false) };
    let Some(before) = number.checked_sub(1) else { return Ok(previous_hash == Hash::ZERO) };
    Ok(known.is_some_and(|known| known.version.number == before && known.head() == previous_hash)
        || read(before)?.is_some_and(|(version, bytes)| version.head_hash(&bytes) == previous_hash))
}
