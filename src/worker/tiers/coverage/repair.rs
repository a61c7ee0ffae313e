//! Carries out what each source's [`Repairer`] decides: searches event logs, asks the venue, delivers the trades and
//! records the verdicts.

use super::exchange::{TradesPage, TradesRequest};
use super::{CoverageTracker, CoveredScope};
use crate::ingest::feed::{Fact, FeedEvent, Via};
use crate::ingest::history::ListedTrades;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source, Trade};
use crate::ingest::region_updates::Update;
use crate::ingest::repairer::{Patience, Repairer, VenueRequest};
use crate::ingest::sequence::ResumePoint;
use crate::replication::protocol::TRADES;
use crate::scope::refill::Refill;
use crate::storage::codec::encode;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::lock;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Pause between 1 MB reads of an event log, so that live trades have priority.
const READ_PAUSE: Duration = Duration::from_millis(25);

pub(super) enum Destination<'a> {
    EventLog,
    Scope(&'a CoveredScope),
    Memory(&'a Mutex<Vec<Trade>>),
}

/// The repair of one destination's holes.
pub(super) struct Repair<'a> {
    tracker: &'a CoverageTracker,
    scope: &'a ScopeId,
    to: Destination<'a>,
    patience: Patience,
    sources: Mutex<BTreeMap<Source, SourceRepair>>,
    search_due: Notify,
    request_due: Notify,
}

struct SourceRepair {
    repairer: Repairer,
    /// The ids that the source's feed has not seen. Their trades pass through the feed, which emits each trade once.
    unseen_by_feed: IdSet,
}

impl<'a> Repair<'a> {
    pub fn new(
        tracker: &'a CoverageTracker,
        scope: &'a ScopeId,
        to: Destination<'a>,
        patience: Patience,
    ) -> Self {
        let (sources, search_due, request_due) = Default::default();
        Self { tracker, scope, to, patience, sources, search_due, request_due }
    }

    /// Replaces the holes, and starts the attempts that are due. `feeds` has the positions of the destination's feeds.
    pub fn set_holes(&self, mut holes: SourceIds, feeds: BTreeMap<Source, ResumePoint>) {
        let CoverageTracker { config, ledger, .. } = self.tracker;
        holes.retain(|_, ids| !ids.is_empty());
        let mut sources = lock(&self.sources);
        sources.retain(|source, _| holes.contains_key(source));
        if holes.is_empty() {
            return;
        }
        let mut partners = config.hot.partner_workers();
        partners.retain(|(region, _)| config.regions.is_up(region));
        for (source, ids) in holes {
            let mut held = ledger.retained(&source);
            for (region, _) in &partners {
                held.insert_all(&ledger.available_in(region, &source));
            }
            let unseen_by_feed = feeds.get(&source).map(ResumePoint::unseen).unwrap_or_default();
            let repair = sources.entry(source).or_insert_with(|| SourceRepair {
                repairer: Repairer::new(self.patience),
                unseen_by_feed: IdSet::new(),
            });
            repair.repairer.set_missing(self.tracker.now(), ids, &held);
            repair.unseen_by_feed = unseen_by_feed;
        }
        self.search_due.notify_one();
        self.request_due.notify_one();
    }

    /// Returns the missing ids that the venue no longer lists.
    pub fn unlisted(&self, source: &Source) -> IdSet {
        self.with_repairer(source, |it| it.unlisted().clone())
    }

    /// Runs the searches one at a time, and the requests of all sources at once. Never returns.
    pub async fn run(&self) {
        let searches = async {
            loop {
                self.search_due.notified().await;
                self.search_logs().await;
                self.request_due.notify_one();
            }
        };
        let requests = async {
            let mut running = FuturesUnordered::new();
            loop {
                // A response can make only its own source's next request due.
                let sources = tokio::select! {
                    biased;
                    () = self.request_due.notified() => lock(&self.sources).keys().cloned().collect(),
                    Some(source) = running.next() => vec![source],
                };
                for source in sources {
                    while let Some(request) = self.next_request(&source) {
                        running.push(self.ask_venue(source.clone(), request));
                    }
                }
            }
        };
        tokio::join!(searches, requests);
    }

