//! Merges the forks of all member regions into a warm scope's current candles.
//!
//! `union.rs` decides each row's outcome from the rows alone, and planning a merge changes nothing. The holder
//! merges when the cluster directs it to, only for the forks that the order names, and writes the changes under its own
//! token.

use crate::ingest::history::TradeHistory;
use crate::ingest::model::Source;
use crate::ingest::series::in_series_of;
use crate::replication::forks::FetchedForks;
use crate::scope::tier::{TierError, UNCONFIRMED_FORK};
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::warm::batch::CandleBatch;
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::union::{UnionResult, build_candle, merge_candles};
use bytes::Bytes;
use cryptorun_core::model::reconcile::Order;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// How long after a minute ends the venue's history can be expected to list all its trades.
const VENUE_HISTORY_DELAY: Duration = Duration::from_secs(5);

/// Maximum minutes fetched from a venue per merge, at one request per second.
const VENUE_MINUTES_MAX: usize = 120;

impl From<Vec<Candle>> for CandleMergeInput {
    fn from(decode_fork_candles: Vec<Candle>) -> Self {
        Self { decode_fork_candles, from_venue: BTreeMap::new() }
    }
}

/// Decodes the candles in fork records.
pub fn decode_fork_candles(records: &[(RegionName, Bytes)]) -> Vec<Candle> {
    let batches = records.iter().filter_map(|(_, record)| CandleBatch::decode(record).ok());
    batches.flat_map(|batch| batch.rows).collect()
}

/// A candle's source and open time.
type CandleKey = (Source, Micros);

/// The input of a fork merge: the candles of the forks that a user reviewed, and candles built from the venue's history
/// for the minutes in which they conflict.
#[derive(Clone, Debug, Default)]
pub struct CandleMergeInput {
    decode_fork_candles: Vec<Candle>,
    from_venue: BTreeMap<CandleKey, Candle>,
}

/// Fetches all input of a merge in advance, so that the writer never waits for the network. If forks conflict in the
/// current minute, waits until the venue's history covers that minute.
///
/// # Errors
/// Fails if the forks have changed since they were reviewed, or cannot be read.
pub async fn prepare_merge_input(
    gathered: FetchedForks,
    stored: &CandleStoreHandle,
    order: Order,
    history: &dyn TradeHistory,
    now: WallTime,
) -> Result<CandleMergeInput, TierError> {
    let prepared =
        CandleMergeInput::from(decode_fork_candles(&gathered.into_reviewed_records(order.forks)?));
    let minutes = plan_minute_merges(stored, &prepared, |_| None)
        .await
        .map_err(|it| TierError::Data(it.into()))?;
    let open = minutes.iter().filter_map(|MinuteMerge { outcome, .. }| {
        outcome.quarantined.first().or(outcome.merged.as_ref().filter(|_| order.is_automatic))
    });
    let open: Vec<&Candle> = open.take(VENUE_MINUTES_MAX).collect();
    if let Some(end_us) = open.iter().map(|row| row.end_us()).max() {
        let left = end_us.saturating_sub(now.micros()).to_duration();
        if left > Duration::ZERO {
            tokio::time::sleep(left.min(MINUTE) + VENUE_HISTORY_DELAY).await;
        }
    }
    let mut from_venue = BTreeMap::new();
    for row in open {
        if let Some(whole) = fetch_venue_candle(history, row).await {
            from_venue.insert(row.key(), whole);
        }
    }
    let input = CandleMergeInput { from_venue, ..prepared };
    if order.is_automatic {
        let is_confirmed = |MinuteMerge { outcome, .. }: &MinuteMerge| {
            let of_venue =
                |it: &Candle| input.from_venue.get(&it.key()).is_some_and(|all| all.includes(it));
            outcome.quarantined.is_empty() && outcome.merged.as_ref().is_none_or(of_venue)
        };
        let minutes = plan_minute_merges(stored, &input, |_| None)
            .await
            .map_err(|it| TierError::Data(it.into()))?;
        if !minutes.iter().all(is_confirmed) {
            return Err(TierError::Data(UNCONFIRMED_FORK.into()));
        }
    }
    Ok(input)
}

/// Builds the candle of a row's minute from the venue's history.
async fn fetch_venue_candle(history: &dyn TradeHistory, row: &Candle) -> Option<Candle> {
    let Candle { source, open_us, .. } = row;
    match history.trades(source, *open_us, row.end_us()).await {
        Ok(trades) => {
            let stored = |trade| in_series_of(row.first_trade_id, trade);
            build_candle(&trades.into_iter().map(stored).collect::<Vec<_>>())
        }
        Err(why) => {
            let why = why.to_string();
            tracing::warn!(%source, %open_us, why, "the venue's history does not cover a quarantined minute");
            None
        }
    }
}

/// One source's current candle for a minute, and the result of merging that minute's fork rows into it.
pub struct MinuteMerge {
    pub current: Option<Candle>,
    pub outcome: UnionResult,
}

/// Computes the result of merging each minute's fork rows into that minute's current candle. The current candle is the
/// one that the function `now` returns, or else the stored one.
pub async fn plan_minute_merges(
    stored: &CandleStoreHandle,
    prepared: &CandleMergeInput,
    now: impl Fn(&CandleKey) -> Option<Candle>,
) -> Result<Vec<MinuteMerge>, StoreError> {
    let mut minutes: BTreeMap<CandleKey, Vec<Candle>> = BTreeMap::new();
    for row in &prepared.decode_fork_candles {
        minutes.entry(row.key()).or_default().push(row.clone());
    }
    let mut found = Vec::new();
    for (key, rows) in minutes {
        let current = match now(&key) {
            Some(current) => Some(current),
            None => {
                let (source, open_us) = key.clone();
                let to = open_us.saturating_add(Micros(1));
                stored.query(move |store| store.candles(&source, open_us, to, 1)).await?.pop()
            }
        };
        let outcome = merge_candles(current.as_ref(), prepared.from_venue.get(&key).cloned(), rows);
        found.push(MinuteMerge { current, outcome });
    }
    Ok(found)
}
