//! Tests of the whole session against a mock venue over an in-memory pipe, on tokio's paused clock.

mod message_limit;

use crate::feed::{
    BookGap, ConnectionPhase, Fact, FeedEvent, FeedGap, FeedReport, SymbolState, Via,
};
use crate::test_util::{self, source, symbol};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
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
use crate::history::{TradeHistory, VenueHistory};
use crate::model::{BookLevel, IdRange, VenueId};
use crate::region_updates::{RegionUpdate, Update};
use crate::rest::{RestClient, RestLimits};
use crate::sequence::{MissingIds, ResumePoint, TradeIdAndTime};
use crate::session::{EVENTS_MAX, Feed};
use crate::settings::VenueSettings;
use crate::venue::kraken::Kraken;
use crate::venue::kraken::checksum::book_checksum;
use cryptorun_platform::dial::{ByteStream, Dial, Endpoint};
use cryptorun_platform::web::Web;

/// 2026-07-10T00:00:00Z
const START_MS: u64 = 1_783_641_600_000;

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
struct MockRest {
    responses: Arc<Mutex<BTreeMap<&'static str, String>>>,
    requested_paths: Arc<Mutex<Vec<String>>>,
}

impl MockRest {
    fn respond(&self, path_prefix: &'static str, body: impl ToString) {
        self.responses.lock().expect("a lock").insert(path_prefix, body.to_string());
    }

    /// Makes Kraken's list of trades consist of these ids.
    fn list_trades(&self, ids: impl IntoIterator<Item = u64>) {
        let row =
            |id: u64| json!(["100.50000", "0.25000000", START_MS / 1_000 + id, "b", "l", "", id]);
        let rows: Vec<Value> = ids.into_iter().map(row).collect();
        self.respond(
            "/0/public/Trades",
            json!({"error":[],"result":{"XXBTZUSD": rows, "last": "0"}}),
        );
        let pair = json!({"pair_decimals": 1, "lot_decimals": 8});
        self.respond("/0/public/AssetPairs", json!({"error":[],"result":{"XXBTZUSD": pair}}));
    }
}

#[async_trait]
impl Dial for PipeDial {
    async fn dial(&self, _: &Endpoint) -> io::Result<Box<dyn ByteStream>> {
        let (near, far) = duplex(1 << 20);
        self.sockets.send(far).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(near))
    }
}

#[async_trait]
impl Web for MockRest {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let path = request.uri().path_and_query().expect("a path").to_string();
        self.requested_paths.lock().expect("a lock").push(path.clone());
        let responses = self.responses.lock().expect("a lock");
        let found = responses.iter().find(|(start, _)| path.starts_with(**start));
        let response = match found {
            Some((_, body)) => Response::builder().body(Bytes::from(body.clone())),
            None => Response::builder().status(503).body(Bytes::new()),
        };
        Ok(response.expect("a response"))
    }
}

struct MockVenue {
    sockets: mpsc::UnboundedReceiver<DuplexStream>,
    rest: MockRest,
    feed: Feed,
    events: mpsc::Receiver<FeedEvent>,
    stop: CancellationToken,
}

/// The venue's end of one connection.
struct MockConnection(WebSocketStream<DuplexStream>);

fn start_kraken_session(resume: Option<ResumePoint>) -> MockVenue {
    start_session(VenueId::Kraken, resume, true)
}

/// Starts a Kraken session and acknowledges its subscriptions.
async fn subscribed() -> (MockVenue, MockConnection) {
    let mut venue = start_kraken_session(None);
    let connection = venue.accept_live().await;
    (venue, connection)
}

/// Like [`subscribed`], and sends trade 1 and a valid book.
async fn with_snapshots() -> (MockVenue, MockConnection) {
    let (venue, mut connection) = subscribed().await;
    connection.send(trades("snapshot", [1])).await;
    connection.send(book("snapshot", 1_010, true)).await;
    (venue, connection)
}

