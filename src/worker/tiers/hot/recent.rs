//! In-memory buffer of the latest trades of all sources in arrival order, with the ids received per source.

use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source, Trade};
use crate::ingest::sequence::ResumePoint;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, VecDeque};

use super::StreamView;

/// Capacity across all sources: about 30 MB, or half an hour of busy markets. Older trades are in the event log and in
/// the venue's history.
const BUFFERED_TRADES_MAX: usize = 200_000;

/// A trade with its origin and arrival time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedTrade {
    pub trade: Trade,
    pub via: Via,
    pub at: BootTime,
}

#[derive(Default)]
pub struct RecentTrades {
    /// Offset of the oldest trade in the buffer.
    first: u64,
    trades: VecDeque<ReceivedTrade>,
    streams: BTreeMap<Source, SourceIndex>,
}

#[derive(Default)]
struct SourceIndex {
    ids: IdSet,
    /// The received ids that are no longer in memory.
    evicted: IdSet,
    /// The offset of each buffered trade, by id.
    offsets: BTreeMap<TradeId, u64>,
    watermark_us: Micros,
    last_trade_us: Option<Micros>,
}

impl RecentTrades {
    /// Creates an empty buffer. The ids that the event log already has, according to `resume`, count as received but
    /// evicted from memory.
    pub fn new(resume: BTreeMap<Source, ResumePoint>) -> Self {
        let stream = |(source, resume): (Source, ResumePoint)| {
            let mut ids = IdSet::span(TradeId::ZERO, resume.last.id);
            resume.missing.iter().for_each(|missing| ids.remove_range(missing.ids));
            (
                source,
                SourceIndex {
                    evicted: ids.clone(),
                    ids,
                    last_trade_us: Some(resume.last.at_us),
                    ..SourceIndex::default()
                },
            )
        };
        Self { streams: resume.into_iter().map(stream).collect(), ..Self::default() }
    }

    /// Applies an event from the log. A trade replaces an earlier one with the same id.
    pub fn apply(&mut self, event: &FeedEvent, now: BootTime) {
        match event {
            FeedEvent::Trade(trade, via) => {
                let stream = self.streams.entry(trade.source.clone()).or_default();
                if Some(trade.id) >= stream.ids.last() {
                    stream.last_trade_us = Some(trade.at_us);
                }
                let known = stream.offsets.get(&trade.id).and_then(|at| at.checked_sub(self.first));
                match known.and_then(|at| self.trades.get_mut(usize::try_from(at).ok()?)) {
                    Some(received) => received.trade.clone_from(trade),
                    None => {
                        stream.ids.insert(trade.id);
                        stream.evicted.remove(trade.id);
                        let (trade, via) = (trade.clone(), via.clone());
                        self.push(ReceivedTrade { trade, via, at: now });
                    }
                }
            }
            FeedEvent::Watermark { source, at_us } => {
                let stream = self.streams.entry(source.clone()).or_default();
                stream.watermark_us = stream.watermark_us.max(*at_us);
            }
            FeedEvent::GapLost { .. }
            | FeedEvent::Evidence { .. }
            | FeedEvent::GapOpened { .. }
            | FeedEvent::GapClosed { .. } => {}
        }
    }

    fn push(&mut self, received: ReceivedTrade) {
        let offset = self.end_offset();
        if let Some(stream) = self.streams.get_mut(&received.trade.source) {
            stream.offsets.insert(received.trade.id, offset);
        }
        self.trades.push_back(received);
        if self.trades.len() > BUFFERED_TRADES_MAX
            && let Some(old) = self.trades.pop_front()
        {
            self.first += 1;
            if let Some(stream) = self.streams.get_mut(&old.trade.source) {
                stream.offsets.remove(&old.trade.id);
                stream.evicted.insert(old.trade.id);
            }
        }
    }

