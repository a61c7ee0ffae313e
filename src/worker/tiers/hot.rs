//! The hot tier: replicates live trades so that every region has every trade, whichever region received it.
//!
//! All regions receive the same trades from the venues, so they exchange only compact announcements of trade ids. A
//! region pushes a trade only if the peer has not announced it in time. A region whose own feed is down asks for all
//! trades to be pushed immediately. Trades that have left memory are not pushed; the coverage repair fetches them.
//!
//! Invariants:
//! 1. The ledger, from which other regions learn what this one stores, lists a trade only after it is on the local disk.
//!    An announcement may come earlier: it only saves a push, and is void when its link ends.
//! 2. A trade is stored once, whatever its origin: trades are deduplicated by id.
//! 3. Other regions learn nothing about a source whose data may not leave its region.
//! 4. Replication never waits for the control plane.
//!
//! Quotes are not events in the log; [`quotes`] serves them.

mod catch_up;
mod id_deltas;
mod lag;
mod link;
mod liquidity;
mod listings;
pub(crate) mod message;
mod partners;
mod peer;
mod proof;
mod quotes;
mod recent;
mod reconcile;
pub mod samples;
mod subscriptions;
#[cfg(test)]
mod tests;
mod venue_ranking;

pub use quotes::{HotChanges, SourcedQuote};
pub use recent::ReceivedTrade;
pub use reconcile::{
    COMPARISON_INTERVAL as COMPARE_EVERY, CompareProgress, Comparison, ComparisonRun,
    ConflictPolicy,
};
pub use venue_ranking::UNCERTAIN_CLOCK_ERROR_US;

use crate::ingest::decimal::render;
use crate::ingest::feed::{ConnectionPhase, FeedEvent, FeedGap, FeedReport, Via};
use crate::ingest::history::TradeHistory;
use crate::ingest::model::{IdRange, Source, Symbol, Trade, VenueId};
use crate::ingest::region_updates::{RegionUpdate, Update};
use crate::ingest::session::Feed;
use crate::replication::access::Access;
use crate::replication::peers::Regions;
use crate::replication::server::{DataService, StreamHandler};
use crate::scope::conflict::{Conflict, Decider};
use crate::storage::event_log::{EventLog, EventLogError};
use crate::tiers::ledger::Ledger;
use crate::tiers::sources::ScopeSources;
use async_trait::async_trait;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{HotTrade, TradeConflict};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::{Duplex, Peer};
use cryptorun_platform::{Platform, boxed, lock};
use lag::{LAG_WINDOW, LagTracker};
use message::{LinkState, SourceState};
use recent::RecentTrades;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// How long, beyond the one-way network delay, another region waits for this region to announce that it has a trade.
/// This allows for reading the trade from the venue slightly later, and for one announcement interval.
const ANNOUNCE_GRACE: Duration = Duration::from_millis(200);
/// Assumed delay to a region whose round-trip time has not been measured yet.
const DEFAULT_ONE_WAY_DELAY: Duration = Duration::from_millis(100);
/// How often to check for changes, such as new regions in the cluster's directives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Upper bound of the reconnect delay, which doubles after each failed attempt.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(30);
/// A link that stayed up this long resets the reconnect backoff.
const STABLE_LINK_DURATION: Duration = Duration::from_secs(10);

/// This region's live trades and quotes, and their replication to other regions.
pub struct HotTier {
    config: HotTierConfig,
    subscriptions: watch::Sender<subscriptions::Subscriptions>,
    pub liquidity: liquidity::MinuteSamples,
    /// Supplies the trades that have been evicted from memory.
    log: Option<EventLog>,
    ledger: Arc<Ledger>,
    /// The number that the event log's oldest segment had when the coverage ledger was last told about deleted trades.
    first_segment: AtomicU64,
    /// By venue, the number of trades that the repair has marked as lost.
    lost: Mutex<BTreeMap<VenueId, u64>>,
    /// Signals that a comparison found event logs that differ.
    difference_found: Notify,
    /// Signals that a feed's gap is in the event log, or may have ended.
    pub(crate) gaps_changed: Notify,
    recent: Mutex<RecentTrades>,
    lags: Mutex<LagTracker>,
    peer_quotes: Mutex<quotes::PeerQuotes>,
    traffic: Mutex<Traffic>,
    preferred_venues: Mutex<venue_ranking::PreferredVenues>,
    comparisons: reconcile::Comparisons,
    /// The offset after the newest trade in memory. Subscribers are woken when trades or peer quotes arrive.
    end_offset: watch::Sender<u64>,
}

