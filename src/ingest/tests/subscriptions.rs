//! Tests of subscribing to many pairs at a venue that rate-limits, rejects or delays requests.

use super::harness::IntakeHarness;
use crate::binance::Binance;
use crate::intake::FetchKind;
use crate::kraken::Kraken;
use crate::model::Symbol;
use crate::test_util::symbol;
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(250);

fn pairs(count: usize) -> Vec<Symbol> {
    (0..count).map(|n| symbol(&format!("P{n:03}/USD"))).collect()
}

fn open_binance(pairs: &[Symbol]) -> IntakeHarness {
    let mut harness = IntakeHarness::open(Box::<Binance>::default(), pairs, 100, 1_783_641_600_000);
    let pair = |it: &Symbol| {
        json!({ "status": "TRADING", "baseAsset": it.base(), "quoteAsset": "USD", "quotePrecision": 2,
            "filters": [{ "filterType": "LOT_SIZE", "stepSize": "1" }] })
    };
    harness.respond(
        FetchKind::Instrument,
        |_| json!({ "symbols": pairs.iter().map(pair).collect::<Vec<_>>() }),
    );
    harness
}

/// Subscribes to 600 pairs at a mock Kraken that accepts `limit` messages a second. The mock responds to the first
/// request at once, and to later requests after `delay` ticks. Returns the seconds until all pairs were acknowledged,
/// and the largest number of messages sent in one tick.
fn subscribe_at_kraken(limit: usize, delay: u64) -> (u64, usize) {
    let pairs = pairs(600);
    let mut harness = IntakeHarness::open(Box::new(Kraken::new(10)), &pairs, 10, 1_783_641_600_000);
    let pair = |it| json!({ "symbol": it, "price_precision": 1, "qty_precision": 1 });
    let listed: Vec<_> = pairs.iter().map(pair).collect();
    harness.receive_frame(
        json!({ "channel": "instrument", "type": "snapshot", "data": { "pairs": listed } }),
    );
    let (mut responses, mut subscribed, mut taken, mut most) =
        (VecDeque::new(), BTreeSet::new(), 0, 0);
    for tick in 0..400 {
        taken *= usize::from(tick % 4 > 0);
        let sent = harness.requests();
        most = most.max(sent.len());
        for request in sent.iter().filter(|it| it["params"]["symbol"].is_array()) {
            taken += 1;
            let (id, channel) = (&request["req_id"], &request["params"]["channel"]);
            if taken > limit {
                harness.receive_frame(json!({ "method": "subscribe", "req_id": id, "success": false, "error": "Exceeded msg rate" }));
                continue;
            }
            let due =
                if responses.is_empty() && subscribed.is_empty() { tick } else { tick + delay };
            let results = request["params"]["symbol"].as_array().unwrap().iter();
            responses.extend(results.map(|it| (due, json!({ "channel": channel, "symbol": it }))));
        }
        while let Some((_, result)) = responses.pop_front_if(|(due, _)| *due <= tick) {
            harness
                .receive_frame(json!({ "method": "subscribe", "success": true, "result": result }));
            if result["channel"] == "book" {
                let book = json!({ "symbol": result["symbol"], "bids": [{ "price": 1, "qty": 1 }], "asks": [{ "price": 2, "qty": 1 }] });
                harness.receive_frame(
                    json!({ "channel": "book", "type": "snapshot", "data": [book] }),
                );
            }
            subscribed.insert(result.to_string());
        }
        harness.receive_frame(r#"{"channel":"trade","type":"update","data":[]}"#);
        assert_eq!(harness.end_reason, None);
        if subscribed.len() == 1_200 && harness.intake.is_fully_subscribed() {
            assert!(harness.report().symbols.values().all(|it| it.set_aside.is_none()));
            return (tick / 4, most);
        }
        harness.advance(TICK);
    }
    panic!("{} of 1200 subscriptions", subscribed.len());
}

#[test]
fn subscriptions_are_paced_repeated_after_a_rate_limit_and_accepted_late() {
    let (seconds, most) = subscribe_at_kraken(usize::MAX, 0);
    assert!(seconds <= 8 && most <= 5, "{seconds} s, {most} messages at once");
    assert!(subscribe_at_kraken(2, 0).0 <= 60);
    let (seconds, _) = subscribe_at_kraken(usize::MAX, 48);
    assert!(seconds <= 30, "{seconds} s, with acknowledgements after 12 s");
}

#[test]
fn next_batch_waits_a_second_after_a_delayed_response() {
    let pairs = pairs(600);
    let mut harness = open_binance(&pairs);
    // Respond to the first batch of requests after 750 ms. The pause before the second batch must start at that
    // response.
    let first = harness.requests();
    assert_eq!(first.len(), 4);
    (0..3).for_each(|_| harness.advance(TICK));
    for request in first {
        harness.receive_frame(json!({ "id": request["id"], "result": null }));
    }
    (0..4).for_each(|_| harness.advance(TICK));
    assert_eq!(harness.requests().len(), 0);
    harness.advance(TICK);
    assert_eq!(harness.requests().len(), 4);
}

#[test]
fn a_refused_request_is_halved_until_the_pair_at_fault_is_alone() {
    let pairs = pairs(200);
    let mut harness = open_binance(&pairs);
    for _ in 0..56 {
        for request in harness.requests() {
            assert!(request.to_string().len() < 4_096);
            match request.to_string().contains("p077usd@aggTrade") {
                true => {
                    harness.receive_frame(json!({ "id": request["id"], "msg": "Invalid request" }))
                }
                false => harness.receive_frame(json!({ "id": request["id"], "result": null })),
            }
        }
        harness.advance(TICK);
    }
    let report = harness.report();
    let set_aside = report.symbols.iter().filter(|(_, it)| it.set_aside.is_some());
    let set_aside: Vec<_> = set_aside.map(|(it, _)| it.as_str()).collect();
    assert_eq!(set_aside, ["P077/USD"]);
    assert!(report.refused_requests <= 8, "{}", report.refused_requests);
}
