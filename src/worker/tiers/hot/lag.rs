//! How long trades are on their way: from the moment another region says that it has one until it is here.

use crate::ingest::model::{IdRange, Source, VenueId};
use crate::tiers::hot::recent::RecentTrades;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The longest of so long is told.
const WITHIN: Duration = Duration::from_secs(60);
/// Ids that are waited for; of further ones nothing is known.
const WAITING_MAX: usize = 10_000;

#[derive(Default)]
pub struct LagTracker {
    /// Said to be elsewhere then, and not here yet.
    waiting: VecDeque<(BootTime, Source, IdRange)>,
    /// What has come, by when, and how long that took: each longer than those after it.
    came: BTreeMap<Source, VecDeque<(BootTime, Duration)>>,
    /// By venue, since when nothing can arrive. No announcement can either, so the wait itself is the lag.
    silent_since: BTreeMap<VenueId, BootTime>,
}

impl LagTracker {
    pub fn set_silent(&mut self, venue: VenueId, is_silent: bool, now: BootTime) {
        match is_silent {
            true => drop(self.silent_since.entry(venue).or_insert(now)),
            false => drop(self.silent_since.remove(&venue)),
        }
    }

    /// Another region has these now.
    pub fn announced(
        &mut self,
        source: &Source,
        ids: IdRange,
        recent: &RecentTrades,
        now: BootTime,
    ) {
        for missing in recent.missing(source, ids) {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.push_back((now, source.clone(), missing));
            }
        }
    }

    /// Something has come.
    pub fn update(&mut self, recent: &RecentTrades, now: BootTime) {
        let Self { waiting, came, .. } = self;
        waiting.retain(|(since, source, ids)| {
            let is_here = recent.missing(source, *ids).is_empty();
            if is_here {
                let (came, took) = (came.entry(source.clone()).or_default(), now - *since);
                while came.pop_back_if(|(_, shorter)| *shorter <= took).is_some() {}
                came.push_back((now, took));
            }
            !is_here
        });
    }

    /// The longest that a trade of a source took of late, or has been waited for.
    pub fn longest(&self, source: &Source, now: BootTime) -> Duration {
        let came = self.came.get(source).into_iter().flatten();
        let came = came.filter(|(at, _)| now - *at < WITHIN).map(|(_, took)| *took).max();
        let waiting = self.waiting.iter().filter(|(_, of, _)| of == source);
        let since = waiting.map(|(since, ..)| since).chain(self.silent_since.get(&source.venue));
        came.max(since.map(|since| now - *since).max()).unwrap_or_default()
    }
}