pub struct HotTierConfig {
    pub region: RegionName,
    pub platform: Platform,
    pub regions: Arc<Regions>,
    pub session: Arc<SessionState>,
    pub access: Arc<Access>,
    /// The sources of each scope. A scope's data residency rule, which limits the regions that may have its data,
    /// applies to its sources.
    pub scopes: BTreeMap<ScopeId, ScopeSources>,
    /// The feed of every venue, with or without pairs.
    pub feeds: BTreeMap<VenueId, Feed>,
    /// The REST client of each enabled venue.
    pub histories: BTreeMap<VenueId, Arc<dyn TradeHistory>>,
    /// Client for the trade history of all those venues.
    pub history: Arc<dyn TradeHistory>,
    /// Time between anti-entropy comparisons of the regions' event logs.
    pub compare_every: Duration,
    pub conflict_policy: ConflictPolicy,
    /// Receives the result of each comparison of this region's event log with other regions' logs.
    pub comparison_results: mpsc::UnboundedSender<ComparedTrades>,
}

/// A snapshot of one source's recent trades and gaps.
pub struct StreamView {
    pub source: Source,
    /// The highest trade id received.
    pub last_id: Option<TradeId>,
    /// The venue time up to which the feed has delivered this source's trades.
    pub watermark_us: Micros,
    /// Ids below `last` that have not been received.
    pub missing: Vec<IdRange>,
    /// The missing ids that neither another region nor the venue can supply.
    pub lost: Vec<IdRange>,
    /// Number of this source's trades in memory. `trades` holds only the requested ones.
    pub count: usize,
    pub trades: Vec<ReceivedTrade>,
}

/// Bytes written to the event log and bytes sent to each region, since the process started.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    pub stored_bytes: u64,
    pub sent_bytes: BTreeMap<RegionName, u64>,
}

/// Converts a trade to the form that the API returns.
pub fn to_api(trade: &Trade, via: &Via) -> HotTrade {
    HotTrade {
        id: trade.id.0,
        at: trade.at_us.wall(),
        price: render(trade.price.into(), trade.price_scale),
        quantity: render(trade.qty.into(), trade.qty_scale),
        taker: trade.taker.as_str().to_owned(),
        via: via.to_string(),
    }
}

impl Conflict {
    /// Converts this to the form that the API returns.
    pub fn to_api(&self) -> TradeConflict {
        let decided_by = match self.decided_by {
            Decider::ManualReview => "manual_review",
            Decider::Timestamp => "timestamp_wins",
            Decider::PrimaryRegion => "primary_region_wins",
            Decider::Venue => "venue",
        };
        TradeConflict {
            venue: self.kept.source.venue.to_string(),
            symbol: self.kept.source.symbol.to_string(),
            kept: to_api(&self.kept, &Via::Log),
            other: to_api(&self.other, &Via::Log),
            decided_by: decided_by.to_owned(),
        }
    }
}

impl HotTier {
    /// Opens the hot tier and loads the event log's newest events into memory. Blocks.
    pub fn open(config: HotTierConfig, event_log: &EventLog) -> Result<Arc<Self>, EventLogError> {
        let mut recent = RecentTrades::new(event_log.all_resume_points());
        let ledger = Ledger::open(config.platform.disk.as_ref(), event_log)?;
        let now = config.platform.clock.boot();
        event_log.for_each_recent_event(|event| {
            recent.apply(&event, now);
            ledger.record_events(&[event]);
        })?;
        Ok(Self::new(config, Some(event_log.clone()), recent, ledger))
    }

