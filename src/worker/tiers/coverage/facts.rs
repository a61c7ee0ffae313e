//! Venue facts, and their exchange between regions. A venue fact is something that a venue revealed about a source: its
//! latest trade, ids that it skipped, or the start of a new id series (a restart of its trade numbering).
//!
//! Sharing facts lets a region that cannot reach a venue confirm that a pair has had no new trades, and spreads the
//! venue requests over the regions.

use super::CoverageTracker;
use crate::ingest::feed::{Fact, Latest};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, Trade};
use crate::ingest::sequence::TradeIdAndTime;
use crate::ingest::series;
use crate::replication::protocol::VENUE_FACTS;
use crate::storage::codec::{decode, encode};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The polling interval at startup. It is short because a worker with an empty event log waits until another region has
/// told it how the venues currently number their trades.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between requests for everything that another worker has learned from the venues, not just the changes. That
/// worker may have restarted and reset its change counter.
const FULL_SYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Information from the venue about one source: its latest trade, skipped ids and restarts of the trade numbering.
/// Changes are numbered, so that another region can request only newer ones.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct SourceVenueFacts {
    pub not_issued: IdSet,
    /// The ids from times when the source was not followed, which are not fetched.
    #[serde(default, skip_serializing_if = "IdSet::is_empty")]
    pub not_recorded: IdSet,
    /// The first trade after the venue last restarted its trade numbering, or `None` if it never did.
    pub series: Option<TradeIdAndTime>,
    #[serde(skip)]
    pub latest: Option<Latest>,
    #[serde(skip)]
    numbering_change: u64,
    #[serde(skip)]
    latest_change: u64,
}

/// The response to a `VENUE_FACTS` request for what a worker has learned from the venues. The request carries the
/// `change` number of the previous response, or 0 to get everything.
#[derive(Serialize, Deserialize)]
pub(super) struct VenueFactsPage {
    pub change: u64,
    pub facts: Vec<(Source, Fact)>,
}

impl SourceVenueFacts {
    /// Records what the venue revealed (its latest trade, skipped ids or a numbering restart) as change number
    /// `change`. Returns whether the information was new.
    pub fn apply(&mut self, fact: Fact, change: u64) -> bool {
        match fact {
            Fact::Latest(latest) if Some(latest) > self.latest => {
                (self.latest, self.latest_change) = (Some(latest), change);
                return true;
            }
            Fact::NotIssued(ids) if ids.first <= ids.last && !self.not_issued.contains_all(ids) => {
                self.not_issued.insert_range(ids);
            }
            Fact::NotRecorded(ids)
                if ids.first <= ids.last && !self.not_recorded.contains_all(ids) =>
            {
                self.not_recorded.insert_range(ids);
            }
            // If two first trades are reported for the same restart of the numbering, the earlier trade is correct.
            Fact::SeriesBegan(first)
                if self.series.is_none_or(|known| series_rank(first) > series_rank(known)) =>
            {
                self.series = Some(first);
            }
            _ => return false,
        }
        self.numbering_change = change;
        true
    }

    /// Returns the latest trade, skipped ids and numbering restart that changed after change number `change`. Returns
    /// all of them if `change` is 0.
    pub fn changed_since(&self, change: u64) -> impl Iterator<Item = Fact> {
        let numbering =
            self.not_issued.ranges().map(Fact::NotIssued).chain(self.series.map(Fact::SeriesBegan));
        let numbering = numbering.chain(self.not_recorded.ranges().map(Fact::NotRecorded));
        let latest = self.latest.filter(|_| self.latest_change > change).map(Fact::Latest);
        numbering.filter(move |_| change == 0 || self.numbering_change > change).chain(latest)
    }

    /// Returns whether a trade happened after the venue restarted its numbering, but has an id of the old numbering.
    /// This happens when a worker starts with an empty event log and cannot learn of the restart from another region.
    pub fn is_misnumbered(&self, trade: TradeIdAndTime) -> bool {
        self.series
            .is_some_and(|first| trade.id < series::offset(first.id) && trade.at_us >= first.at_us)
    }

