//! One region's connection to the simulated venue, which offers a live stream and a history of the trades in
//! [`crate::market`].
//!
//! Sequencing, gap detection, confirmation and watermarks are handled by the product's own [`Stream`]. This file replaces
//! only the sockets and frames.

use crate::market::{self, PRICE_SCALE, QTY_SCALE};
use crate::world::World;
use async_trait::async_trait;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::dial::UrlError;
use cryptorun_worker::ingest::feed::{
    ConnectionPhase, FeedEvent, FeedReport, SymbolReport, SymbolState,
};
use cryptorun_worker::ingest::history::{HistoryError, ListedTrades, TradeHistory};
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::intake::{IntakeAction, Now};
use cryptorun_worker::ingest::model::{
    IdRange, Instrument, PairStatus, Source, Symbol, Trade, VenueId,
};
use cryptorun_worker::ingest::region_updates::{RegionUpdate, UPDATES_MAX};
use cryptorun_worker::ingest::sequence::{FollowedPairs, ResumePoints};
use cryptorun_worker::ingest::session::Feed;
use cryptorun_worker::ingest::settings::VenueSettings;
use cryptorun_worker::ingest::stream::{ConfirmationTiming, LIST_LAG_US, Stream};
use cryptorun_worker::ingest::venue::{Channel, TradePage, VenueAdapter};
use cryptorun_worker::tiers::venues::{OpenedVenue, Venues};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The stream delivers its trades in bursts, so regions receive a trade at different times.
const BURST_INTERVAL: Duration = Duration::from_secs(1);
/// A feed is reported as down after this long without data.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const HISTORY_DELAY: Duration = Duration::from_millis(80);

/// The simulated venue, as seen from one region.
#[derive(Clone)]
pub(crate) struct SimVenue {
    pub world: Arc<World>,
    pub region_id: u64,
    pub clock: Arc<dyn Clock>,
}

impl Venues for SimVenue {
    fn open(
        &self,
        settings: &VenueSettings,
        resume: &ResumePoints,
        events: mpsc::Sender<FeedEvent>,
    ) -> Result<OpenedVenue, UrlError> {
        let pairs = watch::Sender::new(Arc::new(settings.followed_pairs(resume)));
        let (report, reports) = watch::channel(Arc::default());
        let (updates, received) = mpsc::channel(UPDATES_MAX);
        let connection = Connection {
            venue: self.clone(),
            adapter: settings.adapter(),
            id: settings.venue,
            pairs: pairs.subscribe(),
            streams: BTreeMap::new(),
            streamed_to_us: None,
            last_data: None,
            report,
        };
        Ok(OpenedVenue {
            feed: Feed { report: reports, updates, pairs },
            history: Arc::new(self.clone()),
            run: Box::new(|stop| {
                Box::pin(async move {
                    stop.run_until_cancelled(connection.run(received, events)).await;
                })
            }),
        })
    }
}

#[async_trait]
impl TradeHistory for SimVenue {
    async fn trades(
        &self,
        source: &Source,
        from: Micros,
        to: Micros,
    ) -> Result<Vec<Trade>, HistoryError> {
        sleep(HISTORY_DELAY).await;
        let (from, to) = (from.0, to.0.min(market::now_us(&self.world) + 1));
        let ids = self.listed_ids(source)?.within(&market::ids_within(source, from..to));
        Ok(market::trades(source, &ids))
    }

    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError> {
        sleep(HISTORY_DELAY).await;
        let listed = self.listed_for_repair(source)?;
        let mut trades = market::trades(source, &listed.within(&IdSet::span(ids.first, ids.last)));
        // Imitate a venue that lists its history by time: it returns no trade from before the start of the requested
        // time range.
        trades.retain(|trade| trade.at_us >= *times_us.start());
        let covered_ids =
            IdSet::span(ids.first, ids.last.min(listed.last().unwrap_or(TradeId::ZERO)));
        Ok(ListedTrades { trades, covered_ids, skipped_ids: IdSet::new() })
    }
}

impl SimVenue {
    fn listed_ids(&self, source: &Source) -> Result<IdSet, HistoryError> {
        let now_us = market::now_us(&self.world);
        let mut state = self.world.state();
        if state.venue.is_history_down || state.venue.stuck_source.as_ref() == Some(source) {
            state.outcome.tally.add("history_down", 1);
            return Err(HistoryError::Unavailable("the venue's history is down"));
        }
        if state.venue.disconnected_regions.contains(&self.region_id) {
            return Err(HistoryError::Unavailable("the venue is unreachable"));
        }
        Ok(state.venue.listed_ids(source, now_us))
    }

    fn listed_for_repair(&self, source: &Source) -> Result<IdSet, HistoryError> {
        if self.world.state().venue.are_repairs_blocked {
            return Err(HistoryError::Unavailable("the venue does not list trades by id"));
        }
        self.listed_ids(source)
    }
}

struct Connection {
    venue: SimVenue,
    adapter: Box<dyn VenueAdapter>,
    id: VenueId,
    pairs: watch::Receiver<Arc<FollowedPairs>>,
    streams: BTreeMap<Symbol, Stream>,
    /// The time of the last burst of trades, or `None` while disconnected. A new connection does not replay older
    /// trades.
    streamed_to_us: Option<u64>,
    last_data: Option<BootTime>,
    report: watch::Sender<Arc<FeedReport>>,
}

