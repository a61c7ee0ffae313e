//! Tests that one pair's faults do not affect other pairs, and that a quiet pair is healthy. They use a manual clock.

use super::harness::IntakeHarness;
use crate::book::Book;
use crate::feed::{FeedEvent, SetAsideCause, SymbolState};
use crate::intake::{EndReason, Fetch, FetchKind};
use crate::model::{BookLevel, Symbol};
use crate::test_util::symbol;
use crate::venue::Channel;
use crate::venue::binance::Binance;
use crate::venue::kraken::Kraken;
use crate::venue::kraken::checksum::book_checksum;
use crate::venue::okx::Okx;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// 2026-07-10T00:00:00Z
const START_MS: u64 = 1_783_641_600_000;
const TICK: Duration = Duration::from_millis(250);

fn pairs() -> [Symbol; 2] {
    [symbol("BTC/USD"), symbol("ODD/USD")]
}

/// Advances the clock by `seconds` in quarter-second ticks, and calls `venue` after each tick to simulate the venue.
fn run(harness: &mut IntakeHarness, seconds: u64, mut venue: impl FnMut(&mut IntakeHarness)) {
    for _ in 0..seconds * 4 {
        harness.advance(TICK);
        venue(harness);
    }
}

fn set_aside_cause(harness: &IntakeHarness, name: &str) -> Option<SetAsideCause> {
    harness.symbol_report(name).set_aside.map(|aside| aside.cause)
}

/// Returns how far a pair's watermark trails the clock.
fn watermark_lag_ms(harness: &IntakeHarness, name: &str) -> u64 {
    harness.now.wall.0 - harness.symbol_report(name).watermark_us.wall().0
}

fn trade_ids(harness: &IntakeHarness, name: &str) -> BTreeSet<u64> {
    let id = |event: &FeedEvent| match event {
        FeedEvent::Trade(trade, _) if trade.source.symbol.as_str() == name => Some(trade.id),
        _ => None,
    };
    harness.events.iter().filter_map(id).map(u64::from).collect()
}

/// A mock of OKX's trade connection, which sends neither snapshots nor the venue's time.
struct OkxVenue {
    odd_usd_listing_state: &'static str,
    refuses_odd_usd: bool,
    /// The highest trade id of each pair; 0 if it has never traded.
    newest_trade_ids: [u64; 2],
    odd_usd_request_count: u32,
}

impl OkxVenue {
    fn open() -> (Self, IntakeHarness) {
        let venue = Self {
            odd_usd_listing_state: "live",
            refuses_odd_usd: false,
            newest_trade_ids: [7, 0],
            odd_usd_request_count: 0,
        };
        (venue, IntakeHarness::open(Box::new(Okx::new(Channel::Trade)), &pairs(), 0, START_MS))
    }

    fn row(id: u64) -> Value {
        json!({ "tradeId": id.to_string(), "px": "100.5", "sz": "1", "side": "buy",
            "ts": (START_MS - 3_600_000 + id).to_string() })
    }

    fn respond(&mut self, harness: &mut IntakeHarness) {
        let pair = |base, state| json!({ "baseCcy": base, "quoteCcy": "USD", "tickSz": "0.1", "lotSz": "1", "state": state });
        let answer = |data: Vec<Value>| json!({ "code": "0", "data": data });
        harness.respond(FetchKind::Instrument, |_| {
            answer(vec![pair("BTC", "live"), pair("ODD", self.odd_usd_listing_state)])
        });
        harness.respond(FetchKind::LatestTrades, |fetch| {
            let newest = self.newest_trade_ids[usize::from(fetch.symbol.base() == "ODD")];
            answer((1..=newest).rev().take(50).map(Self::row).collect())
        });
        for request in harness.requests() {
            if request == "ping" {
                harness.receive_frame("pong");
            }
            for arg in request["args"].as_array().into_iter().flatten() {
                let is_odd = arg["instId"] == "ODD-USD" && request["op"] == "subscribe";
                self.odd_usd_request_count += u32::from(is_odd);
                let text = "Wrong URL or channel:trades-all,instId:ODD-USD doesn't exist.";
                let answer = match is_odd && self.refuses_odd_usd {
                    true => json!({ "event": "error", "code": "60018", "msg": text }),
                    false => json!({ "event": request["op"], "arg": arg }),
                };
                harness.receive_frame(answer);
            }
        }
    }
}

