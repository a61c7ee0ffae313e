//! Deletes what no reader and no region needs any more: files that merging replaced longer ago than the table
//! promises to keep them, the entries of versions that were made of those, and files that no version names.
//!
//! What always holds:
//!  1. nothing goes that a version of the promised time is made of, as every region has that version;
//!  2. nothing goes while a file of the table is missing here, or a region is away that may still need it;
//!  3. of the versions' time and this host's the earlier one counts: a wrong clock makes nothing go early;
//!  4. where far more would go than merging explains, nothing does: what says so is more likely wrong.

use super::{ReplicaError, TableReplica};
use crate::replication::protocol::{self, POSITION, PositionRequest};
use crate::storage::fenced_log::sqlite::RECORDS_KEPT;
use crate::storage::fenced_log::store::{Store as _, StoreError};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::settled;
use crate::tiers::cold::versions::entries;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeSet;
use std::time::Duration;

/// What was written later may be on its way into a version, where readers are promised as much.
const GUARD: Duration = Duration::from_secs(24 * 60 * 60);
/// Files that no version names, as crashes leave them; more than that and more than half of all are no accident.
const STRAYS_MAX: usize = 100;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

impl TableReplica {
    pub(in crate::tiers::cold) async fn clean(&self) -> Result<(), ReplicaError> {
        let Some(seq) = self.everywhere().await? else { return Ok(()) };
        // Forks are taken back in with their files.
        let records = self.sink.cut_off().await;
        let forked = records.iter().filter_map(|record| entries(record).ok());
        let forked: BTreeSet<String> = forked
            .flat_map(|(_, entries)| entries)
            .flat_map(|entry| entry.version.files)
            .map(|file| file.path())
            .collect();
        for table in self.copier.versions.ask(|store| store.tables()).await? {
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
        let (of, now) = (table.to_owned(), self.clock.wall());
        let needed = self.copier.versions.ask(move |store| {
            let Some(last) = store.last_of(&of, seq)? else { return Ok(None) };
            let now = last.version.at.min(now);
            let reach = store.reach(&last, now)?;
            store.verify_files(&of)?;
            Ok(Some((now, reach, store.files(&of, reach.since)?)))
        });
        let Some((now, reach, files)) = needed.await? else { return Ok(()) };
        let mut needed: BTreeSet<String> = files.iter().map(|kept| kept.file.path()).collect();
        needed.extend(forked.iter().cloned());

        let before = WallTime(now.0.saturating_sub(millis(GUARD))).max(reach.since);
        let (of, count) = (table.to_owned(), needed.len());
        let old = move |folder: &Folder| folder.others(&of, &needed, before);
        let old = self.copier.in_folder(old).await?;
        let of = table.to_owned();
        let (replaced, strays) = self
            .copier
            .versions
            .ask(move |store| {
                let (mut replaced, mut strays) = (Vec::new(), Vec::new());
                for file in old {
                    let is_known = store.is_named(&of, &file)?;
                    if is_known { &mut replaced } else { &mut strays }.push(file);
                }
                Ok((replaced, strays))
            })
            .await?;
        let scope = self.sink.scope();
        let mut unneeded = replaced;
        if strays.len() > STRAYS_MAX.max(count / 2) {
            let strays = strays.len();
            tracing::warn!(%scope, table, strays, "too many unreferenced files; not deleting them");
        } else {
            unneeded.extend(strays);
        }
        if reach.first > 0 {
            let _one = self.showing.lock().await;
            self.ensure_checkpoint(table, reach.first, false).await?;
        }
        let (of, files) = (table.to_owned(), unneeded.len());
        let remove = move |folder: &Folder| {
            unneeded.iter().try_for_each(|file: &DataFile| folder.remove(&of, file))?;
            folder.cut_log(&of, reach.first)
        };
        let entries = self.copier.in_folder(remove).await?;
        if files + entries > 0 {
            tracing::info!(%scope, table, files, entries, "cleaned up");
        }
        Ok(())
    }

    /// The last record that everybody has who keeps the scope; none while somebody does not say so.
    async fn everywhere(&self) -> Result<Option<u64>, ReplicaError> {
        let scope = self.sink.scope().clone();
        let Some(others) = self.live_members() else { return Ok(None) };
        let mut seq = settled(&self.sink, &self.session);
        for region in &others {
            let asked = protocol::ask(&PositionRequest { scope: scope.clone() });
            let regions = &self.copier.regions;
            let answer = regions.ask(&scope, region, POSITION, asked, ANSWER_WITHIN).await;
            let Some(end) =
                answer.ok().and_then(|body| Some(protocol::answered(&body).ok()?.0.end))
            else {
                return Ok(None);
            };
            let known = self.copier.versions.ask(move |store| store.hash_at(end.seq)).await?;
            if end.seq > 0 && known != Some(end.hash) {
                return Ok(None); // Ahead, or on a chain that is about to be cut.
            }
            seq = seq.min(end.seq);
        }
        let known = self.known_members(others.clone()).await?;
        Ok(known.iter().all(|region| others.contains(region)).then_some(seq))
    }

    /// Regions where somebody else keeps the scope now; none before the cluster has said so.
    fn live_members(&self) -> Option<Vec<RegionName>> {
        let directive = self.session.directive(self.sink.scope())?;
        Some(directive.peers.into_iter().map(|peer| peer.region).collect())
    }

    /// Remembers the other regions of these, and says which kept the scope within the time that one may be away.
    /// Who is away for longer gets the tables as they stand, and so does a new worker of this region.
    async fn known_members(
        &self,
        mut live: Vec<RegionName>,
    ) -> Result<Vec<RegionName>, StoreError> {
        live.retain(|region| region != self.sink.region());
        let (now, away) = (self.clock.wall(), millis(RECORDS_KEPT));
        let known = self.copier.versions.ask(move |store| {
            store.heard_of(&live, now)?;
            store.heard_since(WallTime(now.0.saturating_sub(away)))
        });
        known.await
    }

    /// Every region that may have something of the tables.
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
