//! Tests of price breaks in live, fetched and imported history, and of the decisions about them.

use super::fetches::call_as_admin;
use super::origins::{BTC, LIVE_US, Market};
use super::quality::{factors, get};
use super::*;
use cryptorun_archive::breaks::{BreakCause, PriceBreak};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandles, DataOrigin};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::wire::Candles;
use cryptorun_worker::ingest::feed::{Fact, FeedEvent, Latest};
use cryptorun_worker::testkit::{WEST, source};
use serde_json::json;
use std::ops::Range;

const STEP_US: Micros = Micros((LIVE_US.0 / Micros::HOUR.0 - 50) * Micros::HOUR.0);

async fn breaks(lab: &TestWorkers) -> Vec<PriceBreak> {
    get(lab, WEST, "/v1/data/breaks").await
}

async fn decide(lab: &TestWorkers, found: &PriceBreak, verdict: &str) -> u16 {
    let body = json!({ "venue": "kraken", "symbol": BTC, "time": found.time, "verdict": verdict });
    let (status, _) = call_as_admin(lab, EAST, "POST", "breaks", &body).await;
    lab.run(10, &[BTC]).await;
    status
}

/// Returns the times of the marked rows, and checks that the header agrees with them.
async fn marked(lab: &TestWorkers, query: &str) -> Vec<Micros> {
    let DataCandles { origin, rows } = get(lab, WEST, &format!("/v1/data/candles?{query}")).await;
    let times: Vec<_> =
        rows.iter().filter(|it| it.price_break).map(|it| it.time.micros()).collect();
    assert_eq!(
        (origin.price_breaks.len(), warns(&origin.warnings)),
        (times.len(), !times.is_empty()),
        "{query}"
    );
    times
}

fn warns(warnings: &[String]) -> bool {
    warnings.iter().any(|it| it.contains("price break") && it.contains("kraken:BTC/USD"))
}

/// Returns a market with a full history, whose price falls to a tenth after a minute without trades.
async fn after_a_fall(is_halted: bool) -> Market {
    let market = Market::start().await;
    market.fetch(9).await;
    let lab = &market.lab;
    let last_id = lab.state().venue_trades.last().map(|it| it.id);
    for _ in 0..12 {
        let latest = Latest { last_id, to_us: lab.now().micros() + Micros(1), is_halted };
        for region in [EAST, WEST] {
            lab.state().send(
                region,
                FeedEvent::Evidence { source: source(BTC), fact: Fact::Latest(latest) },
            );
        }
        lab.run(5, &[]).await;
    }
    lab.state().price = Some(1_000);
    lab.run(150, &[BTC]).await;
    market
}

#[tokio::test(start_paused = true)]
async fn a_crash_without_an_interruption_is_served() {
    let lab = after_a_fall(false).await.lab;
    assert_eq!(breaks(&lab).await, []);
    assert!(marked(&lab, "since=1h").await.is_empty());
    assert!(factors(&lab).await.return_1h.unwrap() < -0.85);
}

