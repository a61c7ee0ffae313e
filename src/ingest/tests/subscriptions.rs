//! Tests of subscribing to many pairs at a venue that rate-limits, rejects or delays requests, and of changing
//! the pairs of a running connection.

use crate::feed::{Fact, FeedEvent, FeedGap};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;

use super::harness::IntakeHarness;
use crate::intake::{FetchKind, IntakeAction};
use crate::model::{IdRange, Symbol, Trade};
use crate::sequence::ResumePoint;
use crate::stream::Stream;
use crate::venue::binance::Binance;
use crate::venue::kraken::Kraken;
use cryptorun_platform::clock::BootTime;

use crate::test_util::{source, symbol, trade};
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(250);

fn pairs(count: usize) -> Vec<Symbol> {
    (0..count).map(|n| symbol(&format!("P{n:03}/USD"))).collect()
}

fn open_binance(pairs: &[Symbol]) -> IntakeHarness {
    let mut harness = IntakeHarness::open(Box::<Binance>::default(), pairs, 100, 1_783_641_600_000);
    list_at_binance(&mut harness, pairs);
    harness
}

/// Responds to the pending requests for Binance's list of pairs.
fn list_at_binance(harness: &mut IntakeHarness, pairs: &[Symbol]) {
    let pair = |it: &Symbol| {
        json!({ "status": "TRADING", "baseAsset": it.base(), "quoteAsset": "USD", "quotePrecision": 2,
            "filters": [{ "filterType": "LOT_SIZE", "stepSize": "1" }] })
    };
    harness.respond(
        FetchKind::Instrument,
        |_| json!({ "symbols": pairs.iter().map(pair).collect::<Vec<_>>() }),
    );
}

/// Acts for `seconds` as a Binance that lists `listed` and has the subscriptions `streams`. Asserts its limits of five
/// messages a second and 1,024 streams, and returns the streams that requests named.
fn serve_as_binance(
    harness: &mut IntakeHarness,
    streams: &mut BTreeSet<String>,
    listed: &[Symbol],
    seconds: u64,
) -> BTreeSet<String> {
    let (mut named, mut per_tick) = (BTreeSet::new(), Vec::new());
    for _ in 0..seconds * 4 {
        list_at_binance(harness, listed);
        let requests = harness.requests();
        per_tick.push(requests.len());
        for request in requests {
            for name in request["params"].as_array().into_iter().flatten() {
                let name = name.as_str().unwrap().to_owned();
                named.insert(name.clone());
                let is_subscribe = request["method"] == "SUBSCRIBE";
                assert!(if is_subscribe { streams.insert(name) } else { streams.remove(&name) });
            }
            assert!(streams.len() <= 1_024);
            harness.receive_frame(json!({ "id": request["id"], "result": null }));
        }
        harness.advance(TICK);
    }
    assert!(per_tick.windows(4).all(|second| second.iter().sum::<usize>() <= 5), "{per_tick:?}");
    assert_eq!(harness.end_reason, None);
    named
}

fn binance_streams(pairs: &[Symbol]) -> BTreeSet<String> {
    let names = pairs.iter().map(|it| format!("{}usd", it.base().to_lowercase()));
    names.flat_map(|it| [format!("{it}@aggTrade"), format!("{it}@depth@100ms")]).collect()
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

#[test]
fn full_connection_swaps_pairs_within_the_limits_and_leaves_the_others_alone() {
    let (all, mut streams) = (pairs(800), BTreeSet::new());
    let mut harness = open_binance(&all[..500]);
    serve_as_binance(&mut harness, &mut streams, &all, 9);
    assert_eq!(streams, binance_streams(&all[..500]));
    harness.follow(&all[300..]);
    let named = serve_as_binance(&mut harness, &mut streams, &all, 9);
    assert_eq!(streams, binance_streams(&all[300..]));
    assert!(named.is_disjoint(&binance_streams(&all[300..500])));
    assert!(harness.report().symbols.keys().eq(&all[300..]));
}

#[test]
fn delisted_pair_frees_its_place_on_the_connection() {
    let (all, mut streams) = (pairs(4), BTreeSet::new());
    let mut harness = open_binance(&all);
    serve_as_binance(&mut harness, &mut streams, &all, 2);
    serve_as_binance(&mut harness, &mut streams, &all[..3], 70);
    assert!(harness.symbol_report("P003/USD").set_aside.is_some());
    harness.follow(&all[..2]);
    serve_as_binance(&mut harness, &mut streams, &all[..3], 3);
    assert_eq!(streams, binance_streams(&all[..2]));
}

#[test]
fn new_listing_is_subscribed_within_seconds_although_the_first_list_lacks_it() {
    let (all, mut streams) = (pairs(3), BTreeSet::new());
    let mut harness = open_binance(&all[..2]);
    serve_as_binance(&mut harness, &mut streams, &all[..2], 2);
    harness.follow(&all);
    harness.advance(TICK);
    // The list was requested in the name of a pair that is gone when it arrives.
    harness.follow(&[all[0].clone(), all[1].clone()]);
    serve_as_binance(&mut harness, &mut streams, &all[..2], 1);
    harness.follow(&all);
    serve_as_binance(&mut harness, &mut streams, &all[..2], 5);
    assert_eq!(streams, binance_streams(&all[..2]));
    serve_as_binance(&mut harness, &mut streams, &all, 5);
    assert_eq!(streams, binance_streams(&all));
}

#[test]
fn absence_is_repaired_only_if_it_is_short_and_small() {
    let last = trade(100).id_and_time();
    let first_event_after = |gap_us: Micros, absent_for_us: Option<Micros>, missed: u64| {
        let mut stream =
            Stream::of_trades(source(), Some(&ResumePoint { last, missing: Vec::new() }));
        stream.set_followed_since(absent_for_us.map_or(Micros::ZERO, |us| last.at_us + us));
        let (next, mut out) =
            (Trade { at_us: last.at_us + gap_us, ..trade(101 + missed) }, Vec::new());
        stream.on_trade(BootTime::default(), next, &mut out);
        let report = stream.report(BootTime::default());
        let IntakeAction::Emit(event) = out.remove(0) else { panic!("no event") };
        (event, report.ids_missing)
    };
    let first_event =
        |absent_for_us, missed| first_event_after(30 * Micros::DAY, absent_for_us, missed);
    let ids = |missed: u64| IdRange { first: TradeId(101), last: TradeId(100 + missed) };
    let repaired = |n| (FeedEvent::GapOpened { source: source(), gap: FeedGap::Trades(ids(n)) }, n);
    let skipped =
        |n| (FeedEvent::Evidence { source: source(), fact: Fact::NotRecorded(ids(n)) }, 0);
    assert_eq!(first_event(Some(7 * Micros::DAY), 10_000), repaired(10_000));
    assert_eq!(first_event(Some(Micros::DAY), 300_030), skipped(300_030));
    assert_eq!(
        first_event(Some(Micros::DAY), 300_000),
        repaired(300_000),
        "29 of 30 days are an outage"
    );
    assert_eq!(first_event(Some(8 * Micros::DAY), 3), skipped(3));
    assert_eq!(first_event_after(Micros::DAY, Some(Micros::DAY), 10_000), repaired(10_000));
    assert_eq!(first_event_after(Micros::DAY, Some(Micros::DAY), 10_001), skipped(10_001));
    assert_eq!(first_event(None, 1_000_000), repaired(1_000_000), "an outage is always repaired");
}
