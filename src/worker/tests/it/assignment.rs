//! Tests of three workers whose pairs change while they run. The truth is the fake venue's list of trades.

use cryptorun_core::model::config::market::{Assignment, Listing, Market};
use cryptorun_core::model::universe::{UniverseRule, UniverseSpan};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::CoverageState;
use cryptorun_worker::app::assignment::RELOAD_STAGGER;
use cryptorun_worker::ingest::feed::{Fact, FeedEvent};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::IdRange;
use cryptorun_worker::query::minutes::{self, ServedMinutes};
use cryptorun_worker::replication::access::UNDECLARED_REGION;
use cryptorun_worker::testkit::{
    EAST, EU, REGIONS, START_MS, TestWorkers, WEST, cold, source, warm,
};
use cryptorun_worker::tiers::coverage::StoredIds;
use cryptorun_worker::tiers::warm::candle::CandleState;

const BTC: &str = "BTC/USD";
const SOL: &str = "SOL/USD";
const BOTH: [&str; 2] = [BTC, SOL];

/// Sends a region an assignment in which a rule currently selects `symbols` for both scopes.
fn assign(lab: &TestWorkers, region: &str, symbols: &[&str]) {
    let rule = UniverseRule { patterns: ["*/USD".parse().unwrap()].into(), ..Default::default() };
    let listing =
        Listing { venues: ["kraken".to_owned()].into(), rule: Some(rule), ..Listing::default() };
    let span = |symbol: &&str| UniverseSpan {
        venue: "kraken".to_owned(),
        symbol: symbol.parse().unwrap(),
        since: lab.now(),
        until: None,
        ended_by: None,
    };
    let scopes = [warm(), cold()];
    lab.site(region).shared.session.set_assignment(Assignment {
        version: lab.now().0,
        scopes: scopes.clone().into(),
        market: Market {
            scopes: scopes.clone().map(|id| (id, listing.clone())).into(),
            ..Market::default()
        },
        universe: scopes.map(|id| (id, symbols.iter().map(span).collect())).into(),
        ..Assignment::default()
    });
}

pub fn assign_all(lab: &TestWorkers, symbols: &[&str]) {
    REGIONS.iter().for_each(|region| assign(lab, region, symbols));
}

/// Advances time while both pairs trade. Asserts each second that no check fails and that no scope is stale.
async fn run_healthy(lab: &TestWorkers, seconds: u64) {
    for _ in 0..seconds {
        lab.run(1, &BOTH).await;
        for region in REGIONS {
            let site = lab.site(region);
            for (id, handle) in site.shared.handles.iter() {
                let results = handle.check_results.latest().into_iter();
                let failed: Vec<_> = results.filter(|(_, it)| it.is_failure()).collect();
                assert!(failed.is_empty(), "{region} {id} at {}: {failed:?}", lab.now());
                let staleness = handle.staleness(&site.shared.session);
                assert!(staleness < Millis::secs(15), "{region} {id} is {staleness} old");
            }
            assert!(site.shared.lagging_links().values().all(|is_lagging| !is_lagging));
        }
    }
}

/// Returns the ids of the trades that the venue issued for `SOL` in these seconds of the test.
fn issued(lab: &TestWorkers, seconds: std::ops::Range<u64>) -> IdSet {
    let mut ids = IdSet::new();
    for trade in lab.state().venue_trades.iter().filter(|it| it.source == source(SOL)) {
        if seconds.contains(&((trade.at_us.wall().0 - START_MS) / 1000)) {
            ids.insert(trade.id);
        }
    }
    ids
}

/// Returns the ids of `SOL` in a region's candles and in its tables.
async fn stored(lab: &TestWorkers, region: &str) -> [IdSet; 2] {
    let site = lab.site(region);
    let both = [site.candles().stored_ids().await, site.tables().cold.versions.stored_ids().await];
    both.map(|ids| ids.unwrap().remove(&source(SOL)).unwrap_or_default())
}

async fn served(lab: &TestWorkers, region: &str) -> ServedMinutes {
    let site = lab.site(region);
    minutes::latest(
        &site.shared,
        site.candles(),
        &source(SOL),
        Micros::ZERO..Micros::MAX,
        100,
        false,
    )
    .await
    .unwrap()
}

/// Returns the bytes of a region's event log that its slowest scope has not acknowledged.
fn backlog(lab: &TestWorkers, region: &str) -> u64 {
    lab.site(region).shared.log.backlog_bytes().into_values().max().unwrap()
}

async fn start(symbols: &str) -> TestWorkers {
    let lab = TestWorkers::start_three_with_hourly_scrub([symbols; 3]);
    lab.run(10, &BOTH).await;
    lab
}

