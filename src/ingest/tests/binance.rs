//! Tests of the Binance adapter, mostly with recorded frames of binance.com and Binance.US.

use super::harness::{IntakeHarness, recorded_lines};
use super::samples;
use crate::decimal::parse_fixed;
use crate::feed::{BookGap, ConnectionPhase, FeedEvent, FeedGap, SymbolState, Via};
use crate::intake::{EndReason, FetchKind};
use crate::model::{Side, Symbol};
use crate::test_util::{instrument, symbol};
use crate::venue::binance::Binance;
use crate::venue::{TradeCursor, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time of the recordings, in October 2021.
const RECORDED_AT_MS: u64 = 1_633_998_300_000;

struct Recorded {
    pairs: String,
    /// REST book snapshots by the pair's Binance name.
    books: BTreeMap<String, String>,
    frames: Vec<String>,
    symbols: Vec<Symbol>,
}

fn load_recording(venue: &str, books: &str, symbols: [&str; 4]) -> Recorded {
    let read = |name: &str| samples::read(&format!("cryptofeed/{venue}.{name}"));
    let (pairs, books) = (read("instruments.trimmed"), read(books));
    let name = |url: &str| {
        let (_, query) = url.split_once("symbol=")?;
        query.split('&').next().map(str::to_owned)
    };
    Recorded {
        pairs: recorded_lines(&pairs).next().expect("a list").1.to_owned(),
        books: recorded_lines(&books)
            .filter_map(|(url, book)| Some((name(url)?, book.into())))
            .collect(),
        frames: recorded_lines(&read("ws.1.0")).map(|(_, frame)| frame.to_owned()).collect(),
        symbols: symbols.map(symbol).into(),
    }
}

fn binance_pair_name(symbol: &Symbol) -> String {
    symbol.as_str().replace('/', "")
}

impl Recorded {
    /// Returns a subscribed harness that has requested all book snapshots.
    fn harness(&self) -> IntakeHarness {
        let mut harness =
            IntakeHarness::open(Box::<Binance>::default(), &self.symbols, 1_000, RECORDED_AT_MS);
        assert_eq!(harness.fetches.len(), 1, "one request lists all pairs");
        harness.respond(FetchKind::Instrument, |_| self.pairs.clone());
        for request in harness.requests() {
            harness.receive_frame(json!({ "result": null, "id": request["id"] }));
        }
        assert_eq!((harness.report().phase, harness.fetches.len()), (ConnectionPhase::Live, 4));
        harness
    }

    fn send_snapshots(&self, harness: &mut IntakeHarness) {
        harness.respond(FetchKind::Book, |fetch| {
            self.books[&binance_pair_name(&fetch.symbol)].clone()
        });
    }

    /// Compares our quotes with the venue's `bookTicker` for the same update id. Returns (matching, compared).
    fn compare_with_ticker(&self) -> (usize, usize) {
        let tickers = |frame: &String| {
            let frame: Value = serde_json::from_str(frame).ok()?;
            let data =
                frame["stream"].as_str()?.ends_with("@bookTicker").then(|| &frame["data"])?;
            Some(((data["s"].as_str()?.to_owned(), data["u"].as_u64()?), data.clone()))
        };
        let tickers: BTreeMap<(String, u64), Value> =
            self.frames.iter().filter_map(tickers).collect();
        let mut harness = self.harness();
        self.send_snapshots(&mut harness);
        let (mut agreed, mut compared) = (0, 0);
        for frame in &self.frames {
            harness.receive_frame(frame);
            let frame: Value = serde_json::from_str(frame).expect("json");
            let data = &frame["data"];
            let (Some("depthUpdate"), Some(last)) = (data["e"].as_str(), data["u"].as_u64()) else {
                continue;
            };
            let name = data["s"].as_str().expect("a pair");
            let book: Value = serde_json::from_str(&self.books[name]).expect("json");
            let Some(best) = tickers.get(&(name.to_owned(), last)) else { continue };
            if book["lastUpdateId"].as_u64() >= Some(last) {
                continue; // The snapshot already includes this update.
            }
            let of = self.symbols.iter().find(|symbol| self::binance_pair_name(symbol) == name);
            let report = harness.symbol_report(of.expect("one of ours").as_str());
            let quote = report.quote.unwrap_or_else(|| panic!("{report:?}, {:?}", harness.gaps()));
            let is = |text: &Value, scale, ours| {
                parse_fixed(text.as_str().expect("a number"), scale) == Ok(ours)
            };
            compared += 1;
            agreed += usize::from(
                is(&best["b"], quote.price_scale, quote.bid.price)
                    && is(&best["B"], quote.qty_scale, quote.bid.qty)
                    && is(&best["a"], quote.price_scale, quote.ask.price)
                    && is(&best["A"], quote.qty_scale, quote.ask.qty),
            );
        }
        assert_eq!((harness.gaps(), harness.report().undecodable_frames), (vec![], 0));
        (agreed, compared)
    }
}

fn binance_us_recording() -> Recorded {
    load_recording("BINANCE_US", "http.0.0", ["CRV/USDT", "COMP/USDT", "OMG/BUSD", "ZRX/USDT"])
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn books_match_the_venues_ticker() {
    let com =
        load_recording("BINANCE", "http.0.0.gz", ["NKN/USDT", "BLZ/ETH", "LRC/BTC", "RUNE/EUR"]);
    assert_eq!(
        (com.compare_with_ticker(), binance_us_recording().compare_with_ticker()),
        ((26, 26), (56, 56))
    );
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn updates_received_before_the_snapshot_are_applied() {
    let us = binance_us_recording();
    let (mut late, mut early) = (us.harness(), us.harness());
    us.send_snapshots(&mut early);
    for (at, frame) in us.frames.iter().enumerate() {
        if at == 40 {
            us.send_snapshots(&mut late);
        }
        late.receive_frame(frame);
        early.receive_frame(frame);
    }
    for symbol in &us.symbols {
        assert_eq!(
            late.symbol_report(symbol.as_str()).quote,
            early.symbol_report(symbol.as_str()).quote
        );
        assert!(early.symbol_report(symbol.as_str()).quote.is_some());
    }
    assert_eq!(late.gaps(), []);
}

/// Drops each of the 336 recorded updates in turn. A drop cannot be detected for the four updates that predate their
/// snapshots, or for a book's last update.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn dropped_update_is_detected_at_the_next_update() {
    let us = binance_us_recording();
    let is_change = |frame: &String| frame.contains("depthUpdate");
    let (mut missed, mut changes) = (0, 0);
    for (left_out, _) in us.frames.iter().enumerate().filter(|(_, frame)| is_change(frame)) {
        changes += 1;
        let mut harness = us.harness();
        us.send_snapshots(&mut harness);
        let rest = us.frames.iter().enumerate().filter(|(at, _)| *at != left_out);
        for (_, frame) in rest.filter(|(_, frame)| is_change(frame)) {
            harness.receive_frame(frame);
        }
        harness.advance(Duration::from_millis(250));
        let gaps = harness.gaps();
        assert!(
            gaps.iter().all(|gap| *gap == FeedGap::Book(BookGap::SequenceGap)) && gaps.len() < 2
        );
        let snapshots = harness.fetches.iter().filter(|fetch| fetch.kind == FetchKind::Book);
        assert_eq!(snapshots.count(), gaps.len(), "the book is reloaded");
        missed += gaps.len();
    }
    assert_eq!((changes, missed), (336, 336 - 4 - us.symbols.len()));
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn trades_are_listed_by_id_and_by_time() {
    let text = samples::read("gocryptotrader/binance-rest-aggtrades-1000.json.gz");
    let responses: Vec<Value> = serde_json::from_str(&text).expect("answers");
    let mut venue = Binance::default();
    let btc = symbol("BTC/USDT");
    venue.set_instrument(instrument("BTC/USDT", 8));
    let page = venue.decode_trades(&btc, responses[0]["body"].to_string().as_bytes());
    let page = page.expect("a page");
    let ids: Vec<u64> = page.trades.iter().map(|trade| trade.id.0).collect();
    assert_eq!(ids, (202_790_190..=202_791_189).collect::<Vec<_>>());
    let next = page.next.expect("a full page has a next cursor");
    assert_eq!(next.id, Some(TradeId(202_791_190)));
    let path = venue.trades_path(&btc, next).expect("a path");
    assert_eq!(path, "/api/v3/aggTrades?symbol=BTCUSDT&fromId=202791190&limit=1000");
    let by_time =
        venue.trades_path(&btc, TradeCursor { at_us: Micros(1_577_923_200_000_000), id: None });
    assert!(by_time.expect("a path").contains("startTime=1577923200000&"));
}

const PAIRS: &str = r#"{"symbols":[{"symbol":"BTCUSD","status":"TRADING","baseAsset":"BTC",
    "quoteAsset":"USD","quotePrecision":8,"filters":[{"filterType":"LOT_SIZE","stepSize":"0.00001000"}]}]}"#;

