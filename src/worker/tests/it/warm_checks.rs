use cryptorun_client::session::state::ClockState;
use cryptorun_core::model::checks::{Check, CheckResult, summarize};
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::types::market_time::Micros;
use cryptorun_worker::testkit::{
    EAST, EU, REGIONS, START_MS, TestWorkers, WEST, cold, source, warm,
};
use cryptorun_worker::tiers::warm::batch::encode_row;
use cryptorun_worker::tiers::warm::candle::Candle;
use cryptorun_worker::tiers::warm::store::CandleStore;
use std::sync::atomic::Ordering;

const BTC: &str = "BTC/USD";

async fn lab_after_five_minutes() -> TestWorkers {
    let lab = TestWorkers::start_three([BTC; 3]);
    lab.run(310, &[BTC]).await;
    lab
}

fn minute(number: i64) -> u64 {
    START_MS.saturating_add_signed(number * 60_000) * 1000
}

/// Modifies a region's store directly, as a user with `sqlite3` would.
async fn edit_store(
    lab: &TestWorkers,
    region: &str,
    sql: &'static str,
    number: i64,
    row: Option<Vec<u8>>,
) {
    let change = move |store: &mut CandleStore| {
        let mut statement = store.connection().prepare(sql).unwrap();
        statement.raw_bind_parameter(1, minute(number).cast_signed()).unwrap();
        row.into_iter().for_each(|row| statement.raw_bind_parameter(2, row).unwrap());
        Ok(statement.raw_execute().unwrap())
    };
    assert!(lab.site(region).candles().query(change).await.unwrap() > 0);
}

async fn candle(lab: &TestWorkers, region: &str, number: i64) -> Candle {
    let read = move |store: &mut CandleStore| {
        store.candles(&source(BTC), Micros(minute(number)), Micros::MAX, 1)
    };
    lab.site(region).candles().query(read).await.unwrap().remove(0)
}

/// Changes a candle's close in one region's store, without updating its checksum.
async fn corrupt_candle(lab: &TestWorkers, region: &str, number: i64, original: &Candle) {
    let damaged = encode_row(&Candle { close: original.close * 10, ..original.clone() });
    edit_store(lab, region, SET_ROW, number, Some(damaged)).await;
}

const SET_ROW: &str = "UPDATE candle SET row = ?2 WHERE open_us = ?1";

