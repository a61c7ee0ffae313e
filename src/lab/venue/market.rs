//! The market of one venue: books that move, trades that come due, and the events that sessions send.
//!
//! Invariants:
//!  1. A snapshot and its step number are read under the lock under which frames are published, so a
//!     subscriber that drops frames up to that number has neither a hole nor a frame twice.
//!  2. All subscribers receive the same trades under the same ids.
//!  3. No event carries a time before every trade up to that time has been published, unless a
//!     fault withholds the trade.

mod faults;
mod listing;

pub use listing::{ALL_LEVELS, BookFrame};

use super::book::Window;
use super::pair::Pair;
use super::profile::{MarketShape, Standing};
use super::schedule::Trade;
use super::tape::{DEPTHS, Tape};
use crate::protocol::{Exchange, VenueFault, VenuePair};
use cryptorun_platform::clock::Clock;
use listing::{BookSource, ListedPair};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::broadcast;

/// Events that a reader may lag behind before it is closed: about 30 s of a hundred pairs.
const LAG_EVENTS_MAX: usize = 4_096;
const TRADES_PER_FRAME: usize = 100;
/// After standing still (a stopped process) this many trades are published late; older ones are only
/// in the REST history, as at an exchange whose gateway hung while its engine went on.
const LATE_TRADES_MAX: u64 = 2_000;
/// The longest sleep: faults end by the clock, and the wall clock may jump.
const ADVANCE_EVERY_US: u64 = 100_000;
/// Trades in a snapshot.
pub const SNAPSHOT_TRADES: u64 = 50;

#[derive(Clone)]
pub enum Event {
    Book(Arc<BookFrame>),
    Trades(Arc<TradeFrame>),
    /// A pair's standing or precision has changed.
    Listing(Pair, Standing),
    /// Maintenance has begun or ended.
    Maintenance(bool),
    Fault(Arc<VenueFault>),
}

pub struct TradeFrame {
    pub index: usize,
    pub trades: Vec<Trade>,
}

pub struct Snapshot {
    /// With its current precision.
    pub pair: Pair,
    pub window: Window,
    pub step: u64,
    pub at_us: u64,
}

/// A row of a REST page.
pub struct Row {
    pub trade: Trade,
    /// Its quantity is to be written unreadably.
    pub is_bad: bool,
}

pub struct Market {
    exchange: Exchange,
    clock: Arc<dyn Clock>,
    delay_us: u64,
    state: Mutex<State>,
    events: broadcast::Sender<Event>,
}

struct State {
    pairs: Vec<ListedPair>,
    maintenance_until_us: Option<u64>,
}

impl Market {
    pub fn new(
        exchange: Exchange,
        shape: MarketShape,
        seed: u64,
        tapes: Vec<Option<Tape>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let delay_us = shape.delay(exchange).as_micros() as u64;
        let now_us = clock.wall().0 * 1_000 - delay_us;
        let tapes = tapes.into_iter().chain(std::iter::repeat_with(|| None));
        let listed = |(index, tape)| ListedPair::new((exchange, index), shape, seed, tape, now_us);
        let pairs = (0..shape.pairs()).zip(tapes).map(listed).collect();
        let state = Mutex::new(State { pairs, maintenance_until_us: None });
        Self { exchange, clock, delay_us, state, events: broadcast::Sender::new(LAG_EVENTS_MAX) }
    }

