//! The default retention of a warm scope whose candles a cold scope archives.
//!
//! Invariant: a candle expires by default only after this region's cold tables have listed it.

use super::candles::CandleStoreHandle;
use crate::storage::fenced_log::store::StoreError;
use async_trait::async_trait;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_ingest::ids::MinuteSet;
use std::collections::BTreeMap;
use std::ops::Range;

pub const DEFAULT_RETENTION: Millis = Millis::days(30);

/// The cold scope of a warm scope's group.
#[async_trait]
pub trait CandleArchive: Send + Sync {
    /// Returns, by source, minutes that are archived. The result is valid for the day that contains `at`.
    async fn minutes(&self, at: WallTime) -> Result<BTreeMap<String, MinuteSet>, StoreError>;
}

/// Returns whether the archive has every stored candle that opens in `times`, which lie within one day.
pub(super) async fn is_archived(
    archive: &dyn CandleArchive,
    stored: &CandleStoreHandle,
    times: Range<WallTime>,
) -> Result<bool, StoreError> {
    let archived = archive.minutes(times.start).await?;
    let (from_us, to_us) = (times.start.micros(), times.end.micros());
    let check = stored.query(move |store| {
        for source in store.sources()? {
            let minutes = archived.get(&source.to_string());
            let candles = store.candles(&source, from_us, to_us, 24 * 60)?;
            if !candles
                .iter()
                .all(|it| minutes.is_some_and(|all| all.contains(it.open_us.minute())))
            {
                return Ok(false);
            }
        }
        Ok(true)
    });
    check.await
}
