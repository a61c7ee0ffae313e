//! Fills holes from the local event log, then from other regions, then from the venue.
//!
//! Every region repairs its own event log. A warm or cold scope is repaired by its holder, and the result
//! reaches the replicas through the scope's chain.

use super::exchange::{TradesPage, TradesRequest};
use super::{CoverageTracker, CoveredScope, IdCoverage};
use crate::ingest::feed::{Fact, FeedEvent, Via};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{Source, Trade};
use crate::ingest::sequence::ABSENT_TRADES_REPAIRED_MAX;
use crate::replication::protocol::TRADES;
use crate::scope::conflict::Conflict;
use crate::scope::refill::Refill;
use crate::storage::codec::encode;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// A new holder writes its event log backlog immediately, so only holes that remain after this time are repaired.
const NEW_HOLDER_GRACE: Duration = Duration::from_secs(10);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(30);
/// Pause between 1 MB reads of an event log, so that live trades have priority.
const READ_PAUSE: Duration = Duration::from_millis(25);
/// Maximum pages of venue history per source and pass, so that one long hole does not starve the others.
const VENUE_PAGES_MAX: usize = 20;
/// Number of consecutive passes in which the venue must omit a trade before the trade counts as lost.
const PASSES_BEFORE_LOST: u32 = 3;
/// For this long after a source was added to a scope, a large hole in the scope is taken to be the source's absence.
const ABSENCE_FOUND_WITHIN: Millis = Millis::days(1);

