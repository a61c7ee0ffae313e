//! Validation checks and file scrubbing for this region's copy of a cold scope.

use super::versions::TableFile;
use crate::scope::validation::{CheckResults, ComparisonResponse, PeerRegions, Validator};
use crate::storage::codec::encode;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::storage::findings::StoredPart;
use crate::storage::scrub_pace::{ScrubKey, ScrubPass};
use crate::supervisor::BackgroundTask;
use crate::tiers::cold::TRADES;
use crate::tiers::cold::replica::{LogScrubDepth, ReplicaError, TableReplica};
use crate::tiers::cold::versions::{
    VersionEntry, VersionStore, decode_record_entries, is_valid_table_name,
};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::loss::format_row_count;
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_platform::net::ServiceError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How many of each table's newest files every validation reads. The scrub covers the rest.
const RECENT_FILES_MAX: usize = 8;
const RECENT_FILE_BYTES_MAX: u64 = 4 << 20;
/// How long the status report that accompanies a lease renewal waits for the version store.
const REPORT_WAIT: Duration = Duration::from_millis(200);
/// Maximum number of damaged versions to restore individually. With more, the store is rebuilt.
const RESTORED_VERSIONS_MAX: u32 = 1_000;

/// The number and head hash of each table's last version.
type TableHeads = BTreeMap<String, (u64, Hash)>;

pub struct TableValidator {
    pub sink: Sink,
    pub replica: Arc<TableReplica>,
    pub peers: PeerRegions,
    pub results: Arc<CheckResults>,
}

impl TableValidator {
    /// Returns each table's published files, newest first.
    async fn published_files(&self) -> Result<Vec<(String, Vec<TableFile>)>, StoreError> {
        let mut tables = Vec::new();
        for (table, published) in self.replica.inventory() {
            let files = self.replica.cold.query_table(&table, |store, table| {
                store.verify_files(table).and_then(|()| store.live_files(table))
            });
            let mut files = files.await?;
            files.retain(|kept| kept.since <= published.at);
            files.sort_by_cached_key(|kept| scrub_key(&table, kept));
            tables.push((table, files));
        }
        Ok(tables)
    }

    /// Verifies the files' hashes, and fetches damaged files again. Returns whether all are now intact.
    async fn verify(&self, table: &str, files: Vec<DataFile>) -> Result<bool, ReplicaError> {
        let damaged = self
            .replica
            .cold
            .run_on_table_files(table, |folder, table| folder.find_damaged_files(table, files));
        let is_intact = self.replica.repair(table, damaged.await?).await.is_empty();
        if !is_intact {
            self.replica.damage.rescan();
        }
        Ok(is_intact)
    }

    async fn check_files(&self) -> Result<(), ReplicaError> {
        self.replica.cold.ensure_allowed()?;
        let mut schema = CheckResult::Inconclusive("no small file of trades is here".to_owned());
        let mut lacking = None;
        for (table, files) in self.published_files().await? {
            let mut files =
                Vec::from_iter(files.into_iter().take(RECENT_FILES_MAX).map(|it| it.file));
            files.retain(|file| file.bytes <= RECENT_FILE_BYTES_MAX);
            let newest = files.first().cloned().filter(|_| table == TRADES);
            if !self.verify(&table, files).await? {
                lacking = Some(table);
            } else if let Some(file) = newest {
                schema = match self.replica.cold.read_trades(TRADES, &file).await {
                    Ok(rows) if rows.len() as u64 == file.rows => CheckResult::Pass,
                    Ok(rows) => {
                        let (path, found) = (file.path(), rows.len());
                        CheckResult::Fail(format!("{path} has {found} rows, not {}", file.rows))
                    }
                    Err(error) => CheckResult::Fail(format!("{}: {error}", file.path())),
                };
            }
        }
        self.results.set(Check::Schema, schema);
        if let Some(cause) = self.replica.damage.take_unreported() {
            self.results.set(Check::Files, CheckResult::Fail(cause));
        }
        let tables = self.replica.inventory();
        let lacking = lacking
            .or(tables.iter().find(|(_, it)| it.missing > 0).map(|(table, _)| table.clone()));
        let lacking = lacking
            .map(|table| format!("table {table} lacks files that no other region has supplied"));
        self.results.set(Check::Files, lacking.map_or(CheckResult::Pass, CheckResult::Fail));
        let broken = tables.iter().find_map(|(table, it)| {
            match (it.chain_breaks_at, it.versions_ahead_of_store) {
                (Some(version), _) => Some(format!(
                    "version {version} of table {table} does not follow the one before"
                )),
                (None, 1..) => Some(match self.replica.newer_history().filter(|it| it.is_fork) {
                    Some(newer) => format!(
                        "table {table} is newer than this worker's state; {} wait in a fork",
                        format_row_count(Tier::Cold, newer.trades)
                    ),
                    None => format!("table {table} is newer than this worker's state"),
                }),
                (None, 0) => None,
            }
        });
        self.results.set(Check::Structure, broken.map_or(CheckResult::Pass, CheckResult::Fail));
        Ok(())
    }

