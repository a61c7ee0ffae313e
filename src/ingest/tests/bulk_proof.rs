//! Tests of proving quiet pairs by tickers, with a mock of Kraken that knows every trade.

use super::harness::IntakeHarness;
use crate::feed::{Fact, FeedEvent};
use crate::intake::{Fetch, FetchKind};
use crate::model::Symbol;
use crate::test_util::symbol;
use crate::venue::kraken::Kraken;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use serde_json::{Map, Value, json};
use std::time::Duration;

const PAIRS: usize = 60;
/// The first pairs trade every two seconds, and the others every 97.
const BUSY_PAIRS: usize = 3;
const DAY_MS: u64 = 86_400_000;
const MIDNIGHT_MS: u64 = 1_783_641_600_000;
const NOON_MS: u64 = MIDNIGHT_MS + DAY_MS / 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Tickers {
    Current,
    Late {
        ms: u64,
    },
    /// Stopped at this time: all rows, or every second one.
    Frozen {
        at_ms: u64,
        every: usize,
    },
    Empty,
    /// The last pair's count is too low, although its last trade is right.
    CountDips,
}

struct Market {
    harness: IntakeHarness,
    pairs: Vec<Symbol>,
    /// The times of each pair's trades. A trade's id is its position plus one.
    trades: Vec<Vec<u64>>,
    tickers: Tickers,
    /// How far the lists of trades trail the market.
    list_lag_ms: u64,
    /// The stream omits the trades of these pairs.
    is_silent: fn(usize) -> bool,
    requests: usize,
    proven_to_ms: Vec<u64>,
}

impl Market {
    fn open(at_ms: u64) -> Self {
        let pairs: Vec<_> = (0..PAIRS).map(|n| symbol(&format!("P{n:02}/USD"))).collect();
        let mut harness = IntakeHarness::open(Box::new(Kraken::new(10)), &pairs, None, at_ms);
        let pair = |it| json!({ "symbol": it, "price_precision": 0, "qty_precision": 0 });
        let data = json!({ "pairs": pairs.iter().map(pair).collect::<Vec<_>>() });
        harness.receive_frame(json!({ "channel": "instrument", "type": "snapshot", "data": data }));
        Self {
            harness,
            pairs,
            trades: vec![vec![at_ms - 600_000]; PAIRS],
            tickers: Tickers::Current,
            list_lag_ms: 0,
            is_silent: |_| false,
            requests: 0,
            proven_to_ms: vec![0; PAIRS],
        }
    }

    /// Asserts that every statement about a pair's latest trade is true. Returns the number of REST requests, and the
    /// highest age of a pair's proof at the end, in seconds.
    fn run(&mut self, seconds: u64) -> (usize, u64) {
        for _ in 0..seconds * 4 {
            self.harness.advance(Duration::from_millis(250));
            self.trade();
            self.respond();
            for event in std::mem::take(&mut self.harness.events) {
                if let FeedEvent::Evidence { source, fact: Fact::Latest(latest) } = event {
                    let pair = self.pairs.binary_search(&source.symbol).unwrap();
                    let before =
                        self.trades[pair].partition_point(|it| it * 1_000 < latest.to_us.0);
                    assert!(
                        latest.last_id >= Some(TradeId(before as u64)),
                        "{source} {latest:?}, {:?}",
                        self.tickers
                    );
                    self.proven_to_ms[pair] = latest.to_us.wall().0;
                }
            }
        }
        assert_eq!(self.harness.end_reason, None);
        let oldest_ms = self.proven_to_ms[BUSY_PAIRS..].iter().min().unwrap();
        (std::mem::take(&mut self.requests), (self.harness.now.wall.0 - oldest_ms) / 1_000)
    }

    fn trade(&mut self) {
        let now_ms = self.harness.now.wall.0;
        for (pair, trades) in self.trades.iter_mut().enumerate() {
            let every_ms = if pair < BUSY_PAIRS { 2_000 } else { 97_000 };
            if !(now_ms + pair as u64 * 1_500).is_multiple_of(every_ms) {
                continue;
            }
            trades.push(now_ms);
            let data = json!({ "symbol": self.pairs[pair], "side": "buy", "price": 100, "qty": trades.len(),
                "trade_id": trades.len(), "timestamp": WallTime(now_ms).to_string() });
            if !(self.is_silent)(pair) {
                self.harness
                    .receive_frame(json!({ "channel": "trade", "type": "update", "data": [data] }));
            }
        }
    }

