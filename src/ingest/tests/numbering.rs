//! Tests of silent streams, skipped ids and restarted ids, for each kind of paging. They use a manual clock.

use crate::feed::{Fact, FeedEvent, Latest, Via};
use crate::history::ListedTrades;
use crate::ids::IdSet;
use crate::intake::{Fetch, FetchKind, IntakeAction};
use crate::model::{IdRange, Instrument, PairStatus, Trade, VenueId};
use crate::region_updates::{RegionUpdate, Update};
use crate::sequence::TradeIdAndTime;
use crate::series::SERIES_SPAN;
use crate::settings::VenueSettings;
use crate::stream::{ConfirmationTiming, LIST_LAG_US, Stream};
use crate::test_util::{LoneRepair, instrument, source, trade};
use crate::venue::{Channel, Paging, TradeCursor, TradePage, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

const VENUES: [VenueId; 3] = [VenueId::Kraken, VenueId::Binance, VenueId::Okx];

/// A simulated pair at a venue, with the stream under test.
struct Market {
    venue: Box<dyn VenueAdapter>,
    stream: Stream,
    repair: LoneRepair,
    now: BootTime,
    /// All trades so far. REST lists those from the index `listed_from` on.
    trades: Vec<Trade>,
    listed_from: usize,
    next_id: u64,
    is_streamed: bool,
    events: Vec<FeedEvent>,
    subscriptions: u32,
}

impl Market {
    /// Returns a market that has had ten trades, starting at id 5001.
    fn open(venue: VenueId) -> Self {
        let mut stream = Stream::of_trades(source(), None);
        let now = BootTime::default() + Duration::from_secs(600_000);
        stream.update_listing(now, Some(instrument("BTC/USD", 1)));
        let (venue, (trades, events)) = (VenueSettings::of(venue).adapter(), Default::default());
        let mut market = Self {
            venue,
            stream,
            repair: LoneRepair::default(),
            now,
            trades,
            listed_from: 0,
            next_id: 5_001,
            is_streamed: true,
            events,
            subscriptions: 0,
        };
        market.run(10, 1);
        market
    }

    fn now_us(&self) -> Micros {
        Micros(self.now.0 / 1000)
    }

    /// Simulates `seconds` seconds with `trades` trades per second. The venue's time on the connection advances even
    /// without trades, as if other pairs were sending frames.
    fn run(&mut self, seconds: u64, trades: u64) {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            let (now, now_us, mut out) = (self.now, self.now_us(), Vec::new());
            if self.stream.due_request(now, Channel::Trade).is_some() {
                self.stream.request_sent(now, Channel::Trade, 1);
                self.stream.on_subscription_acknowledged(now, Channel::Trade);
                self.subscriptions += 1;
            }
            for n in 0..trades {
                let new = Trade { at_us: now_us + Micros(n), ..trade(self.next_id) };
                self.next_id += 1;
                self.trades.push(new.clone());
                if self.is_streamed {
                    self.stream.on_trade(now, new, &mut out);
                }
            }
            self.stream.advance_watermark(now, now_us, Micros::ZERO, &mut out);
            self.stream.review_gaps(now, self.venue.as_ref(), &mut out);
            if let Some((priority, _)) =
                self.stream.confirmation_due(now, ConfirmationTiming::at(now_us))
            {
                self.stream.request_latest_trades(priority, self.venue.as_ref(), &mut out);
            }
            loop {
                for action in std::mem::take(&mut out) {
                    match action {
                        IntakeAction::Emit(event) => {
                            self.repair.observe(&event);
                            self.events.push(event);
                        }
                        IntakeAction::Fetch(fetch) => self.respond(&fetch, &mut out),
                        _ => {}
                    }
                }
                if out.is_empty() && !self.repair_once(&mut out) {
                    break;
                }
            }
        }
    }

    /// Serves the repair's next request, and returns whether it had one.
    fn repair_once(&mut self, out: &mut Vec<IntakeAction>) -> bool {
        let Some(request) = self.repair.next_request(self.now) else { return false };
        let (paging, source) = (self.venue.capabilities().paging, source());
        let from = paging.cursor(request.ids, *request.times_us.start());
        let path = self.venue.trades_path(&source.symbol, from).unwrap();
        let page = self.page(false, &path);
        let listed = ListedTrades::on_page(page, paging, request.ids, *request.times_us.end());
        let (updates, verdicts) = self.repair.on_listed(self.now, &source, &request, listed);
        self.events.extend(verdicts);
        for RegionUpdate { via, update } in updates {
            match update {
                Update::Trades(trades) => {
                    trades
                        .into_iter()
                        .for_each(|it| self.stream.backfill(self.now, it, via.clone(), out));
                }
                Update::Settled { ids, .. } => self.stream.on_settled(&ids, out),
                other => panic!("{other:?}"),
            }
        }
        true
    }

    fn respond(&mut self, fetch: &Fetch, out: &mut Vec<IntakeAction>) {
        let (now, page) = (self.now, self.page(fetch.kind == FetchKind::LatestTrades, &fetch.path));
        match fetch.kind {
            FetchKind::SeriesStart => self.stream.on_series_start_page(now, Some(page), out),
            _ => {
                _ = self.stream.on_latest_trades(
                    now,
                    page,
                    self.now_us() - LIST_LAG_US,
                    true,
                    None,
                    out,
                )
            }
        }
        self.stream.review_gaps(now, self.venue.as_ref(), out);
    }

    fn page(&self, is_latest: bool, path: &str) -> TradePage {
        let number = |name| {
            path.split(['?', '&'])
                .find_map(|it| it.strip_prefix(name)?.parse::<u64>().ok())
                .unwrap()
        };
        let listed = self.trades[self.listed_from..].iter().cloned();
        let (mut trades, full): (Vec<Trade>, _) = match self.venue.capabilities().paging {
            _ if is_latest => (listed.rev().take(50).collect(), usize::MAX),
            Paging::ByTime => (
                listed.filter(|it| it.at_us * 1000 > Micros(number("since="))).take(1000).collect(),
                1000,
            ),
            Paging::Forwards(_) => {
                (listed.filter(|it| it.id >= TradeId(number("fromId="))).take(1000).collect(), 1000)
            }
            Paging::Backwards(_) => (
                listed.rev().filter(|it| it.id < TradeId(number("after="))).take(100).collect(),
                100,
            ),
        };
        let last = trades.last().filter(|_| trades.len() == full);
        let next = last.map(|it| TradeCursor { at_us: it.at_us, id: None });
        trades.sort_by_key(|it| it.id);
        TradePage { trades, next, unreadable_rows: 0 }
    }

    /// Restarts the trade ids at 1. Only a venue that pages by time keeps listing the trades from before the restart.
    fn restart_ids(&mut self) {
        self.next_id = 1;
        if self.venue.capabilities().paging != Paging::ByTime {
            self.listed_from = self.trades.len();
        }
    }

    /// Returns the emitted trades, sorted by id.
    fn emitted_trades(&self) -> Vec<TradeIdAndTime> {
        let mark = |event: &FeedEvent| {
            if let FeedEvent::Trade(trade, _) = event { Some(trade.id_and_time()) } else { None }
        };
        let mut marks: Vec<TradeIdAndTime> = self.events.iter().filter_map(mark).collect();
        marks.sort_by_key(|it| it.id);
        marks
    }

    fn assert_every_trade_once_and_in_order(&self) {
        let (stored, venue) = (self.emitted_trades(), self.venue.capabilities().venue);
        let times = self.trades.iter().map(|it| it.at_us);
        assert!(stored.iter().map(|it| it.at_us).eq(times), "{venue:?}");
        assert!(
            stored.iter().map(|it| it.id.0 % SERIES_SPAN).eq(self.trades.iter().map(|it| it.id.0))
        );
        assert_eq!(self.stream.report(self.now).gaps_open, 0);
    }

    /// Returns the trade ids that the stream reported as never issued by the venue, and the ids that it reported as
    /// lost.
    fn unissued_and_lost_ids(&self) -> (IdSet, IdSet) {
        let (mut not_issued, mut lost) = (IdSet::new(), IdSet::new());
        for event in &self.events {
            match event {
                FeedEvent::Evidence { fact: Fact::NotIssued(ids), .. } => {
                    not_issued.insert_range(*ids)
                }
                FeedEvent::GapLost { ids, .. } => lost.insert_range(*ids),
                _ => {}
            }
        }
        (not_issued, lost)
    }

    fn confirmations(&self) -> Vec<Latest> {
        let latest = |event: &FeedEvent| match event {
            FeedEvent::Evidence { fact: Fact::Latest(it), .. } => Some(*it),
            _ => None,
        };
        self.events.iter().filter_map(latest).collect()
    }
}

