//! Tests of the look-back and of requested fetches, on assembled workers with a mock of Kraken's REST API.

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::ConnectInfo;
use bytes::Bytes;
use cryptorun_archive::fetch::{FetchKind, FetchState, FetchStatus};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::external;
use cryptorun_core::model::config::market::{Assignment, Listing, Market};
use cryptorun_core::model::users::Role;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::net::Peer;
use cryptorun_platform::web::Web;
use cryptorun_worker::api::{WorkerApi, api_routes};
use cryptorun_worker::ingest::feed::{Fact, FeedEvent};
use cryptorun_worker::ingest::history::VenueHistory;
use cryptorun_worker::ingest::model::{IdRange, Side, Trade, VenueId};
use cryptorun_worker::ingest::rest::RestClient;
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::testkit::api::{api_of, user};
use cryptorun_worker::testkit::fixtures::user_table;
use cryptorun_worker::testkit::{
    EAST, EU, REGIONS, START_MS, TestWorkers, WEST, cold, source, warm,
};
use cryptorun_worker::tiers::cold::EXTERNAL;
use hyper::{Request, Response};
use serde_json::{Value, json};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use tower::ServiceExt as _;

const BTC: &str = "BTC/USD";
const START: u64 = START_MS / 60_000;
const DAY: u64 = 1_440;
/// The mock has one trade a second of each pair from this time on, whose id is its offset.
const FIRST_TRADE_S: u64 = START_MS / 1_000 - 86_400;

struct Kraken {
    started_at: Instant,
    requests: Mutex<Vec<(Instant, String)>>,
    is_throttling: Mutex<bool>,
    /// The history of SOL/USD.
    listed: Mutex<Vec<Trade>>,
}

/// Returns the close of the mock's candle, or `None` if it is a filler.
fn close_of(minute: u64, minutes: u64) -> Option<u64> {
    (!(minute / minutes).is_multiple_of(7)).then_some(100 + minute / minutes % 50)
}

#[async_trait]
impl Web for Kraken {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let query = request.uri().query().unwrap_or_default();
        let number = |name: &str| {
            query.split('&').find_map(|it| it.strip_prefix(name)?.parse::<u64>().ok()).unwrap()
        };
        let now = WallTime(START_MS) + self.started_at.elapsed().into();
        self.requests.lock().unwrap().push((Instant::now(), request.uri().to_string()));
        let body = match request.uri().path() {
            _ if *self.is_throttling.lock().unwrap() => {
                json!({"error": ["EGeneral:Too many requests"]})
            }
            _ if query.contains("TYPO") => json!({"error": ["EQuery:Unknown asset pair"]}),
            "/0/public/OHLC" => {
                let (size, since) = (number("interval="), number("since="));
                let newest = now.0 / 60_000 / size;
                let row = |minute: u64| match close_of(minute, size) {
                    Some(close) => {
                        json!([minute * 60, "100", "200", "50", close.to_string(), "1", "0.5", 3])
                    }
                    None => json!([minute * 60, "100", "100", "100", "100", "0", "0.000", 0]),
                };
                let opens =
                    (newest - 719..=newest).map(|it| it * size).filter(|it| it * 60 > since);
                json!({"result": {"X": opens.map(row).collect::<Value>(), "last": 0}})
            }
            "/0/public/Trades" if query.contains("XBT") => {
                json!({"error": ["EService:Unavailable"]})
            }
            "/0/public/Trades" if query.contains("SOL") => {
                let listed = self.listed.lock().unwrap();
                let page = listed.iter().filter(|it| it.at_us * 1000 > Micros(number("since=")));
                let text =
                    |units, scale| format!("{}", units as f64 / 10_f64.powi(i32::from(scale)));
                let row = |it: &Trade| {
                    let (price, qty) = (text(it.price, it.price_scale), text(it.qty, it.qty_scale));
                    let side = if it.taker == Side::Buy { "b" } else { "s" };
                    json!([price, qty, it.at_us.0 as f64 / 1e6, side, "l", "", it.id])
                };
                let last = listed.last().unwrap().at_us * 1000;
                json!({"result": {"X": page.map(row).collect::<Value>(), "last": last}})
            }
            "/0/public/Trades" => {
                let first = (number("since=") / 1_000_000_000 + 1).saturating_sub(FIRST_TRADE_S);
                let row = |id| json!(["1.5", "2", FIRST_TRADE_S + id, "b", "l", "", id]);
                let last = (FIRST_TRADE_S + first + 999) * 1_000_000_000;
                json!({"result": {"X": (first..first + 1_000).map(row).collect::<Value>(), "last": last}})
            }
            _ => {
                json!({"result": {"X": {"wsname": "XRP/USD", "pair_decimals": 1, "lot_decimals": 8}}})
            }
        };
        let date = format!("Wed, 17 Dec 2025 {} GMT", &now.to_string()[11..19]);
        Ok(Response::builder().header("date", date).body(body.to_string().into()).unwrap())
    }
}