    fn respond(&mut self) {
        let Self { harness, pairs, trades, tickers, list_lag_ms, .. } = self;
        harness.receive_frame(r#"{"channel":"heartbeat"}"#);
        for request in harness.requests() {
            for name in request["params"]["symbol"].as_array().into_iter().flatten() {
                let result = json!({ "channel": request["params"]["channel"], "symbol": name });
                harness.receive_frame(
                    json!({ "method": request["method"], "success": true, "result": result }),
                );
            }
        }
        let (now_ms, pending) = (harness.now.wall.0, harness.fetches.len());
        let list = |fetch: &Fetch| {
            let all = &trades[pairs.binary_search(&fetch.symbol).unwrap()];
            let row = |(id, at_ms): (u64, &u64)| {
                json!(["100", id.to_string(), *at_ms as f64 / 1e3, "b", "m", "", id])
            };
            let rows: Vec<Value> =
                (1..).zip(all).filter(|it| *it.1 + *list_lag_ms <= now_ms).map(row).collect();
            json!({ "result": { "P": rows, "last": "0" } })
        };
        harness.respond(FetchKind::LatestTrades, list);
        harness.fill_gaps(list);
        let ticker = |pair: usize| {
            let at_ms = match *tickers {
                Tickers::Empty => return None,
                Tickers::Late { ms } => now_ms - ms,
                Tickers::Frozen { at_ms, every } if pair.is_multiple_of(every) => at_ms,
                _ => now_ms,
            };
            let count = |to_ms: u64| trades[pair].partition_point(|it| *it < to_ms);
            let today = count(at_ms) - count(at_ms / DAY_MS * DAY_MS);
            let dip = 2 * usize::from(*tickers == Tickers::CountDips && pair == PAIRS - 1);
            let today = today.saturating_sub(dip);
            let row = json!({ "c": ["100", count(at_ms).to_string()], "t": [today, count(at_ms)] });
            Some((pairs[pair].as_str().replace('/', ""), row))
        };
        let all =
            |_: &Fetch| json!({ "result": (0..PAIRS).filter_map(ticker).collect::<Map<_, _>>() });
        harness.respond(FetchKind::Tickers, all);
        self.requests += pending.saturating_sub(harness.fetches.len());
    }
}

#[test]
fn quiet_pairs_cost_few_requests_also_across_midnight() {
    let mut market = Market::open(MIDNIGHT_MS - 300_000);
    market.run(120);
    for minute in 0..10 {
        let (requests, age) = market.run(60);
        assert!(requests <= 20 && age <= 35, "minute {minute}: {requests} requests, {age} s");
    }
}

#[test]
fn no_late_list_proves_a_time_in_which_the_stream_has_hidden_a_trade() {
    for (onset, lag_ms) in (120..220).step_by(11).zip([5_000, 12_000, 30_000].into_iter().cycle()) {
        let mut market = Market::open(NOON_MS);
        (market.tickers, market.is_silent) = (Tickers::Empty, |pair| pair >= BUSY_PAIRS);
        market.run(onset);
        market.list_lag_ms = lag_ms;
        let (_, age) = market.run(100);
        assert!(age <= 100, "{onset} s, {lag_ms} ms: {age} s");
    }
}

#[test]
fn no_ticker_proves_a_time_in_which_the_stream_has_hidden_a_trade() {
    for onset in [120, 127, 134] {
        let at_ms = NOON_MS + onset * 1_000;
        for tickers in [
            Tickers::Current,
            Tickers::Late { ms: 4_000 },
            Tickers::Late { ms: 9_000 },
            Tickers::Late { ms: 45_000 },
            Tickers::Frozen { at_ms, every: 1 },
            Tickers::Frozen { at_ms, every: 2 },
            Tickers::Empty,
        ] {
            let mut market = Market::open(NOON_MS);
            market.run(onset);
            (market.tickers, market.is_silent) = (tickers, |pair| pair % 10 == 4);
            let (_, age) = market.run(200);
            assert!(age <= 60, "{tickers:?}: {age} s");
        }
    }
}

#[test]
fn unreliable_tickers_are_reported_and_tried_again() {
    let mut market = Market::open(NOON_MS);
    market.run(120);
    market.tickers = Tickers::Late { ms: 45_000 };
    market.run(60);
    let problem = market.harness.report().ticker_problem.unwrap();
    assert!(problem.contains("trail the stream"), "{problem}");
    market.tickers = Tickers::Current;
    market.run(240);
    assert_eq!(market.harness.report().ticker_problem, None);
    assert!(market.run(60).0 <= 20);
}

#[test]
fn one_odd_row_costs_only_its_pair() {
    for tickers in [Tickers::CountDips, Tickers::Frozen { at_ms: NOON_MS + 600_000, every: PAIRS }]
    {
        let mut market = Market::open(NOON_MS);
        market.run(600);
        market.tickers = tickers;
        for _ in 0..4 {
            let (requests, _) = market.run(60);
            assert_eq!(market.harness.report().ticker_problem, None, "{tickers:?}");
            assert!(requests <= 25, "{tickers:?}: {requests} requests");
        }
    }
}

#[test]
fn suspensions_are_forgotten_after_a_good_period() {
    let mut market = Market::open(NOON_MS);
    for _ in 0..3 {
        market.run(1_900);
        market.tickers = Tickers::Late { ms: 45_000 };
        market.run(60);
        assert!(market.harness.report().ticker_problem.is_some());
        market.tickers = Tickers::Current;
        market.run(240);
        assert_eq!(market.harness.report().ticker_problem, None);
    }
}
