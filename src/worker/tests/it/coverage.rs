use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{CoverageState, IdSpan, MissingTrades, SourceCoverage};
use cryptorun_platform::disk::Disk;
use cryptorun_worker::ingest::feed::{FeedEvent, Via};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::{IdRange, Trade};
use cryptorun_worker::scope::conflict::Decider;
use cryptorun_worker::testkit::{EAST, EU, REGIONS, TestWorkers, WEST, cold, source, warm};
use cryptorun_worker::tiers::ledger::Ledger;
use std::time::Duration;
use tokio::time::sleep;

const BTC: &str = "BTC/USD";
const ETH: &str = "ETH/USD";
const BOTH: &str = "BTC/USD, ETH/USD";

async fn coverage(
    lab: &TestWorkers,
    region: &str,
    scope: &ScopeId,
    symbol: &str,
) -> SourceCoverage {
    let rows =
        lab.site(region).shared.coverage.report().await.unwrap().into_iter().map(|(_, row)| row);
    rows.into_iter().find(|row| row.scope == *scope && row.symbol == symbol).unwrap()
}

fn hot_scope(region: &str) -> ScopeId {
    ScopeId::new(Tier::Hot, region)
}

#[tokio::test(start_paused = true)]
async fn holder_with_an_empty_disk_refills_from_other_regions() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.state().is_history_down = true;
    lab.run(90, &[BTC]).await;
    lab.kill(EAST);
    lab.run(50, &[BTC]).await;
    lab.start(EAST, BTC);
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, EAST));
    for _ in 0..20 {
        lab.run(3, &[BTC]).await;
        lab.incomplete_candles(WEST, BTC).await;
    }
    // No later trade follows the last candle, so only the venue can confirm that the candle is complete. The venue
    // lists no trade that the regions lack.
    lab.run(20, &[]).await;
    assert_eq!(coverage(&lab, EAST, &warm(), BTC).await.holes, []);
    lab.state().is_history_down = false;
    lab.run(60, &[]).await;
    lab.assert_matches_venue(BTC).await;
    assert_eq!(coverage(&lab, EAST, &hot_scope(EAST), BTC).await.state, CoverageState::Complete);
}

#[tokio::test(start_paused = true)]
async fn backfill_of_earlier_trades_is_not_reported_as_a_gap() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(60, &[BTC]).await;
    lab.start(EU, BTC);
    let watch = async {
        let mut was_behind = false;
        for _ in 0..3_000 {
            let hot = lab.site(EU).shared.hot;
            was_behind |= !hot.ledger().missing(&source(BTC)).is_empty();
            assert_eq!(hot.read(&source(BTC), None, 1).unwrap().missing, []);
            sleep(Duration::from_millis(10)).await;
        }
        was_behind
    };
    assert!(tokio::join!(watch, lab.run(30, &[BTC])).0, "no backfill was needed");
    assert_eq!(lab.site(EU).shared.hot.ledger().received(&source(BTC)).count(), 90);
}

#[tokio::test(start_paused = true)]
async fn quiet_pairs_earlier_trades_reach_the_holder_in_time() {
    let lab = TestWorkers::start_three(["BTC/USD, ETH/USD"; 3]);
    lab.run(5, &[BTC]).await;
    let long_ago_us = lab.now().micros() - Micros::HOUR;
    let trades: Vec<Trade> =
        (0..5).map(|n| lab.state().issue_trade(source(ETH), long_ago_us + Micros(n))).collect();
    REGIONS.iter().for_each(|region| lab.state().deliver(region, &trades[4..]));
    lab.run(5, &[BTC]).await;
    lab.state().deliver(EU, &trades[..4]);
    lab.run(10, &[BTC]).await;
    assert_eq!(lab.site(EAST).shared.hot.ledger().received(&source(ETH)).count(), 5);
    lab.run(200, &[BTC]).await;
    assert_eq!(REGIONS.map(|region| lab.consistency_error_count(region, "coverage")), [0; 3]);
    lab.assert_matches_venue(ETH).await;
}

