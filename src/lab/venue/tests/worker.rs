//! Tests of the worker's real venue connections against the simulator.

use super::{
    ANY_LOOPBACK_PORT, RunningVenue, TIMEOUT, busy_market, start, start_with, start_with_slow_books,
};
use crate::protocol::{Exchange, PairFault, VenueChannel, VenueFault};
use crate::venue::{MarketShape, PAIRS, PairListingStatus};
use cryptorun_platform::Platform;
use cryptorun_platform::dial::TcpDial;
use cryptorun_platform::web::WebClient;
use cryptorun_worker::ingest::connections::Connections;
use cryptorun_worker::ingest::feed::{BookGap, Fact, FeedEvent, FeedGap, FeedReport, SymbolState};
use cryptorun_worker::ingest::model::{Symbol, VenueId};
use cryptorun_worker::ingest::sequence::ResumePoints;
use cryptorun_worker::ingest::session::{EVENTS_MAX, Feed};
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::ingest::test_util::with_repair;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const VENUES: [(Exchange, VenueId, &str); 5] = [
    (Exchange::Kraken, VenueId::Kraken, "v2"),
    (Exchange::Binance, VenueId::Binance, "stream"),
    (Exchange::Coinbase, VenueId::Coinbase, "coinbase"),
    (Exchange::Okx, VenueId::Okx, "okx"),
    (Exchange::BinanceCom, VenueId::BinanceCom, "binance.com"),
];

struct Worker {
    feed: Feed,
    events: mpsc::Receiver<FeedEvent>,
    btc: Symbol,
    ids: BTreeSet<u64>,
    gaps: Vec<FeedEvent>,
    stop: CancellationToken,
    _disk: tempfile::TempDir,
}

fn connect_worker(venue: &RunningVenue) -> Worker {
    connect_worker_as(venue, Exchange::Kraken, "us-east-1", 2)
}

fn connect_worker_as(
    venue: &RunningVenue,
    exchange: Exchange,
    client: &str,
    pairs: usize,
) -> Worker {
    let (disk, (_, protocol, path)) = (tempfile::tempdir().unwrap(), VENUES[exchange as usize]);
    let settings = VenueSettings {
        symbols: PAIRS[..pairs].iter().map(|pair| pair.symbol.parse().unwrap()).collect(),
        ws_url: format!("ws://{}/{path}?client={client}", venue.websocket),
        rest_url: format!("http://{}?client={client}&venue={protocol}", venue.rest),
        ..VenueSettings::of(protocol)
    };
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let (session, feed) = Connections::open(
        Platform::real(disk.path().into()),
        Arc::new(TcpDial::new().unwrap()),
        Arc::new(WebClient::new().unwrap()),
        &settings,
        &ResumePoints::new(),
        sender,
    )
    .unwrap();
    let events = with_repair(&feed, events, session.history(&settings));
    let stop = CancellationToken::new();
    tokio::spawn(session.run(stop.clone()));
    let (btc, ids, gaps) = ("BTC/USD".parse().unwrap(), BTreeSet::new(), Vec::new());
    Worker { feed, events, btc, ids, gaps, stop, _disk: disk }
}

impl Worker {
    /// Receives events until `condition` holds. Panics on a duplicate trade.
    async fn receive_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let taking = async {
            while !condition(self) {
                match self.events.recv().await.unwrap() {
                    FeedEvent::Trade(trade, _) if trade.source.symbol == self.btc => {
                        assert!(self.ids.insert(trade.id.0), "trade {} came twice", trade.id);
                    }
                    FeedEvent::Trade(..) | FeedEvent::Watermark { .. } => {}
                    FeedEvent::Evidence { fact: Fact::Latest(_), .. } => {}
                    gap => self.gaps.push(gap),
                }
            }
        };
        let taken = tokio::time::timeout(TIMEOUT, taking).await;
        taken.unwrap_or_else(|_| panic!("gaps {:?}, {:#?}", self.gaps, self.feed.report.borrow()));
    }

    fn report(&self) -> Arc<FeedReport> {
        self.feed.report.borrow().clone()
    }

    /// Returns the numbers of passed and failed checksums of BTC/USD.
    fn checksum_counts(&self) -> (u64, u64) {
        let report = self.report();
        report
            .symbols
            .get(&self.btc)
            .map_or((0, 0), |it| (it.checksums_passed, it.checksums_failed))
    }

    /// Returns whether BTC/USD is live, has a quote, and has no missing trade.
    fn is_live_without_gaps(&self) -> bool {
        let report = self.report();
        let btc = report.symbols.get(&self.btc);
        self.has_every_id()
            && btc.is_some_and(|btc| btc.state == SymbolState::Live && btc.quote.is_some())
    }

    fn has_every_id(&self) -> bool {
        let (Some(first), Some(last)) = (self.ids.first(), self.ids.last()) else { return false };
        self.ids.len() as u64 == last - first + 1
    }
}