    fn new(
        config: HotTierConfig,
        log: Option<EventLog>,
        recent: RecentTrades,
        ledger: Ledger,
    ) -> Arc<Self> {
        let end_offset = watch::Sender::new(recent.end_offset());
        Arc::new(Self {
            subscriptions: watch::Sender::new(subscriptions::Subscriptions::of(&config.scopes)),
            liquidity: liquidity::MinuteSamples::default(),
            config,
            log,
            ledger: Arc::new(ledger),
            first_segment: AtomicU64::new(0),
            lost: Mutex::default(),
            difference_found: Notify::new(),
            gaps_changed: Notify::new(),
            recent: Mutex::new(recent),
            lags: Mutex::default(),
            peer_quotes: Mutex::default(),
            traffic: Mutex::default(),
            preferred_venues: Mutex::default(),
            comparisons: reconcile::Comparisons::default(),
            end_offset,
        })
    }

    /// Creates a hot tier with no trades and no event log.
    #[cfg(test)]
    pub(crate) fn empty(config: HotTierConfig) -> Arc<Self> {
        Self::new(config, None, RecentTrades::default(), Ledger::default())
    }

    /// Takes events as the event log's writer passes them on.
    #[cfg(any(test, feature = "test-util"))]
    pub fn on_stored(&self, events: &[FeedEvent]) {
        self.on_received(events);
        self.on_durable(events, 0);
    }

    /// Updates the ledger after `events` were synced in this many bytes.
    pub fn on_durable(&self, events: &[FeedEvent], bytes: u64) {
        lock(&self.traffic).stored_bytes += bytes;
        // An event that reports a restart of the venue's trade numbering precedes the first trade of the new numbering.
        // The ledger relies on that order, so process the events in runs that end at each such report from the venue.
        for run in events.split_inclusive(|event| matches!(event, FeedEvent::Evidence { .. })) {
            self.ledger.record_events(run);
            if let Some(FeedEvent::Evidence { source, fact }) = run.last() {
                self.record_venue_fact(source, *fact);
            }
        }
        let opens_gap = |it: &_| matches!(it, FeedEvent::GapOpened { gap: FeedGap::Trades(_), .. });
        if events.iter().any(opens_gap) {
            self.gaps_changed.notify_one();
        }
    }

    /// Updates the recent trades and the lag.
    pub fn on_received(&self, events: &[FeedEvent]) {
        if events.is_empty() {
            return;
        }
        let now = self.now();
        let watermarks = events.iter().filter_map(|event| match event {
            FeedEvent::Watermark { at_us, .. } => Some(at_us.wall()),
            _ => None,
        });
        watermarks.max().inspect(|newest| self.config.session.observe_venue_time(*newest));
        let end = {
            let mut recent = self.recent();
            events.iter().for_each(|event| recent.apply(event, now));
            self.lags().update(&recent, now);
            recent.end_offset()
        };
        self.end_offset.send_replace(end);
    }

    fn count_sent_bytes(&self, to: &RegionName, bytes: usize) {
        *lock(&self.traffic).sent_bytes.entry(to.clone()).or_default() += bytes as u64;
    }

    pub fn traffic(&self) -> Traffic {
        lock(&self.traffic).clone()
    }

    /// Returns a source's in-memory trades after an id, or else the latest ones, together with all its missing ids.
    pub fn read(
        &self,
        source: &Source,
        after: Option<TradeId>,
        limit: usize,
    ) -> Option<StreamView> {
        self.follows(source).then(|| self.view(source, after, limit))
    }

    fn view(&self, source: &Source, after: Option<TradeId>, limit: usize) -> StreamView {
        let missing = self.ledger.overdue_ids(source);
        let lost = missing.within(&self.ledger.lost(source));
        let recent = self.recent().read(source, after, limit);
        StreamView { missing: missing.into(), lost: lost.into(), ..recent }
    }

