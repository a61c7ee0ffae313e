//! Drives [`Repairer`] for a feed that has no worker and no other region.

use crate::feed::{Fact, FeedEvent, FeedGap, Via};
use crate::history::{ListedTrades, TradeHistory};
use crate::ids::IdSet;
use crate::model::{IdRange, Source};
use crate::region_updates::{RegionUpdate, Update};
use crate::repairer::{Repairer, VenueRequest};
use crate::session::{EVENTS_MAX, Feed};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// The repair of one source.
#[derive(Default)]
pub struct LoneRepair {
    repairer: Repairer,
    missing: IdSet,
    times_us: BTreeMap<TradeId, Micros>,
}

impl LoneRepair {
    pub fn observe(&mut self, event: &FeedEvent) {
        match event {
            FeedEvent::GapOpened { gap: FeedGap::Trades(ids), .. } => {
                self.missing.insert_range(*ids)
            }
            FeedEvent::GapClosed { gap: FeedGap::Trades(ids), .. } => {
                self.missing.remove_range(*ids)
            }
            FeedEvent::Trade(trade, _) => {
                self.missing.remove(trade.id);
                self.times_us.insert(trade.id, trade.at_us);
            }
            _ => {}
        }
    }

    pub fn next_request(&mut self, now: BootTime) -> Option<VenueRequest> {
        self.repairer.set_missing(now, self.missing.clone(), &IdSet::new());
        self.repairer.next_request(now, |ids: IdRange| {
            let before =
                self.times_us.range(..ids.first).next_back().map_or(Micros::ZERO, |it| *it.1);
            before..=self.times_us.range(ids.last..).next().map_or(Micros::MAX, |it| *it.1)
        })
    }

    /// Returns the updates for the feed, and the verdicts in the form of events.
    pub fn on_listed(
        &mut self,
        now: BootTime,
        source: &Source,
        request: &VenueRequest,
        mut listed: ListedTrades,
    ) -> ([RegionUpdate; 2], Vec<FeedEvent>) {
        let mut ids = self.repairer.on_listed(now, request, &listed);
        self.repairer.accept(now, &mut listed.trades);
        let lost = self.repairer.on_searched(now, &self.missing, true);
        let skipped =
            |ids| FeedEvent::Evidence { source: source.clone(), fact: Fact::NotIssued(ids) };
        let is_lost = |ids| FeedEvent::GapLost { source: source.clone(), ids };
        let verdicts = ids.ranges().map(skipped).chain(lost.ranges().map(is_lost)).collect();
        ids.insert_all(&lost);
        self.missing = self.missing.without(&ids);
        let updates =
            [Update::Trades(listed.trades), Update::Settled { source: source.clone(), ids }];
        (updates.map(|update| RegionUpdate { via: Via::History, update }), verdicts)
    }
}

/// Repairs the gaps of a feed from `history`. Returns the feed's events, with the verdicts among them.
pub fn with_repair(
    feed: &Feed,
    mut events: mpsc::Receiver<FeedEvent>,
    history: impl TradeHistory,
) -> mpsc::Receiver<FeedEvent> {
    let (updates, (out, repaired)) = (feed.updates.clone(), mpsc::channel(EVENTS_MAX));
    let (started, mut repairs) = (Instant::now(), BTreeMap::<Source, LoneRepair>::new());
    let now = move || BootTime::default() + started.elapsed();
    tokio::spawn(async move {
        let mut new = Vec::new();
        while timeout(Duration::from_millis(100), events.recv_many(&mut new, 64)).await != Ok(0) {
            for event in new.drain(..) {
                if let FeedEvent::Trade(crate::model::Trade { source, .. }, _)
                | FeedEvent::GapOpened { source, .. }
                | FeedEvent::GapClosed { source, .. } = &event
                {
                    repairs.entry(source.clone()).or_default().observe(&event);
                }
                out.send(event).await.ok()?;
            }
            for (source, repair) in repairs.iter_mut().filter(|_| events.is_empty()) {
                let Some(request) = repair.next_request(now()) else { continue };
                let listed = history.trades_by_id(source, request.ids, request.times_us.clone());
                let listed = listed.await.unwrap_or_default();
                let (for_feed, verdicts) = repair.on_listed(now(), source, &request, listed);
                for verdict in verdicts {
                    out.send(verdict).await.ok()?;
                }
                for update in for_feed {
                    updates.send(update).await.ok()?;
                }
            }
        }
        Some(())
    });
    repaired
}
