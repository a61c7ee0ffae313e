//! Tests of the Coinbase adapter. Recordings of Coinbase's other feed are wrapped in Advanced Trade envelopes.

use super::harness::{IntakeHarness, recorded_lines};
use super::samples;
use crate::decimal::parse_fixed;
use crate::feed::{ConnectionPhase, FeedEvent, SymbolState, Via};
use crate::intake::{EndReason, FetchKind};
use crate::model::{Side, Symbol};
use crate::test_util::symbol;
use crate::venue::coinbase::Coinbase;
use crate::venue::{TradeCursor, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The time of the recording, in April 2021.
const RECORDED_AT_MS: u64 = 1_618_677_850_000;

/// The venue's end of a connection, which gives each frame a sequence number.
struct MockConnection {
    harness: IntakeHarness,
    next_sequence: u64,
}

impl MockConnection {
    /// Opens a connection with all channels subscribed.
    fn open(pairs: &str, symbols: &[Symbol]) -> Self {
        let mut harness =
            IntakeHarness::open(Box::<Coinbase>::default(), symbols, 100, RECORDED_AT_MS);
        assert!(
            harness.sent[0].contains("heartbeats"),
            "the venue closes connections without a subscription"
        );
        harness.respond(FetchKind::Instrument, |_| pairs.to_owned());
        assert_eq!(harness.sent.len(), 3);
        let products: Vec<String> =
            symbols.iter().map(|it| it.as_str().replace('/', "-")).collect();
        let mut connection = Self { harness, next_sequence: 0 };
        let all = json!({ "level2": products, "market_trades": products, "heartbeats": [] });
        connection.send("subscriptions", json!([{ "subscriptions": all }]));
        assert_eq!(connection.harness.report().phase, ConnectionPhase::Live);
        connection
    }

    fn send(&mut self, channel: &str, events: Value) {
        let (timestamp, sequence_num) = ("2021-04-17T16:44:00.123456789Z", self.next_sequence);
        self.next_sequence += 1;
        let frame = json!({ "channel": channel, "client_id": "", "timestamp": timestamp,
            "sequence_num": sequence_num, "events": events });
        self.harness.receive_frame(frame);
    }

    fn book(&mut self, kind: &str, product: &Value, updates: Vec<Value>) {
        self.send("l2_data", json!([{ "type": kind, "product_id": product, "updates": updates }]));
    }
}

fn level(side: &str, price: &Value, quantity: &Value) -> Value {
    let side = if side == "buy" { "bid" } else { "offer" };
    json!({ "side": side, "event_time": "", "price_level": price, "new_quantity": quantity })
}

/// All 107 recorded trades arrive, and our best prices match all 97 of the venue's tickers.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn recorded_trades_are_complete_and_books_match_the_ticker() {
    let pairs = samples::read("cryptofeed/COINBASE.instruments.trimmed");
    let frames = samples::read("cryptofeed/COINBASE.ws.28.0.gz");
    let pairs = recorded_lines(&pairs).next().expect("a list").1.to_owned();
    let listed: Vec<Value> = serde_json::from_str(&pairs).expect("json");
    let symbols: Vec<Symbol> =
        listed.iter().map(|pair| symbol(pair["id"].as_str().expect("a name"))).collect();
    let mut connection = MockConnection::open(&pairs, &symbols);
    let (mut agreed, mut compared) = (0, 0);
    let mut seen = BTreeSet::new();
    for (_, frame) in recorded_lines(&frames) {
        let frame: Value = serde_json::from_str(frame).expect("json");
        let product = &frame["product_id"];
        match frame["type"].as_str() {
            Some("snapshot") => {
                let side = |name: &str, side: &str| -> Vec<Value> {
                    let levels = frame[name].as_array().expect("levels").iter();
                    levels.map(|it| level(side, &it[0], &it[1])).collect()
                };
                let levels = [side("bids", "buy"), side("asks", "sell")].concat();
                connection.book("snapshot", product, levels);
            }
            Some("l2update") => {
                let changes = frame["changes"].as_array().expect("changes").iter();
                let changes =
                    changes.map(|it| level(it[0].as_str().expect("a side"), &it[1], &it[2]));
                connection.book("update", product, changes.collect());
            }
            Some("match" | "last_match") => {
                let id = frame["trade_id"].to_string();
                let trade = json!({ "trade_id": id, "product_id": product, "price": frame["price"],
                    "size": frame["size"], "side": frame["side"], "time": frame["time"] });
                connection.send("market_trades", json!([{ "type": "update", "trades": [trade] }]));
            }
            // Skip each pair's first ticker, which predates the connection.
            Some("ticker") if !seen.insert(product.to_string()) => {
                let of = symbol(product.as_str().expect("a name"));
                let quote =
                    connection.harness.symbol_report(of.as_str()).quote.expect("a valid book");
                let is = |text: &Value, ours| {
                    parse_fixed(text.as_str().expect("a number"), quote.price_scale) == Ok(ours)
                };
                compared += 1;
                agreed += usize::from(
                    is(&frame["best_bid"], quote.bid.price)
                        && is(&frame["best_ask"], quote.ask.price),
                );
            }
            _ => {}
        }
    }
    let report = connection.harness.report();
    let trades: u64 = report.symbols.values().map(|symbol| symbol.trades).sum();
    assert_eq!((trades, connection.harness.gaps(), report.undecodable_frames), (107, vec![], 0));
    assert_eq!((agreed, compared), (97, 97));
}

