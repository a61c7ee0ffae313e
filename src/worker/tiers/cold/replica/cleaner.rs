//! Garbage collection for tables: deletes replaced files past their retention, the log entries of expired versions, and
//! files that no version references.
//!
//! Invariants:
//! 1. Files of versions within the retention period are kept. The period is measured from a version that every region
//!    has.
//! 2. Nothing is deleted while a file is missing locally, or while an absent region may still need it.
//! 3. The earlier of version time and host time is used, so a wrong clock cannot cause early deletion.
//! 4. An implausibly large set of unreferenced files is kept, because the file list is more likely to be wrong.
//! 5. A region whose tables were ever newer than its store keeps all unreferenced files, because the log entries that
//!    named them may have expired.

use super::{ReplicaError, TableReplica};
use crate::replication::protocol::{self, POSITION, PositionRequest};
use crate::storage::fenced_log::sqlite::RECORD_RETENTION;
use crate::storage::fenced_log::store::{Store as _, StoreError};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::last_replicated_seq;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::report::Fork;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeSet;
use std::time::Duration;

/// Files younger than this are not deleted, because a version that is still being written may reference them. If the
/// table's retention is shorter, the retention applies instead.
const MIN_FILE_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// Crashes leave a few unreferenced files. If they exceed both this number and half of the needed files, none is
/// deleted.
const UNREFERENCED_FILES_MAX: usize = 100;
const POSITION_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

impl TableReplica {
    pub(in crate::tiers::cold) async fn clean(&self) -> Result<(), ReplicaError> {
        let Some(seq) = self.last_seq_in_all_members().await? else { return Ok(()) };
        // Keep the files of versions that were rolled back into forks, because merging the forks needs those files.
        let forked = self.forked_versions().await.into_iter().flat_map(|entry| entry.version.files);
        let forked: BTreeSet<String> = forked.map(|file| file.path()).collect();
        for table in self.cold.versions.run_query(|store| store.tables()).await? {
            self.clean_table(&table, seq, &forked).await?;
        }
        Ok(())
    }

    async fn clean_table(
        &self,
        table: &str,
        seq: u64,
        forked: &BTreeSet<String>,
    ) -> Result<(), ReplicaError> {
        if self.is_frozen(table) {
            return Ok(());
        }
        let now = self.clock.wall();
        let needed = self.cold.query_table(table, move |store, table| {
            let Some(last) = store.last_up_to_seq(table, seq)? else { return Ok(None) };
            let now = last.version.at.min(now);
            let retention = store.retained_range(&last, now)?;
            store.verify_files(table)?;
            Ok(Some((now, retention, store.files(table, retention.since)?)))
        });
        let Some((now, retention, files)) = needed.await? else { return Ok(()) };
        let mut needed: BTreeSet<String> = files.iter().map(|kept| kept.file.path()).collect();
        needed.extend(forked.iter().cloned());

        let before = WallTime(now.0.saturating_sub(millis(MIN_FILE_AGE))).max(retention.since);
        let count = needed.len();
        // Half the age, so that only a wrong clock makes a difference.
        let age_min = Millis(now.since(before).0 / 2);
        let old = move |folder: &Folder, table: &str| {
            folder.unreferenced_files(table, &needed, before, age_min)
        };
        let old = self.cold.run_on_table_files(table, old).await?;
        let sorted = self.cold.query_table(table, move |store, table| {
            let (mut replaced, mut strays) = (Vec::new(), Vec::new());
            for file in old {
                if store.is_referenced(table, &file)? { &mut replaced } else { &mut strays }
                    .push(file);
            }
            Ok((replaced, strays))
        });
        let ((mut unneeded, strays), scope) = (sorted.await?, self.sink.scope());
        if strays.len() > UNREFERENCED_FILES_MAX.max(count / 2) {
            let strays = strays.len();
            tracing::warn!(%scope, table, strays, "too many unreferenced files; not deleting them");
        } else if !self.sink.view().forks.iter().any(Fork::is_isolated) {
            unneeded.extend(strays);
        }
        if retention.first_version > 0 {
            let _one = self.publish_lock.lock().await;
            self.ensure_checkpoint(table, retention.first_version, false).await?;
        }
        let files = unneeded.len();
        let remove = move |folder: &Folder, table: &str| {
            unneeded.iter().try_for_each(|file: &DataFile| folder.remove(table, file))?;
            folder.prune_log(table, retention.first_version)
        };
        let entries = self.cold.run_on_table_files(table, remove).await?;
        if files + entries > 0 {
            tracing::info!(%scope, table, files, entries, "cleaned up");
        }
        Ok(())
    }

    /// Returns the last record that every member has, or `None` if any member's position is unknown or diverges.
    async fn last_seq_in_all_members(&self) -> Result<Option<u64>, ReplicaError> {
        let scope = self.sink.scope().clone();
        let Some(others) = self.live_members() else { return Ok(None) };
        let mut seq = last_replicated_seq(&self.sink, &self.session);
        for region in &others {
            let request = protocol::encode_request(&PositionRequest { scope: scope.clone() });
            let regions = &self.cold.regions;
            let answer =
                regions.call(&scope, region, POSITION, request, POSITION_REQUEST_TIMEOUT).await;
            let end =
                answer.ok().and_then(|body| Some(protocol::decode_response(&body).ok()?.0.end));
            let Some(end) = end else { return Ok(None) };
            let known = self.cold.versions.run_query(move |store| store.hash_at(end.seq)).await?;
            if end.seq > 0 && known != Some(end.hash) {
                return Ok(None); // The peer is ahead, or on a fork that will be rolled back.
            }
            seq = seq.min(end.seq);
        }
        let known = self.known_members(others.clone()).await?;
        Ok(known.iter().all(|region| others.contains(region)).then_some(seq))
    }

    /// Returns the regions of the scope's current peers, or `None` before the first directive.
    fn live_members(&self) -> Option<Vec<RegionName>> {
        let directive = self.session.directive(self.sink.scope())?;
        Some(directive.peers.into_iter().map(|peer| peer.region).collect())
    }

    /// Records the `live` regions as members, and returns the other regions that were members within
    /// [`RECORD_RETENTION`]. A region that is absent for longer catches up from a snapshot of the tables, like a newly
    /// started worker.
    async fn known_members(
        &self,
        mut live: Vec<RegionName>,
    ) -> Result<Vec<RegionName>, StoreError> {
        live.retain(|region| region != self.sink.region());
        let (now, absence_ms) = (self.clock.wall(), millis(RECORD_RETENTION));
        let known = self.cold.versions.run_query(move |store| {
            store.record_members(&live, now)?;
            store.members_since(WallTime(now.0.saturating_sub(absence_ms)))
        });
        known.await
    }

    /// Returns every region in which another worker may have files of these tables.
    pub(in crate::tiers::cold) async fn members(&self) -> Result<Vec<RegionName>, StoreError> {
        let live = self.live_members().unwrap_or_default();
        let mut members = self.known_members(live.clone()).await?;
        members.extend(live.into_iter().filter(|region| region == self.sink.region()));
        Ok(members)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
