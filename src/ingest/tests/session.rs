//! Tests of the whole session against a mock venue over an in-memory pipe, on tokio's paused clock.

use crate::feed::Fact;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::{BootTime, TokioClock};
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::random::Random;
use cryptorun_platform::spawn::TokioSpawn;
use futures_util::{SinkExt, StreamExt};
use hyper::{Request, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, accept_async};
use tokio_util::sync::CancellationToken;

use crate::book::Book;
use crate::connections::Connections;
use crate::feed::{BookGap, FeedEvent, FeedReport, Gap, Phase, SymbolState, Via};
use crate::history::{History, VenueHistory};
use crate::kraken::Kraken;
use crate::kraken::checksum::book_checksum;
use crate::model::{IdRange, Level, VenueId};
use crate::region_updates::{RegionUpdate, Update};
use crate::rest::{RestClient, RestLimits};
use crate::sequence::{MissingIds, ResumePoint, TradeMark};
use crate::session::{EVENTS_MAX, Feed};
use crate::settings::VenueSettings;
use crate::test_util::{self, symbol};
use cryptorun_platform::dial::{Dial, Endpoint, Wire};
use cryptorun_platform::web::Web;

/// 2026-07-10T00:00:00Z
const NOON_MS: u64 = 1_783_641_600_000;

/// Makes every backoff zero, so that only the venue's connection budget delays reconnects.
struct NoJitter;

impl Random for NoJitter {
    fn next_u64(&self) -> u64 {
        0
    }
}

/// A dialer that passes the far end of each new pipe to the mock venue.
struct PipeDial {
    sockets: mpsc::UnboundedSender<DuplexStream>,
}

/// A mock REST API that responds by path prefix and records the requested paths.
#[derive(Clone, Default)]
struct Listing {
    answers: Arc<Mutex<BTreeMap<&'static str, String>>>,
    asked: Arc<Mutex<Vec<String>>>,
}

#[async_trait]
impl Dial for PipeDial {
    async fn dial(&self, _: &Endpoint) -> io::Result<Box<dyn Wire>> {
        let (near, far) = duplex(1 << 20);
        self.sockets.send(far).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(near))
    }
}

#[async_trait]
impl Web for Listing {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let path = request.uri().path_and_query().expect("a path").to_string();
        self.asked.lock().expect("a lock").push(path.clone());
        let answers = self.answers.lock().expect("a lock");
        let found = answers.iter().find(|(start, _)| path.starts_with(**start));
        let response = match found {
            Some((_, body)) => Response::builder().body(Bytes::from(body.clone())),
            None => Response::builder().status(503).body(Bytes::new()),
        };
        Ok(response.expect("a response"))
    }
}

struct Venue {
    sockets: mpsc::UnboundedReceiver<DuplexStream>,
    listing: Listing,
    feed: Feed,
    events: mpsc::Receiver<FeedEvent>,
    stop: CancellationToken,
}

/// The venue's end of one connection.
struct Line(WebSocketStream<DuplexStream>);

fn venue(resume: Option<ResumePoint>) -> Venue {
    follow(VenueId::Kraken, resume, true)
}

