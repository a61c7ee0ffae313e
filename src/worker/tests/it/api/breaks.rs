//! Tests of price breaks in live, fetched and imported history, and of the decisions about them.

use super::fetches::call_as_admin;
use super::origins::{BTC, HOUR_US, LIVE_US, MINUTE_US, Market};
use super::quality::{factors, get};
use super::*;
use cryptorun_archive::breaks::{BreakCause, PriceBreak};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_worker::ingest::feed::{Fact, FeedEvent, Latest};
use cryptorun_worker::testkit::{WEST, source};
use serde_json::json;
use std::ops::Range;

const STEP_US: u64 = (LIVE_US / HOUR_US - 50) * HOUR_US;

async fn breaks(lab: &TestWorkers) -> Vec<PriceBreak> {
    get(lab, WEST, "/v1/data/breaks").await
}

async fn decide(lab: &TestWorkers, found: &PriceBreak, verdict: &str) -> u16 {
    let body = json!({ "venue": "kraken", "symbol": BTC, "time": found.time, "verdict": verdict });
    let (status, _) = call_as_admin(lab, EAST, "POST", "breaks", &body).await;
    lab.run(10, &[BTC]).await;
    status
}

/// Returns a market with a full history, whose price falls to a tenth after a minute without trades.
async fn after_a_fall(is_halted: bool) -> Market {
    let market = Market::start().await;
    market.fetch(9).await;
    let lab = &market.lab;
    let last_id = lab.state().venue_trades.last().map(|it| it.id);
    for _ in 0..12 {
        let latest = Latest { last_id, to_us: lab.now().0 * 1000 + 1, is_halted };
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

    lab.state().cluster_version = Some(5);
    lab.run(1, &[BTC]).await;
    assert_eq!(decide(&lab, found, "dismissed").await, 409);
    lab.state().cluster_version = None;
    lab.run(1, &[BTC]).await;

    assert_eq!(decide(&lab, found, "dismissed").await, 200);
    assert!(factors(&lab).await.return_1h.unwrap() < -0.85);
    assert_eq!(decide(&lab, found, "confirmed").await, 200);
    let row = factors(&lab).await;
    assert!(row.return_1h.is_none() && !row.reason.contains("price break"), "{row:?}");
    assert_eq!(breaks(&lab).await[0].decided_by.as_deref(), Some("ana"));
    let audited: Vec<_> = lab.state().audited.iter().map(|it| it.detail.clone()).collect();
    let said = |verdict| format!("{verdict} the price break of kraken:BTC/USD at {}", found.time);
    assert_eq!(audited, [said("dismissed"), said("confirmed")]);
}

/// Returns a market whose stored hours have a thousandth of the price before `pause`, and no trades during it.
async fn with_redenominated_history(origin: CandleOrigin, pause: Range<u64>) -> Market {
    let (market, end) = (Market::start().await, LIVE_US + 2 * MINUTE_US);
    let mut hours = market.group(Interval::Hour, end - 220 * HOUR_US..end);
    hours.rows.retain(|it| !pause.contains(&it.open_us));
    for it in hours.rows.iter_mut().filter(|it| it.open_us < pause.start) {
        [it.open, it.high, it.low, it.close] =
            [it.open, it.high, it.low, it.close].map(|it| it / 1_000);
    }
    market
        .store(1, origin, vec![hours, market.group(Interval::Minute, end - 11 * HOUR_US..end)])
        .await;
    market
}

async fn assert_pause_is_a_break(origin: CandleOrigin) {
    let lab = with_redenominated_history(origin, STEP_US - 20 * HOUR_US..STEP_US).await.lab;
    let [found] = &breaks(&lab).await[..] else { panic!("not one break") };
    assert_eq!((found.time.0 * 1000, found.cause), (STEP_US, Some(BreakCause::Pause)));
    let row = factors(&lab).await;
    assert!(row.return_7d.is_none() && row.rsi.is_none() && row.return_24h.is_some(), "{row:?}");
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
