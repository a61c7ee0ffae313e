//! Tests of the OKX adapter, partly with frames of OKX and Okcoin that were recorded while they still had checksums.

use super::harness::{IntakeHarness, recorded_lines};
use super::samples;
use crate::feed::{BookGap, ConnectionPhase, FeedGap, SymbolState};
use crate::intake::FetchKind;
use crate::model::{IdRange, Symbol};
use crate::test_util::symbol;
use crate::venue::Channel;
use crate::venue::okx::Okx;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde_json::{Value, json};
use std::time::Duration;

const RECORDED_AT_MS: u64 = 1_652_459_230_000;

/// Rewrites contract names to the `BASE-QUOTE` form of spot pairs.
fn rename_contracts(text: &str) -> String {
    text.replace("BTC-USD-220527", "BTC220527-USD").replace("UNI-USD-SWAP", "UNISWAP-USD")
}

/// Returns all pairs of a recording as one instruments response.
fn pairs(recording: &str) -> Value {
    let mut all = Vec::new();
    for (_, text) in recorded_lines(recording).filter(|(url, _)| !url.is_empty()) {
        let response: Value = serde_json::from_str(text).expect("json");
        for mut pair in response["data"].as_array().expect("pairs").clone() {
            let id = rename_contracts(pair["instId"].as_str().expect("a name"));
            let (base, quote) = id.split_once('-').expect("two names");
            (pair["baseCcy"], pair["quoteCcy"]) = (base.into(), quote.into());
            all.push(pair);
        }
    }
    json!({ "code": "0", "msg": "", "data": all })
}

fn open(channel: Channel, pairs: &Value) -> IntakeHarness {
    let name = |pair: &Value, key: &str| pair[key].as_str().expect("a name").to_owned();
    let symbols: Vec<Symbol> = pairs["data"]
        .as_array()
        .expect("pairs")
        .iter()
        .map(|pair| symbol(&format!("{}/{}", name(pair, "baseCcy"), name(pair, "quoteCcy"))))
        .collect();
    let mut harness =
        IntakeHarness::open(Box::new(Okx::new(channel)), &symbols, 400, RECORDED_AT_MS);
    harness.respond(FetchKind::Instrument, |_| pairs);
    for request in harness.requests().into_iter().filter(|request| request != "ping") {
        for argument in request["args"].as_array().expect("arguments") {
            harness.receive_frame(json!({ "event": "subscribe", "arg": argument }));
        }
    }
    assert_eq!(harness.report().phase, ConnectionPhase::Live);
    harness
}

#[test]
#[ignore = "needs external files: recordings in CRYPTORUN_SAMPLES"]
fn every_recorded_checksum_agrees_and_no_trade_is_missing() {
    let (mut sums, mut trades) = (Vec::new(), Vec::new());
    for (instruments, frames) in
        [("OKX.instruments.trimmed", "OKX.ws.1.0.gz"), ("OKCOIN.instruments", "OKCOIN.ws.1.0")]
    {
        let read = |name: &str| samples::read(&format!("cryptofeed/{name}"));
        let (instruments, frames) = (read(instruments), read(frames));
        let pairs = pairs(&instruments);
        let (mut books, mut all) = (open(Channel::Book, &pairs), open(Channel::Trade, &pairs));
        for (_, frame) in recorded_lines(&frames) {
            let frame = rename_contracts(frame);
            if frame.contains(r#""channel":"books""#) && frame.contains(r#""data""#) {
                books.receive_frame(&frame);
            } else if frame.contains(r#""channel":"trades""#) && frame.contains(r#""data""#) {
                all.receive_frame(frame.replace(r#""trades""#, r#""trades-all""#));
            }
        }
        let report = books.report();
        assert_eq!((report.undecodable_frames, books.gaps(), all.gaps()), (0, vec![], vec![]));
        sums.push(report.symbols.values().map(|symbol| symbol.checksums_passed).sum::<u64>());
        trades.push(all.report().symbols.values().map(|symbol| symbol.trades).sum::<u64>());
    }
    assert_eq!((sums, trades), (vec![290, 6], vec![74, 4]));
}

#[test]
fn sequence_gaps_are_detected_and_sequence_resets_are_accepted() {
    let pair = json!({ "instId": "BTC-USD", "baseCcy": "BTC", "quoteCcy": "USD", "tickSz": "0.1",
        "lotSz": "0.00000001", "state": "live" });
    let pairs = json!({ "code": "0", "data": [pair] });
    let mut harness = open(Channel::Book, &pairs);
    let book = |action: &str, before: i64, last: i64, bid: &str| {
        json!({ "arg": { "channel": "books", "instId": "BTC-USD" }, "action": action, "data": [{
            "asks": [["101", "1", "0", "1"]], "bids": [[bid, "1", "0", "1"]], "ts": RECORDED_AT_MS.to_string(),
            "checksum": 0, "prevSeqId": before, "seqId": last }] })
    };
    harness.receive_frame(book("snapshot", -1, 10, "99"));
    harness.receive_frame(book("update", 10, 17, "99.5"));
    harness.receive_frame(book("update", 17, 17, "99.5"));
    harness.receive_frame(book("update", 17, 3, "99.6"));
    harness.receive_frame(book("update", 3, 9, "99.7"));
    assert_eq!(
        (harness.gaps(), harness.symbol_report("BTC/USD").state),
        (vec![], SymbolState::Live)
    );
    harness.receive_frame(book("update", 12, 15, "99.8"));
    assert_eq!(
        (harness.gaps(), harness.symbol_report("BTC/USD").quote),
        (vec![FeedGap::Book(BookGap::SequenceGap)], None)
    );

    let mut harness = open(Channel::Trade, &pairs);
    let trade = |id: u64| {
        json!({ "instId": "BTC-USD", "tradeId": id.to_string(), "px": "100", "sz": "0.5", "side": "buy",
            "ts": RECORDED_AT_MS.to_string() })
    };
    for id in [7, 10] {
        let arg = json!({ "channel": "trades-all", "instId": "BTC-USD" });
        harness.receive_frame(json!({ "arg": arg, "data": [trade(id)] }));
    }
    assert_eq!(harness.gaps(), [FeedGap::Trades(IdRange { first: TradeId(8), last: TradeId(9) })]);
    let venue = harness.intake.venue();
    let from = venue
        .capabilities()
        .paging
        .cursor(IdRange { first: TradeId(8), last: TradeId(9) }, Micros::ZERO);
    let path = venue.trades_path(&"BTC/USD".parse().unwrap(), from).unwrap();
    assert!(path.ends_with("instId=BTC-USD&type=1&after=108&limit=100"));
    harness
        .fill_gaps(|_| json!({ "code": "0", "data": [trade(10), trade(9), trade(8), trade(7)] }));
    assert_eq!(
        (harness.symbol_report("BTC/USD").trades, harness.symbol_report("BTC/USD").state),
        (4, SymbolState::Live)
    );
}

#[test]
fn disconnect_notice_triggers_a_replacement_connection() {
    let pair = json!({ "baseCcy": "BTC", "quoteCcy": "USD", "tickSz": "0.1", "lotSz": "0.00000001",
        "state": "live" });
    let mut harness = open(Channel::Book, &json!({ "code": "0", "msg": "", "data": [pair] }));
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.replacement_requests, 0);
    harness.receive_frame(
        r#"{"event":"notice","code":"64008","msg":"Please reconnect.","connId":"a"}"#,
    );
    harness.advance(Duration::from_secs(1));
    harness.advance(Duration::from_secs(1));
    assert_eq!((harness.replacement_requests, harness.end_reason), (1, None));
}
