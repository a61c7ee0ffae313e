//! A scope on this host's disk: its sink, and what its tier keeps behind it.

use crate::cold::bucket::BucketSettings;
use crate::cold::folder::Folder;
use crate::cold::versions::{self, Versions};
use crate::fenced_log::fence::{self, OpenError, Sink, SinkLocation};
use crate::fenced_log::sqlite;
use crate::fenced_log::store::StoreError;
use crate::hot::{self, scope::Chain};
use crate::removed_scopes;
use crate::warm::batch;
use crate::warm::candles::Candles;
use cryptorun_core::region::RegionName;
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_platform::Platform;
use cryptorun_platform::segments::{Driver, Owner};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a sink's records become.
#[derive(Clone)]
pub enum TierStore {
    Candles(Candles),
    Tables(Versions, Arc<Folder>),
    /// Nothing: whose feed is served.
    Feed,
}

/// Opens or founds a scope's folder, in the data folder `data`. Tables lie in `bucket` where there is one.
///
/// # Errors
/// What is there cannot be opened, or is damaged.
pub fn open(
    platform: &Platform,
    data: &Path,
    bucket: Option<&BucketSettings>,
    scope: &ScopeId,
    region: &RegionName,
    owner: Owner,
) -> Result<(Sink, TierStore), OpenError> {
    let dir = removed_scopes::folder(scope);
    let folder = data.join(&dir);
    let unusable_at = |path: &Path, source: std::io::Error| OpenError::Store {
        scope: scope.clone(),
        source: StoreError::Unusable { path: path.to_owned(), source: Box::new(source) },
    };
    let unusable = |source| unusable_at(&folder, source);
    let damaged = |source| OpenError::Store { scope: scope.clone(), source };
    platform.disk.create_dir_all(&dir).map_err(unusable)?;
    let (store, check, kept) = match scope.tier {
        Tier::Cold => {
            let file = sqlite::prepare(&folder, "versions.sqlite").map_err(unusable)?;
            let versions = Versions::open(&platform.spawn, Some(&file)).map_err(damaged)?;
            let tables = match bucket {
                None => Folder::open(folder.clone()).map_err(unusable)?,
                Some(bucket) => {
                    let there = PathBuf::from(bucket.address(&dir));
                    let opened = bucket.open(&dir, owner);
                    let opened = opened.map_err(|source| unusable_at(&there, source))?;
                    Folder::over(&folder, opened).map_err(unusable)?
                }
            };
            let kept = TierStore::Tables(versions.clone(), Arc::new(tables));
            (versions.store(), versions::check as fence::RecordValidator, kept)
        }
        Tier::Hot => {
            let file = sqlite::prepare(&folder, "chain.sqlite").map_err(unusable)?;
            let chain = Chain::open(&platform.spawn, Some(&file)).map_err(damaged)?;
            (chain.store(), hot::scope::check as fence::RecordValidator, TierStore::Feed)
        }
        Tier::Warm => {
            let file = sqlite::prepare(&folder, "candles.sqlite").map_err(unusable)?;
            let candles = Candles::open(&platform.spawn, Some(&file)).map_err(damaged)?;
            (candles.store(), batch::check as fence::RecordValidator, TierStore::Candles(candles))
        }
    };
    let place =
        SinkLocation { dir: &dir, store, check, owner, segment_bytes: fence::SEGMENT_BYTES };
    Ok((Sink::open(platform, place, scope, region, Driver::Thread)?, kept))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::warm::store::CandleStore;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn candles_and_what_sqlite_keeps_beside_them_are_closed_to_others() {
        let folder = tempfile::tempdir().unwrap();
        // By a program that left it open, and then by this one.
        drop(CandleStore::open(&folder.path().join("candles.sqlite")).unwrap());
        let file = sqlite::prepare(folder.path(), "candles.sqlite").unwrap();
        let _open = CandleStore::open(&file).unwrap();
        let files: Vec<_> = folder.path().read_dir().unwrap().map(Result::unwrap).collect();
        assert_eq!(files.len(), 3, "{files:?}");
        for file in files {
            let mode = file.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{:?}", file.file_name());
        }
    }
}
