//! Tests of spread, depth and the choice of a book's depth, against mock venues.

mod recorded;

use super::harness::IntakeHarness;
use crate::intake::FetchKind;
use crate::liquidity::{BookLiquidity, SideDepth};
use crate::test_util::symbol;
use crate::venue::binance::Binance;
use crate::venue::kraken::Kraken;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const START_MS: u64 = 1_783_641_600_000;
const SECOND: Duration = Duration::from_secs(1);

/// Prices and quantities, best first.
type Levels = Vec<(i64, i64)>;

/// Returns bids and asks of quantity 1 around a mid price of 100 000, `step` apart.
fn ladder(count: i64, step: i64) -> [Levels; 2] {
    [-1, 1].map(|side| (1..=count).map(|n| (100_000 + side * n * step, 1)).collect())
}

/// A mock of Kraken that, like the venue, ends a book subscription only if the request repeats its depth.
struct KrakenMock {
    harness: IntakeHarness,
    books: BTreeMap<&'static str, [Levels; 2]>,
    subscribed: BTreeMap<String, u64>,
    deepest_offered: u64,
    /// Each request, as its method, channel, depth and pair.
    log: Vec<String>,
}

impl KrakenMock {
    fn open(depth: Option<usize>, books: &[(&'static str, [Levels; 2])]) -> Self {
        let symbols: Vec<_> = books.iter().map(|(name, _)| symbol(name)).collect();
        let mut harness = IntakeHarness::open(Box::<Kraken>::default(), &symbols, depth, START_MS);
        let pair = |it| json!({ "symbol": it, "price_precision": 0, "qty_precision": 0 });
        let data = json!({ "pairs": symbols.iter().map(pair).collect::<Vec<_>>() });
        harness.receive_frame(json!({ "channel": "instrument", "type": "snapshot", "data": data }));
        let (books, subscribed) = (books.iter().cloned().collect(), BTreeMap::new());
        Self { harness, books, subscribed, deepest_offered: 1_000, log: Vec::new() }
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.harness.requests().iter().for_each(|request| self.answer(request));
            // Market data keeps the connection from being probed.
            self.harness.receive_frame(json!({ "channel": "trade", "type": "update", "data": [] }));
            self.harness.advance(SECOND);
        }
    }

    fn answer(&mut self, request: &Value) {
        let (method, params) = (request["method"].as_str().unwrap(), &request["params"]);
        for name in params["symbol"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let (channel, depth) = (params["channel"].as_str().unwrap(), params["depth"].as_u64());
            self.log.push(format!("{method} {channel} {} {name}", depth.unwrap_or(0)));
            let current = self.subscribed.get(name).copied();
            let error = match (method, depth) {
                (_, None) => None,
                ("unsubscribe", _) => (current != depth).then_some("Subscription Not Found"),
                _ if current.is_some() => Some("Already subscribed"),
                _ => (depth > Some(self.deepest_offered)).then_some("Depth not supported"),
            };
            let result = json!({ "channel": channel, "symbol": name, "depth": depth });
            self.harness.receive_frame(json!({ "method": method, "req_id": request["req_id"],
                "error": error, "symbol": name, "result": result }));
            match depth.filter(|_| error.is_none()) {
                Some(depth) if method == "subscribe" => {
                    self.subscribed.insert(name.to_owned(), depth);
                    let best = |side: &Levels| side.iter().take(depth as usize).copied().collect();
                    self.send_book("snapshot", name, self.books[name].each_ref().map(best), None);
                }
                Some(_) => drop(self.subscribed.remove(name)),
                None => {}
            }
        }
    }

    fn send_book(&mut self, kind: &str, name: &str, sides: [Levels; 2], checksum: Option<u32>) {
        let level = |(price, qty)| json!({ "price": price, "qty": qty });
        let [bids, asks] = sides.map(|side| side.into_iter().map(level).collect::<Vec<_>>());
        let data = json!([{ "symbol": name, "bids": bids, "asks": asks, "checksum": checksum }]);
        self.harness.receive_frame(json!({ "channel": "book", "type": kind, "data": data }));
    }

    fn liquidity(&self, name: &str) -> Option<BookLiquidity> {
        self.harness.symbol_report(name).liquidity
    }

    fn requests_of(&self, name: &str) -> Vec<&str> {
        self.log.iter().filter_map(|line| line.strip_suffix(name)).map(str::trim).collect()
    }
}

#[test]
fn bands_include_their_edges_and_a_thin_book_is_complete() {
    let bids = vec![(9_990, 1), (9_950, 2), (9_949, 3), (9_800, 4), (9_799, 5)];
    let mut kraken = KrakenMock::open(None, &[("BTC/USD", [bids, vec![(10_010, 7)]])]);
    kraken.run(1);
    let measured = kraken.liquidity("BTC/USD").unwrap();
    assert_eq!(measured.spread, 20_000_000);
    assert_eq!(measured.bids, SideDepth { sums: [29_890, 59_737, 98_937], complete: [true; 3] });
    assert_eq!(measured.asks, SideDepth { sums: [70_070; 3], complete: [true; 3] });
}

#[test]
fn the_mean_spread_needs_30_seconds_and_covers_60() {
    let mut kraken = KrakenMock::open(None, &[("BTC/USD", ladder(2, 10))]);
    let mean = |kraken: &KrakenMock| kraken.liquidity("BTC/USD").unwrap().spread_mean;
    kraken.run(29);
    assert_eq!(mean(&kraken), None);
    kraken.run(71);
    assert_eq!(mean(&kraken), Some(2_000_000));
    kraken.send_book("update", "BTC/USD", [vec![(99_990, 0)], vec![(100_010, 0)]], None);
    kraken.run(15);
    assert_eq!(mean(&kraken), Some(2_500_000));
    kraken.run(45);
    assert_eq!(mean(&kraken), Some(4_000_000));
}

#[test]
fn a_book_that_cannot_be_trusted_has_no_value() {
    let faults: [fn(&mut KrakenMock); 5] = [
        |it| it.send_book("update", "BTC/USD", [vec![(100_010, 1)], vec![]], None),
        |it| it.send_book("update", "BTC/USD", [vec![(99_990, 0)], vec![]], None),
        |it| it.send_book("update", "BTC/USD", [vec![(99_990, 2)], vec![]], Some(1)),
        |it| it.harness.receive_frame(r#"{"channel":"status","data":[{"system":"maintenance"}]}"#),
        |it| it.harness.reconnect(),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut kraken = KrakenMock::open(None, &[("BTC/USD", ladder(1, 10))]);
        kraken.run(3);
        assert!(kraken.liquidity("BTC/USD").is_some());
        fault(&mut kraken);
        assert_eq!(kraken.liquidity("BTC/USD"), None, "fault {number}");
        kraken.harness.advance(SECOND);
        assert_eq!(kraken.liquidity("BTC/USD"), None, "fault {number}, a second later");
    }
}

#[test]
fn each_pair_is_subscribed_as_deep_as_it_needs_and_trades_are_untouched() {
    let books =
        [("BTC/USD", ladder(3_000, 1)), ("ETH/USD", ladder(900, 5)), ("ODD/USD", ladder(900, 25))];
    let mut kraken = KrakenMock::open(None, &books);
    for _ in 0..600 {
        kraken.run(1);
        assert!(books.iter().all(|(name, _)| kraken.liquidity(name).is_some()));
    }
    let requests = [
        "subscribe trade 0",
        "subscribe book 100",
        "unsubscribe book 100",
        "subscribe book 500",
        "unsubscribe book 500",
        "subscribe book 1000",
    ];
    assert_eq!(kraken.requests_of("ODD/USD"), requests[..2]);
    assert_eq!(kraken.requests_of("ETH/USD"), requests[..4]);
    assert_eq!(kraken.requests_of("BTC/USD"), requests);
    let asks = kraken.liquidity("ETH/USD").unwrap().asks;
    assert_eq!(
        (asks.sums[2], asks.complete),
        ((1..=400).map(|n| 100_000 + 5 * n).sum(), [true; 3])
    );
    assert_eq!(kraken.liquidity("BTC/USD").unwrap().bids.complete, [true, true, false]);
    assert_eq!(kraken.harness.gaps(), []);
}

#[test]
fn a_configured_depth_stays_and_its_depths_are_lower_bounds() {
    let mut kraken = KrakenMock::open(Some(10), &[("BTC/USD", ladder(900, 60))]);
    kraken.run(120);
    assert_eq!(kraken.requests_of("BTC/USD"), ["subscribe trade 0", "subscribe book 10"]);
    assert_eq!(kraken.liquidity("BTC/USD").unwrap().asks.complete, [true, false, false]);
}

#[test]
fn a_refused_depth_falls_back_and_is_retried_later() {
    let mut kraken = KrakenMock::open(None, &[("ETH/USD", ladder(900, 5))]);
    kraken.deepest_offered = 100;
    kraken.run(50);
    assert_eq!(kraken.requests_of("ETH/USD")[3..], ["subscribe book 500", "subscribe book 100"]);
    assert_eq!(kraken.liquidity("ETH/USD").unwrap().asks.complete, [true, false, false]);
    kraken.deepest_offered = 1_000;
    kraken.run(30);
    assert_eq!(kraken.liquidity("ETH/USD").unwrap().asks.complete, [true; 3]);
}

#[test]
fn a_lost_unsubscribe_request_never_makes_the_old_book_look_whole() {
    let mut kraken = KrakenMock::open(None, &[("ETH/USD", ladder(900, 5))]);
    while !kraken.harness.sent.iter().any(|it| it.contains("unsubscribe")) {
        kraken.run(1);
    }
    kraken.harness.sent.retain(|it| !it.contains("unsubscribe"));
    let whole: i128 = (1..=400).map(|n| 100_000 + 5 * n).sum();
    for _ in 0..30 {
        kraken.run(1);
        assert!(
            kraken
                .liquidity("ETH/USD")
                .is_none_or(|it| !it.asks.is_complete() || it.asks.sums[2] == whole)
        );
    }
    assert_eq!(kraken.liquidity("ETH/USD").unwrap().asks.sums[2], whole);
}

/// Serves a book at Binance for ten minutes. After `moves_after` seconds, takers buy the best 400 asks, and bids follow.
/// Returns the depths of the requested snapshots, and the last measurement.
fn run_binance(depth: Option<usize>, step: i64, moves_after: u64) -> (Vec<usize>, BookLiquidity) {
    let symbols = [symbol("BTC/USD")];
    let mut harness = IntakeHarness::open(Box::<Binance>::default(), &symbols, depth, START_MS);
    let pair = json!({ "status": "TRADING", "baseAsset": "BTC", "quoteAsset": "USD", "quotePrecision": 0,
        "filters": [{ "filterType": "LOT_SIZE", "stepSize": "1" }] });
    harness.respond(FetchKind::Instrument, |_| json!({ "symbols": [pair] }));
    let texts = |side: &[(i64, i64)]| -> Vec<[String; 2]> {
        side.iter().map(|(price, qty)| [price.to_string(), qty.to_string()]).collect()
    };
    let ([mut bids, mut asks], mut limits) = (ladder(6_000, step), Vec::new());
    for id in 1..=600 {
        for request in harness.requests() {
            harness.receive_frame(json!({ "result": null, "id": request["id"] }));
        }
        let bought: Levels = asks.drain(..if id == moves_after { 400 } else { 0 }).rev().collect();
        let gone: Levels = bought.iter().map(|(price, _)| (*price, 0)).collect();
        let data = json!({ "E": START_MS, "s": "BTCUSD", "U": id, "u": id, "b": texts(&bought), "a": texts(&gone) });
        harness.receive_frame(json!({ "stream": "btcusd@depth@100ms", "data": data }));
        bids.splice(..0, bought);
        if let Some(limit) = requested_limits(&harness).into_values().next() {
            limits.push(limit);
            let book = json!({ "lastUpdateId": id, "bids": texts(&bids[..limit]), "asks": texts(&asks[..limit]) });
            harness.respond(FetchKind::Book, |_| &book);
        }
        harness.advance(SECOND);
    }
    assert_eq!(harness.gaps(), []);
    (limits, harness.symbol_report("BTC/USD").liquidity.unwrap())
}

/// Returns the number of levels in each pending request for a Binance snapshot, by pair.
fn requested_limits(harness: &IntakeHarness) -> BTreeMap<String, usize> {
    let books = harness.fetches.iter().filter(|it| it.kind == FetchKind::Book);
    let limit = |path: &str| path.rsplit_once("limit=").unwrap().1.parse().unwrap();
    books.map(|it| (it.symbol.to_string(), limit(&it.path))).collect()
}

#[test]
fn binance_snapshots_grow_until_they_reach_the_band_or_the_configured_depth() {
    for (depth, step, limits, is_complete) in [
        (None, 5, &[100, 500][..], true),
        (None, 1, &[100, 500, 1_000], false),
        (Some(100), 1, &[100], false),
        (Some(5_000), 1, &[100, 500, 1_000, 5_000], true),
    ] {
        let (requested, last) = run_binance(depth, step, 0);
        assert_eq!((&requested[..], last.asks.is_complete()), (limits, is_complete), "{depth:?}");
    }
}

#[test]
fn the_deepest_binance_snapshot_follows_the_price() {
    let (requested, last) = run_binance(None, 1, 100);
    assert_eq!(
        (requested, last.asks.complete),
        (vec![100, 500, 1_000, 1_000], [true, false, false])
    );
    let (_, unmoved) = run_binance(None, 1, 0);
    assert!(last.asks.sums[2] > unmoved.asks.sums[2], "all 1000 levels are known again");
}

#[test]
fn an_oversized_level_costs_only_the_bands_around_it() {
    let mut kraken = KrakenMock::open(None, &[("BTC/USD", ladder(2, 10))]);
    kraken.run(1);
    for (price, complete) in [(1, [true; 3]), (98_500, [true, true, false])] {
        let data =
            json!([{ "symbol": "BTC/USD", "bids": [{ "price": price, "qty": 1e20 }], "asks": [] }]);
        kraken.harness.receive_frame(json!({ "channel": "book", "type": "update", "data": data }));
        kraken.run(1);
        let measured = kraken.liquidity("BTC/USD").unwrap();
        assert_eq!((measured.bids.complete, measured.asks.complete), (complete, [true; 3]));
        assert_eq!((measured.bids.sums[0], measured.spread), (199_970, 2_000_000));
    }
}

#[test]
fn a_restriction_of_orders_is_no_outage() {
    let mut kraken = KrakenMock::open(None, &[("BTC/USD", ladder(2, 10))]);
    kraken.run(1);
    kraken.harness.receive_frame(r#"{"channel":"status","data":[{"system":"limit_only"}]}"#);
    kraken.run(1);
    assert!(kraken.harness.report().live && kraken.liquidity("BTC/USD").is_some());
}