fn follow(id: VenueId, resume: Option<ResumePoint>, connects: bool) -> Venue {
    let platform = Platform {
        clock: Arc::new(TokioClock::new(WallTime(NOON_MS))),
        random: Arc::new(NoJitter),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    let (sender, sockets) = mpsc::unbounded_channel();
    let listing = Listing::default();
    let dial = Arc::new(PipeDial { sockets: sender });
    let settings = VenueSettings {
        ws_url: "ws://venue/v2".into(),
        rest_url: "http://rest".into(),
        symbols: vec![symbol("BTC/USD")],
        connects,
        ..VenueSettings::of(id)
    };
    let resume = resume.map(|resume| (symbol("BTC/USD"), resume)).into_iter().collect();
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let opened =
        Connections::open(platform, dial, Arc::new(listing.clone()), &settings, &resume, sender);
    let (session, feed) = opened.expect("settings");
    let stop = CancellationToken::new();
    tokio::spawn(session.run(stop.clone()));
    Venue { sockets, listing, feed, events, stop }
}

#[tokio::test(start_paused = true)]
async fn a_feed_without_a_connection_has_what_other_regions_bring() {
    let mut venue = follow(VenueId::Kraken, None, false);
    let trades = vec![test_util::trade(7)];
    let told = RegionUpdate { region: "us-west-2".into(), update: Update::Trades(trades) };
    venue.feed.updates.send(told).await.unwrap();
    let came = FeedEvent::Trade(test_util::trade(7), Via::Region("us-west-2".into()));
    assert_eq!(venue.news().await, came);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(venue.sockets.try_recv().is_err(), "the session must not connect to the venue");
}

impl Venue {
    async fn accept(&mut self) -> Line {
        let far = self.sockets.recv().await.expect("a connection");
        let mut line = Line(accept_async(far).await.expect("a handshake"));
        line.send(json!({"channel":"status","type":"update","data":[{"system":"online"}]})).await;
        line
    }

    /// Accepts a connection, sends the instruments, and acknowledges the subscriptions.
    async fn accept_live(&mut self) -> Line {
        let mut line = self.accept().await;
        line.asked("subscribe", "instrument").await;
        line.send(instruments()).await;
        for channel in ["trade", "book"] {
            let request = line.asked("subscribe", channel).await;
            line.acknowledge(&request).await;
        }
        line
    }

    async fn event(&mut self) -> FeedEvent {
        self.events.recv().await.expect("an event")
    }

    /// Returns the next event that is not a watermark, waiting up to ten minutes on the paused clock.
    async fn news(&mut self) -> FeedEvent {
        let news = async {
            loop {
                match self.event().await {
                    FeedEvent::Watermark { .. } => {}
                    event => return event,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(600), news)
            .await
            .expect("an event within ten minutes")
    }

    async fn trade_ids(&mut self, count: usize) -> Vec<u64> {
        let mut ids = Vec::new();
        while ids.len() < count {
            if let FeedEvent::Trade(trade, _) = self.news().await {
                ids.push(trade.id);
            }
        }
        ids
    }

    async fn until(&mut self, what: impl FnMut(&Arc<FeedReport>) -> bool) -> Arc<FeedReport> {
        let found = self.feed.report.wait_for(what);
        let report = tokio::time::timeout(Duration::from_secs(600), found).await;
        report.expect("the report reaches the expected state").expect("the session runs").clone()
    }
}

impl Line {
    async fn send(&mut self, frame: Value) {
        self.0.send(Message::text(frame.to_string())).await.expect("the pipe accepts the write");
    }

    /// Returns the next request, skipping pings, and asserts its method and channel.
    async fn asked(&mut self, method: &str, channel: &str) -> Value {
        loop {
            let message = self.0.next().await.expect("a message").expect("a valid message");
            let request: Value =
                serde_json::from_str(message.to_text().expect("text")).expect("json");
            if request["method"] == "ping" {
                continue;
            }
            assert_eq!(
                (&request["method"], &request["params"]["channel"]),
                (&json!(method), &json!(channel))
            );
            return request;
        }
    }

    async fn acknowledge(&mut self, request: &Value) {
        for symbol in request["params"]["symbol"].as_array().expect("symbols") {
            let channel = &request["params"]["channel"];
            let result = json!({"channel": channel, "symbol": symbol});
            self.send(json!({"method": request["method"], "result": result, "success": true}))
                .await;
        }
    }

    /// Reads until the client closes the connection.
    async fn drained(mut self) {
        while let Some(Ok(_)) = self.0.next().await {}
    }
}

fn instruments() -> Value {
    json!({"channel":"instrument","type":"snapshot","data":{"assets":[],"pairs":[
        {"symbol":"BTC/USD","status":"online","price_precision":1,"qty_precision":8}]}})
}

/// Returns a trade frame in which each trade happens `id` seconds after the start.
fn trades(kind: &str, ids: impl IntoIterator<Item = u64>) -> Value {
    let row = |id: u64| {
        json!({"symbol":"BTC/USD","side":"buy","price":100.5,"qty":0.25,"trade_id":id,
            "timestamp": format!("2026-07-10T00:{:02}:{:02}.000000Z", id / 60, id % 60)})
    };
    json!({"channel":"trade","type":kind,"data": ids.into_iter().map(row).collect::<Vec<_>>()})
}

fn rest_page(ids: impl IntoIterator<Item = u64>) -> String {
    let row = |id: u64| json!(["100.50000", "0.25000000", NOON_MS / 1_000 + id, "b", "l", "", id]);
    let rows: Vec<Value> = ids.into_iter().map(row).collect();
    json!({"error":[],"result":{"XXBTZUSD": rows, "last": "0"}}).to_string()
}

/// Returns a book frame with one level per side. Its checksum is wrong unless `is_valid`.
fn book(kind: &str, ask: i64, honest: bool) -> Value {
    let mut truth = Book::new(10);
    truth.restart(&[Level { price: 1_000, qty: 100 }], &[Level { price: ask, qty: 100 }]);
    let checksum = book_checksum(&truth) ^ u32::from(!honest);
    let price = ask as f64 / 10.0;
    json!({"channel":"book","type":kind,"data":[{"symbol":"BTC/USD",
        "bids":[{"price":100.0,"qty":0.000001}],"asks":[{"price":price,"qty":0.000001}],
        "checksum":checksum,"timestamp":"2026-07-10T00:00:01.000000Z"}]})
}

fn btc(report: &FeedReport) -> &crate::feed::SymbolReport {
    &report.symbols[&symbol("BTC/USD")]
}

#[tokio::test(start_paused = true)]
async fn a_feed_goes_live_and_a_snapshot_repeats_nothing() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [3, 1, 2])).await;
    line.send(book("snapshot", 1_010, true)).await;
    line.send(trades("update", [3, 4])).await;
    assert_eq!(venue.trade_ids(4).await, [1, 2, 3, 4]);
    let report = venue.until(|report| btc(report).state == SymbolState::Live).await;
    assert_eq!(report.phase, Phase::Live);
    assert_eq!((btc(&report).trades, btc(&report).duplicates), (4, 1));
    assert_eq!(btc(&report).quote.map(|quote| quote.ask), Some(Level { price: 1_010, qty: 100 }));
    assert!(report.maintenance.is_none() && report.summary(BootTime::default()).live);
    let mark = venue.event().await;
    assert!(
        matches!(mark, FeedEvent::Watermark { at_us, .. } if at_us == NOON_MS * 1_000 + 4_000_000)
    );
    venue.stop.cancel();
    line.drained().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_trade_is_named_fetched_and_only_then_the_watermark_passes() {
    let mut venue = venue(None);
    venue.listing.answers.lock().expect("a lock").insert("/0/public/Trades", rest_page(1..=9));
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1, 2])).await;
    line.send(trades("update", [6])).await;
    assert_eq!(venue.trade_ids(2).await, [1, 2]);
    let gap = Gap::Trades(IdRange { first: 3, last: 5 });
    assert!(matches!(venue.news().await, FeedEvent::GapOpened { gap: named, .. } if named == gap));
    // The trade after the gap is emitted at once. REST's trades 7 to 9 are outside the gap, so they are not emitted.
    assert_eq!(venue.trade_ids(4).await, [6, 3, 4, 5]);
    assert!(matches!(venue.event().await, FeedEvent::GapClosed { gap: named, .. } if named == gap));
    assert!(matches!(venue.event().await, FeedEvent::Watermark { at_us, .. }
        if at_us == NOON_MS * 1_000 + 6_000_000));
    line.send(trades("update", [7])).await;
    assert_eq!(venue.trade_ids(1).await, [7]);
    let asked = venue.listing.asked.lock().expect("a lock").clone();
    assert_eq!(asked.len(), 1);
    assert!(asked[0].starts_with("/0/public/Trades?pair=XBTUSD&since="), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn what_was_missed_while_away_is_fetched_on_return() {
    let mut venue = venue(Some(ResumePoint {
        last: TradeMark { id: 20, at_us: NOON_MS * 1_000 + 20_000_000 },
        missing: vec![MissingIds {
            ids: IdRange { first: 11, last: 13 },
            since_us: NOON_MS * 1_000,
        }],
    }));
    venue.listing.answers.lock().expect("a lock").insert("/0/public/Trades", rest_page(1..=60));
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", 50..=60)).await;
    let mut ids = venue.trade_ids(43).await;
    ids.sort_unstable();
    assert_eq!(ids, (11..=13).chain(21..=60).collect::<Vec<_>>());
    venue.until(|report| btc(report).gaps_open == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_gap_left_by_an_earlier_run_is_still_a_gap() {
    let mut venue = venue(Some(ResumePoint {
        last: TradeMark { id: 20, at_us: NOON_MS * 1_000 + 20_000_000 },
        missing: vec![MissingIds {
            ids: IdRange { first: 11, last: 13 },
            since_us: NOON_MS * 1_000,
        }],
    }));
    let mut line = venue.accept_live().await;
    line.send(book("snapshot", 1_010, true)).await;
    line.send(trades("snapshot", [21])).await;
    let report = venue.until(|report| btc(report).trades == 1).await;
    assert!(matches!(btc(&report).state, SymbolState::Gap { .. }));
    assert_eq!((btc(&report).ids_missing, btc(&report).watermark_us), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn ids_that_the_venues_list_skips_are_not_issued() {
    let mut venue = venue(None);
    let page = rest_page([1, 2, 4, 6]);
    venue.listing.answers.lock().expect("a lock").insert("/0/public/Trades", page);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1, 2])).await;
    line.send(trades("update", [6])).await;
    assert_eq!(venue.trade_ids(4).await, [1, 2, 6, 4]);
    let feeding = tokio::spawn(async move {
        loop {
            line.send(json!({"channel":"ticker","type":"update","data":[]})).await;
            line.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let mut skipped = Vec::new();
    loop {
        match venue.news().await {
            FeedEvent::Evidence { fact: Fact::NotIssued(ids), .. } => {
                skipped.push((ids.first, ids.last))
            }
            FeedEvent::GapClosed { .. } => break,
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(skipped, [(3, 3), (5, 5)]);
    let report = venue.until(|report| btc(report).gaps_open == 0).await;
    assert_eq!((btc(&report).ids_lost, btc(&report).backfilled), (0, 1));
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn a_gap_that_cannot_be_repaired_holds_the_watermark_for_a_minute_and_is_still_repaired() {
    let mut venue = venue(None); // REST responds with 503.
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1, 2])).await;
    line.send(trades("update", [6])).await;
    let begun = Instant::now();
    let feeding = tokio::spawn(async move {
        for second in 7.. {
            line.send(trades("update", [second])).await;
            line.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    loop {
        if let FeedEvent::Watermark { .. } = venue.event().await {
            break;
        }
    }
    assert_eq!(begun.elapsed().as_secs(), 60);
    let asked = venue.listing.asked.lock().expect("a lock").len();
    assert!((4..10).contains(&asked), "asked {asked} times within a minute");

    let answers = venue.listing.answers.clone();
    answers.lock().expect("a lock").insert("/0/public/Trades", rest_page(1..=6));
    let report = venue.feed.report.clone();
    loop {
        if let FeedEvent::GapClosed { .. } = venue.news().await {
            break;
        }
    }
    assert_eq!(btc(&report.borrow()).ids_lost, 0);
    assert!(begun.elapsed() < Duration::from_secs(100));
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn a_failed_checksum_hides_the_book_until_a_new_snapshot_passes() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_010, true)).await;
    venue.until(|report| btc(report).state == SymbolState::Live).await;
    assert_eq!(venue.trade_ids(1).await, [1]);

    line.send(book("update", 1_009, false)).await;
    let gap = Gap::Book(BookGap::Checksum);
    assert!(matches!(venue.news().await, FeedEvent::GapOpened { gap: named, .. } if named == gap));
    let report = venue.until(|report| btc(report).checksums_failed == 1).await;
    assert!(matches!(btc(&report).state, SymbolState::Gap { .. }));
    assert_eq!((btc(&report).quote.map(|quote| quote.ask), btc(&report).gaps_open), (None, 1));

    for method in ["unsubscribe", "subscribe"] {
        let request = line.asked(method, "book").await;
        line.send(book("update", 1_008, true)).await; // An update of the invalid book that was still in flight.
        line.acknowledge(&request).await;
    }
    line.send(book("snapshot", 1_020, true)).await;
    assert!(matches!(venue.news().await, FeedEvent::GapClosed { gap: named, .. } if named == gap));
    let report = venue.until(|report| btc(report).state == SymbolState::Live).await;
    assert_eq!(btc(&report).quote.map(|quote| quote.ask), Some(Level { price: 1_020, qty: 100 }));
}

#[tokio::test(start_paused = true)]
async fn a_book_whose_snapshot_was_lost_is_asked_for_again() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(book("update", 1_009, true)).await;
    for method in ["unsubscribe", "subscribe"] {
        let request = line.asked(method, "book").await;
        line.acknowledge(&request).await;
    }
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_020, true)).await;
    let report = venue.until(|report| btc(report).state == SymbolState::Live).await;
    assert_eq!((btc(&report).resyncs, report.connections), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_venue_that_answers_and_sends_no_data_moves_no_watermark() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    for second in 2..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let time = format!("2026-07-10T00:00:{second:02}.000000Z");
        line.send(json!({"method":"pong","time_out":time})).await;
    }
    venue.until(|report| report.phase == Phase::Disconnected).await;
    let mut marks = Vec::new();
    while let Ok(event) = venue.events.try_recv() {
        if let FeedEvent::Watermark { at_us, .. } = event {
            marks.push(at_us / 1_000_000 - NOON_MS / 1_000);
        }
    }
    assert_eq!(marks, [1, 2, 3]);
}

/// The frame after a lost one ends the connection, but its trades are still valid.
#[tokio::test(start_paused = true)]
async fn a_trade_whose_frame_ends_the_connection_is_told_once() {
    let mut venue = follow(VenueId::Coinbase, None, true);
    let pairs = json!([{ "id": "BTC-USD", "base_currency": "BTC", "quote_currency": "USD",
        "quote_increment": "0.01", "base_increment": "0.00000001", "status": "online" }]);
    venue.listing.answers.lock().expect("a lock").insert("/products", pairs.to_string());
    let trades = |number: u64, ids: std::ops::RangeInclusive<u64>| {
        let trade = |id: u64| {
            json!({ "trade_id": id.to_string(), "product_id": "BTC-USD", "price": "100",
                "size": "0.5", "side": "BUY", "time": "2026-07-10T00:00:00Z" })
        };
        let event = json!({ "type": "update", "trades": ids.map(trade).collect::<Vec<_>>() });
        json!({ "channel": "market_trades", "sequence_num": number, "events": [event] })
    };
    let mut first = venue.accept().await;
    let mut subscribed = 0;
    while subscribed < 3 {
        subscribed += usize::from(first.0.next().await.expect("a request").is_ok());
    }
    first.send(trades(1, 1..=2)).await;
    first.send(trades(3, 3..=3)).await;
    let mut second = venue.accept().await;
    while subscribed < 6 {
        subscribed += usize::from(second.0.next().await.expect("a request").is_ok());
    }
    second.send(trades(0, 2..=4)).await;
    assert_eq!(venue.trade_ids(4).await, [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_any_message_is_begun_again() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_010, true)).await;
    venue.until(|report| btc(report).state == SymbolState::Live).await;
    let silent_from = Instant::now();
    let report = venue.until(|report| report.phase == Phase::Disconnected).await;
    assert!((10..=11).contains(&silent_from.elapsed().as_secs()));
    assert!(matches!(btc(&report).state, SymbolState::Stale { .. }));
    assert!(!report.summary(BootTime::default()).live);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_keep_the_connection_of_a_quiet_market_that_answers_when_asked() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_010, true)).await;
    let begun = Instant::now();
    let mut asked = Vec::new();
    let mut beats = tokio::time::interval(Duration::from_secs(1));
    while begun.elapsed() < Duration::from_secs(60) {
        let request: Value = tokio::select! {
            _ = beats.tick() => {
                line.send(json!({"channel":"heartbeat"})).await;
                continue;
            }
            message = line.0.next() => {
                let message = message.expect("the connection stays open").expect("a valid message");
                serde_json::from_str(message.to_text().expect("text")).expect("json")
            }
        };
        if request["method"] == "subscribe" {
            asked.push(begun.elapsed().as_secs());
            // Ignore the third probe, to simulate a stalled feed instead of a quiet market.
            if asked.len() < 3 {
                line.acknowledge(&request).await;
                line.send(book("snapshot", 1_010, true)).await;
            } else {
                break;
            }
        }
    }
    assert_eq!(asked, [10, 20, 30]);
    let beating = async {
        while line.0.send(Message::text(r#"{"channel":"heartbeat"}"#)).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        std::future::pending::<()>().await
    };
    let ended = venue.until(|report| report.phase == Phase::Disconnected);
    let report = tokio::select! {
        report = ended => report,
        () = beating => unreachable!("the heartbeat loop never ends"),
    };
    assert_eq!((report.connections, btc(&report).checksums_failed), (1, 0));
    assert!((40..=42).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_ends_before_a_gap_proves_no_trade_absent() {
    let mut venue = venue(None);
    let answers = venue.listing.answers.clone();
    let answer = |page| answers.lock().expect("a lock").insert("/0/public/Trades", page);
    answer(rest_page([1, 2]));
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1, 2])).await;
    line.send(trades("update", [6])).await;
    let gap = Gap::Trades(IdRange { first: 3, last: 5 });
    assert_eq!(venue.trade_ids(3).await, [1, 2, 6]);
    let feeding = tokio::spawn(async move {
        loop {
            line.send(json!({"channel":"heartbeat"})).await;
            line.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    tokio::time::sleep(Duration::from_secs(300)).await;
    let asked = venue.listing.asked.lock().expect("a lock").clone();
    let asked = asked.iter().filter(|path| path.contains("since=")).count();
    assert!((10..20).contains(&asked), "asked {asked} times within five minutes");
    assert_eq!(btc(&venue.feed.report.borrow()).ids_lost, 0);
    answer(rest_page(1..=5)); // A page that ends exactly at the gap's end is enough to fill it.
    assert_eq!(venue.trade_ids(3).await, [3, 4, 5]);
    assert!(matches!(venue.news().await, FeedEvent::GapClosed { gap: named, .. } if named == gap));
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_ends_before_a_minute_is_over_does_not_say_what_it_was() {
    let listing = Listing::default();
    let answer = |path, body| listing.answers.lock().expect("a lock").insert(path, body);
    let pair = json!({"error":[],"result":{"XXBTZUSD":{"pair_decimals":1,"lot_decimals":8}}});
    answer("/0/public/AssetPairs", pair.to_string());
    answer("/0/public/Trades", rest_page(1..=59));
    let (clock, web) = (Arc::new(TokioClock::new(WallTime(NOON_MS))), Arc::new(listing.clone()));
    let limits = RestLimits::per_pair(Duration::from_secs(1));
    let rest = RestClient::new(clock, web, "http://rest", limits).expect("a url");
    let history = VenueHistory::new(Box::new(Kraken::new(10)), Arc::new(rest));
    let from_us = NOON_MS * 1_000;
    let source = test_util::source();
    let minute = || history.trades(&source, from_us, from_us + 60_000_000);
    assert!(minute().await.is_err(), "the sixtieth second may have had trades");
    answer("/0/public/Trades", rest_page(1..=60));
    assert_eq!(minute().await.expect("a whole minute").len(), 59);
}

#[tokio::test(start_paused = true)]
async fn connecting_anew_is_no_word_of_the_market() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_010, true)).await;
    let spoke = venue.until(|report| btc(report).state == SymbolState::Live).await.last_data;
    assert!(spoke.is_some());
    line.drained().await;
    let _line = venue.accept_live().await;
    let again = venue.until(|report| report.phase == Phase::Live && report.connections == 2).await;
    assert_eq!(again.last_data, spoke, "acknowledgements are not market data");
}

#[tokio::test(start_paused = true)]
async fn a_subscription_nobody_acknowledges_is_not_waited_for_for_ever() {
    let mut venue = venue(None);
    let begun = Instant::now();
    let mut line = venue.accept().await;
    line.asked("subscribe", "instrument").await;
    line.send(instruments()).await;
    line.drained().await;
    assert!((10..=11).contains(&begun.elapsed().as_secs()));
    venue.accept_live().await;
}

#[tokio::test(start_paused = true)]
async fn precision_comes_over_rest_when_the_stream_does_not_tell() {
    let mut venue = venue(None);
    let pair = json!({"error":[],"result":{"XXBTZUSD":
        {"pair_decimals":1,"lot_decimals":8,"status":"online"}}});
    let answers = venue.listing.answers.clone();
    answers.lock().expect("a lock").insert("/0/public/AssetPairs", pair.to_string());
    let mut line = venue.accept().await;
    line.asked("subscribe", "instrument").await;
    let request = line.asked("subscribe", "trade").await;
    line.acknowledge(&request).await;
    line.send(trades("snapshot", [1])).await;
    assert_eq!(venue.trade_ids(1).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn reconnects_keep_to_the_venues_budget() {
    let mut venue = venue(None);
    let mut moments = Vec::new();
    for _ in 0..14 {
        drop(venue.accept().await);
        moments.push(Instant::now());
    }
    // Ten attempts in a burst, then one every five seconds.
    let seconds: Vec<u64> = moments.iter().map(|at| (*at - moments[0]).as_secs()).collect();
    assert_eq!(seconds, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 10, 15, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_handshake_refused_with_retry_after_is_not_repeated_earlier() {
    let mut venue = venue(None);
    let mut far = venue.sockets.recv().await.expect("a connection");
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(far.read_u8().await.expect("a handshake"));
    }
    assert!(String::from_utf8_lossy(&request).to_lowercase().contains("user-agent: cryptorun/"));
    let refusal = "HTTP/1.1 429 Too Many Requests\r\nretry-after: 120\r\ncontent-length: 0\r\n\r\n";
    far.write_all(refusal.as_bytes()).await.expect("the pipe accepts the write");
    let refused_at = Instant::now();
    venue.accept().await;
    assert_eq!(refused_at.elapsed().as_secs(), 120);
}

#[tokio::test(start_paused = true)]
async fn unreadable_frames_are_counted_and_cost_the_book_not_the_connection() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(book("snapshot", 1_010, true)).await;
    venue.until(|report| btc(report).state == SymbolState::Live).await;
    line.0
        .send(Message::text("{\"channel\":\"book\",\"ty"))
        .await
        .expect("the pipe accepts the write");
    line.0.send(Message::binary(vec![0xff, 0x00])).await.expect("the pipe accepts the write");
    line.send(json!({"channel":"tomorrow"})).await;
    let report = venue.until(|report| report.unknown == 1).await;
    assert_eq!((report.quarantined, report.connections, btc(&report).resyncs), (2, 1, 1));
    let opened = Gap::Book(BookGap::Unreadable);
    assert_eq!(venue.trade_ids(1).await, [1]);
    assert!(matches!(venue.news().await, FeedEvent::GapOpened { gap, .. } if gap == opened));
}

#[tokio::test(start_paused = true)]
async fn a_venue_clock_far_ahead_moves_no_watermark() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    line.send(trades("snapshot", [1])).await;
    line.send(json!({"method":"pong","time_out":"2027-01-01T00:00:00.000000Z"})).await;
    assert_eq!(venue.trade_ids(1).await, [1]);
    assert!(matches!(venue.event().await, FeedEvent::Watermark { at_us, .. }
        if at_us == NOON_MS * 1_000 + 1_000_000));
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_loses_nothing() {
    let mut venue = venue(None);
    let mut line = venue.accept_live().await;
    let count = 2 * crate::session::EVENTS_MAX as u64;
    let sending = tokio::spawn(async move {
        for first in (1..=count).step_by(64) {
            let row = |id: u64| {
                json!({"symbol":"BTC/USD","side":"buy","price":1.5,"qty":1,
                "trade_id":id,"timestamp":"2026-07-10T00:00:00.5Z"})
            };
            let data: Vec<Value> = (first..first + 64).map(row).collect();
            line.send(json!({"channel":"trade","type":"update","data":data})).await;
        }
        line
    });
    tokio::time::sleep(Duration::from_secs(5)).await; // Leave the events unread, so that the channel fills up.
    let ids = venue.trade_ids(count as usize).await;
    assert_eq!(ids, (1..=count).collect::<Vec<_>>());
    sending.await.expect("all sent");
}
