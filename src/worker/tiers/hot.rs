//! The hot tier: every region has every trade, whichever of them heard it.
//!
//! All regions hear the same trades from the same venues, so most of what one could send is there already.
//! They tell each other which ids they have, a few bytes at a time, and push what another should have
//! announced by now and has not. A region whose own feed is down says so, and gets everything at once.
//!
//! What always holds:
//!  1. a trade is told to others only once it is on the disk here;
//!  2. it is kept once, whoever brought it: ids decide (`ingest/sequence.rs`);
//!  3. of a source whose data may not leave its region others learn nothing;
//!  4. none of this waits for the control plane.
//!
//! Best bids and asks are no events: `hot/quotes.rs`, and `cascade.rs` for the venue to go by. Whose are served
//! where a feed is down: `hot/scope.rs`.
//! Next: `hot/peer.rs` for who is owed what, `link.rs` for the conversation, `recent.rs` for what is at hand,
//! `catch_up.rs` for what was, `reconcile.rs` for what is on the disks.

mod cascade;
mod catch_up;
mod gained_ids;
mod lag;
mod link;
pub(crate) mod message;
mod partners;
mod peer;
mod proof;
mod quotes;
mod recent;
mod reconcile;
pub mod scope;
pub mod stand_in;
#[cfg(test)]
mod tests;

pub use cascade::UNCERTAIN_US;
pub use quotes::{Changes, SourcedQuote};
pub use recent::ReceivedTrade;
pub use reconcile::{CompareProgress, Comparison, ConflictPolicy, EVERY as COMPARE_EVERY, Run};

use crate::ingest::decimal::render;
use crate::ingest::feed::{FeedEvent, FeedReport, Phase, Via};
use crate::ingest::history::History;
use crate::ingest::model::{IdRange, Source, Symbol, Trade, VenueId};
use crate::ingest::region_updates::{RegionUpdate, Update};
use crate::ingest::session::Feed;
use crate::lock;
use crate::replication::access::Access;
use crate::replication::peers::Regions;
use crate::replication::server::{DataService, StreamHandler};
use crate::scope::conflict::{Conflict, Decider};
use crate::storage::event_log::{EventLog, EventLogError};
use crate::tiers::coverage::Ledger;
use crate::tiers::symbol_map::SymbolMap;
use async_trait::async_trait;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::controller::directive::Want;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::HotTrade;
use cryptorun_core::wire::TradeConflict;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::{Duplex, Peer};
use lag::LagTracker;
use message::{SourceState, State};
use recent::RecentTrades;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// After the time that a region's word takes, it should have announced what it heard: a read later than here, and its
/// next announcement.
const GRACE: Duration = Duration::from_millis(200);
/// Where nobody has measured the way yet.
const DEFAULT_ONE_WAY_DELAY: Duration = Duration::from_millis(100);
/// Regions are learnt from the cluster's directives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Between two attempts to reach a region: doubled each time, up to this.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(30);
/// A conversation that lasted so long was a good one.
const LASTED: Duration = Duration::from_secs(10);

/// What a region shares of its trades, and with whom.
pub struct Hot {
    parts: HotParts,
    /// The sources of all scopes.
    sources: BTreeSet<Source>,
    /// What is at hand no longer.
    log: Option<EventLog>,
    ledger: Arc<Ledger>,
    /// The first segment of the log when the ledger last learned of deletions.
    first_segment: AtomicU64,
    stand_in: Mutex<stand_in::StandInFeeds>,
    /// By venue, the trades that the coverage repair has given up.
    lost: Mutex<BTreeMap<VenueId, u64>>,
    conflict_found: Notify,
    recent: Mutex<RecentTrades>,
    lags: Mutex<LagTracker>,
    told_quotes: Mutex<quotes::PeerQuotes>,
    traffic: Mutex<Traffic>,
    leads: Mutex<cascade::PreferredVenues>,
    comparisons: reconcile::Comparisons,
    /// The offset behind the last trade at hand, as it grows.
    end: watch::Sender<u64>,
}

