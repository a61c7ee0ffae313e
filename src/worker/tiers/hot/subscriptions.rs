//! Decides which pairs the feeds follow: those of this worker's scopes, and those that it follows as a stand-in.
//!
//! A region that holds another region's hot scope also follows the symbols that only the other region followed. They
//! come from that region's coverage summaries, which omit its resident sources.

use super::HotTier;
use crate::ingest::feed::FeedReport;
use crate::ingest::model::{Source, VenueId};
use crate::ingest::sequence::{FollowedPair, FollowedPairs, ResumePoint, TradeIdAndTime};
use crate::tiers::sources::{ScopeSources, SourceSet};
use crate::tiers::symbol_map::SymbolMap;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The sources of all scopes together.
#[derive(Default)]
pub(super) struct Subscriptions {
    current: Arc<BTreeSet<Source>>,
    streamed: Arc<BTreeSet<Source>>,
    stand_in: BTreeSet<Source>,
}

impl Subscriptions {
    pub(super) fn of(scopes: &BTreeMap<ScopeId, ScopeSources>) -> Self {
        let sets: Vec<_> = scopes.values().map(ScopeSources::snapshot).collect();
        Self {
            current: Arc::new(sets.iter().flat_map(|it| it.current.iter()).cloned().collect()),
            streamed: Arc::new(sets.iter().flat_map(|it| &it.streamed).cloned().collect()),
            stand_in: BTreeSet::new(),
        }
    }
}

impl HotTier {
    /// Returns the sources of all scopes, including the removed ones that are still subscribed.
    pub fn sources(&self) -> Arc<BTreeSet<Source>> {
        Arc::clone(&self.subscriptions.borrow().streamed)
    }

    /// Returns the sources that a scope follows now. Only these are monitored, because regions end the subscription of
    /// a removed source at different times.
    pub fn current_sources(&self) -> Arc<BTreeSet<Source>> {
        Arc::clone(&self.subscriptions.borrow().current)
    }

    pub fn symbol_map(&self) -> Arc<SymbolMap> {
        self.source_sets().next().map(|it| Arc::clone(&it.symbol_map)).unwrap_or_default()
    }

    /// Returns whether a scope names the source, as opposed to selecting it by a rule.
    pub fn is_named(&self, source: &Source) -> bool {
        self.source_sets().any(|it| it.is_named(source))
    }

    /// Makes the feeds follow the scopes' sources. Call this after the sources of a scope have changed.
    pub fn follow_scopes(&self) {
        let mut removed = BTreeSet::new();
        self.subscriptions.send_modify(|subscriptions| {
            let mut next = Subscriptions::of(&self.config.scopes);
            next.stand_in = &subscriptions.stand_in - &next.streamed;
            self.update_feeds(&next);
            removed = &*subscriptions.current - &next.current;
            *subscriptions = next;
        });
        self.lags().forget(&removed);
        lock(&self.peer_quotes).retain(|source, _| !removed.contains(source));
    }

    /// Follows another region's sources while this worker holds the lease of that region's hot scope.
    pub(super) fn follow_uncovered_sources(&self) {
        let uncovered = self.uncovered_sources();
        self.subscriptions.send_if_modified(|subscriptions| {
            let uncovered = &uncovered - &subscriptions.streamed;
            let has_changed = uncovered != subscriptions.stand_in;
            if has_changed {
                tracing::info!(symbols = uncovered.len(), "standby subscriptions changed");
                subscriptions.stand_in = uncovered;
                self.update_feeds(subscriptions);
            }
            has_changed
        });
    }

    /// Returns whether this worker subscribes to a source, either for one of its own scopes or on behalf of another
    /// region.
    pub(super) fn follows(&self, source: &Source) -> bool {
        let subscriptions = self.subscriptions.borrow();
        subscriptions.streamed.contains(source) || subscriptions.stand_in.contains(source)
    }

    pub(super) fn stand_in_sources(&self) -> BTreeSet<Source> {
        self.subscriptions.borrow().stand_in.clone()
    }

    /// Returns the state of the feed that carries a source.
    pub(super) fn feed_report(&self, source: &Source) -> Option<Arc<FeedReport>> {
        self.config.feeds.get(&source.venue).map(|feed| feed.report.borrow().clone())
    }

    /// Returns whether a scope lists the venue, even if it follows no pair there yet.
    pub(super) fn uses_venue(&self, venue: VenueId) -> bool {
        self.source_sets().any(|set| {
            set.listing.as_ref().is_some_and(|it| it.venues.contains(venue.as_str()))
                || set.streamed.iter().any(|it| it.venue == venue)
        })
    }

    fn source_sets(&self) -> impl Iterator<Item = Arc<SourceSet>> {
        self.config.scopes.values().map(ScopeSources::snapshot)
    }

    fn update_feeds(&self, Subscriptions { streamed, stand_in, .. }: &Subscriptions) {
        let (sets, mut stored): (Vec<_>, _) = (self.source_sets().collect(), self.resume_points());
        for (venue, feed) in &self.config.feeds {
            let before = Arc::clone(&feed.pairs.borrow());
            let mut pairs = FollowedPairs::new();
            for source in streamed.iter().chain(stand_in).filter(|it| it.venue == *venue) {
                let mut pair = before.get(&source.symbol).cloned().unwrap_or_else(|| {
                    let mut resume = stored.remove(source);
                    if stand_in.contains(source) {
                        let missing = resume.map(|it| it.missing).unwrap_or_default();
                        resume = self.ledger.last_trade(source).map(|(id, at_us)| ResumePoint {
                            last: TradeIdAndTime { id, at_us },
                            missing,
                        });
                    }
                    FollowedPair { resume, since_us: Micros::ZERO }
                });
                let added = sets.iter().filter(|it| it.current.contains(source));
                if let Some(at) = added.map(|it| it.changes.added.get(source)).min() {
                    pair.since_us = at.map_or(Micros::ZERO, |at| at.micros());
                }
                pairs.insert(source.symbol.clone(), pair);
            }
            feed.follow(pairs);
        }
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
        // The other region may have sent its last summary before it learned that a source was removed.
        sources.retain(|source| !self.source_sets().any(|it| it.knows(source)));
        sources.retain(|it| {
            self.config.histories.contains_key(&it.venue) && self.uses_venue(it.venue)
        });
        for (region, _) in self.partner_workers() {
            let is_up = || self.config.regions.is_up(&region);
            if !sources.is_empty() && !replaced.contains(&region) && is_up() {
                sources = &sources - &self.ledger.sources_followed_in(&region);
            }
        }
        sources
    }
}
