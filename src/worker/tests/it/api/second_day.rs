//! Tests of the scan after a restart, a change of the universe, an absence and a partition.

use super::origins::{BTC, LIVE_US, Market};
use super::quality::{factors, get, run_import_job, start_workers};
use super::stream::collect_events;
use super::*;
use crate::assignment::{add_back_after_a_long_absence, assign_all};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandles, DataFactors, DataTrades};
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::model::scope::PartitionWrites;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::time::WallTime;
use cryptorun_worker::testkit::imports::{candle_batch, daily};
use cryptorun_worker::testkit::{START_MS, WEST, source, warm};
use cryptorun_worker::tiers::cold::import::{CandleBatch, ImportJob};

const SOL: &str = "SOL/USD";

#[tokio::test(start_paused = true)]
async fn first_scan_after_a_restart_has_the_history_without_any_peer() {
    let market = Market::start().await;
    market.fetch(9).await;
    let (lab, before) = (&market.lab, factors(&market.lab).await);
    lab.run(3, &[BTC]).await;
    lab.kill(EAST);
    lab.restart(WEST, BTC, |_| {}).await;
    lab.site(WEST).shared.session.set_clock_offset(lab.now(), Duration::ZERO);
    let after = factors(lab).await;
    assert!(before.rsi.is_some() && after.rsi == before.rsi, "{before:?} {after:?}");
}

#[tokio::test(start_paused = true)]
async fn pair_of_another_venue_is_refused() {
    let market = Market::start().await;
    let mut other = market.group(Interval::Hour, LIVE_US - 9 * Micros::HOUR..LIVE_US);
    (other.venue, other.symbol) = ("okx".to_owned(), source(SOL).symbol);
    other.rows.iter_mut().for_each(|it| (it.venue, it.symbol) = ("okx".into(), source(SOL).symbol));
    market.store(1, CandleOrigin::File, vec![other]).await;
    let (api, _folder) = api_of(market.lab.site(EAST).shared);
    for route in ["candles", "trades", "factors", "breaks"] {
        let path = format!("/v1/data/{route}?venues=kraken&symbols=BTC/USD,SOL/USD");
        let (status, text) = get_text(&api, user("ana"), &path).await;
        assert!(status == 400 && text.contains("SOL/USD at kraken"), "{route}: {text}");
    }
    let trades: DataTrades = get(&market.lab, WEST, "/v1/data/trades?venues=okx").await;
    assert_eq!((trades.rows.len(), trades.origin.quality), (0, Some(Quality::Unknown)));
}

