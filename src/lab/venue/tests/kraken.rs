//! Tests of the simulated Kraken API. They verify checksums with an independent order book that keeps the frames'
//! digits as text and computes CRC-32 bit by bit.

use super::*;
use crate::protocol::VenueChannel;
use crate::venue::kraken::frames;
use futures_util::{SinkExt, StreamExt};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream};

/// Returns a JSON request for `channel`. `more` is raw JSON text that is appended to the request's `params` object.
fn request(method: &str, channel: &str, symbol: &str, more: &str) -> String {
    let params = format!(r#"{{"channel":"{channel}","symbol":["{symbol}"]{more}}}"#);
    format!(r#"{{"method":"{method}","params":{params},"req_id":7}}"#)
}

impl RunningVenue {
    async fn client(&self, name: &str) -> Client {
        let url = format!("ws://{}/v2?client={name}", self.websocket);
        let (socket, _) = tokio_tungstenite::connect_async(url).await.unwrap();
        let mut client = Client { socket, verifier: FrameVerifier::default() };
        let banner = client.next().await;
        assert_eq!(banner["channel"], "status");
        assert_eq!(banner["data"][0]["system"], "online");
        assert_eq!(banner["data"][0]["api_version"], "v2");
        client
    }

    async fn rest(&self, path: &str) -> Value {
        http::get(self.rest, path, TIMEOUT).await.unwrap()
    }
}

struct Client {
    socket: WebSocketStream<MaybeTlsStream<TcpStream>>,
    verifier: FrameVerifier,
}

/// Verifies the frames of a client that subscribes at depth 10, and counts checksum failures and missing trades.
#[derive(Default)]
struct FrameVerifier {
    book: TextBook,
    bad_checksums: u64,
    trades_missing: u64,
    last_trade: Option<u64>,
}

impl FrameVerifier {
    fn verify_frame(&mut self, text: &str) {
        if let Some(right) = self.book.apply(text, 10) {
            self.bad_checksums += u64::from(!right);
            return;
        }
        let frame: Value = serde_json::from_str(text).unwrap();
        for trade in frame["data"].as_array().into_iter().flatten() {
            let Some(id) = trade["trade_id"].as_u64() else { continue };
            self.trades_missing += self.last_trade.map_or(0, |last| id - last - 1);
            self.last_trade = Some(id);
        }
    }
}

impl Client {
    async fn text(&mut self) -> String {
        loop {
            let message = tokio::time::timeout(TIMEOUT, self.socket.next()).await.unwrap();
            if let Message::Text(text) = message.unwrap().unwrap() {
                return text.as_str().to_owned();
            }
        }
    }

    async fn next(&mut self) -> Value {
        serde_json::from_str(&self.text().await).unwrap()
    }

    async fn send(&mut self, request: &str) {
        self.socket.send(Message::text(request)).await.unwrap();
    }

    async fn subscribe(&mut self, channel: &str, more: &str) -> Value {
        self.send(&request("subscribe", channel, "BTC/USD", more)).await;
        let ack = self.next().await;
        assert_eq!((&ack["success"], &ack["req_id"]), (&true.into(), &7.into()), "{ack}");
        ack
    }

    /// Returns the ids in the next trade frame.
    async fn trade_ids(&mut self) -> Vec<u64> {
        loop {
            let frame = self.next().await;
            if frame["channel"] == "trade" {
                let trades = frame["data"].as_array().unwrap();
                return trades.iter().map(|trade| trade["trade_id"].as_u64().unwrap()).collect();
            }
        }
    }
}

/// An order book that keeps prices and quantities as the digits that it received.
#[derive(Default)]
struct TextBook {
    bids: BTreeMap<u64, (String, String)>,
    asks: BTreeMap<u64, (String, String)>,
}

#[derive(serde::Deserialize)]
struct Frame<'a> {
    #[serde(default)]
    channel: String,
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(serde::Deserialize)]
struct Data<'a> {
    #[serde(borrow)]
    bids: Vec<Level<'a>>,
    #[serde(borrow)]
    asks: Vec<Level<'a>>,
    checksum: u32,
}

#[derive(serde::Deserialize)]
struct Level<'a> {
    #[serde(borrow)]
    price: &'a RawValue,
    #[serde(borrow)]
    qty: &'a RawValue,
}