#[tokio::test(start_paused = true)]
async fn symbol_omitted_by_the_holder_is_an_unacknowledged_hole() {
    let lab = TestWorkers::start_three([BTC, BOTH, BOTH]);
    lab.run(400, &[BTC, ETH]).await;
    for scope in [warm(), cold()] {
        let found = coverage(&lab, WEST, &scope, ETH).await;
        assert_eq!((found.state, found.holes[0].ids.first), (CoverageState::Repairing, 101));
        assert_eq!(coverage(&lab, WEST, &scope, BTC).await.state, CoverageState::Complete);
        let check = lab.check(WEST, &scope, Check::Coverage);
        assert!(check.cause().ends_with("most of kraken:ETH/USD"));
    }
    let waiting = lab.site(WEST).shared.log.backlog_bytes()["cold/global"];
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, WEST));
    lab.run(80, &[]).await;
    lab.assert_matches_venue(ETH).await;
    assert_eq!(lab.check(EU, &cold(), Check::Coverage), CheckResult::Pass);
    assert!(lab.site(EU).shared.log.backlog_bytes()["cold/global"] < waiting / 2);
}

#[tokio::test(start_paused = true)]
async fn one_late_trade_does_not_exceed_the_recovery_limit() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(70, &[BTC]).await;
    let west = lab.site(WEST).shared;
    let id = lab.state().venue_trades.last().unwrap().id + 1;
    west.hot.on_announced(&[(source(BTC), IdRange { first: id, last: id })]);
    lab.run(2, &[]).await;
    lab.run(40, &[BTC]).await;
    assert!(west.hot.lag(&source(BTC)) >= Duration::from_secs(2));
    let samples = west.service_levels.sample(&west);
    let lag = samples.iter().find(|it| it.objective == Objective::HotLag).unwrap();
    assert_eq!(lag.breached_for, None);
    assert!(lag.last_recovery.is_some_and(|it| it < Millis::secs(15)), "{lag:?}");
}

#[tokio::test(start_paused = true)]
async fn trades_missed_everywhere_are_refetched_or_marked_lost() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(70, &[BTC]).await;
    lab.state().cut_off_regions = REGIONS.into();
    lab.run(40, &[BTC]).await;
    assert_eq!(coverage(&lab, WEST, &hot_scope(WEST), BTC).await.state, CoverageState::Unknown);
    assert!(lab.site(WEST).shared.hot.lag(&source(BTC)) > Duration::from_secs(30));
    lab.state().venue_trades.retain(|trade| !(180..=184).contains(&trade.id.0));
    lab.state().cut_off_regions.clear();
    lab.state().is_history_down = true;
    lab.run(120, &[BTC]).await;
    assert_eq!(lab.site(WEST).shared.hot.lag(&source(BTC)), Duration::ZERO);
    let found = coverage(&lab, WEST, &hot_scope(WEST), BTC).await;
    assert_eq!(found.state, CoverageState::Repairing);
    assert_eq!(found.holes[0].ids, IdSpan { first: 171, last: 210 });
    assert_eq!(lab.incomplete_candles(EU, BTC).await, 1);

    lab.state().is_history_down = false;
    lab.run(150, &[]).await;
    for scope in [hot_scope(EU), warm(), cold()] {
        let found = coverage(&lab, EU, &scope, BTC).await;
        assert_eq!((found.state, found.holes.len()), (CoverageState::Lost, 0), "{found:?}");
        let MissingTrades { ids, from, to } = found.lost[0];
        assert_eq!((ids, to.since(from)), (IdSpan { first: 180, last: 184 }, Millis::secs(6)));
    }
    assert_eq!(lab.incomplete_candles(EU, BTC).await, 1, "the candle with the lost trades");
}

