//! Tests of trade replication between regions, with in-memory links and feeds that each test controls.

use super::*;
use crate::ingest::feed::{FeedReport, SymbolReport, Via};
use crate::ingest::history::VenueHistories;
use crate::ingest::model::{BookLevel, Quote, Side, Trade, VenueId};
use crate::ingest::test_util::source;
use crate::replication::access::tests::session;
use crate::replication::peers::tests::peer;
use crate::storage::event_log::{EventLogSettings, MakeWriterMode};
use crate::testkit::fixtures::directive;
use crate::tiers::sources::SourceSet;
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{Clock, TokioClock};
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::net::NoPeers;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_platform::spawn::TokioSpawn;
use tokio::sync::mpsc;

const REGIONS: [&str; 3] = ["eu-west-1", "us-east-1", "us-west-2"];

/// Returns the scope that ingests the test trades.
pub(super) fn scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

fn new_clock() -> Arc<TokioClock> {
    Arc::new(TokioClock::new(WallTime(1_700_000_000_000)))
}

fn quote(bid: i64) -> Quote {
    let level = |price| BookLevel { price, qty: 5 };
    Quote { bid: level(bid), ask: level(bid + 1), price_scale: 1, qty_scale: 8, at_us: Micros(7) }
}

pub(super) fn trade(id: u64) -> Trade {
    let (price_scale, qty_scale, at_us) = (1, 8, id * 10_000);
    let (price, qty, taker) = (1000, 5, Side::Buy);
    Trade {
        source: source(),
        id: TradeId(id),
        price,
        qty,
        price_scale,
        qty_scale,
        taker,
        at_us: Micros(at_us),
    }
}

struct Site {
    hot: Arc<HotTier>,
    session: Arc<SessionState>,
    feed: watch::Sender<Arc<FeedReport>>,
    /// The ids of the trades that other regions pushed.
    pushed_ids: Arc<Mutex<Vec<u64>>>,
    complete_us: Arc<Mutex<u64>>,
}

pub(super) fn feed_of_source(
    report: watch::Receiver<Arc<FeedReport>>,
    updates: mpsc::Sender<RegionUpdate>,
) -> Feed {
    let pairs = watch::Sender::new(Arc::new([(source().symbol, Default::default())].into()));
    Feed { report, updates, pairs }
}

