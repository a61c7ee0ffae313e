//! Tests of the OKX adapter, partly with frames of OKX and Okcoin that were recorded while they still had checksums.

use super::desk::{Desk, lines};
use super::samples;
use crate::feed::{BookGap, Gap, Phase, SymbolState};
use crate::intake::FetchKind;
use crate::model::{IdRange, Symbol};
use crate::okx::Okx;
use crate::test_util::symbol;
use crate::venue::Channel;
use serde_json::{Value, json};
use std::time::Duration;

const THEN_MS: u64 = 1_652_459_230_000;

/// Rewrites contract names to the `BASE-QUOTE` form of spot pairs.
fn plain(text: &str) -> String {
    text.replace("BTC-USD-220527", "BTC220527-USD").replace("UNI-USD-SWAP", "UNISWAP-USD")
}

/// Returns all pairs of a recording as one instruments response.
fn pairs(recording: &str) -> Value {
    let mut all = Vec::new();
    for (_, text) in lines(recording).filter(|(url, _)| !url.is_empty()) {
        let answer: Value = serde_json::from_str(text).expect("json");
        for mut pair in answer["data"].as_array().expect("pairs").clone() {
            let id = plain(pair["instId"].as_str().expect("a name"));
            let (base, quote) = id.split_once('-').expect("two names");
            (pair["baseCcy"], pair["quoteCcy"]) = (base.into(), quote.into());
            all.push(pair);
        }
    }
    json!({ "code": "0", "msg": "", "data": all })
}

fn open(part: Channel, pairs: &Value) -> Desk {
    let name = |pair: &Value, key: &str| pair[key].as_str().expect("a name").to_owned();
    let symbols: Vec<Symbol> = pairs["data"]
        .as_array()
        .expect("pairs")
        .iter()
        .map(|pair| symbol(&format!("{}/{}", name(pair, "baseCcy"), name(pair, "quoteCcy"))))
        .collect();
    let mut desk = Desk::open(Box::new(Okx::new(part)), &symbols, 400, THEN_MS);
    desk.answer(FetchKind::Instrument, |_| pairs.to_string());
    for request in std::mem::take(&mut desk.sent).iter().filter(|text| *text != "ping") {
        let request: Value = serde_json::from_str(request).expect("json");
        for argument in request["args"].as_array().expect("arguments") {
            desk.frame(&json!({ "event": "subscribe", "arg": argument }).to_string());
        }
    }
    assert_eq!(desk.report().phase, Phase::Live);
    desk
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
        for (_, frame) in lines(&frames) {
            let frame = plain(frame);
            if frame.contains(r#""channel":"books""#) && frame.contains(r#""data""#) {
                books.frame(&frame);
            } else if frame.contains(r#""channel":"trades""#) && frame.contains(r#""data""#) {
                all.frame(&frame.replace(r#""trades""#, r#""trades-all""#));
            }
        }
        let report = books.report();
        assert_eq!((report.quarantined, books.gaps(), all.gaps()), (0, vec![], vec![]));
        sums.push(report.symbols.values().map(|symbol| symbol.checksums_passed).sum::<u64>());
        trades.push(all.report().symbols.values().map(|symbol| symbol.trades).sum::<u64>());
    }
    assert_eq!((sums, trades), (vec![290, 6], vec![74, 4]));
}

#[test]
fn changes_follow_each_other_by_number_also_after_the_venue_began_to_count_anew() {
    let pair = json!({ "instId": "BTC-USD", "baseCcy": "BTC", "quoteCcy": "USD", "tickSz": "0.1",
        "lotSz": "0.00000001", "state": "live" });
    let pairs = json!({ "code": "0", "data": [pair] });
    let btc = symbol("BTC/USD");
    let mut desk = open(Channel::Book, &pairs);
    let book = |action: &str, before: i64, last: i64, bid: &str| {
        json!({ "arg": { "channel": "books", "instId": "BTC-USD" }, "action": action, "data": [{
            "asks": [["101", "1", "0", "1"]], "bids": [[bid, "1", "0", "1"]], "ts": THEN_MS.to_string(),
            "checksum": 0, "prevSeqId": before, "seqId": last }] })
        .to_string()
    };
    desk.frame(&book("snapshot", -1, 10, "99"));
    desk.frame(&book("update", 10, 17, "99.5"));
    desk.frame(&book("update", 17, 17, "99.5"));
    desk.frame(&book("update", 17, 3, "99.6"));
    desk.frame(&book("update", 3, 9, "99.7"));
    assert_eq!((desk.gaps(), desk.of(&btc).state), (vec![], SymbolState::Live));
    desk.frame(&book("update", 12, 15, "99.8"));
    assert_eq!((desk.gaps(), desk.of(&btc).quote), (vec![Gap::Book(BookGap::Missing)], None));

    let mut desk = open(Channel::Trade, &pairs);
    let trade = |id: u64| {
        json!({ "instId": "BTC-USD", "tradeId": id.to_string(), "px": "100", "sz": "0.5", "side": "buy",
            "ts": THEN_MS.to_string() })
    };
    for id in [7, 10] {
        let arg = json!({ "channel": "trades-all", "instId": "BTC-USD" });
        desk.frame(&json!({ "arg": arg, "data": [trade(id)] }).to_string());
    }
    assert_eq!(desk.gaps(), [Gap::Trades(IdRange { first: 8, last: 9 })]);
    assert!(desk.fetches[0].path.ends_with("instId=BTC-USD&type=1&after=108&limit=100"));
    desk.answer(FetchKind::Trades, |_| {
        json!({ "code": "0", "data": [trade(10), trade(9), trade(8), trade(7)] }).to_string()
    });
    assert_eq!((desk.of(&btc).trades, desk.of(&btc).state), (4, SymbolState::Live));
}

#[test]
fn a_word_of_an_end_that_is_near_asks_for_another_connection() {
    let pair = json!({ "baseCcy": "BTC", "quoteCcy": "USD", "tickSz": "0.1", "lotSz": "0.00000001",
        "state": "live" });
    let mut desk = open(Channel::Book, &json!({ "code": "0", "msg": "", "data": [pair] }));
    desk.pass(Duration::from_secs(1));
    assert_eq!(desk.replaced, 0);
    desk.frame(r#"{"event":"notice","code":"64008","msg":"Please reconnect.","connId":"a"}"#);
    desk.pass(Duration::from_secs(1));
    desk.pass(Duration::from_secs(1));
    assert_eq!((desk.replaced, desk.ended), (1, None));
}