#[tokio::test(start_paused = true)]
async fn comparison_finds_a_trade_that_only_the_ledger_has_and_waits_for_its_repair() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(20, &[BTC]).await;
    lab.state().is_history_down = true;
    let (east, at_us) = (lab.site(EAST).shared, lab.now().micros());
    let trades = [lab.state().issue_trade(source(BTC), at_us)];
    east.hot.on_stored(&[FeedEvent::Trade(trades[0].clone(), Via::Feed)]);
    [WEST, EU].iter().for_each(|region| lab.state().deliver(region, &trades));
    lab.run(20, &[BTC]).await;
    let is_logged = || {
        let (events, _) = east.log.read(Default::default()).unwrap();
        events.iter().any(|it| matches!(it, FeedEvent::Trade(it, _) if *it == trades[0]))
    };
    assert!(!is_logged());
    east.hot.begin_comparing();
    lab.run(20, &[BTC]).await;
    let run = east.hot.comparison();
    let found = run.comparisons.iter().map(|it| (it.progress.borrow().received, it.error.clone()));
    assert_eq!(Vec::from_iter(found), [(1, None), (0, None)]);
    assert!(is_logged());
}

#[tokio::test(start_paused = true)]
async fn trades_of_a_lost_file_are_stored_again() {
    let lab = TestWorkers::start_three([BOTH; 3]);
    lab.run(30, &[BTC, ETH]).await;
    let east = lab.site(EAST);
    let file = east.tables().cold.live_files("trades").await.unwrap().remove(1);
    let path = format!("cold-global/trades/{}", file.path());
    REGIONS.iter().for_each(|region| lab.site(region).disk.remove(path.as_ref()).unwrap());
    let (table, file) = east.tables().confirm_lost(&file.path()).await.unwrap();
    east.tables().cold.pending_losses.add(&table, file);
    lab.run(100, &[]).await;
    lab.assert_matches_venue(BTC).await;
    lab.assert_matches_venue(ETH).await;
}

/// Starts three regions, of which `us-east-1` stores trade 170 with a price that differs from the venue's.
pub(crate) async fn start_with_a_wrong_trade(lab: &TestWorkers) {
    run_until_the_wrong_candle_closes(lab).await;
    lab.run(19, &[BTC]).await;
}

async fn run_until_the_wrong_candle_closes(lab: &TestWorkers) {
    lab.state().scrub_every = Some("1h");
    REGIONS.iter().for_each(|region| lab.start(region, BTC));
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, EAST));
    lab.run(69, &[BTC]).await;
    let at_us = lab.now().micros();
    let wrong =
        Trade { id: TradeId(170), price: 99_999, at_us, ..lab.state().venue_trades[0].clone() };
    let (east, wrong) = (lab.site(EAST).shared, [FeedEvent::Trade(wrong, Via::Feed)]);
    lab.state().cut_off_regions.insert(EAST);
    east.log.append(&wrong).await.unwrap();
    east.hot.on_stored(&wrong);
    lab.run(1, &[BTC]).await;
    lab.state().cut_off_regions.clear();
    lab.run(51, &[BTC]).await;
}

#[tokio::test(start_paused = true)]
async fn a_correction_reaches_the_candles_and_tables_of_every_region() {
    let lab = TestWorkers::new();
    start_with_a_wrong_trade(&lab).await;
    lab.run(120, &[]).await;
    assert_eq!(
        lab.consistency_error_count(WEST, "recompute"),
        1,
        "the replica had the trades compared"
    );
    lab.assert_matches_venue(BTC).await;
    assert_eq!(lab.check(WEST, &warm(), Check::Recompute), CheckResult::Pass);
    let [conflict] = &lab.site(EU).shared.coverage.conflicts()[..] else { panic!("one conflict") };
    assert_eq!((conflict.decided_by, conflict.other.price), (Decider::Venue, 99_999));
}