#[tokio::test(start_paused = true)]
async fn a_healthy_replica_passes_every_check_that_can_be_evaluated() {
    let lab = lab_after_five_minutes().await;
    for (scope, expected) in [
        (warm(), "12 pass; anomaly inconclusive (no symbol has a busy minute at two venues)"),
        (cold(), "10 pass"),
    ] {
        let (site, mut report) = (lab.site(WEST), ScopeReport::default());
        site.handle(&scope).refresh_checks(&site.shared.session, site.shared.platform.clock.boot());
        site.handle(&scope).check_results.add_to_report(&mut report);
        assert_eq!(summarize(&report.result_list()), expected);
        assert!(report.validation.unwrap().is_current);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edited_row_is_withheld_until_another_region_supplies_it() {
    let lab = lab_after_five_minutes().await;
    let original = candle(&lab, EAST, 2).await;
    lab.state().cut_off_regions.insert(WEST);
    corrupt_candle(&lab, WEST, 2, &original).await;
    edit_store(&lab, WEST, "DELETE FROM candle WHERE open_us = ?1", 4, None).await;
    let (rows, withheld) = lab.read_candles(WEST, BTC).await;
    assert_eq!((rows.len(), withheld), (3, vec![Micros(minute(2))]));
    assert!(rows.iter().all(|row| !row.complete), "a missing row's neighbours are unconfirmed");
    lab.run(5, &[]).await;
    let structure = lab.check(WEST, &warm(), Check::Structure);
    assert!(structure.cause().ends_with("does not match its checksum"));
    assert!(matches!(lab.check(WEST, &warm(), Check::Digest), CheckResult::Inconclusive(_)));

    lab.state().cut_off_regions.clear();
    lab.run(75, &[]).await;
    lab.assert_matches_venue(BTC).await;
    assert_eq!(lab.read_candles(WEST, BTC).await, lab.read_candles(EAST, BTC).await);
    for check in [Check::Structure, Check::Digest] {
        assert_eq!(lab.check(WEST, &warm(), check), CheckResult::Pass);
    }
    let errors = [(WEST, "corrupt"), (EU, "corrupt"), (EU, "digest")];
    assert_eq!(errors.map(|(region, label)| lab.consistency_error_count(region, label)), [1, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_plausible_row_without_a_checksum_is_outvoted_by_two_regions() {
    let lab = lab_after_five_minutes().await;
    let original = candle(&lab, EAST, 1).await;
    let wrong = encode_row(&Candle { volume: original.volume + 1, ..original.clone() });
    edit_store(
        &lab,
        WEST,
        "UPDATE candle SET row = ?2, sum = NULL WHERE open_us = ?1",
        1,
        Some(wrong),
    )
    .await;
    edit_store(&lab, EU, SET_ROW, 3, Some(b"no candle".to_vec())).await;
    lab.run(75, &[]).await;
    lab.assert_matches_venue(BTC).await;
    let errors = [(WEST, "digest"), (EU, "schema"), (EAST, "digest")];
    assert_eq!(errors.map(|(region, label)| lab.consistency_error_count(region, label)), [1, 1, 0]);
    let site = lab.site(WEST);
    let next_report = || {
        let mut report = ScopeReport::default();
        site.handle(&warm()).check_results.add_to_report(&mut report);
        assert_eq!(report.results[&Check::Digest], CheckResult::Pass, "it blocks no move");
        report
    };
    assert!(
        next_report().past_failures.contains_key(&Check::Digest),
        "a repaired fault is reported"
    );
    assert_eq!(next_report().past_failures.get(&Check::Digest), None);
}

#[tokio::test(start_paused = true)]
async fn row_damaged_everywhere_is_recomputed_from_trades() {
    let lab = lab_after_five_minutes().await;
    for region in REGIONS {
        edit_store(&lab, region, SET_ROW, 2, Some(b"no candle".to_vec())).await;
    }
    lab.run(120, &[]).await;
    lab.assert_matches_venue(BTC).await;
    assert_eq!(lab.read_candles(EU, BTC).await.0.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn new_holder_with_a_damaged_row_keeps_writing() {
    let lab = lab_after_five_minutes().await;
    corrupt_candle(&lab, WEST, 3, &candle(&lab, EAST, 3).await).await;
    lab.grant(&warm(), WEST);
    lab.run(60, &[BTC]).await;
    lab.run(70, &[]).await;
    lab.assert_matches_venue(BTC).await;
    assert_eq!(lab.read_candles(EU, BTC).await.0.len(), 7);
}

#[tokio::test(start_paused = true)]
async fn new_holder_does_not_overwrite_a_damaged_open_candle() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    lab.run(80, &[BTC]).await;
    let original = candle(&lab, EAST, 1).await;
    lab.kill(EAST);
    lab.run(5, &[BTC]).await;
    corrupt_candle(&lab, WEST, 1, &original).await;
    lab.grant(&warm(), WEST);
    for _ in 0..15 {
        lab.run(1, &[BTC]).await;
        let stored = candle(&lab, EU, 1).await;
        assert_eq!(stored.first_trade_id, original.first_trade_id, "{stored:?}");
    }
    lab.run(30, &[BTC]).await;
    assert_eq!(lab.incomplete_candles(EU, BTC).await, 0);
    assert_eq!(lab.read_candles(EU, BTC).await.0.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn late_trade_does_not_overwrite_a_damaged_evicted_candle() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    let deliver = |minutes: std::ops::Range<i64>| {
        let mut state = lab.state();
        let trades: Vec<_> =
            minutes.map(|it| state.issue_trade(source(BTC), Micros(minute(it)))).collect();
        REGIONS.into_iter().for_each(|region| state.deliver(region, &trades));
    };
    deliver(-200..0);
    lab.run(20, &[BTC]).await;
    let original = candle(&lab, EAST, -195).await;
    corrupt_candle(&lab, EAST, -195, &original).await;
    deliver(-195..-194);
    let mut trades = 0;
    for _ in 0..20 {
        lab.run(1, &[BTC]).await;
        let stored = candle(&lab, EU, -195).await;
        assert!(stored.ids().contains(original.first_trade_id), "{stored:?}");
        trades = stored.trades;
    }
    assert_eq!(trades, 2);
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_differs_from_the_store_is_emptied() {
    let lab = lab_after_five_minutes().await;
    let (site, original) = (lab.site(WEST), candle(&lab, EAST, 0).await);
    let cache = site.candles().cache();
    cache.fill(&source(BTC), &[Candle { close: 1, ..original }], Default::default());
    lab.run(35, &[]).await;
    assert_eq!(lab.consistency_error_count(WEST, "cache"), 1);
    assert_eq!(lab.check(WEST, &warm(), Check::Cache), CheckResult::Pass);
    lab.read_candles(WEST, BTC).await;
    lab.grant(&warm(), EU);
    lab.run(3, &[]).await;
    assert_eq!((cache.has(&source(BTC)), cache.token()), (false, "0.2".parse().ok()));
}

#[tokio::test(start_paused = true)]
async fn clock_drift_flags_rows_and_large_skew_withholds_them() {
    let lab = TestWorkers::start_three([BTC; 3]);
    let offset = lab.site(EAST).clock_offset_ms;
    offset.store(2_000, Ordering::Relaxed);
    lab.run(80, &[BTC]).await;
    assert_eq!(lab.read_candles(WEST, BTC).await.0[0].clock, ClockState::Drift);
    offset.store(2 * 3_600_000, Ordering::Relaxed);
    lab.run(60, &[BTC]).await;
    assert_eq!(lab.read_candles(WEST, BTC).await.1, [minute(1), minute(2)].map(Micros));
    let versions = lab.site(WEST).tables().cold.versions.clone();
    let last = versions.run_query(|store| store.last("trades")).await.unwrap().unwrap();
    assert!(last.version.at <= lab.now(), "a version is dated {}", last.version.at);
    assert_eq!(last.version.clock_offset_ms, Some(2 * 3_600_000));

    offset.store(0, Ordering::Relaxed);
    lab.run(60, &[]).await;
    let (rows, withheld) = lab.read_candles(WEST, BTC).await;
    assert_eq!((rows.len(), withheld.len(), rows[1].clock), (3, 0, ClockState::Ok));
    lab.assert_matches_venue(BTC).await;
}
