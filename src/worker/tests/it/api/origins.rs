//! Tests that candles of all origins join into the series that the venue's trades give.

use super::quality::{get, run_import_job};
use super::*;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandle, DataCandles};
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_worker::ingest::model::Trade;
use cryptorun_worker::testkit::imports::candle_batch;
use cryptorun_worker::testkit::{START_MS, WEST, source, warm};
use cryptorun_worker::tiers::cold::import::{CandleBatch, ImportJob};
use std::ops::Range;

pub(super) const BTC: &str = "BTC/USD";
/// Recording begins in the minute that starts at this time.
pub(super) const LIVE_US: Micros = Micros(START_MS * 1000 + 57 * Micros::MINUTE.0);

/// A market with twenty days of trades, of which two workers have recorded the last minutes.
pub(super) struct Market {
    pub lab: TestWorkers,
    pub earlier: Vec<Trade>,
}

impl Market {
    /// Records from 20:57:30 to 21:02.
    pub async fn start() -> Self {
        let lab = TestWorkers::new();
        lab.state().scrub_every = Some("1h");
        lab.state().opens_sessions = true;
        tokio::time::sleep(Duration::from_secs(57 * 60 + 25)).await;
        [EAST, WEST].into_iter().for_each(|region| lab.start(region, BTC));
        [warm(), cold()].iter().for_each(|scope| lab.grant(scope, EAST));
        lab.run(5, &[]).await;
        lab.run(270, &[BTC]).await;
        let like = lab.state().venue_trades[0].clone();
        // A trade every seven minutes, and none during three hours of each day.
        let earlier = (0..20 * 24 * 60 / 7_u64).rev().map(|n| Trade {
            at_us: LIVE_US + Micros(1) - n * 7 * Micros::MINUTE,
            price: 9_000 + (n * n % 977).cast_signed(),
            qty: 1 + (n % 13).cast_signed(),
            ..like.clone()
        });
        Self { earlier: earlier.filter(|it| it.at_us / Micros::HOUR % 24 / 3 != 1).collect(), lab }
    }

    /// Returns the prices and quantities of the trades in `times`, in tenths and hundredths.
    pub fn trades(&self, times: &Range<Micros>) -> Vec<(i64, i64)> {
        let state = self.lab.state();
        let from = self.earlier.partition_point(|it| it.at_us < times.start);
        let all = self.earlier[from..].iter().chain(&state.venue_trades);
        let all = all.take_while(|it| it.at_us < times.end).filter(|it| it.at_us >= times.start);
        all.map(|it| (it.price, it.qty)).collect()
    }

    /// Sums the trades of one interval, without the product's arithmetic.
    fn candle(&self, times: Range<Micros>) -> Option<TableCandle> {
        let trades = self.trades(&times);
        let prices = || trades.iter().map(|it| i128::from(it.0) * 10_i128.pow(17));
        Some(TableCandle {
            venue: "kraken".into(),
            symbol: source(BTC).symbol,
            open_us: times.start,
            open: prices().next()?,
            high: prices().max()?,
            low: prices().min()?,
            close: prices().next_back()?,
            volume: trades.iter().map(|it| i128::from(it.1) * 10_i128.pow(16)).sum(),
            quote_volume: Some(
                trades.iter().map(|it| i128::from(it.0 * it.1) * 10_i128.pow(15)).sum(),
            ),
            trades: Some(trades.len() as u64),
            taker_buy_volume: None,
            origin: CandleOrigin::File,
            complete: true,
            revision: 0,
        })
    }

    pub fn group(&self, interval: Interval, times: Range<Micros>) -> CandleGroup {
        let times = interval.ceil(times.start)..interval.floor(times.end);
        let starts = Micros::steps(times.clone(), interval.micros());
        let rows =
            starts.filter_map(|start| self.candle(start..start + interval.micros())).collect();
        let covers = Vec::from_iter(Some(times));
        CandleGroup {
            venue: "kraken".to_owned(),
            symbol: source(BTC).symbol,
            interval,
            covers,
            rows,
        }
    }

    pub async fn store(&self, import: u64, origin: CandleOrigin, groups: Vec<CandleGroup>) {
        let batch = CandleBatch { origin, ..candle_batch(import, groups) };
        run_import_job(&self.lab, ImportJob::Candles(batch), 3, &[BTC]).await;
    }

    /// Stores what Kraken would give, with hours that reach back `days`.
    pub async fn fetch(&self, days: u64) {
        let end = LIVE_US + 2 * Micros::MINUTE;
        let spans =
            [(Interval::Minute, 11), (Interval::FiveMinutes, 60), (Interval::Hour, days * 24)];
        let groups =
            spans.map(|(interval, hours)| self.group(interval, end - hours * Micros::HOUR..end));
        self.store(1, CandleOrigin::Venue, groups.into()).await;
    }

