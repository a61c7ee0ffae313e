//! Measures replication lag: the time from another region's announcement of a trade until it is stored here.

use crate::ingest::model::{IdRange, Source, VenueId};
use crate::tiers::hot::recent::RecentTrades;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The reported lag is the maximum over this window.
pub(super) const LAG_WINDOW: Duration = Duration::from_secs(60);
/// Maximum id ranges tracked at once. The lag of further ranges is not measured.
const AWAITED_RANGES_MAX: usize = 10_000;

#[derive(Default)]
pub struct LagTracker {
    /// Announced id ranges that have not arrived yet, with the time of the announcement.
    awaited_ranges: VecDeque<(BootTime, Source, IdRange)>,
    /// Arrival times and delays by source, in decreasing order of delay (a sliding-window maximum).
    arrivals: BTreeMap<Source, VecDeque<(BootTime, Duration)>>,
    /// For each venue, when this region lost both the venue's feed and its links to all other regions. No announcements
    /// of trades can arrive in that state, so the time since then counts as the lag.
    silent_since: BTreeMap<VenueId, BootTime>,
}

impl LagTracker {
    pub fn set_silent(&mut self, venue: VenueId, is_silent: bool, now: BootTime) {
        match is_silent {
            true => drop(self.silent_since.entry(venue).or_insert(now)),
            false => drop(self.silent_since.remove(&venue)),
        }
    }

    /// Starts timing the announced ids that this region lacks.
    pub fn on_announced(
        &mut self,
        source: &Source,
        ids: IdRange,
        recent: &RecentTrades,
        now: BootTime,
    ) {
        for missing in recent.missing(source, ids) {
            if self.awaited_ranges.len() < AWAITED_RANGES_MAX {
                self.awaited_ranges.push_back((now, source.clone(), missing));
            }
        }
    }

    /// Stops waiting for the trades of removed sources.
    pub fn forget(&mut self, removed: &BTreeSet<Source>) {
        self.awaited_ranges.retain(|(_, source, _)| !removed.contains(source));
        self.arrivals.retain(|source, _| !removed.contains(source));
    }

    /// Records the delay of each awaited range that has arrived.
    pub fn update(&mut self, recent: &RecentTrades, now: BootTime) {
        let Self { awaited_ranges, arrivals, .. } = self;
        awaited_ranges.retain(|(since, source, ids)| {
            let is_here = recent.missing(source, *ids).is_empty();
            if is_here {
                let (arrivals, took) = (arrivals.entry(source.clone()).or_default(), now - *since);
                while arrivals.pop_back_if(|(_, shorter)| *shorter <= took).is_some() {}
                arrivals.push_back((now, took));
            }
            !is_here
        });
    }

    /// Returns a source's longest delay within `window`, including trades that are still awaited.
    pub fn longest_delay(&self, source: &Source, window: Duration, now: BootTime) -> Duration {
        let arrivals = self.arrivals.get(source).into_iter().flatten();
        let arrivals = arrivals.filter(|(at, _)| now - *at < window).map(|(_, took)| *took).max();
        let waiting = self.awaited_ranges.iter().filter(|(_, of, _)| of == source);
        let since = waiting.map(|(since, ..)| since).chain(self.silent_since.get(&source.venue));
        arrivals.max(since.map(|since| now - *since).max()).unwrap_or_default()
    }
}