const PAIRS: &str = r#"[{"id":"BTC-USD","base_currency":"BTC","quote_currency":"USD",
    "quote_increment":"0.01","base_increment":"0.00000001","status":"online"}]"#;

#[test]
fn lost_frame_of_any_channel_ends_the_connection() {
    let mut connection = MockConnection::open(PAIRS, &[symbol("BTC/USD")]);
    let (bid, ask) =
        (level("buy", &json!("99"), &json!("1")), level("sell", &json!("101"), &json!("1")));
    connection.book("snapshot", &json!("BTC-USD"), vec![bid, ask]);
    let trade = |id: &str| {
        json!({ "trade_id": id, "product_id": "BTC-USD", "price": "100", "size": "0.5", "side": "BUY",
            "time": "2021-04-17T16:44:00.5Z" })
    };
    // The venue sends the newest trade first.
    connection
        .send("market_trades", json!([{ "type": "snapshot", "trades": [trade("8"), trade("7")] }]));
    let FeedEvent::Trade(first, Via::Feed) = &connection.harness.events[0] else {
        panic!("a trade")
    };
    assert_eq!((first.id.0, first.taker), (7, Side::Sell), "the buyer was the maker");
    assert_eq!(connection.harness.symbol_report("BTC/USD").state, SymbolState::Live);
    assert_eq!(connection.harness.end_reason, None);
    connection.next_sequence += 1;
    connection.send("heartbeats", json!([{ "heartbeat_counter": 5 }]));
    assert_eq!(connection.harness.end_reason, Some(EndReason::FramesLost));
}

#[test]
fn missing_trades_are_requested_by_id() {
    let btc = symbol("BTC/USD");
    let mut venue = Coinbase::default();
    for pair in venue.decode_instruments(&btc, PAIRS.as_bytes()).expect("pairs") {
        venue.set_instrument(pair);
    }
    let path = |id| venue.trades_path(&btc, TradeCursor { at_us: Micros(5), id });
    assert_eq!(
        path(Some(TradeId(50))).as_deref(),
        Some("/products/BTC-USD/trades?limit=1000&after=1050")
    );
    assert_eq!(path(None), None, "the venue cannot list trades by time");
    let body = br#"[{"time":"2021-04-17T16:44:01Z","trade_id":51,"price":"6225.32000000","size":"0.1","side":"sell"},
        {"time":"2021-04-17T16:44:00Z","trade_id":50,"price":"6225.32000000","size":"0.1","side":"buy"}]"#;
    let page = venue.decode_trades(&btc, body).expect("a page");
    let seen: Vec<_> = page.trades.iter().map(|trade| (trade.id, trade.taker)).collect();
    assert_eq!(
        (seen, page.next),
        (vec![(TradeId(50), Side::Sell), (TradeId(51), Side::Buy)], None)
    );
}
