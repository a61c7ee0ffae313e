//! Tests that one pair's faults do not affect other pairs, and that a quiet pair is healthy. They use a manual clock.

use super::desk::Desk;
use crate::binance::Binance;
use crate::book::Book;
use crate::feed::{FeedEvent, SetAsideCause, SymbolState};
use crate::intake::{EndReason, Fetch, FetchKind};
use crate::kraken::Kraken;
use crate::kraken::checksum::book_checksum;
use crate::model::{Level, Symbol};
use crate::okx::Okx;
use crate::test_util::symbol;
use crate::venue::Channel;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// 2026-07-10T00:00:00Z
const START_MS: u64 = 1_783_641_600_000;
const TICK: Duration = Duration::from_millis(250);

fn pairs() -> [Symbol; 2] {
    [symbol("BTC/USD"), symbol("ODD/USD")]
}

/// Runs for that many seconds, letting the venue act after each tick.
fn run(desk: &mut Desk, seconds: u64, mut venue: impl FnMut(&mut Desk)) {
    for _ in 0..seconds * 4 {
        desk.pass(TICK);
        venue(desk);
    }
}

fn cause(desk: &Desk, name: &str) -> Option<SetAsideCause> {
    desk.of(&symbol(name)).set_aside.map(|aside| aside.cause)
}

/// Returns how far a pair's watermark trails the clock.
fn lag_ms(desk: &Desk, name: &str) -> u64 {
    desk.now.wall.0 - desk.of(&symbol(name)).watermark_us / 1_000
}

fn trade_ids(desk: &Desk, name: &str) -> BTreeSet<u64> {
    let id = |event: &FeedEvent| match event {
        FeedEvent::Trade(trade, _) if trade.source.symbol.as_str() == name => Some(trade.id),
        _ => None,
    };
    desk.events.iter().filter_map(id).collect()
}

fn requests(desk: &mut Desk) -> Vec<Value> {
    let sent = std::mem::take(&mut desk.sent).into_iter();
    sent.map(|text| serde_json::from_str(&text).unwrap_or(Value::String(text))).collect()
}

/// A mock of OKX's trade connection, which sends neither snapshots nor the venue's time.
struct OkxVenue {
    odd_state: &'static str,
    refuses_odd: bool,
    /// The highest trade id of each pair; 0 if it has never traded.
    newest: [u64; 2],
    odd_requests: u32,
}

impl OkxVenue {
    fn open() -> (Self, Desk) {
        let venue = Self { odd_state: "live", refuses_odd: false, newest: [7, 0], odd_requests: 0 };
        (venue, Desk::open(Box::new(Okx::new(Channel::Trade)), &pairs(), 0, START_MS))
    }

    fn row(id: u64) -> Value {
        json!({ "tradeId": id.to_string(), "px": "100.5", "sz": "1", "side": "buy",
            "ts": (START_MS - 3_600_000 + id).to_string() })
    }

    fn act(&mut self, desk: &mut Desk) {
        let pair = |base, state| json!({ "baseCcy": base, "quoteCcy": "USD", "tickSz": "0.1", "lotSz": "1", "state": state });
        let answer = |data: Vec<Value>| json!({ "code": "0", "data": data }).to_string();
        desk.answer(FetchKind::Instrument, |_| {
            answer(vec![pair("BTC", "live"), pair("ODD", self.odd_state)])
        });
        desk.answer(FetchKind::LatestTrades, |fetch| {
            let newest = self.newest[usize::from(fetch.symbol.base() == "ODD")];
            answer((1..=newest).rev().take(50).map(Self::row).collect())
        });
        for request in requests(desk) {
            if request == "ping" {
                desk.frame("pong");
            }
            for arg in request["args"].as_array().into_iter().flatten() {
                let is_odd = arg["instId"] == "ODD-USD" && request["op"] == "subscribe";
                self.odd_requests += u32::from(is_odd);
                let text = "Wrong URL or channel:trades-all,instId:ODD-USD doesn't exist.";
                let answer = match is_odd && self.refuses_odd {
                    true => json!({ "event": "error", "code": "60018", "msg": text }),
                    false => json!({ "event": request["op"], "arg": arg }),
                };
                desk.frame(&answer.to_string());
            }
        }
    }
}