enum Destination<'a> {
    EventLog,
    Tier(&'a CoveredScope),
    Memory(&'a mut Vec<Trade>),
}

/// The error returned when the destination of recovered trades currently accepts no more of them.
struct DestinationBlocked;

/// Ids that neither the regions nor the venue could supply, or that the venue skipped.
struct UnavailableIds {
    ids: IdSet,
    skipped: IdSet,
}

/// The state of one scope's repair between passes.
#[derive(Default)]
struct RepairState {
    next_pass: BootTime,
    fruitless_passes: u32,
    /// Ids that the venue did not list, and the number of consecutive passes in which it did not.
    ids_absent_at_venue: BTreeMap<Source, (IdSet, u32)>,
    /// The writer's fencing token, and the corrections already sent to the writer under that token.
    sent_corrections: (Token, Vec<Conflict>),
}

impl CoverageTracker {
    pub(super) async fn repair_loop(&self) {
        // Each scope has its own loop, so that one long backfill does not delay the others.
        let tiers = self.config.scopes.iter().map(|(id, scope)| self.tier_repair_loop(id, scope));
        tokio::join!(self.log_repair_loop(), futures_util::future::join_all(tiers));
    }

    async fn log_repair_loop(&self) {
        let (scope, mut progress) = (self.hot_scope(), RepairState::default());
        loop {
            sleep(REPAIR_INTERVAL).await;
            if self.now() >= progress.next_pass {
                let holes = holes_by_source(self.log_coverage());
                self.repair_pass(&scope, holes, Destination::EventLog, &mut progress).await;
            }
        }
    }

    async fn tier_repair_loop(&self, id: &ScopeId, scope: &CoveredScope) {
        let mut progress = RepairState::default();
        loop {
            sleep(scope.grace.min(5 * REPAIR_INTERVAL)).await;
            let Some(lease) = self.config.session.holds(id) else { continue };
            if progress.sent_corrections.0 != lease.token {
                let next_pass = self.now() + scope.grace.min(NEW_HOLDER_GRACE);
                let sent_corrections = (lease.token, Vec::new());
                progress = RepairState { sent_corrections, next_pass, ..RepairState::default() };
            }
            if self.now() < progress.next_pass {
                continue;
            }
            let set = scope.sources.snapshot();
            let sources = &*set.current | &set.unsettled;
            let Ok(coverages) = self.tier_coverage(id, scope, &sources).await else { continue };
            let mut holes = holes_by_source(coverages);
            // Skip ids that the event log also lacks: they reach the tier once the log is repaired.
            holes
                .iter_mut()
                .for_each(|(source, ids)| *ids = ids.without(&self.ledger.missing(source)));
            for (source, ids) in &mut holes {
                let now = self.config.session.cluster_time();
                if set.changes.added.get(source).is_some_and(|at| now < *at + ABSENCE_FOUND_WITHIN)
                {
                    self.skip_absence(source, ids);
                }
            }
            if self.repair_pass(id, holes, Destination::Tier(scope), &mut progress).await {
                progress.next_pass = self.now() + scope.grace;
            }
            self.send_corrections(scope, &mut progress.sent_corrections.1).await;
        }
    }

    /// Marks as not recorded the large parts of `holes` that no event log holds any more. The feed does this for its own
    /// gaps, but it has no gap if another scope kept following the source.
    fn skip_absence(&self, source: &Source, holes: &mut IdSet) {
        for ids in holes.without(&self.ledger.available(source)).ranges() {
            if ids.count() > ABSENT_TRADES_REPAIRED_MAX {
                tracing::info!(%source, %ids, "the trades of the pair's absence are not fetched");
                self.ledger.record_venue_fact(source, Fact::NotRecorded(ids));
                holes.remove_range(ids);
            }
        }
    }

    /// Runs one repair pass over the local log, other regions and the venue. Returns whether any trade was recovered.
    async fn repair_pass(
        &self,
        scope: &ScopeId,
        mut holes: SourceIds,
        mut to: Destination<'_>,
        progress: &mut RepairState,
    ) -> bool {
        let before = count_ids(&holes);
        if before == 0 {
            (progress.fruitless_passes, progress.ids_absent_at_venue) = Default::default();
            return false;
        }
        let absent = self.fetch(&mut holes, &mut to).await.unwrap_or_default();
        self.record_unavailable(scope, absent, progress);
        let (recovered, missing) = (before - count_ids(&holes), count_ids(&holes));
        if recovered > 0 {
            tracing::info!(%scope, recovered, missing, "holes refilled");
            progress.fruitless_passes = 0;
        } else {
            let wait =
                exponential_delay(REPAIR_INTERVAL, progress.fruitless_passes, MAX_RETRY_BACKOFF);
            progress.next_pass = self.now() + wait;
            progress.fruitless_passes = progress.fruitless_passes.saturating_add(1);
        }
        recovered > 0
    }

    /// Fetches and delivers `wanted` trades, removing them from `wanted`. Returns the ids that are unavailable
    /// everywhere.
    async fn fetch(
        &self,
        wanted: &mut SourceIds,
        to: &mut Destination<'_>,
    ) -> Result<BTreeMap<Source, UnavailableIds>, DestinationBlocked> {
        if !matches!(to, Destination::EventLog) {
            let held = intersect_ids(wanted, |source| self.ledger.retained(source));
            if let Some(not_found) = self.search(None, held, wanted, to).await? {
                self.ledger.mark_not_received(&not_found);
            }
        }
        let mut have_all_responded = self.config.hot.are_all_members_known();
        for partner in self.config.hot.partner_workers() {
            if count_ids(wanted) == 0 {
                break;
            }
            let has_responded = self.config.regions.is_up(&partner.0)
                && self.exchange_summaries(partner.clone()).await;
            let held = intersect_ids(wanted, |source| self.ledger.available_in(&partner.0, source));
            have_all_responded &=
                has_responded && self.search(Some(&partner), held, wanted, to).await?.is_some();
        }
        let mut absent = BTreeMap::new();
        for source in wanted.keys().cloned().collect::<Vec<_>>() {
            let (ids, skipped) = self.fetch_from_venue(&source, wanted, to).await?;
            let ids = if have_all_responded { ids } else { skipped.clone() };
            absent.extend((!ids.is_empty()).then_some((source, UnavailableIds { ids, skipped })));
        }
        Ok(absent)
    }

    /// Searches this or another worker's event log. Returns the ids not found, or `None` if the search failed.
    async fn search(
        &self,
        peer: Option<&(RegionName, u64)>,
        held: SourceIds,
        wanted: &mut SourceIds,
        to: &mut Destination<'_>,
    ) -> Result<Option<SourceIds>, DestinationBlocked> {
        let mut request = TradesRequest { wanted: held, cursor: None };
        while count_ids(&request.wanted) > 0 {
            let (page, via) = match peer {
                Some((region, peer_id)) => {
                    let page = self.call_peer::<TradesPage>(*peer_id, TRADES, encode(&request));
                    (page.await.ok(), Via::Region(region.clone()))
                }
                None => {
                    let request = TradesRequest { wanted: request.wanted.clone(), ..request };
                    (self.search_log(request).await, Via::Log)
                }
            };
            let Some(page) = page else { return Ok(None) };
            for trade in &page.trades {
                request.wanted.get_mut(&trade.source).map(|ids| ids.remove(trade.id));
            }
            self.deliver(page.trades, &via, wanted, to).await?;
            request.cursor = page.cursor;
            if request.cursor.is_none() {
                break;
            }
            sleep(READ_PAUSE).await;
        }
        Ok(Some(request.wanted))
    }

    /// Fetches trades from the venue. Returns the wanted ids that its history omits, and the ids that it skipped.
    async fn fetch_from_venue(
        &self,
        source: &Source,
        wanted: &mut SourceIds,
        to: &mut Destination<'_>,
    ) -> Result<(IdSet, IdSet), DestinationBlocked> {
        // Exclude the gaps that the feed has detected, because the feed fetches those itself.
        let mut open = wanted[source].without(&self.config.hot.gaps_of_feed(source));
        let (mut answered, mut skipped) = (IdSet::new(), IdSet::new());
        let now_us = self.config.session.cluster_time().0.saturating_mul(1000);
        for _ in 0..VENUE_PAGES_MAX {
            let Some(ids) = open.ranges().next() else { break };
            let times = self.ledger.times_around(source, ids);
            let times = *times.start()..=now_us.min(*times.end());
            match self.config.history.trades_by_id(source, ids, times).await {
                Ok(listed) if listed.covered_ids.is_empty() => {
                    // The venue's history does not include these ids yet, and never will if their series has ended.
                    if self.ledger.has_series_ended(source, ids.first) {
                        answered.insert_range(ids);
                    }
                    open.remove_range(ids);
                }
                Ok(listed) => {
                    answered.insert_all(&listed.covered_ids);
                    skipped.insert_all(&listed.skipped_ids);
                    open = open.without(&answered);
                    self.deliver(listed.trades, &Via::History, wanted, to).await?;
                }
                Err(why) => {
                    tracing::debug!(%source, %ids, why = why.to_string(), "the venue did not supply missing trades");
                    open.remove_range(ids);
                }
            }
        }
        Ok((wanted[source].within(&answered), skipped))
    }

    async fn deliver(
        &self,
        mut trades: Vec<Trade>,
        via: &Via,
        wanted: &mut SourceIds,
        to: &mut Destination<'_>,
    ) -> Result<(), DestinationBlocked> {
        trades
            .retain(|trade| wanted.get_mut(&trade.source).is_some_and(|ids| ids.remove(trade.id)));
        match to {
            _ if trades.is_empty() => {}
            Destination::Memory(all) => all.extend(trades),
            Destination::Tier(scope) => send_refill(scope, Refill::Missing(trades)).await?,
            Destination::EventLog => {
                for trade in trades {
                    if !self.ledger.received(&trade.source).contains(trade.id) {
                        let event = FeedEvent::Trade(trade, via.clone());
                        self.config.events.send(event).await.map_err(|_| DestinationBlocked)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn record_unavailable(
        &self,
        scope: &ScopeId,
        absent: BTreeMap<Source, UnavailableIds>,
        progress: &mut RepairState,
    ) {
        let before = std::mem::take(&mut progress.ids_absent_at_venue);
        for (source, UnavailableIds { ids, skipped }) in absent {
            let again = before.get(&source).map(|(known, passes)| (ids.within(known), passes + 1));
            let (ids, passes) = again.filter(|(ids, _)| !ids.is_empty()).unwrap_or((ids, 1));
            if passes < PASSES_BEFORE_LOST {
                progress.ids_absent_at_venue.insert(source, (ids, passes));
                continue;
            }
            for not_issued in ids.within(&skipped).ranges() {
                self.ledger.record_venue_fact(&source, Fact::NotIssued(not_issued));
            }
            let ids = ids.without(&skipped);
            if ids.is_empty() {
                continue;
            }
            let (trades, first, last) = (ids.count(), ids.first(), ids.last());
            tracing::error!(%scope, %source, trades, first, last, "trades are lost: no region and no venue has them");
            self.ledger.mark_lost(&source, &ids);
            self.config.hot.count_lost(source.venue, trades);
            self.exchange_now.notify_one();
        }
    }

    /// Sends each resolved conflict between two versions of a trade to the scope's writer. Each is sent once, after the
    /// tier has stored the trade.
    async fn send_corrections(&self, scope: &CoveredScope, done: &mut Vec<Conflict>) {
        let mut conflicts = self.ledger.conflicts();
        done.retain(|conflict| conflicts.contains(conflict));
        conflicts.retain(|it| {
            it.is_decided()
                && scope.sources.snapshot().records(&it.kept.source, it.kept.at_us)
                && !done.contains(it)
        });
        for conflict in conflicts {
            let Trade { source, id, .. } = &conflict.kept;
            let stored = scope.store.stored_ids().await.unwrap_or_default();
            if !stored.get(source).is_some_and(|ids| ids.contains(*id)) {
                continue;
            }
            let Ok(Some(mut needed)) = scope.store.ids_needed_for_correction(&conflict).await
            else {
                continue;
            };
            needed.remove(*id);
            let (mut wanted, mut neighbours) =
                (SourceIds::from([(source.clone(), needed)]), Vec::new());
            let fetched = self.fetch(&mut wanted, &mut Destination::Memory(&mut neighbours)).await;
            if fetched.is_ok() && count_ids(&wanted) == 0 {
                self.ledger.apply_corrections(&mut neighbours);
                let refill = Refill::Corrected { conflict: Box::new(conflict.clone()), neighbours };
                done.extend(send_refill(scope, refill).await.ok().map(|()| conflict));
            }
        }
    }
}

/// Sends missing or corrected trades to the scope's writer. The send has a timeout, because the writer accepts them
/// only between batches, and only while it holds the lease.
async fn send_refill(scope: &CoveredScope, refill: Refill) -> Result<(), DestinationBlocked> {
    timeout(scope.grace, scope.refills.send(refill))
        .await
        .ok()
        .and_then(Result::ok)
        .ok_or(DestinationBlocked)
}

fn holes_by_source(coverages: Vec<IdCoverage>) -> SourceIds {
    let with_holes = coverages.into_iter().filter(|it| !it.holes.is_empty());
    with_holes.map(|it| (it.source, it.holes)).collect()
}

fn intersect_ids(wanted: &SourceIds, held: impl Fn(&Source) -> IdSet) -> SourceIds {
    wanted.iter().map(|(source, ids)| (source.clone(), ids.within(&held(source)))).collect()
}

fn count_ids(ids: &SourceIds) -> u64 {
    ids.values().map(IdSet::count).sum()
}