    /// Returns the ids in `ids` that have not been received and are still expected. Ids before this region's first
    /// trade of the source are not expected, because regions start at different trades.
    pub fn missing(&self, source: &Source, ids: IdRange) -> Vec<IdRange> {
        let Some(stream) = self.streams.get(source) else { return Vec::new() };
        let first = stream.ids.first().unwrap_or(TradeId::ZERO).max(ids.first);
        if first > ids.last {
            return Vec::new();
        }
        stream.ids.missing_in(IdRange { first, ..ids })
    }

    /// Returns a trade's offset, if the trade is in memory.
    pub fn offset(&self, source: &Source, id: TradeId) -> Option<u64> {
        self.streams.get(source)?.offsets.get(&id).copied()
    }

    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the highest id of a source that had arrived by `then`.
    pub fn last_before(&self, source: &Source, then: BootTime) -> Option<TradeId> {
        let stream = self.streams.get(source)?;
        let was_here = |at: &u64| self.get(*at).is_some_and(|received| received.at <= then);
        let in_memory = stream.offsets.iter().rev().find(|(_, at)| was_here(at));
        in_memory.map(|(id, _)| *id).or(stream.evicted.last())
    }

    /// Returns the offset after the newest trade.
    pub fn end_offset(&self) -> u64 {
        self.first + self.trades.len() as u64
    }

    pub fn get(&self, offset: u64) -> Option<&ReceivedTrade> {
        let at = offset.checked_sub(self.first)?;
        self.trades.get(usize::try_from(at).ok()?)
    }

    /// Returns all received ids of a source, including evicted ones.
    pub fn received_ids(&self, source: &Source) -> Vec<IdRange> {
        self.streams.get(source).map(|stream| stream.ids.ranges().collect()).unwrap_or_default()
    }

    /// Returns the offset of the first buffered trade whose id is not in `ids`.
    pub fn first_offset_not_in(&self, source: &Source, ids: &IdSet) -> Option<u64> {
        let stream = self.streams.get(source)?;
        let beyond = stream.ids.ranges().flat_map(|held| ids.missing_in(held));
        let buffered = beyond.flat_map(|lacks| stream.offsets.range(lacks.first..=lacks.last));
        buffered.map(|(_, offset)| *offset).min()
    }

    /// Returns a source's evicted ids above `after`, if any.
    pub fn evicted_after(&self, source: &Source, after: TradeId) -> Option<IdSet> {
        let mut evicted = self.streams.get(source)?.evicted.clone();
        evicted.remove_range(IdRange { first: TradeId::ZERO, last: after });
        (!evicted.is_empty()).then_some(evicted)
    }

    pub fn last_trade_us(&self, source: &Source) -> Option<Micros> {
        self.streams.get(source)?.last_trade_us
    }

    pub fn watermark_us(&self, source: &Source) -> Micros {
        self.streams.get(source).map_or(Micros::ZERO, |stream| stream.watermark_us)
    }

    /// Returns a view of a source's buffered trades. The caller adds the missing ids from the ledger.
    pub fn read(&self, source: &Source, after: Option<TradeId>, limit: usize) -> StreamView {
        let never_traded = SourceIndex::default();
        let stream = self.streams.get(source).unwrap_or(&never_traded);
        let get = |offset: &u64| self.get(*offset).cloned();
        let trades = match after.and_then(|after| after.checked_add(1)) {
            Some(from) => {
                stream.offsets.range(from..).take(limit).filter_map(|(_, o)| get(o)).collect()
            }
            None => {
                let latest = stream.offsets.values().rev().take(limit).filter_map(get);
                let mut latest: Vec<ReceivedTrade> = latest.collect();
                latest.reverse();
                latest
            }
        };
        let (source, watermark_us) = (source.clone(), stream.watermark_us);
        let (last_id, count) = (stream.ids.last(), stream.offsets.len());
        let (missing, lost) = Default::default();
        StreamView { source, last_id, watermark_us, missing, lost, count, trades }
    }
}
