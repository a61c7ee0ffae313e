//! Files that no region has any more, and a person's word that they are gone for good: the next version leaves
//! them out, so that the rest of the table can be read and written on.

use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::copier::Copier;
use crate::tiers::cold::replica::TableReplica;
use crate::tiers::cold::transfer::Part;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::net::CallError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_millis(200);

/// Why a file is not given up.
#[derive(Debug, thiserror::Error)]
pub enum MarkLostError {
    #[error("no table has a file {0} now")]
    Unknown(String),
    #[error("this region has it")]
    Here,
    #[error("{0} has it; copy it with: cryptorun cold backfill")]
    There(RegionName),
    #[error("{0} may have it and does not respond")]
    Unheard(RegionName),
    #[error("{region} may have it and cannot check: {why}")]
    Refused { region: RegionName, why: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's folder: {0}")]
    Folder(#[from] std::io::Error),
}

/// What was given up and no version says yet, by table.
#[derive(Default)]
pub struct PendingLosses(Mutex<BTreeMap<String, BTreeSet<DataFile>>>);

impl PendingLosses {
    pub fn add(&self, table: &str, file: DataFile) {
        self.all().entry(table.to_owned()).or_default().insert(file);
    }

    /// Those of a table that it still has; others need no version.
    pub fn of(&self, table: &str, live: &BTreeSet<DataFile>) -> Vec<DataFile> {
        let mut all = self.all();
        let Some(files) = all.get_mut(table) else { return Vec::new() };
        files.retain(|file| live.contains(file));
        files.iter().cloned().collect()
    }

    fn is_empty(&self) -> bool {
        self.all().values().all(BTreeSet::is_empty)
    }

    /// Somebody else writes: who gives up a file tells them.
    pub fn clear(&self) {
        self.all().clear();
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<DataFile>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TableReplica {
    /// Confirms that no region has a file, named by its path in its table. [`PendingLosses::add`] then gives it up.
    ///
    /// # Errors
    /// Somebody has it, or may have it.
    pub async fn confirm_lost(&self, path: &str) -> Result<(String, DataFile), MarkLostError> {
        let copier = &self.copier;
        let of = path.to_owned();
        let found = copier.versions.ask(move |store| {
            for table in store.tables()? {
                let live = store.live_files(&table)?.into_iter().map(|kept| kept.file);
                if let Some(file) = live.into_iter().find(|file| file.path() == of) {
                    return Ok(Some((table, file)));
                }
            }
            Ok(None)
        });
        let (table, file) = found.await?.ok_or_else(|| MarkLostError::Unknown(path.to_owned()))?;
        let (of, wanted) = (table.clone(), file.clone());
        if copier.in_folder(move |folder| folder.has(&of, &wanted)).await? {
            return Err(MarkLostError::Here);
        }
        for region in self.members().await? {
            match self.hear_of(&table, &file, &region).await {
                Ok(Part::Lacking | Part::Cleaned) => {}
                Ok(Part::More(_) | Part::Last(_)) => return Err(MarkLostError::There(region)),
                Ok(Part::Refused(why)) => return Err(MarkLostError::Refused { region, why }),
                // No word is no no.
                Err(_) => return Err(MarkLostError::Unheard(region)),
            }
        }
        Ok((table, file))
    }

    /// What a region says of a file. One that was just restarted is connected a moment later.
    async fn hear_of(
        &self,
        table: &str,
        file: &DataFile,
        region: &RegionName,
    ) -> Result<Part, CallError> {
        let until = Instant::now() + ANSWER_WITHIN;
        loop {
            match self.copier.probe(table, file, region).await {
                Err(_) if Instant::now() < until => tokio::time::sleep(AGAIN).await,
                said => return said,
            }
        }
    }
}

impl Copier {
    /// Files that the next version of a table leaves out.
    pub async fn lost(&self, table: &'static str) -> Result<Vec<DataFile>, StoreError> {
        if self.given_up.is_empty() {
            return Ok(Vec::new());
        }
        let live = self.versions.ask(move |store| store.live_files(table)).await?;
        Ok(self.given_up.of(table, &live.into_iter().map(|kept| kept.file).collect()))
    }
}
