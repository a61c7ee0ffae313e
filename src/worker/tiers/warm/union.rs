//! Merges the candles that several writers built for the same interval.
//!
//! Candles are compared as sets of trade ids: a superset replaces its subset, and disjoint candles are added. Partly
//! overlapping candles cannot be merged, because the sums of the shared trades are unknown. A candle built from the
//! venue's history resolves that case, and is merged like any other. Rows that still conflict are quarantined for
//! review.

use super::candle::{Aggregator, Candle, CandleSettings};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Trade};
use crate::tiers::warm::batch::encode_row;
use cryptorun_core::model::reconcile::Fates;

/// The result of merging the candles that forks hold for one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnionResult {
    /// The new current candle, if the merge changed it.
    pub merged: Option<Candle>,
    /// How many of the forks' candles had each merge outcome.
    pub outcome_counts: Fates,
    /// The number of trades that the merge added.
    pub gained_trades: u64,
    /// The fork rows that conflict with the merged candle.
    pub quarantined: Vec<Candle>,
}

/// Builds the candle of some trades. Returns `None` unless they all belong to one interval.
pub fn build_candle(trades: &[Trade]) -> Option<Candle> {
    let mut aggregator = Aggregator::new(CandleSettings::default());
    for trade in trades {
        aggregator.apply(trade).ok()?;
    }
    let mut candles = aggregator.drain(true);
    candles.pop().filter(|_| candles.is_empty())
}

/// Merges fork rows into the current candle; their order does not affect the result. `history` is the candle built from
/// the venue's history, if that was fetched.
pub fn merge_candles(
    current: Option<&Candle>,
    history: Option<Candle>,
    rows: Vec<Candle>,
) -> UnionResult {
    let mut all: Vec<&Candle> = history.iter().chain(&rows).collect();
    all.sort_by_cached_key(|row| (std::cmp::Reverse(row.trades), encode_row(row)));
    let mut now = current.cloned();
    for row in all {
        match &now {
            None if row.checked_ids(row.interval_us).is_ok() => now = Some(row.clone()),
            Some(existing) => now = existing.union_with(row).or(now),
            None => {}
        }
    }
    let mut result = UnionResult::default();
    let fates = &mut result.outcome_counts;
    for row in rows {
        match (now.as_ref().is_some_and(|now| now.includes(&row)), current) {
            (false, _) => {
                fates.quarantined += 1;
                result.quarantined.push(row);
            }
            (true, Some(current)) if current.includes(&row) => match current.trades == row.trades {
                true => fates.duplicate += 1,
                false => fates.superseded += 1,
            },
            (true, _) => fates.merged += 1,
        }
    }
    result.quarantined.sort_by_cached_key(encode_row);
    let before = current.map_or(0, |current| current.trades);
    result.gained_trades = now.as_ref().map_or(0, |now| now.trades) - before;
    result.merged = now.filter(|_| result.gained_trades > 0);
    result
}

impl Candle {
    /// Returns the union of two candles, or `None` if `other` adds nothing or the union cannot be computed.
    fn union_with(&self, other: &Self) -> Option<Self> {
        let (own, theirs, here, there) = self.align_with(other)?;
        match (count_missing(&theirs, &own), count_missing(&own, &theirs)) {
            (1.., 0) if there.can_contain(&here) => Some(there),
            (new @ 1.., 1..) if new == theirs.count() => here.add_disjoint(&there, own, &theirs),
            _ => None,
        }
    }

    /// Returns whether this candle has all trades of `other`, with consistent values.
    pub fn includes(&self, other: &Self) -> bool {
        let Some((own, theirs, here, there)) = self.align_with(other) else { return false };
        match (count_missing(&theirs, &own), count_missing(&own, &theirs)) {
            (0, 0) => here.has_same_numbers(&there),
            (0, 1..) => here.can_contain(&there),
            _ => false,
        }
    }

    /// Returns the trade ids of both candles, and both candles at a common scale.
    fn align_with(&self, other: &Self) -> Option<(IdSet, IdSet, Self, Self)> {
        let price = self.price_scale.max(other.price_scale);
        let qty = self.qty_scale.max(other.qty_scale);
        let own = self.checked_ids(self.interval_us).ok()?;
        let theirs = other.checked_ids(self.interval_us).ok()?;
        Some((own, theirs, self.at_scales(price, qty)?, other.at_scales(price, qty)?))
    }

    /// Returns whether `part`'s prices and volume are possible for a subset of this candle's trades.
    fn can_contain(&self, part: &Self) -> bool {
        part.high <= self.high && part.low >= self.low && part.volume <= self.volume
    }

    /// Adds two candles that have no trade in common.
    fn add_disjoint(&self, other: &Self, mut ids: IdSet, theirs: &IdSet) -> Option<Self> {
        ids.insert_all(theirs);
        let (first, last) = (ids.first()?, ids.last()?);
        let opens = if self.first_trade_id == first { self } else { other };
        let closes = if self.last_trade_id == last { self } else { other };
        let bought = self.taker_buy_volume.zip(other.taker_buy_volume);
        Some(Self {
            open: opens.open,
            close: closes.close,
            high: self.high.max(other.high),
            low: self.low.min(other.low),
            volume: self.volume.checked_add(other.volume)?,
            quote_volume: self.quote_volume.checked_add(other.quote_volume)?,
            taker_buy_volume: bought.and_then(|(own, theirs)| own.checked_add(theirs)),
            trades: ids.count(),
            first_trade_id: first,
            last_trade_id: last,
            holes: ids.missing_in(IdRange { first, last }),
            // Completeness depends on the neighbouring candles, which only the caller has.
            complete: false,
            ..self.clone()
        })
    }
}

