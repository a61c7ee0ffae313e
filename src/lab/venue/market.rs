//! One venue's simulated market: its order books, its scheduled trades, and the events that sessions forward.
//!
//! Invariants:
//! 1. A snapshot and its step number are read under the lock that also guards publishing, so a subscriber that discards
//!    frames up to that number sees no gap and no duplicate.
//! 2. All subscribers receive the same trades with the same ids.
//! 3. An event with a given timestamp is published only after every trade up to that time, unless a fault withholds the
//!    trade.

mod faults;
mod listing;
mod membership;

pub use faults::FaultError;
pub use listing::{ALL_LEVELS, SimulatedBookFrame};

use super::book::BookLevels;
use super::candles::{DAY_US, PairHistory};
use super::pair::{OVERSIZED_QTY, Pair, PairName};
use super::profile::{MarketShape, PairListingStatus};
use super::rest::BAD_QTY;
use super::rest::faults::Lag;
use super::schedule::SimulatedTrade;
use super::tape::{BookRecording, DEPTHS};
use crate::protocol::{Exchange, VenueFault, VenuePair};
use cryptorun_platform::clock::Clock;
use listing::{BookSource, ListedPair};
use serde_json::Value;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::broadcast;

/// The number of events that a reader may lag behind before it is disconnected: about 30 s for a hundred pairs.
const LAG_EVENTS_MAX: usize = 4_096;
/// The same for each pair of a market without quiet pairs: about 15 s.
const LAG_EVENTS_PER_BUSY_PAIR: usize = 320;
/// Each check for due events visits every pair, so a large market is checked less often.
const SLEEP_US_PER_PAIR: u64 = 25;
const TRADES_PER_FRAME: usize = 100;
/// The maximum number of overdue trades to publish after the process was suspended. Older ones appear only in the REST
/// history, as at an exchange whose gateway hung while its matching engine kept running.
const LATE_TRADES_MAX: u64 = 2_000;
/// The longest sleep between two checks for due events. It is limited because faults expire at a set time, and because
/// the wall clock may jump.
const SLEEP_MAX_US: u64 = 100_000;
/// The age of the oldest trade that OKX lists.
const OKX_HISTORY_US: u64 = 80 * DAY_US;
/// The number of trades in a subscription's snapshot.
pub const SNAPSHOT_TRADES: u64 = 50;

#[derive(Clone)]
pub enum MarketEvent {
    Book(Arc<SimulatedBookFrame>),
    Trades(Arc<TradeFrame>),
    /// A pair's listing status or precision has changed.
    Listing(Pair, PairListingStatus),
    /// Maintenance has begun (`true`) or ended (`false`).
    Maintenance(bool),
    Fault(Arc<VenueFault>),
}

pub struct TradeFrame {
    pub pair_index: usize,
    pub trades: Vec<SimulatedTrade>,
}

pub struct SimulatedBookSnapshot {
    /// The pair, with its current precision.
    pub pair: Pair,
    pub top_levels: BookLevels,
    pub step: u64,
    pub at_us: u64,
}

/// A trade in a REST response.
pub struct TradeListRow {
    pub trade: SimulatedTrade,
    /// Whether a fault makes the trade's quantity unparsable.
    pub has_bad_quantity: bool,
}

impl TradeListRow {
    /// Converts the trade to JSON with `render`. If a fault has corrupted this row, replaces the field `qty_field` with
    /// an unparsable quantity.
    pub fn to_json(&self, qty_field: &str, render: impl Fn(&SimulatedTrade) -> Value) -> Value {
        let mut row = render(&self.trade);
        if self.has_bad_quantity {
            row[qty_field] = BAD_QTY.into();
        }
        row
    }
}

pub struct SimulatedMarket {
    exchange: Exchange,
    seed: u64,
    clock: Arc<dyn Clock>,
    delay_us: u64,
    state: Mutex<State>,
    events: broadcast::Sender<MarketEvent>,
}

struct State {
    pairs: Vec<ListedPair>,
    maintenance_until_us: Option<u64>,
}

