//! Aggregates a source's trades into candles, in scaled integers.
//!
//! Trades may arrive out of order, twice or late, from the stream, from REST or from a peer. A candle records its trade
//! ids, so no trade counts twice. Any change to a closed candle, by a late trade or by its proof,
//! produces a higher revision.
//!
//! Invariants:
//! 1. The same set of trades gives the same candles, regardless of order and repetition.
//! 2. A candle closes once its source's watermark has reached its end.
//! 3. `trades` is the number of ids in `first_trade_id..=last_trade_id` outside `holes`, so a stored candle shows
//!    exactly which trades were counted.
//! 4. `complete` follows [`quality::is_complete`], and is cleared if a hole opens after the newest candle.
//!
//! Open and close are the prices of the lowest and highest id, because ids give the venue's order while times may tie.
//! An interval without trades has no candle. This module uses no clock, disk or lease; time comes from the watermark.

use crate::ingest::decimal::rescale;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Side, Source, Trade};
use crate::tiers::quality;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum id ranges remembered per source. A feed without gaps needs one; this bounds the memory of one with many.
const SEEN_SPANS_MAX: usize = 4_096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CandleState {
    /// Still accepting trades.
    Open,
    Closed,
    /// Closed, then changed by late trades.
    Revised,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candle {
    pub source: Source,
    pub interval_us: Micros,
    /// The candle covers `open_us..open_us + interval_us`.
    pub open_us: Micros,
    pub price_scale: u8,
    pub qty_scale: u8,
    pub open: i64,
    pub high: i64,
    pub low: i64,
    pub close: i64,
    /// The sum of quantities, at `qty_scale`.
    pub volume: i128,
    /// Price times quantity, at `price_scale + qty_scale`.
    pub quote_volume: i128,
    /// The part of `volume` that takers bought. `None` if any of the candle's trades was stored without it, as before
    /// cluster version 5.
    pub taker_buy_volume: Option<i128>,
    pub trades: u64,
    pub first_trade_id: TradeId,
    pub last_trade_id: TradeId,
    /// Ids between first and last that are not in this candle, ascending.
    pub holes: Vec<IdRange>,
    /// Whether the candle has every trade of its interval; see [`quality::is_complete`].
    pub complete: bool,
    pub clock: ClockState,
    pub state: CandleState,
    pub revision: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CandleSettings {
    pub interval: Duration,
    /// Closed candles kept in memory for late trades, per source.
    pub closed_candles_kept: usize,
}

impl Default for CandleSettings {
    /// One-minute candles, of which half an hour stays in memory.
    fn default() -> Self {
        Self { interval: Duration::from_secs(60), closed_candles_kept: 30 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    Added,
    /// The trade was added to a closed candle, which will be emitted again with the next revision.
    RevisedClosedCandle,
    Duplicate,
    /// The trade's candle is no longer in memory. Nothing changed; the caller must revise the stored candle.
    Evicted {
        open_us: Micros,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("trade {id} of {source_name} does not fit its candle's numbers")]
    Overflow { source_name: String, id: TradeId },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    #[error("candle {name} says {trades} trades and its ids say {ids}")]
    TradeCountMismatch { name: String, trades: u64, ids: u64 },
    #[error("candle {name} is malformed: {what}")]
    Malformed { name: String, what: &'static str },
    #[error("candle {name} holds ids that another candle holds too")]
    Overlap { name: String },
    #[error("candle {name} is in memory already")]
    AlreadyInMemory { name: String },
}

#[derive(Debug)]
pub struct Aggregator {
    interval_us: Micros,
    closed_candles_kept: usize,
    series: BTreeMap<Source, Series>,
}

#[derive(Debug, Default)]
struct Series {
    /// Every trade id that is counted in any candle, including the candles loaded from the store.
    counted_ids: IdSet,
    not_issued: IdSet,
    proven_to: WallTime,
    /// The open time of the newest candle at the last call to `drain`. No later trade follows that candle, so only its
    /// `complete` flag depends on `proven_to` instead of on the next trade id.
    newest_us: Option<Micros>,
    /// The `complete` flag of the candles from this time on must be recomputed, because a neighbouring candle has
    /// changed.
    recheck_from_us: Option<Micros>,
    watermark_us: Micros,
    /// The open time of the newest closed candle that was loaded. Earlier intervals have closed too, which the watermark
    /// does not show just after a start.
    closed_before_us: Micros,
    /// Candles that open before this time are only in the store.
    floor_us: Micros,
    buckets: BTreeMap<Micros, Bucket>,
}

#[derive(Debug)]
struct Bucket {
    candle: Candle,
    ids: IdSet,
    /// Whether the candle has changed since it was last drained.
    dirty: bool,
    /// Whether readers have seen this interval as closed, either with this candle or as empty.
    was_seen_closed: bool,
}

impl Aggregator {
    pub fn new(settings: CandleSettings) -> Self {
        Self {
            interval_us: Micros::from(settings.interval).max(Micros(1)),
            closed_candles_kept: settings.closed_candles_kept.max(1),
            series: BTreeMap::new(),
        }
    }

    /// Loads stored candles, whose trades are then not counted again. Trades older than the oldest loaded candle yield
    /// [`ApplyOutcome::Evicted`] instead of starting a second candle. On an error nothing changes.
    pub fn seed(&mut self, candles: Vec<Candle>) -> Result<(), SeedError> {
        let mut seeded: BTreeMap<Source, Vec<(Candle, IdSet)>> = BTreeMap::new();
        for candle in candles {
            let ids = candle.checked_ids(self.interval_us)?;
            seeded.entry(candle.source.clone()).or_default().push((candle, ids));
        }
        for (source, candles) in &seeded {
            let known = self.series.get(source);
            let mut held = known.map(Series::ids_in_memory).unwrap_or_default();
            let mut opens = BTreeSet::new();
            for (candle, ids) in candles {
                let in_memory = known.is_some_and(|s| s.buckets.contains_key(&candle.open_us));
                if in_memory || !opens.insert(candle.open_us) {
                    return Err(SeedError::AlreadyInMemory { name: describe_candle(candle) });
                }
                for range in ids.ranges() {
                    if held.missing_in(range) != [range] {
                        return Err(SeedError::Overlap { name: describe_candle(candle) });
                    }
                    held.insert_range(range);
                }
            }
        }
        for (source, candles) in seeded {
            let series = self.series.entry(source).or_default();
            if series.counted_ids.is_empty() {
                series.floor_us =
                    candles.iter().map(|(candle, _)| candle.open_us).min().unwrap_or(Micros::ZERO);
            } // If the series already has trades, an evicted candle is being reloaded, and `floor_us` must not change.
            for (candle, ids) in candles {
                series.counted_ids.insert_all(&ids);
                let was_seen_closed = candle.state != CandleState::Open;
                if was_seen_closed {
                    series.closed_before_us = series.closed_before_us.max(candle.open_us);
                }
                series
                    .buckets
                    .insert(candle.open_us, Bucket { candle, ids, dirty: false, was_seen_closed });
            }
            series.newest_us = series.buckets.last_key_value().map(|(open_us, _)| *open_us);
        }
        Ok(())
    }

    pub fn apply(&mut self, trade: &Trade) -> Result<ApplyOutcome, ApplyError> {
        let open_us = trade.at_us - trade.at_us % self.interval_us;
        let closes_at = open_us.saturating_add(self.interval_us);
        let series = self.series.entry(trade.source.clone()).or_default();
        series.recheck(open_us);
        if series.counted_ids.contains(trade.id) {
            return Ok(ApplyOutcome::Duplicate);
        }
        if open_us < series.floor_us && !series.buckets.contains_key(&open_us) {
            return Ok(ApplyOutcome::Evicted { open_us });
        }
        let late = series.watermark_us >= closes_at || open_us < series.closed_before_us;
        match series.buckets.get_mut(&open_us) {
            Some(bucket) => bucket.candle.add(trade)?,
            None => {
                let bucket = Bucket {
                    candle: Candle::begin(trade, self.interval_us)?,
                    ids: IdSet::new(),
                    dirty: true,
                    // The interval closed without a candle, which readers took to mean "no trades".
                    was_seen_closed: late,
                };
                series.buckets.insert(open_us, bucket);
            }
        }
        series.counted_ids.insert(trade.id);
        series.counted_ids.forget_oldest(SEEN_SPANS_MAX);
        let Some(bucket) = series.buckets.get_mut(&open_us) else { return Ok(ApplyOutcome::Added) };
        bucket.ids.insert(trade.id);
        bucket.dirty = true;
        Ok(if bucket.was_seen_closed {
            bucket.candle.state = CandleState::Revised;
            ApplyOutcome::RevisedClosedCandle
        } else {
            ApplyOutcome::Added
        })
    }

    /// Applies a trade that the store was found to lack, even if it was counted before.
    pub fn restore(&mut self, trade: &Trade) -> Result<ApplyOutcome, ApplyError> {
        let series = self.series.entry(trade.source.clone()).or_default();
        let open_us = trade.at_us - trade.at_us % self.interval_us;
        let mut near = series.buckets.range_mut(open_us.saturating_sub(self.interval_us)..);
        if let Some((_, bucket)) = near.find(|(_, bucket)| bucket.ids.contains(trade.id)) {
            bucket.dirty = true;
            return Ok(ApplyOutcome::Duplicate);
        }
        series.counted_ids.remove(trade.id);
        self.apply(trade)
    }

    /// Marks stored ids below the in-memory candles as counted. They determine whether the oldest candle is complete.
    pub fn seed_older_ids(&mut self, source: &Source, stored: &IdSet) {
        let Some(series) = self.series.get_mut(source) else { return };
        if let Some(before) = series.counted_ids.first().and_then(|first| first.checked_sub(1)) {
            series.counted_ids.insert_all(&stored.within(&IdSet::span(TradeId::ZERO, before)));
        }
    }

    /// Sets the ids that the venue skipped, and the time up to which no trade is missing. Together with the counted
    /// ids, these determine whether each candle is complete.
    pub fn set_proof(&mut self, source: &Source, not_issued: IdSet, proven_to: WallTime) {
        let Some(series) = self.series.get_mut(source) else { return };
        if series.not_issued != not_issued {
            series.recheck(Micros::ZERO);
        }
        (series.not_issued, series.proven_to) = (not_issued, proven_to);
    }

    /// Returns the ids that were counted.
    pub fn ids(&self, source: &Source) -> IdSet {
        self.series.get(source).map(|series| series.counted_ids.clone()).unwrap_or_default()
    }

    /// Marks ids held by older candles as counted, and returns all counted ids.
    pub fn extend_ids(&mut self, source: &Source, ids: &IdSet) -> IdSet {
        let series = self.series.entry(source.clone()).or_default();
        series.counted_ids.insert_all(ids);
        series.recheck(Micros::ZERO);
        series.counted_ids.clone()
    }

    /// Marks a candle to be emitted by the next drain. Returns whether the candle is in memory.
    pub fn mark_dirty(&mut self, source: &Source, open_us: Micros) -> bool {
        let bucket = self.series.get_mut(source).and_then(|it| it.buckets.get_mut(&open_us));
        bucket.map(|bucket| bucket.dirty = true).is_some()
    }

    /// Advances a source's watermark, which never moves back, and closes the candles that it has passed.
    pub fn advance_watermark(&mut self, source: &Source, at_us: Micros) {
        let series = self.series.entry(source.clone()).or_default();
        series.watermark_us = series.watermark_us.max(at_us);
        let Some(due) = series.watermark_us.checked_sub(self.interval_us) else { return };
        for bucket in series.buckets.range_mut(..=due).map(|(_, bucket)| bucket) {
            if bucket.candle.state == CandleState::Open {
                bucket.candle.state = CandleState::Closed;
                bucket.dirty = true;
            }
        }
    }

    /// Closes the open candles of the sources that get no further watermark.
    pub fn close_unless(&mut self, is_streamed: impl Fn(&Source) -> bool) {
        for (_, series) in self.series.iter_mut().filter(|(source, _)| !is_streamed(source)) {
            let open =
                series.buckets.values_mut().filter(|it| it.candle.state == CandleState::Open);
            open.for_each(|it| (it.candle.state, it.dirty) = (CandleState::Closed, true));
        }
    }

    /// Returns the candles changed since the last call, by source and time, including open ones if `with_open` is set.
    /// Evicts closed candles beyond `keep`.
    pub fn drain(&mut self, with_open: bool) -> Vec<Candle> {
        self.drain_except(with_open, &BTreeSet::new())
    }

    /// Returns whether a closed candle of the source has changed since it was drained.
    pub fn has_closed_changes(&self, source: &Source) -> bool {
        let mut buckets = self.series.get(source).into_iter().flat_map(|it| it.buckets.values());
        buckets.any(|it| it.dirty && it.candle.state != CandleState::Open)
    }

    /// Works like [`Self::drain`], but leaves the changes of the `skipped` sources for a later call.
    pub fn drain_except(&mut self, with_open: bool, skipped: &BTreeSet<Source>) -> Vec<Candle> {
        let mut changed = Vec::new();
        for (_, series) in self.series.iter_mut().filter(|it| !skipped.contains(it.0)) {
            series.recheck_completeness();
            for bucket in series.buckets.values_mut().filter(|bucket| bucket.dirty) {
                let open = bucket.candle.state == CandleState::Open && !bucket.was_seen_closed;
                if open && !with_open {
                    continue;
                }
                bucket.candle.revision += u32::from(bucket.was_seen_closed);
                bucket.was_seen_closed = !open;
                bucket.dirty = false;
                bucket.candle.holes = bucket.ids.missing_in(bucket.candle.id_span());
                bucket.candle.complete = bucket.candle.has_all_trades(
                    &series.counted_ids,
                    &series.not_issued,
                    series.proven_to,
                );
                changed.push(bucket.candle.clone());
            }
            series.evict_oldest(self.closed_candles_kept, self.interval_us);
        }
        changed
    }

    /// Returns a candle's current state, if it is in memory.
    pub fn current(&self, source: &Source, open_us: Micros) -> Option<Candle> {
        let bucket = self.series.get(source)?.buckets.get(&open_us)?;
        let holes = bucket.ids.missing_in(bucket.candle.id_span());
        Some(Candle { holes, ..bucket.candle.clone() })
    }

    /// Replaces a candle with one that has more trades, to be emitted by the next drain. Returns the candle unused if
    /// its interval is no longer in memory.
    pub fn put(&mut self, candle: Candle) -> Result<Option<Candle>, SeedError> {
        let ids = candle.checked_ids(self.interval_us)?;
        let series = self.series.entry(candle.source.clone()).or_default();
        let open_us = candle.open_us;
        let known = series.buckets.get(&open_us);
        if known.is_none() && open_us < series.floor_us {
            return Ok(Some(candle));
        }
        series.counted_ids.insert_all(&ids);
        series.recheck_from_us = Some(Micros::ZERO);
        let closes_at = open_us.saturating_add(self.interval_us);
        let closed = series.watermark_us >= closes_at || open_us < series.closed_before_us;
        let state = if closed { CandleState::Closed } else { CandleState::Open };
        let (state, revision) = known.map_or((state, 0), |b| (b.candle.state, b.candle.revision));
        let was_seen_closed = known.is_some_and(|bucket| bucket.was_seen_closed);
        let state = if was_seen_closed { CandleState::Revised } else { state };
        let candle = Candle { state, revision, ..candle };
        series.buckets.insert(open_us, Bucket { candle, ids, dirty: true, was_seen_closed });
        Ok(None)
    }

    pub fn watermark(&self, source: &Source) -> Option<Micros> {
        self.series.get(source).map(|series| series.watermark_us).filter(|at| *at > Micros::ZERO)
    }
}

impl Series {
    fn recheck(&mut self, open_us: Micros) {
        self.recheck_from_us = Some(self.recheck_from_us.map_or(open_us, |from| from.min(open_us)));
    }

    /// Marks candles to be emitted again if they have become complete. Also marks the candle that used to be the
    /// newest, if it is no longer complete.
    fn recheck_completeness(&mut self) {
        let newest_us = self.buckets.last_key_value().map(|(open_us, _)| *open_us);
        let newest_us = std::mem::replace(&mut self.newest_us, newest_us);
        let Some(from) = self.recheck_from_us.take().into_iter().chain(newest_us).min() else {
            return;
        };
        let from = self.buckets.range(..from).next_back().map_or(from, |(open_us, _)| *open_us);
        for (open_us, bucket) in self.buckets.range_mut(from..) {
            if !bucket.candle.complete || Some(*open_us) == newest_us {
                bucket.dirty |= bucket.candle.complete
                    != bucket.candle.has_all_trades(
                        &self.counted_ids,
                        &self.not_issued,
                        self.proven_to,
                    );
            }
        }
    }

    /// Returns the trade ids of the candles in memory.
    fn ids_in_memory(&self) -> IdSet {
        self.buckets.values().flat_map(|bucket| bucket.ids.ranges()).collect()
    }

    /// Evicts the oldest closed and drained candles beyond `keep`.
    fn evict_oldest(&mut self, keep: usize, interval_us: Micros) {
        while self.buckets.len() > keep {
            let Some(oldest) = self.buckets.first_entry() else { return };
            if oldest.get().dirty || !oldest.get().was_seen_closed {
                return;
            }
            let end = oldest.key().saturating_add(interval_us);
            oldest.remove();
            self.floor_us = self.floor_us.max(end);
        }
    }
}

impl Candle {
    pub fn ids(&self) -> IdSet {
        IdSet::span(self.first_trade_id, self.last_trade_id).without(&self.holes.clone().into())
    }

    pub(super) fn end_us(&self) -> Micros {
        self.open_us.saturating_add(self.interval_us)
    }

    /// Returns the source and open time, which identify the candle within a scope.
    pub(super) fn key(&self) -> (Source, Micros) {
        (self.source.clone(), self.open_us)
    }

    /// Returns whether this candle has every trade of its interval, as [`quality::is_complete`] defines it.
    pub fn has_all_trades(&self, held: &IdSet, not_issued: &IdSet, proven_to: WallTime) -> bool {
        quality::is_complete(self.id_span(), self.end_us(), held, not_issued, proven_to)
    }

    /// Returns whether both candles have the same trade ids, prices and volumes, ignoring scale. A taker buy volume
    /// that only one of them has is no difference.
    pub fn has_same_numbers(&self, other: &Self) -> bool {
        let scales = (self.price_scale.max(other.price_scale), self.qty_scale.max(other.qty_scale));
        let numbers = |candle: &Self| {
            let it = candle.at_scales(scales.0, scales.1)?;
            let bought = it.taker_buy_volume.filter(|_| self.both_have_taker_buy_volume(other));
            let prices = [it.open, it.high, it.low, it.close];
            Some((it.ids(), prices, it.volume, it.quote_volume, bought))
        };
        numbers(self) == numbers(other)
    }

    /// Adds trades to `base`, or to a new candle, skipping duplicates. The trades must be of the candle's interval.
    pub fn with_trades(
        base: Option<Self>,
        trades: &[Trade],
        interval_us: Micros,
    ) -> Result<Option<Self>, ApplyError> {
        let (mut ids, mut candle) = (base.as_ref().map(Self::ids).unwrap_or_default(), base);
        for trade in trades.iter().filter(|trade| ids.insert(trade.id)).collect::<Vec<_>>() {
            match &mut candle {
                Some(candle) => candle.add(trade)?,
                None => candle = Some(Self::begin(trade, interval_us)?),
            }
        }
        Ok(candle.map(|candle| Self { holes: ids.missing_in(candle.id_span()), ..candle }))
    }

    /// Checks that the candle's prices, volumes and ids are consistent.
    pub fn check_structure(&self) -> Result<(), SeedError> {
        if self.volume < 0 || self.quote_volume < 0 {
            return Err(SeedError::Malformed {
                name: describe_candle(self),
                what: "a negative volume",
            });
        }
        if self.taker_buy_volume.is_some_and(|bought| !(0..=self.volume).contains(&bought)) {
            let what = "a taker buy volume outside its volume";
            return Err(SeedError::Malformed { name: describe_candle(self), what });
        }
        self.checked_ids(self.interval_us).map(drop)
    }

    pub(super) fn both_have_taker_buy_volume(&self, other: &Self) -> bool {
        self.taker_buy_volume.is_some() && other.taker_buy_volume.is_some()
    }

    pub(super) fn id_span(&self) -> IdRange {
        IdRange { first: self.first_trade_id, last: self.last_trade_id }
    }

    fn begin(trade: &Trade, interval_us: Micros) -> Result<Self, ApplyError> {
        let mut candle = Self {
            source: trade.source.clone(),
            interval_us,
            open_us: trade.at_us - trade.at_us % interval_us,
            price_scale: trade.price_scale,
            qty_scale: trade.qty_scale,
            open: trade.price,
            high: trade.price,
            low: trade.price,
            close: trade.price,
            volume: 0,
            quote_volume: 0,
            taker_buy_volume: Some(0),
            trades: 0,
            first_trade_id: trade.id,
            last_trade_id: trade.id,
            holes: Vec::new(),
            complete: false,
            clock: ClockState::Ok,
            state: CandleState::Open,
            revision: 0,
        };
        candle.add(trade)?;
        Ok(candle)
    }

    /// Returns the candle's trade ids, after checking that it is a consistent candle of `interval_us`.
    pub(super) fn checked_ids(&self, interval_us: Micros) -> Result<IdSet, SeedError> {
        let malformed = |what| Err(SeedError::Malformed { name: describe_candle(self), what });
        let (id_span, is_aligned) = (self.id_span(), self.open_us.is_multiple_of(interval_us));
        if interval_us == Micros::ZERO || self.interval_us != interval_us || !is_aligned {
            return malformed("another interval");
        }
        if id_span.first > id_span.last {
            return malformed("its first id is above its last");
        }
        let prices = [self.open, self.close, self.high, self.low];
        if prices.iter().any(|price| *price < self.low || *price > self.high) {
            return malformed("a price outside low and high");
        }
        let mut ids = IdSet::span(id_span.first, id_span.last);
        for hole in &self.holes {
            if hole.first > hole.last || hole.first <= id_span.first || hole.last >= id_span.last {
                return malformed("a hole outside its ids");
            }
            ids.remove_range(*hole);
        }
        if ids.count() != self.trades {
            let (trades, ids) = (self.trades, ids.count());
            return Err(SeedError::TradeCountMismatch { name: describe_candle(self), trades, ids });
        }
        Ok(ids)
    }

    /// Adds a trade that the candle does not have yet. On an error the candle is unchanged.
    fn add(&mut self, trade: &Trade) -> Result<(), ApplyError> {
        self.checked_add(trade).ok_or_else(|| ApplyError::Overflow {
            source_name: trade.source.to_string(),
            id: trade.id,
        })
    }

    fn checked_add(&mut self, trade: &Trade) -> Option<()> {
        // A venue may increase a pair's precision in the middle of a minute.
        let price_scale = self.price_scale.max(trade.price_scale);
        let mut next = self.at_scales(price_scale, self.qty_scale.max(trade.qty_scale))?;
        let price = to_i64(rescale(trade.price.into(), trade.price_scale, next.price_scale)?)?;
        let qty = rescale(trade.qty.into(), trade.qty_scale, next.qty_scale)?;
        next.high = next.high.max(price);
        next.low = next.low.min(price);
        if trade.id <= next.first_trade_id {
            (next.first_trade_id, next.open) = (trade.id, price);
        }
        if trade.id >= next.last_trade_id {
            (next.last_trade_id, next.close) = (trade.id, price);
        }
        next.volume = next.volume.checked_add(qty)?;
        next.quote_volume = next.quote_volume.checked_add(i128::from(price).checked_mul(qty)?)?;
        if let (Some(bought), Side::Buy) = (&mut next.taker_buy_volume, trade.taker) {
            *bought = bought.checked_add(qty)?;
        }
        next.trades += 1;
        *self = next;
        Some(())
    }

    pub(super) fn at_scales(&self, price_scale: u8, qty_scale: u8) -> Option<Self> {
        let mut next = self.clone();
        if (price_scale, qty_scale) == (self.price_scale, self.qty_scale) {
            return Some(next);
        }
        for price in [&mut next.open, &mut next.high, &mut next.low, &mut next.close] {
            *price = to_i64(rescale((*price).into(), self.price_scale, price_scale)?)?;
        }
        next.volume = rescale(self.volume, self.qty_scale, qty_scale)?;
        if let Some(bought) = &mut next.taker_buy_volume {
            *bought = rescale(*bought, self.qty_scale, qty_scale)?;
        }
        next.quote_volume =
            rescale(self.quote_volume, self.price_scale + self.qty_scale, price_scale + qty_scale)?;
        (next.price_scale, next.qty_scale) = (price_scale, qty_scale);
        Some(next)
    }
}

fn to_i64(number: i128) -> Option<i64> {
    i64::try_from(number).ok()
}

fn describe_candle(candle: &Candle) -> String {
    format!("{} at {} us", candle.source, candle.open_us)
}

#[cfg(test)]
mod tests;
