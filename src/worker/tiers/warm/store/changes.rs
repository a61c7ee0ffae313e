//! Lists the candles that have changed since an earlier state of the store, for results that are derived from them.

use super::{CandleStore, source_of};
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::Source;
use crate::storage::fenced_log::sqlite::UNSETTLED_RECORDS;
use crate::storage::fenced_log::store::{Store, StoreError};
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// Listing more records would cost as much as reading everything again. The undo log is complete for more.
const LISTED_RECORDS_MAX: u64 = UNSETTLED_RECORDS - 1;

/// Identifies the content of a store within one process.
#[derive(Clone, Copy)]
pub struct StoreRevision {
    seq: u64,
    replacements: u64,
}

impl CandleStore {
    pub fn revision(&self) -> StoreRevision {
        let replacements = self.observer().replacements.load(Ordering::Relaxed);
        StoreRevision { seq: self.position().seq, replacements }
    }

    /// Returns the minutes whose candles were written or removed after `since`, or `None` if any may have been.
    pub fn changed_minutes(
        &self,
        since: StoreRevision,
    ) -> Result<Option<BTreeMap<Source, MinuteSet>>, StoreError> {
        let now = self.revision();
        if now.replacements != since.replacements || now.seq > since.seq + LISTED_RECORDS_MAX {
            return Ok(None);
        }
        self.run_sql(|db| {
            let mut query =
                db.prepare_cached("SELECT venue, symbol, open_us FROM undo WHERE seq > ?1")?;
            let (mut rows, mut changed) =
                (query.query([since.seq.cast_signed()])?, BTreeMap::<_, MinuteSet>::new());
            while let Some(row) = rows.next()? {
                let Some(source) = source_of(row.get(0)?, row.get_ref(1)?.as_str()?) else {
                    return Ok(None);
                };
                let minute = Micros(row.get::<_, i64>(2)?.cast_unsigned()).minute();
                changed.entry(source).or_default().insert(minute);
            }
            Ok(Some(changed))
        })
    }
}