impl State {
    fn position(&self, name: PairName) -> Option<usize> {
        self.pairs.iter().position(|it| it.pair.is_named(name))
    }

    fn listed(&self, name: PairName) -> Option<usize> {
        self.position(name).filter(|it| self.pairs[*it].listing_status != PairListingStatus::Absent)
    }
}

impl SimulatedMarket {
    pub fn new(
        exchange: Exchange,
        shape: MarketShape,
        seed: u64,
        tapes: Vec<Option<BookRecording>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let delay_us = shape.publishing_delay(exchange).as_micros() as u64;
        let now_us = clock.wall().0 * 1_000 - delay_us;
        let tapes = tapes.into_iter().chain(std::iter::repeat_with(|| None));
        let listed = |(index, tape)| {
            ListedPair::new((exchange, index), shape.profile(exchange, index), seed, tape, now_us)
        };
        let pairs = (0..shape.pairs()).zip(tapes).map(listed).collect();
        let state = Mutex::new(State { pairs, maintenance_until_us: None });
        Self {
            exchange,
            seed,
            clock,
            delay_us,
            state,
            events: broadcast::Sender::new(match shape {
                MarketShape::Uniform { pairs, .. } => {
                    LAG_EVENTS_MAX.max(pairs * LAG_EVENTS_PER_BUSY_PAIR)
                }
                _ => LAG_EVENTS_MAX,
            }),
        }
    }

    pub fn subscribe(&self) -> broadcast::Receiver<MarketEvent> {
        self.events.subscribe()
    }

    /// Returns the market's current time: the wall clock minus the venue's publishing delay.
    pub fn now_us(&self) -> u64 {
        self.clock.wall().0 * 1_000 - self.delay_us
    }

    pub fn is_in_maintenance(&self) -> bool {
        self.lock().maintenance_until_us.is_some()
    }

    pub fn listing(&self) -> Vec<(Pair, PairListingStatus)> {
        let state = self.lock();
        let listed = state.pairs.iter().filter(|it| it.listing_status != PairListingStatus::Absent);
        listed.map(|it| (it.pair, it.listing_status)).collect()
    }

    /// Returns the index of a pair that this venue lists, with any status.
    pub fn listed(&self, name: PairName) -> Option<usize> {
        self.lock().listed(name)
    }

    /// Returns the index of a pair to which this venue accepts subscriptions.
    pub fn subscribable(&self, name: PairName) -> Option<usize> {
        let (state, now_us) = (self.lock(), self.now_us());
        let is_open = |it: &ListedPair| {
            it.listing_status == PairListingStatus::Trading && now_us >= it.faults.refused_until_us
        };
        state.position(name).filter(|index| is_open(&state.pairs[*index]))
    }

    /// Returns a pair with its current precision.
    pub fn pair(&self, index: usize) -> Pair {
        self.lock().pairs[index].pair
    }

    pub fn history(&self, index: usize) -> PairHistory {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        state.pairs[index].history(now_us - Lag::current().all_us)
    }

    /// Returns the history of every listed pair.
    pub fn histories(&self) -> Vec<PairHistory> {
        let mut state = self.lock();
        let now_us = self.advance_locked(&mut state);
        let Lag { all_us, frozen_us } = Lag::current();
        let listed = state.pairs.iter().zip([all_us.max(frozen_us), all_us].into_iter().cycle());
        let listed = listed.filter(|(it, _)| it.listing_status != PairListingStatus::Absent);
        listed.map(|(it, lag_us)| it.history(now_us - lag_us)).collect()
    }

    /// Returns whether a fault currently makes a pair's book frames fail verification.
    pub fn has_bad_book(&self, index: usize) -> bool {
        self.now_us() < self.lock().pairs[index].faults.bad_book_until_us
    }

    pub fn status(&self) -> Vec<(Pair, VenuePair)> {
        self.lock().pairs.iter().map(|it| (it.pair, it.status())).collect()
    }

