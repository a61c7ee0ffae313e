//! Replays recorded Kraken frames through the decoder, book and checksum. The expected counts come from the recordings'
//! README, and were measured with independent code.

use crate::test_util::{instrument, symbol};
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::samples;
use crate::book::Book;
use crate::decimal::{count_decimals, parse_fixed};
use crate::model::Side;
use crate::venue::kraken::checksum::{book_checksum, text_checksum};
use crate::venue::kraken::{Kraken, v1};
use crate::venue::{ChecksumResult, VenueAdapter, VenueEvent};

#[derive(Deserialize)]
pub struct Recording<'a> {
    #[serde(borrow)]
    pub init: &'a RawValue,
    #[serde(borrow)]
    pub updates: Vec<&'a RawValue>,
}

/// Returns a Kraken adapter that knows the declared precision of BTC/USD.
pub fn kraken() -> Kraken {
    let mut venue = Kraken::new(10);
    venue.set_instrument(instrument("BTC/USD", 1));
    venue
}

pub fn events(venue: &mut Kraken, frame: &str) -> Vec<VenueEvent> {
    let mut out = Vec::new();
    venue.decode(frame.as_bytes(), &mut out).expect("a recorded frame decodes");
    out
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn every_v2_checksum_agrees_at_the_declared_precision() {
    let text = samples::read("python-kraken-sdk/orderbook-v2.json.gz");
    let recording: Recording<'_> = serde_json::from_str(&text).expect("a recording");
    let mut venue = kraken();
    let mut book = Book::new(10);
    let (mut passed, mut checked) = (0, 0);
    for frame in std::iter::once(recording.init).chain(recording.updates) {
        for event in events(&mut venue, frame.get()) {
            let VenueEvent::Book(message) = event else { panic!("only book frames were recorded") };
            if message.snapshot {
                book.load_snapshot(&message.bids, &message.asks);
            } else {
                book.apply(&message.bids, &message.asks);
            }
            checked += 1;
            let claimed = message.checksum.expect("every frame carries one");
            passed += usize::from(
                venue.verify_checksum(&book, &symbol("BTC/USD"), claimed) == ChecksumResult::Passed,
            );
        }
    }
    assert_eq!((passed, checked), (510, 510));
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn the_same_v2_frames_at_another_precision_do_not_agree() {
    let text = samples::read("python-kraken-sdk/orderbook-v2.json.gz");
    let recording: Recording<'_> = serde_json::from_str(&text).expect("a recording");
    let mut venue = kraken();
    venue.set_instrument(instrument("BTC/USD", 2));
    let VenueEvent::Book(message) = events(&mut venue, recording.init.get()).remove(0) else {
        panic!("a book frame");
    };
    let mut book = Book::new(10);
    book.load_snapshot(&message.bids, &message.asks);
    let check =
        venue.verify_checksum(&book, &symbol("BTC/USD"), message.checksum.expect("a checksum"));
    assert!(matches!(check, ChecksumResult::Failed { .. }));
}

/// Replays v1 frames, and returns the number of (matching, checked) checksums for each pair.
fn replay_v1<'a>(
    frames: impl Iterator<Item = &'a str>,
    depth: usize,
) -> BTreeMap<String, (usize, usize)> {
    struct Pair {
        book: Book,
        scales: (u8, u8),
    }
    let mut pairs: BTreeMap<String, Pair> = BTreeMap::new();
    let mut counts: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for frame in frames {
        let Some(frame) = v1::V1BookFrame::read(frame.as_bytes()) else { continue };
        if frame.snapshot {
            // v1 writes every number with all its decimals, so any level shows the pair's precision.
            let (price, qty) = frame.asks.first().expect("a level");
            let scales =
                (count_decimals(price).expect("digits"), count_decimals(qty).expect("digits"));
            pairs.insert(frame.pair.clone(), Pair { book: Book::new(depth), scales });
        }
        let pair = pairs.get_mut(&frame.pair).expect("a snapshot came first");
        let (price_scale, qty_scale) = pair.scales;
        let bids = v1::parse_levels(&frame.bids, price_scale, qty_scale).expect("exact text");
        let asks = v1::parse_levels(&frame.asks, price_scale, qty_scale).expect("exact text");
        if frame.snapshot {
            pair.book.load_snapshot(&bids, &asks);
            continue;
        }
        pair.book.apply(&bids, &asks);
        let count = counts.entry(frame.pair).or_default();
        count.1 += 1;
        count.0 += usize::from(Some(book_checksum(&pair.book)) == frame.checksum);
    }
    counts
}

fn total(counts: &BTreeMap<String, (usize, usize)>) -> (usize, usize) {
    counts.values().fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn every_v1_checksum_of_ten_pairs_at_depth_1000_agrees() {
    let text = samples::read("cryptofeed/KRAKEN.ws.50.0.gz");
    // Lines have the form `time: frame`. Sent messages and connection events are marked by arrows.
    let frames = text.lines().filter_map(|line| line.split_once(": ").map(|(_, frame)| frame));
    let counts = replay_v1(frames, 1000);
    assert_eq!(total(&counts), (4_269, 4_269));
    assert_eq!(counts.len(), 10);
    assert_eq!(counts["XMR/USD"], (846, 846));
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn every_v1_checksum_of_btc_at_depth_10_agrees() {
    let text = samples::read("python-kraken-sdk/orderbook-v1.json.gz");
    let recording: Recording<'_> = serde_json::from_str(&text).expect("a recording");
    let init: Vec<&RawValue> = serde_json::from_str(recording.init.get()).expect("frames");
    let frames = init.into_iter().chain(recording.updates).map(RawValue::get);
    assert_eq!(total(&replay_v1(frames, 10)), (979, 979));
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn every_v1_checksum_of_the_hard_pairs_agrees() {
    let mut sum = (0, 0);
    for name in ["xdg-usd", "luna-eur", "gst-eur"] {
        let text = samples::read(&format!("gocryptotrader/kraken-v1-{name}.jsonl"));
        let count = total(&replay_v1(text.lines(), 10));
        sum = (sum.0 + count.0, sum.1 + count.1);
    }
    assert_eq!(sum, (16, 16));
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn checksums_match_krakens_documented_examples() {
    let text = samples::read("kraken-docs/checksum-vectors.json");

    /// A book level as price, volume and time.
    type Row = (String, String, String);
    #[derive(Deserialize)]
    struct ChecksumExample<'a> {
        #[serde(borrow)]
        frame: Option<&'a RawValue>,
        book: Option<BTreeMap<String, Vec<Row>>>,
        checksum_input: String,
        checksum: u32,
    }
    let vectors: Vec<ChecksumExample<'_>> = serde_json::from_str(&text).expect("vectors");
    let mut agreed = 0;
    for vector in vectors {
        assert_eq!(crc32fast::hash(vector.checksum_input.as_bytes()), vector.checksum);
        if let Some(frame) = vector.frame {
            let VenueEvent::Book(message) = events(&mut kraken(), frame.get()).remove(0) else {
                panic!("a book frame");
            };
            assert_eq!(message.checksum, Some(vector.checksum));
            let mut book = Book::new(10);
            book.load_snapshot(&message.bids, &message.asks);
            assert_eq!(book_checksum(&book), vector.checksum);
            agreed += 1;
        }
        if let Some(book) = vector.book {
            let side = |name: &str| book[name].iter().map(|(p, v, _)| (p.as_str(), v.as_str()));
            assert_eq!(text_checksum(side("as"), side("bs")), vector.checksum);
            agreed += 1;
        }
    }
    assert_eq!(agreed, 2);
}

/// Compares decoded frames with tardis-node's expected records: values, taker sides and microsecond times. The only
/// difference is that we also emit the trades of a snapshot.
#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn decoded_frames_match_tardis_node_records() {
    let text = samples::read("tardis-node/kraken-v2.json");

    #[derive(Deserialize)]
    struct Pair<'a> {
        #[serde(borrow)]
        frame: &'a RawValue,
        expected: Vec<Value>,
    }
    let pairs: Vec<Pair<'_>> = serde_json::from_str(&text).expect("pairs");
    assert_eq!(pairs.len(), 6);
    let mut venue = kraken();
    venue.set_instrument(instrument("AAPLx/USD", 2));
    for pair in pairs {
        for event in events(&mut venue, pair.frame.get()) {
            match event {
                VenueEvent::Trades { snapshot, trades } => {
                    assert_eq!(trades.len(), 1);
                    let trade = &trades[0];
                    let Some(expected) = pair.expected.first() else {
                        assert!(snapshot && trade.id == 122);
                        continue;
                    };
                    assert!(!snapshot);
                    assert_eq!(expected["id"], trade.id.to_string());
                    assert_eq!(expected["symbol"], trade.source.symbol.as_str());
                    assert_eq!(Some(trade.price), parse_json_fixed(&expected["price"], 1));
                    assert_eq!(Some(trade.qty), parse_json_fixed(&expected["amount"], 8));
                    assert_eq!((trade.taker, &expected["side"]), (Side::Buy, &Value::from("buy")));
                    assert_eq!(Some(trade.at_us), time(&expected["timestamp"]));
                }
                VenueEvent::Book(message) => {
                    let expected = pair.expected.first().expect("a book record");
                    let scale = if message.symbol.as_str() == "BTC/USD" { 1 } else { 2 };
                    assert_eq!(expected["symbol"], message.symbol.as_str());
                    assert_eq!(expected["isSnapshot"], message.snapshot);
                    assert_eq!(message.at_us, time(&expected["timestamp"]));
                    for (levels, side) in [(&message.bids, "bids"), (&message.asks, "asks")] {
                        let wanted = expected[side].as_array().expect("levels");
                        assert_eq!(levels.len(), wanted.len());
                        for (level, wanted) in levels.iter().zip(wanted) {
                            assert_eq!(
                                Some(level.price),
                                parse_json_fixed(&wanted["price"], scale)
                            );
                            assert_eq!(Some(level.qty), parse_json_fixed(&wanted["amount"], 8));
                        }
                    }
                }
                // Quotes are derived from the verified book, so the ticker is ignored.
                VenueEvent::Ignored => {
                    assert!(pair.expected.iter().all(|record| record["type"] == "book_ticker"));
                }
                other => panic!("unexpected {other:?}"),
            }
        }
    }
}

fn parse_json_fixed(number: &Value, scale: u8) -> Option<i64> {
    parse_fixed(&number.to_string(), scale).ok()
}

fn time(text: &Value) -> Option<Micros> {
    crate::venue_time::rfc3339_us(text.as_str()?)
}
