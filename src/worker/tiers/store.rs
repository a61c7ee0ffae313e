//! Opens a scope's storage on this host: its sink, and the tier's store to which the sink applies records.

use crate::storage::event_log::MakeWriterMode;
use crate::storage::fenced_log::fence::{self, Sink, SinkConfig, SinkOpenError};
use crate::storage::fenced_log::sqlite::{self, SqliteStore, TierTables};
use crate::storage::fenced_log::store::StoreError;
use crate::storage::removed_scopes;
use crate::tiers::cold::bucket::BucketSettings;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::{self, SharedVersionStore};
use crate::tiers::hot_scope;
use crate::tiers::hot_scope::HotScopeStore;
use crate::tiers::warm::batch;
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::Platform;
use cryptorun_platform::segments::{Owner, WriterMode};
use rusqlite::{Connection, OptionalExtension, Params, Row};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The store to which a sink's records are applied.
#[derive(Clone)]
pub enum TierStore {
    Candles(CandleStoreHandle),
    Tables(SharedVersionStore, Arc<Folder>),
    /// A hot scope, which stores no rows.
    Feed,
}

#[derive(Clone)]
pub struct StoreOptions {
    pub owner: Owner,
    pub driver: MakeWriterMode,
    /// The size of a log segment. If `None`, [`fence::SEGMENT_BYTES`] is used.
    pub segment_bytes: Option<u64>,
    /// The folder that the platform's disk is rooted at. `None` keeps SQLite in memory.
    pub data_dir: Option<PathBuf>,
    /// A bucket that holds the tables instead of the disk. Requires `data`, where uploads are staged.
    pub bucket: Option<BucketSettings>,
    /// The Unix group that may read the tables on the disk.
    pub read_group: Option<String>,
}

/// Opens or creates a scope's folder under `data`, with a writer thread and the default segment size.
pub fn open(
    platform: &Platform,
    data: &Path,
    bucket: Option<&BucketSettings>,
    scope: &ScopeId,
    region: &RegionName,
    owner: Owner,
) -> Result<(Sink, TierStore), SinkOpenError> {
    let options = StoreOptions {
        owner,
        driver: Arc::new(|| WriterMode::Thread),
        segment_bytes: None,
        data_dir: Some(data.to_owned()),
        bucket: bucket.cloned(),
        read_group: None,
    };
    open_with(platform, &options, scope, region)
}

/// Opens or creates a scope's folder on the platform's disk. Fails if the folder is inaccessible or damaged.
pub fn open_with(
    platform: &Platform,
    options: &StoreOptions,
    scope: &ScopeId,
    region: &RegionName,
) -> Result<(Sink, TierStore), SinkOpenError> {
    let dir = removed_scopes::scope_folder(scope);
    let folder = options.data_dir.as_ref().map(|data| data.join(&dir));
    let unusable_at = |path: PathBuf, source: io::Error| SinkOpenError::Store {
        scope: scope.clone(),
        source: StoreError::Unusable { path, source: Box::new(source) },
    };
    let unusable = |source| unusable_at(platform.disk.display_path(&dir), source);
    let damaged = |source| SinkOpenError::Store { scope: scope.clone(), source };
    let database = |name| {
        let file = folder.as_ref().map(|folder| sqlite::prepare_database_file(folder, name));
        file.transpose().map_err(unusable)
    };
    platform.disk.create_dir_all(&dir).map_err(unusable)?;
    let (store, validate_record, tier_store) = match scope.tier {
        Tier::Cold => {
            let file = database("versions.sqlite")?;
            let versions =
                SharedVersionStore::open(&platform.spawn, file.as_deref()).map_err(damaged)?;
            let tables = match (&options.bucket, &folder) {
                (None, _) => match &options.read_group {
                    Some(group) => {
                        Folder::open_for_group(platform.disk.clone(), dir.clone(), group)
                    }
                    None => Folder::on_disk(platform.disk.clone(), dir.clone()),
                },
                (Some(bucket), Some(folder)) => {
                    let opened = bucket.open(&dir, options.owner);
                    let opened = opened
                        .map_err(|source| unusable_at(bucket.address(&dir).into(), source))?;
                    // Use an absolute staging path: a relative one would be resolved against the platform disk's root.
                    let folder = std::path::absolute(folder).map_err(unusable)?;
                    Folder::with_storage(&folder, opened)
                        .map(|it| it.with_staging_disk(platform.disk.clone()))
                }
                (Some(_), None) => {
                    Err(io::Error::other("a bucket requires a data folder to stage uploads in"))
                }
            };
            let tier_store =
                TierStore::Tables(versions.clone(), Arc::new(tables.map_err(unusable)?));
            (versions.store(), versions::validate_record as fence::RecordValidator, tier_store)
        }
        Tier::App => {
            return Err(unusable(io::Error::other("a worker cannot serve an application scope")));
        }
        Tier::Hot => {
            let file = database("chain.sqlite")?;
            let chain = HotScopeStore::open(&platform.spawn, file.as_deref()).map_err(damaged)?;
            (chain.store(), hot_scope::validate_record as fence::RecordValidator, TierStore::Feed)
        }
        Tier::Warm => {
            let file = database("candles.sqlite")?;
            let candles =
                CandleStoreHandle::open(&platform.spawn, file.as_deref()).map_err(damaged)?;
            (
                candles.store(),
                batch::validate_record as fence::RecordValidator,
                TierStore::Candles(candles),
            )
        }
    };
    let segment_bytes = options.segment_bytes.unwrap_or(fence::SEGMENT_BYTES);
    let place =
        SinkConfig { dir: &dir, store, validate_record, owner: options.owner, segment_bytes };
    Ok((Sink::open(platform, place, scope, region, (options.driver)())?, tier_store))
}

impl<T: TierTables> SqliteStore<T> {
    /// Runs SQL on the store's connection. An error that indicates a damaged database is also recorded as a storage
    /// problem.
    pub(super) fn run_sql<A>(
        &self,
        run: impl FnOnce(&Connection) -> rusqlite::Result<A>,
    ) -> Result<A, StoreError> {
        run(self.connection()).map_err(|source| self.classify_error(source))
    }

    pub(super) fn select_all<A>(
        &self,
        sql: &str,
        with: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<A>,
    ) -> Result<Vec<A>, StoreError> {
        self.run_sql(|db| db.prepare_cached(sql)?.query_map(with, read)?.collect())
    }

    pub(super) fn select_first<A>(
        &self,
        sql: &str,
        with: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<A>,
    ) -> Result<Option<A>, StoreError> {
        self.run_sql(|db| db.prepare_cached(sql)?.query_row(with, read).optional())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::warm::store::CandleStore;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn candle_database_files_are_private_to_the_owner() {
        let folder = tempfile::tempdir().unwrap();
        // Create the file with default permissions first, then open it through `prepare`.
        drop(CandleStore::open(&folder.path().join("candles.sqlite")).unwrap());
        let file = sqlite::prepare_database_file(folder.path(), "candles.sqlite").unwrap();
        let _open = CandleStore::open(&file).unwrap();
        let files: Vec<_> = folder.path().read_dir().unwrap().map(Result::unwrap).collect();
        assert_eq!(files.len(), 3, "{files:?}");
        for file in files {
            let mode = file.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{:?}", file.file_name());
        }
    }
}