    /// Returns whether Kraken offers this book depth. A recorded book is limited to the depth of its recording.
    pub fn serves_depth(&self, index: usize, depth: usize) -> bool {
        let is_held = match &self.lock().pairs[index].source {
            BookSource::Generated(_) | BookSource::Ladder(_) => true,
            BookSource::Recorded(tape) => depth <= tape.depth,
        };
        DEPTHS.contains(&depth) && is_held
    }

    pub fn snapshot(&self, index: usize, depth: usize) -> SimulatedBookSnapshot {
        self.watch_book(index, depth).0
    }

    /// Returns a book snapshot and a guard. Frames of that depth are published as long as the guard is held.
    pub fn watch_book(&self, index: usize, depth: usize) -> (SimulatedBookSnapshot, Arc<()>) {
        let mut state = self.lock();
        let at_us = self.advance_locked(&mut state);
        let listed = &mut state.pairs[index];
        let token = listed.watch(depth, at_us);
        let mut top_levels = listed.book.top_levels(depth);
        if at_us < listed.faults.far_bid_until_us && top_levels.bids.len() < depth {
            top_levels.bids.push((1, OVERSIZED_QTY));
        }
        (SimulatedBookSnapshot { pair: listed.pair, top_levels, step: listed.step, at_us }, token)
    }

    /// Returns the position in the trade schedule of the pair's last published trade.
    pub fn last_published(&self, index: usize) -> u64 {
        let mut state = self.lock();
        self.advance_locked(&mut state);
        state.pairs[index].last_published_trade
    }

    /// Returns the position in the trade schedule of the pair's first trade at or after the time `us`.
    pub fn first_trade_at(&self, index: usize, us: u64) -> u64 {
        self.lock().pairs[index].schedule.last_trade_at(us.saturating_sub(1).min(self.now_us())) + 1
    }

    /// Returns the position in the trade schedule of the first trade whose id is at least `id`. Ignores trades from
    /// before the last restart of the ids.
    pub fn first_trade_from_id(&self, index: usize, id: u64) -> u64 {
        self.lock().pairs[index].numbering.first_position_from_id(id)
    }

    /// Returns the published trades at the schedule positions `numbers`, including trades that clients can no longer
    /// fetch.
    pub fn rows(&self, index: usize, numbers: Range<u64>) -> Vec<TradeListRow> {
        let end = numbers.end.min(self.last_published(index) + 1);
        let listed = &self.lock().pairs[index];
        let is_bad = |number| listed.faults.bad_rows.contains(&number);
        let row =
            |number| TradeListRow { trade: listed.trade(number), has_bad_quantity: is_bad(number) };
        (numbers.start.max(1)..end).map(row).collect()
    }

    /// Returns the oldest `limit` trades at the schedule positions `numbers` that clients can still fetch, oldest
    /// first.
    pub fn oldest_rows(&self, index: usize, numbers: Range<u64>, limit: u64) -> Vec<TradeListRow> {
        let Range { start, end } = self.still_listed(index, numbers);
        self.rows(index, start..end.min(start.saturating_add(limit)))
    }

    /// Returns the newest `limit` trades at the schedule positions `numbers` that clients can still fetch, oldest
    /// first.
    pub fn newest_rows(&self, index: usize, numbers: Range<u64>, limit: u64) -> Vec<TradeListRow> {
        let Range { start, end } = self.still_listed(index, numbers);
        self.rows(index, start.max(end.saturating_sub(limit))..end)
    }

    /// Narrows the range of schedule positions `numbers` to the trades that clients can still fetch. After a restart of
    /// the trade ids, only Kraken still lists the earlier trades, because it pages by time.
    fn still_listed(&self, index: usize, numbers: Range<u64>) -> Range<u64> {
        let oldest = match self.exchange {
            Exchange::Kraken => 1,
            Exchange::Binance | Exchange::BinanceCom | Exchange::Coinbase => {
                self.first_trade_from_id(index, 1)
            }
            Exchange::Okx => {
                let kept = self.first_trade_at(index, self.now_us() - OKX_HISTORY_US);
                self.first_trade_from_id(index, 1).max(kept)
            }
        };
        let start = numbers.start.max(oldest).max(self.lock().pairs[index].faults.oldest_listed);
        let end = match Lag::current().all_us {
            0 => self.last_published(index) + 1,
            lag_us => self.first_trade_at(index, self.now_us() - lag_us),
        };
        start..numbers.end.min(end)
    }