#[test]
fn quiet_pairs_stay_live_and_their_watermarks_advance() {
    let (mut venue, mut harness) = OkxVenue::open();
    run(&mut harness, 10, |harness| venue.respond(harness));
    run(&mut harness, 600, |harness| {
        venue.respond(harness);
        let summary = harness.report().summary(harness.now.boot);
        assert!(summary.live && summary.silent.0 < 10_000, "{summary:?}");
        assert!(
            watermark_lag_ms(harness, "BTC/USD").max(watermark_lag_ms(harness, "ODD/USD")) < 10_000
        );
    });
    assert!(
        pairs().iter().all(|pair| harness.symbol_report(pair.as_str()).state == SymbolState::Live)
    );
    assert_eq!((trade_ids(&harness, "BTC/USD").len(), harness.end_reason), (7, None));
}

#[test]
fn a_trade_missed_while_disconnected_arrives_without_a_later_one() {
    let (mut venue, mut harness) = OkxVenue::open();
    run(&mut harness, 10, |harness| venue.respond(harness));
    venue.newest_trade_ids = [9, 2];
    harness.reconnect();
    run(&mut harness, 10, |harness| venue.respond(harness));
    assert_eq!(trade_ids(&harness, "BTC/USD"), (1..=9).collect());
    assert_eq!((trade_ids(&harness, "ODD/USD"), harness.end_reason), ([1, 2].into(), None));
}

#[test]
fn a_stream_that_withholds_trades_is_replaced_and_then_counts_as_down() {
    let (mut venue, mut harness) = OkxVenue::open();
    let mut stalls = 0;
    run(&mut harness, 10, |harness| venue.respond(harness));
    run(&mut harness, 60, |harness| {
        venue.newest_trade_ids[0] += 1;
        venue.respond(harness);
        if harness.end_reason == Some(EndReason::Stalled) {
            stalls += 1;
            harness.reconnect();
        }
    });
    let summary = harness.report().summary(harness.now.boot);
    assert!(stalls > 2 && !summary.live && summary.silent.0 > 50_000, "{stalls}, {summary:?}");
    run(&mut harness, 1, |harness| venue.respond(harness));
    let arg = json!({ "channel": "trades-all", "instId": "BTC-USD" });
    harness
        .receive_frame(json!({ "arg": arg, "data": [OkxVenue::row(venue.newest_trade_ids[0])] }));
    assert!(harness.report().live);
}

#[test]
fn refused_pair_is_retried_with_backoff_on_the_same_connection() {
    let (mut venue, mut harness) = OkxVenue::open();
    venue.refuses_odd_usd = true;
    run(&mut harness, 600, |harness| venue.respond(harness));
    assert_eq!(
        (set_aside_cause(&harness, "ODD/USD"), harness.end_reason),
        (Some(SetAsideCause::Refused), None)
    );
    assert_eq!(venue.odd_usd_request_count, 6, "after 15, 30, 60, 120 and 240 s");
    assert!(harness.report().live && set_aside_cause(&harness, "BTC/USD").is_none());
    assert!(
        watermark_lag_ms(&harness, "ODD/USD") < 10_000,
        "REST confirmations advance the pair's watermark"
    );
    venue.refuses_odd_usd = false;
    run(&mut harness, 300, |harness| venue.respond(harness));
    assert_eq!(harness.symbol_report("ODD/USD").state, SymbolState::Live);
}