#[test]
fn quiet_pairs_are_live_and_their_watermarks_keep_up_without_any_trade() {
    let (mut venue, mut desk) = OkxVenue::open();
    run(&mut desk, 10, |desk| venue.act(desk));
    run(&mut desk, 600, |desk| {
        venue.act(desk);
        let summary = desk.report().summary(desk.now.boot);
        assert!(summary.live && summary.silent.0 < 10_000, "{summary:?}");
        assert!(lag_ms(desk, "BTC/USD").max(lag_ms(desk, "ODD/USD")) < 10_000);
    });
    assert!(pairs().iter().all(|pair| desk.of(pair).state == SymbolState::Live));
    assert_eq!((trade_ids(&desk, "BTC/USD").len(), desk.ended), (7, None));
}

#[test]
fn a_trade_missed_while_disconnected_arrives_without_a_later_one() {
    let (mut venue, mut desk) = OkxVenue::open();
    run(&mut desk, 10, |desk| venue.act(desk));
    venue.newest = [9, 2];
    desk.reconnect();
    run(&mut desk, 10, |desk| venue.act(desk));
    assert_eq!(trade_ids(&desk, "BTC/USD"), (1..=9).collect());
    assert_eq!((trade_ids(&desk, "ODD/USD"), desk.ended), ([1, 2].into(), None));
}

#[test]
fn a_stream_that_withholds_trades_is_replaced_and_then_counts_as_down() {
    let (mut venue, mut desk) = OkxVenue::open();
    let mut stalls = 0;
    run(&mut desk, 10, |desk| venue.act(desk));
    run(&mut desk, 60, |desk| {
        venue.newest[0] += 1;
        venue.act(desk);
        if desk.ended == Some(EndReason::Stalled) {
            stalls += 1;
            desk.reconnect();
        }
    });
    let summary = desk.report().summary(desk.now.boot);
    assert!(stalls > 2 && !summary.live && summary.silent.0 > 50_000, "{stalls}, {summary:?}");
    run(&mut desk, 1, |desk| venue.act(desk));
    let arg = json!({ "channel": "trades-all", "instId": "BTC-USD" });
    desk.frame(&json!({ "arg": arg, "data": [OkxVenue::row(venue.newest[0])] }).to_string());
    assert!(desk.report().live);
}

#[test]
fn a_refused_pair_is_retried_slowly_and_the_connection_carries_on() {
    let (mut venue, mut desk) = OkxVenue::open();
    venue.refuses_odd = true;
    run(&mut desk, 600, |desk| venue.act(desk));
    assert_eq!((cause(&desk, "ODD/USD"), desk.ended), (Some(SetAsideCause::Refused), None));
    assert_eq!(venue.odd_requests, 6, "after 15, 30, 60, 120 and 240 s");
    assert!(desk.report().live && cause(&desk, "BTC/USD").is_none());
    assert!(lag_ms(&desk, "ODD/USD") < 10_000, "REST confirmations advance the pair's watermark");
    venue.refuses_odd = false;
    run(&mut desk, 300, |desk| venue.act(desk));
    assert_eq!(desk.of(&symbol("ODD/USD")).state, SymbolState::Live);
}

#[test]
fn a_suspended_pair_is_not_subscribed_holds_back_no_watermark_and_resumes() {
    let (mut venue, mut desk) = OkxVenue::open();
    venue.odd_state = "suspend";
    run(&mut desk, 100, |desk| venue.act(desk));
    assert_eq!((cause(&desk, "ODD/USD"), venue.odd_requests), (Some(SetAsideCause::Unlisted), 0));
    for (state, expected) in
        [("live", None), ("suspend", Some(SetAsideCause::Suspended)), ("live", None)]
    {
        venue.odd_state = state;
        run(&mut desk, 70, |desk| venue.act(desk));
        assert_eq!(cause(&desk, "ODD/USD"), expected);
        assert!(lag_ms(&desk, "ODD/USD") < 20_000 && desk.report().live);
    }
    assert_eq!((venue.odd_requests, desk.ended), (2, None));
}