    /// If `trade` is the first after a restart of the venue's numbering, returns that restart and the ids that it
    /// skipped, in case a crash lost the feed's own record of them. `last` is the highest id received before. The id
    /// after `last` still counts as missing until another region or the venue settles whether it exists.
    pub fn facts_implied_by_trade(&self, last: Option<u64>, trade: &Trade) -> Vec<Fact> {
        let known = self.series.map(|first| first.id).max(last).map(series::offset);
        let is_later_series = Some(series::offset(trade.id)) > known;
        let Some(last) = last.filter(|_| is_later_series) else { return Vec::new() };
        let unused = IdSet::span(last + 2, trade.id - 1);
        unused
            .ranges()
            .map(Fact::NotIssued)
            .chain([Fact::SeriesBegan(trade.id_and_time())])
            .collect()
    }
}

fn series_rank(first: TradeIdAndTime) -> impl Ord {
    (series::offset(first.id), std::cmp::Reverse(first.id))
}

impl CoverageTracker {
    /// Waits until another region has sent what it learned from the venues, such as skipped ids and numbering restarts,
    /// and that has been passed to the feeds.
    pub async fn wait_for_venue_facts_from_peer(&self) {
        drop(
            self.has_venue_facts_from_peer
                .subscribe()
                .wait_for(|has_peer_facts| *has_peer_facts)
                .await,
        );
    }

    pub(super) async fn venue_facts_exchange_loop(&self) {
        let (mut changes, mut next_full) = (BTreeMap::<u64, u64>::new(), Instant::now());
        loop {
            if Instant::now() >= next_full {
                (changes, next_full) = (BTreeMap::new(), Instant::now() + FULL_SYNC_INTERVAL);
            }
            let partners = self.config.hot.partner_workers().into_iter();
            let reachable = partners.filter(|(region, _)| {
                !*self.has_venue_facts_from_peer.borrow() || self.config.regions.is_up(region)
            });
            let known = std::mem::take(&mut changes);
            let requests = reachable.map(|(_, peer_id)| {
                self.request_venue_facts(peer_id, known.get(&peer_id).copied())
            });
            let pages: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
            let has_response = !pages.is_empty();
            for (peer_id, VenueFactsPage { change, facts }) in pages {
                changes.insert(peer_id, change);
                for (source, fact) in facts {
                    if self.config.hot.record_venue_fact(&source, fact)
                        && matches!(fact, Fact::Latest(_))
                    {
                        self.config.hot.send_venue_fact_to_feed(source, fact).await;
                    }
                }
            }
            self.send_numbering_to_feeds().await;
            self.has_venue_facts_from_peer.send_if_modified(|has_peer_facts| {
                has_response && !std::mem::replace(has_peer_facts, true)
            });
            let is_starting = !*self.has_venue_facts_from_peer.borrow()
                && self.started.elapsed() < POLL_INTERVAL * 2;
            sleep(if is_starting { STARTUP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    async fn request_venue_facts(
        &self,
        peer_id: u64,
        after: Option<u64>,
    ) -> Option<(u64, VenueFactsPage)> {
        let request = encode(&after.unwrap_or(0));
        let body = self
            .config
            .regions
            .peers
            .call(peer_id, VENUE_FACTS, request, POLL_INTERVAL)
            .await
            .ok()?;
        Some((peer_id, decode(&body).ok()?))
    }

    /// Tells the feeds which ids the venues skipped and where they restarted their numbering, so that the feeds stop
    /// waiting for those ids and use the new numbering.
    async fn send_numbering_to_feeds(&self) {
        let numbered = self.ledger.numbering_facts();
        let resume =
            if numbered.is_empty() { BTreeMap::new() } else { self.config.hot.resume_points() };
        for (source, facts) in numbered {
            let resume = resume.get(&source);
            let gaps: IdSet = resume.iter().flat_map(|it| &it.missing).map(|it| it.ids).collect();
            let series = facts.series.filter(|first| resume.is_none_or(|it| it.last.id < first.id));
            let skipped = gaps.within(&facts.not_issued);
            let absent = gaps.within(&facts.not_recorded);
            let settled =
                skipped.ranges().map(Fact::NotIssued).chain(absent.ranges().map(Fact::NotRecorded));
            for fact in settled.chain(series.map(Fact::SeriesBegan)) {
                self.config.hot.send_venue_fact_to_feed(source.clone(), fact).await;
            }
        }
    }
}