#[tokio::test(start_paused = true)]
async fn named_pair_that_has_left_counts_in_age_and_quality() {
    let lab = start_workers(5, &[BTC]).await;
    assign_all(&lab, &[BTC, SOL]);
    lab.run(200, &[BTC, SOL]).await;
    assign_all(&lab, &[BTC]);
    lab.run(400, &[BTC, SOL]).await;
    let origin = async |route: &str, symbols: &str| {
        let path = format!("/v1/data/{route}?since=2m&{symbols}");
        get::<serde_json::Value>(&lab, WEST, &path).await
    };
    for route in ["candles", "trades"] {
        for symbols in ["symbols=BTC/USD,SOL/USD", "symbols=SOL/USD"] {
            let found = origin(route, symbols).await;
            assert!(found["staleness"].as_u64() > Some(300_000), "{route} {symbols}: {found}");
            assert_eq!(found["quality"], "unknown", "{route} {symbols}");
        }
        for symbols in ["symbols=BTC/USD", ""] {
            let found = origin(route, symbols).await;
            assert!(found["staleness"].as_u64().unwrap() < 90_000, "{route} {symbols}: {found}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pair_that_leaves_during_an_outage_is_not_proven_to_its_end() {
    let lab = start_workers(5, &[BTC]).await;
    assign_all(&lab, &[BTC, SOL]);
    lab.run(200, &[BTC, SOL]).await;
    assign_all(&lab, &[BTC]);
    lab.state().is_venue_down = true;
    for silent_s in [50, 100, 150] {
        lab.run(50, &[BTC]).await;
        for route in ["candles", "trades"] {
            let path = format!("/v1/data/{route}?since=5m&symbols=SOL/USD");
            let found = get::<serde_json::Value>(&lab, WEST, &path).await;
            let age_s = found["staleness"].as_u64().unwrap() / 1000;
            assert!((silent_s..silent_s + 90).contains(&age_s), "{route}: {age_s} s old");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_route_follows_the_symbol_map() {
    let lab = TestWorkers::new();
    lab.state().opens_sessions = true;
    lab.state().yaml = "venues: { kraken: { map: { USD: USDC } } }\n".to_owned();
    [EAST, WEST].into_iter().for_each(|region| lab.start(region, "BTC/USD, SOL/USD"));
    [warm(), cold()].iter().for_each(|scope| lab.grant(scope, EAST));
    lab.run(200, &["BTC/USDC", "SOL/USDC"]).await;
    for route in ["candles", "trades", "factors"] {
        for venues in ["", "&venues=kraken"] {
            let path = format!("/v1/data/{route}?symbols=btc-usd{venues}");
            let found = get::<serde_json::Value>(&lab, WEST, &path).await;
            let rows = found["rows"].as_array().unwrap();
            assert!(
                !rows.is_empty() && rows.iter().all(|it| it["symbol"] == "BTC/USDC"),
                "{found}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pair_that_has_left_is_not_ranked() {
    let lab = start_workers(5, &[BTC]).await;
    assign_all(&lab, &[BTC, SOL]);
    lab.run(200, &[BTC, SOL]).await;
    assign_all(&lab, &[BTC]);
    let scan = async |query: &str| {
        get::<DataFactors>(&lab, WEST, &format!("/v1/data/factors?{query}")).await
    };
    for seconds in [3, 300] {
        lab.run(seconds, &[BTC, SOL]).await;
        for order in ["asc", "desc"] {
            let DataFactors { origin, rows } = scan(&format!("sort=price&order={order}")).await;
            let found =
                Vec::from_iter(rows.iter().map(|it| (&*it.symbol, it.current, it.in_universe)));
            assert_eq!(found, [(BTC, Some(true), Some(true)), (SOL, Some(false), Some(false))]);
            assert!(
                origin.quality == rows[0].quality && origin.staleness < Millis::secs(90),
                "{origin:?}"
            );
        }
    }
    let left = scan("status=unfollowed").await;
    assert!(
        left.origin.staleness > Millis::secs(240)
            && left.rows[0].last_trade_age() > Some(Millis::secs(240)),
        "{left:?}"
    );

    let past = scan(&format!("symbols={SOL}&since={}&every=1m", START_MS + 180_000)).await;
    assert_eq!(
        (past.rows[0].time, past.rows[0].in_universe),
        (Some(WallTime(START_MS + 180_000)), Some(true))
    );
    assert!(scan("since=1y").await.origin.warnings[0].contains("survivorship bias"));
    assert_eq!(scan("since=2m&every=1m").await.origin.warnings, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn pair_is_not_in_the_universe_before_its_addition() {
    let lab = start_workers(250, &[BTC]).await;
    let shared = lab.site(WEST).shared;
    let sources = &shared.handles.get(&warm()).unwrap().sources;
    let mut set = (*sources.snapshot()).clone();
    set.changes.added.insert(source(BTC), WallTime(START_MS + 150_000));
    sources.set(set);
    let path = format!("/v1/data/factors?since={}&every=1m", START_MS + 120_000);
    let rows = get::<DataFactors>(&lab, WEST, &path).await.rows;
    assert_eq!([rows[0].in_universe, rows[1].in_universe], [None, Some(true)]);
}

#[tokio::test(start_paused = true)]
async fn returned_pair_is_in_the_universe_before_its_first_trade() {
    let lab = add_back_after_a_long_absence().await;
    // The venue's candles give the absence its prices.
    let (mut group, start_us) = (daily(SOL, 0..1), Micros(START_MS * 1000));
    let minute = |n| TableCandle {
        open_us: start_us + n * Micros::MINUTE,
        high: 9,
        origin: CandleOrigin::Venue,
        ..group.rows[0].clone()
    };
    group.rows = (0..4).map(minute).collect();
    group.interval = Interval::Minute;
    group.covers = Vec::from_iter(Some(start_us..start_us + 4 * Micros::MINUTE));
    let batch = CandleBatch { origin: CandleOrigin::Venue, ..candle_batch(1, vec![group]) };
    run_import_job(&lab, ImportJob::Candles(batch), 3, &[BTC, SOL]).await;

    let shared = lab.site(WEST).shared;
    let sources = &shared.handles.get(&warm()).unwrap().sources;
    let mut set = (*sources.snapshot()).clone();
    // The pair is named, because a rule's members have spans of their own.
    (set.listing, set.spans) = Default::default();
    set.changes.added.insert(source(SOL), WallTime(START_MS + 150_000));
    sources.set(set);
    let path = format!("/v1/data/factors?symbols={SOL}&since={}&every=1m", START_MS + 120_000);
    let rows = get::<DataFactors>(&lab, WEST, &path).await.rows;
    let found = [0, 1].map(|n| (&*rows[n].status, rows[n].in_universe));
    assert_eq!(found, [("unfollowed", Some(false)), ("unfollowed", Some(true))]);
}

#[tokio::test(start_paused = true)]
async fn venues_candles_make_the_scan_fresh_while_trades_are_missing() {
    let market = Market::start().await;
    market.fetch(9).await;
    let lab = &market.lab;
    lab.state().is_history_down = true;
    lab.state().is_venue_down = true;
    lab.run(420, &[BTC]).await;
    lab.state().is_venue_down = false;
    lab.run(130, &[BTC]).await;
    let age = async |route: &str| {
        let body: serde_json::Value = get(lab, WEST, &format!("/v1/data/{route}")).await;
        body["staleness"].as_u64().unwrap() / 1000
    };
    assert!(age("factors").await > 420);

    let gap = LIVE_US + 2 * Micros::MINUTE..lab.now().micros() - Micros::MINUTE;
    let end = market.group(Interval::Minute, gap.start + 8 * Micros::MINUTE..gap.end);
    market.store(2, CandleOrigin::Venue, vec![end]).await;
    assert!(age("candles?since=20m").await > 420, "some of these minutes are still missing");
    market.store(3, CandleOrigin::Venue, vec![market.group(Interval::Minute, gap)]).await;
    let row = factors(lab).await;
    assert!(row.is_current() && row.rsi.is_some() && row.return_1h.is_some(), "{row:?}");
    assert!(age("factors").await < 90 && age("candles?since=20m").await < 90);
    assert!(age("trades").await > 420);
    market.candles(Interval::Minute).await;
}

#[tokio::test(start_paused = true)]
async fn past_factors_and_the_stream_have_the_candles_of_a_fork() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    lab.state().partition_writes = PartitionWrites::Fork;
    lab.run(200, &[BTC]).await;
    lab.state().without_control_plane.insert(EAST);
    let events = collect_events(&lab, EAST, "", 130).await;
    let candles: DataCandles = get(&lab, EAST, "/v1/data/candles?interval=5m").await;
    assert_eq!((&*candles.origin.authority, candles.rows[0].trades), ("fork", Some(300)));
    assert!(events.iter().any(|it| it.0 == "candle" && it.1["trades"] == 300), "{events:?}");
    let end = WallTime(START_MS + 300_000);
    let past: DataFactors = get(&lab, EAST, &format!("/v1/data/factors?as_of={end}")).await;
    assert_eq!((&*past.origin.authority, past.rows[0].as_of), ("fork", end));
}