impl TextBook {
    /// Applies a book frame and returns whether its checksum is correct. Returns `None` for other channels.
    fn apply(&mut self, frame: &str, depth: usize) -> Option<bool> {
        let frame: Frame = serde_json::from_str(frame).unwrap();
        if frame.channel != "book" {
            return None;
        }
        if frame.kind == "snapshot" {
            *self = Self::default();
        }
        let data: Vec<Data> = serde_json::from_str(frame.data.unwrap().get()).unwrap();
        for data in &data {
            apply_levels(&mut self.bids, &data.bids);
            apply_levels(&mut self.asks, &data.asks);
            while self.bids.len() > depth {
                self.bids.pop_first();
            }
            while self.asks.len() > depth {
                self.asks.pop_last();
            }
        }
        Some(self.crc() == data[0].checksum)
    }

    fn crc(&self) -> u32 {
        let top = self.asks.values().take(10).chain(self.bids.values().rev().take(10));
        let text: String = top.map(|(price, qty)| format!("{price}{qty}")).collect();
        let mut crc = u32::MAX;
        for byte in text.bytes() {
            crc ^= u32::from(byte);
            for _ in 0..8 {
                crc = if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
            }
        }
        !crc
    }
}

fn apply_levels(side: &mut BTreeMap<u64, (String, String)>, levels: &[Level]) {
    let strip = |text: &str| text.replace('.', "").trim_start_matches('0').to_owned();
    for level in levels {
        assert_eq!(level.price.get().split_once('.').unwrap().1.len(), 1, "price decimals");
        assert_eq!(level.qty.get().split_once('.').unwrap().1.len(), 8, "quantity decimals");
        let (price, qty) = (strip(level.price.get()), strip(level.qty.get()));
        let key = price.parse().unwrap();
        if qty.is_empty() {
            side.remove(&key);
        } else {
            side.insert(key, (price, qty));
        }
    }
}