    /// Makes the attempts that are due now, without waiting for a retry.
    pub async fn run_once(&self) {
        self.search_logs().await;
        let sources: Vec<Source> = lock(&self.sources).keys().cloned().collect();
        for source in sources {
            while let Some(request) = self.next_request(&source) {
                self.ask_venue(source.clone(), request).await;
            }
        }
    }

    fn with_repairer<T: Default>(&self, source: &Source, f: impl FnOnce(&mut Repairer) -> T) -> T {
        lock(&self.sources).get_mut(source).map(|it| f(&mut it.repairer)).unwrap_or_default()
    }

    /// Searches this worker's event log, and then those of the other regions. One search serves all sources.
    async fn search_logs(&self) {
        let (tracker @ CoverageTracker { config, ledger, .. }, now) =
            (self.tracker, self.tracker.now());
        let due =
            |(source, it): (&Source, &SourceRepair)| (source.clone(), it.repairer.next_search(now));
        let mut ids: SourceIds = lock(&self.sources).iter().map(due).collect();
        ids.retain(|_, ids| !ids.is_empty());
        if ids.is_empty() {
            return;
        }
        if !matches!(self.to, Destination::EventLog) {
            let held = self.wanted_among(&ids, |source| ledger.retained(source));
            if let Some(not_found) = self.search(None, held).await {
                ledger.mark_not_received(&not_found);
            }
        }
        let mut have_all_responded = config.hot.are_all_members_known();
        for partner in config.hot.partner_workers() {
            if self.wanted_among(&ids, |source| ids[source].clone()).is_empty() {
                have_all_responded = false;
                break;
            }
            let has_responded = config.regions.is_up(&partner.0)
                && tracker.exchange_summaries(partner.clone()).await;
            let held = self.wanted_among(&ids, |source| ledger.available_in(&partner.0, source));
            have_all_responded &=
                has_responded && self.search(Some(&partner), held).await.is_some();
        }
        for (source, ids) in &ids {
            let lost = self
                .with_repairer(source, |it| it.on_searched(tracker.now(), ids, have_all_responded));
            if let Some((first, last)) = lost.first().zip(lost.last()) {
                let (scope, trades) = (self.scope, lost.count());
                tracing::error!(%scope, %source, trades, %first, %last, "trades are lost: no region and no venue has them");
                ledger.mark_lost(source, &lost);
                config.hot.count_lost(source.venue, trades);
                tracker.exchange_now.notify_one();
            }
        }
    }

    /// Returns those of `ids` that are still wanted, and that an event log holds.
    fn wanted_among(&self, ids: &SourceIds, held: impl Fn(&Source) -> IdSet) -> SourceIds {
        let wanted = |(source, ids): (&Source, &IdSet)| {
            let wanted = self.with_repairer(source, |it| it.wanted(self.tracker.now()));
            let ids = ids.within(&wanted).within(&held(source));
            (!ids.is_empty()).then(|| (source.clone(), ids))
        };
        ids.iter().filter_map(wanted).collect()
    }

    /// Searches this or another worker's event log. Returns the ids not found, or `None` if the search failed.
    async fn search(&self, peer: Option<&(RegionName, u64)>, held: SourceIds) -> Option<SourceIds> {
        let mut request = TradesRequest { wanted: held, cursor: None };
        while !request.wanted.is_empty() {
            let (page, via) = match peer {
                Some((region, peer_id)) => {
                    let page =
                        self.tracker.call_peer::<TradesPage>(*peer_id, TRADES, encode(&request));
                    (page.await.ok()?, Via::Region(region.clone()))
                }
                None => {
                    let request = TradesRequest { wanted: request.wanted.clone(), ..request };
                    (self.tracker.search_log(request).await?, Via::Log)
                }
            };
            for trade in &page.trades {
                request.wanted.get_mut(&trade.source).map(|ids| ids.remove(trade.id));
            }
            request.wanted.retain(|_, ids| !ids.is_empty());
            self.deliver(page.trades, &via).await.then_some(())?;
            request.cursor = page.cursor;
            if request.cursor.is_none() {
                break;
            }
            sleep(READ_PAUSE).await;
        }
        Some(request.wanted)
    }