/// Returns a region's hot tier configuration. `home` is the region that the scope's data must stay in, if any.
pub(super) fn hot_config(
    clock: &Arc<TokioClock>,
    region: &str,
    home: Option<&str>,
    feeds: BTreeMap<VenueId, Feed>,
) -> HotTierConfig {
    let session = session();
    session.direct(vec![directive(home)]);
    let platform = Platform {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(1)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    // There are no peers to dial: the tests connect the links themselves.
    let (no_peers, locate) = (Arc::new(NoPeers), Box::new(|_, _| {}));
    let regions = Regions::new(no_peers, clock.clone(), BTreeMap::new(), locate);
    HotTierConfig {
        conflict_policy: ConflictPolicy::default(),
        histories: BTreeMap::new(),
        region: region.into(),
        platform,
        access: Access::new(session.clone(), region.into(), BTreeMap::new()),
        session,
        regions,
        scopes: BTreeMap::from([(scope(), ScopeSources::fixed([source()].into()))]),
        feeds,
        history: Arc::new(VenueHistories(BTreeMap::new())),
        compare_every: COMPARE_EVERY,
        comparison_results: mpsc::unbounded_channel().0,
    }
}

/// Creates a test region, with an existing event log or none. `home` is the region that the scope's data must stay in,
/// if any.
fn site(clock: &Arc<TokioClock>, region: &str, home: Option<&str>, log: Option<&EventLog>) -> Site {
    let feed = watch::Sender::new(Arc::new(FeedReport::default()));
    let (updates, mut updates_rx) = mpsc::channel::<RegionUpdate>(8);
    let own = feed_of_source(feed.subscribe(), updates);
    let config = hot_config(clock, region, home, BTreeMap::from([(VenueId::Kraken, own)]));
    let session = config.session.clone();
    let hot = match log {
        Some(log) => HotTier::open(config, log).unwrap(),
        None => HotTier::empty(config),
    };
    let (pushed_ids, complete_us) =
        (Arc::<Mutex<Vec<u64>>>::default(), Arc::<Mutex<u64>>::default());
    let (stored, ids, complete) = (hot.clone(), pushed_ids.clone(), complete_us.clone());
    tokio::spawn(async move {
        while let Some(RegionUpdate { via, update }) = updates_rx.recv().await {
            match update {
                Update::Trades(trades) | Update::Corrected(trades) => {
                    ids.lock().unwrap().extend(trades.iter().map(|trade| trade.id.0));
                    let event = |trade| FeedEvent::Trade(trade, via.clone());
                    stored.on_stored(&trades.into_iter().map(event).collect::<Vec<_>>());
                }
                Update::Evidence { .. } | Update::Settled { .. } => {}
                Update::Complete { at_us, .. } => *complete.lock().unwrap() = at_us.0,
            }
        }
    });
    Site { hot, session, feed, pushed_ids, complete_us }
}

impl Site {
    fn set_feed_live(&self, alive: bool) {
        let phase = if alive { ConnectionPhase::Live } else { ConnectionPhase::Disconnected };
        self.feed.send_replace(Arc::new(FeedReport { phase, live: true, ..FeedReport::default() }));
    }

    fn set_quote(&self, quote: Quote) {
        let symbol = SymbolReport { quote: Some(quote), ..SymbolReport::default() };
        let symbols = BTreeMap::from([(source().symbol, symbol)]);
        let (venue, phase) = (Some(VenueId::Kraken), ConnectionPhase::Live);
        self.feed.send_replace(Arc::new(FeedReport {
            venue,
            phase,
            symbols,
            ..Default::default()
        }));
    }

    fn receive_trade(&self, id: u64) {
        self.hot.on_stored(&[FeedEvent::Trade(trade(id), Via::Feed)]);
    }

    fn view(&self) -> StreamView {
        self.hot.read(&source(), None, usize::MAX).unwrap()
    }
}

fn link_sites(a: &Site, b: &Site) {
    let (one, other) = Duplex::pair(64);
    for (here, there, end) in [(a, b, one), (b, a, other)] {
        let (hot, region) = (here.hot.clone(), there.hot.config.region.clone());
        tokio::spawn(async move { link::run(&hot, VenueId::Kraken, &region, end).await });
    }
}

async fn three_regions(home: Option<&str>) -> [Site; 3] {
    let clock = new_clock();
    let sites = REGIONS.map(|region| site(&clock, region, home, None));
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (at, site) in sites.iter().enumerate() {
        site.set_feed_live(true);
        for (other, region) in REGIONS.iter().enumerate().filter(|(other, _)| *other != at) {
            let regions = &site.hot.config.regions;
            let number = regions.register(&scope(), &peer(region));
            // The round-trip time grows with the distance between two regions in the list.
            let round_trip = Duration::from_millis(70 * at.abs_diff(other) as u64);
            let sent = BootTime(clock.boot().0 - u64::try_from(round_trip.as_nanos()).unwrap());
            regions.record_probe(number, sent, true);
        }
    }
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        link_sites(&sites[a], &sites[b]);
    }
    sites
}