/// What it takes.
pub struct HotParts {
    pub region: RegionName,
    pub platform: Platform,
    pub regions: Arc<Regions>,
    pub session: Arc<SessionState>,
    pub access: Arc<Access>,
    /// What each scope is made of: where its data may be decides for these.
    pub scopes: BTreeMap<ScopeId, BTreeSet<Source>>,
    /// By venue.
    pub feeds: BTreeMap<VenueId, Feed>,
    pub symbol_map: Arc<SymbolMap>,
    /// What venues themselves say.
    pub history: Arc<dyn History>,
    /// Between two comparisons of what is on the disks.
    pub compare_every: Duration,
    pub conflicts: ConflictPolicy,
    /// Hears what came of each.
    pub compared: mpsc::UnboundedSender<ComparedTrades>,
}

/// What is at hand of one source.
pub struct StreamView {
    pub source: Source,
    /// The highest id.
    pub last: Option<u64>,
    /// The venue's connection has reached this time.
    pub watermark_us: u64,
    /// Ids below the last that have not.
    pub missing: Vec<IdRange>,
    /// Those of the missing ids that no region and no venue can supply.
    pub lost: Vec<IdRange>,
    /// Trades at hand, of which `trades` are some.
    pub count: usize,
    pub trades: Vec<ReceivedTrade>,
}

/// Bytes since the start: of what the event log took in, and of what was sent to whom.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    pub stored: u64,
    pub sent: BTreeMap<RegionName, u64>,
}

/// A trade as readers are shown it.
pub fn shown(trade: &Trade, via: &Via) -> HotTrade {
    HotTrade {
        id: trade.id,
        at: WallTime(trade.at_us / 1000),
        price: render(trade.price.into(), trade.price_scale),
        quantity: render(trade.qty.into(), trade.qty_scale),
        taker: trade.taker.as_str().to_owned(),
        via: via.to_string(),
    }
}

impl Conflict {
    /// Converts this to the form that the API returns.
    pub fn shown(&self) -> TradeConflict {
        let decided_by = match self.decided_by {
            Decider::ManualReview => "manual_review",
            Decider::Timestamp => "timestamp_wins",
            Decider::PrimaryRegion => "primary_region_wins",
            Decider::Venue => "venue",
        };
        TradeConflict {
            venue: self.kept.source.venue.to_string(),
            symbol: self.kept.source.symbol.to_string(),
            kept: shown(&self.kept, &Via::Log),
            other: shown(&self.other, &Via::Log),
            decided_by: decided_by.to_owned(),
        }
    }
}

impl Hot {
    /// Begins with what the event log has of late. Blocks.
    pub fn open(parts: HotParts, queue: &EventLog) -> Result<Arc<Self>, EventLogError> {
        let mut recent = RecentTrades::new(queue.resume_all());
        let ledger = Ledger::open(parts.platform.disk.as_ref(), queue)?;
        let now = parts.platform.clock.boot();
        queue.newest(|event| {
            recent.take(&event, now);
            ledger.take(&[event]);
        })?;
        Ok(Self::new(parts, Some(queue.clone()), recent, ledger))
    }

    fn new(
        parts: HotParts,
        log: Option<EventLog>,
        recent: RecentTrades,
        ledger: Ledger,
    ) -> Arc<Self> {
        let end = watch::Sender::new(recent.end());
        Arc::new(Self {
            sources: parts.scopes.values().flatten().cloned().collect(),
            parts,
            log,
            ledger: Arc::new(ledger),
            first_segment: AtomicU64::new(0),
            stand_in: Mutex::default(),
            lost: Mutex::default(),
            conflict_found: Notify::new(),
            recent: Mutex::new(recent),
            lags: Mutex::default(),
            told_quotes: Mutex::default(),
            traffic: Mutex::default(),
            leads: Mutex::default(),
            comparisons: reconcile::Comparisons::default(),
            end,
        })
    }