    /// Returns the time of the last trade that this region has received.
    pub fn last_trade_us(&self, source: &Source) -> Option<Micros> {
        self.recent().last_trade_us(source)
    }

    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// Waits until a comparison with another region's event log finds missing or conflicting trades.
    pub(crate) async fn difference_found(&self) {
        self.difference_found.notified().await;
    }

    pub(crate) fn count_lost(&self, venue: VenueId, trades: u64) {
        *lock(&self.lost).entry(venue).or_default() += trades;
    }

    /// Returns how many of a venue's trades the repair has marked as lost since the process started.
    pub fn lost(&self, venue: VenueId) -> u64 {
        lock(&self.lost).get(&venue).copied().unwrap_or(0)
    }

    /// Like [`Self::read`] after an id, but also reads evicted trades from the event log.
    pub async fn read_with_evicted(
        &self,
        source: &Source,
        after: TradeId,
        limit: usize,
    ) -> Result<StreamView, EventLogError> {
        let mut view = self.view(source, Some(after), limit);
        view.trades.extend(self.read_evicted(source, after, limit).await?);
        view.trades.sort_by_key(|received| received.trade.id);
        view.trades.dedup_by_key(|received| received.trade.id);
        view.trades.truncate(limit);
        Ok(view)
    }

    /// Returns a source's trades from an offset on, in order of arrival, and the offset to continue at. `None` if
    /// memory no longer reaches back to `from`.
    pub fn trades_from_offset(
        &self,
        source: &Source,
        from: u64,
    ) -> Option<(Vec<ReceivedTrade>, u64)> {
        let recent = self.recent();
        let new = (from..recent.end_offset()).filter_map(|offset| recent.get(offset));
        let new = new.filter(|received| received.trade.source == *source).cloned();
        (from >= recent.first()).then(|| (new.collect(), recent.end_offset()))
    }

    /// Returns the offset after trade `id` if that trade is in memory. Without an id, returns the end offset.
    pub fn offset_after(&self, source: &Source, id: Option<TradeId>) -> Option<u64> {
        let recent = self.recent();
        id.map_or(Some(recent.end_offset()), |id| {
            recent.offset(source, id).map(|offset| offset + 1)
        })
    }

    /// Returns a source's replication lag: the longest recent delay from a peer's announcement of a trade until it was
    /// stored here, or how long this region has been cut off from the venue and all other regions.
    pub fn lag(&self, source: &Source) -> Duration {
        self.lag_within(source, LAG_WINDOW)
    }

    /// Like [`Self::lag`], but ignores trades that arrived before `window`.
    pub fn lag_within(&self, source: &Source, window: Duration) -> Duration {
        self.lags().longest_delay(source, window, self.now())
    }

    /// Starts timing the lag of the ids that another region has announced.
    pub fn on_announced(&self, gained: &[(Source, IdRange)]) {
        let current = self.current_sources();
        let gained = gained.iter().filter(|(source, _)| current.contains(source));
        let (recent, now) = (self.recent(), self.now());
        let mut lags = self.lags();
        gained.for_each(|(source, ids)| lags.on_announced(source, *ids, &recent, now));
    }

    /// Returns a view of every current source, without its trades.
    pub fn streams(&self) -> Vec<StreamView> {
        let (current, stand_in) = (self.current_sources(), self.stand_in_sources());
        current.iter().chain(&stand_in).map(|source| self.view(source, None, 0)).collect()
    }