#[test]
fn suspended_pair_advances_its_watermark_and_later_resumes() {
    let (mut venue, mut harness) = OkxVenue::open();
    venue.odd_usd_listing_state = "suspend";
    run(&mut harness, 100, |harness| venue.respond(harness));
    assert_eq!(
        (set_aside_cause(&harness, "ODD/USD"), venue.odd_usd_request_count),
        (Some(SetAsideCause::Unlisted), 0)
    );
    for (state, expected) in
        [("live", None), ("suspend", Some(SetAsideCause::Suspended)), ("live", None)]
    {
        venue.odd_usd_listing_state = state;
        run(&mut harness, 70, |harness| venue.respond(harness));
        assert_eq!(set_aside_cause(&harness, "ODD/USD"), expected);
        assert!(watermark_lag_ms(&harness, "ODD/USD") < 20_000 && harness.report().live);
    }
    assert_eq!((venue.odd_usd_request_count, harness.end_reason), (2, None));
}

/// A mock of Kraken whose books have one level per side.
struct KrakenVenue {
    /// Whether requests are acknowledged, but no book is sent.
    is_stalled: bool,
    is_odd_usd_book_corrupt: bool,
    odd_usd_snapshot_count: u32,
    odd_usd_decimals: u32,
    history: Vec<Value>,
}

impl KrakenVenue {
    fn open() -> (Self, IntakeHarness) {
        let history = Vec::new();
        let venue = Self {
            is_stalled: false,
            is_odd_usd_book_corrupt: false,
            odd_usd_snapshot_count: 0,
            odd_usd_decimals: 2,
            history,
        };
        let mut harness = IntakeHarness::open(Box::new(Kraken::new(10)), &pairs(), 10, START_MS);
        venue.send_instruments(&mut harness, "snapshot");
        (venue, harness)
    }

    fn send_instruments(&self, harness: &mut IntakeHarness, kind: &str) {
        let pair = |symbol, decimals| json!({ "symbol": symbol, "status": "online", "price_precision": decimals, "qty_precision": 0 });
        let pairs = [pair("BTC/USD", 2), pair("ODD/USD", self.odd_usd_decimals)];
        let frame = json!({ "channel": "instrument", "type": kind, "data": { "pairs": pairs } });
        harness.receive_frame(frame);
    }

    fn book(&self, harness: &mut IntakeHarness, kind: &str, name: &str) {
        if self.is_stalled {
            return;
        }
        let is_odd = name == "ODD/USD";
        let unit = 10i64.pow(if is_odd { self.odd_usd_decimals } else { 2 });
        let mut book = Book::new(10);
        let levels = |price: i64| [BookLevel { price: price * unit, qty: 1 }];
        book.load_snapshot(&levels(99), &levels(101));
        let checksum = book_checksum(&book) ^ u32::from(is_odd && self.is_odd_usd_book_corrupt);
        let data = json!({ "symbol": name, "bids": [{ "price": 99, "qty": 1 }],
            "asks": [{ "price": 101, "qty": 1 }], "checksum": checksum });
        harness.receive_frame(json!({ "channel": "book", "type": kind, "data": [data] }));
    }

    fn trade(harness: &mut IntakeHarness, id: u64) {
        let data = json!({ "symbol": "ODD/USD", "side": "buy", "price": 100.1, "qty": 1,
            "trade_id": id, "timestamp": "2026-07-10T00:00:00Z" });
        harness.receive_frame(json!({ "channel": "trade", "type": "update", "data": [data] }));
    }