    /// Without anything at hand, and without other regions to hear from.
    #[cfg(test)]
    pub(crate) fn empty(parts: HotParts) -> Arc<Self> {
        Self::new(parts, None, RecentTrades::default(), Ledger::default())
    }

    /// Events that are on the disk now.
    pub fn on_stored(&self, events: &[FeedEvent]) {
        let now = self.now();
        // A trade of a new series follows the facts about it, and the ledger relies on that order.
        for run in events.split_inclusive(|event| matches!(event, FeedEvent::Evidence { .. })) {
            self.ledger.take(run);
            if let Some(FeedEvent::Evidence { source, fact }) = run.last() {
                self.take_fact(source, *fact);
            }
        }
        let watermarks = events.iter().filter_map(|event| match event {
            FeedEvent::Watermark { at_us, .. } => Some(WallTime(at_us / 1000)),
            _ => None,
        });
        watermarks.max().inspect(|newest| self.parts.session.observe_venue_time(*newest));
        let end = {
            let mut recent = self.recent();
            events.iter().for_each(|event| recent.take(event, now));
            self.lags().update(&recent, now);
            recent.end()
        };
        self.end.send_replace(end);
    }

    /// So many bytes of events were written.
    pub fn stored(&self, bytes: u64) {
        self.count().stored += bytes;
    }

    fn sent(&self, to: &RegionName, bytes: usize) {
        *self.count().sent.entry(to.clone()).or_default() += bytes as u64;
    }

    pub fn traffic(&self) -> Traffic {
        self.count().clone()
    }

    fn count(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Trades of a source behind an id, or else the latest, and what is missing among all that there were.
    pub fn read(&self, source: &Source, after: Option<u64>, limit: usize) -> Option<StreamView> {
        self.follows(source).then(|| self.view(source, after, limit))
    }

    fn view(&self, source: &Source, after: Option<u64>, limit: usize) -> StreamView {
        let missing = self.ledger.overdue(source);
        let lost = missing.within(&self.ledger.lost(source));
        StreamView {
            missing: missing.into(),
            lost: lost.into(),
            ..self.recent().read(source, after, limit)
        }
    }

    /// Returns the sources of all scopes.
    pub fn sources(&self) -> &BTreeSet<Source> {
        &self.sources
    }

    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// Returns once a comparison has found two payloads under one id.
    pub(crate) async fn conflict_found(&self) {
        self.conflict_found.notified().await;
    }

    pub(crate) fn count_lost(&self, venue: VenueId, trades: u64) {
        *lock(&self.lost).entry(venue).or_default() += trades;
    }

    /// Returns how many trades of a venue the coverage repair has given up since the start.
    pub fn lost(&self, venue: VenueId) -> u64 {
        lock(&self.lost).get(&venue).copied().unwrap_or(0)
    }

    /// The same behind an id, as far back as the event log goes.
    pub async fn read_past(&self, source: &Source, after: u64, limit: usize) -> Option<StreamView> {
        let mut view = self.read(source, Some(after), limit)?;
        view.trades.extend(self.past(source, after, limit).await);
        view.trades.sort_by_key(|heard| heard.trade.id);
        view.trades.dedup_by_key(|heard| heard.trade.id);
        view.trades.truncate(limit);
        Some(view)
    }

    /// Returns a source's trades from an offset on, in order of arrival, and the offset to continue at. `None` if
    /// memory no longer reaches back to `from`.
    pub fn arrived(&self, source: &Source, from: u64) -> Option<(Vec<ReceivedTrade>, u64)> {
        let recent = self.recent();
        let new = (from..recent.end()).filter_map(|offset| recent.get(offset));
        let new = new.filter(|heard| heard.trade.source == *source).cloned();
        (from >= recent.first()).then(|| (new.collect(), recent.end()))
    }

    /// Returns the offset after a trade that is in memory, or without an id after the newest trade.
    pub fn behind(&self, source: &Source, id: Option<u64>) -> Option<u64> {
        let recent = self.recent();
        id.map_or(Some(recent.end()), |id| recent.offset(source, id).map(|offset| offset + 1))
    }

    /// Returns the longest recent delay from another region's announcement of a trade until it was stored here, or
    /// the time for which this region has received nothing from the venue or from any other region.
    pub fn lag(&self, source: &Source) -> Duration {
        self.lags().longest(source, self.now())
    }

    /// Another region has gained ids.
    fn announced(&self, gained: &[(Source, IdRange)]) {
        let (recent, now) = (self.recent(), self.now());
        let mut lags = self.lags();
        gained.iter().for_each(|(source, ids)| lags.announced(source, *ids, &recent, now));
    }

    /// What venues list to be traded now.
    pub async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        self.parts.history.pairs().await
    }