    /// Compares table heads with other regions. Returns the result, and whether it is inconclusive because a region was
    /// at a different log position.
    async fn compare_heads(&self) -> Result<(CheckResult, bool), StoreError> {
        let (at, own) = self.replica.cold.versions.run_query(|store| table_heads(store)).await?;
        let (mut differs, mut is_catching_up) = (None, false);
        for region in self.peers.reachable() {
            match self.peers.compare::<TableHeads>(&region, &(), at).await {
                ComparisonResponse::Comparable(other) if other == own => {
                    return Ok((CheckResult::Pass, false));
                }
                ComparisonResponse::Comparable(other) => {
                    let before = differs.replace((region, other.clone()));
                    if before.is_some_and(|(_, first)| first == other) {
                        let cause = "two other regions agree on other table versions";
                        self.sink.findings().found(StoredPart::Store, cause);
                    }
                }
                ComparisonResponse::OtherPosition => is_catching_up = true,
                ComparisonResponse::NoResponse => {}
            }
        }
        let Some((region, _)) = differs else {
            return Ok((self.peers.inconclusive_result(is_catching_up), is_catching_up));
        };
        Ok((
            CheckResult::Fail(format!("the tables' versions differ from those in {region}")),
            false,
        ))
    }
}

#[async_trait]
impl Validator for TableValidator {
    async fn validate(&self) -> bool {
        let (files, heads) = tokio::join!(self.check_files(), self.compare_heads());
        match files {
            Err(ReplicaError::Folder(error))
                if error.kind() != std::io::ErrorKind::PermissionDenied =>
            {
                self.results.set(Check::Files, CheckResult::Inconclusive(error.to_string()));
            }
            Err(error) => self.results.set(Check::Files, CheckResult::Fail(error.to_string())),
            Ok(()) => {}
        }
        let (digest, is_catching_up) =
            heads.unwrap_or_else(|error| (CheckResult::Fail(error.to_string()), false));
        self.results.set(Check::Digest, digest);
        !is_catching_up
    }

    async fn scrub(&self, pass: &mut ScrubPass) {
        // The inventory is empty until the first scan has finished.
        tokio::time::sleep(Duration::from_secs(2)).await;
        // A step that fails is repeated, so that the failure is either mended or lasting.
        let tasks = &self.replica.cold.tasks;
        while tasks
            .record(
                BackgroundTask::FileScrub,
                self.replica.scrub_logs(LogScrubDepth::All, Some(pass)).await,
            )
            .is_none()
        {
            tokio::time::sleep(tasks.retry_delay(BackgroundTask::FileScrub).unwrap_or_default())
                .await;
        }
        for (table, files) in
            tasks.retry(BackgroundTask::FileScrub, || self.published_files()).await
        {
            for kept in files {
                let verify = tasks.retry(BackgroundTask::FileScrub, || {
                    self.verify(&table, vec![kept.file.clone()])
                });
                pass.step(scrub_key(&table, &kept), verify).await;
            }
        }
    }

    /// Restores damaged versions in the store from their copies in the Delta log.
    async fn restore_rows(&self) -> bool {
        let (cold, mut is_restored) = (&self.replica.cold, false);
        let damaged =
            cold.versions.run_query(|store| store.damaged_versions(RESTORED_VERSIONS_MAX)).await;
        let damaged = damaged.unwrap_or_default();
        for (table, number) in damaged.into_iter().filter(|it| is_valid_table_name(&it.0)) {
            let read = cold
                .run_on_table_files(&table, move |folder, table| folder.read_entry(table, number));
            let Ok(Some(entry)) = read.await else { continue };
            let restore =
                move |store: &mut VersionStore| store.restore_version(&table, number, &entry);
            is_restored |= cold.versions.run_query(restore).await.unwrap_or(false);
        }
        is_restored
    }

    async fn wait_for_damage(&self) {
        self.replica.damage.changed().await;
    }

    async fn handle_comparison(&self, _: &[u8]) -> Result<Bytes, ServiceError> {
        let heads = self.replica.cold.versions.run_query(|store| table_heads(store)).await;
        heads.map(|heads| encode(&heads)).map_err(|error| ServiceError(error.to_string()))
    }

    /// Makes the scope's status report count trades, which users expect. The log's own row counts are numbers of table
    /// versions.
    async fn extend_report(&self, report: &mut ScopeReport) {
        report.published_to = self.replica.published_to();
        report.newer_history = self.replica.newer_history();
        let versions = &self.replica.cold.versions;
        report.rows = match versions.observer().added() {
            Some(added) => added,
            // Report zero if the count is unavailable. A count that is too low is safe, because it only overstates how
            // much a promotion to this region could lose.
            None => {
                let added = timeout(REPORT_WAIT, versions.run_query(|it| it.trades_added())).await;
                added.ok().and_then(Result::ok).unwrap_or(0)
            }
        };
        // Update the forks' row counts in the sink itself: planning and performing a merge both identify the forks by a
        // digest that includes these counts.
        drop(timeout(REPORT_WAIT, self.sink.count_fork_rows_with(count_new_trades)).await);
        report.forks = self.sink.view().forks;
    }
}

fn count_new_trades(record: &[u8]) -> u64 {
    decode_record_entries(record)
        .map_or(0, |(_, entries)| entries.iter().map(VersionEntry::new_trades).sum())
}

/// Orders a table's files from the newest to the oldest, after the parts of [`TableReplica::scrub_logs`].
fn scrub_key(table: &str, kept: &TableFile) -> ScrubKey {
    let hash = kept.file.hash.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    ScrubKey::new(format!("parquet {table}"), kept.since.0, hash)
}

fn table_heads(store: &VersionStore) -> Result<(Position, TableHeads), StoreError> {
    let mut heads = TableHeads::new();
    for table in store.tables()? {
        heads.extend(store.last(&table)?.map(|last| (table, (last.version.number, last.head()))));
    }
    Ok((store.position(), heads))
}