#[test]
fn silent_stream_is_backfilled_and_resubscribed_with_backoff() {
    for mut market in VENUES.map(Market::open) {
        market.is_streamed = false;
        market.run(200, 30);
        market.run(15, 0);
        market.assert_every_trade_once_and_in_order();
        assert!((3..=6).contains(&market.subscriptions), "{}", market.subscriptions);
        for Latest { last_id, to_us, .. } in market.confirmations() {
            assert!(market.trades.iter().all(|it| it.at_us >= to_us || Some(it.id) <= last_id));
        }
    }
}

#[test]
fn quiet_pair_is_confirmed_promptly_and_busy_pair_never() {
    let mut market = Market::open(VenueId::Kraken);
    market.run(103, 1);
    assert_eq!(market.confirmations(), []);
    market.run(11, 0);
    assert!(market.confirmations().last().unwrap().to_us >= Micros(600_120_000_000));
    market.run(600, 0);
    assert!((55..=65).contains(&market.confirmations().len()) && market.subscriptions == 1);
}

#[test]
fn skipped_ids_are_not_issued_and_dropped_trades_beside_them_are_fetched() {
    for (skipped, dropped) in [(1, 0), (150, 0), (5_000, 0), (150, 1_500)] {
        for mut market in VENUES.map(Market::open) {
            market.is_streamed = false;
            market.run(1, dropped);
            let ids = IdSet::span(TradeId(market.next_id), TradeId(market.next_id + skipped - 1));
            market.next_id += skipped;
            market.run(1, dropped);
            market.is_streamed = true;
            market.run(10, 1);
            market.assert_every_trade_once_and_in_order();
            assert_eq!(market.unissued_and_lost_ids(), (ids, IdSet::new()));
        }
    }
}