#[tokio::test(start_paused = true)]
async fn regions_that_lost_different_trades_end_with_all_of_them() {
    let sites = three_regions(None).await;
    let mut lost = 0;
    for id in 1..=2000u64 {
        for (at, site) in sites.iter().enumerate() {
            // Each region in turn misses every fifth trade. Only one region receives the last five.
            let missed = if id > 1995 { at != 1 } else { id % 5 == 0 && id / 5 % 3 == at as u64 };
            lost += usize::from(missed);
            if !missed {
                site.receive_trade(id);
            }
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut pushed_ids = 0;
    for site in &sites {
        let view = site.view();
        assert_eq!((view.trades.len(), view.missing), (2000, vec![]), "{}", site.hot.config.region);
        pushed_ids += site.pushed_ids.lock().unwrap().len();
    }
    assert_eq!(pushed_ids, lost, "only missing trades are pushed");
}

#[tokio::test(start_paused = true)]
async fn first_trade_of_an_added_pair_is_shared_within_the_lag_target() {
    let sites = three_regions(None).await;
    for (sources, wait_ms) in [(BTreeSet::new(), 2_100), ([source()].into(), 50)] {
        for site in &sites {
            let set = SourceSet::new(sources.clone(), Default::default(), WallTime(0));
            site.hot.config.scopes[&scope()].set(set);
            site.hot.follow_scopes();
        }
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
    sites[1].receive_trade(1);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(sites.each_ref().map(|site| site.view().trades.len()), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn region_without_a_feed_gets_trades_and_watermarks_immediately() {
    let [eu, east, west] = three_regions(None).await;
    west.set_feed_live(false);
    tokio::time::sleep(Duration::from_secs(2)).await;
    for id in 1..=500 {
        eu.receive_trade(id);
        east.receive_trade(id);
        let at_us = id * 10_000;
        east.hot.on_stored(&[FeedEvent::Watermark { source: source(), at_us: Micros(at_us) }]);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!(west.view().last_id, Some(TradeId(id)), "the nearest does not wait");
    }
    assert_eq!(west.view().trades.len(), 500);
    assert!(west.view().trades.iter().all(|heard| heard.via == Via::Region("us-east-1".into())));
    assert_eq!(*west.complete_us.lock().unwrap(), 5_000_000);
    assert_eq!(west.pushed_ids.lock().unwrap().len(), 500, "only the nearest region pushes");
}

#[tokio::test(start_paused = true)]
async fn region_without_a_book_serves_peer_quotes_until_they_expire() {
    let [eu, east, west] = three_regions(None).await;
    eu.set_quote(quote(100));
    east.set_quote(quote(200));
    west.set_feed_live(false);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(east.hot.quote(&source()), Some((quote(200), Via::Feed)));
    east.set_quote(quote(300));
    tokio::time::sleep(Duration::from_millis(10)).await;
    let from_east = Some((quote(300), Via::Region("us-east-1".into())));
    assert_eq!(west.hot.quote(&source()), from_east);
    east.set_feed_live(false);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(west.hot.quote(&source()), from_east, "the quote has not expired yet");
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_ne!(west.hot.quote(&source()), from_east);
    west.set_quote(quote(400));
    assert_eq!(west.hot.quote(&source()), Some((quote(400), Via::Feed)));
}

#[tokio::test(start_paused = true)]
async fn quotes_come_from_the_hot_scopes_holder() {
    let [eu, east, west] = three_regions(None).await;
    for (site, bid) in [(&eu, 100), (&east, 200), (&west, 300)] {
        site.set_quote(quote(bid));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(west.hot.quote(&source()), Some((quote(300), Via::Feed)));
    let served_by = |rev, region: &str| {
        let (upstream, token) = (Some(region.into()), Default::default());
        let (scope, want) =
            (ScopeId::new(Tier::Hot, REGIONS[2]), Want::Replica { upstream, token });
        west.session.direct(vec![Directive { scope, rev, want, ..directive(None) }]);
    };
    for (rev, region, bid) in [(2, REGIONS[0], 100), (3, REGIONS[1], 200), (4, REGIONS[2], 300)] {
        served_by(rev, region);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (served, _) = west.hot.quote(&source()).unwrap();
        assert_eq!(served, quote(bid), "{region}");
    }
}

#[tokio::test(start_paused = true)]
async fn venues_rank_by_freshness_reliability_delay_and_priority() {
    let clock = new_clock();
    let venues = [VenueId::Kraken, VenueId::Binance, VenueId::Coinbase, VenueId::Okx];
    let sources = venues.map(|venue| Source { venue, ..source() });
    let senders = venues.map(|_| watch::Sender::new(Arc::new(FeedReport::default())));
    let feed = |(venue, sender): (VenueId, &watch::Sender<_>)| {
        (venue, feed_of_source(sender.subscribe(), mpsc::channel(1).0))
    };
    let feeds = venues.into_iter().zip(&senders).map(feed).collect();
    let hot = HotTier::empty(hot_config(&clock, REGIONS[0], None, feeds));
    let report = |secs_ago: u64, unverified_for: u64, valid: bool| {
        let level = BookLevel { price: 10, qty: 5 };
        let at_us = 1_700_000_000_000_000 - secs_ago * 1_000_000;
        let quote =
            Quote { bid: level, ask: level, price_scale: 1, qty_scale: 8, at_us: Micros(at_us) };
        let (last_quote, unverified_for) = (Some(quote), Duration::from_secs(unverified_for));
        let quote = last_quote.filter(|_| valid);
        let symbol = SymbolReport { quote, last_quote, unverified_for, ..SymbolReport::default() };
        let symbols = BTreeMap::from([(source().symbol, symbol)]);
        Arc::new(FeedReport { symbols, ..FeedReport::default() })
    };
    let best = || -> Vec<(&str, bool)> {
        let all = hot.ranked_quotes(sources.to_vec()).into_iter();
        all.map(|(of, offer)| (of.venue.as_str(), offer.unwrap().stale.is_some())).collect()
    };
    let [kraken, binance, coinbase, okx] = senders;
    for feed in [&kraken, &binance, &coinbase, &okx] {
        feed.send_replace(report(1, 0, true));
    }
    let all = [("kraken", false), ("okx", false), ("binance", false), ("coinbase", false)];
    assert_eq!(best(), all);
    kraken.send_replace(report(1, 40, true)); // Kraken's order book was unverified for 40 s of the last five minutes.
    okx.send_replace(report(61, 0, true)); // OKX's order book has not changed for over a minute.
    coinbase.send_replace(report(1, 0, false)); // Coinbase's order book is currently unverified.
    let all = [("binance", false), ("kraken", false), ("okx", false), ("coinbase", true)];
    assert_eq!(best(), all, "an idle book ranks lower and is not stale");

    // Equally reliable venues are ranked by delay.
    let comes_after = |feed: &watch::Sender<_>, off_ms: i64, ms: i64| {
        let delay_us = Some((off_ms + ms) * 1_000);
        feed.send_replace(Arc::new(FeedReport { delay_us, ..(*report(1, 0, true)).clone() }));
    };
    let first_of = |off_ms, [k, b, c, o]: [i64; 4]| {
        comes_after(&kraken, off_ms, k);
        comes_after(&binance, off_ms, b);
        comes_after(&coinbase, off_ms, c);
        comes_after(&okx, off_ms, o);
        best()[0]
    };
    assert_eq!(first_of(0, [120, 180, 190, 80]), ("okx", false));
    assert_eq!(first_of(0, [90, 180, 190, 140]), ("okx", false), "a small advantage is ignored");
    assert_eq!(first_of(0, [90, 180, 190, 160]), ("kraken", false));
    // One slow venue does not indicate a local clock error, but the same offset at all venues does.
    assert_eq!(first_of(0, [9_000, 190, 40, 40]), ("okx", false));
    assert_eq!(hot.clock_error_us(), 0);
    assert_eq!(first_of(8_000, [40, 40, 40, 40]), ("okx", false));
    assert_eq!(hot.clock_error_us(), 8_040_000);
    assert_eq!(first_of(-12_000, [40, 40, 40, 40]), ("okx", true), "stale from the clock error");
}

#[tokio::test(start_paused = true)]
async fn resident_trades_are_not_replicated() {
    let [eu, east, west] = three_regions(Some("eu-west-1")).await;
    east.set_feed_live(false);
    for id in 1..=20 {
        eu.receive_trade(id);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    for site in [&east, &west] {
        assert!(site.view().last_id.is_none(), "{}", site.hot.config.region);
        assert!(site.pushed_ids.lock().unwrap().is_empty());
    }
    assert!(eu.hot.check_residency(&source(), "eu-west-1").is_ok());
    assert!(eu.hot.check_residency(&source(), "us-east-1").is_err());
}

/// Returns an event log of `count` trades, in small segments so that opening it loads only a few into memory.
async fn log_of(count: u64) -> EventLog {
    log_on(Arc::new(SimDisk::new()), count).await
}

async fn log_on(disk: Arc<SimDisk>, count: u64) -> EventLog {
    let usual = EventLogSettings::new("queue", Owner([7; 16]));
    let settings = EventLogSettings { segment_bytes: 4096, ..usual };
    let clock = new_clock();
    let driver: MakeWriterMode = Arc::new(|| WriterMode::Thread);
    let event_log = EventLog::open(clock, disk, settings, driver).unwrap();
    for id in 1..=count {
        event_log.append(&[FeedEvent::Trade(trade(id), Via::Feed)]).await.unwrap();
    }
    event_log
}

#[tokio::test]
async fn unreadable_event_log_fails_a_read_of_evicted_trades() {
    let disk = Arc::new(SimDisk::new());
    let log = log_on(disk.clone(), 600).await;
    let east = site(&new_clock(), "us-east-1", None, Some(&log));
    disk.crash(cryptorun_platform::disk::CrashSurvival::Everything);
    assert!(east.hot.read_with_evicted(&source(), TradeId::ZERO, 600).await.is_err());
    assert_eq!(
        east.hot.read_with_evicted(&source(), TradeId(598), 5).await.unwrap().trades.len(),
        2
    );
}

#[tokio::test]
async fn evicted_trades_are_read_from_the_event_log() {
    let clock = new_clock();
    let all = log_of(600).await;
    let east = site(&clock, "us-east-1", None, Some(&all));
    assert!(east.view().count < 200, "{} in memory", east.view().count);
    let ids = async |after, limit| {
        let view = east.hot.read_with_evicted(&source(), after, limit).await.unwrap();
        view.trades.iter().map(|received| received.trade.id).collect::<Vec<_>>()
    };
    assert_eq!(ids(TradeId::ZERO, 5).await, [1, 2, 3, 4, 5]);
    assert!(ids(TradeId::ZERO, 0).await.is_empty());
    assert_eq!(ids(TradeId(99), 600).await, (100..=600).collect::<Vec<_>>());
    assert_eq!(ids(TradeId(598), 5).await, [599, 600]);
}

#[test]
fn messages_round_trip_and_malformed_ones_are_rejected() {
    use super::message::LinkMessage;
    use crate::storage::codec::{decode, encode};
    let ids = vec![IdRange { first: TradeId::ZERO, last: TradeId(70_000_000) }];
    let sources = vec![SourceState { source: source(), ids }];
    let state = LinkState { after_ms: 110, sources };
    for message in [
        LinkMessage::State(state),
        LinkMessage::Have(vec![0, 7, 5]),
        LinkMessage::Trades(vec![trade(7), trade(8)]),
        LinkMessage::Complete { source: source(), at_us: Micros(9) },
        LinkMessage::Quotes(vec![]),
    ] {
        let bytes = encode(&message);
        assert_eq!(decode(&bytes).as_ref(), Ok(&message));
        assert!(decode::<LinkMessage>(&bytes[..bytes.len() - 1]).is_err());
        assert!(decode::<LinkMessage>(&[&bytes[..], &[0]].concat()).is_err());
    }
}