    fn respond(&mut self, harness: &mut IntakeHarness) {
        harness.receive_frame(r#"{"channel":"heartbeat"}"#);
        let page = |_: &Fetch| json!({ "result": { "ODD": self.history, "last": "0" } });
        harness.fill_gaps(page);
        for request in harness.requests() {
            let (method, channel) = (&request["method"], &request["params"]["channel"]);
            for name in request["params"]["symbol"].as_array().into_iter().flatten() {
                let result = json!({ "channel": channel, "symbol": name });
                harness.receive_frame(json!({ "method": method, "result": result }));
                if method == "subscribe" && channel == "book" {
                    self.odd_usd_snapshot_count += u32::from(name == "ODD/USD");
                    self.book(harness, "snapshot", name.as_str().unwrap());
                }
            }
        }
        if harness.symbol_report("BTC/USD").quote.is_some() {
            self.book(harness, "update", "BTC/USD");
        }
    }
}

#[test]
fn corrupt_book_is_set_aside_without_affecting_other_data() {
    let (mut venue, mut harness) = KrakenVenue::open();
    venue.is_odd_usd_book_corrupt = true;
    let mut id = 0;
    run(&mut harness, 600, |harness| {
        venue.respond(harness);
        id += 1;
        KrakenVenue::trade(harness, id);
        assert!(harness.symbol_report("BTC/USD").quote.is_some() && harness.report().live);
        assert!(harness.symbol_report("ODD/USD").quote.is_none());
    });
    assert_eq!(
        (set_aside_cause(&harness, "ODD/USD"), harness.end_reason),
        (Some(SetAsideCause::Book), None)
    );
    assert_eq!(trade_ids(&harness, "ODD/USD"), (1..=id).collect());
    assert_eq!(venue.odd_usd_snapshot_count, 7 + 5, "seven quick attempts, then slow ones");
    venue.is_odd_usd_book_corrupt = false;
    run(&mut harness, 300, |harness| venue.respond(harness));
    assert_eq!(harness.symbol_report("ODD/USD").state, SymbolState::Live);
}

#[test]
fn shed_books_return_and_cost_no_trade() {
    let (mut venue, mut harness) = KrakenVenue::open();
    run(&mut harness, 5, |harness| venue.respond(harness));
    let mut id = 0;
    // The second overload postpones the return.
    let aside = Some(SetAsideCause::Book);
    for cause in [aside, aside, None] {
        if cause.is_some() {
            harness.intake.shed_books(harness.now);
        }
        run(&mut harness, 10, |harness| {
            venue.respond(harness);
            id += 1;
            KrakenVenue::trade(harness, id);
        });
        assert_eq!(set_aside_cause(&harness, "ODD/USD"), cause);
        assert_eq!(harness.symbol_report("ODD/USD").quote.is_some(), cause.is_none());
        assert!(harness.report().live && harness.end_reason.is_none());
    }
    assert_eq!(trade_ids(&harness, "ODD/USD"), (1..=id).collect());
}

#[test]
fn stalled_connection_is_replaced_without_setting_a_book_aside() {
    let (mut venue, mut harness) = KrakenVenue::open();
    run(&mut harness, 5, |harness| venue.respond(harness));
    venue.is_stalled = true;
    let mut stalls = 0;
    run(&mut harness, 180, |harness| {
        if harness.end_reason == Some(EndReason::Stalled) {
            stalls += 1;
            harness.reconnect();
            venue.send_instruments(harness, "snapshot");
        }
        // A heartbeat between two ticks makes the intake check its books before it checks the connection.
        for _ in 0..2 {
            venue.respond(harness);
            harness.now.boot = harness.now.boot + TICK / 2;
        }
        assert_eq!(["BTC/USD", "ODD/USD"].map(|it| set_aside_cause(harness, it)), [None; 2]);
    });
    assert!(stalls > 10, "{stalls}");
    venue.is_stalled = false;
    harness.reconnect();
    venue.send_instruments(&mut harness, "snapshot");
    run(&mut harness, 3, |harness| venue.respond(harness));
    assert!(pairs().iter().all(|it| harness.symbol_report(it.as_str()).quote.is_some()));
}

#[test]
fn tick_size_change_reloads_the_book_without_misscaled_quotes() {
    let (mut venue, mut harness) = KrakenVenue::open();
    run(&mut harness, 5, |harness| venue.respond(harness));
    for decimals in [1, 3] {
        venue.odd_usd_decimals = decimals;
        venue.send_instruments(&mut harness, "update");
        assert_eq!(harness.symbol_report("ODD/USD").quote, None);
        run(&mut harness, 3, |harness| venue.respond(harness));
        let quote = harness.symbol_report("ODD/USD").quote.unwrap();
        assert_eq!(quote.bid.price, 99 * 10i64.pow(quote.price_scale.into()));
    }
    assert_eq!(harness.gaps(), []);
}

#[test]
fn bad_history_row_is_skipped_and_older_precision_is_read() {
    let (mut venue, mut harness) = KrakenVenue::open();
    venue.odd_usd_decimals = 1;
    venue.send_instruments(&mut harness, "update");
    let row = |id: u64| {
        let (price, qty) = (if id == 2 { "100.01" } else { "100.1" }, u8::from(id != 3));
        json!([price, qty.to_string(), START_MS / 1_000, "b", "l", "", id])
    };
    venue.history = (1..=9).map(row).chain([json!(["not", "a", "row"])]).collect();
    run(&mut harness, 2, |harness| venue.respond(harness));
    [1, 5, 9].into_iter().for_each(|id| KrakenVenue::trade(&mut harness, id));
    run(&mut harness, 2, |harness| venue.respond(harness));
    assert_eq!(trade_ids(&harness, "ODD/USD"), [1, 2, 4, 5, 6, 7, 8, 9].into(), "at once");
    let is_exact = |event: &FeedEvent| matches!(event, FeedEvent::Trade(it, _) if (it.id, it.price, it.price_scale) == (TradeId(2), 10_001, 2));
    assert!(harness.events.iter().any(is_exact));
    assert_eq!(harness.symbol_report("ODD/USD").ids_missing, 1);
}

#[test]
fn maintenance_hides_prices_keeps_the_connection_and_ends_with_fresh_books() {
    let (mut venue, mut harness) = KrakenVenue::open();
    run(&mut harness, 5, |harness| venue.respond(harness));
    let status = |system| json!({ "channel": "status", "data": [{ "system": system }] });
    harness.receive_frame(status("maintenance"));
    run(&mut harness, 300, |harness| venue.respond(harness));
    let report = harness.report();
    assert_eq!((report.live, report.maintenance.as_deref()), (false, Some("maintenance")));
    assert!(report.symbols.values().all(|it| it.quote.is_none() && it.last_quote.is_some()));
    let snapshots = venue.odd_usd_snapshot_count;
    harness.receive_frame(status("online"));
    run(&mut harness, 2, |harness| venue.respond(harness));
    assert_eq!(
        (harness.report().live, venue.odd_usd_snapshot_count - snapshots, harness.end_reason),
        (true, 1, None)
    );
}

/// A mock of Binance with one order book that has a bid at every price up to `best_bid`.
struct BinanceVenue {
    best_bid: u64,
    last_update_id: u64,
    rest_is_up: bool,
    requested_depths: Vec<u64>,
}

impl BinanceVenue {
    fn open() -> (Self, IntakeHarness) {
        let harness =
            IntakeHarness::open(Box::<Binance>::default(), &[symbol("BTC/USD")], 1_000, START_MS);
        (
            Self {
                best_bid: 5_000,
                last_update_id: 1,
                rest_is_up: true,
                requested_depths: Vec::new(),
            },
            harness,
        )
    }

