//! Standby subscriptions: a region that holds another region's hot scope also follows the symbols that only the other
//! region followed.
//!
//! The symbols come from the other region's coverage summaries, which omit its resident sources.

use super::{HotTier, POLL_INTERVAL, lock};
use crate::ingest::feed::{FeedEvent, FeedReport};
use crate::ingest::model::{Source, VenueId};
use crate::ingest::sequence::{ResumePoint, ResumePoints, TradeIdAndTime};
use crate::ingest::session::Feed;
use crate::ingest::settings::VenueSettings;
use crate::tiers::venues::Venues;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::region::RegionName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The feeds that are open only while this region holds another region's hot scope.
#[derive(Default)]
pub(super) struct StandInFeeds {
    sources: BTreeSet<Source>,
    feeds: BTreeMap<VenueId, Feed>,
}

pub struct StandIn {
    pub hot: Arc<HotTier>,
    pub venues: Arc<dyn Venues>,
    /// This worker's configured venues. Standby connections are opened only to these.
    pub settings: Vec<VenueSettings>,
    pub events: mpsc::Sender<FeedEvent>,
}

impl StandIn {
    /// Opens venue connections on behalf of another region when this worker gains the lease of that region's hot scope,
    /// and closes them when it loses the lease.
    pub async fn run(self, stop: CancellationToken) {
        let mut connections = stop.child_token();
        while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let mut sources = self.hot.uncovered_sources();
            sources.retain(|source| {
                self.settings.iter().any(|it| it.venue == source.venue && it.connects)
            });
            if sources != self.hot.stand_in_sources() {
                std::mem::replace(&mut connections, stop.child_token()).cancel();
                tracing::info!(symbols = sources.len(), "standby subscriptions changed");
                let venues = self.settings.iter();
                let feeds = venues.filter_map(|it| self.subscribe(it, &sources, &connections));
                *lock(&self.hot.stand_in_feeds) =
                    StandInFeeds { feeds: feeds.collect(), sources: sources.clone() };
            }
        }
    }

    fn subscribe(
        &self,
        own: &VenueSettings,
        sources: &BTreeSet<Source>,
        stop: &CancellationToken,
    ) -> Option<(VenueId, Feed)> {
        let sources = || sources.iter().filter(|source| source.venue == own.venue);
        sources().next()?;
        let resume = |source: &Source| {
            let (id, at_us) = self.hot.ledger.last_trade(source)?;
            let point = ResumePoint { last: TradeIdAndTime { id, at_us }, missing: Vec::new() };
            Some((source.symbol.clone(), point))
        };
        let resume: ResumePoints = sources().filter_map(resume).collect();
        let symbols = sources().map(|source| source.symbol.clone()).collect();
        // Venue rate limits apply per IP address, so leave the regular connections their share.
        let settings = VenueSettings {
            symbols,
            processes_sharing_ip: own.processes_sharing_ip.max(1) * 2,
            ..own.clone()
        };
        match self.venues.open(&settings, &resume, self.events.clone()) {
            Ok(opened) => {
                drop(self.hot.config.platform.spawn.spawn("venue", (opened.run)(stop.clone())));
                Some((own.venue, opened.feed))
            }
            Err(why) => {
                let why = why.to_string();
                tracing::error!(venue = %own.venue, why, "cannot open a standby connection");
                None
            }
        }
    }
}

impl HotTier {
    /// Returns whether this worker subscribes to a source, either for one of its own scopes or on behalf of another
    /// region.
    pub(super) fn follows(&self, source: &Source) -> bool {
        self.sources.contains(source) || lock(&self.stand_in_feeds).sources.contains(source)
    }

    pub(super) fn stand_in_sources(&self) -> BTreeSet<Source> {
        lock(&self.stand_in_feeds).sources.clone()
    }

    /// Returns the state of the feed that carries a source.
    pub(super) fn feed_report(&self, source: &Source) -> Option<Arc<FeedReport>> {
        let stand_in = lock(&self.stand_in_feeds);
        let feeds =
            if stand_in.sources.contains(source) { &stand_in.feeds } else { &self.config.feeds };
        feeds.get(&source.venue).map(|feed| feed.report.borrow().clone())
    }

    /// Returns the sources of the regions whose hot scope is held here, except those that a reachable region follows.
    fn uncovered_sources(&self) -> BTreeSet<Source> {
        let held = self.config.scopes.keys().filter(|scope| {
            scope.tier == Tier::Hot
                && **scope != self.scope()
                && self.config.session.holds(scope).is_some()
        });
        let replaced: Vec<RegionName> = held.map(|scope| scope.group.as_str().into()).collect();
        let mut sources: BTreeSet<Source> =
            replaced.iter().flat_map(|it| self.ledger.sources_followed_in(it)).collect();
        sources.retain(|source| !self.sources.contains(source));
        for (region, _) in self.partner_workers() {
            let is_up = || self.config.regions.is_up(&region);
            if !sources.is_empty() && !replaced.contains(&region) && is_up() {
                sources = &sources - &self.ledger.sources_followed_in(&region);
            }
        }
        sources
    }
}
