//! The context that all parts of a cold scope share.

use super::folder::Folder;
use super::funding_buffer::FundingBuffer;
use super::import::ImportQueue;
use super::versions::{SharedVersionStore, VersionStore};
use crate::replication::peers::Regions;
use crate::storage::fenced_log::store::StoreError;
use crate::supervisor::TaskHealth;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::fetch::FetchStatus;
use cryptorun_archive::tables::trades::{self, TableTrade};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// A cold scope's stores, and the work that waits for its writer.
pub struct ColdScope {
    pub id: ScopeId,
    pub folder: Arc<Folder>,
    /// The version store, whose thread pool also runs blocking file I/O.
    pub versions: SharedVersionStore,
    pub regions: Arc<Regions>,
    pub tasks: TaskHealth,
    pub pending_losses: PendingLosses,
    pub imports: ImportQueue,
    pub fetches: FetchBoard,
    pub funding: FundingBuffer,
    /// Returns the reason, if any, why the tables may not be stored in their configured location.
    location_check: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// The link between the API and the holder's job that fetches history.
#[derive(Default)]
pub struct FetchBoard {
    /// The progress of each running fetch, as of the last round.
    pub(super) running: Mutex<BTreeMap<String, FetchStatus>>,
    /// Wakes the job after a request.
    pub(super) requested: Notify,
}

/// Files that are marked as lost but not yet removed by a version, by table.
#[derive(Default)]
pub struct PendingLosses(Mutex<BTreeMap<String, BTreeSet<DataFile>>>);

impl PendingLosses {
    pub fn add(&self, table: &str, file: DataFile) {
        lock(&self.0).entry(table.to_owned()).or_default().insert(file);
    }

    /// Forgets the files that are marked as lost but not yet removed. Called when this worker stops writing; the files
    /// must then be reported again to the next lease holder.
    pub fn clear(&self) {
        lock(&self.0).clear();
    }
}

impl ColdScope {
    pub fn new(
        id: ScopeId,
        folder: Arc<Folder>,
        versions: SharedVersionStore,
        regions: Arc<Regions>,
    ) -> Self {
        let (pending_losses, imports, fetches, funding) = Default::default();
        let (tasks, location_check) =
            (TaskHealth::new(folder.table_address("")), Box::new(|| None));
        Self {
            id,
            folder,
            versions,
            regions,
            tasks,
            pending_losses,
            imports,
            fetches,
            funding,
            location_check,
        }
    }

    /// Blocks all access to the tables' folder while `location_check` returns a reason.
    pub fn with_location_check(
        self,
        location_check: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        Self { location_check: Box::new(location_check), ..self }
    }

    /// Fails with the reason if the tables may not be stored in their configured location.
    pub fn ensure_allowed(&self) -> io::Result<()> {
        (self.location_check)()
            .map_or(Ok(()), |reason| Err(io::Error::new(io::ErrorKind::PermissionDenied, reason)))
    }

    /// Returns the lost files that the table's next version must remove, and forgets those that are already removed.
    pub async fn pending_lost_files(&self, table: &str) -> Result<Vec<DataFile>, StoreError> {
        if lock(&self.pending_losses.0).values().all(BTreeSet::is_empty) {
            return Ok(Vec::new());
        }
        let live = BTreeSet::from_iter(self.live_files(table).await?);
        let mut all = lock(&self.pending_losses.0);
        let Some(files) = all.get_mut(table) else { return Ok(Vec::new()) };
        files.retain(|file| live.contains(file));
        Ok(files.iter().cloned().collect())
    }

    /// Reads all trades from a local file.
    pub async fn read_trades(&self, table: &str, file: &DataFile) -> io::Result<Vec<TableTrade>> {
        let file = file.clone();
        let read = self.run_on_table_files(table, move |folder, table| {
            trades::read(folder.read_whole(table, &file)?, file.hash).map_err(io::Error::other)
        });
        read.await
    }

    /// Returns the files of a table's latest version.
    pub async fn live_files(&self, table: &str) -> Result<Vec<DataFile>, StoreError> {
        let live = self.query_table(table, VersionStore::live_files).await?;
        Ok(live.into_iter().map(|kept| kept.file).collect())
    }

    /// Runs a query about one table against the version store, off the async runtime.
    pub(crate) async fn query_table<T: Send + 'static>(
        &self,
        table: &str,
        query: impl FnOnce(&VersionStore, &str) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let table = table.to_owned();
        self.versions.run_query(move |store| query(store, &table)).await
    }

    /// Runs a blocking operation on one table's files, off the async runtime.
    pub(super) async fn run_on_table_files<T: Send + 'static>(
        &self,
        table: &str,
        work: impl FnOnce(&Folder, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let table = table.to_owned();
        self.run_on_folder(move |folder| work(folder, &table)).await
    }

    /// Runs a blocking operation on the tables' folder, off the async runtime.
    pub async fn run_on_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.ensure_allowed()?;
        let folder = Arc::clone(&self.folder);
        let done = self.versions.run_blocking(move || work(&folder)).await;
        done.unwrap_or_else(|| Err(io::Error::other("the worker is stopping")))
    }
}
