//! The exchange of venue facts between regions.
//!
//! Sharing facts lets a region that cannot reach a venue confirm that a pair has had no new trades, and spreads the
//! venue requests over the regions.

use super::CoverageTracker;
use crate::ingest::feed::Fact;
use crate::replication::protocol::VENUE_FACTS;
use crate::storage::codec::{decode, encode};
use crate::tiers::ledger::facts::VenueFactsPage;
use futures_util::future::join_all;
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

    /// Tells the feeds where the venues restarted their numbering.
    async fn send_numbering_to_feeds(&self) {
        let began = self.ledger.series_starts();
        let resume =
            if began.is_empty() { BTreeMap::new() } else { self.config.hot.resume_points() };
        for (source, first) in began {
            if resume.get(&source).is_none_or(|it| it.last.id < first.id) {
                self.config.hot.send_venue_fact_to_feed(source, Fact::SeriesBegan(first)).await;
            }
        }
    }
}