#[tokio::test(start_paused = true)]
async fn candle_that_differs_from_its_trades_is_not_proven() {
    let lab = TestWorkers::new();
    run_until_the_wrong_candle_closes(&lab).await;
    // No correction can arrive, so the replica keeps the holder's wrong candle.
    lab.state().cut_off_regions.insert(WEST);
    lab.site(WEST).handle(&warm()).validator.as_ref().unwrap().validate().await;
    assert!(lab.check(WEST, &warm(), Check::Recompute).is_failure());
    assert_eq!(lab.incomplete_candles(WEST, BTC).await, 1);
    lab.state().cut_off_regions.clear();
    lab.site(WEST).shared.hot.begin_comparing();
    lab.run(120, &[]).await;
    lab.assert_matches_venue(BTC).await;
}

#[tokio::test(start_paused = true)]
async fn conflict_policy_applies_when_venue_history_is_down() {
    for (rule, decider, is_kept) in [
        ("timestamp_wins", Decider::Timestamp, true),
        ("primary_region_wins, primary_region: us-west-2", Decider::PrimaryRegion, false),
        ("manual_review", Decider::ManualReview, true),
    ] {
        let (lab, file) = (TestWorkers::new(), tempfile::NamedTempFile::new().unwrap());
        let replication = format!("replication: {{ conflict_resolution: {rule} }}");
        std::fs::write(&file, format!("cold: {{ streaming: {{ {replication} }} }}")).unwrap();
        lab.state().yaml = format!("data_sources: {}", file.path().display());
        lab.state().is_history_down = true;
        start_with_a_wrong_trade(&lab).await;
        lab.run(120, &[]).await;
        assert_eq!(lab.site(EU).shared.coverage.conflicts()[0].decided_by, decider);
        assert_eq!(lab.read_candles(WEST, BTC).await.0[1].high == 99_999, is_kept, "{rule}");
    }
}

#[tokio::test(start_paused = true)]
async fn standby_region_follows_symbols_unique_to_the_lost_region() {
    let lab = TestWorkers::new();
    lab.state().yaml = "  hot/us-east-1: {}".to_owned();
    [(EAST, "BTC/USD, ETH/USD, SOL/USD"), (WEST, BTC), (EU, BOTH)]
        .iter()
        .for_each(|(region, it)| lab.start(region, it));
    [warm(), cold(), hot_scope(EAST)].iter().for_each(|scope| lab.grant(scope, EAST));
    lab.run(10, &[BTC, ETH, "SOL/USD"]).await;
    lab.kill(EAST);
    lab.grant(&hot_scope(EAST), WEST);
    lab.run(10, &[BTC, ETH, "SOL/USD"]).await;
    let west = lab.site(WEST).shared.hot;
    assert_eq!(west.read(&source("SOL/USD"), None, 1).unwrap().last_id, Some(TradeId(120)));
    assert!(west.read(&source(ETH), None, 1).is_none(), "the third region still has it");
    lab.grant(&hot_scope(EAST), EU);
    lab.run(15, &[]).await;
    assert!(west.read(&source("SOL/USD"), None, 1).is_none());
}

#[tokio::test(start_paused = true)]
async fn reopened_ledger_keeps_lost_ids_and_never_exceeds_its_log() {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(10, &[BTC]).await;
    let east = lab.site(EAST);
    east.shared.hot.ledger().mark_lost(&source(BTC), &IdSet::span(TradeId(50), TradeId(60)));
    let (btc, reopened) = (source(BTC), || Ledger::open(&east.disk, &east.shared.log).unwrap());
    assert!(reopened().received(&btc).is_empty(), "a saved ledger is not extended from the log");
    east.disk.remove("coverage.json".as_ref()).unwrap();
    assert_eq!(
        reopened().received(&btc),
        IdSet::span(TradeId(101), TradeId(110)),
        "without a file, from the log"
    );
    east.shared.hot.ledger().save(&east.disk).unwrap();
    assert_eq!(reopened().lost(&btc), IdSet::span(TradeId(50), TradeId(60)));
    let empty_log = TestWorkers::new().open(EAST, BTC).shared.log;
    assert!(Ledger::open(&east.disk, &empty_log).unwrap().received(&source(BTC)).is_empty());
}
