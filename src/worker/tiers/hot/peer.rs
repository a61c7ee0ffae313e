//! Tracks which trades one other region has, and which must be pushed to it. Performs no I/O.

use super::id_deltas::{IdDeltas, LastIds};
use super::message::LinkState;
use super::recent::RecentTrades;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source, Trade};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[derive(Default)]
pub struct PeerProgress {
    /// The peer's sources, in the order of its last `State` message.
    sources: Vec<Source>,
    last_ids: LastIds,
    peer_ids: BTreeMap<Source, IdSet>,
    push_after: Duration,
    /// The offset of the first local trade not yet checked against the peer's ids.
    next_offset: u64,
    /// The trades that will be pushed unless the peer announces them first, as `(push deadline, offset of the trade)`.
    pending_pushes: VecDeque<(BootTime, u64)>,
    /// By source, the time in the last `Complete` message sent to the peer.
    sent_watermarks_us: BTreeMap<Source, Micros>,
}

impl PeerProgress {
    /// Replaces what is known about the peer with its new `State` message.
    pub fn reset(&mut self, state: LinkState, recent: &RecentTrades) {
        let peer_ids = state.sources.iter().map(|held| {
            let mut ids: IdSet = held.ids.iter().copied().collect();
            if ids.is_empty() {
                let last = recent
                    .received_ids(&held.source)
                    .last()
                    .map_or(TradeId::ZERO, |range| range.last);
                ids.insert_range(IdRange { first: TradeId::ZERO, last });
            }
            (held.source.clone(), ids)
        });
        let peer_ids: BTreeMap<Source, IdSet> = peer_ids.collect();
        // Resume checking at the first trade that the peer lacks instead of at the oldest buffered trade, because
        // `State` messages may arrive every second.
        let lacking =
            peer_ids.iter().filter_map(|(source, ids)| recent.first_offset_not_in(source, ids));
        *self = Self {
            next_offset: lacking.min().unwrap_or(recent.end_offset()),
            peer_ids,
            push_after: Duration::from_millis(state.after_ms.into()),
            last_ids: LastIds::of(&state),
            sources: state.sources.into_iter().map(|held| held.source).collect(),
            ..Self::default()
        };
    }

    /// Applies an announcement from the peer, and returns the decoded ids by source.
    pub fn apply_announcement(&mut self, updates: IdDeltas) -> Vec<(Source, IdRange)> {
        let mut all = Vec::new();
        for (at, gained) in self.last_ids.decode(updates) {
            let Some(source) = self.sources.get(usize::from(at)) else { continue };
            let Some(ids) = self.peer_ids.get_mut(source) else { continue };
            gained.iter().for_each(|range| ids.insert_range(*range));
            all.extend(gained.into_iter().map(|range| (source.clone(), range)));
        }
        all
    }

    /// Returns the trades that the peer has not announced in time, and marks them as sent.
    pub fn take_due(&mut self, recent: &RecentTrades, now: BootTime) -> Vec<Trade> {
        for offset in self.next_offset.max(recent.first())..recent.end_offset() {
            let Some(received) = recent.get(offset) else { continue };
            if self.lacks(&received.trade) {
                self.pending_pushes.push_back((received.at + self.push_after, offset));
            }
        }
        self.next_offset = recent.end_offset();
        let mut due = Vec::new();
        while let Some((_, offset)) = self.pending_pushes.pop_front_if(|(at, _)| *at <= now) {
            let Some(trade) = recent.get(offset).map(|received| &received.trade) else { continue };
            // Mark the trade as sent: the stream either delivers it or closes.
            if self.peer_ids.get_mut(&trade.source).is_some_and(|ids| ids.insert(trade.id)) {
                due.push(trade.clone());
            }
        }
        due
    }

    /// Returns whether the peer wants trades pushed immediately: it has no usable feed, and this region is the first
    /// from which it wants them.
    pub fn has_no_feed(&self) -> bool {
        self.push_after.is_zero() && !self.sources.is_empty()
    }

    /// Returns the advanced watermarks to send to a peer without its own feed. Returns none while pushes are pending.
    pub fn take_new_watermarks(&mut self, recent: &RecentTrades) -> Vec<(Source, Micros)> {
        if !self.has_no_feed() || !self.pending_pushes.is_empty() {
            return Vec::new();
        }
        let mut updates = Vec::new();
        for source in &self.sources {
            let (sent_us, at_us) = (
                self.sent_watermarks_us.entry(source.clone()).or_default(),
                recent.watermark_us(source),
            );
            if at_us > *sent_us {
                *sent_us = at_us;
                updates.push((source.clone(), at_us));
            }
        }
        updates
    }

    pub fn next_due(&self) -> Option<BootTime> {
        self.pending_pushes.front().map(|(at, _)| *at)
    }

    fn lacks(&self, trade: &Trade) -> bool {
        self.peer_ids.get(&trade.source).is_some_and(|ids| !ids.contains(trade.id))
    }
}
