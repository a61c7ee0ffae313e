//! Publishes table versions to readers in order, and writes checkpoints so that a table opens quickly however old it
//! is.

use super::{FETCH_BATCH_BYTES, Inventory, ReplicaError, TableReplica};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::store::StoreError;
use crate::storage::findings::StoredPart;
use crate::tiers::cold::CHECKPOINT_INTERVAL;
use crate::tiers::cold::checkpoints::{self, checkpoint_name, pointer_name};
use crate::tiers::cold::errors::{CopyError, MissingFile};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::{VersionEntry, VersionStore, decode_record_entries};
use crate::tiers::cold::{TABLES, last_replicated_seq};
use bytes::Bytes;
use cryptorun_archive::delta::checkpoint;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};

/// A checkpoint that this process has written or verified.
#[derive(Clone)]
pub(super) struct WrittenCheckpoint {
    hash: Hash,
    /// The contents of the `_last_checkpoint` file that points to this checkpoint, once written.
    pointer: Option<Vec<u8>>,
}

impl TableReplica {
    /// Publishes newly replicated versions, and unpublishes rolled-back ones. Returns whether older log entries were
    /// skipped, which [`TableReplica::scan`] then writes.
    pub(super) async fn publish(&self) -> Result<bool, ReplicaError> {
        let mut has_read_folder = self.publish_lock.lock().await;
        if !*has_read_folder {
            self.sink.restore_replicated(self.last_published_seq().await?);
        }
        let (upto, mut has_gaps) = (last_replicated_seq(&self.sink, &self.session), false);
        // Also include the tables that only the last scan knows: a rollback into a fork can remove all of a table's
        // versions from the store while they are still published.
        let mut tables: BTreeSet<String> = lock(&self.inventories).keys().cloned().collect();
        tables.extend(self.cold.versions.run_query(|store| store.tables()).await?);
        for table in TABLES {
            self.search_once(table).await?;
            tables.extend(self.is_frozen(table).then(|| table.to_owned()));
        }
        for table in tables {
            self.search_once(&table).await?;
            let has_thawed = self.advance_survivors(&table).await?;
            let survivors = self.survivors_of(&table).map(|it| it.numbers);
            let ends = self.cold.query_table(&table, move |store, table| {
                Ok((store.version_count(table)?, store.last_up_to_seq(table, upto)?))
            });
            let (count, settled) = ends.await?;
            let mut known = lock(&self.inventories).get(&table).map(|seen| seen.versions);
            known = known.filter(|_| !has_thawed);
            let count_published =
                move |folder: &Folder, table: &str| folder.published_count(table, count);
            let mut published = match (known, &survivors) {
                // A frozen table's new versions are published only to the API's readers.
                (_, Some(numbers)) => known.unwrap_or(numbers.start).min(count),
                (Some(published), None) => published,
                (None, None) => self.cold.run_on_table_files(&table, count_published).await?,
            };
            while survivors.is_none()
                && published > 0
                && self.was_rolled_back(&table, published - 1).await?
            {
                let (of, number) = (table.clone(), published - 1);
                self.cold.run_on_folder(move |folder| folder.unpublish(&of, number)).await?;
                tracing::warn!(scope = %self.sink.scope(), table, number, "a table version was rolled back");
                (published, known) = (number, None);
                lock(&self.checkpoints).retain(|(of, _), _| *of != table);
                lock(&self.inventories).entry(table.clone()).or_default().verified_chain = None;
            }
            let ahead = survivors.unwrap_or(count..published);
            self.set_versions_ahead(&table, ahead.end.saturating_sub(ahead.start));
            let done =
                match settled.map(|last| last.version.number).filter(|last| *last >= published) {
                    Some(last) => self.publish_new(&table, &mut published, last, upto).await,
                    None => Ok(false),
                };
            let is_uncounted = lock(&self.inventories)
                .get(&table)
                .is_some_and(|seen| seen.at == WallTime::default());
            if known != Some(published) || is_uncounted {
                self.update_totals(&table, published).await?;
            }
            has_gaps |= done?;
            if let Some(number) = checkpoints::latest_checkpoint_version(published) {
                let known = lock(&self.checkpoints).get(&(table.clone(), number)).cloned();
                if known.is_none_or(|known| known.pointer.is_none()) {
                    self.ensure_checkpoint(&table, number, true).await?;
                }
            }
        }
        *has_read_folder = true;
        let view = self.sink.view();
        let proven_to = match upto == view.end.seq {
            true => view.proofs.newest(),
            false => self
                .cold
                .versions
                .run_query(move |store| Proofs::read_from_store(&*store, upto))
                .await?
                .newest(),
        };
        let mut published_to = lock(&self.published_to);
        *published_to = proven_to.or(*published_to);
        Ok(has_gaps)
    }