/// Returns the number of ids in `set` that `other` lacks.
fn count_missing(set: &IdSet, other: &IdSet) -> u64 {
    set.ranges().flat_map(|range| other.missing_in(range)).map(|range| range.count()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::model::{Side, Source, VenueId};
    use cryptorun_core::types::market_time::Micros;
    use cryptorun_core::types::trade_id::TradeId;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn trade(id: u64) -> Trade {
        Trade {
            source: Source { venue: VenueId::Kraken, symbol: "BTC/USD".parse().unwrap() },
            id: TradeId(id),
            at_us: Micros(60_000_000 + id),
            price: 100 + i64::try_from(id * 7 % 13).unwrap(),
            price_scale: 1,
            qty: 1 + i64::try_from(id % 5).unwrap(),
            qty_scale: 2,
            taker: if id.is_multiple_of(3) { Side::Sell } else { Side::Buy },
        }
    }

    fn candle_with_ids(ids: &BTreeSet<u64>) -> Option<Candle> {
        build_candle(&ids.iter().copied().map(trade).collect::<Vec<_>>())
    }

    proptest! {
        /// Merging in any order gives the candle of all trades, unless rows partly overlap.
        #[test]
        fn union_equals_the_candle_of_all_trades(
            current_ids in prop::collection::btree_set(0u64..40, 0..20),
            forks in prop::collection::vec(prop::collection::btree_set(0u64..40, 1..20), 0..5),
            turn in 0usize..5,
        ) {
            let current = candle_with_ids(&current_ids);
            let mut rows: Vec<Candle> = forks.iter().filter_map(candle_with_ids).collect();
            let result = merge_candles(current.as_ref(), None, rows.clone());
            prop_assert_eq!(result.outcome_counts.rows(), rows.len() as u64, "every row has one outcome");
            let forked = rows.clone();
            if !rows.is_empty() {
                let turn = turn % rows.len();
                rows.rotate_left(turn);
            }
            prop_assert_eq!(&merge_candles(current.as_ref(), None, rows.clone()), &result, "the order does not matter");

            let now = result.merged.clone().or(current.clone());
            let again = merge_candles(now.as_ref(), None, rows);
            prop_assert_eq!(again.merged, None, "a second time changes nothing");
            if result.outcome_counts.quarantined == 0 {
                let all: BTreeSet<u64> = forks.iter().flatten().chain(&current_ids).copied().collect();
                let whole = candle_with_ids(&all);
                let numbers = |c: &Candle| (
                    (c.open, c.high, c.low, c.close), (c.volume, c.quote_volume, c.taker_buy_volume), c.trades, c.holes.clone(),
                );
                prop_assert_eq!(now.as_ref().map(numbers), whole.as_ref().map(numbers));
                let before = current.as_ref().map_or(0, |candle| candle.trades);
                prop_assert_eq!(result.gained_trades, whole.map_or(0, |candle| candle.trades) - before);
            }
            // With the venue's history, no row is quarantined.
            let all: BTreeSet<u64> = (0..40).collect();
            let with_history = merge_candles(current.as_ref(), candle_with_ids(&all), forked);
            prop_assert_eq!((with_history.outcome_counts.quarantined, with_history.merged.map(|c| c.trades)), (0, Some(40)));
        }
    }

    #[test]
    fn a_row_without_taker_buy_volume_merges_and_leaves_it_unknown() {
        let new = |ids: &[u64]| candle_with_ids(&ids.iter().copied().collect()).unwrap();
        let old = |ids: &[u64]| Candle { taker_buy_volume: None, ..new(ids) };
        let merge = |current: Candle, row| merge_candles(Some(&current), None, vec![row]);
        let bought = |result: UnionResult| result.merged.unwrap().taker_buy_volume;
        // Takers bought trades 1, 2 and 4, with the quantities 2, 3 and 5.
        assert_eq!(bought(merge(new(&[1, 2]), new(&[3, 4]))), Some(10));
        assert_eq!(bought(merge(new(&[1, 2]), old(&[3, 4]))), None);
        assert_eq!(bought(merge(old(&[1, 2]), new(&[1, 2, 3, 4]))), Some(10));
        assert_eq!(merge(new(&[1, 2]), old(&[1, 2])).outcome_counts.duplicate, 1);
        let other_side = Candle { taker_buy_volume: Some(2), ..new(&[1, 2]) };
        assert_eq!(merge(new(&[1, 2]), other_side).outcome_counts.quarantined, 1);
    }

    #[test]
    fn same_ids_with_different_values_are_quarantined() {
        let current = candle_with_ids(&[1, 2, 3].into()).unwrap();
        let conflicting =
            Candle { close: current.high, volume: current.volume + 1, ..current.clone() };
        let broken = Candle { trades: 7, ..current.clone() };
        let result =
            merge_candles(Some(&current), None, vec![conflicting, current.clone(), broken]);
        assert_eq!((result.outcome_counts.duplicate, result.outcome_counts.quarantined), (1, 2));
        assert_eq!(result.merged, None);
    }
}
