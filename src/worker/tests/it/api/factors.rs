//! Tests of factors across origins, for past times, and with filters.

use super::origins::{BTC, LIVE_US, Market};
use super::quality::{factors, get, import, start_workers};
use super::*;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataFactors, FactorRow};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::model::Trade;
use cryptorun_worker::testkit::{START_MS, WEST, source};

async fn rows(lab: &TestWorkers, query: &str) -> Vec<FactorRow> {
    get::<DataFactors>(lab, WEST, &format!("/v1/data/factors?{query}")).await.rows
}

async fn row_as_of(lab: &TestWorkers, time: WallTime) -> FactorRow {
    rows(lab, &format!("as_of={time}")).await.remove(0)
}

/// Returns a row without the fields that depend on when it was read.
fn timeless(row: &FactorRow) -> FactorRow {
    FactorRow {
        staleness: Millis::ZERO,
        time: None,
        known_at: None,
        last_trade: None,
        ..row.clone()
    }
}

fn assert_close(served: Option<f64>, expected: f64) {
    assert!(
        served.is_some_and(|it| (it - expected).abs() <= 1e-9 * expected.abs()),
        "{served:?}, {expected}"
    );
}

#[tokio::test(start_paused = true)]
async fn fetched_history_gives_every_factor() {
    let market = Market::start().await;
    market.fetch(9).await;
    let row = factors(&market.lab).await;
    let (as_of, hour) = (row.as_of.micros(), Interval::Hour.floor(row.as_of.micros()));
    assert_eq!(as_of, LIVE_US + 5 * Micros::MINUTE);
    let price_before =
        |at_us: Micros| market.trades(&(Micros::ZERO..at_us)).last().unwrap().0 as f64 / 10.0;
    assert_eq!(row.price, price_before(as_of));
    let change_since = |at_us| row.price / price_before(at_us) - 1.0;
    assert_close(row.return_1h, change_since(as_of - Micros::HOUR));
    assert_close(row.return_4h, change_since(as_of - 4 * Micros::HOUR));
    assert_close(row.return_24h, change_since(hour - 24 * Micros::HOUR));
    assert_close(row.return_7d, change_since(hour - 168 * Micros::HOUR));
    let day = market.trades(&(hour - 24 * Micros::HOUR..hour));
    assert_close(row.turnover_24h, day.iter().map(|it| (it.0 * it.1) as f64 / 1000.0).sum());
    assert!(
        [row.return_12h, row.rsi, row.atr, row.vwap, row.relative_volume]
            .iter()
            .all(Option::is_some),
        "{row:?}"
    );
    assert!(row.reason.starts_with("estimated: ") && row.reason.ends_with("return_7d"), "{row:?}");
    assert_eq!(
        (row.quality, row.origin, &*row.status),
        (Some(Quality::Provisional), CandleOrigin::Venue, "trading")
    );
    assert_eq!(row.last_trade, market.lab.state().venue_trades.last().map(|it| it.at_us.wall()));

    // Every period begins with an hourly candle then, so nothing is estimated.
    let full_hour = row_as_of(&market.lab, hour.wall()).await;
    assert_eq!((full_hour.complete, full_hour.revised, full_hour.rsi), (true, true, row.rsi));
}