    fn respond(&mut self, harness: &mut IntakeHarness) {
        let rest = |body: Value| if self.rest_is_up { body.to_string() } else { String::new() };
        harness.respond(FetchKind::Instrument, |_| {
            rest(json!({ "symbols": [{ "status": "TRADING", "baseAsset": "BTC", "quoteAsset": "USD",
                "quotePrecision": 0, "filters": [{ "filterType": "LOT_SIZE", "stepSize": "1" }] }] }))
        });
        let limit = |fetch: &Fetch| fetch.path.rsplit('=').next().unwrap().parse::<u64>().unwrap();
        self.requested_depths
            .extend(harness.fetches.iter().filter(|it| it.kind == FetchKind::Book).map(limit));
        harness.respond(FetchKind::Book, |fetch| {
            let bid = |below: u64| [(self.best_bid - below).to_string(), "1".to_owned()];
            let bids: Vec<_> = (0..limit(fetch)).map(bid).collect();
            rest(json!({ "lastUpdateId": self.last_update_id, "bids": bids, "asks": [["9000", "1"]] }))
        });
        for request in harness.requests() {
            harness.receive_frame(json!({ "result": null, "id": request["id"] }));
        }
    }

    /// Sends a book update that removes the two best bids.
    fn sweep_bids(&mut self, harness: &mut IntakeHarness) {
        let swept = [0, 1].map(|below| [(self.best_bid - below).to_string(), "0".to_owned()]);
        (self.best_bid, self.last_update_id) = (self.best_bid - 2, self.last_update_id + 1);
        let data = json!({ "E": harness.now.wall.0, "s": "BTCUSD", "U": self.last_update_id, "u": self.last_update_id,
            "b": swept, "a": [] });
        harness.receive_frame(json!({ "stream": "btcusd@depth@100ms", "data": data }));
    }
}

#[test]
fn moving_price_refills_the_book_without_losing_the_quote() {
    let (mut venue, mut harness) = BinanceVenue::open();
    run(&mut harness, 2, |harness| venue.respond(harness));
    run(&mut harness, 200, |harness| {
        venue.sweep_bids(harness);
        venue.respond(harness);
        let quote = harness.symbol_report("BTC/USD").quote.expect("a quote at every moment");
        assert_eq!(quote.bid.price.cast_unsigned(), venue.best_bid);
    });
    assert_eq!(
        (harness.gaps(), harness.end_reason, venue.requested_depths),
        (vec![], None, vec![100, 1_000, 1_000])
    );
}

#[test]
fn a_reconnect_while_rest_is_unavailable_keeps_the_trades_coming() {
    let (mut venue, mut harness) = BinanceVenue::open();
    run(&mut harness, 2, |harness| venue.respond(harness));
    venue.rest_is_up = false;
    harness.reconnect();
    let mut id = 0;
    run(&mut harness, 120, |harness| {
        venue.respond(harness);
        id += 1;
        let data = json!({ "s": "BTCUSD", "a": id, "p": "5000", "q": "1", "T": harness.now.wall.0, "m": true });
        harness.receive_frame(json!({ "stream": "btcusd@aggTrade", "data": data }));
        assert!(harness.report().live);
    });
    assert_eq!((trade_ids(&harness, "BTC/USD").len(), harness.end_reason), (480, None));
    venue.rest_is_up = true;
    run(&mut harness, 31, |harness| venue.respond(harness));
    assert!(harness.symbol_report("BTC/USD").quote.is_some());
}

#[test]
fn rest_snapshot_gives_no_quote_while_the_stream_is_stalled() {
    let (mut venue, mut harness) = BinanceVenue::open();
    let quote = |harness: &IntakeHarness| harness.symbol_report("BTC/USD").quote;
    run(&mut harness, 2, |harness| venue.respond(harness));
    assert!(quote(&harness).is_some_and(|quote| quote.at_us >= Micros(START_MS * 1_000)));
    venue.last_update_id += 1; // Change the book at the venue without sending the update on the stream.
    run(&mut harness, 20, |harness| venue.respond(harness));
    assert_eq!(harness.end_reason, Some(EndReason::Stalled));
    harness.reconnect();
    run(&mut harness, 3, |harness| venue.respond(harness));
    assert_eq!(quote(&harness), None);
    venue.sweep_bids(&mut harness);
    assert!(quote(&harness).is_some());
}