#[tokio::test(start_paused = true)]
async fn a_step_across_a_halt_voids_factors_until_it_is_decided() {
    let lab = after_a_fall(true).await.lab;
    let row = factors(&lab).await;
    assert_eq!((row.return_1h, row.return_7d, row.complete), (None, None, false));
    assert!(row.reason.contains("price break") && row.price < 200.0, "{row:?}");
    let [found] = &breaks(&lab).await[..] else { panic!("not one break") };
    assert_eq!((found.cause, found.verdict), (Some(BreakCause::Halt), None));

    let at_us = lab.state().venue_trades.iter().find(|it| it.price < 2_000).unwrap().at_us;
    let (minute_us, at) = (Interval::Minute.floor(at_us), found.time);
    for query in ["since=1h".to_owned(), "limit=5".to_owned(), format!("since={at}")] {
        assert_eq!(marked(&lab, &query).await, [minute_us], "{query}");
        let warm: Candles =
            get(&lab, WEST, &format!("/v1/warm/candles?symbol={BTC}&{query}")).await;
        let times = warm.rows.iter().filter(|it| it.price_break).map(|it| it.open_time.micros());
        assert_eq!((times.collect(), warns(&warm.warnings)), (vec![minute_us], true), "{query}");
    }
    assert_eq!(marked(&lab, "interval=1d&limit=3").await, [Interval::Day.floor(at_us)]);
    assert!(
        marked(&lab, &format!("until={at}")).await.is_empty()
            && marked(&lab, "limit=1").await.is_empty()
    );
    for route in ["trades", "factors?since=10m&every=1m"] {
        let origin: DataOrigin = get(&lab, WEST, &format!("/v1/data/{route}")).await;
        assert!(warns(&origin.warnings) && origin.price_breaks.len() == 1, "{route}: {origin:?}");
    }

    assert_eq!(decide(&lab, found, "dismissed").await, 200);
    assert!(factors(&lab).await.return_1h.unwrap() < -0.85);
    assert!(marked(&lab, "since=1h").await.is_empty());
    assert_eq!(decide(&lab, found, "confirmed").await, 200);
    assert_eq!(marked(&lab, "since=1h").await, [minute_us]);
    let row = factors(&lab).await;
    assert!(row.return_1h.is_none() && !row.reason.contains("price break"), "{row:?}");
    assert_eq!(breaks(&lab).await[0].decided_by.as_deref(), Some("ana"));
    let audited: Vec<_> = lab.state().audited.iter().map(|it| it.detail.clone()).collect();
    let said = |verdict| format!("{verdict} the price break of kraken:BTC/USD at {}", found.time);
    assert_eq!(audited, [said("dismissed"), said("confirmed")]);
}

/// Returns a market whose stored hours have a thousandth of the price before `pause`, and no trades during it.
async fn with_redenominated_history(origin: CandleOrigin, pause: Range<Micros>) -> Market {
    let (market, end) = (Market::start().await, LIVE_US + 2 * Micros::MINUTE);
    let mut hours = market.group(Interval::Hour, end - 220 * Micros::HOUR..end);
    hours.rows.retain(|it| !pause.contains(&it.open_us));
    for it in hours.rows.iter_mut().filter(|it| it.open_us < pause.start) {
        [it.open, it.high, it.low, it.close] =
            [it.open, it.high, it.low, it.close].map(|it| it / 1_000);
    }
    market
        .store(1, origin, vec![hours, market.group(Interval::Minute, end - 11 * Micros::HOUR..end)])
        .await;
    market
}

async fn assert_pause_is_a_break(origin: CandleOrigin) {
    let lab = with_redenominated_history(origin, STEP_US - 20 * Micros::HOUR..STEP_US).await.lab;
    let [found] = &breaks(&lab).await[..] else { panic!("not one break") };
    assert_eq!((found.time.micros(), found.cause), (STEP_US, Some(BreakCause::Pause)));
    let row = factors(&lab).await;
    assert!(row.return_7d.is_none() && row.rsi.is_none() && row.return_24h.is_some(), "{row:?}");
    assert!(row.qualities.return_24h_quality < Some(Quality::Unknown), "{row:?}");
    assert_eq!(row.qualities.return_7d_quality, Some(Quality::Unknown));
    for query in ["since=30d".to_owned(), "limit=60".to_owned(), format!("since={}", found.time)] {
        assert_eq!(marked(&lab, &format!("interval=1h&{query}")).await, [STEP_US], "{query}");
    }
    assert_eq!(decide(&lab, found, "confirmed").await, 200);
    let row = factors(&lab).await;
    assert!(row.return_7d.is_none() && row.rsi.is_some(), "{row:?}");
}

#[tokio::test(start_paused = true)]
async fn fetched_history_has_a_break_after_an_unusual_pause() {
    assert_pause_is_a_break(CandleOrigin::Venue).await;
}

#[tokio::test(start_paused = true)]
async fn imported_history_has_a_break_after_an_unusual_pause() {
    assert_pause_is_a_break(CandleOrigin::File).await;
}

#[tokio::test(start_paused = true)]
async fn a_rally_in_stored_history_is_served() {
    let lab = with_redenominated_history(CandleOrigin::Venue, STEP_US..STEP_US).await.lab;
    assert!(breaks(&lab).await.is_empty() && factors(&lab).await.return_7d.unwrap() > 500.0);
}