    pub fn listen(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// Returns the time of the events that the venue publishes now.
    pub fn now_us(&self) -> u64 {
        self.clock.wall().0 * 1_000 - self.delay_us
    }

    pub fn is_in_maintenance(&self) -> bool {
        self.lock().maintenance_until_us.is_some()
    }

    /// Returns the venue's list of pairs.
    pub fn listing(&self) -> Vec<(Pair, Standing)> {
        let state = self.lock();
        let listed = state.pairs.iter().filter(|it| it.standing != Standing::Absent);
        listed.map(|it| (it.pair, it.standing)).collect()
    }

    /// Returns a pair that was found by its name, if this venue lists it.
    pub fn listed(&self, found: Option<usize>) -> Option<usize> {
        let state = self.lock();
        found.filter(|index| {
            state.pairs.get(*index).is_some_and(|it| it.standing != Standing::Absent)
        })
    }

    /// Returns a pair that was found by its name, if this venue accepts subscriptions to it.
    pub fn subscribable(&self, found: Option<usize>) -> Option<usize> {
        let (state, now_us) = (self.lock(), self.now_us());
        let is_open = |it: &ListedPair| {
            it.standing == Standing::Trading && now_us >= it.faults.refused_until_us
        };
        found.filter(|index| state.pairs.get(*index).is_some_and(is_open))
    }

    /// Returns whether a pair's book frames are to fail verification.
    pub fn has_bad_book(&self, index: usize) -> bool {
        self.now_us() < self.lock().pairs[index].faults.bad_book_until_us
    }

    pub fn status(&self) -> Vec<(Pair, VenuePair)> {
        self.lock().pairs.iter().map(|it| (it.pair, it.status())).collect()
    }

    /// Returns whether Kraken offers this depth: a recording holds no more levels than it recorded.
    pub fn serves_depth(&self, index: usize, depth: usize) -> bool {
        let is_held = match &self.lock().pairs[index].source {
            BookSource::Generated(_) => true,
            BookSource::Recorded(tape) => depth <= tape.depth,
        };
        DEPTHS.contains(&depth) && is_held
    }

    pub fn snapshot(&self, index: usize, depth: usize) -> Snapshot {
        self.watch_book(index, depth).0
    }

    /// Returns a snapshot, and a token that keeps frames of that depth coming while it is held.
    pub fn watch_book(&self, index: usize, depth: usize) -> (Snapshot, Arc<()>) {
        let mut state = self.lock();
        let at_us = self.advance_locked(&mut state);
        let listed = &mut state.pairs[index];
        let token = listed.watched.get(&depth).and_then(Weak::upgrade).unwrap_or_default();
        listed.watched.insert(depth, Arc::downgrade(&token));
        let window = listed.book.window(depth);
        (Snapshot { pair: listed.pair, window, step: listed.step, at_us }, token)
    }

    /// Returns the number of the last trade that was published.
    pub fn last_published(&self, index: usize) -> u64 {
        let mut state = self.lock();
        self.advance_locked(&mut state);
        state.pairs[index].published
    }

    /// Returns the number of the first trade at or after a time.
    pub fn first_at(&self, index: usize, us: u64) -> u64 {
        self.lock().pairs[index].schedule.last_at(us.saturating_sub(1).min(self.now_us())) + 1
    }

    /// Returns the number of the first trade of the current series whose id is at least `id`.
    pub fn first_from_id(&self, index: usize, id: u64) -> u64 {
        self.lock().pairs[index].numbering.first_from(id)
    }

    /// Returns the published trades among `numbers`, even those that clients can no longer get.
    pub fn rows(&self, index: usize, numbers: Range<u64>) -> Vec<Row> {
        let end = numbers.end.min(self.last_published(index) + 1);
        let listed = &self.lock().pairs[index];
        let is_bad = |number| listed.faults.bad_rows.contains(&number);
        let row = |number| Row { trade: listed.trade(number), is_bad: is_bad(number) };
        (numbers.start.max(1)..end).map(row).collect()
    }

    /// Returns the oldest `limit` trades that the venue lists among `numbers`, the oldest first.
    pub fn oldest_rows(&self, index: usize, numbers: Range<u64>, limit: u64) -> Vec<Row> {
        let Range { start, end } = self.still_listed(index, numbers);
        self.rows(index, start..end.min(start.saturating_add(limit)))
    }

    /// Returns the newest `limit` trades that the venue lists among `numbers`, the oldest first.
    pub fn newest_rows(&self, index: usize, numbers: Range<u64>, limit: u64) -> Vec<Row> {
        let Range { start, end } = self.still_listed(index, numbers);
        self.rows(index, start.max(end.saturating_sub(limit))..end)
    }

    /// Kraken pages by time, so only it still lists the trades from before a restart of its ids.
    fn still_listed(&self, index: usize, numbers: Range<u64>) -> Range<u64> {
        let oldest =
            if self.exchange == Exchange::Kraken { 1 } else { self.first_from_id(index, 1) };
        let start = numbers.start.max(oldest).max(self.lock().pairs[index].faults.horizon);
        start..numbers.end.min(self.last_published(index) + 1)
    }

    /// Returns the trades of a stream's snapshot, and the number up to which it reaches.
    pub fn recent_trades(&self, index: usize) -> (Vec<Trade>, u64) {
        let last = self.last_published(index);
        let rows = self.newest_rows(index, 1..last + 1, SNAPSHOT_TRADES);
        (rows.into_iter().filter(|row| !row.is_bad).map(|row| row.trade).collect(), last)
    }

    /// Publishes events as they come due, for ever.
    pub async fn run(&self) {
        loop {
            let now_us = self.advance();
            let next_us = {
                let state = self.lock();
                let moves = |it: &ListedPair| self.moves_book(&state, it);
                let steps = state.pairs.iter().filter(|it| moves(it)).map(|it| it.next_step_us);
                steps.chain(state.pairs.iter().map(|it| it.next_trade_us)).min()
            };
            let wait_us = next_us.unwrap_or(u64::MAX).saturating_sub(now_us);
            tokio::time::sleep(Duration::from_micros(wait_us.min(ADVANCE_EVERY_US))).await;
        }
    }

    /// Publishes everything that is due. Returns the time up to which nothing is left to publish.
    pub fn advance(&self) -> u64 {
        self.advance_locked(&mut self.lock())
    }

    fn advance_locked(&self, state: &mut State) -> u64 {
        let now_us = self.now_us();
        self.end_faults(state, now_us);
        self.publish_trades(state, now_us);
        for index in 0..state.pairs.len() {
            // The clock counts milliseconds, and a fast book has several steps in each.
            while state.pairs[index].next_step_us <= now_us
                && self.moves_book(state, &state.pairs[index])
            {
                self.publish_book(state.pairs[index].step_book(now_us));
            }
        }
        now_us
    }

    /// Books stand still while the venue has no connection, which saves the work.
    fn moves_book(&self, state: &State, listed: &ListedPair) -> bool {
        listed.standing == Standing::Trading
            && state.maintenance_until_us.is_none()
            && self.events.receiver_count() > 0
    }

    /// Publishes the due trades of all pairs in order of time.
    fn publish_trades(&self, state: &mut State, now_us: u64) {
        let mut due = Vec::new();
        let pairs = state.pairs.iter_mut().enumerate();
        for (index, listed) in pairs.filter(|(_, it)| it.next_trade_us <= now_us) {
            let last = listed.schedule.last_at(now_us);
            let first = (listed.published + 1).max(last.saturating_sub(LATE_TRADES_MAX - 1));
            let numbers = (first..=last).filter(|it| !listed.faults.bad_rows.contains(it));
            let trades = numbers.map(|number| (index, listed.trade(number)));
            due.extend(trades.filter(|(_, trade)| !listed.faults.silent.contains(&trade.at_us)));
            (listed.published, listed.next_trade_us) = (last, listed.schedule.at_us(last + 1));
        }
        due.sort_by_key(|(index, trade)| (trade.at_us, *index));
        for part in due.chunk_by(|a, b| a.0 == b.0).flat_map(|run| run.chunks(TRADES_PER_FRAME)) {
            let trades = part.iter().map(|(_, trade)| *trade).collect();
            self.publish(Event::Trades(Arc::new(TradeFrame { index: part[0].0, trades })));
        }
    }

    fn publish_book(&self, frames: Vec<BookFrame>) {
        frames.into_iter().for_each(|frame| self.publish(Event::Book(Arc::new(frame))));
    }

    fn publish(&self, event: Event) {
        let _ = self.events.send(event); // There may be no session.
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