#[tokio::test]
async fn worker_verifies_frames_and_repairs_drops_and_bad_checksums() {
    let venue = start(None).await;
    let mut worker = connect_worker(&venue);
    worker.receive_until(|worker| worker.checksum_counts().0 > 200).await;
    assert_eq!(worker.checksum_counts().1, 0, "{:#?}", worker.report());
    assert!(worker.has_every_id() && worker.gaps.is_empty(), "{:?}", worker.gaps);

    venue.fault(VenueFault::Drop { channel: VenueChannel::Trade, frames: 4, client: None }).await;
    // The four dropped frames may belong to either pair, so accept a closed trade gap of any pair.
    let closed =
        |it: &FeedEvent| matches!(it, FeedEvent::GapClosed { gap: FeedGap::Trades(_), .. });
    worker.receive_until(|worker| worker.gaps.iter().any(closed) && worker.has_every_id()).await;
    let lost = worker.gaps.iter().any(|gap| matches!(gap, FeedEvent::GapLost { .. }));
    assert!(!lost, "REST must supply the dropped trades: {:?}", worker.gaps);

    worker.gaps.clear();
    venue.fault(VenueFault::CorruptChecksum { frames: 1, client: Some("us-east-1".into()) }).await;
    let closed = |gap: &FeedEvent| {
        matches!(gap, FeedEvent::GapClosed { gap: FeedGap::Book(BookGap::ChecksumMismatch), .. })
    };
    worker.receive_until(|worker| worker.gaps.iter().any(closed)).await;
    worker.stop.cancel();
    venue.stop().await;
}

/// Injects every kind of frame fault at every venue. With Coinbase, the worker cannot tell what a lost frame contained,
/// so it ends the connection.
#[tokio::test]
async fn worker_recovers_from_every_frame_fault_at_every_venue() {
    let venue = start_with_slow_books().await;
    join_all(Exchange::ALL.map(|exchange| check_recovery_from_frame_faults(&venue, exchange)))
        .await;
    let faults = venue.status().await.faults;
    let dropped = faults.trade_frames_dropped.min(faults.book_frames_dropped);
    assert!(dropped >= 4 && faults.frames_bent >= 4 * 3 * 2, "{faults:?}");
    venue.stop().await;
}

async fn check_recovery_from_frame_faults(venue: &RunningVenue, exchange: Exchange) {
    let protocol = exchange.name();
    for channel in [VenueChannel::Trade, VenueChannel::Book] {
        // Each worker has its own client name, and therefore its own rate limits.
        let (frames, client) = (2, |number| Some(format!("{channel:?}-{number}/{protocol}")));
        let faults = [
            VenueFault::Drop { channel, frames, client: client(0) },
            VenueFault::Double { channel, frames, client: client(1) },
            VenueFault::Swap { channel, frames, client: client(2) },
            VenueFault::Cut { channel, frames, client: client(3) },
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            // Use a new worker, which connects without the previous worker's reconnect backoff.
            let mut worker =
                connect_worker_as(venue, exchange, &format!("{channel:?}-{number}"), 2);
            worker
                .receive_until(|worker| worker.ids.len() > 60 && worker.is_live_without_gaps())
                .await;
            assert!(worker.gaps.is_empty(), "{protocol}: {:?}", worker.gaps);
            assert!(venue.fault(fault.clone()).await.connections > 0);
            // Wait for 50 trades beyond the venue's latest trade, not the worker's, because on a busy machine the
            // worker may be far behind.
            let later = last_listed_id(venue, exchange).await + 50;
            worker
                .receive_until(|it| it.ids.last() > Some(&later) && it.is_live_without_gaps())
                .await;
            let lost = worker.gaps.iter().any(|gap| matches!(gap, FeedEvent::GapLost { .. }));
            assert!(!lost, "{fault:?}: {:?}", worker.gaps);
            worker.stop.cancel();
        }
    }
}