    /// Returns the record of the newest published version. Only replicated versions are published, so after a start this
    /// shows how far the tables may be read, even if no other region is reachable.
    async fn last_published_seq(&self) -> Result<u64, ReplicaError> {
        let mut seq = 0;
        for table in TABLES {
            let known = self.cold.query_table(table, VersionStore::version_count).await?;
            let count = move |folder: &Folder| folder.published_count(table, known);
            if let Some(number) = self.cold.run_on_folder(count).await?.min(known).checked_sub(1)
                && let Some(entry) = self.version(table, number).await?
                && self.cold.run_on_folder(move |folder| folder.is_published(&entry)).await?
            {
                let found =
                    self.cold.query_table(table, move |store, table| store.seq_of(table, number));
                seq = seq.max(found.await?.unwrap_or(0));
            }
        }
        Ok(seq)
    }

    /// Returns whether the last published version was rolled back into a fork, even if the store already has another
    /// with its number. Any other published version that the store lacks is newer than this worker's state, and stays.
    async fn was_rolled_back(&self, table: &str, number: u64) -> Result<bool, ReplicaError> {
        let stored = self.version(table, number).await?;
        let published_head = lock(&self.inventories).get(table).map(|seen| seen.head);
        if stored.as_ref().is_some_and(|it| Some(it.head()) == published_head) {
            return Ok(false);
        }
        let mut forked = self.forked_versions().await;
        forked.retain(|it| it.table == table && it.version.number == number);
        let Some(stored) = stored else { return Ok(!forked.is_empty()) };
        for entry in forked.into_iter().filter(|it| it.bytes != stored.bytes) {
            if self.cold.run_on_folder(move |folder| folder.is_published(&entry)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the versions that were rolled back into this region's forks.
    pub(super) async fn forked_versions(&self) -> Vec<VersionEntry> {
        let records = self.sink.fork_records().await;
        let decoded = records.iter().filter_map(|record| decode_record_entries(record).ok());
        decoded.flat_map(|(_, entries)| entries).collect()
    }

    fn set_versions_ahead(&self, table: &str, versions: u64) {
        let mut seen = lock(&self.inventories);
        if versions > 0 || seen.contains_key(table) {
            let before = std::mem::replace(
                &mut seen.entry(table.to_owned()).or_default().versions_ahead_of_store,
                versions,
            );
            if before == 0 && versions > 0 {
                let scope = self.sink.scope();
                tracing::warn!(%scope, table, versions, "the table is newer than this worker's state and is left unchanged");
            }
        }
    }

    async fn write_entry(&self, entry: VersionEntry) -> Result<(), ReplicaError> {
        if !self.is_frozen(&entry.table) {
            self.cold.run_on_folder(move |folder| folder.publish(&entry)).await?;
        }
        Ok(())
    }

    async fn publish_new(
        &self,
        table: &str,
        published: &mut u64,
        last: u64,
        upto: u64,
    ) -> Result<bool, ReplicaError> {
        let mut has_gaps = false;
        // When far behind, publish the newest versions first. With a checkpoint, readers need no earlier entries.
        let begins = checkpoints::latest_checkpoint_version(last + 1)
            .filter(|it| *it >= *published + CHECKPOINT_INTERVAL);
        if let Some(number) = begins
            && let Some(entry) = self.version(table, number).await?
        {
            let files = self.files_of(&entry).await?.into_iter();
            let files = files.map(|(file, _)| MissingFile::new(table, file)).collect();
            self.fetch_for_publication(files).await?.map_or(Ok(()), Err)?;
            lock(&self.entries_skipped_below).insert(table.to_owned(), number);
            // The Delta protocol allows a checkpoint only for a version whose entry exists.
            self.write_entry(entry).await?;
            self.ensure_checkpoint(table, number, true).await?;
            (*published, has_gaps) = (number + 1, true);
        }
        loop {
            let page = self.read_version_page(table, *published, upto).await?;
            if page.is_empty() {
                return Ok(has_gaps);
            }
            let (mut ready, mut files, mut bytes) = (Vec::new(), Vec::new(), 0);
            for entry in page {
                let read = move |store: &mut VersionStore| Ok((store.needed_files(&entry)?, entry));
                let (needed, entry) = self.cold.versions.run_query(read).await?;
                bytes += needed.iter().map(|file| file.bytes).sum::<u64>();
                files.extend(needed.into_iter().map(|file| MissingFile::new(table, file)));
                ready.push(entry);
                if bytes >= FETCH_BATCH_BYTES {
                    let ready = std::mem::take(&mut ready);
                    self.fetch_and_publish(published, ready, std::mem::take(&mut files)).await?;
                    bytes = 0;
                }
            }
            self.fetch_and_publish(published, ready, files).await?;
        }
    }

    /// Fetches `files`, then publishes `entries` in order, stopping at the first entry with a missing file.
    async fn fetch_and_publish(
        &self,
        published: &mut u64,
        entries: Vec<VersionEntry>,
        files: Vec<MissingFile>,
    ) -> Result<(), ReplicaError> {
        let missing = self.fetch_for_publication(files).await?;
        let lacking = || missing.iter().flat_map(|CopyError(missing)| missing);
        let lacks =
            |entry: &VersionEntry| lacking().any(|it| entry.version.files.contains(&it.file));
        for entry in entries.into_iter().take_while(|entry| !lacks(entry)) {
            let number = entry.version.number;
            self.write_entry(entry).await?;
            *published = number + 1;
        }
        missing.map_or(Ok(()), |missing| Err(missing.into()))
    }

    /// Fetches or rebuilds files of one table, and returns those whose absence blocks their versions. A replaced file
    /// does not if the latest version is whole, because publication then goes on to that version.
    async fn fetch_for_publication(
        &self,
        files: Vec<MissingFile>,
    ) -> Result<Option<CopyError>, ReplicaError> {
        let Err(CopyError(mut missing)) = self.copier.fetch_missing(files, None).await else {
            return Ok(None);
        };
        let table = missing.first().map(|it| it.table.clone()).unwrap_or_default();
        let left =
            self.compact_again(&table, missing.iter().map(|it| it.file.clone()).collect()).await;
        missing.retain(|it| left.contains(&it.file));
        let live = self.cold.live_files(&table).await?;
        let find = move |folder: &Folder, table: &str| folder.find_missing_files(table, live);
        let is_whole =
            self.cold.run_on_table_files(&table, find).await.is_ok_and(|it| it.is_empty());
        Ok((!missing.is_empty() && !is_whole).then_some(CopyError(missing)))
    }

    /// Repairs the files of versions that no other region has yet, as after a restore. Returns those that are still
    /// missing, which keep the other regions from copying these versions.
    pub(super) async fn repair_unreplicated_files(&self) -> Result<Vec<MissingFile>, ReplicaError> {
        let (upto, mut missing) = (last_replicated_seq(&self.sink, &self.session), Vec::new());
        for table in self.cold.versions.run_query(|store| store.tables()).await? {
            let unreplicated = self.cold.query_table(&table, move |store, table| {
                let replicated_at = store.last_up_to_seq(table, upto)?.map(|it| it.version.at);
                let live = store.live_files(table)?.into_iter();
                Ok(live
                    .filter(|it| Some(it.since) > replicated_at)
                    .map(|it| it.file)
                    .collect::<Vec<_>>())
            });
            let files = unreplicated.await?;
            let find = move |folder: &Folder, table: &str| folder.find_missing_files(table, files);
            let absent = self.cold.run_on_table_files(&table, find).await?;
            missing.extend(
                self.repair(&table, absent)
                    .await
                    .into_iter()
                    .map(|it| MissingFile::new(&table, it)),
            );
        }
        Ok(missing)
    }

    /// Recomputes a table's inventory totals for `published` published versions.
    async fn update_totals(&self, table: &str, published: u64) -> Result<(), ReplicaError> {
        let mut now = Inventory { versions: published, ..Inventory::default() };
        if let Some(number) = published.checked_sub(1)
            && let Some(last) = self.version(table, number).await?
        {
            (now.head, now.at) = (last.head(), last.version.at);
            self.files_of(&last).await?.iter().for_each(|(file, _)| now.add(file));
        }
        let mut seen = lock(&self.inventories);
        let seen = seen.entry(table.to_owned()).or_default();
        let Inventory { versions, head, at, files, rows, bytes, .. } = now;
        (seen.versions, seen.head, seen.at) = (versions, head, at);
        (seen.files, seen.rows, seen.bytes) = (files, rows, bytes);
        Ok(())
    }

    /// Returns the files of a version, each with the time at which it was added.
    async fn files_of(
        &self,
        entry: &VersionEntry,
    ) -> Result<Vec<(DataFile, WallTime)>, StoreError> {
        let (table, at) = (entry.table.clone(), entry.version.at);
        let files = self.cold.versions.run_query(move |store| store.files(&table, at)).await?;
        let files = files.into_iter().filter(|kept| kept.is_live_at(at));
        Ok(files.map(|kept| (kept.file, kept.since)).collect())
    }

    /// Writes or repairs a version's checkpoint. If `is_last`, also points `_last_checkpoint` to it.
    pub(super) async fn ensure_checkpoint(
        &self,
        table: &str,
        number: u64,
        is_last: bool,
    ) -> Result<(), ReplicaError> {
        if self.is_frozen(table) {
            return Ok(());
        }
        let (key, of) = ((table.to_owned(), number), table.to_owned());
        let read = move |folder: &Folder| {
            Ok((
                folder.checkpoint(&of, number)?,
                if is_last { folder.read_checkpoint_pointer(&of)? } else { None },
            ))
        };
        let (found, found_pointer) = self.cold.run_on_folder(read).await?;
        let (known, found) = (lock(&self.checkpoints).get(&key).cloned(), found.map(Bytes::from));
        let is_intact = |known: &WrittenCheckpoint| {
            found.as_ref().is_some_and(|found| Hash::of(found) == known.hash)
                && (!is_last || known.pointer.is_some() && known.pointer == found_pointer)
        };
        if known.as_ref().is_some_and(is_intact) {
            return Ok(());
        }
        let Some((bytes, pointer)) = self.render_checkpoint(table, number).await? else {
            return Ok(());
        };
        let is_equal = found.as_ref().is_some_and(|found| *found == bytes);
        let is_damaged = match (&known, found) {
            (Some(known), found) => found.is_none_or(|found| Hash::of(&found) != known.hash),
            (None, Some(found)) => !is_equal && !self.is_checkpoint_outdated(table, found).await?,
            (None, None) => false,
        };
        // A pointer to an older checkpoint is not damage: the worker may have crashed before updating it.
        let is_wrong = |found: &Vec<u8>| {
            *found != pointer && checkpoint::parse_pointer(found).is_none_or(|(at, _)| at >= number)
        };
        let is_pointer_damaged = is_last
            && match known.and_then(|known| known.pointer) {
                Some(written) => Some(written) != found_pointer,
                None => is_equal && found_pointer.as_ref().is_some_and(is_wrong),
            };
        let damaged = is_damaged.then(|| checkpoint_name(table, number));
        let damaged = damaged.or(is_pointer_damaged.then(|| pointer_name(table)));
        if let Some(name) = &damaged {
            let cause = format!("{} is damaged or missing", self.cold.folder.table_address(name));
            self.sink.findings().found(StoredPart::Checkpoint, cause);
        }
        let written =
            WrittenCheckpoint { hash: Hash::of(&bytes), pointer: is_last.then(|| pointer.clone()) };
        let write = move |folder: &Folder, table: &str| {
            if !is_equal {
                folder.put_checkpoint(table, number, &bytes)?;
            }
            match is_last && found_pointer.is_none_or(|found| found != pointer) {
                true => folder.put_checkpoint_pointer(table, number, &pointer),
                false => Ok(()),
            }
        };
        self.cold.run_on_table_files(table, write).await?;
        lock(&self.checkpoints).insert(key, written);
        if damaged.is_some() {
            self.sink
                .findings()
                .record_repair(StoredPart::Checkpoint, "written again from the store");
        }
        Ok(())
    }

    /// Returns whether a checkpoint differs only because another release wrote it or one of its files was later lost.
    async fn is_checkpoint_outdated(
        &self,
        table: &str,
        found: Bytes,
    ) -> Result<bool, ReplicaError> {
        if checkpoint::is_from_other_release(found.clone()) {
            return Ok(true);
        }
        let (of, files) =
            (table.to_owned(), checkpoint::parse_data_files(found).unwrap_or_default());
        Ok(self.cold.versions.run_query(move |store| store.is_any_lost(&of, &files)).await?)
    }

    /// Builds the contents of a version's checkpoint and of the `_last_checkpoint` file that points to it.
    async fn render_checkpoint(
        &self,
        table: &str,
        number: u64,
    ) -> Result<Option<(Vec<u8>, Vec<u8>)>, ReplicaError> {
        let Some(entry) = self.version(table, number).await? else { return Ok(None) };
        self.cold.query_table(table, VersionStore::verify_files).await?;
        let (files, at) = (self.files_of(&entry).await?, entry.version.at);
        let metadata = self.cold.query_table(table, move |store, table| {
            Ok(store.settings(table, at)?.zip(store.schema(table, at)?))
        });
        let Some((settings, schema)) = metadata.await? else { return Ok(None) };
        let since = WallTime(at.0.saturating_sub(settings.retention_s.saturating_mul(1000)));
        let kept = self.cold.query_table(table, move |store, table| store.files(table, since));
        let live: BTreeSet<&DataFile> = files.iter().map(|(file, _)| file).collect();
        let removed = kept.await?.into_iter().filter(|it| !live.contains(&it.file));
        let removed = removed.filter_map(|it| Some((it.file, it.until.filter(|end| *end <= at)?)));
        let removed = Vec::from_iter(removed.collect::<BTreeMap<DataFile, WallTime>>());
        let bytes = checkpoint::write(table, settings, &schema, &files, &removed)?;
        let pointer = checkpoint::encode_pointer(number, &bytes, files.len(), removed.len());
        Ok(Some((bytes, pointer)))
    }
}
