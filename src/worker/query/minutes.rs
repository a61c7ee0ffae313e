//! Reads one source's latest one-minute candles from the warm tier, usually from its cache.
//!
//! Unlike [`super::candles`], this reader keeps each candle's state and scale, adds the candles written during
//! isolation, and never reads the cold tables. Both judge completeness with [`timelines::of_candles`].

use super::timelines;
use crate::ingest::model::Source;
use crate::query::worker_state::WorkerState;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::candles::{CandleStoreHandle, CandlesAtPosition};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::quality::DataVerdict;
use cryptorun_core::types::time::WallTime;
use std::ops::Range;
use std::sync::Arc;

pub struct ServedMinutes {
    /// A candle is `complete` exactly if its verdict is proven.
    pub rows: Vec<(Candle, DataVerdict)>,
    /// The candle before the first row, if it is in the requested times.
    pub previous: Option<Candle>,
    pub withheld_us: Vec<Micros>,
    pub position: Position,
    /// The time up to which all the source's trades are known to be stored; `None` if the warm log's records do not
    /// state it.
    pub proven_to: Option<WallTime>,
    /// If the requested source has no candles, the sources that do have some; otherwise empty.
    pub other_sources: Vec<Source>,
}

/// Returns the latest `limit` candles that open in `times`. If `is_local` is set, includes the candles that this region
/// wrote without a lease while it was cut off from the cluster.
pub async fn latest(
    worker: &WorkerState,
    candles: &CandleStoreHandle,
    source: &Source,
    times: Range<Micros>,
    limit: usize,
    is_local: bool,
) -> Result<ServedMinutes, StoreError> {
    let (ledger, now) = (worker.hot.ledger(), worker.session.reader_time());
    // Retry until the completeness information (`extents`) is not newer than the candles, so that it never covers
    // trades that the candles lack.
    let (extents, CandlesAtPosition { mut rows, at: position, other_sources }) = loop {
        let found = candles.latest(source, times.clone(), limit + 1).await?;
        let extents = match candles.extents_at(found.at) {
            Some(extents) => extents,
            None => candles.read_extents(Arc::clone(ledger)).await?,
        };
        if extents.position.seq <= found.at.seq {
            break (extents, found);
        }
    };
    let isolated =
        candles.isolated_rows().freshness().filter(|_| is_local).map(|(proofs, _)| proofs);
    if isolated.is_some() {
        rows = candles.isolated_rows().overlay(rows, source, (times.start, times.end), limit + 1);
    }
    let previous = (rows.len() > limit).then(|| rows.remove(0));
    let proofs = isolated.as_deref().unwrap_or(&extents.proofs);
    let from_us =
        rows.first().filter(|_| rows.len() >= limit).map_or(times.start, |row| row.open_us);
    let (rows, withheld_us) =
        candles.filter_for_reader(rows, source, &ledger.not_issued(source), from_us..times.end);
    let known = (extents.sources.get(source), proofs);
    let timeline = timelines::of_candles(
        &worker.hot,
        source,
        known,
        (candles.damage(), withheld_us.clone()),
        None,
        now,
    );
    let assess = |row: Candle| {
        let (times, is_closed) =
            (row.open_us..row.open_us + row.interval_us, row.state != CandleState::Open);
        let verdict = timeline.candle_verdict(
            times,
            is_closed,
            row.complete || timeline.accounts_for(row.open_us),
        );
        (Candle { complete: verdict.is_proven(), ..row }, verdict)
    };
    let proven_to = proofs.newest().and(timeline.proven_to());
    let rows = rows.into_iter().map(assess).collect();
    Ok(ServedMinutes { rows, previous, withheld_us, position, proven_to, other_sources })
}
