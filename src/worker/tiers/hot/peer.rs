//! One other region: what it has, and which of our trades it is owed. Pure.

use super::catch_up::CatchUpCursor;
use super::gained_ids::{IdDeltas, LastIds};
use super::message::State;
use super::recent::RecentTrades;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source, Trade};
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[derive(Default)]
pub struct Peer {
    /// In the order of its last state.
    sources: Vec<Source>,
    ends: LastIds,
    has: BTreeMap<Source, IdSet>,
    push_after: Duration,
    /// The first offset that was not looked at.
    next: u64,
    /// Not announced when it was looked at: when to push, and the offset.
    owed: VecDeque<(BootTime, u64)>,
    /// What it lacks and is at hand no longer.
    past: Option<CatchUpCursor>,
    /// Up to where it was told that a source is complete.
    complete_us: BTreeMap<Source, u64>,
}

impl Peer {
    /// It says what it has and wants, once more. Of each source the first trade that it lacks and that is at hand
    /// no longer, where it counts on this region for them.
    pub fn begin(&mut self, state: State, recent: &RecentTrades) -> Vec<(Source, u64)> {
        let has = state.sources.iter().map(|held| {
            let mut ids = IdSet::new();
            held.ids.iter().for_each(|ids_held| ids.insert_range(*ids_held));
            if ids.is_empty() {
                let last = recent.held(&held.source).last().map_or(0, |range| range.last);
                ids.insert_range(IdRange { first: 0, last });
            }
            (held.source.clone(), ids)
        });
        let has: BTreeMap<Source, IdSet> = has.collect();
        // Only what it lacks is looked at: it says so once a second, perhaps.
        let lacking = has.iter().filter_map(|(source, ids)| recent.first_beyond(source, ids));
        let gone = has.iter().filter(|_| state.first).filter_map(|(source, ids)| {
            Some((source.clone(), recent.first_gone_beyond(source, ids)?))
        });
        let gone = gone.collect();
        *self = Self {
            next: lacking.min().unwrap_or(recent.end()),
            has,
            push_after: Duration::from_millis(state.after_ms.into()),
            ends: LastIds::of(&state),
            sources: state.sources.into_iter().map(|held| held.source).collect(),
            ..Self::default()
        };
        gone
    }

    /// Where it is on its way through the past.
    pub fn past(&mut self) -> &mut Option<CatchUpCursor> {
        &mut self.past
    }

    /// Of these trades those that it lacks: they are on their way to it now.
    pub fn lacking(&mut self, trades: Vec<Trade>) -> Vec<Trade> {
        let lacks =
            |trade: &Trade| self.has.get_mut(&trade.source).is_some_and(|ids| ids.insert(trade.id));
        trades.into_iter().filter(lacks).collect()
    }

    /// It has gained these: by their source now.
    pub fn gained(&mut self, news: IdDeltas) -> Vec<(Source, IdRange)> {
        let mut all = Vec::new();
        for (at, gained) in self.ends.gains(news) {
            let Some(source) = self.sources.get(usize::from(at)) else { continue };
            let Some(ids) = self.has.get_mut(source) else { continue };
            gained.iter().for_each(|range| ids.insert_range(*range));
            all.extend(gained.into_iter().map(|range| (source.clone(), range)));
        }
        all
    }

    /// Trades that it should have announced by now.
    pub fn due(&mut self, recent: &RecentTrades, now: BootTime) -> Vec<Trade> {
        for offset in self.next.max(recent.first())..recent.end() {
            let Some(heard) = recent.get(offset) else { continue };
            if self.lacks(&heard.trade) {
                self.owed.push_back((heard.at + self.push_after, offset));
            }
        }
        self.next = recent.end();
        let mut due = Vec::new();
        while let Some((_, offset)) = self.owed.pop_front_if(|(at, _)| *at <= now) {
            let Some(heard) = recent.get(offset).filter(|heard| self.lacks(&heard.trade)) else {
                continue;
            };
            if let Some(ids) = self.has.get_mut(&heard.trade.source) {
                ids.insert(heard.trade.id); // The stream delivers, or ends.
            }
            due.push(heard.trade.clone());
        }
        due
    }

    /// Whether it hears no venue, and counts on this region first.
    pub fn has_no_feed(&self) -> bool {
        self.push_after.is_zero() && !self.sources.is_empty()
    }

    /// Up to where it has been sent everything, where that is news: for a region without a feed of its own,
    /// which cannot tell.
    pub fn complete(&mut self, recent: &RecentTrades) -> Vec<(Source, u64)> {
        if !self.has_no_feed() || !self.owed.is_empty() {
            return Vec::new();
        }
        let mut news = Vec::new();
        for source in &self.sources {
            let (told, at_us) =
                (self.complete_us.entry(source.clone()).or_default(), recent.watermark_us(source));
            if at_us > *told {
                *told = at_us;
                news.push((source.clone(), at_us));
            }
        }
        news
    }

    pub fn next_due(&self) -> Option<BootTime> {
        self.owed.front().map(|(at, _)| *at)
    }

    fn lacks(&self, trade: &Trade) -> bool {
        self.has.get(&trade.source).is_some_and(|ids| !ids.contains(trade.id))
    }
}