    /// Reads candles, and asserts that each one that is closed and not `unknown` equals the sum of the trades.
    pub async fn candles(&self, interval: Interval) -> Vec<DataCandle> {
        let path = format!("/v1/data/candles?interval={interval}&since=30d");
        let rows = get::<DataCandles>(&self.lab, WEST, &path).await.rows;
        for row in rows.iter().filter(|it| it.closed && it.quality < Some(Quality::Unknown)) {
            let start = row.time.micros();
            let sum = self.candle(start..start + interval.micros()).unwrap();
            let served = [&row.open, &row.high, &row.low, &row.close, &row.volume];
            let served = served
                .map(|it| (it.parse::<f64>().unwrap() * 100.0).round() as i128 * 10_i128.pow(16));
            assert_eq!(
                (served, row.trades),
                ([sum.open, sum.high, sum.low, sum.close, sum.volume], sum.trades),
                "{row:?}"
            );
        }
        rows
    }
}

fn at(rows: &[DataCandle], open_us: Micros) -> (CandleOrigin, &str) {
    let row = rows.iter().find(|it| it.time.micros() == open_us).unwrap();
    (row.origin, &row.reason)
}

#[tokio::test(start_paused = true)]
async fn fetched_and_live_candles_join_in_every_interval() {
    let market = Market::start().await;
    let seam_hour = Interval::Hour.floor(LIVE_US);
    assert_eq!(
        at(&market.candles(Interval::Hour).await, seam_hour),
        (CandleOrigin::Trades, "not recorded")
    );
    market.fetch(18).await;
    for interval in Interval::ALL {
        let rows = market.candles(interval).await;
        // Only the oldest candle may begin before the fetched span.
        assert!(rows[1..].iter().all(|it| it.complete == it.closed), "{interval}: {rows:?}");
        let first = rows[0].time.micros();
        let starts =
            Micros::steps(first..market.lab.now().micros() - Micros::MINUTE, interval.micros());
        let traded = starts.filter(|it| !market.trades(&(*it..it + interval.micros())).is_empty());
        assert!(rows.len() >= traded.count(), "{interval}");
    }
    let minutes = market.candles(Interval::Minute).await;
    assert_eq!(at(&minutes, LIVE_US), (CandleOrigin::Venue, ""));
    assert_eq!(at(&minutes, LIVE_US + Micros::MINUTE), (CandleOrigin::Trades, ""));
    assert_eq!(at(&market.candles(Interval::Hour).await, seam_hour), (CandleOrigin::Venue, ""));

    let quality = async |query: &str| {
        let path = format!("/v1/data/candles?since=5d&until=1h&interval={query}");
        get::<DataCandles>(&market.lab, WEST, &path).await.origin.quality.unwrap()
    };
    assert_eq!((quality("1h").await, quality("5m").await), (Quality::Proven, Quality::Unknown));
}

#[tokio::test(start_paused = true)]
async fn trades_win_over_the_venue_and_the_venue_over_a_file() {
    let market = Market::start().await;
    let falsified = |mut group: CandleGroup, from_us: Micros| {
        group.rows.iter_mut().filter(|it| it.open_us >= from_us).for_each(|it| it.volume *= 2);
        group
    };
    let (end, fetched_from) =
        (LIVE_US + 4 * Micros::MINUTE, Interval::Hour.floor(LIVE_US) - 2 * Micros::HOUR);
    let file = market.group(Interval::Hour, LIVE_US - 48 * Micros::HOUR..end);
    market.store(2, CandleOrigin::File, vec![falsified(file, fetched_from)]).await;
    let venue = market.group(Interval::Minute, fetched_from..LIVE_US + 2 * Micros::MINUTE);
    market.store(1, CandleOrigin::Venue, vec![falsified(venue, LIVE_US + Micros::MINUTE)]).await;
    // Reading them compares them with the trades.
    market.candles(Interval::Minute).await;
    let hours = market.candles(Interval::Hour).await;
    assert_eq!(
        at(&hours, fetched_from - Micros::HOUR),
        (CandleOrigin::File, "imported without proof")
    );
    assert_eq!(at(&hours, fetched_from), (CandleOrigin::Venue, ""));
    assert_eq!(at(&hours, fetched_from + 2 * Micros::HOUR), (CandleOrigin::Venue, ""));
}

#[tokio::test(start_paused = true)]
async fn sum_across_a_span_that_nothing_covers_is_unknown() {
    let market = Market::start().await;
    let day = Interval::Day.floor(LIVE_US) - 48 * Micros::HOUR;
    let hours = |hours: Range<u64>| {
        market
            .group(Interval::Hour, day + hours.start * Micros::HOUR..day + hours.end * Micros::HOUR)
    };
    market.store(1, CandleOrigin::Venue, vec![hours(0..14)]).await;
    market.store(2, CandleOrigin::Venue, vec![hours(15..24)]).await;
    let halves = market.candles(Interval::TwelveHours).await;
    assert_eq!([at(&halves, day).1, at(&halves, day + 12 * Micros::HOUR).1], ["", "not recorded"]);
    assert_eq!(at(&market.candles(Interval::Day).await, day).1, "not recorded");
    market.store(3, CandleOrigin::File, vec![hours(14..15)]).await;
    assert_eq!(
        at(&market.candles(Interval::Day).await, day),
        (CandleOrigin::File, "imported without proof")
    );
}
