//! Tests that expired data is removed in every region and is not reported as missing.

use super::quality::{add_earlier_trades, candles, get, import, start_workers};
use super::*;
use cryptorun_archive::responses::{DataCandles, DataTrades};
use cryptorun_core::model::checks::Check;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Candles as WarmCandles, CoverageState, SourceCoverage};
use cryptorun_worker::testkit::{REGIONS, START_MS, WEST, source, warm};

const BTC: &str = "BTC/USD";
const MINUTE_MS: u64 = 60_000;

async fn assert_no_hole(lab: &TestWorkers) {
    for region in REGIONS {
        let coverage: Vec<SourceCoverage> = get(lab, region, "/v1/data/coverage").await;
        assert!(coverage.iter().all(|it| it.state == CoverageState::Complete), "{coverage:?}");
        for scope in [warm(), cold()] {
            for check in [Check::Coverage, Check::Digest, Check::Structure] {
                let result = lab.check(region, &scope, check);
                assert!(!result.is_failure(), "{region} {scope} {check}: {result:?}");
            }
        }
    }
}

async fn trades(lab: &TestWorkers) -> DataTrades {
    get(lab, WEST, "/v1/data/trades?since=30d").await
}

#[tokio::test(start_paused = true)]
async fn expired_warm_candles_are_read_from_the_tables() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    lab.state().retention.insert(warm(), Millis::mins(5));
    lab.run(21 * 60, &[BTC]).await;
    for region in REGIONS {
        let kept: WarmCandles = get(&lab, region, "/v1/warm/candles?symbol=BTC/USD").await;
        assert_eq!(kept.rows.len(), 6, "{region}");
    }
    assert_no_hole(&lab).await;
    let minutes = candles(&lab, "1m", 1).await.rows;
    assert!(minutes[1..20].iter().all(|it| it.complete), "{minutes:?}");
    assert_eq!(candles(&lab, "1h", 60).await.rows[0].time.0, START_MS);
    let old: DataCandles = get(&lab, WEST, "/v1/data/candles?since=18m&until=10m").await;
    assert_eq!(old.origin.quality, Some(Quality::Provisional), "{:?}", old.origin);

    lab.kill(EAST);
    lab.grant(&warm(), WEST);
    lab.run(70, &[BTC]).await;
    let west = lab.site(WEST);
    let stored = west
        .candles()
        .query_blocking(|it| it.candles(&source(BTC), Micros::ZERO, Micros::MAX, 1))
        .unwrap();
    assert_eq!(
        stored[0].open_us.wall().0,
        START_MS + 15 * MINUTE_MS,
        "a new holder refills nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn expired_days_leave_the_tables_and_can_be_imported_again() {
    let lab = start_workers(30, &[]).await;
    lab.run(60, &[BTC]).await;
    let marks = (1..=50).map(|id| (id, (START_MS - (100 - id) * 60 * MINUTE_MS) * 1000));
    let old = add_earlier_trades(&lab, marks);
    import(&lab, 1, Some(&old)).await;
    assert_eq!(trades(&lab).await.rows[0].id, Some(1));

    // Advance past the end of the first day with live trades, which is four hours after the test starts.
    tokio::time::advance(Duration::from_secs(5 * 3600)).await;
    lab.run(120, &[BTC]).await;
    lab.state().retention.insert(cold(), Millis::mins(30));
    lab.run(120, &[BTC]).await;
    let (found, midnight) = (trades(&lab).await, START_MS + 4 * 60 * MINUTE_MS);
    assert!(found.rows.len() >= 230, "{found:?}");
    assert!(found.rows.iter().all(|it| it.time.0 >= midnight), "{found:?}");
    assert_eq!(found.origin.reason, "older than the retention");
    assert_eq!(candles(&lab, "1d", 1440).await.rows.len(), 2, "the warm tier's two days");
    assert_no_hole(&lab).await;

    lab.state().retention.clear();
    lab.run(5, &[BTC]).await;
    import(&lab, 2, Some(&old)).await;
    lab.run(30, &[BTC]).await;
    assert_eq!(trades(&lab).await.rows[0].id, Some(1));
}

#[tokio::test(start_paused = true)]
async fn warm_candles_expire_by_default_only_if_the_tables_have_them() {
    for is_archived in [true, false] {
        let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
        if !is_archived {
            lab.state().retention.insert(cold(), Millis::days(2));
        }
        lab.run(5 * 60, &[BTC]).await;
        let oldest = || {
            let store = lab.site(WEST).candles().clone();
            store
                .query_blocking(|it| it.candles(&source(BTC), Micros::ZERO, Micros::MAX, 1))
                .unwrap()[0]
                .open_us
                / 1000
        };
        for (days, is_due) in [(29, false), (2, true)] {
            tokio::time::advance(Duration::from_secs(days * 24 * 3600)).await;
            lab.run(120, &[BTC]).await;
            assert_eq!(oldest() > Micros(START_MS), is_due && is_archived, "{days} {is_archived}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn too_high_a_limit_is_refused_only_if_it_would_drop_candles() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    let start_us = WallTime(START_MS).micros();
    let trade = |back: u64| lab.state().issue_trade(source(BTC), start_us - back * Micros::MINUTE);
    let trades: Vec<_> = (1..=10_001).rev().map(trade).collect();
    for part in trades.chunks(500) {
        REGIONS.iter().for_each(|region| lab.state().deliver(region, part));
        lab.run(1, &[]).await;
    }
    lab.run(70, &[BTC]).await;

    let path = |query: &str| format!("/v1/warm/candles?symbol={BTC}&until={START_MS}&{query}");
    let full: WarmCandles = get(&lab, WEST, &path("limit=10000")).await;
    let since = START_MS - 10_000 * MINUTE_MS;
    let all: WarmCandles = get(&lab, WEST, &path(&format!("limit=20000&since={since}"))).await;
    assert_eq!((full.rows.len(), all.rows.len()), (10_000, 10_000));
    let (api, _folder) = api_of(lab.site(WEST).shared);
    let (status, text) = get_text(&api, user("ana"), &path("limit=20000")).await;
    assert!(status == 400 && text.contains("too_many_rows"), "{status} {text}");
}
