//! Tracks stored candles that were found damaged. Reads omit them until they are repaired.

use crate::ingest::model::Source;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The way in which a stored row is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    #[error("cannot be decoded")]
    Undecodable,
    #[error("does not match its checksum")]
    ChecksumMismatch,
    #[error("is not a possible candle")]
    Malformed,
    #[error("is gone")]
    Missing,
}

#[derive(Clone, Debug)]
pub struct DamagedRow {
    /// `None` if the row's key is unreadable.
    pub source: Option<Source>,
    pub open_us: u64,
    pub flaw: Flaw,
}

/// The set of damaged rows. Clones share the set.
#[derive(Clone, Default)]
pub struct DamagedCandles {
    rows: Arc<Mutex<BTreeMap<Source, BTreeSet<u64>>>>,
    found: Arc<Notify>,
}

impl DamagedCandles {
    pub fn add(&self, DamagedRow { source, open_us, .. }: DamagedRow) {
        if source.is_some_and(|source| lock(&self.rows).entry(source).or_default().insert(open_us))
        {
            self.found.notify_one();
        }
    }

    pub fn clear(&self, source: &Source, times: Range<u64>) {
        if let Some(rows) = lock(&self.rows).get_mut(source) {
            rows.retain(|open_us| !times.contains(open_us));
        }
    }

    /// Returns the open times of a source's damaged rows.
    pub fn open_times(&self, source: &Source, times: &Range<u64>) -> Vec<u64> {
        let rows = lock(&self.rows);
        rows.get(source).into_iter().flatten().filter(|it| times.contains(it)).copied().collect()
    }

    /// Returns the source and the open time of each damaged row.
    pub fn all(&self) -> Vec<(Source, u64)> {
        let rows = lock(&self.rows);
        rows.iter()
            .flat_map(|(source, times)| times.iter().map(|it| (source.clone(), *it)))
            .collect()
    }

    pub fn has(&self, source: &Source, open_us: u64) -> bool {
        lock(&self.rows).get(source).is_some_and(|times| times.contains(&open_us))
    }

    /// Waits until another damaged row is found.
    pub async fn found(&self) {
        self.found.notified().await;
    }
}
