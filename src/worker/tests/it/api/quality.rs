//! Tests that the completeness and age reported by the routes agree with the venue's own trade list.

use super::*;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::import::batch::format_import_id;
use cryptorun_archive::responses::{DataCandle, DataCandles, DataFactors, DataTrades, FactorRow};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{Candles as WarmCandles, CoverageState, SourceCoverage};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::Trade;
use cryptorun_worker::testkit::{REGIONS, START_MS, WEST, warm};
use cryptorun_worker::tiers::cold::import::{ImportBatch, ImportJob};
use cryptorun_worker::tiers::cold::to_table_trade;
use serde::de::DeserializeOwned;
use std::sync::atomic::Ordering;

const BTC: &str = "BTC/USD";

pub(super) async fn get<T: DeserializeOwned>(lab: &TestWorkers, region: &str, path: &str) -> T {
    let (api, _folder) = api_of(lab.site(region).shared);
    let reader =
        SpiffeId::new("test.example", "trial", IdentityClass::Person, region, "ana").unwrap();
    let (status, text) = get_text(&api, reader, path).await;
    assert_eq!(status, 200, "{path}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// Fetches the candles of an interval, and asserts that each candle marked complete matches the fake venue's trades.
pub(super) async fn candles(lab: &TestWorkers, interval: &str, minutes: u64) -> DataCandles {
    let found: DataCandles =
        get(lab, WEST, &format!("/v1/data/candles?interval={interval}&since=30d")).await;
    for row in found.rows.iter().filter(|row| row.complete) {
        let times = row.time.micros()..Micros((row.time.0 + minutes * 60_000) * 1000);
        let listed = lab.state().venue_trades.iter().filter(|it| times.contains(&it.at_us)).count();
        assert_eq!(
            (row.trades, row.quality),
            (Some(listed as u64), Some(Quality::Proven)),
            "{row:?}"
        );
    }
    found
}

pub(super) async fn factors(lab: &TestWorkers) -> FactorRow {
    get::<DataFactors>(lab, WEST, "/v1/data/factors").await.rows.remove(0)
}

/// Starts three workers that subscribe to `BTC`, and runs them for `seconds` while the fake venue issues trades for
/// `pairs`.
pub(super) async fn start_workers(seconds: u64, pairs: &[&str]) -> TestWorkers {
    let workers = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    workers.run(seconds, pairs).await;
    workers
}

fn qualities(rows: &[DataCandle]) -> Vec<&str> {
    rows.iter().map(|row| row.quality.unwrap().as_str()).collect()
}

/// Returns the age of the data, in seconds, as each of the read routes reports it.
async fn reported_ages(lab: &TestWorkers) -> [u64; 6] {
    let coverage: Vec<SourceCoverage> = get(lab, WEST, "/v1/data/coverage").await;
    [
        get::<DataCandles>(lab, WEST, "/v1/data/candles").await.origin.staleness,
        get::<DataFactors>(lab, WEST, "/v1/data/factors").await.origin.staleness,
        get::<DataTrades>(lab, WEST, "/v1/data/trades").await.origin.staleness,
        get::<WarmCandles>(lab, WEST, "/v1/warm/candles?symbol=BTC/USD").await.staleness,
        get::<HotStream>(lab, WEST, "/v1/hot/trades?symbol=BTC/USD").await.staleness,
        coverage.iter().filter_map(|it| it.staleness).min().unwrap(),
    ]
    .map(|age| age.0 / 1000)
}

/// Runs import `number` with the given `trades`, or reverts that import if `trades` is `None`. Then waits for the
/// candles to be rebuilt.
pub(crate) async fn import(lab: &TestWorkers, number: u64, trades: Option<&[Trade]>) {
    run_import_job(lab, build_import_job(number, trades), 30, &[BTC]).await;
}

fn build_import_job(number: u64, trades: Option<&[Trade]>) -> ImportJob {
    let note = ImportNote {
        id: format_import_id(number << 24),
        by: "ana".to_owned(),
        ..ImportNote::default()
    };
    let Some(trades) = trades else {
        return ImportJob::Revert(ImportNote { reverts: true, ..note });
    };
    let (venue, symbol) = ("kraken".parse().unwrap(), trades[0].source.symbol.clone());
    let trades = trades.iter().map(to_table_trade).collect();
    let groups = vec![Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades }];
    ImportJob::Batch(ImportBatch { groups, note, ..ImportBatch::default() })
}

/// Submits an import job to the table writer, runs the workers for `seconds`, and checks that the job succeeded.
pub(crate) async fn run_import_job(
    lab: &TestWorkers,
    work: ImportJob,
    seconds: u64,
    pairs: &[&str],
) {
    let (reply_tx, reply_rx) = tokio::sync::oneshot::channel();
    lab.site(EAST).tables().cold.imports.add(work, reply_tx).unwrap();
    lab.run(seconds, pairs).await;
    reply_rx.await.unwrap().unwrap();
}

/// Adds trades with the given ids and times to the venue's list, before the first live trade (id 101).
pub(crate) fn add_earlier_trades(
    lab: &TestWorkers,
    marks: impl Iterator<Item = (u64, u64)>,
) -> Vec<Trade> {
    let like = lab.state().venue_trades.last().unwrap().clone();
    let trades: Vec<Trade> = marks
        .map(|(id, at_us)| Trade {
            id: TradeId(id),
            at_us: Micros(at_us),
            price: 9_000 + id.cast_signed(),
            ..like.clone()
        })
        .collect();
    lab.state().venue_trades.splice(0..0, trades.clone());
    trades
}

#[tokio::test(start_paused = true)]
async fn minute_cut_by_an_outage_is_incomplete_until_repaired() {
    let lab = start_workers(450, &[BTC]).await;
    lab.state().is_stream_silent = true;
    lab.run(200, &[BTC]).await;
    let minutes = candles(&lab, "1m", 1).await.rows;
    assert_eq!(qualities(&minutes[5..]), ["proven", "proven", "unknown"]);
    assert!(minutes[7].closed && !candles(&lab, "5m", 5).await.rows[1].complete);
    assert!(
        reported_ages(&lab).await.iter().all(|age| (200..205).contains(age)),
        "{:?}",
        reported_ages(&lab).await
    );

    lab.state().is_stream_silent = false;
    lab.run(100, &[BTC]).await;
    assert!(candles(&lab, "1m", 1).await.rows[1..12].iter().all(|row| row.complete));
    assert_eq!(qualities(&candles(&lab, "5m", 5).await.rows), ["unknown", "proven", "provisional"]);
    assert!(reported_ages(&lab).await.iter().all(|age| *age < 25));
}

#[tokio::test(start_paused = true)]
async fn quiet_pair_is_fresh_only_while_the_venue_responds() {
    let lab = start_workers(150, &[BTC]).await;
    lab.run(200, &[]).await;
    assert!(reported_ages(&lab).await.iter().all(|age| *age < 25));
    let row = factors(&lab).await;
    assert!(row.is_current() && row.reason.starts_with("history too short"), "{row:?}");

    lab.state().is_venue_down = true;
    lab.run(200, &[BTC]).await;
    assert!(
        reported_ages(&lab).await.iter().all(|age| (200..205).contains(age)),
        "{:?}",
        reported_ages(&lab).await
    );
    let row = factors(&lab).await;
    assert_eq!((row.complete, row.quality), (false, Some(Quality::Unknown)));
    assert_eq!(row.staleness.0 / 10_000, 20);
    let coverage: Vec<SourceCoverage> = get(&lab, WEST, "/v1/data/coverage").await;
    assert!(coverage.iter().all(|it| it.state == CoverageState::Unknown));
    let site = lab.site(WEST);
    for scope in [warm(), cold()] {
        assert!(site.handle(&scope).staleness(&site.shared.session) >= Millis::secs(200));
    }
    let (api, _folder) = api_of(site.shared);
    let limited = "/v1/warm/candles?symbol=BTC/USD&max_staleness_ms=90000";
    assert_eq!(get_text(&api, user("ana"), limited).await.0, 409);

    // Deliver the missing trades without a watermark, so that their candles stay open.
    let repaired = lab.state().venue_trades[150..].to_vec();
    REGIONS.iter().for_each(|region| lab.state().deliver(region, &repaired));
    lab.run(6, &[]).await;
    let [candles, factors, ..] = reported_ages(&lab).await;
    assert!(candles < 25 && factors >= 190, "{candles} s, {factors} s");
}

#[tokio::test(start_paused = true)]
async fn ids_skipped_by_the_venue_are_not_holes() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    // Make the venue skip some trade ids, both within a minute and between two minutes.
    lab.state().skipped_ids =
        [IdSet::span(TradeId(200), TradeId(200)), IdSet::span(TradeId(282), TradeId(900))]
            .iter()
            .flat_map(IdSet::ranges)
            .collect();
    lab.run(400, &[BTC]).await;
    assert_eq!(qualities(&candles(&lab, "1m", 1).await.rows[1..6]), ["proven"; 5]);
    for region in REGIONS {
        let coverage: Vec<SourceCoverage> = get(&lab, region, "/v1/data/coverage").await;
        assert!(coverage.iter().all(|it| it.state == CoverageState::Complete), "{coverage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn withheld_candles_are_listed_and_excluded_from_factors() {
    let lab = start_workers(390, &[BTC]).await;
    lab.site(EAST).clock_offset_ms.store(30_000, Ordering::Relaxed);
    lab.run(400, &[BTC]).await;
    let found = candles(&lab, "5m", 5).await;
    assert_eq!((found.origin.reason.as_str(), found.origin.withheld.len()), ("withheld", 8));
    assert!(found.rows.iter().all(|row| !row.complete));
    assert!(found.origin.staleness >= Millis::secs(400));
    let row = factors(&lab).await;
    let price =
        lab.state().venue_trades.iter().rfind(|it| it.at_us < row.as_of.micros()).unwrap().price;
    assert_eq!((row.complete, row.price), (false, price as f64 / 10.0));

    lab.site(EAST).clock_offset_ms.store(0, Ordering::Relaxed);
    lab.run(250, &[BTC]).await;
    let rows = candles(&lab, "5m", 5).await.rows;
    assert_eq!(qualities(&rows), ["unknown", "proven", "proven", "provisional"]);
}

/// Restarts a worker after a minute in which the venue delivered nothing. The restarted worker's clock is 30 s behind,
/// and no control node responds to it.
async fn restart_with_a_slow_clock() -> TestWorkers {
    let lab = start_workers(70, &[BTC]).await;
    lab.state().is_stream_silent = true;
    lab.state().is_history_down = true;
    lab.run(60, &[BTC]).await;
    lab.state().without_control_plane.insert(WEST);
    lab.restart(WEST, BTC, |_| {}).await;
    lab.site(WEST).clock_offset_ms.store(-30_000, Ordering::Relaxed);
    lab
}

#[tokio::test(start_paused = true)]
async fn starting_worker_waits_for_cluster_time_before_reporting_ages() {
    let lab = restart_with_a_slow_clock().await;
    lab.state().is_venue_down = true;
    let first_renewal = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        lab.state().without_control_plane.clear();
        lab.run(1, &[BTC]).await;
    };
    let (ages, ()) = tokio::join!(reported_ages(&lab), first_renewal);
    assert!(ages.iter().all(|age| (60..70).contains(age)), "{ages:?}");
}

#[tokio::test(start_paused = true)]
async fn ages_use_venue_time_until_a_node_responds() {
    let lab = restart_with_a_slow_clock().await;
    lab.run(5, &[BTC]).await;
    let ages = reported_ages(&lab).await;
    assert!(ages.iter().all(|age| (65..70).contains(age)), "{ages:?}");
}

#[tokio::test(start_paused = true)]
async fn new_holder_serves_its_backlog_immediately() {
    let lab = start_workers(100, &[BTC]).await;
    lab.kill(EAST);
    lab.run(100, &[BTC]).await;
    assert!(reported_ages(&lab).await[0] >= 100);
    lab.grant(&warm(), WEST);
    lab.run(2, &[BTC]).await;
    assert!(reported_ages(&lab).await[0] <= 3);
    let rows = candles(&lab, "1m", 1).await.rows;
    assert_eq!(qualities(&rows[1..]), ["proven", "proven", "provisional"]);
}

#[tokio::test(start_paused = true)]
async fn import_completes_the_first_live_minute_until_reverted() {
    let lab = start_workers(30, &[]).await;
    lab.run(60, &[BTC]).await;
    let marks = (1..=100).map(|id| (id, (START_MS + 30_000 - (101 - id) * 7_000) * 1000));
    let trades = add_earlier_trades(&lab, marks);
    import(&lab, 1, Some(&trades)).await;
    lab.run(210, &[BTC]).await;
    let seam = |rows: Vec<DataCandle>| {
        rows.into_iter()
            .find(|it| it.time.0 == START_MS)
            .map(|it| (it.trades.unwrap(), it.complete))
    };
    assert_eq!(seam(candles(&lab, "1m", 1).await.rows), Some((34, true)));
    assert_eq!(seam(candles(&lab, "5m", 5).await.rows), Some((274, true)));
    import(&lab, 1, None).await;
    assert_eq!(seam(candles(&lab, "1m", 1).await.rows), Some((30, false)));
}

#[tokio::test(start_paused = true)]
async fn candle_spanning_an_import_is_complete_if_ids_are_contiguous() {
    // The import runs during or after the first live minute. The pair has no later trades.
    for (wait, last_id, expected) in
        [(0, 100, (32, true)), (90, 100, (32, true)), (0, 99, (31, false))]
    {
        let lab = TestWorkers::start_three_with_hourly_scrub(["BTC/USD, ETH/USD"; 3]);
        lab.run(90, &[]).await;
        lab.run(20, &[BTC]).await;
        lab.run(wait, &[]).await;
        let marks = (1..=100).map(|id| (id, (START_MS + 90_000 - (101 - id) * 7_000) * 1000));
        let job = build_import_job(1, Some(&add_earlier_trades(&lab, marks)[..last_id]));
        run_import_job(&lab, job, 30, &[]).await;
        lab.run(260 - wait, &["ETH/USD"]).await;
        let path = "/v1/data/candles?symbol=BTC/USD&interval=5m&since=30d&at=1s";
        let rows = get::<DataCandles>(&lab, WEST, path).await.rows;
        let seam = rows.iter().find(|it| it.time.0 == START_MS).unwrap();
        assert_eq!((seam.trades.unwrap(), seam.complete), expected, "{wait} s, ids to {last_id}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_gap_nulls_factors_and_leaves_adjacent_candles_incomplete() {
    let lab = start_workers(30, &[]).await;
    lab.run(100, &[BTC]).await;
    let marks = (1..=100).map(|id| (id, START_MS * 1000 - (101 - id) * 3 * Micros::HOUR.0));
    let trades = add_earlier_trades(&lab, marks);
    import(&lab, 1, Some(&trades[..80])).await;
    let row = factors(&lab).await;
    assert_eq!([row.return_1h, row.return_24h, row.rsi, row.vwap], [None; 4]);
    assert!(row.return_7d.is_some() && !row.complete, "{row:?}");
    assert!(row.reason.starts_with("not recorded: return_1h"), "{row:?}");

    import(&lab, 2, Some(&trades[80..])).await;
    let row = factors(&lab).await;
    assert_eq!((row.complete, row.return_24h), (true, Some(row.price / 909.3 - 1.0)), "{row:?}");
    let incomplete = async || {
        candles(&lab, "1h", 60).await.rows.iter().filter(|it| it.closed && !it.complete).count()
    };
    assert_eq!(incomplete().await, 1, "only the oldest candle is incomplete");
    import(&lab, 2, None).await;
    assert_eq!(incomplete().await, 2, "the candle before the gap is incomplete too");

    let times = async |query: &str| -> Vec<Micros> {
        let found: DataCandles =
            get(&lab, WEST, &format!("/v1/data/candles?interval=1h&{query}")).await;
        found.rows.iter().map(|it| it.time.micros()).collect()
    };
    let listed =
        |range: std::ops::Range<usize>| trades[range].iter().map(|it| it.at_us).collect::<Vec<_>>();
    assert_eq!(times("since=2020-01-01&limit=10").await, listed(0..10));
    assert_eq!(times("until=1d&limit=5").await, listed(75..80));
}

#[tokio::test(start_paused = true)]
async fn factors_are_null_until_imported_candles_are_built() {
    let lab = start_workers(30, &[]).await;
    lab.run(100, &[BTC]).await;
    // With a trade at every second midnight, the import affects the candles of more days than one rebuild step handles.
    let midnight = Micros(START_MS * 1000).floor(Micros::DAY);
    let at_us = |id: u64| midnight - (101 - id).min(55) * 48 * Micros::HOUR + Micros(id);
    let trades = add_earlier_trades(&lab, (1..=100).map(|id| (id, at_us(id).0)));
    // The importing client requests one rebuild step and then stalls.
    let (reply_tx, _reply_rx) = tokio::sync::oneshot::channel();
    lab.site(EAST).tables().cold.imports.add(build_import_job(1, Some(&trades)), reply_tx).unwrap();
    run_import_job(&lab, ImportJob::Rebuild, 3, &[BTC]).await;
    let built = candles_since_2020(&lab).await;
    assert!(built < 55, "{built}");
    let row = factors(&lab).await;
    assert_eq!([row.return_1h, row.return_24h], [None; 2], "{row:?}");

    lab.run(60, &[BTC]).await;
    assert_eq!(candles_since_2020(&lab).await, 55);
    let row = factors(&lab).await;
    let error = row.return_1h.unwrap() - (row.price / 910.0 - 1.0);
    assert!(row.complete && error.abs() < 1e-12, "{row:?}");
}

async fn candles_since_2020(lab: &TestWorkers) -> usize {
    let path = "/v1/data/candles?interval=1d&since=2020-01-01&until=1d";
    get::<DataCandles>(lab, WEST, path).await.rows.len()
}

#[tokio::test(start_paused = true)]
async fn watermark_never_counts_as_proof_of_completeness() {
    let lab = TestWorkers::start_three_with_hourly_scrub([BTC; 3]);
    lab.run(90, &[BTC]).await;
    lab.state().is_stream_silent = true;
    lab.state().is_history_down = true;
    lab.run(60, &[BTC]).await;
    let row = factors(&lab).await;
    assert!(!row.complete && row.staleness >= Millis::secs(60), "{row:?}");

    lab.grant(&warm(), WEST);
    lab.run(10, &[BTC]).await;
    assert_eq!(qualities(&candles(&lab, "1m", 1).await.rows[1..]), ["provisional"]);
    let ages = reported_ages(&lab).await;
    assert!(ages.iter().all(|age| *age >= 70), "{ages:?}");
}