/// A mock of Kraken whose books have one level per side.
struct KrakenVenue {
    odd_is_corrupt: bool,
    odd_snapshots: u32,
    odd_decimals: u32,
    history: Vec<Value>,
}

impl KrakenVenue {
    fn open() -> (Self, Desk) {
        let history = Vec::new();
        let venue = Self { odd_is_corrupt: false, odd_snapshots: 0, odd_decimals: 2, history };
        let mut desk = Desk::open(Box::new(Kraken::new(10)), &pairs(), 10, START_MS);
        venue.list(&mut desk, "snapshot");
        (venue, desk)
    }

    fn list(&self, desk: &mut Desk, kind: &str) {
        let pair = |symbol, decimals| json!({ "symbol": symbol, "status": "online", "price_precision": decimals, "qty_precision": 0 });
        let pairs = [pair("BTC/USD", 2), pair("ODD/USD", self.odd_decimals)];
        let frame = json!({ "channel": "instrument", "type": kind, "data": { "pairs": pairs } });
        desk.frame(&frame.to_string());
    }

    fn book(&self, desk: &mut Desk, kind: &str, name: &str) {
        let is_odd = name == "ODD/USD";
        let unit = 10i64.pow(if is_odd { self.odd_decimals } else { 2 });
        let mut book = Book::new(10);
        book.restart(&[Level { price: 99 * unit, qty: 1 }], &[Level { price: 101 * unit, qty: 1 }]);
        let checksum = book_checksum(&book) ^ u32::from(is_odd && self.odd_is_corrupt);
        let data = json!({ "symbol": name, "bids": [{ "price": 99, "qty": 1 }],
            "asks": [{ "price": 101, "qty": 1 }], "checksum": checksum });
        desk.frame(&json!({ "channel": "book", "type": kind, "data": [data] }).to_string());
    }

    fn trade(desk: &mut Desk, id: u64) {
        let data = json!({ "symbol": "ODD/USD", "side": "buy", "price": 100.1, "qty": 1,
            "trade_id": id, "timestamp": "2026-07-10T00:00:00Z" });
        desk.frame(&json!({ "channel": "trade", "type": "update", "data": [data] }).to_string());
    }