    /// Maintains a replication link to each partner worker until `stop` is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let compared = Arc::clone(&self).run_anti_entropy(stop.clone());
        drop(self.config.platform.spawn.spawn("compare", Box::pin(compared)));
        let sampler = Arc::clone(&self).sample_liquidity(stop.clone());
        drop(self.config.platform.spawn.spawn("liquidity", Box::pin(sampler)));
        let mut known = BTreeSet::new();
        loop {
            for (region, peer_id) in self.partner_workers() {
                // Of each pair of regions, the one whose name sorts first opens the link.
                for (venue, _) in self.feeds().filter(|_| region > self.config.region) {
                    if known.insert((peer_id, venue)) {
                        let hot = Arc::clone(&self);
                        let link = hot.maintain_link(venue, region.clone(), peer_id, stop.clone());
                        drop(self.config.platform.spawn.spawn("hot", Box::pin(link)));
                    }
                }
            }
            self.follow_uncovered_sources();
            self.track_cut_off_venues();
            let wait = tokio::time::sleep(POLL_INTERVAL);
            if stop.run_until_cancelled(wait).await.is_none() {
                return;
            }
        }
    }

    /// Marks a venue as silent while its feed is down and no partner region is reachable.
    fn track_cut_off_venues(&self) {
        let partners = self.partner_workers();
        let is_cut_off = !partners.is_empty()
            && !partners.iter().any(|(region, _)| self.config.regions.is_up(region));
        for (venue, feed) in &self.config.feeds {
            let is_down = !feed.is_idle() && !feed.report.borrow().live;
            self.lags().set_silent(*venue, is_cut_off && is_down, self.now());
        }
    }

    async fn maintain_link(
        self: Arc<Self>,
        venue: VenueId,
        region: RegionName,
        peer_id: u64,
        stop: CancellationToken,
    ) {
        let stream = message::venue_stream_kind(venue);
        let mut failures = 0_u32;
        while self.config.regions.is_known(peer_id) {
            let begun = self.now();
            let connection = async {
                if let Ok(duplex) = self.config.regions.peers.stream(peer_id, stream).await {
                    link::run(&self, venue, &region, duplex).await;
                }
            };
            if stop.run_until_cancelled(connection).await.is_none() {
                return;
            }
            let was_stable = self.now() - begun > STABLE_LINK_DURATION;
            failures = if was_stable { 0 } else { failures.saturating_add(1) };
            let backoff = exponential_delay(POLL_INTERVAL, failures, MAX_RECONNECT_BACKOFF);
            if stop.run_until_cancelled(tokio::time::sleep(backoff)).await.is_none() {
                return;
            }
        }
    }

    /// Passes an update to the venue's feed, which stores the missing trades like its own.
    pub(crate) async fn send_to_feed(&self, venue: VenueId, via: &Via, update: Update) {
        if let Some(feed) = self.config.feeds.get(&venue).filter(|feed| !feed.is_idle()) {
            drop(feed.updates.send(RegionUpdate { via: via.clone(), update }).await);
        }
    }

    /// Builds the `State` message that tells `region` which of a venue's trades this region has. Also returns the
    /// offset after the newest trade that the message covers.
    fn link_state_for(&self, venue: VenueId, region: &RegionName) -> (LinkState, u64) {
        let after = self.push_delay(venue, region);
        let after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
        let sources = self.sources_for(venue, region).into_iter();
        let recent = self.recent();
        let held = |source: Source| SourceState { ids: recent.received_ids(&source), source };
        (LinkState { after_ms, sources: sources.map(held).collect() }, recent.end_offset())
    }

    /// Returns how long `region` should wait for this region to announce a trade before it pushes that trade here.
    /// The region that holds this region's hot scope, or else the nearest
    /// region, pushes first. Each further region waits one announcement delay longer.
    fn push_delay(&self, venue: VenueId, region: &RegionName) -> Duration {
        let paths = self.config.regions.link_statuses();
        let one_way = |to: &RegionName| {
            let measured = paths.get(to).map(|path| Duration::from_micros(path.usual_us / 2));
            measured.unwrap_or(DEFAULT_ONE_WAY_DELAY)
        };
        let (own, announce_delay) = (one_way(region), one_way(region) + ANNOUNCE_GRACE);
        let served = self.serving_region();
        let stands_in = |other: &RegionName| served.as_ref() == Some(other);
        let nearer = paths.keys().filter(|other| {
            *other != region
                && self.config.regions.is_up(other)
                && (!stands_in(other), one_way(other), *other) < (!stands_in(region), own, region)
        });
        let turns = u32::try_from(nearer.count()).unwrap_or(u32::MAX);
        let feed = self.config.feeds.get(&venue);
        let is_live = feed.is_some_and(|feed| {
            let report = feed.report.borrow();
            report.live && report.phase == ConnectionPhase::Live
        });
        let uses_own_feed = is_live && !stands_in(region);
        let first = if uses_own_feed { announce_delay } else { Duration::ZERO };
        first + announce_delay.saturating_mul(turns)
    }

    pub fn region(&self) -> &RegionName {
        &self.config.region
    }

    /// Returns the fencing token of this region's hot scope, if a worker in this region holds its lease. With several
    /// workers in a region, one holds the lease for all of them.
    pub fn token(&self) -> Option<Token> {
        let held = self.config.session.holds(&self.scope()).map(|held| held.token);
        held.or_else(|| match self.config.session.directive(&self.scope())?.want {
            Want::Replica { upstream, token } => {
                upstream.filter(|it| *it == self.config.region).map(|_| token)
            }
            _ => None,
        })
    }

    fn scope(&self) -> ScopeId {
        ScopeId::new(Tier::Hot, self.config.region.as_str())
    }

    /// Returns the region that holds this region's hot scope, and whose feed is therefore served to clients here.
    /// Returns `None` unless this worker is a replica of that scope.
    fn serving_region(&self) -> Option<RegionName> {
        match self.config.session.directive(&self.scope())?.want {
            Want::Replica { upstream, .. } => upstream,
            _ => None,
        }
    }

    /// Returns a venue's sources that residency allows in `region`.
    fn sources_for(&self, venue: VenueId, region: &RegionName) -> Vec<Source> {
        let leaves = |source: &Source| self.check_residency(source, region.as_str()).is_ok();
        self.sources().iter().filter(|it| it.venue == venue && leaves(it)).cloned().collect()
    }

    /// Returns the source that serves a symbol at a venue, according to the configured symbol map.
    pub fn resolve(&self, requested: Source) -> Source {
        let is_followed = self.sources().contains(&requested);
        if is_followed { requested } else { self.symbol_map().resolve(requested) }
    }

    /// Returns the source that a reader's symbol means at each venue, in the venues' usual order.
    pub fn sources_called(&self, symbol: &Symbol) -> impl Iterator<Item = Source> {
        VenueId::ALL.into_iter().map(|venue| self.resolve(Source { venue, symbol: symbol.clone() }))
    }

    /// Returns the state of each feed that has pairs.
    pub fn feeds(&self) -> impl Iterator<Item = (VenueId, Arc<FeedReport>)> {
        let used = self.config.feeds.iter().filter(|(_, feed)| !feed.is_idle());
        used.map(|(venue, feed)| (*venue, feed.report.borrow().clone()))
    }

    fn recent(&self) -> MutexGuard<'_, RecentTrades> {
        lock(&self.recent)
    }

    /// Locks the lag tracker. Lock order: `recent` first, then `lags`.
    fn lags(&self) -> MutexGuard<'_, LagTracker> {
        lock(&self.lags)
    }

    fn now(&self) -> BootTime {
        self.config.platform.clock.boot()
    }
}

#[async_trait]
impl StreamHandler for HotTier {
    /// Serves a replication or comparison stream that another region opened.
    async fn handle_stream(&self, _: &DataService, from: &Peer, kind: u8, duplex: Duplex) {
        let region = &RegionName::from(from.id.region.as_str());
        match message::venue_of(kind) {
            Some(venue) if self.config.feeds.contains_key(&venue) => {
                link::run(self, venue, region, duplex).await;
            }
            None if kind == message::COMPARE_STREAM_KIND => {
                self.accept_comparison(region, duplex).await
            }
            _ => {}
        }
    }
}