fn subscribed_harness() -> IntakeHarness {
    let pairs = [symbol("BTC/USD"), symbol("XYZ/USD")];
    let mut harness = IntakeHarness::open(Box::<Binance>::default(), &pairs, 100, RECORDED_AT_MS);
    harness.respond(FetchKind::Instrument, |_| PAIRS);
    let sent = std::mem::take(&mut harness.sent);
    assert!(sent[0].contains("btcusd@aggTrade") && sent[1].contains("btcusd@depth@100ms"));
    for id in 1..=sent.len() {
        harness.receive_frame(json!({ "result": null, "id": id }));
    }
    harness.respond(
        FetchKind::Book,
        |_| r#"{"lastUpdateId":7,"bids":[["99.5","1.0"]],"asks":[["100.5","2.0"]]}"#,
    );
    harness
}

#[test]
fn unlisted_pair_is_set_aside_and_others_continue() {
    let mut harness = subscribed_harness();
    let trade = |id| {
        format!(
            r#"{{"stream":"btcusd@aggTrade","data":{{"e":"aggTrade","E":1,"s":"BTCUSD","a":{id},"p":"100.0",
            "q":"0.00500000","f":1,"l":9,"T":{RECORDED_AT_MS},"m":true,"M":true}}}}"#
        )
    };
    harness.receive_frame(trade(4));
    harness.receive_frame(trade(5));
    assert_eq!(harness.symbol_report("BTC/USD").state, SymbolState::Live);
    assert_eq!(
        harness.symbol_report("XYZ/USD").set_aside.unwrap().reason,
        "the venue lists no such pair"
    );
    let FeedEvent::Trade(trade, Via::Feed) = &harness.events[0] else {
        panic!("{:?}", harness.events)
    };
    assert_eq!(
        (trade.taker, trade.qty, trade.at_us),
        (Side::Sell, 500_000, Micros(RECORDED_AT_MS * 1_000))
    );
}

/// The stream responds to pings but delivers no book updates. It counts as stalled only if a REST snapshot shows that
/// the book has changed.
#[test]
fn stalled_stream_reconnects_but_quiet_market_does_not() {
    for (last, ends) in [(7, None), (9, Some(EndReason::Stalled))] {
        let mut harness = subscribed_harness();
        for _ in 0..100 {
            harness.advance(Duration::from_millis(250));
            harness.respond(FetchKind::Book, |_| {
                format!(r#"{{"lastUpdateId":{last},"bids":[["99.5","1.0"]],"asks":[]}}"#)
            });
            for ping in harness.requests() {
                harness.receive_frame(json!({ "result": [], "id": ping["id"] }));
            }
        }
        assert_eq!(harness.end_reason, ends, "{last}");
    }
}

#[test]
fn connection_is_replaced_before_its_24_hour_limit() {
    let hours = |hours: u64| Duration::from_secs(hours * 3_600);
    let mut harness =
        IntakeHarness::open(Box::<Binance>::default(), &[symbol("BTC/USD")], 100, RECORDED_AT_MS);
    harness.advance(hours(22));
    assert_eq!(harness.replacement_requests, 0);
    harness.advance(hours(1));
    assert_eq!(harness.replacement_requests, 1);
}
