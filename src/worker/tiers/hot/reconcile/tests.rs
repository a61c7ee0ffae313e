//! Tests of the comparison between connected regions whose event logs differ.

use super::*;
use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::history::{HistoryError, ListedTrades, TradeHistory};
use crate::ingest::model::{Trade, VenueId};
use crate::ingest::region_updates::{RegionUpdate, Update};
use crate::ingest::test_util::source;
use crate::replication::peers::Regions;
use crate::replication::peers::tests::peer;
use crate::storage::event_log::{EventLog, EventLogSettings, MakeWriterMode};
use crate::tiers::hot::HotTierConfig;
use crate::tiers::hot::tests::feed_of_source;
use crate::tiers::hot::tests::{hot_config, scope, trade};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::net::{CallError, Peers};
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use tokio::sync::mpsc;

const REGIONS: [&str; 3] = ["eu-west-1", "us-east-1", "us-west-2"];

/// In-memory connections from one region to the others, which are numbered in the order of [`REGIONS`].
struct InMemoryPeers {
    own_index: usize,
    all: Arc<OnceLock<Vec<Arc<HotTier>>>>,
}

#[async_trait]
impl Peers for InMemoryPeers {
    async fn call(&self, _: u64, _: u8, _: Bytes, _: Duration) -> Result<Bytes, CallError> {
        Err(CallError::Unreachable)
    }

    async fn stream(&self, to: u64, _: u8) -> Result<Duplex, CallError> {
        let other = self.all.get().and_then(|all| all.get(to as usize - 1));
        let other = other.ok_or(CallError::Unreachable)?.clone();
        let (near, far) = Duplex::pair(4);
        let from = RegionName::from(REGIONS[self.own_index]);
        tokio::spawn(async move { other.accept_comparison(&from, far).await });
        Ok(near)
    }
}

/// A fake venue history that lists these trades.
struct FakeHistory(Vec<Trade>);

#[async_trait]
impl TradeHistory for FakeHistory {
    async fn trades(
        &self,
        _: &Source,
        from_us: Micros,
        to_us: Micros,
    ) -> Result<Vec<Trade>, HistoryError> {
        let within = |trade: &&Trade| (from_us..to_us).contains(&trade.at_us);
        Ok(self.0.iter().filter(within).cloned().collect())
    }

    async fn trades_by_id(
        &self,
        _: &Source,
        ids: IdRange,
        _: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError> {
        let trades = self.0.iter().filter(|trade| ids.contains(trade.id)).cloned().collect();
        Ok(ListedTrades { trades, ..ListedTrades::default() })
    }
}

struct Site {
    hot: Arc<HotTier>,
    log: EventLog,
    results: mpsc::UnboundedReceiver<ComparedTrades>,
}

/// Starts three regions whose logs hold the trades that `has(region, id)` returns, the first ten of them twice.
async fn three_regions(
    count: u64,
    listed: Vec<Trade>,
    has: impl Fn(usize, u64) -> Option<Trade>,
) -> Vec<Site> {
    let clock = Arc::new(TokioClock::new(WallTime(1_700_000_000_000)));
    let history: Arc<dyn TradeHistory> = Arc::new(FakeHistory(listed));
    let (all, mut sites) = (Arc::new(OnceLock::new()), Vec::new());
    for (own_index, region) in REGIONS.into_iter().enumerate() {
        let driver: MakeWriterMode = Arc::new(|| WriterMode::Task {
            spawn: Arc::new(TokioSpawn),
            sync_delay: Arc::new(|| Duration::ZERO),
        });
        let settings = EventLogSettings::new("queue", Owner([7; 16]));
        let log =
            EventLog::open(clock.clone(), Arc::new(SimDisk::new()), settings, driver).unwrap();
        let own = |trade| FeedEvent::Trade(trade, Via::Feed);
        let events: Vec<_> = (1..=count).filter_map(|id| has(own_index, id)).map(own).collect();
        log.append(&events).await.unwrap();
        log.append(&events[..10]).await.unwrap();
        let (updates, mut updates_rx) = mpsc::channel::<RegionUpdate>(8);
        let feed = feed_of_source(watch::Sender::default().subscribe(), updates);
        let peers = Arc::new(InMemoryPeers { own_index, all: all.clone() });
        let regions = Regions::new(peers, clock.clone(), BTreeMap::new(), Box::new(|_, _| {}));
        for region in REGIONS {
            regions.register(&scope(), &peer(region));
        }
        let (comparison_results, results) = mpsc::unbounded_channel();
        let feeds = BTreeMap::from([(VenueId::Kraken, feed)]);
        let usual = hot_config(&clock, region, None, feeds);
        let config =
            HotTierConfig { regions, history: history.clone(), comparison_results, ..usual };
        let hot = HotTier::open(config, &log).unwrap();
        let (stored, to) = (hot.clone(), log.clone());
        tokio::spawn(async move {
            while let Some(RegionUpdate { via, update }) = updates_rx.recv().await {
                let Update::Corrected(trades) = update else {
                    panic!("only corrections are expected")
                };
                let event = |trade| FeedEvent::Trade(trade, via.clone());
                let events: Vec<_> = trades.into_iter().map(event).collect();
                to.append(&events).await.unwrap();
                stored.on_stored(&events);
            }
        });
        // Stands in for the repair, which fetches what the ledger lacks.
        let (repaired, to) = (hot.clone(), log.clone());
        tokio::spawn(async move {
            loop {
                repaired.difference_found().await;
                let missing = repaired
                    .ledger()
                    .received(&source())
                    .missing_in(IdRange { first: TradeId(1), last: TradeId(count) });
                let ids = missing.into_iter().flat_map(|it| it.first.0..=it.last.0);
                let events: Vec<_> =
                    ids.map(|id| FeedEvent::Trade(trade(id), Via::History)).collect();
                to.append(&events).await.unwrap();
                repaired.on_stored(&events);
            }
        });
        sites.push(Site { hot, log, results });
    }
    assert!(all.set(sites.iter().map(|site| site.hot.clone()).collect()).is_ok());
    tokio::time::sleep(Duration::from_secs(11)).await; // Wait until the trades are old enough to be compared.
    sites
}

impl Site {
    /// Returns the trades in the event log, with the last version of each id.
    fn stored_trades(&self) -> BTreeMap<u64, Trade> {
        let (mut all, mut at) = (BTreeMap::new(), Default::default());
        loop {
            let (events, next) = self.log.read(at).unwrap();
            if next == at {
                return all;
            }
            at = next;
            for event in events {
                if let FeedEvent::Trade(trade, _) = event {
                    all.insert(trade.id.0, trade);
                }
            }
        }
    }