    /// Returns the trades for a subscription's snapshot, and the position in the trade schedule of the last trade that
    /// the snapshot covers.
    pub fn recent_trades(&self, index: usize) -> (Vec<SimulatedTrade>, u64) {
        let last = self.last_published(index);
        let rows = self.newest_rows(index, 1..last + 1, SNAPSHOT_TRADES);
        (rows.into_iter().filter(|row| !row.has_bad_quantity).map(|row| row.trade).collect(), last)
    }

    /// Publishes events as they become due, forever.
    pub async fn run(&self) {
        loop {
            let now_us = self.advance();
            let next_us = {
                let state = self.lock();
                let moves = |it: &ListedPair| self.is_book_active(&state, it);
                let steps = state.pairs.iter().filter(|it| moves(it)).map(|it| it.next_step_us);
                steps.chain(state.pairs.iter().map(|it| it.next_trade_us)).min()
            };
            let wait_us = next_us.unwrap_or(u64::MAX).saturating_sub(now_us);
            let wait_us = wait_us.max(self.lock().pairs.len() as u64 * SLEEP_US_PER_PAIR);
            tokio::time::sleep(Duration::from_micros(wait_us.min(SLEEP_MAX_US))).await;
        }
    }

    /// Publishes all events that are due, and returns the market time up to which they were published.
    pub fn advance(&self) -> u64 {
        self.advance_locked(&mut self.lock())
    }

    fn advance_locked(&self, state: &mut State) -> u64 {
        let now_us = self.now_us();
        self.end_faults(state, now_us);
        self.publish_trades(state, now_us);
        for index in 0..state.pairs.len() {
            // Loop, because the clock has millisecond resolution and a busy order book may have several updates due in
            // one millisecond.
            while state.pairs[index].next_step_us <= now_us
                && self.is_book_active(state, &state.pairs[index])
            {
                self.publish_book(state.pairs[index].step_book(now_us));
            }
        }
        now_us
    }

    /// Returns whether a pair's book is being updated. To save CPU, books pause while the venue has no connections.
    fn is_book_active(&self, state: &State, listed: &ListedPair) -> bool {
        listed.listing_status == PairListingStatus::Trading
            && state.maintenance_until_us.is_none()
            && self.events.receiver_count() > 0
    }

    /// Publishes the due trades of all pairs in order of time.
    fn publish_trades(&self, state: &mut State, now_us: u64) {
        let mut due = Vec::new();
        let pairs = state.pairs.iter_mut().enumerate();
        for (index, listed) in pairs.filter(|(_, it)| it.next_trade_us <= now_us) {
            let last = listed.schedule.last_trade_at(now_us);
            let first =
                (listed.last_published_trade + 1).max(last.saturating_sub(LATE_TRADES_MAX - 1));
            let numbers = (first..=last).filter(|it| !listed.faults.bad_rows.contains(it));
            let trades = numbers.map(|number| (index, listed.trade(number)));
            due.extend(
                trades.filter(|(_, trade)| !listed.faults.silent_period_us.contains(&trade.at_us)),
            );
            (listed.last_published_trade, listed.next_trade_us) =
                (last, listed.schedule.at_us(last + 1));
        }
        due.sort_by_key(|(index, trade)| (trade.at_us, *index));
        for part in due.chunk_by(|a, b| a.0 == b.0).flat_map(|run| run.chunks(TRADES_PER_FRAME)) {
            let trades = part.iter().map(|(_, trade)| *trade).collect();
            self.publish(MarketEvent::Trades(Arc::new(TradeFrame {
                pair_index: part[0].0,
                trades,
            })));
        }
    }

    fn publish_book(&self, frames: Vec<SimulatedBookFrame>) {
        frames.into_iter().for_each(|frame| self.publish(MarketEvent::Book(Arc::new(frame))));
    }

    fn publish(&self, event: MarketEvent) {
        let _ = self.events.send(event); // This fails only if no session is connected.
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