    fn act(&mut self, desk: &mut Desk) {
        desk.frame(r#"{"channel":"heartbeat"}"#);
        let page =
            |_: &Fetch| json!({ "result": { "ODD": self.history, "last": "0" } }).to_string();
        desk.answer(FetchKind::Trades, page);
        for request in requests(desk) {
            let (method, channel) = (&request["method"], &request["params"]["channel"]);
            for name in request["params"]["symbol"].as_array().into_iter().flatten() {
                let result = json!({ "channel": channel, "symbol": name });
                desk.frame(&json!({ "method": method, "result": result }).to_string());
                if method == "subscribe" && channel == "book" {
                    self.odd_snapshots += u32::from(name == "ODD/USD");
                    self.book(desk, "snapshot", name.as_str().unwrap());
                }
            }
        }
        if desk.of(&symbol("BTC/USD")).quote.is_some() {
            self.book(desk, "update", "BTC/USD");
        }
    }
}

#[test]
fn a_book_that_never_verifies_is_set_aside_and_costs_no_other_price_and_no_trade() {
    let (mut venue, mut desk) = KrakenVenue::open();
    venue.odd_is_corrupt = true;
    let mut id = 0;
    run(&mut desk, 600, |desk| {
        venue.act(desk);
        id += 1;
        KrakenVenue::trade(desk, id);
        assert!(desk.of(&symbol("BTC/USD")).quote.is_some() && desk.report().live);
        assert!(desk.of(&symbol("ODD/USD")).quote.is_none());
    });
    assert_eq!((cause(&desk, "ODD/USD"), desk.ended), (Some(SetAsideCause::Book), None));
    assert_eq!(trade_ids(&desk, "ODD/USD"), (1..=id).collect());
    assert_eq!(venue.odd_snapshots, 7 + 5, "seven quick attempts, then slow ones");
    venue.odd_is_corrupt = false;
    run(&mut desk, 300, |desk| venue.act(desk));
    assert_eq!(desk.of(&symbol("ODD/USD")).state, SymbolState::Live);
}

#[test]
fn a_change_of_tick_size_reloads_the_book_and_never_shows_a_price_at_the_wrong_scale() {
    let (mut venue, mut desk) = KrakenVenue::open();
    run(&mut desk, 5, |desk| venue.act(desk));
    for decimals in [1, 3] {
        venue.odd_decimals = decimals;
        venue.list(&mut desk, "update");
        assert_eq!(desk.of(&symbol("ODD/USD")).quote, None);
        run(&mut desk, 3, |desk| venue.act(desk));
        let quote = desk.of(&symbol("ODD/USD")).quote.unwrap();
        assert_eq!(quote.bid.price, 99 * 10i64.pow(quote.price_scale.into()));
    }
    assert_eq!(desk.gaps(), []);
}

#[test]
fn a_bad_history_row_costs_only_itself_and_older_precision_is_read() {
    let (mut venue, mut desk) = KrakenVenue::open();
    venue.odd_decimals = 1;
    venue.list(&mut desk, "update");
    let row = |id: u64| {
        let (price, qty) = (if id == 2 { "100.01" } else { "100.1" }, u8::from(id != 3));
        json!([price, qty.to_string(), START_MS / 1_000, "b", "l", "", id])
    };
    venue.history = (1..=9).map(row).chain([json!(["not", "a", "row"])]).collect();
    run(&mut desk, 2, |desk| venue.act(desk));
    [1, 5, 9].into_iter().for_each(|id| KrakenVenue::trade(&mut desk, id));
    run(&mut desk, 2, |desk| venue.act(desk));
    assert_eq!(trade_ids(&desk, "ODD/USD"), [1, 2, 4, 5, 6, 7, 8, 9].into(), "at once");
    let is_exact = |event: &FeedEvent| matches!(event, FeedEvent::Trade(it, _) if (it.id, it.price, it.price_scale) == (2, 10_001, 2));
    assert!(desk.events.iter().any(is_exact));
    run(&mut desk, 30, |desk| venue.act(desk));
    let odd = desk.of(&symbol("ODD/USD"));
    assert_eq!((odd.ids_lost, odd.gaps_open), (1, 0));
}

#[test]
fn maintenance_hides_prices_keeps_the_connection_and_ends_with_fresh_books() {
    let (mut venue, mut desk) = KrakenVenue::open();
    run(&mut desk, 5, |desk| venue.act(desk));
    let status =
        |system| json!({ "channel": "status", "data": [{ "system": system }] }).to_string();
    desk.frame(&status("maintenance"));
    run(&mut desk, 300, |desk| venue.act(desk));
    let report = desk.report();
    assert_eq!((report.live, report.maintenance.as_deref()), (false, Some("maintenance")));
    assert!(report.symbols.values().all(|it| it.quote.is_none() && it.last_quote.is_some()));
    let snapshots = venue.odd_snapshots;
    desk.frame(&status("online"));
    run(&mut desk, 2, |desk| venue.act(desk));
    assert_eq!((desk.report().live, venue.odd_snapshots - snapshots, desk.ended), (true, 1, None));
}

/// A mock of Binance with one dense book, whose best bid is `top`.
struct BinanceVenue {
    top: u64,
    change: u64,
    rest_is_up: bool,
    depths: Vec<u64>,
}

impl BinanceVenue {
    fn open() -> (Self, Desk) {
        let desk = Desk::open(Box::<Binance>::default(), &[symbol("BTC/USD")], 1_000, START_MS);
        (Self { top: 5_000, change: 1, rest_is_up: true, depths: Vec::new() }, desk)
    }

