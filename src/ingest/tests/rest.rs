//! Tests of the REST client's pacing and rate limits, on tokio's paused clock.

use crate::model::VenueId;
use crate::rest::Priority;
use crate::rest::{RestClient, RestError};
use crate::settings::VenueSettings;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::web::Web;
use futures_util::future::join_all;
use hyper::{Request, Response};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A mock server that records each request. It returns the scripted responses first, and then status 200.
#[derive(Default)]
struct Server {
    requests: Mutex<Vec<(Instant, String)>>,
    scripted_responses: Mutex<VecDeque<Response<Bytes>>>,
}

#[async_trait]
impl Web for Server {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        self.requests.lock().unwrap().push((Instant::now(), request.uri().to_string()));
        Ok(self.scripted_responses.lock().unwrap().pop_front().unwrap_or_default())
    }
}

fn client(venue: VenueId, script: Vec<Response<Bytes>>) -> (RestClient, Arc<Server>) {
    let server =
        Arc::new(Server { scripted_responses: Mutex::new(script.into()), ..Server::default() });
    let limits = VenueSettings::of(venue).adapter().capabilities().rest;
    let clock = Arc::new(TokioClock::new(WallTime(0)));
    (RestClient::new(clock, server.clone(), "http://venue?key=k", limits).unwrap(), server)
}