#[tokio::test(start_paused = true)]
async fn past_row_says_when_a_scan_first_showed_it() {
    // With more pairs, a record's header is longer.
    let pairs = [BTC, "ETH/USD", "SOL/USD", "XRP/USD"];
    let lab = TestWorkers::start_three_with_hourly_scrub([pairs.join(", ").as_str(); 3]);
    lab.run(100, &pairs).await;
    let mut first_seen = std::collections::BTreeMap::new();
    for _ in 0..150 {
        lab.run(1, &pairs).await;
        first_seen.entry(factors(&lab).await.as_of).or_insert(lab.now());
    }
    assert_eq!(first_seen.len(), 4);
    for (as_of, seen) in first_seen.into_iter().skip(1) {
        let known_at = row_as_of(&lab, as_of).await.known_at.unwrap();
        assert!(
            as_of <= known_at && known_at <= seen && seen.since(known_at) <= Millis::secs(3),
            "{known_at}, {seen}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn first_request_to_an_idle_worker_gets_current_factors() {
    let market = Market::start().await;
    let (lab, worker) = (&market.lab, market.lab.site(WEST).shared);
    let (api, _folder) = api_of(worker.clone());
    // After a computation of ten seconds, the idle task pauses for several minutes.
    let occupied = worker.budget.occupy().await;
    api.keep_factors_ready(Default::default());
    lab.run(10, &[BTC]).await;
    drop(occupied);
    lab.run(60, &[BTC]).await;
    market.fetch(9).await;
    let (_, text) = get_text(&api, id(IdentityClass::Person, "ana"), "/v1/data/factors").await;
    let first = serde_json::from_str::<DataFactors>(&text).unwrap().rows.remove(0);
    assert!(first.rsi.is_some(), "{first:?}");
    assert_eq!(timeless(&first), timeless(&factors(lab).await));
}

#[tokio::test(start_paused = true)]
async fn price_before_the_oldest_minutes_comes_from_longer_candles() {
    let market = Market::start().await;
    let (end, as_of) = (LIVE_US + 2 * Micros::MINUTE, LIVE_US - 22 * Micros::MINUTE);
    // The minutes begin two before the start of the four-hour return, and neither has a trade.
    let at_us = as_of - 4 * Micros::HOUR;
    assert!(market.trades(&(at_us - 2 * Micros::MINUTE..at_us)).is_empty());
    let starts = [
        (Interval::Minute, at_us - 2 * Micros::MINUTE),
        (Interval::FiveMinutes, end - 10 * Micros::HOUR),
        (Interval::Hour, end - 50 * Micros::HOUR),
    ];
    let groups = starts.map(|(interval, start)| market.group(interval, start..end));
    market.store(1, CandleOrigin::Venue, groups.into()).await;
    let row = row_as_of(&market.lab, as_of.wall()).await;
    let earlier = market.trades(&(Micros::ZERO..at_us)).last().unwrap().0 as f64 / 10.0;
    assert_close(row.return_4h, row.price / earlier - 1.0);
    assert!(!row.reason.contains("return_4h"), "{row:?}");
}

#[tokio::test(start_paused = true)]
async fn past_rows_equal_the_live_ones_unless_they_are_revised() {
    let market = Market::start().await;
    market.fetch(9).await;
    let (lab, mut served) = (&market.lab, Vec::new());
    for _ in 0..4 {
        lab.run(60, &[BTC]).await;
        served.push(timeless(&factors(lab).await));
    }
    let past = rows(lab, &format!("since={}&every=1m", served[0].as_of)).await;
    assert_eq!(past[..4].iter().map(timeless).collect::<Vec<_>>(), served);

    // The minute closes without its last trades, which arrive later.
    lab.run(45, &[BTC]).await;
    lab.state().is_stream_silent = true;
    lab.run(45, &[BTC]).await;
    let early = factors(lab).await;
    lab.state().is_stream_silent = false;
    lab.run(200, &[BTC]).await;
    let corrected = row_as_of(lab, early.as_of).await;
    assert!(corrected.price != early.price && corrected.revised, "{early:?} {corrected:?}");
    assert_eq!(timeless(&row_as_of(lab, served[3].as_of).await), served[3]);
    let latest = factors(lab).await;
    assert_eq!(timeless(&row_as_of(lab, latest.as_of).await), timeless(&latest));
}

#[tokio::test(start_paused = true)]
async fn a_fetched_candle_revises_only_the_rows_after_its_end() {
    let market = Market::start().await;
    market.fetch(9).await;
    let (lab, hour) = (&market.lab, Interval::Hour.floor(LIVE_US));
    lab.run(5 * 60, &[BTC]).await;
    let early = timeless(&factors(lab).await);
    lab.run(5 * 60, &[BTC]).await;
    let late = factors(lab).await;
    // It ends at 21:10, between the two rows.
    let end = hour + 70 * Micros::MINUTE;
    assert!((early.as_of.micros()..=late.as_of.micros()).contains(&end), "{early:?} {late:?}");
    let group = market.group(Interval::FiveMinutes, end - 5 * Micros::MINUTE..end);
    market.store(2, CandleOrigin::Venue, vec![group]).await;
    assert_eq!(timeless(&row_as_of(lab, early.as_of).await), early);
    assert!(row_as_of(lab, late.as_of).await.revised);
}

#[tokio::test(start_paused = true)]
async fn a_range_has_rows_only_where_the_pair_has_data() {
    let market = Market::start().await;
    let day = Interval::Day.floor(LIVE_US) - 12 * 24 * Micros::HOUR;
    let group = market.group(Interval::Hour, day..day + 48 * Micros::HOUR);
    market.store(2, CandleOrigin::File, vec![group]).await;
    let found = rows(&market.lab, "since=1970-01-01&until=1d&every=12h").await;
    let hours: Vec<_> = found.iter().map(|it| (it.as_of.micros() - day) / Micros::HOUR).collect();
    assert_eq!(hours, [12, 24, 36, 48]);
    assert!(
        found.iter().all(|it| it.status == "imported" && it.revised && !it.complete),
        "{found:?}"
    );
    assert!(found[0].rsi.is_none() && found[3].rsi.is_some() && found[3].return_24h.is_some());
}

#[tokio::test(start_paused = true)]
async fn imported_pairs_are_listed_last_and_filters_select_rows() {
    let market = Market::start().await;
    market.fetch(9).await;
    let mut old =
        market.group(Interval::Hour, LIVE_US - 400 * Micros::HOUR..LIVE_US - 100 * Micros::HOUR);
    old.symbol = source("ADA/USD").symbol;
    for row in &mut old.rows {
        (row.symbol, row.quote_volume) = (old.symbol.clone(), row.quote_volume.map(|it| it * 1000));
    }
    let end_us = old.covers[0].end;
    market.store(2, CandleOrigin::File, vec![old]).await;
    let lab = &market.lab;
    let all: DataFactors = get(lab, WEST, "/v1/data/factors?sort=turnover_24h").await;
    let [live, imported] = &all.rows[..] else { panic!("{all:?}") };
    assert_eq!((&*imported.status, imported.as_of.micros()), ("imported", end_us));
    assert!(imported.return_7d.is_some() && imported.turnover_24h > live.turnover_24h);
    assert!(all.origin.quality == live.quality && all.origin.staleness < Millis::secs(90));

    let symbols =
        async |query| rows(lab, query).await.into_iter().map(|it| it.symbol).collect::<Vec<_>>();
    assert_eq!(symbols("min_turnover=1.5m").await, ["ADA/USD"]);
    assert_eq!(symbols("status=Trading,halted").await, [BTC]);
    assert_eq!(symbols("traded_within=5m").await, [BTC]);
    assert!(symbols("max_spread_bps=50").await.is_empty(), "a pair without a book has no spread");
    let (api, _folder) = api_of(lab.site(WEST).shared);
    for query in [
        "status=open",
        "min_depth=lots",
        "max_spread_bps=-1",
        "as_of=1h&since=2h",
        "every=1h",
        "as_of=2999-01-01",
    ] {
        let reader =
            SpiffeId::new("test.example", "trial", IdentityClass::Person, WEST, "ana").unwrap();
        assert_eq!(
            get_text(&api, reader, &format!("/v1/data/factors?{query}")).await.0,
            400,
            "{query}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn factors_of_imported_trades_end_with_their_last_whole_minute() {
    let lab = start_workers(100, &[BTC]).await;
    let (like, end_us) =
        (lab.state().venue_trades[0].clone(), Micros(START_MS * 1000) - 50 * Micros::HOUR);
    let trade = |id: u64| Trade {
        source: source("ADA/USD"),
        id: TradeId(id),
        at_us: end_us - (100 - id) * 20 * Micros::MINUTE,
        price: 1_000 + id.cast_signed(),
        ..like.clone()
    };
    import(&lab, 1, Some(&(1..=100).map(trade).collect::<Vec<_>>())).await;
    let row = rows(&lab, "symbol=ADA/USD").await.remove(0);
    assert_eq!((&*row.status, row.as_of.micros(), row.price), ("imported", end_us, 109.9));
    assert_close(row.return_24h, 109.9 / 102.7 - 1.0);
    assert_eq!(row.last_trade, Some((end_us - 20 * Micros::MINUTE).wall()));
}