#[tokio::test(start_paused = true)]
async fn added_pair_is_recorded_from_the_first_region_that_follows_it() {
    let lab = start(BTC).await;
    let tokens = || {
        lab.site(EAST)
            .shared
            .handles
            .values()
            .map(|it| it.sink.view().highest_token)
            .collect::<Vec<_>>()
    };
    let before = tokens();
    for region in [EU, WEST, EAST] {
        assign(&lab, region, &BOTH);
        run_healthy(&lab, 10).await;
    }
    run_healthy(&lab, 120).await;
    for region in REGIONS {
        for ids in stored(&lab, region).await {
            assert!(issued(&lab, 11..140).without(&ids).is_empty(), "{region}: {ids:?}");
        }
        assert!(backlog(&lab, region) < 5_000, "{region}: {}", backlog(&lab, region));
    }
    assert_eq!(tokens(), before);
}

#[tokio::test(start_paused = true)]
async fn removed_pair_is_recorded_to_the_end_of_its_minute_even_across_a_failover() {
    let lab = start("BTC/USD, SOL/USD").await;
    assign_all(&lab, &BOTH);
    run_healthy(&lab, 60).await;
    assign_all(&lab, &[BTC]);
    run_healthy(&lab, 20).await;
    lab.restart(WEST, "BTC/USD, SOL/USD", |_| {}).await;
    lab.run(10, &BOTH).await;
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, WEST));
    lab.run(10, &BOTH).await;
    run_healthy(&lab, 60).await;
    for region in REGIONS {
        assert_eq!(stored(&lab, region).await, [issued(&lab, 0..120), issued(&lab, 0..120)]);
        let (last, _) = served(&lab, region).await.rows.pop().unwrap();
        assert_eq!(
            (last.state != CandleState::Open, last.trades),
            (true, issued(&lab, 60..120).count())
        );
        let site = lab.site(region);
        let row = site.candles().query(|store| store.newest(1)).await.unwrap().pop().unwrap();
        assert!(row.source == source(SOL) && row.complete, "{row:?}");
        assert_eq!(*site.shared.hot.sources(), [source(BTC)].into());
        assert_eq!(site.handle(&warm()).sink.view().proofs.get(&source(SOL)), None);
        assert!(
            site.shared.coverage.report().await.unwrap().iter().all(|(it, _)| *it == source(BTC))
        );
        assert!(backlog(&lab, region) < 5_000, "{region}: {}", backlog(&lab, region));
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_learns_of_a_removal_in_a_later_minute_stops_waiting_for_those_trades() {
    let lab = start("BTC/USD, SOL/USD").await;
    run_healthy(&lab, 48).await;
    [EAST, WEST].iter().for_each(|region| assign(&lab, region, &[BTC]));
    run_healthy(&lab, 4).await;
    assign(&lab, EU, &[BTC]);
    run_healthy(&lab, 300).await;
    assert!(backlog(&lab, EU) > 10_000, "it keeps the trades in case it becomes the holder");
    run_healthy(&lab, 380).await;
    assert!(backlog(&lab, EU) < 5_000, "{}", backlog(&lab, EU));
    assert_eq!(stored(&lab, EU).await, [issued(&lab, 0..60), issued(&lab, 0..60)]);
}

/// Removes `SOL` in the first minute, and adds it back in the fourth. Calls `on_return` before its first new trade.
async fn remove_and_add_back(on_return: impl FnOnce(&TestWorkers)) -> TestWorkers {
    let lab = start("BTC/USD, SOL/USD").await;
    assign_all(&lab, &[BTC]);
    run_healthy(&lab, 190).await;
    assign_all(&lab, &BOTH);
    on_return(&lab);
    run_healthy(&lab, 130).await;
    lab
}

#[tokio::test(start_paused = true)]
async fn short_absence_is_repaired() {
    let lab = remove_and_add_back(|_| {}).await;
    for region in REGIONS {
        for ids in stored(&lab, region).await {
            assert!(issued(&lab, 0..310).without(&ids).is_empty(), "{region}: {ids:?}");
        }
        let rows = served(&lab, region).await.rows;
        assert!(rows[1..5].iter().all(|(row, _)| row.complete && row.trades == 60), "{rows:?}");
    }
}

/// One region's feed declares the absence. The stream's own tests cover when it does.
pub async fn add_back_after_a_long_absence() -> TestWorkers {
    remove_and_add_back(|lab| {
        let last_logged = lab.site(EU).shared.hot.ledger().received(&source(SOL)).last().unwrap();
        let ids = IdRange { first: last_logged + 1, last: issued(lab, 0..201).last().unwrap() };
        let event = FeedEvent::Evidence { source: source(SOL), fact: Fact::NotRecorded(ids) };
        lab.state().send(EU, event);
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn long_absence_is_served_as_not_recorded_in_every_region_and_is_not_repaired() {
    let lab = add_back_after_a_long_absence().await;
    for region in REGIONS {
        for ids in stored(&lab, region).await {
            assert!(ids.within(&issued(&lab, 95..200)).is_empty(), "{region}: {ids:?}");
        }
        let ServedMinutes { rows, proven_to, .. } = served(&lab, region).await;
        let reasons: Vec<_> = rows[1..4].iter().map(|(_, verdict)| verdict.doubt()).collect();
        let not_recorded = Some(UnprovenReason::NotRecorded);
        assert_eq!(reasons, [not_recorded, not_recorded, None], "{region}: {rows:?}");
        assert!(lab.now().since(proven_to.unwrap()) < Millis::secs(10));
        let site = lab.site(region);
        for (_, row) in site.shared.coverage.report().await.unwrap() {
            assert_eq!(row.state, CoverageState::Complete, "{row:?}");
            let claims_absence =
                row.expected.unwrap().first <= issued(&lab, 0..200).last().unwrap().0;
            assert_eq!(claims_absence, row.symbol == BTC, "{row:?}");
        }
        assert_eq!(site.shared.hot.lost(source(SOL).venue), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn scope_without_pairs_is_healthy_and_reports_no_venue() {
    let lab = start(BTC).await;
    assert!(lab.site(EAST).report().await.feeds.keys().eq(["kraken"]));
    assign_all(&lab, &[]);
    run_healthy(&lab, 200).await;
    for region in REGIONS {
        let report = lab.site(region).report().await;
        assert!(report.feeds.is_empty());
        for scope in report.scopes.values() {
            assert!(lab.now().since(scope.watermark) < Millis::secs(15), "{scope:?}");
            assert_eq!(scope.uncovered_symbols.len(), 0);
        }
    }
    assign_all(&lab, &[SOL]);
    run_healthy(&lab, 5).await;
    assert!(lab.site(EAST).report().await.feeds.is_empty(), "it may still be connecting");
    run_healthy(&lab, 30).await;
    assert!(!lab.site(EAST).report().await.feeds["kraken"].live, "the fake feed never is");
    assert!(issued(&lab, 211..230).without(&stored(&lab, EU).await[1]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_removed_or_added_scope_asks_for_a_reload() {
    let lab = TestWorkers::new();
    let mut worker = lab.open(WEST, BTC);
    let _running = worker.start();
    assign(&lab, WEST, &BOTH);
    lab.run(1, &[]).await;
    assert_eq!(*worker.reload_after.borrow(), None);
    let mut assignment = worker.shared.session.watch_assignment().borrow().clone().unwrap();
    (assignment.version, assignment.retired) = (assignment.version + 1, [cold()].into());
    assignment.regions = REGIONS.map(Into::into).into();
    worker.shared.session.set_assignment(assignment);
    lab.run(1, &[]).await;
    assert_eq!(*worker.reload_after.borrow(), Some(RELOAD_STAGGER));
}

#[tokio::test(start_paused = true)]
async fn pair_stays_resident_after_its_scopes_have_dropped_it() {
    let lab = start(BTC).await;
    assign(&lab, EU, &BOTH);
    let mut assignment = lab.site(EU).shared.session.watch_assignment().borrow().clone().unwrap();
    (assignment.version, assignment.resident) = (assignment.version + 1, assignment.scopes.clone());
    lab.site(EU).shared.session.set_assignment(assignment);
    lab.run(10, &BOTH).await;
    let may_go = |to| lab.site(EU).shared.hot.check_residency(&source(SOL), to).is_ok();
    // The pair leaves the scopes, and later returns to scopes without a residency.
    for symbols in [&[BTC][..], &BOTH] {
        assign(&lab, EU, symbols);
        lab.run(200, &BOTH).await;
        assert_eq!([EU, EAST, UNDECLARED_REGION].map(may_go), [true, false, false], "{symbols:?}");
        lab.restart(EU, BTC, |_| {}).await;
        assert_eq!([EAST, UNDECLARED_REGION].map(may_go), [false; 2], "{symbols:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn candles_have_a_taker_volume() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(70, &[BTC]).await;
    let newest = lab.site(WEST).candles().query(|store| store.newest(1)).await.unwrap();
    assert!(newest[0].taker_buy_volume.is_some());
}

#[tokio::test(start_paused = true)]
async fn last_candle_of_a_removed_pair_stays_complete_under_a_new_holder() {
    let lab = start(BTC).await;
    assign_all(&lab, &BOTH);
    lab.run(80, &BOTH).await;
    assign_all(&lab, &[BTC]);
    lab.run(70, &BOTH).await;
    lab.grant(&warm(), WEST);
    lab.run(10, &BOTH).await;
    let last = lab.read_candles(WEST, SOL).await.0.pop().unwrap();
    assert!(last.complete && last.trades == 60, "{last:?}");
}