fn response(status: u16, retry_after: Option<u64>, body: &'static str) -> Response<Bytes> {
    let mut response = Response::builder().status(status);
    if let Some(seconds) = retry_after {
        response = response.header("retry-after", seconds);
    }
    response.body(body.into()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn requests_respect_the_total_and_per_pair_rates() {
    let (rest, server) = client(VenueId::Kraken, Vec::new());
    let begun = Instant::now();
    let pairs: Vec<String> = (0..300).map(|pair| format!("P{pair}/USD")).collect();
    join_all(pairs.iter().map(|pair| rest.get(Priority::GapRepair, pair, "/trades?a=1"))).await;
    assert_eq!(begun.elapsed().as_secs(), 37, "eight a second");
    let begun = Instant::now();
    join_all((0..3).map(|_| rest.get(Priority::GapRepair, "P7/USD", "/"))).await;
    assert_eq!(begun.elapsed().as_secs(), 2);
    assert_eq!(server.requests.lock().unwrap()[0].1, "http://venue/trades?a=1&key=k");
}

#[tokio::test(start_paused = true)]
async fn deep_binance_snapshots_stay_within_the_weight_of_a_minute() {
    let (rest, server) = client(VenueId::Binance, Vec::new());
    let pairs: Vec<String> = (0..300).map(|pair| format!("P{pair}/USD")).collect();
    let path = "/api/v3/depth?symbol=A&limit=1000";
    join_all(pairs.iter().map(|pair| rest.get(Priority::GapRepair, pair, path))).await;
    let requests = server.requests.lock().unwrap();
    let in_a_minute =
        requests.iter().filter(|(at, _)| *at - requests[0].0 < Duration::from_secs(60));
    assert!(in_a_minute.count() * 10 <= 1_200);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_pauses_every_request_including_those_already_waiting() {
    let throttled = r#"{"error":["EGeneral:Too many requests"]}"#;
    for (venue, limit, pause_s) in [
        (VenueId::Okx, response(429, Some(120), ""), 120),
        (VenueId::Okx, response(418, Some(7_200), ""), 7_200),
        (VenueId::Coinbase, response(429, None, ""), 10),
        (VenueId::Coinbase, response(503, Some(45), ""), 45),
        (VenueId::Kraken, response(200, None, throttled), 10),
        (VenueId::Kraken, response(200, None, r#"{"error":["EService: Throttled: 5"]}"#), 10),
        (VenueId::Okx, response(200, None, r#"{"code":"50011","msg":"Rate limit"}"#), 10),
    ] {
        let (rest, server) = client(venue, vec![limit]);
        let begun = Instant::now();
        let waiting =
            join_all(["A", "B", "C"].map(|pair| rest.get(Priority::GapRepair, pair, "/"))).await;
        assert!(waiting.iter().all(|it| matches!(it, Err(RestError::RateLimited { .. }))));
        while rest.get(Priority::GapRepair, "D", "/").await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(begun.elapsed().as_secs(), pause_s);
        assert_eq!(server.requests.lock().unwrap().len(), 2, "nothing was sent in between");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_error_lowers_the_pace_only_if_it_repeats_across_pairs() {
    let (unknown, of_pair) =
        (r#"{"error":["ENew:Calm down"]}"#, r#"{"error":["EQuery:Unknown asset pair"]}"#);
    for (body, pairs, is_limit) in
        [(unknown, "ABC", true), (unknown, "AAAB", false), (of_pair, "ABCD", false)]
    {
        let (rest, _) =
            client(VenueId::Kraken, pairs.chars().map(|_| response(200, None, body)).collect());
        for pair in pairs.chars() {
            drop(rest.get(Priority::GapRepair, &pair.to_string(), "/").await);
        }
        let is_shown = rest.last_error().is_some_and(|it| it.contains("Calm down"));
        assert_eq!((rest.rest_limit().is_some(), is_shown), (is_limit, is_limit), "{body} {pairs}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_error_pauses_nothing_and_connections_share_one_list_of_pairs() {
    let (rest, server) = client(VenueId::Okx, vec![response(500, None, "")]);
    assert!(matches!(
        rest.cached_listing("/pairs").await,
        Err(RestError::Status { status: 500, .. })
    ));
    assert!(
        join_all((0..5).map(|_| rest.cached_listing("/pairs"))).await.iter().all(Result::is_ok)
    );
    assert_eq!(server.requests.lock().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn recurring_trade_checks_yield_to_urgent_requests_and_keep_their_budget_share() {
    for (priority, seconds) in [(Priority::Subscription, 75), (Priority::Refresh, 149)] {
        let (rest, _) = client(VenueId::Okx, Vec::new());
        let (pairs, begun): (Vec<String>, _) =
            ((0..600).map(|pair| format!("P{pair}/USD")).collect(), Instant::now());
        let urgent = async {
            sleep(Duration::from_secs(5)).await;
            rest.cached_listing("/pairs").await.unwrap();
            rest.get(Priority::GapRepair, "P599/USD", "/").await.unwrap();
            begun.elapsed()
        };
        let (_, repaired) =
            tokio::join!(join_all(pairs.iter().map(|pair| rest.get(priority, pair, "/"))), urgent);
        assert!(repaired < Duration::from_millis(5_500), "{repaired:?}");
        assert!(begun.elapsed().as_secs().abs_diff(seconds) <= 1, "{:?}", begun.elapsed());
    }
}

/// Requests pages of distinct pairs at `priority` from eight tasks, for ever.
async fn keep_busy(rest: &RestClient, priority: Priority, path: &str) {
    let requests = async |task: u32| {
        for round in 0.. {
            rest.get(priority, &format!("{priority:?}{task}-{round}"), path).await.unwrap();
        }
    };
    join_all((0..8).map(requests)).await;
}

#[tokio::test(start_paused = true)]
async fn history_gets_the_budget_that_recurring_checks_may_not_use() {
    let (rest, server) = client(VenueId::Kraken, Vec::new());
    let all = async {
        tokio::join!(
            keep_busy(&rest, Priority::Refresh, "/check"),
            keep_busy(&rest, Priority::LookBack, "/lookback"),
            keep_busy(&rest, Priority::Bulk, "/bulk"),
        )
    };
    tokio::time::timeout(Duration::from_secs(60), all).await.unwrap_err();
    let requests = server.requests.lock().unwrap();
    let count = |path| requests.iter().filter(|it| it.1.contains(path)).count();
    let (checks, lookback) = (count("/check"), count("/lookback"));
    assert!(checks >= 235 && lookback >= 235, "{checks} checks, {lookback} for the look-back");
    assert!(requests.len() <= 8 * 60 + 1, "{} requests", requests.len());
    assert!(count("/bulk") <= 8, "{} bulk requests", count("/bulk"));
}

#[tokio::test(start_paused = true)]
async fn a_repair_overtakes_history_of_the_same_pair() {
    let (rest, server) = client(VenueId::Kraken, Vec::new());
    let history = async {
        for _ in 0..20 {
            rest.get(Priority::Bulk, "BTC/USD", "/bulk").await.unwrap();
        }
    };
    let repair = async {
        sleep(Duration::from_millis(3_500)).await;
        let sent = server.requests.lock().unwrap().len();
        rest.get(Priority::GapRepair, "BTC/USD", "/repair").await.unwrap();
        assert_eq!(server.requests.lock().unwrap().len(), sent + 1);
    };
    tokio::join!(history, repair);
}

#[tokio::test(start_paused = true)]
async fn candles_overtake_a_long_gap_of_the_same_pair() {
    let (rest, server) = client(VenueId::Kraken, Vec::new());
    let pages = async |priority, path| {
        for _ in 0..5 {
            rest.get(priority, "BTC/USD", path).await.unwrap();
        }
    };
    tokio::join!(pages(Priority::LongGap, "/trades"), pages(Priority::LookBack, "/candles"));
    let requests = server.requests.lock().unwrap();
    assert!(requests[6..].iter().all(|it| it.1.contains("/trades")), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn history_leaves_half_of_a_burst_to_live_requests() {
    let (rest, _) = client(VenueId::Binance, Vec::new());
    let history = keep_busy(&rest, Priority::LookBack, "/api/v3/klines");
    tokio::time::timeout(Duration::from_secs(30), history).await.unwrap_err();
    let begun = Instant::now();
    for pair in ["A", "B"] {
        rest.get(Priority::Book, pair, "/api/v3/depth?symbol=A&limit=5000").await.unwrap();
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_for_history_is_no_fault_of_the_feed() {
    let (rest, _) = client(VenueId::Coinbase, vec![response(404, None, "")]);
    rest.get(Priority::Bulk, "TYPO/USD", "/").await.unwrap_err();
    assert_eq!(rest.last_error(), None);
    let undated = rest.get_dated(Priority::Bulk, "A", "/").await.unwrap_err();
    assert!(undated.to_string().contains("no Date header"), "{undated}");
}

/// A server that allows a burst of 30 requests, and then one at each `interval`. Records whether it refused each.
struct LimitedServer {
    interval: Mutex<Duration>,
    full_at: Mutex<Instant>,
    refusals: Mutex<Vec<bool>>,
}

#[async_trait]
impl Web for LimitedServer {
    async fn send(&self, _: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let (interval, mut full_at) =
            (*self.interval.lock().unwrap(), self.full_at.lock().unwrap());
        let is_refused = *full_at > Instant::now() + interval * 29;
        if !is_refused {
            *full_at = Instant::now().max(*full_at) + interval;
        }
        self.refusals.lock().unwrap().push(is_refused);
        Ok(response(if is_refused { 429 } else { 200 }, None, ""))
    }
}

#[tokio::test(start_paused = true)]
async fn the_pace_follows_a_limit_for_the_whole_address_down_and_up() {
    let server = Arc::new(LimitedServer {
        interval: Mutex::new(Duration::from_secs(1)),
        full_at: Mutex::new(Instant::now()),
        refusals: Mutex::default(),
    });
    let limits = VenueSettings::of(VenueId::Kraken).adapter().capabilities().rest;
    let clock = Arc::new(TokioClock::new(WallTime(0)));
    let client = || RestClient::new(clock.clone(), server.clone(), "http://venue", limits).unwrap();
    // Returns the numbers of accepted and of refused requests.
    let run = async |rest: &RestClient, seconds: u64| {
        let end = Instant::now() + Duration::from_secs(seconds);
        for pair in (0..).take_while(|_| Instant::now() < end) {
            if rest.get(Priority::Scan, &format!("P{pair}"), "/").await.is_err() {
                sleep(Duration::from_millis(200)).await;
            }
        }
        let refusals = std::mem::take(&mut *server.refusals.lock().unwrap());
        let refused = refusals.iter().filter(|it| **it).count();
        (refusals.len() - refused, refused)
    };
    let rest = client();
    run(&rest, 60).await;
    let (accepted, refused) = run(&rest, 1_800).await;
    assert!(accepted > 1_600 && refused * 100 < accepted, "{accepted} accepted, {refused} refused");
    assert!(rest.rest_limit().is_some());

    let restarted = client();
    restarted.restore_slowdown(rest.slowdown());
    sleep(Duration::from_secs(30)).await;
    assert_eq!(run(&restarted, 100).await.1, 0);

    *server.interval.lock().unwrap() = Duration::ZERO;
    run(&rest, 1_200).await;
    assert_eq!((rest.slowdown(), rest.rest_limit()), (1.0, None));
}

#[tokio::test(start_paused = true)]
async fn a_cached_and_compressed_response_is_unpacked_and_dated_by_its_age() {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(b"[1]").unwrap();
    let packed = Bytes::from(packer.finish().unwrap());
    let response = |body: Bytes| {
        let response = Response::builder().header("date", "Thu, 01 Jan 1970 00:01:40 GMT");
        response.header("age", 30).header("content-encoding", "gzip").body(body).unwrap()
    };
    let (rest, _) =
        client(VenueId::Okx, vec![response(packed.clone()), response(packed.slice(..12))]);
    let got = rest.get(Priority::GapRepair, "A", "/").await.unwrap();
    assert_eq!((&got.body[..], got.at), (&b"[1]"[..], WallTime(70_000)));
    assert!(rest.get(Priority::GapRepair, "B", "/").await.is_err());
}
