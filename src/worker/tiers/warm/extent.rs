//! The time range and id gaps of each source's candles at one position of the log. Readers use them to determine where
//! trades may be missing.

use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source};
use crate::ingest::sequence::TradeIdAndTime;
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::ledger::Ledger;
use crate::tiers::quality::Hole;
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::store::CandleStore;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use std::collections::BTreeMap;

/// The maximum number of quarantined rows (written with an untrusted clock) that are listed. Further rows need no
/// listing: the time up to which data counts as complete does not advance during a quarantine.
const QUARANTINED_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub struct Extents {
    pub position: Position,
    pub proofs: Proofs,
    pub sources: BTreeMap<Source, Extent>,
}

#[derive(Debug, Default)]
pub struct Extent {
    /// The open time of the first candle.
    pub first_us: Micros,
    /// The start of the first candle if it is complete; otherwise its end, because recording began within it.
    pub live_from_us: Micros,
    /// Before this time, any missing trade shows as a gap between the stored trade ids.
    pub gaps_detectable_to_us: Micros,
    /// The end of the last candle, if its holder proved it complete; otherwise 0.
    pub complete_to_us: Micros,
    /// The end of the last closed candle.
    pub closed_to_us: Micros,
    pub ids: IdSet,
    /// The last trade's id, with the open time of its candle.
    pub newest_trade: Option<TradeIdAndTime>,
    pub holes: Vec<Hole>,
    pub quarantined_us: Vec<Micros>,
}

impl Extents {
    /// Reads the first and last candles of each source, and the candles around each hole. Blocks.
    pub fn read(store: &CandleStore, ledger: &Ledger) -> Result<Self, StoreError> {
        let (position, quarantined) = (store.position(), store.quarantined(QUARANTINED_MAX)?);
        let mut sources = BTreeMap::new();
        for (source, ids) in store.ids()? {
            let Some(first) = store.candles(&source, Micros::ZERO, Micros::MAX, 1)?.pop() else {
                continue;
            };
            let newest = store.candles_latest(&source, Micros::ZERO, Micros::MAX, 3)?;
            let closed = newest.iter().rfind(|it| it.state != CandleState::Open);
            let mut holes = Vec::new();
            for ids in ids.holes().without(&ledger.not_issued(&source)).ranges() {
                let [before, after] = candles_around(store, &source, ids)?;
                let end_us = after.map_or(Micros::MAX, |it| it.end_us());
                holes.push(Hole {
                    ids,
                    times: before.map_or(Micros::ZERO, |it| it.open_us)..end_us,
                });
            }
            let last = newest.last();
            let linked = last.filter(|_| quarantined.len() < QUARANTINED_MAX);
            // A candle without a taker volume may predate proofs, and then its flag says nothing about its end.
            let complete = linked.filter(|it| it.complete && it.taker_buy_volume.is_some());
            let extent = Extent {
                first_us: first.open_us,
                live_from_us: if first.complete { first.open_us } else { first.end_us() },
                gaps_detectable_to_us: linked.map_or(Micros::ZERO, |it| it.open_us),
                complete_to_us: complete.map_or(Micros::ZERO, Candle::end_us),
                closed_to_us: closed
                    .filter(|_| quarantined.is_empty())
                    .map_or(Micros::ZERO, Candle::end_us),
                ids,
                newest_trade: last
                    .map(|it| TradeIdAndTime { id: it.last_trade_id, at_us: it.open_us }),
                holes,
                quarantined_us: Vec::new(),
            };
            sources.insert(source, extent);
        }
        for row in quarantined {
            sources.entry(row.source).and_modify(|it| it.quarantined_us.push(row.open_us));
        }
        Ok(Self { position, proofs: Proofs::read_from_store(store, position.seq)?, sources })
    }
}

/// Finds by binary search the candles with the last trade before `ids` and the first trade after them. Blocks.
pub fn candles_around(
    store: &CandleStore,
    source: &Source,
    ids: IdRange,
) -> Result<[Option<Candle>; 2], StoreError> {
    let Some(newest) = store.candles_latest(source, Micros::ZERO, Micros::MAX, 1)?.pop() else {
        return Ok([None, None]);
    };
    // Every candle from `late_us` on begins after the ids.
    let (mut early_us, mut late_us, mut before) = (Micros::ZERO, newest.end_us(), None);
    while early_us < late_us {
        let middle_us = early_us + ((late_us - early_us) / 2).floor(newest.interval_us);
        match store.candles(source, middle_us, late_us, 1)?.pop() {
            Some(candle) if candle.first_trade_id < ids.first => {
                (early_us, before) = (candle.end_us(), Some(candle))
            }
            _ => late_us = middle_us,
        }
    }
    let after = match before.clone().filter(|it| it.last_trade_id > ids.last) {
        Some(same) => Some(same),
        None => store.candles(source, early_us, Micros::MAX, 1)?.pop(),
    };
    Ok([before, after])
}