#[test]
fn trades_before_the_start_of_the_venues_history_are_lost() {
    for mut market in VENUES.map(Market::open) {
        market.is_streamed = false;
        market.run(1, 300);
        (market.is_streamed, market.listed_from) = (true, 10 + 250);
        market.run(30, 1);
        assert_eq!(
            market.unissued_and_lost_ids(),
            (IdSet::new(), IdSet::span(TradeId(5_011), TradeId(5_260)))
        );
    }
}

#[test]
fn restarted_ids_begin_a_new_series_and_no_trade_is_dropped() {
    for mut market in VENUES.map(Market::open) {
        for series in 1..=2 {
            let last = market.emitted_trades().last().unwrap().id;
            market.run(2, 0);
            market.restart_ids();
            market.run(30, 3);
            market.run(30, 0);
            market.assert_every_trade_once_and_in_order();
            let (not_issued, lost) = market.unissued_and_lost_ids();
            assert!(lost.is_empty());
            assert!(
                not_issued
                    .contains_all(IdRange { first: last + 1, last: TradeId(series * SERIES_SPAN) })
            );
        }
    }
}

#[test]
fn missed_id_restart_counts_as_lossless_only_if_old_and_new_trades_are_listed() {
    for mut market in VENUES.map(Market::open) {
        market.is_streamed = false;
        market.run(1, 5);
        market.restart_ids();
        market.run(2, 1_200);
        market.run(30, 0);
        let is_listed = market.listed_from == 0;
        let lost =
            if is_listed { IdSet::new() } else { IdSet::span(TradeId(5_011), TradeId(5_011)) };
        assert_eq!(market.unissued_and_lost_ids().1, lost);
        market.trades.drain(10..if is_listed { 10 } else { 15 });
        market.assert_every_trade_once_and_in_order();
    }
}

#[test]
fn one_wrongly_dated_frame_is_not_taken_for_an_id_restart() {
    for mut market in VENUES.map(Market::open) {
        market.run(5, 0);
        let again = Trade { at_us: market.now_us(), ..market.trades[3].clone() };
        market.stream.on_trade(market.now, again, &mut Vec::new());
        market.run(30, 1);
        market.run(30, 0);
        market.assert_every_trade_once_and_in_order();
        assert!(market.unissued_and_lost_ids().0.is_empty());
        assert!(market.confirmations().last().unwrap().to_us + Micros::secs(15) > market.now_us());
    }
}

#[test]
fn new_worker_adopts_the_id_series_of_another_region() {
    let mut stream = Stream::of_trades(source(), None);
    let (now, mut out) = (BootTime::default(), Vec::new());
    stream.on_region_evidence(
        now,
        Fact::SeriesBegan(TradeIdAndTime { id: TradeId(SERIES_SPAN + 1), at_us: Micros(1) }),
        &mut out,
    );
    stream.on_trade(now, trade(700), &mut out);
    let stored = Trade { id: TradeId(SERIES_SPAN + 700), ..trade(700) };
    assert_eq!(out, [IntakeAction::Emit(FeedEvent::Trade(stored, Via::Feed))]);
}

#[test]
fn halt_is_reported_even_if_it_ends_before_any_response() {
    let mut market = Market::open(VenueId::Kraken);
    let last = market.trades.last().unwrap().clone();
    for status in [PairStatus::Suspended, PairStatus::Trading] {
        let listed = Instrument { status, ..instrument("BTC/USD", 1) };
        market.stream.update_listing(market.now, Some(listed));
    }
    market.run(10, 1);
    let halts = market.events.iter().filter_map(|event| match event {
        FeedEvent::Evidence { fact: Fact::Latest(it), .. } if it.is_halted => {
            Some((it.last_id, it.to_us))
        }
        _ => None,
    });
    assert_eq!(halts.collect::<Vec<_>>(), [(Some(last.id), last.at_us)]);
}