    fn act(&mut self, desk: &mut Desk) {
        let rest = |body: Value| if self.rest_is_up { body.to_string() } else { String::new() };
        desk.answer(FetchKind::Instrument, |_| {
            rest(json!({ "symbols": [{ "status": "TRADING", "baseAsset": "BTC", "quoteAsset": "USD",
                "quotePrecision": 0, "filters": [{ "filterType": "LOT_SIZE", "stepSize": "1" }] }] }))
        });
        let limit = |fetch: &Fetch| fetch.path.rsplit('=').next().unwrap().parse::<u64>().unwrap();
        self.depths.extend(desk.fetches.iter().filter(|it| it.kind == FetchKind::Book).map(limit));
        desk.answer(FetchKind::Book, |fetch| {
            let bid = |below: u64| [(self.top - below).to_string(), "1".to_owned()];
            let bids: Vec<_> = (0..limit(fetch)).map(bid).collect();
            rest(json!({ "lastUpdateId": self.change, "bids": bids, "asks": [["9000", "1"]] }))
        });
        for request in requests(desk) {
            desk.frame(&json!({ "result": null, "id": request["id"] }).to_string());
        }
    }

    /// Sweeps the two best bids.
    fn fall(&mut self, desk: &mut Desk) {
        let swept = [0, 1].map(|below| [(self.top - below).to_string(), "0".to_owned()]);
        (self.top, self.change) = (self.top - 2, self.change + 1);
        let data = json!({ "E": desk.now.wall.0, "s": "BTCUSD", "U": self.change, "u": self.change,
            "b": swept, "a": [] });
        desk.frame(&json!({ "stream": "btcusd@depth@100ms", "data": data }).to_string());
    }
}

#[test]
fn a_price_that_moves_through_the_book_refills_it_without_a_gap_or_a_missing_quote() {
    let (mut venue, mut desk) = BinanceVenue::open();
    run(&mut desk, 2, |desk| venue.act(desk));
    run(&mut desk, 200, |desk| {
        venue.fall(desk);
        venue.act(desk);
        let quote = desk.of(&symbol("BTC/USD")).quote.expect("a quote at every moment");
        assert_eq!(quote.bid.price.cast_unsigned(), venue.top);
    });
    assert_eq!((desk.gaps(), desk.ended, venue.depths), (vec![], None, vec![100, 1_000, 1_000]));
}

#[test]
fn a_reconnect_while_rest_is_unavailable_keeps_the_trades_coming() {
    let (mut venue, mut desk) = BinanceVenue::open();
    run(&mut desk, 2, |desk| venue.act(desk));
    venue.rest_is_up = false;
    desk.reconnect();
    let mut id = 0;
    run(&mut desk, 120, |desk| {
        venue.act(desk);
        id += 1;
        let data = json!({ "s": "BTCUSD", "a": id, "p": "5000", "q": "1", "T": desk.now.wall.0, "m": true });
        desk.frame(&json!({ "stream": "btcusd@aggTrade", "data": data }).to_string());
        assert!(desk.report().live);
    });
    assert_eq!((trade_ids(&desk, "BTC/USD").len(), desk.ended), (480, None));
    venue.rest_is_up = true;
    run(&mut desk, 31, |desk| venue.act(desk));
    assert!(desk.of(&symbol("BTC/USD")).quote.is_some());
}

#[test]
fn a_rest_snapshot_is_no_quote_while_the_stream_that_should_update_it_is_stalled() {
    let (mut venue, mut desk) = BinanceVenue::open();
    let quote = |desk: &Desk| desk.of(&symbol("BTC/USD")).quote;
    run(&mut desk, 2, |desk| venue.act(desk));
    assert!(quote(&desk).is_some_and(|quote| quote.at_us >= START_MS * 1_000));
    venue.change += 1; // The stream never delivers this update.
    run(&mut desk, 20, |desk| venue.act(desk));
    assert_eq!(desk.ended, Some(EndReason::Stalled));
    desk.reconnect();
    run(&mut desk, 3, |desk| venue.act(desk));
    assert_eq!(quote(&desk), None);
    venue.fall(&mut desk);
    assert!(quote(&desk).is_some());
}