    /// Every source, without its trades.
    pub fn streams(&self) -> Vec<StreamView> {
        let stand_in = self.stand_in_sources();
        self.sources.iter().chain(&stand_in).map(|source| self.view(source, None, 0)).collect()
    }

    /// Keeps a conversation with each partner until told to stop.
    #[boxed]
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let compared = Arc::clone(&self).run_anti_entropy(stop.clone());
        drop(self.parts.platform.spawn.spawn("compare", Box::pin(compared)));
        let mut known = BTreeSet::new();
        loop {
            for (region, number) in self.partners() {
                // One of two begins.
                if region > self.parts.region && known.insert(number) {
                    for venue in self.parts.feeds.keys() {
                        let hot = Arc::clone(&self);
                        let link = hot.link(*venue, region.clone(), number, stop.clone());
                        drop(self.parts.platform.spawn.spawn("hot", Box::pin(link)));
                    }
                }
            }
            self.track_silence();
            let wait = tokio::time::sleep(POLL_INTERVAL);
            if stop.run_until_cancelled(wait).await.is_none() {
                return;
            }
        }
    }

    /// Notes for which venues this region has neither a live feed nor a partner that answers.
    fn track_silence(&self) {
        let partners = self.partners();
        let is_cut_off = !partners.is_empty()
            && !partners.iter().any(|(region, _)| self.parts.regions.is_up(region));
        for (venue, report) in self.feeds() {
            self.lags().set_silent(venue, is_cut_off && !report.live, self.now());
        }
    }

    /// The other end of a conversation that a region began.
    #[boxed]
    pub async fn answer(&self, stream: u8, region: &RegionName, duplex: Duplex) {
        match message::venue_of(stream) {
            Some(venue) if self.parts.feeds.contains_key(&venue) => {
                link::run(self, venue, region, duplex).await;
            }
            None if stream == message::COMPARE => self.answer_comparison(region, duplex).await,
            _ => {}
        }
    }

    async fn link(
        self: Arc<Self>,
        venue: VenueId,
        region: RegionName,
        number: u64,
        stop: CancellationToken,
    ) {
        let stream = message::stream_about(venue);
        let mut again = POLL_INTERVAL;
        while self.parts.regions.is_known(number) {
            let begun = self.now();
            let spoken = async {
                if let Ok(duplex) = self.parts.regions.peers.stream(number, stream).await {
                    link::run(&self, venue, &region, duplex).await;
                }
            };
            if stop.run_until_cancelled(spoken).await.is_none() {
                return;
            }
            again = if self.now() - begun > LASTED {
                POLL_INTERVAL
            } else {
                (again * 2).min(MAX_RECONNECT_BACKOFF)
            };
            if stop.run_until_cancelled(tokio::time::sleep(again)).await.is_none() {
                return;
            }
        }
    }

    /// What another region brought: the feed takes in what it lacks, as if it had heard it itself.
    async fn told(&self, venue: VenueId, region: &RegionName, update: Update) {
        if let Some(feed) = self.parts.feeds.get(&venue) {
            drop(feed.updates.send(RegionUpdate { region: region.clone(), update }).await);
        }
    }

    /// What that region is told of a venue at first, and whenever it is not true any more; and the offset behind
    /// what it covers.
    fn state_for(&self, venue: VenueId, region: &RegionName) -> (State, u64) {
        let (after, first) = self.push_after(venue, region);
        let after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
        let recent = self.recent();
        let sources = self.sources_for(venue, region);
        let held =
            |source: &Source| SourceState { source: source.clone(), ids: recent.held(source) };
        (State { after_ms, first, sources: sources.map(held).collect() }, recent.end())
    }

    /// How long that region shall wait for our word before it pushes what it has: the nearest one begins,
    /// and each further one gives it as long again. Whether it is the nearest.
    fn push_after(&self, venue: VenueId, region: &RegionName) -> (Duration, bool) {
        let ways = self.parts.regions.paths();
        let one_way = |to: &RegionName| {
            ways.get(to)
                .map_or(DEFAULT_ONE_WAY_DELAY, |way| Duration::from_micros(way.usual_us / 2))
        };
        let (own, word) = (one_way(region), one_way(region) + GRACE);
        let served = self.served_by();
        let stands_in = |other: &RegionName| served.as_ref() == Some(other);
        let nearer = ways.keys().filter(|other| {
            *other != region
                && self.parts.regions.is_up(other)
                && (!stands_in(other), one_way(other), *other) < (!stands_in(region), own, region)
        });
        let turns = u32::try_from(nearer.count()).unwrap_or(u32::MAX);
        let feed = self.parts.feeds.get(&venue);
        let is_live = feed.is_some_and(|feed| {
            let report = feed.report.borrow();
            report.live && report.phase == Phase::Live
        });
        let hears = is_live && !stands_in(region);
        let first = if hears { word } else { Duration::ZERO };
        (first + word.saturating_mul(turns), turns == 0)
    }

    pub fn region(&self) -> &RegionName {
        &self.parts.region
    }

    /// The token under which this region's feed is served now, where it is its own: of several workers one holds
    /// the lease for all.
    pub fn token(&self) -> Option<Token> {
        let held = self.parts.session.holds(&self.scope()).map(|held| held.token);
        held.or_else(|| match self.parts.session.directive(&self.scope())?.want {
            Want::Replica { upstream, token } => {
                upstream.filter(|it| *it == self.parts.region).map(|_| token)
            }
            _ => None,
        })
    }

    fn scope(&self) -> ScopeId {
        ScopeId::new(Tier::Hot, self.parts.region.as_str())
    }

    /// The region whose feed is served here, where it is another's.
    fn served_by(&self) -> Option<RegionName> {
        match self.parts.session.directive(&self.scope())?.want {
            Want::Replica { upstream, .. } => upstream,
            _ => None,
        }
    }

    /// Those of a venue that the region may know of.
    fn sources_for(&self, venue: VenueId, region: &RegionName) -> impl Iterator<Item = &Source> {
        let sources = self.sources.iter();
        let leaves = |source: &Source| self.leaves(source, region.as_str()).is_ok();
        sources.filter(move |source| source.venue == venue && leaves(source))
    }

    /// Returns the source that serves a symbol at a venue, by the user's mapping.
    pub fn resolve(&self, asked: Source) -> Source {
        if self.sources.contains(&asked) { asked } else { self.parts.symbol_map.resolve(asked) }
    }

    /// Returns the state of each venue's feed.
    pub fn feeds(&self) -> impl Iterator<Item = (VenueId, Arc<FeedReport>)> {
        self.parts.feeds.iter().map(|(venue, feed)| (*venue, feed.report.borrow().clone()))
    }

    fn recent(&self) -> MutexGuard<'_, RecentTrades> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Taken after `recent`, where both are.
    fn lags(&self) -> MutexGuard<'_, LagTracker> {
        self.lags.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> BootTime {
        self.parts.platform.clock.boot()
    }
}

#[async_trait]
impl StreamHandler for Hot {
    async fn handle_stream(&self, _: &DataService, from: &Peer, kind: u8, duplex: Duplex) {
        self.answer(kind, &from.id.region.as_str().into(), duplex).await;
    }
}