fn start_session(id: VenueId, resume: Option<ResumePoint>, connects: bool) -> MockVenue {
    let platform = Platform {
        clock: Arc::new(TokioClock::new(WallTime(START_MS))),
        random: Arc::new(NoJitter),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(SimDisk::new()),
    };
    let (sender, sockets) = mpsc::unbounded_channel();
    let rest = MockRest::default();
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
        Connections::open(platform, dial, Arc::new(rest.clone()), &settings, &resume, sender);
    let (session, feed) = opened.expect("settings");
    let events = test_util::with_repair(&feed, events, session.history(&settings));
    let stop = CancellationToken::new();
    tokio::spawn(session.run(stop.clone()));
    MockVenue { sockets, rest, feed, events, stop }
}

#[tokio::test(start_paused = true)]
async fn feed_without_a_connection_emits_trades_from_other_regions() {
    let mut venue = start_session(VenueId::Kraken, None, false);
    let trades = vec![test_util::trade(7)];
    let region_update =
        RegionUpdate { via: Via::Region("us-west-2".into()), update: Update::Trades(trades) };
    venue.feed.updates.send(region_update).await.unwrap();
    let expected = FeedEvent::Trade(test_util::trade(7), Via::Region("us-west-2".into()));
    assert_eq!(venue.next_non_watermark().await, expected);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(venue.sockets.try_recv().is_err(), "the session must not connect to the venue");
}

#[tokio::test(start_paused = true)]
async fn pairs_change_on_the_open_connection_which_closes_with_the_last_one() {
    let (mut venue, mut connection) = with_snapshots().await;
    let only = |names: &[&str]| names.iter().map(|it| (symbol(it), Default::default())).collect();
    assert_eq!(venue.trade_ids(1).await, [1]);
    let listed =
        json!({"symbol":"NEW/USD","status":"online","price_precision":1,"qty_precision":8});
    connection
        .send(json!({"channel":"instrument","type":"update","data":{"pairs":[listed]}}))
        .await;
    connection.send(trades("update", [2])).await;
    assert_eq!(venue.trade_ids(1).await, [2]);
    for (method, wanted, id) in
        [("subscribe", &["BTC/USD", "NEW/USD"][..], 3), ("unsubscribe", &["BTC/USD"], 4)]
    {
        venue.feed.follow(only(wanted));
        for channel in ["trade", "book"] {
            let request = connection.expect_request(method, channel).await;
            assert_eq!(request["params"]["symbol"], json!(["NEW/USD"]));
            connection.acknowledge(&request).await;
        }
        connection.send(trades("update", [id])).await;
        assert_eq!(venue.trade_ids(1).await, [id]);
    }
    let report = venue.wait_for_report(|it| it.total(|pair| pair.trades) == 4).await;
    assert_eq!((btc_report(&report).state, report.connections), (SymbolState::Live, 1));

    venue.feed.follow(only(&[]));
    connection.wait_for_close().await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(venue.sockets.try_recv().is_err(), "a venue without pairs has no connection");
    let report = venue.feed.report.borrow().clone();
    assert_eq!((report.symbols.len(), report.total(|pair| pair.trades)), (0, 4));

    venue.feed.follow(only(&["BTC/USD"]));
    venue.accept_live().await.send(trades("update", [9])).await;
    assert_eq!(venue.trade_ids(1).await, [9]);
}

impl MockVenue {
    async fn accept(&mut self) -> MockConnection {
        let far = self.sockets.recv().await.expect("a connection");
        let mut connection = MockConnection(accept_async(far).await.expect("a handshake"));
        connection
            .send(json!({"channel":"status","type":"update","data":[{"system":"online"}]}))
            .await;
        connection
    }

    /// Accepts a connection, sends the instruments, and acknowledges the subscriptions.
    async fn accept_live(&mut self) -> MockConnection {
        let mut connection = self.accept().await;
        connection.expect_request("subscribe", "instrument").await;
        connection.send(instruments()).await;
        for channel in ["trade", "book"] {
            let request = connection.expect_request("subscribe", channel).await;
            connection.acknowledge(&request).await;
        }
        connection
    }

    async fn event(&mut self) -> FeedEvent {
        self.events.recv().await.expect("an event")
    }

