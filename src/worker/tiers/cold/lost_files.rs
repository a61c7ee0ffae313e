//! Marks files that no region has as permanently lost, at an operator's request.
//!
//! The next version omits those files, so that the rest of the table stays readable and writable.

use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::replica::TableReplica;
use crate::tiers::cold::transfer::FilePart;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::net::CallError;
use std::time::Duration;
use tokio::time::Instant;

const PROBE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The reason why a file cannot be marked as lost.
#[derive(Debug, thiserror::Error)]
pub enum MarkLostError {
    #[error("no table has a file {0} now")]
    Unknown(String),
    #[error("this region has it")]
    PresentLocally,
    #[error("{0} has it; copy it with: cryptorun cold backfill")]
    PresentInRegion(RegionName),
    #[error("{0} may have it and does not respond")]
    NoResponse(RegionName),
    #[error("{region} may have it and cannot check: {why}")]
    Refused { region: RegionName, why: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's folder: {0}")]
    Folder(#[from] std::io::Error),
}

impl TableReplica {
    /// Returns a file and its table, if a version has already given the file up.
    pub async fn marked_lost(&self, path: &str) -> Result<Option<(String, DataFile)>, StoreError> {
        let Some(wanted) = DataFile::from_path(path) else { return Ok(None) };
        let found = self.cold.versions.run_query(move |store| {
            for table in store.tables()? {
                let mut lost = store.lost_files_of(&table, &wanted.date)?.into_iter();
                if let Some(kept) = lost.find(|it| it.file.hash == wanted.hash) {
                    return Ok(Some((table, kept.file)));
                }
            }
            Ok(None)
        });
        found.await
    }

    /// Confirms that no region has the file at `path`, relative to its table. [`super::scope::PendingLosses::add`] then marks it as
    /// lost.
    ///
    /// # Errors
    /// Fails if any region has the file or may have it.
    pub async fn confirm_lost(&self, path: &str) -> Result<(String, DataFile), MarkLostError> {
        let cold = &self.cold;
        let of = path.to_owned();
        let found = cold.versions.run_query(move |store| {
            for table in store.tables()? {
                let live = store.live_files(&table)?.into_iter().map(|kept| kept.file);
                if let Some(file) = live.into_iter().find(|file| file.path() == of) {
                    return Ok(Some((table, file)));
                }
            }
            Ok(None)
        });
        let (table, file) = found.await?.ok_or_else(|| MarkLostError::Unknown(path.to_owned()))?;
        let wanted = file.clone();
        if cold
            .run_on_table_files(&table, move |folder, table| folder.has_file(table, &wanted))
            .await?
        {
            return Err(MarkLostError::PresentLocally);
        }
        for region in self.members().await? {
            match self.probe_with_retry(&table, &file, &region).await {
                Ok(FilePart::Missing | FilePart::Cleaned) => {}
                Ok(FilePart::More(_) | FilePart::Last(_)) => {
                    return Err(MarkLostError::PresentInRegion(region));
                }
                Ok(FilePart::Refused(why)) => return Err(MarkLostError::Refused { region, why }),
                // A region that does not respond may still have the file.
                Err(_) => return Err(MarkLostError::NoResponse(region)),
            }
        }
        Ok((table, file))
    }

    /// Probes a region for a file, retrying briefly because a restarted worker takes a moment to connect.
    async fn probe_with_retry(
        &self,
        table: &str,
        file: &DataFile,
        region: &RegionName,
    ) -> Result<FilePart, CallError> {
        let until = Instant::now() + PROBE_RETRY_TIMEOUT;
        loop {
            match self.copier.probe(table, file, region).await {
                Err(_) if Instant::now() < until => tokio::time::sleep(PROBE_RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }
}