    fn next_request(&self, source: &Source) -> Option<VenueRequest> {
        let CoverageTracker { config, ledger, .. } = self.tracker;
        let now_us = config.session.cluster_time().micros();
        let times_us = |ids: IdRange| match ledger.times_around(source, ids).into_inner() {
            (from_us, Micros::MAX) => from_us..=now_us.max(from_us),
            (from_us, to_us) => from_us..=to_us,
        };
        self.with_repairer(source, |it| it.next_request(self.tracker.now(), times_us))
    }

    async fn ask_venue(&self, source: Source, request: VenueRequest) -> Source {
        let (CoverageTracker { config, ledger, .. }, ids) = (self.tracker, request.ids);
        let listed = match config.history.trades_by_id(&source, ids, request.times_us.clone()).await
        {
            // The venue's history will never reach the ids of a series that has ended.
            Ok(it) if it.covered_ids.is_empty() && ledger.has_series_ended(&source, ids.first) => {
                ListedTrades { covered_ids: IdSet::span(ids.first, ids.last), ..it }
            }
            Ok(listed) => listed,
            Err(why) => {
                tracing::debug!(%source, %ids, why = why.to_string(), "the venue did not supply missing trades");
                ListedTrades::default()
            }
        };
        let not_issued =
            self.with_repairer(&source, |it| it.on_listed(self.tracker.now(), &request, &listed));
        for ids in not_issued.ranges() {
            tracing::info!(%source, %ids, "the venue did not issue these ids");
            ledger.record_venue_fact(&source, Fact::NotIssued(ids));
            config.hot.gaps_changed.notify_one();
        }
        self.deliver(listed.trades, &Via::History).await;
        source
    }

    /// Passes the wanted ones of `trades` to the destination. Returns false if it accepts no trades now.
    async fn deliver(&self, trades: Vec<Trade>, via: &Via) -> bool {
        let CoverageTracker { config, ledger, .. } = self.tracker;
        let mut by_source: BTreeMap<Source, Vec<Trade>> = BTreeMap::new();
        trades.into_iter().for_each(|it| by_source.entry(it.source.clone()).or_default().push(it));
        let (mut for_feeds, mut direct) = (Vec::new(), Vec::new());
        for (source, mut trades) in by_source {
            let mut sources = lock(&self.sources);
            let Some(repair) = sources.get_mut(&source) else { continue };
            repair.repairer.accept(self.tracker.now(), &mut trades);
            let (unseen, seen): (Vec<_>, Vec<_>) =
                trades.into_iter().partition(|it| repair.unseen_by_feed.contains(it.id));
            for_feeds.extend((!unseen.is_empty()).then_some((source.venue, unseen)));
            direct.extend(seen);
        }
        for (venue, trades) in for_feeds {
            config.hot.send_to_feed(venue, via, Update::Trades(trades)).await;
        }
        match self.to {
            _ if direct.is_empty() => {}
            Destination::Memory(all) => lock(all).extend(direct),
            Destination::Scope(scope) => return scope.refill(Refill::Missing(direct)).await,
            Destination::EventLog => {
                for trade in direct {
                    if !ledger.received(&trade.source).contains(trade.id)
                        && config.events.send(FeedEvent::Trade(trade, via.clone())).await.is_err()
                    {
                        return false;
                    }
                }
            }
        }
        true
    }
}