    /// Returns the next event that is not a watermark, waiting up to ten minutes on the paused clock.
    async fn next_non_watermark(&mut self) -> FeedEvent {
        let next_event = async {
            loop {
                match self.event().await {
                    FeedEvent::Watermark { .. } => {}
                    event => return event,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(600), next_event)
            .await
            .expect("an event within ten minutes")
    }

    async fn trade_ids(&mut self, count: usize) -> Vec<TradeId> {
        let mut ids = Vec::new();
        while ids.len() < count {
            if let FeedEvent::Trade(trade, _) = self.next_non_watermark().await {
                ids.push(trade.id);
            }
        }
        ids
    }

    async fn wait_until_live(&mut self) -> Arc<FeedReport> {
        self.wait_for_report(|report| btc_report(report).state == SymbolState::Live).await
    }

    async fn wait_for_report(
        &mut self,
        mut condition: impl FnMut(&Arc<FeedReport>) -> bool,
    ) -> Arc<FeedReport> {
        // The report lists no pair until the connection's task has started.
        let found = self.feed.report.wait_for(|it| !it.symbols.is_empty() && condition(it));
        let report = tokio::time::timeout(Duration::from_secs(600), found).await;
        report.expect("the report reaches the expected state").expect("the session runs").clone()
    }
}

impl MockConnection {
    async fn send(&mut self, frame: Value) {
        self.0.send(Message::text(frame.to_string())).await.expect("the pipe accepts the write");
    }

    /// Returns the next request, skipping pings, and asserts its method and channel.
    async fn expect_request(&mut self, method: &str, channel: &str) -> Value {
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
    async fn wait_for_close(mut self) {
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

/// Returns stored trades that end at id 20 and lack the ids 11 to 13.
fn resume_point_with_gap() -> ResumePoint {
    let gap = MissingIds {
        ids: IdRange { first: TradeId(11), last: TradeId(13) },
        since_us: Micros(START_MS * 1_000),
    };
    let last = TradeIdAndTime { id: TradeId(20), at_us: Micros(START_MS * 1_000 + 20_000_000) };
    ResumePoint { last, missing: vec![gap] }
}

/// Returns a book frame with one level per side. Its checksum is wrong unless `is_valid`.
fn book(kind: &str, ask: i64, is_valid: bool) -> Value {
    let mut truth = Book::new(10);
    truth.load_snapshot(
        &[BookLevel { price: 1_000, qty: 100 }],
        &[BookLevel { price: ask, qty: 100 }],
    );
    let checksum = book_checksum(&truth) ^ u32::from(!is_valid);
    let price = ask as f64 / 10.0;
    json!({"channel":"book","type":kind,"data":[{"symbol":"BTC/USD",
        "bids":[{"price":100.0,"qty":0.000001}],"asks":[{"price":price,"qty":0.000001}],
        "checksum":checksum,"timestamp":"2026-07-10T00:00:01.000000Z"}]})
}

fn btc_report(report: &FeedReport) -> &crate::feed::SymbolReport {
    &report.symbols[&symbol("BTC/USD")]
}

#[tokio::test(start_paused = true)]
async fn feed_goes_live_and_deduplicates_snapshot_trades() {
    let (mut venue, mut connection) = subscribed().await;
    connection.send(trades("snapshot", [3, 1, 2])).await;
    connection.send(book("snapshot", 1_010, true)).await;
    connection.send(trades("update", [3, 4])).await;
    assert_eq!(venue.trade_ids(4).await, [1, 2, 3, 4]);
    let report = venue.wait_until_live().await;
    assert_eq!(report.phase, ConnectionPhase::Live);
    assert_eq!((btc_report(&report).trades, btc_report(&report).duplicates), (4, 1));
    assert_eq!(
        btc_report(&report).quote.map(|quote| quote.ask),
        Some(BookLevel { price: 1_010, qty: 100 })
    );
    assert!(report.maintenance.is_none() && report.summary(BootTime::default()).live);
    let mark = venue.event().await;
    assert!(
        matches!(mark, FeedEvent::Watermark { at_us, .. } if at_us == Micros(START_MS * 1_000 + 4_000_000))
    );
    venue.stop.cancel();
    connection.wait_for_close().await;
}

#[tokio::test(start_paused = true)]
async fn gap_is_reported_and_filled_before_the_watermark_advances() {
    let mut venue = start_kraken_session(None);
    venue.rest.list_trades(1..=9);
    let mut connection = venue.accept_live().await;
    connection.send(trades("snapshot", [1, 2])).await;
    connection.send(trades("update", [6])).await;
    assert_eq!(venue.trade_ids(2).await, [1, 2]);
    let gap = FeedGap::Trades(IdRange { first: TradeId(3), last: TradeId(5) });
    assert_eq!(venue.next_non_watermark().await, FeedEvent::GapOpened { source: source(), gap });
    // The trade after the gap is emitted at once. REST's trades 7 to 9 are outside the gap, so they are not emitted.
    assert_eq!(venue.trade_ids(4).await, [6, 3, 4, 5]);
    assert!(matches!(venue.event().await, FeedEvent::GapClosed { gap: named, .. } if named == gap));
    assert!(matches!(venue.event().await, FeedEvent::Watermark { at_us, .. }
        if at_us == Micros(START_MS * 1_000 + 6_000_000)));
    connection.send(trades("update", [7])).await;
    assert_eq!(venue.trade_ids(1).await, [7]);
    let requests = venue.rest.requested_paths.lock().expect("a lock").clone();
    assert_eq!(requests.len(), 2, "the pair's precision, and its trades");
    assert!(requests[1].starts_with("/0/public/Trades?pair=XBTUSD&since="), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn trades_missed_during_downtime_are_fetched_on_resume() {
    let mut venue = start_kraken_session(Some(resume_point_with_gap()));
    venue.rest.list_trades(1..=60);
    let mut connection = venue.accept_live().await;
    connection.send(trades("snapshot", 50..=60)).await;
    let mut ids = venue.trade_ids(40).await;
    ids.sort_unstable();
    assert_eq!(ids, (21..=60).collect::<Vec<_>>());
    let update = Update::Settled {
        source: source(),
        ids: crate::ids::IdSet::span(TradeId(11), TradeId(13)),
    };
    venue.feed.updates.send(RegionUpdate { via: Via::Log, update }).await.unwrap();
    venue.wait_for_report(|report| btc_report(report).gaps_open == 0).await;
}

#[tokio::test(start_paused = true)]
async fn gap_from_before_a_restart_stays_open() {
    let mut venue = start_kraken_session(Some(resume_point_with_gap()));
    let mut connection = venue.accept_live().await;
    connection.send(book("snapshot", 1_010, true)).await;
    connection.send(trades("snapshot", [21])).await;
    let report = venue.wait_for_report(|report| btc_report(report).trades == 1).await;
    assert!(matches!(btc_report(&report).state, SymbolState::Gap { .. }));
    assert_eq!(
        (btc_report(&report).ids_missing, btc_report(&report).watermark_us),
        (3, Micros::ZERO)
    );
}

#[tokio::test(start_paused = true)]
async fn ids_that_the_venues_list_skips_are_not_issued() {
    let mut venue = start_kraken_session(None);
    venue.rest.list_trades([1, 2, 4, 6]);
    let mut connection = venue.accept_live().await;
    connection.send(trades("snapshot", [1, 2])).await;
    connection.send(trades("update", [6])).await;
    assert_eq!(venue.trade_ids(4).await, [1, 2, 6, 4]);
    let feeding = tokio::spawn(async move {
        loop {
            connection.send(json!({"channel":"ticker","type":"update","data":[]})).await;
            connection.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let mut skipped = Vec::new();
    loop {
        match venue.next_non_watermark().await {
            FeedEvent::Evidence { fact: Fact::NotIssued(ids), .. } => {
                skipped.push((ids.first.0, ids.last.0))
            }
            FeedEvent::GapClosed { .. } => break,
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(skipped, [(3, 3), (5, 5)]);
    let report = venue.wait_for_report(|report| btc_report(report).gaps_open == 0).await;
    assert_eq!(btc_report(&report).backfilled, 1);
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn gap_holds_the_watermark_for_a_minute_and_repair_continues() {
    let mut venue = start_kraken_session(None); // No REST response is set up, so every request for missing trades fails with 503.
    let mut connection = venue.accept_live().await;
    connection.send(trades("snapshot", [1, 2])).await;
    connection.send(trades("update", [6])).await;
    let begun = Instant::now();
    let feeding = tokio::spawn(async move {
        for second in 7.. {
            connection.send(trades("update", [second])).await;
            connection.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    while !matches!(venue.event().await, FeedEvent::Watermark { .. }) {}
    assert_eq!(begun.elapsed().as_secs(), 60);
    let requests = venue.rest.requested_paths.lock().expect("a lock").len();
    assert!((4..10).contains(&requests), "asked {requests} times within a minute");

    venue.rest.list_trades(1..=6);
    while !matches!(venue.next_non_watermark().await, FeedEvent::Trade(_, Via::History)) {}
    assert!(begun.elapsed() < Duration::from_secs(100));
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn a_failed_checksum_hides_the_book_until_a_new_snapshot_passes() {
    let (mut venue, mut connection) = with_snapshots().await;
    venue.wait_until_live().await;
    assert_eq!(venue.trade_ids(1).await, [1]);

    connection.send(book("update", 1_009, false)).await;
    let gap = FeedGap::Book(BookGap::ChecksumMismatch);
    assert_eq!(venue.next_non_watermark().await, FeedEvent::GapOpened { source: source(), gap });
    let report = venue.wait_for_report(|report| btc_report(report).checksums_failed == 1).await;
    assert!(matches!(btc_report(&report).state, SymbolState::Gap { .. }));
    assert_eq!(
        (btc_report(&report).quote.map(|quote| quote.ask), btc_report(&report).gaps_open),
        (None, 1)
    );

    for method in ["unsubscribe", "subscribe"] {
        let request = connection.expect_request(method, "book").await;
        connection.send(book("update", 1_008, true)).await; // Simulate an update for the invalid book that was still in flight.
        connection.acknowledge(&request).await;
    }
    connection.send(book("snapshot", 1_020, true)).await;
    assert_eq!(venue.next_non_watermark().await, FeedEvent::GapClosed { source: source(), gap });
    let report = venue.wait_until_live().await;
    assert_eq!(
        btc_report(&report).quote.map(|quote| quote.ask),
        Some(BookLevel { price: 1_020, qty: 100 })
    );
}

#[tokio::test(start_paused = true)]
async fn lost_book_snapshot_is_requested_again() {
    let (mut venue, mut connection) = subscribed().await;
    connection.send(book("update", 1_009, true)).await;
    for method in ["unsubscribe", "subscribe"] {
        let request = connection.expect_request(method, "book").await;
        connection.acknowledge(&request).await;
    }
    connection.send(trades("snapshot", [1])).await;
    connection.send(book("snapshot", 1_020, true)).await;
    let report = venue.wait_until_live().await;
    assert_eq!((btc_report(&report).book_resyncs, report.connections), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn pongs_without_market_data_stop_advancing_the_watermark() {
    let (mut venue, mut connection) = subscribed().await;
    connection.send(trades("snapshot", [1])).await;
    for second in 2..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let time = format!("2026-07-10T00:00:{second:02}.000000Z");
        connection.send(json!({"method":"pong","time_out":time})).await;
    }
    venue.wait_for_report(|report| report.phase == ConnectionPhase::Disconnected).await;
    let mut marks = Vec::new();
    while let Ok(event) = venue.events.try_recv() {
        if let FeedEvent::Watermark { at_us, .. } = event {
            marks.push(at_us / Micros::SECOND - START_MS / 1_000);
        }
    }
    assert_eq!(marks, [1, 2, 3]);
}

/// A frame that reveals a lost frame ends the connection, but the trades in it are valid and must be emitted.
#[tokio::test(start_paused = true)]
async fn trade_in_the_frame_after_a_loss_is_emitted_once() {
    let mut venue = start_session(VenueId::Coinbase, None, true);
    let pairs = json!([{ "id": "BTC-USD", "base_currency": "BTC", "quote_currency": "USD",
        "quote_increment": "0.01", "base_increment": "0.00000001", "status": "online" }]);
    venue.rest.respond("/products", pairs);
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
async fn silent_connection_is_closed() {
    let (mut venue, _connection) = with_snapshots().await;
    venue.wait_until_live().await;
    let silent_from = Instant::now();
    let report =
        venue.wait_for_report(|report| report.phase == ConnectionPhase::Disconnected).await;
    assert!((10..=11).contains(&silent_from.elapsed().as_secs()));
    assert!(matches!(btc_report(&report).state, SymbolState::Stale { .. }));
    assert!(!report.summary(BootTime::default()).live);
}

#[tokio::test(start_paused = true)]
async fn quiet_connection_is_kept_while_snapshot_probes_succeed() {
    let (mut venue, mut connection) = with_snapshots().await;
    let begun = Instant::now();
    let mut requests = Vec::new();
    let mut beats = tokio::time::interval(Duration::from_secs(1));
    while begun.elapsed() < Duration::from_secs(60) {
        let request: Value = tokio::select! {
            _ = beats.tick() => {
                connection.send(json!({"channel":"heartbeat"})).await;
                continue;
            }
            message = connection.0.next() => {
                let message = message.expect("the connection stays open").expect("a valid message");
                serde_json::from_str(message.to_text().expect("text")).expect("json")
            }
        };
        if request["method"] == "subscribe" {
            requests.push(begun.elapsed().as_secs());
            // Ignore the third request for a snapshot, to simulate a stalled feed instead of a quiet market.
            if requests.len() < 3 {
                connection.acknowledge(&request).await;
                connection.send(book("snapshot", 1_010, true)).await;
            } else {
                break;
            }
        }
    }
    assert_eq!(requests, [10, 20, 30]);
    let beating = async {
        while connection.0.send(Message::text(r#"{"channel":"heartbeat"}"#)).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        std::future::pending::<()>().await
    };
    let ended = venue.wait_for_report(|report| report.phase == ConnectionPhase::Disconnected);
    let report = tokio::select! {
        report = ended => report,
        () = beating => unreachable!("the heartbeat loop never ends"),
    };
    assert_eq!((report.connections, btc_report(&report).checksums_failed), (1, 0));
    assert!((40..=42).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn history_ending_before_a_gap_does_not_mark_trades_lost() {
    let mut venue = start_kraken_session(None);
    venue.rest.list_trades([1, 2]);
    let mut connection = venue.accept_live().await;
    connection.send(trades("snapshot", [1, 2])).await;
    connection.send(trades("update", [6])).await;
    let gap = FeedGap::Trades(IdRange { first: TradeId(3), last: TradeId(5) });
    assert_eq!(venue.trade_ids(3).await, [1, 2, 6]);
    let feeding = tokio::spawn(async move {
        loop {
            connection.send(json!({"channel":"heartbeat"})).await;
            connection.send(book("snapshot", 1_010, true)).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    tokio::time::sleep(Duration::from_secs(300)).await;
    let requests = venue.rest.requested_paths.lock().expect("a lock").clone();
    let requests = requests.iter().filter(|path| path.contains("since=")).count();
    assert!((10..20).contains(&requests), "asked {requests} times within five minutes");
    assert_eq!(btc_report(&venue.feed.report.borrow()).ids_missing, 3);
    venue.rest.list_trades(1..=5); // A page that ends exactly at the gap's end is enough to fill it.
    assert_eq!(venue.trade_ids(3).await, [3, 4, 5]);
    assert_eq!(venue.next_non_watermark().await, FeedEvent::GapClosed { source: source(), gap });
    feeding.abort();
}

#[tokio::test(start_paused = true)]
async fn history_query_fails_until_the_list_covers_the_minute() {
    let mock_rest = MockRest::default();
    let pair = json!({"error":[],"result":{"XXBTZUSD":{"pair_decimals":1,"lot_decimals":8}}});
    mock_rest.respond("/0/public/AssetPairs", pair);
    mock_rest.list_trades(1..=59);
    let (clock, web) = (Arc::new(TokioClock::new(WallTime(START_MS))), Arc::new(mock_rest.clone()));
    let limits = RestLimits::per_pair(Duration::from_secs(1));
    let rest = RestClient::new(clock, web, "http://rest", limits).expect("a url");
    let history = VenueHistory::new(Box::new(Kraken::new(10)), Arc::new(rest));
    let from_us = START_MS * 1_000;
    let source = source();
    let minute = || history.trades(&source, Micros(from_us), Micros(from_us + 60_000_000));
    assert!(minute().await.is_err(), "the sixtieth second may have had trades");
    mock_rest.list_trades(1..=60);
    assert_eq!(minute().await.expect("a whole minute").len(), 59);
}

#[tokio::test(start_paused = true)]
async fn reconnect_does_not_count_as_market_data() {
    let (mut venue, connection) = with_snapshots().await;
    let first_data_at = venue.wait_until_live().await.last_data_at;
    assert!(first_data_at.is_some());
    connection.wait_for_close().await;
    let _connection = venue.accept_live().await;
    let again = venue
        .wait_for_report(|report| report.phase == ConnectionPhase::Live && report.connections == 2)
        .await;
    assert_eq!(again.last_data_at, first_data_at, "acknowledgements are not market data");
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_subscription_times_out_and_reconnects() {
    let mut venue = start_kraken_session(None);
    let begun = Instant::now();
    let mut connection = venue.accept().await;
    connection.expect_request("subscribe", "instrument").await;
    connection.send(instruments()).await;
    connection.wait_for_close().await;
    assert!((10..=11).contains(&begun.elapsed().as_secs()));
    venue.accept_live().await;
}

#[tokio::test(start_paused = true)]
async fn precision_is_fetched_by_rest_if_the_stream_omits_it() {
    let mut venue = start_kraken_session(None);
    let pair = json!({"error":[],"result":{"XXBTZUSD":
        {"pair_decimals":1,"lot_decimals":8,"status":"online"}}});
    venue.rest.respond("/0/public/AssetPairs", pair);
    let mut connection = venue.accept().await;
    connection.expect_request("subscribe", "instrument").await;
    let request = connection.expect_request("subscribe", "trade").await;
    connection.acknowledge(&request).await;
    connection.send(trades("snapshot", [1])).await;
    assert_eq!(venue.trade_ids(1).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn reconnects_keep_to_the_venues_budget() {
    let mut venue = start_kraken_session(None);
    let mut moments = Vec::new();
    for _ in 0..14 {
        drop(venue.accept().await);
        moments.push(Instant::now());
    }
    // The rate limit allows ten connection attempts in a burst, and then one every five seconds.
    let seconds: Vec<u64> = moments.iter().map(|at| (*at - moments[0]).as_secs()).collect();
    assert_eq!(seconds, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 10, 15, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_handshake_refused_with_retry_after_is_not_repeated_earlier() {
    let mut venue = start_kraken_session(None);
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
async fn unreadable_frames_invalidate_the_book_but_keep_the_connection() {
    let (mut venue, mut connection) = with_snapshots().await;
    venue.wait_until_live().await;
    for frame in [Message::text("{\"channel\":\"book\",\"ty"), Message::binary(vec![0xff, 0x00])] {
        connection.0.send(frame).await.expect("the pipe accepts the write");
    }
    connection.send(json!({"channel":"tomorrow"})).await;
    let report = venue.wait_for_report(|report| report.unknown_messages == 1).await;
    assert_eq!(
        (report.undecodable_frames, report.connections, btc_report(&report).book_resyncs),
        (2, 1, 1)
    );
    let gap = FeedGap::Book(BookGap::Unreadable);
    assert_eq!(venue.trade_ids(1).await, [1]);
    assert_eq!(venue.next_non_watermark().await, FeedEvent::GapOpened { source: source(), gap });
}

#[tokio::test(start_paused = true)]
async fn a_venue_clock_far_ahead_moves_no_watermark() {
    let (mut venue, mut connection) = subscribed().await;
    connection.send(trades("snapshot", [1])).await;
    connection.send(json!({"method":"pong","time_out":"2027-01-01T00:00:00.000000Z"})).await;
    assert_eq!(venue.trade_ids(1).await, [1]);
    assert!(matches!(venue.event().await, FeedEvent::Watermark { at_us, .. }
        if at_us == Micros(START_MS * 1_000 + 1_000_000)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_loses_nothing() {
    let (mut venue, mut connection) = subscribed().await;
    let count = 3 * crate::session::EVENTS_MAX as u64;
    let sending = tokio::spawn(async move {
        for first in (1..=count).step_by(64) {
            let row = |id: u64| {
                json!({"symbol":"BTC/USD","side":"buy","price":1.5,"qty":1,
                "trade_id":id,"timestamp":"2026-07-10T00:00:00.5Z"})
            };
            let data: Vec<Value> = (first..first + 64).map(row).collect();
            connection.send(json!({"channel":"trade","type":"update","data":data})).await;
        }
        connection
    });
    tokio::time::sleep(Duration::from_secs(5)).await; // Leave the events unread, so that the channel fills up.
    let ids = venue.trade_ids(count as usize).await;
    assert_eq!(ids, (1..=count).collect::<Vec<_>>());
    sending.await.expect("all sent");
}