#[tokio::test]
async fn every_checksum_verifies_at_every_depth() {
    let venue = start(None).await;
    for depth in [10, 25, 100] {
        let mut client = venue.client("one").await;
        let ack = client.subscribe("book", &format!(r#","depth":{depth}"#)).await;
        assert_eq!(ack["result"]["depth"], depth);
        let mut book = TextBook::default();
        for frame in 0..200 {
            let text = client.text().await;
            assert_ne!(book.apply(&text, depth), Some(false), "frame {frame}: {text}");
            if frame == 0 {
                assert!(text.contains(r#""type":"snapshot""#));
                assert_eq!((book.bids.len(), book.asks.len()), (depth, depth));
            }
        }
        assert!(book.bids.last_key_value() < book.asks.first_key_value(), "crossed");
    }
    venue.stop().await;
}

#[tokio::test]
async fn streams_and_rest_agree_on_trades_across_a_restart() {
    let venue = start(None).await;
    let mut one = venue.client("one").await;
    let mut two = venue.client("two").await;
    let ack = one.subscribe("trade", r#","snapshot":true"#).await;
    assert_eq!(ack["result"]["snapshot"], true);
    two.subscribe("trade", "").await;
    let mut seen = one.trade_ids().await;
    assert_eq!(seen.len(), 50, "a snapshot is the last fifty");
    while seen.len() < 90 {
        seen.extend(one.trade_ids().await);
    }
    assert!(seen.windows(2).all(|pair| pair[1] == pair[0] + 1), "{seen:?}");
    let first_of_two = two.trade_ids().await[0];
    assert!(seen.contains(&first_of_two), "{first_of_two} in {seen:?}");
    let before = fetch_rest_trades(&venue, "since=0&count=3").await;
    assert_eq!(before[0][6], 1, "history starts with the first trade ever");
    venue.stop().await;

    let again = start(None).await;
    let mut client = again.client("one").await;
    client.subscribe("trade", r#","snapshot":true"#).await;
    let mut after = client.trade_ids().await;
    after.extend(client.trade_ids().await);
    assert!(after.last() > seen.last(), "ids continue after the restart");
    assert_eq!(fetch_rest_trades(&again, "since=0&count=3").await, before, "history is the same");

    // After the restart, paging through the earlier trades finds no gap.
    let newest = fetch_rest_trades(&again, "count=120").await;
    let (from, to) = (newest[0][6].as_u64().unwrap(), newest[119][6].as_u64().unwrap());
    // The time in a REST row is rounded, so start paging slightly before the first row's time.
    let mut cursor = format!("{:.0}000", newest[0][2].as_f64().unwrap() * 1e6 - 2.0);
    let mut paged = Vec::new();
    while paged.last() < Some(&to) {
        let path = format!("/0/public/Trades?pair=XBTUSD&since={cursor}&count=7");
        let page = again.rest(&path).await;
        cursor = page["result"]["last"].as_str().unwrap().to_owned();
        let page = page["result"]["XXBTZUSD"].as_array().unwrap();
        assert!(!page.is_empty(), "nothing after {cursor}");
        paged.extend(page.iter().map(|row| row[6].as_u64().unwrap()));
    }
    assert!(paged[0] <= from && paged.windows(2).all(|pair| pair[1] == pair[0] + 1), "{paged:?}");
    again.stop().await;
}

async fn fetch_rest_trades(venue: &RunningVenue, query: &str) -> Vec<Value> {
    let page = venue.rest(&format!("/0/public/Trades?pair=XBTUSD&{query}")).await;
    assert_eq!(page["error"], Value::Array(Vec::new()), "{page}");
    page["result"]["XXBTZUSD"].as_array().unwrap().clone()
}

/// Workers close candles based on the venue's timestamps, so after sending a timestamp the venue must never send an
/// older trade.
#[tokio::test]
async fn no_trade_is_older_than_an_earlier_timestamp() {
    let venue = start(None).await;
    let mut client = venue.client("one").await;
    let both =
        r#"{"method":"subscribe","params":{"channel":"trade","symbol":["BTC/USD","ETH/USD"]}}"#;
    client.send(both).await;
    // Trades of two pairs may share a timestamp, but each must be later than any time in an earlier response.
    let (mut response_time, mut latest) = (String::new(), String::new());
    let (mut trades, mut times) = (0, 0);
    while trades < 300 || times < 30 {
        let frame = client.next().await;
        if let Some(time) = frame["time_out"].as_str() {
            response_time = response_time.max(time.to_owned());
            times += 1;
            continue;
        }
        for trade in frame["data"].as_array().into_iter().flatten() {
            let at = trade["timestamp"].as_str().unwrap();
            assert!(
                at > response_time.as_str() && at >= latest.as_str(),
                "{at} after {response_time}, {latest}"
            );
            latest = at.to_owned();
            trades += 1;
        }
        if trades % 3 == 0 {
            client.send(r#"{"method":"ping"}"#).await;
        }
    }
    venue.stop().await;
}

#[tokio::test]
async fn invalid_requests_get_krakens_error_messages() {
    let venue = start(None).await;
    let mut client = venue.client("one").await;
    let book = |symbol, more| request("subscribe", "book", symbol, more);
    for (request, error) in [
        ("what?".to_owned(), "Malformed request"),
        (r#"{"method":"buy"}"#.to_owned(), "Event(s) not found"),
        (book("XBT/USD", ""), "Currency pair not supported XBT/USD"),
        (book("BTC/USD", r#","depth":11"#), "Subscription depth not supported"),
        (request("unsubscribe", "book", "BTC/USD", ""), "Subscription Not Found"),
        (request("subscribe", "gossip", "BTC/USD", ""), "Channel not supported gossip"),
    ] {
        client.send(&request).await;
        let response = client.next().await;
        assert_eq!(response["error"], error, "{request}");
        assert_eq!(response["success"], false);
        assert!(response["time_in"].is_string() && response["time_out"].is_string());
    }
    client.send(r#"{"method":"ping","req_id":5}"#).await;
    let pong = client.next().await;
    assert_eq!((&pong["method"], &pong["req_id"]), (&"pong".into(), &5.into()));

    client.send(r#"{"method":"subscribe","params":{"channel":"instrument"}}"#).await;
    assert_eq!(client.next().await["result"]["channel"], "instrument");
    let instruments = client.next().await;
    let eth = &instruments["data"]["pairs"][1];
    assert_eq!((&eth["symbol"], &eth["price_precision"]), (&"ETH/USD".into(), &2.into()));
    // There is no other subscription, so the next frame is a heartbeat.
    assert_eq!(client.next().await["channel"], "heartbeat");

    client.subscribe("book", "").await;
    client.send(&request("unsubscribe", "book", "BTC/USD", "")).await;
    while client.next().await["method"] != "unsubscribe" {}
    assert_eq!(client.next().await["channel"], "heartbeat");
    venue.stop().await;
}

#[tokio::test]
async fn rest_responses_have_krakens_format() {
    let venue = start(None).await;
    let unknown = venue.rest("/0/public/Trades?pair=XBTEUR").await;
    assert_eq!(unknown["error"][0], "EQuery:Unknown asset pair");
    assert_eq!(venue.rest("/0/public/SystemStatus").await["result"]["status"], "online");
    assert!(venue.rest("/0/public/Time").await["result"]["unixtime"].as_u64() > Some(1 << 30));
    let pairs = venue.rest("/0/public/AssetPairs?pair=XBTUSD,ETHUSD").await;
    assert_eq!(pairs["result"]["XXBTZUSD"]["pair_decimals"], 1);
    assert_eq!(pairs["result"]["XETHZUSD"]["wsname"], "ETH/USD");
    let depth = venue.rest("/0/public/Depth?pair=XBTUSD&count=3").await;
    assert_eq!(depth["result"]["XXBTZUSD"]["asks"].as_array().map(Vec::len), Some(3));
    venue.stop().await;
}

#[tokio::test]
async fn each_subscription_to_a_deep_book_has_its_own_depth() {
    let market = whole_market::Paused::start(2, whole_market::NOW_MS).await;
    let mut followers = Vec::new();
    for depth in [10, 100, 1_000] {
        let mut client = market.venue.client("one").await;
        client.subscribe("book", &format!(r#","depth":{depth}"#)).await;
        followers.push((client, TextBook::default(), depth));
    }
    for step in 0..100 {
        for (client, book, depth) in &mut followers {
            let is_verified = loop {
                if let Some(is_verified) = book.apply(&client.text().await, *depth) {
                    break is_verified;
                }
            };
            assert!(is_verified, "step {step} at depth {depth}");
            assert_eq!((book.bids.len(), book.asks.len()), (*depth, *depth));
            assert!(book.bids.keys().next_back() < book.asks.keys().next());
        }
        // Each leap is one step of the book, and every tenth moves the price by many levels.
        market.clock.advance(Duration::from_secs(if step % 10 == 0 { 600 } else { 2 }));
        market.venue.rest("/0/public/Trades?pair=XBTUSD&count=1").await;
    }
    market.venue.stop().await;
}

#[tokio::test]
async fn faults_affect_only_the_named_client_and_are_counted() {
    let venue = start(None).await;
    let mut hit = venue.client("hit").await;
    let mut spared = venue.client("spared").await;
    hit.subscribe("book", "").await;
    hit.subscribe_while_reading("trade").await;
    spared.subscribe("book", "").await;
    spared.subscribe_while_reading("trade").await;
    while hit.verifier.last_trade.is_none() {
        hit.next_verified().await;
    }
    let client = Some("hit".to_owned());
    let response =
        venue.fault(VenueFault::CorruptChecksum { frames: 2, client: client.clone() }).await;
    assert_eq!(response.connections, 2);
    venue
        .fault(VenueFault::Drop { channel: VenueChannel::Trade, frames: 3, client: client.clone() })
        .await;
    for _ in 0..400 {
        hit.next_verified().await;
        spared.next_verified().await;
    }
    assert_eq!((spared.verifier.bad_checksums, spared.verifier.trades_missing), (0, 0));
    assert_eq!(hit.verifier.bad_checksums, 2);
    let status = venue.status().await;
    assert_eq!(status.faults.checksums_corrupted, 2);
    assert_eq!(status.faults.trade_frames_dropped, 3);
    assert_eq!(status.faults.trades_dropped, hit.verifier.trades_missing);

    venue.fault(VenueFault::Stall { ms: 3_600_000, client }).await;
    let mut late = venue.client("hit").await;
    late.subscribe("book", "").await;
    late.send(r#"{"method":"ping"}"#).await;
    assert_eq!(late.next().await["method"], "pong", "acknowledged, yet no snapshot before this");
    venue.fault(VenueFault::Disconnect { client: Some("spared".into()) }).await;
    while let Some(Ok(_)) = tokio::time::timeout(TIMEOUT, spared.socket.next()).await.unwrap() {}
    venue.stop().await;
}

impl Client {
    /// Subscribes to `channel`, and keeps verifying the frames of other channels until the subscription is
    /// acknowledged.
    async fn subscribe_while_reading(&mut self, channel: &str) {
        self.send(&request("subscribe", channel, "BTC/USD", "")).await;
        while self.next_verified().await["method"] != "subscribe" {}
    }

    /// Reads the next frame and verifies it. Every frame after the snapshot must be read with this method.
    async fn next_verified(&mut self) -> Value {
        let text = self.text().await;
        self.verifier.verify_frame(&text);
        serde_json::from_str(&text).unwrap()
    }
}

fn read_sample_file(name: &str) -> Vec<u8> {
    let dir = std::env::var_os("CRYPTORUN_SAMPLES").expect("CRYPTORUN_SAMPLES names a folder");
    let path = PathBuf::from(dir).join(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Replays 510 frames that Kraken sent in 2023, from a recording that lost the trailing zeros.
#[tokio::test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
async fn recording_loops_with_valid_checksums() {
    use std::io::Read;
    let packed = read_sample_file("python-kraken-sdk/orderbook-v2.json.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(packed.as_slice()).read_to_string(&mut text).unwrap();
    let recording: BTreeMap<String, &RawValue> = serde_json::from_str(&text).unwrap();
    let updates: Vec<&RawValue> = serde_json::from_str(recording["updates"].get()).unwrap();
    let frames: Vec<_> = std::iter::once(recording["init"]).chain(updates).collect();
    assert_eq!(frames.len(), 510);
    let line = |(index, frame): (usize, &&RawValue)| {
        let frame = frame.get().replace('\n', "");
        format!("{{\"recv_ns\":{},\"frame\":{frame}}}\n", index * 1_000_000)
    };
    let lines: String = frames.iter().enumerate().map(line).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), lines).unwrap();

    let venue = start(Some(file.path().to_path_buf())).await;
    let mut client = venue.client("one").await;
    let mut shallower = venue.client("two").await;
    shallower.send(&request("subscribe", "book", "BTC/USD", r#","depth":25"#)).await;
    assert_eq!(shallower.next().await["error"], "Subscription depth not supported");
    client.subscribe("book", "").await;
    let mut book = TextBook::default();
    let mut right = 0;
    while right < 700 {
        match book.apply(&client.text().await, 10) {
            Some(verified) => assert!(verified, "frame {right}"),
            None => continue,
        }
        right += 1;
    }
    let status = venue.status().await;
    assert_eq!(status.pairs["BTC/USD"].book, "recorded");
    assert_eq!(status.pairs["ETH/USD"].book, "generated");
    venue.stop().await;

    let holed: String = frames.iter().enumerate().filter(|(n, _)| *n != 200).map(line).collect();
    let (bad_line, reason) = tape::load(&holed).unwrap_err();
    assert!(bad_line > 200 && reason.ends_with("a frame is missing"), "{bad_line}: {reason}");
}

/// Runs Kraken's documented checksum example through the simulator's recording parser, checksum and frame writer.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn krakens_documented_checksum_example_is_reproduced() {
    let text = read_sample_file("kraken-docs/checksum-vectors.json");
    let text = String::from_utf8(text).unwrap();
    let from = text.find(r#"{"channel""#).unwrap();
    let to = text.find(r#","checksum_input""#).unwrap();
    let frame = &text[from..to];
    let mut tapes = tape::load(&format!("{{\"recv_ns\":1,\"frame\":{frame}}}")).unwrap();
    let mut book = book::SimulatedBook::default();
    let _ = tapes[0].as_mut().unwrap().step(&mut book);
    assert_eq!(book::checksum(&book.top_levels(10)), 3_310_070_434);
    let written = frames::book(&PAIRS[0], "snapshot", &book.top_levels(10), 3_310_070_434, 0);
    assert!(written.starts_with(frame.split(r#","checksum""#).next().unwrap()));
    assert_eq!(TextBook::default().apply(&written, 10), Some(true));
}