    async fn compare(&mut self) -> ComparedTrades {
        self.hot.begin_comparing();
        self.hot.begin_comparing(); // This second call has no effect, because a comparison run is already in progress.
        self.results.recv().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn comparison_reports_all_gaps_and_sends_no_trade() {
    assert_regions_converge::<6_000>().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "with --release: a million trades"]
async fn a_million_trades_cost_no_more_to_compare() {
    assert_regions_converge::<1_000_000>().await;
}

async fn assert_regions_converge<const COUNT: u64>() {
    // Ten gaps of 100 ids rotate through the regions, and one trade exists only in the last region.
    let has = |at: usize, id: u64| {
        let lost = id < COUNT && id % (COUNT / 10) < 100 && id / (COUNT / 10) % 3 == at as u64;
        (!lost && (id != COUNT / 4 * 3 || at == 2)).then(|| trade(id))
    };
    let mut sites = three_regions(COUNT, vec![], has).await;
    let found = sites[0].compare().await;
    tokio::time::sleep(POLL_INTERVAL).await; // The run does not wait for the other regions' repairs.
    for site in &sites {
        let has = site.stored_trades();
        let missing: Vec<u64> = (1..=COUNT).filter(|id| !has.contains_key(id)).collect();
        assert_eq!(missing, [0u64; 0], "{}", site.hot.config.region);
    }
    let lost: u64 =
        (0..3).flat_map(|at| (1..=COUNT).filter(move |id| has(at, *id).is_none())).count() as u64;
    assert_eq!((found.received + found.sent, found.conflicts), (lost, 0), "{found}");
    assert!(found.bytes < 3_000, "{found}");
    let again = sites[1].compare().await;
    assert_eq!((again.received, again.sent, again.conflicts), (0, 0, 0), "{again}");
    assert_eq!(again.compared, COUNT);
    assert!(again.bytes < 1_000, "{again}");
}

#[tokio::test(start_paused = true)]
async fn venue_version_wins_a_conflict_in_every_region() {
    let corrupted = |id| Trade { price: 7, at_us: trade(id).at_us + Micros(1), ..trade(id) };
    // The venue lists trade 500 but not trade 900, for which the later version wins.
    let has = |at: usize, id: u64| {
        Some(if at == 1 && [500, 900].contains(&id) { corrupted(id) } else { trade(id) })
    };
    let mut sites = three_regions(1_000, vec![trade(500)], has).await;
    let found = sites[0].compare().await;
    assert_eq!((found.received, found.sent), (0, 0), "nothing was missing");
    assert!(found.conflicts >= 2 && found.is_within_limits(), "{found}");
    assert!(found.named[0].contains("500") && found.named[0].contains("us-east-1"), "{found}");
    let again = sites[0].compare().await;
    let third = sites[1].compare().await;
    assert_eq!((again.conflicts, third.conflicts), (0, 0), "{again} {third}");
    for site in &sites {
        let all = site.stored_trades();
        let region = site.hot.region();
        assert_eq!((&all[&500], &all[&900]), (&trade(500), &corrupted(900)), "{region}");
        let last = site.hot.read(&source(), Some(TradeId(899)), 1).unwrap().trades.remove(0).trade;
        assert_eq!(last, corrupted(900));
    }
}

#[tokio::test(start_paused = true)]
async fn each_pair_of_regions_compares_once_per_interval() {
    let mut sites =
        three_regions(100, vec![], |at, id| (at != 1 || id != 50).then(|| trade(id))).await;
    let stop = CancellationToken::new();
    for site in &sites {
        tokio::spawn(site.hot.clone().run_anti_entropy(stop.clone()));
    }
    tokio::time::sleep(COMPARISON_INTERVAL + COMPARISON_INTERVAL / 4).await;
    assert_eq!(sites[0].results.try_recv().unwrap().sent, 1);
    let second = sites[1].results.try_recv().unwrap();
    assert_eq!(second.with, [RegionName::from("us-west-2")], "the first is already compared");
    assert!(sites[2].results.try_recv().is_err());
    stop.cancel();
    let lone = InMemoryPeers { own_index: 0, all: Arc::default() };
    assert!(lone.stream(1, 0).await.is_err());
}