struct Lab {
    workers: TestWorkers,
    kraken: Arc<Kraken>,
    holder: &'static str,
}

impl Lab {
    /// Starts workers that follow BTC/USD, with `EAST` as the holder.
    async fn start(regions: &[&'static str]) -> Self {
        let (requests, is_throttling, listed) = Default::default();
        let kraken =
            Arc::new(Kraken { started_at: Instant::now(), requests, is_throttling, listed });
        let adapter = VenueSettings::of(VenueId::Kraken).adapter();
        let clock = Arc::new(TokioClock::new(WallTime(START_MS)));
        let rest =
            RestClient::new(clock, kraken.clone(), "http://kraken", adapter.capabilities().rest);
        let workers = TestWorkers::new();
        workers.state().history =
            Some(Arc::new(VenueHistory::new(adapter, Arc::new(rest.unwrap()))));
        workers.state().members = Some(regions.to_vec());
        workers.state().scrub_every = Some("1h");
        workers.state().opens_sessions = true;
        regions.iter().for_each(|region| workers.start(region, BTC));
        [warm(), cold()].iter().for_each(|scope| workers.grant(scope, EAST));
        workers.run(8, &[BTC]).await;
        Self { workers, kraken, holder: EAST }
    }

    fn follow(&self, symbols: &[&str], lookback_days: u64) {
        let listing = Listing {
            symbols: symbols.iter().map(|it| it.parse().unwrap()).collect(),
            venues: ["kraken".to_owned()].into(),
            lookback: Some(Millis::days(lookback_days)),
            ..Listing::default()
        };
        let scopes = [warm(), cold()].map(|id| (id, listing.clone())).into();
        let assignment = Assignment {
            version: self.workers.now().0,
            scopes: [warm(), cold()].into(),
            market: Market { scopes, ..Market::default() },
            ..Assignment::default()
        };
        let sites = self.workers.state().sites.clone();
        sites.values().for_each(|site| site.shared.session.set_assignment(assignment.clone()));
    }

    async fn call(&self, region: &str, method: &str, route: &str, body: &Value) -> (u16, Value) {
        call_as_admin(&self.workers, region, method, route, body).await
    }

    async fn post(&self, route: &str, body: Value) -> Value {
        let (status, body) = self.call(self.holder, "POST", route, &body).await;
        assert_eq!(status, 200, "{body}");
        body
    }

    async fn fetch(&self, body: Value) -> FetchStatus {
        serde_json::from_value(self.post("fetches", body).await).unwrap()
    }

    /// Lets BTC/USD trade until the look-back, or else the newest fetch, satisfies `is_reached`.
    async fn until(&self, is_reached: impl Fn(&FetchStatus) -> bool) -> FetchStatus {
        let mut last = Value::Null;
        for _ in 0..300 {
            self.workers.run(1, &[BTC]).await;
            last = self.call(self.holder, "GET", "fetches", &Value::Null).await.1;
            match serde_json::from_value(last[0].clone()) {
                Ok(status) if is_reached(&status) => return status,
                _ => {}
            }
        }
        panic!("the fetch is stuck at {last}");
    }

    async fn until_done(&self) -> FetchStatus {
        self.until(|it| it.state == FetchState::Done).await
    }

    fn fail_over(&mut self) {
        self.workers.kill(EAST);
        [warm(), cold()].iter().for_each(|scope| self.workers.grant(scope, WEST));
        self.holder = WEST;
    }

    fn requests(&self, part: &str) -> Vec<String> {
        let requests = self.kraken.requests.lock().unwrap();
        requests.iter().map(|it| it.1.clone()).filter(|it| it.contains(part)).collect()
    }

    /// Asserts that a region's stored candles equal the mock's, and returns their minutes.
    fn candles(&self, region: &str, symbol: &str, interval: Interval) -> Vec<u64> {
        let cold = Arc::clone(&self.workers.site(region).tables().cold);
        let selection = Selection::of_sources([&format!("kraken:{symbol}")]);
        let files = cold.versions.run_query_blocking(|it| {
            it.files_during(EXTERNAL, WallTime(u64::MAX), &selection.times)
        });
        let read = |file| {
            external::read(cold.folder.open_file(EXTERNAL, &file).unwrap(), interval, &selection)
        };
        let mut minutes = Vec::new();
        for row in files.unwrap().into_iter().flat_map(|file| read(file).unwrap()) {
            let (minute, unit) = (row.open_us / 60_000_000, 10_i128.pow(18));
            let close =
                i128::from(close_of(minute.0, interval.minutes()).expect("no filler")) * unit;
            assert_eq!(
                (row.open, row.high, row.low, row.close, row.volume, row.trades),
                (100 * unit, 200 * unit, 50 * unit, close, unit / 2, Some(3))
            );
            minutes.push(minute.0);
        }
        minutes.sort_unstable();
        minutes
    }

    /// Asserts that each of the mock's candles in `minutes` is stored exactly once.
    fn assert_stored(
        &self,
        region: &str,
        symbol: &str,
        interval: Interval,
        minutes: std::ops::Range<u64>,
    ) {
        let size = interval.minutes();
        let mut stored = self.candles(region, symbol, interval);
        stored.retain(|it| minutes.contains(it));
        let listed: Vec<u64> =
            minutes.filter(|it| it.is_multiple_of(size) && close_of(*it, size).is_some()).collect();
        assert!(
            !listed.is_empty() && stored == listed,
            "{symbol} {interval}: {stored:?} is not {listed:?}"
        );
    }
}

fn days_ago(days: u64) -> u64 {
    START_MS - Millis::days(days).0
}

#[tokio::test(start_paused = true)]
async fn look_back_fills_every_pair_breadth_first_within_the_limits_and_then_rests() {
    let lab = Lab::start(&[EAST]).await;
    lab.follow(&[BTC, "ETH/USD", "SOL/USD"], 40);
    let status = lab.until_done().await;
    assert_eq!(
        (status.kind, status.sources, status.sources_ready, status.percent()),
        (FetchKind::Lookback, 3, 3, 100)
    );
    for symbol in [BTC, "ETH/USD", "SOL/USD"] {
        lab.assert_stored(EAST, symbol, Interval::Minute, START - 715..START);
        lab.assert_stored(EAST, symbol, Interval::FiveMinutes, START - 3_585..START - 715);
        lab.assert_stored(
            EAST,
            symbol,
            Interval::QuarterHour,
            START - 7 * DAY - 120..START - 3_585,
        );
        lab.assert_stored(EAST, symbol, Interval::Hour, START - 719 * 60..START);
        lab.assert_stored(EAST, symbol, Interval::FourHours, START - 40 * DAY..START - 719 * 60);
    }
    assert_eq!(
        lab.candles(EAST, BTC, Interval::Minute).last(),
        Some(&START),
        "the first recorded minute"
    );
    let requests = lab.requests("OHLC");
    assert!(requests[..3].iter().all(|it| it.contains("interval=60&")), "{requests:?}");
    assert_eq!(requests.len(), 3 * 5 + 1, "{requests:?}");
    let sent = lab.kraken.requests.lock().unwrap().clone();
    assert!(sent.windows(2).all(|two| two[1].0 - two[0].0 >= Duration::from_millis(125)));
    let of_btc: Vec<_> = sent.iter().filter(|it| it.1.contains("XBT")).collect();
    assert!(of_btc.windows(2).all(|two| two[1].0 - two[0].0 >= Duration::from_secs(1)));

    lab.workers.run(130, &[BTC]).await;
    let later = lab.requests("OHLC").split_off(requests.len());
    let is_untraded = |it: &String| it.contains("interval=1&") && !it.contains("XBT");
    assert!(later.len() == 2 && later.iter().all(is_untraded), "{later:?}");
    lab.follow(&[BTC, "ETH/USD", "SOL/USD", "NEW/USD"], 40);
    let later = lab.until(|it| it.state == FetchState::Done && it.sources == 4).await;
    lab.assert_stored(EAST, "NEW/USD", Interval::Hour, START - 719 * 60..START);
    assert_eq!(lab.requests("NEW").len(), 5);
    assert_eq!((later.id, lab.workers.state().audited.len()), (status.id, 1));
}

#[tokio::test(start_paused = true)]
async fn next_holder_continues_the_look_back_without_repeating_stored_pages() {
    let mut lab = Lab::start(&REGIONS).await;
    let symbols = [BTC, "ETH/USD", "SOL/USD"];
    lab.follow(&symbols, 8);
    let first = lab.until(|it| it.rows > 0).await;
    assert_eq!(first.state, FetchState::Running);
    lab.fail_over();
    assert_eq!(lab.until_done().await.id, first.id);
    lab.workers.run(3, &[]).await;
    for symbol in symbols {
        lab.assert_stored(EU, symbol, Interval::Hour, START - 8 * DAY..START);
        lab.assert_stored(EU, symbol, Interval::QuarterHour, START - 7 * DAY..START - 3_590);
    }
    assert_eq!((lab.requests("interval=60&").len(), lab.workers.state().audited.len()), (3, 1));
    assert_eq!(lab.call(EU, "GET", "fetches", &Value::Null).await.0, 409);
}

#[tokio::test(start_paused = true)]
async fn look_back_fills_a_span_that_live_recording_missed() {
    let lab = Lab::start(&[EAST]).await;
    lab.follow(&[BTC], 1);
    lab.until_done().await;
    lab.workers.run(130, &[BTC]).await;
    let from = lab.workers.now().0 / 60_000;
    lab.workers.state().is_venue_down = true;
    lab.workers.run(330, &[BTC]).await;
    lab.workers.state().is_venue_down = false;
    let to = lab.workers.now().0 / 60_000 + 1;
    lab.workers.run(20, &[BTC]).await;
    lab.until_done().await;
    lab.assert_stored(EAST, BTC, Interval::Minute, from..to);
    let recorded = START + 1..from - 1;
    assert!(!lab.candles(EAST, BTC, Interval::Minute).iter().any(|it| recorded.contains(it)));
}

#[tokio::test(start_paused = true)]
async fn reverted_look_back_stays_stopped_until_a_user_resumes_it() {
    let lab = Lab::start(&[EAST]).await;
    lab.follow(&[BTC], 1);
    let id = lab.until_done().await.id;
    while lab.post(&format!("imports/revert?id={id}"), Value::Null).await["done"] == false {}
    let requests = lab.requests("OHLC");
    lab.workers.run(30, &[BTC]).await;
    let status = lab.until(|it| it.state == FetchState::Reverted).await;
    assert_eq!(
        status.problem.unwrap(),
        "reverted by ana; resume it with: cryptorun cold fetch --lookback"
    );
    assert!(lab.requests("OHLC") == requests && lab.candles(EAST, BTC, Interval::Hour).is_empty());
    assert_eq!(lab.fetch(json!({"kind": "lookback"})).await.state, FetchState::Running);
    assert_ne!(lab.until_done().await.id, id);
    lab.assert_stored(EAST, BTC, Interval::Hour, START - DAY..START);
}

#[tokio::test(start_paused = true)]
async fn look_back_honours_a_pause_and_says_so() {
    let lab = Lab::start(&[EAST]).await;
    *lab.kraken.is_throttling.lock().unwrap() = true;
    lab.follow(&[BTC, "ETH/USD"], 1);
    let status = lab.until(|it| it.problem.is_some()).await;
    assert!(status.problem.unwrap().contains("reported a rate limit"));
    *lab.kraken.is_throttling.lock().unwrap() = false;
    assert_eq!(lab.until_done().await.problem, None);
    let sent = lab.kraken.requests.lock().unwrap();
    assert!(sent[1].0 - sent[0].0 >= Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn requested_candles_are_planned_fetched_once_and_reported() {
    let lab = Lab::start(&[EAST]).await;
    let planned = lab.fetch(json!({"since": days_ago(365), "dry_run": true})).await;
    assert_eq!((planned.state, planned.steps_left), (FetchState::Planned, 3));
    assert!(lab.requests("").is_empty() && lab.workers.state().audited.is_empty());
    let request = json!({"id": "I-0000000001", "since": days_ago(365)});
    assert_eq!(lab.fetch(request.clone()).await.id, lab.fetch(request).await.id);
    let done = lab.until_done().await;
    lab.assert_stored(EAST, BTC, Interval::Day, START - 365 * DAY..START - 120 * DAY);
    assert_eq!((lab.requests("OHLC").len(), lab.workers.state().audited.len()), (3, 1));
    assert_eq!(done.omissions, planned.omissions);
    assert!(done.omissions[0].reason.contains("30 days of 1h candles, 120 days of 4h"), "{done:?}");
    lab.fetch(json!({"since": days_ago(365)})).await;
    assert_eq!((lab.until_done().await.rows, lab.requests("OHLC").len()), (0, 3));

    let symbols = ["btc-usd", "TYPO/USD"];
    lab.fetch(
        json!({"since": days_ago(2), "interval": "1m", "symbols": symbols, "venues": ["kraken"]}),
    )
    .await;
    let omissions = lab.until_done().await.omissions;
    lab.assert_stored(EAST, BTC, Interval::Minute, START - 715..START);
    assert!(
        omissions[0]
            .reason
            .contains("only the last 12 hours of 1m candles; for earlier ones, fetch --trades")
    );
    assert!(
        !omissions[0].is_failure
            && omissions[1].is_failure
            && omissions[1].reason.contains("Unknown asset pair")
    );
    assert_eq!(omissions[1].sources, ["kraken:TYPO/USD"]);
}

#[tokio::test(start_paused = true)]
async fn requested_trades_continue_under_the_next_holder() {
    let mut lab = Lab::start(&REGIONS).await;
    let at = |id: u64| (FIRST_TRADE_S + id) * 1_000;
    lab.fetch(
        json!({"kind": "trades", "since": at(500), "until": at(12_345), "symbols": ["XRP/USD"]}),
    )
    .await;
    assert!(lab.until(|it| it.rows > 0).await.rows < 6_000);
    lab.fail_over();
    assert_eq!(lab.until_done().await.rows, 12_345 - 500);
    let ids = lab
        .workers
        .site(EU)
        .tables()
        .cold
        .versions
        .run_query_blocking(|it| it.trade_ids())
        .unwrap();
    assert_eq!(
        ids["kraken:XRP/USD"],
        cryptorun_worker::ingest::ids::IdSet::span(TradeId(500), TradeId(12_344))
    );
}

#[tokio::test(start_paused = true)]
async fn long_absence_of_a_pair_is_fetched_into_the_tables_once() {
    const SOL: &str = "SOL/USD";
    let lab = Lab::start(&REGIONS).await;
    let workers = &lab.workers;
    for (followed, seconds) in [(&[BTC, SOL][..], 30), (&[BTC], 190)] {
        crate::assignment::assign_all(workers, followed);
        workers.run(seconds, &[BTC, SOL]).await;
    }
    crate::assignment::assign_all(workers, &[BTC, SOL]);
    let issued = || {
        let all = workers.state().venue_trades.clone();
        all.into_iter().filter(|it| it.source == source(SOL)).collect::<Vec<_>>()
    };
    let last_logged = workers.site(EU).shared.hot.ledger().received(&source(SOL)).last().unwrap();
    let ids = IdRange { first: last_logged + 1, last: issued().last().unwrap().id };
    let absence = FeedEvent::Evidence { source: source(SOL), fact: Fact::NotRecorded(ids) };
    workers.state().send(EU, absence);
    for _ in 0..150 {
        workers.run(1, &[BTC, SOL]).await;
        *lab.kraken.listed.lock().unwrap() = issued();
    }
    let versions = workers.site(WEST).tables().cold.versions.clone();
    let stored = versions.run_query_blocking(|it| it.trade_ids()).unwrap();
    let fetches = lab.call(EAST, "GET", "fetches", &Value::Null).await.1;
    assert!(stored["kraken:SOL/USD"].contains_all(ids), "{ids:?} {stored:?} {fetches}");
    assert_eq!((fetches.as_array().unwrap().len(), &fetches[0]["state"]), (1, &json!("done")));
}

#[tokio::test(start_paused = true)]
async fn cancelled_fetch_sends_no_more_requests_and_keeps_its_rows() {
    let lab = Lab::start(&[EAST]).await;
    let since = FIRST_TRADE_S * 1_000;
    let id = lab.fetch(json!({"kind": "trades", "since": since, "symbols": ["XRP/USD"]})).await.id;
    lab.until(|it| it.rows > 0).await;
    assert_eq!(
        lab.post(&format!("fetches/cancel?id={id}"), Value::Null).await["state"],
        "cancelled"
    );
    lab.workers.run(15, &[]).await;
    let requests = lab.requests("Trades").len();
    lab.workers.run(15, &[]).await;
    let status = lab.until(|_| true).await;
    assert!(
        status.state == FetchState::Cancelled
            && status.rows > 0
            && lab.requests("Trades").len() == requests
    );
    assert!(
        lab.workers.state().audited[1]
            .detail
            .starts_with(&format!("{id} stops fetching trades of 1 pair"))
    );
}

#[tokio::test(start_paused = true)]
async fn unusable_requests_are_refused_with_their_cause() {
    let (lab, since) = (Lab::start(&[EAST]).await, days_ago(1));
    for (body, status, cause) in [
        (json!({}), 400, "needs `since`"),
        (json!({"since": since, "until": since}), 400, "nothing to fetch"),
        (json!({"since": u64::MAX}), 400, "nothing to fetch"),
        (json!({"since": since, "symbol": "BTC/USD"}), 400, "unknown field `symbol`"),
        (json!({"since": since, "interval": "7m"}), 400, "the intervals are"),
        (
            json!({"since": since, "interval": "1m", "kind": "trades"}),
            400,
            "trades have no interval",
        ),
        (json!({"since": since, "venues": ["mtgox"]}), 400, "no venue 'mtgox'"),
        (json!({"since": since, "venues": ["okx"]}), 400, "follows no pair at okx"),
        (json!({"since": since, "symbols": ["NONE/USD"]}), 400, "trades NONE/USD"),
        (json!({"kind": "lookback"}), 409, "has no look-back"),
    ] {
        let (got, problem) = lab.call(EAST, "POST", "fetches", &body).await;
        assert!(
            got == status && problem["detail"].as_str().unwrap().contains(cause),
            "{body}: {problem}"
        );
    }
    assert_eq!(lab.call(EAST, "POST", "fetches/cancel?id=I-0000000009", &Value::Null).await.0, 404);
    assert!(lab.workers.state().audited.is_empty());
}

/// Sends a request about the cold scope as ana while time passes, and returns the status and the body.
pub(super) async fn call_as_admin(
    workers: &TestWorkers,
    region: &str,
    method: &str,
    route: &str,
    body: &Value,
) -> (u16, Value) {
    send_as_admin(workers, region, method, route, body.to_string().into_bytes()).await
}

pub(super) async fn send_as_admin(
    workers: &TestWorkers,
    region: &str,
    method: &str,
    route: &str,
    body: Vec<u8>,
) -> (u16, Value) {
    let peer = Peer::named(([127, 0, 0, 1], 1).into(), user("ana"));
    let separator = if route.contains('?') { '&' } else { '?' };
    let uri = format!("/v1/cold/{route}{separator}scope=cold/global");
    let request = Request::builder().method(method).uri(uri).extension(ConnectInfo(peer));
    let response =
        api_routes(admin_api(workers, region)).oneshot(request.body(Body::from(body)).unwrap());
    let response = tokio::spawn(response);
    tokio::time::sleep(Duration::from_millis(100)).await;
    while !response.is_finished() {
        workers.run(1, &[]).await;
    }
    let (head, body) = response.await.unwrap().unwrap().into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
    (head.status.as_u16(), serde_json::from_slice(&body).unwrap())
}

fn admin_api(workers: &TestWorkers, region: &str) -> WorkerApi {
    let (api, _folder) = api_of(workers.site(region).shared);
    let mut users = user_table(2, &[("ana", None)]);
    users.table.people.values_mut().for_each(|it| it.grants[0].role = Role::Admin);
    api.session.set_people(users);
    api
}

#[tokio::test(start_paused = true)]
async fn tables_that_cannot_store_a_fetch_fail_the_check_of_tasks() {
    use cryptorun_worker::supervisor::{BackgroundTask, WriterTask};
    let (lab, task) = (Lab::start(&[EAST]).await, BackgroundTask::Writer(WriterTask::Fetch));
    lab.follow(&[BTC], 40);
    let denied = |_, path: &str| path.contains("/external_candles/date=");
    crate::tasks::assert_check_follows(&lab.workers, cold(), task, denied).await;
}