#[tokio::test]
async fn retiring_connection_is_replaced_without_a_gap() {
    let venue = start_with_slow_books().await;
    let mut worker = connect_worker_as(&venue, Exchange::Okx, "us-east-1", 2);
    let is_priced = |report: &FeedReport| report.symbols.values().all(|it| it.quote.is_some());
    worker.receive_until(|worker| worker.ids.len() > 20 && is_priced(&worker.report())).await;
    let before = worker.report().connections;
    venue.fault(VenueFault::Retire { ms: 600_000, client: None }).await;
    let is_replaced = |worker: &Worker| {
        let report = worker.report();
        let fine = is_priced(&report) && worker.gaps.is_empty();
        assert!(fine, "{:?} {report:#?}", worker.gaps);
        report.connections == 2 * before
    };
    worker.receive_until(is_replaced).await;
    let last = worker.ids.last().copied();
    worker
        .receive_until(|worker| worker.ids.last().copied() > last && worker.is_live_without_gaps())
        .await;
    assert!(worker.gaps.is_empty(), "{:?}", worker.gaps);
    worker.stop.cancel();
    venue.stop().await;
}

#[tokio::test]
async fn worker_resumes_without_a_gap_after_a_venue_restart() {
    let venue = start(None).await;
    let mut worker = connect_worker(&venue);
    worker.receive_until(|worker| worker.ids.len() > 80).await;
    let addresses = (venue.websocket, venue.rest);
    venue.stop().await;
    let again = start_with(addresses, busy_market(400), None).await;
    let before = worker.ids.last().copied();
    let has_resumed = |it: &Worker| it.ids.last() > before.as_ref() && it.has_every_id();
    worker.receive_until(|it| it.report().connections >= 2 && has_resumed(it)).await;
    worker.stop.cancel();
    again.stop().await;
}

async fn last_listed_id(venue: &RunningVenue, exchange: Exchange) -> u64 {
    venue.recent_trades(exchange, Duration::from_secs(5)).await.last().unwrap().id
}

#[tokio::test]
async fn realistic_market_is_followed_without_a_gap_and_every_traded_pair_has_a_quote() {
    let shape = MarketShape::Realistic { pairs: 32, busy: 1 };
    let venue = start_with((ANY_LOOPBACK_PORT, ANY_LOOPBACK_PORT), shape, None).await;
    let follow = async |exchange| {
        let mut worker = connect_worker_as(&venue, exchange, "us-east-1", shape.pairs());
        let is_settled = |worker: &Worker| {
            let report = worker.report();
            PAIRS[..shape.pairs()].iter().enumerate().all(|(index, pair)| {
                let is_traded = shape.listing_status(exchange, index) == PairListingStatus::Trading;
                report.symbols.get(&pair.symbol.parse::<Symbol>().unwrap()).is_some_and(|it| {
                    (it.quote.is_some(), it.set_aside.is_none()) == (is_traded, is_traded)
                })
            })
        };
        worker.receive_until(|worker| is_settled(worker) && worker.report().live).await;
        assert!(worker.gaps.is_empty(), "{exchange:?}: {:?}", worker.gaps);
        assert_eq!(worker.report().refused_requests, 0, "{exchange:?}");
        worker.stop.cancel();
    };
    join_all(Exchange::ALL.map(follow)).await;
    venue.stop().await;
}

#[tokio::test]
async fn tick_size_change_loses_no_trade_and_unreadable_row_loses_only_itself() {
    let venue = start_with_slow_books().await;
    let follow = async |exchange| {
        let mut worker = connect_worker_as(&venue, exchange, "us-east-1", 2);
        worker.receive_until(|worker| worker.ids.len() > 60 && worker.is_live_without_gaps()).await;
        let fault =
            |kind| VenueFault::Pair { venue: exchange, symbol: "BTC/USD".into(), kind, ms: 1_000 };
        venue.fault(fault(PairFault::TickSize)).await;
        let later = last_listed_id(&venue, exchange).await + 150;
        worker.receive_until(|it| it.ids.last() > Some(&later) && it.is_live_without_gaps()).await;
        venue.fault(fault(PairFault::BadRow)).await;
        let is_lost = |gap: &FeedEvent| matches!(gap, FeedEvent::GapLost { .. });
        worker.receive_until(|worker| worker.gaps.iter().any(is_lost)).await;
        let span = worker.ids.last().unwrap() - worker.ids.first().unwrap() + 1;
        assert_eq!(worker.ids.len() as u64, span - 1, "{exchange:?}");
        worker.stop.cancel();
    };
    join_all(Exchange::ALL.map(follow)).await;
    venue.stop().await;
}
