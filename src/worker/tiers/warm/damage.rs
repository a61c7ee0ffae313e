//! Tracks stored candles that were found wrong.
//!
//! Reads omit a damaged candle until it is repaired. A disputed one is served as unproven, because the trades that it
//! differs from may be the wrong side.

use super::candle::Candle;
use crate::ingest::model::Source;
use cryptorun_core::types::market_time::Micros;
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
    pub open_us: Micros,
    pub flaw: Flaw,
}

/// The set of damaged rows. Clones share the set.
#[derive(Clone, Default)]
pub struct DamagedCandles {
    rows: Arc<Mutex<BTreeMap<Source, BTreeSet<Micros>>>>,
    disputed: Arc<Mutex<BTreeMap<(Source, Micros), Candle>>>,
    found: Arc<Notify>,
}

impl DamagedCandles {
    pub fn add(&self, DamagedRow { source, open_us, .. }: DamagedRow) {
        if source.is_some_and(|source| lock(&self.rows).entry(source).or_default().insert(open_us))
        {
            self.found.notify_one();
        }
    }

    pub fn clear(&self, source: &Source, times: Range<Micros>) {
        if let Some(rows) = lock(&self.rows).get_mut(source) {
            rows.retain(|open_us| !times.contains(open_us));
        }
    }

    /// Returns the open times of a source's damaged rows.
    pub fn open_times(&self, source: &Source, times: &Range<Micros>) -> Vec<Micros> {
        let rows = lock(&self.rows);
        rows.get(source).into_iter().flatten().filter(|it| times.contains(it)).copied().collect()
    }

    /// Returns the source and the open time of each damaged row.
    pub fn all(&self) -> Vec<(Source, Micros)> {
        let rows = lock(&self.rows);
        rows.iter()
            .flat_map(|(source, times)| times.iter().map(|it| (source.clone(), *it)))
            .collect()
    }

    pub fn has(&self, source: &Source, open_us: Micros) -> bool {
        lock(&self.rows).get(source).is_some_and(|times| times.contains(&open_us))
    }

    /// Records whether a candle differs from the trades that this region received.
    pub fn set_disputed(&self, candle: &Candle, differs: bool) {
        match differs {
            true => lock(&self.disputed).insert(candle.key(), candle.clone()),
            false => lock(&self.disputed).remove(&candle.key()),
        };
    }

    /// Ends the damage of a row that was written again, and its dispute if its numbers have changed.
    pub fn on_written(&self, row: &Candle) {
        self.clear(&row.source, row.open_us..row.open_us + Micros(1));
        let mut disputed = lock(&self.disputed);
        if !disputed.is_empty()
            && disputed.get(&row.key()).is_some_and(|it| !it.has_same_numbers(row))
        {
            disputed.remove(&row.key());
        }
    }

    /// Returns the open times of a source's disputed rows.
    pub fn disputed_times(&self, source: &Source) -> Vec<Micros> {
        let own = (source.clone(), Micros::ZERO)..=(source.clone(), Micros::MAX);
        lock(&self.disputed).range(own).map(|((_, open_us), _)| *open_us).collect()
    }

    /// Returns the source and the open time of each disputed row.
    pub fn disputed(&self) -> Vec<(Source, Micros)> {
        lock(&self.disputed).keys().cloned().collect()
    }

    /// Waits until another damaged row is found.
    pub async fn found(&self) {
        self.found.notified().await;
    }
}