impl Connection {
    async fn run(
        mut self,
        mut updates: mpsc::Receiver<RegionUpdate>,
        events: mpsc::Sender<FeedEvent>,
    ) {
        let mut next_burst = Instant::now();
        self.follow_pairs();
        loop {
            let mut actions = Vec::new();
            tokio::select! {
                            biased;
                            Ok(()) = self.pairs.changed() => self.follow_pairs(),
            () = sleep_until(next_burst) => {
                                next_burst = Instant::now() + BURST_INTERVAL;
                                self.deliver_burst(&mut actions);
                                self.publish_report();
                            }
                            Some(update) = updates.recv() => self.apply(update, &mut actions),
                        }
            for action in actions {
                if let IntakeAction::Emit(event) = action
                    && events.send(event).await.is_err()
                {
                    return;
                }
            }
        }
    }

    /// Adds and removes streams. The next burst subscribes the new ones.
    fn follow_pairs(&mut self) {
        let pairs = Arc::clone(&self.pairs.borrow_and_update());
        if self.streams.extract_if(.., |symbol, _| !pairs.contains_key(symbol)).count() > 0 {
            self.venue.world.tally("pair_unsubscribed");
        }
        for (symbol, pair) in pairs.iter() {
            let source = Source { venue: self.id, symbol: symbol.clone() };
            let stream = self.streams.entry(symbol.clone());
            let stream = stream.or_insert_with(|| Stream::of_trades(source, pair.resume.as_ref()));
            stream.set_followed_since(pair.since_us);
        }
    }

    fn deliver_burst(&mut self, out: &mut Vec<IntakeAction>) {
        let SimVenue { world, region_id, clock } = self.venue.clone();
        let (now, now_us) = (clock.boot(), market::now_us(&world));
        if world.state().venue.disconnected_regions.contains(&region_id) {
            world.tally("venue_silent");
            if self.streamed_to_us.take().is_some() {
                self.streams.values_mut().for_each(|stream| stream.disconnected(now));
            }
            return;
        }
        self.last_data = Some(now);
        let Some(from_us) = self.streamed_to_us.replace(now_us) else {
            return self.streams.values_mut().for_each(|stream| subscribe(stream, now));
        };
        let is_silent = world.state().venue.are_streams_silent;
        let receives_trades =
            !is_silent && world.state().venue.streams_only_to.is_none_or(|only| only == region_id);
        for stream in self.streams.values_mut() {
            let is_stuck = world.state().venue.stuck_source.as_ref() == Some(&stream.source);
            if receives_trades && !is_stuck && stream.is_listing_known() {
                let ids = market::ids_within(&stream.source, from_us + 1..now_us + 1);
                for trade in market::trades(&stream.source, &ids) {
                    stream.on_trade(now, trade, out);
                }
            }
            if !stream.is_listing_known() || stream.due_request(now, Channel::Trade).is_some() {
                subscribe(stream, now);
            }
            let mut requests = Vec::new();
            stream.review_gaps(now, self.adapter.as_ref(), &mut requests);
            if let Some((priority, _)) =
                stream.confirmation_due(now, ConfirmationTiming::at(Micros(now_us)))
            {
                stream.request_latest_trades(priority, self.adapter.as_ref(), &mut requests);
                match self.venue.listed_for_repair(&stream.source) {
                    Ok(ids) => {
                        let latest = ids.last().map(|id| IdSet::span(id, id)).unwrap_or_default();
                        let trades = market::trades(&stream.source, &latest);
                        let page = TradePage { trades, next: None, unreadable_rows: 0 };
                        stream.on_latest_trades(
                            now,
                            page,
                            Micros(now_us) - LIST_LAG_US,
                            true,
                            None,
                            out,
                        );
                    }
                    Err(_) => stream.confirmation_failed(now),
                }
            }
            stream.advance_watermark(now, Micros(now_us), Micros::ZERO, out);
        }
    }

    fn apply(&mut self, update: RegionUpdate, out: &mut Vec<IntakeAction>) {
        let wall = WallTime(market::now_us(&self.venue.world) / 1000);
        update.apply(Now { boot: self.venue.clock.boot(), wall }, self.id, &mut self.streams, out);
    }

    fn publish_report(&self) {
        let now = self.venue.clock.boot();
        let live = self.last_data.is_some_and(|at| now - at < SILENCE_MAX);
        let state = if live { SymbolState::Live } else { SymbolState::Waiting };
        let symbol = |(symbol, stream): (&Symbol, &Stream)| {
            (symbol.clone(), SymbolReport { state, ..stream.report(now) })
        };
        let venue_clock = self.streamed_to_us.map(|it| WallTime(it / 1000)).zip(self.last_data);
        self.report.send_replace(Arc::new(FeedReport {
            venue: Some(self.id),
            phase: if live { ConnectionPhase::Live } else { ConnectionPhase::Disconnected },
            live,
            last_data_at: self.last_data,
            // The other themes test the clocks without this evidence.
            venue_clock: venue_clock.filter(|_| self.venue.world.theme.has_shipped_timers()),
            symbols: self.streams.iter().map(symbol).collect(),
            ..FeedReport::default()
        }));
    }
}

fn subscribe(stream: &mut Stream, now: BootTime) {
    let (symbol, status) = (stream.source.symbol.clone(), PairStatus::Trading);
    stream.connected(now);
    stream.update_listing(
        now,
        Some(Instrument { symbol, price_scale: PRICE_SCALE, qty_scale: QTY_SCALE, status }),
    );
    stream.request_sent(now, Channel::Trade, 1);
    stream.on_subscription_acknowledged(now, Channel::Trade);
}
