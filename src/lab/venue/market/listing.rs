//! The state of one pair at one venue: its book, trades, listing status and active faults.

use crate::protocol::{Exchange, VenuePair};
use crate::venue::book::{BookLevels, SimulatedBook, checksum, difference};
use crate::venue::candles::{PairHistory, SumCache};
use crate::venue::generator::BookGenerator;
use crate::venue::ladder::LadderGenerator;
use crate::venue::numbering::TradeIdMap;
use crate::venue::pair::Pair;
use crate::venue::profile::{PairListingStatus, PairProfile};
use crate::venue::schedule::{NEVER_US, PriceWalk, SimulatedTrade, TradeSchedule, seeded_hash};
use crate::venue::tape::{BookRecording, ReplayedFrame};
use crate::venue::whole::{HALTED_AT_US, name_hash};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The depth of a subscription that receives changes at every level.
pub const ALL_LEVELS: usize = usize::MAX;

/// For a pair that is already suspended or delisted when the simulator starts, trading stopped this long before the
/// start of the current day.
const HALTED_SINCE_US: u64 = 86_400_000_000;
/// One in this many frames contains a level twice, as Kraken's frames sometimes do. The later entry wins.
const DUPLICATE_LEVEL_ONE_IN: u64 = 64;

pub struct SimulatedBookFrame {
    pub pair_index: usize,
    /// The pair, with the precision that applies to these changes.
    pub pair: Pair,
    pub depth: usize,
    pub step: u64,
    pub at_us: u64,
    pub checksum: u32,
    pub changes: BookLevels,
}

pub enum BookSource {
    Generated(BookGenerator),
    /// A deep book, which exists and moves only while a client watches it.
    Ladder(LadderGenerator),
    Recorded(BookRecording),
}

pub struct ListedPair {
    index: usize,
    seed: u64,
    /// The pair, with its current precision.
    pub pair: Pair,
    /// The precision without a fault.
    usual_price_decimals: u8,
    pub listing_status: PairListingStatus,
    pub schedule: TradeSchedule,
    pub numbering: TradeIdMap,
    /// The position in the trade schedule of the last published trade.
    pub last_published_trade: u64,
    pub next_trade_us: u64,
    pub book: SimulatedBook,
    pub source: BookSource,
    book_every: Option<Duration>,
    pub step: u64,
    pub next_step_us: u64,
    /// The order book depths that sessions have subscribed to. Frames are produced for a depth as long as some session
    /// holds a strong reference to its entry.
    pub subscribed_depths: BTreeMap<usize, Weak<()>>,
    pub faults: PairFaults,
    sums: SumCache,
}

#[derive(Default)]
pub struct PairFaults {
    /// While the pair is suspended or delisted, the listing status to restore and the time, in microseconds, at which
    /// to restore it.
    pub halt: Option<(PairListingStatus, u64)>,
    pub refused_until_us: u64,
    pub bad_book_until_us: u64,
    pub far_bid_until_us: u64,
    pub large_tick_until_us: u64,
    /// The period, in microseconds, whose trades are omitted from all streams.
    pub silent_period_us: Range<u64>,
    /// The position in the trade schedule of the oldest trade that clients can still fetch.
    pub oldest_listed: u64,
    /// The schedule positions of the trades that streams omit, and that the REST API lists with an unparsable quantity
    /// or not at all.
    pub bad_rows: BTreeSet<u64>,
}

impl ListedPair {
    pub fn new(
        (exchange, index): (Exchange, usize),
        PairProfile { pair, activity, listing_status, traits }: PairProfile,
        seed: u64,
        tape: Option<BookRecording>,
        now_us: u64,
    ) -> Self {
        // All venues share the price seed, but each has its own trades.
        let anchor = tape.as_ref().map_or(pair.central_price, BookRecording::mid);
        let (seed, walk, halted_at_us) = match traits {
            Some(traits) => {
                let price_seed = seeded_hash(seed, 0, name_hash(pair.base));
                let walk = PriceWalk::trending(price_seed, anchor, traits.swing_permille);
                (
                    seeded_hash(price_seed, exchange as u64, name_hash(pair.quote)),
                    walk,
                    HALTED_AT_US,
                )
            }
            None => {
                let price_seed = seeded_hash(seed, 0, index as u64);
                let halted_at_us = (now_us / HALTED_SINCE_US - 1) * HALTED_SINCE_US;
                (
                    price_seed.wrapping_add(exchange as u64),
                    PriceWalk::new(price_seed, anchor),
                    halted_at_us,
                )
            }
        };
        let mut schedule =
            TradeSchedule::new(seed, activity.trade_every, walk, pair.price_decimals);
        if let Some(traits) = traits {
            schedule = schedule.with_traits(traits);
        }
        if listing_status != PairListingStatus::Trading {
            schedule.pause(halted_at_us..NEVER_US);
        }
        // A simulator whose clock is set back shows the market of that time.
        let listing_status = match (traits, listing_status) {
            (Some(traits), _) if now_us + 1 < traits.listed_at_us => PairListingStatus::Absent,
            (Some(_), PairListingStatus::Suspended | PairListingStatus::Delisted)
                if now_us < halted_at_us =>
            {
                PairListingStatus::Trading
            }
            (_, status) => status,
        };
        let source = match (tape, traits) {
            (Some(tape), _) => BookSource::Recorded(tape),
            (None, Some(traits)) => {
                BookSource::Ladder(LadderGenerator::new(seed, activity.levels, traits))
            }
            (None, None) => BookSource::Generated(BookGenerator::new(seed, activity.levels)),
        };
        let last_published_trade = schedule.last_trade_at(now_us);
        let mut listed = Self {
            index,
            seed,
            pair,
            usual_price_decimals: pair.price_decimals,
            listing_status,
            next_trade_us: schedule.at_us(last_published_trade + 1),
            schedule,
            numbering: TradeIdMap::default(),
            last_published_trade,
            book: SimulatedBook::default(),
            source,
            book_every: activity.book_every,
            step: 0,
            next_step_us: now_us,
            subscribed_depths: BTreeMap::new(),
            faults: PairFaults::default(),
            sums: SumCache::default(),
        };
        listed.step_book(now_us);
        listed
    }

    pub fn trade(&self, number: u64) -> SimulatedTrade {
        let (series, id) = self.numbering.id(number);
        SimulatedTrade { series, id, ..self.schedule.trade(number) }
    }

    /// Returns a copy of the pair's past. All trades up to `now_us` must be published.
    pub fn history(&self, now_us: u64) -> PairHistory {
        let (touch, top) = (self.schedule.touch(now_us), self.book.top_levels(1));
        let scale = 10i64.pow((self.usual_price_decimals - self.pair.price_decimals).into());
        let best = [(top.bids, touch.bid), (top.asks, touch.ask)].map(|(levels, price)| {
            let one_unit = 10i64.pow(self.pair.qty_decimals.into());
            let (price, qty) = levels.first().copied().unwrap_or((price, one_unit));
            (price * scale, qty)
        });
        PairHistory {
            pair: Pair { price_decimals: self.usual_price_decimals, ..self.pair },
            listing_status: self.listing_status,
            now_us,
            best,
            last_id: self.numbering.id(self.schedule.last_trade_at(now_us)).1,
            schedule: self.schedule.clone(),
            cache: self.sums.clone(),
        }
    }

    /// Returns a guard that has frames of `depth` published, and builds the book if no client watched it.
    pub fn watch(&mut self, depth: usize, now_us: u64) -> Arc<()> {
        let token = self.subscribed_depths.get(&depth).and_then(Weak::upgrade).unwrap_or_default();
        self.subscribed_depths.insert(depth, Arc::downgrade(&token));
        if matches!(self.source, BookSource::Ladder(_)) && self.next_step_us == u64::MAX {
            self.step_book(now_us); // The caller is the only subscriber, and begins with a snapshot.
        }
        token
    }

    /// Advances the book by one step, and returns a frame for each subscribed depth that changed.
    pub fn step_book(&mut self, now_us: u64) -> Vec<SimulatedBookFrame> {
        let is_watched = self.subscribed_depths.values().any(|token| token.strong_count() > 0);
        if matches!(self.source, BookSource::Ladder(_)) && !is_watched {
            (self.book, self.next_step_us) = (SimulatedBook::default(), u64::MAX);
            return Vec::new();
        }
        let frames = self.change_book(now_us, |listed| match &mut listed.source {
            BookSource::Generated(generator) => {
                generator.step(&mut listed.book, listed.schedule.touch(now_us).bid);
                None
            }
            BookSource::Ladder(generator) => {
                generator.step(&mut listed.book, listed.schedule.touch(now_us));
                None
            }
            BookSource::Recorded(tape) => match tape.step(&mut listed.book) {
                ReplayedFrame::Changes(changes) => Some((tape.depth, changes)),
                ReplayedFrame::Replaced => None,
            },
        });
        let pause_us = match (&self.source, self.book_every) {
            (BookSource::Recorded(tape), _) => tape.pause_ns() / 1_000,
            // Vary the interval between 0.5 and 1.5 times the mean, because real venues do not update at a fixed rate.
            (_, Some(every)) => {
                let mean_us = (every.as_micros() as u64).max(500);
                mean_us / 2 + seeded_hash(self.seed, 8, self.step) % mean_us
            }
            (_, None) => u64::MAX,
        };
        // After a long pause, resume from now instead of catching up on the missed steps.
        let from_us =
            if self.next_step_us < now_us - 1_000_000 { now_us } else { self.next_step_us };
        self.next_step_us = from_us.min(now_us).saturating_add(pause_us);
        frames
    }

    /// Cancels every order, as a venue does before it changes the tick size.
    pub fn clear_book(&mut self, now_us: u64) -> Vec<SimulatedBookFrame> {
        self.change_book(now_us, |listed| {
            listed.book.truncate(0);
            None
        })
    }

    /// Applies `change` to the order book, and returns a frame for each subscribed depth that changed.
    ///
    /// When `change` replays a recorded frame, it returns the recording's depth and the frame's changes. Subscribers at
    /// that depth receive those changes exactly as recorded.
    fn change_book(
        &mut self,
        at_us: u64,
        change: impl FnOnce(&mut Self) -> Option<(usize, BookLevels)>,
    ) -> Vec<SimulatedBookFrame> {
        self.subscribed_depths.retain(|_, token| token.strong_count() > 0);
        let window = |depth: &usize| (*depth != ALL_LEVELS).then(|| self.book.top_levels(*depth));
        let before: Vec<_> =
            self.subscribed_depths.keys().map(|depth| (*depth, window(depth))).collect();
        let recorded = change(self);
        let all = self.book.take_changes();
        self.step += 1;
        let frame = |(depth, before): (usize, Option<BookLevels>)| {
            let changes = match (&recorded, before) {
                (_, None) => all.clone(),
                (Some((recorded_depth, changes)), _) if *recorded_depth == depth => changes.clone(),
                (_, Some(before)) => {
                    let changes = difference(&before, &self.book.top_levels(depth), &self.book);
                    self.maybe_duplicate_level(changes, &before)
                }
            };
            let (pair_index, pair, step) = (self.index, self.pair, self.step);
            let checksum = checksum(&self.book.top_levels(10));
            let frame =
                SimulatedBookFrame { pair_index, pair, depth, step, at_us, checksum, changes };
            (frame.changes != BookLevels::default()).then_some(frame)
        };
        before.into_iter().filter_map(frame).collect()
    }

    fn maybe_duplicate_level(&self, mut changes: BookLevels, before: &BookLevels) -> BookLevels {
        if matches!(self.source, BookSource::Recorded(_))
            || !seeded_hash(self.seed, 7, self.step).is_multiple_of(DUPLICATE_LEVEL_ONE_IN)
        {
            return changes;
        }
        // List one level twice: first with its old quantity, and then with its new quantity.
        let known = |levels: &[(i64, i64)], price: i64| {
            levels.iter().find(|(known, _)| *known == price).copied()
        };
        if let Some(old) = changes.bids.first().and_then(|(price, _)| known(&before.bids, *price)) {
            changes.bids.insert(0, old);
        } else if let Some(old) =
            changes.asks.first().and_then(|(price, _)| known(&before.asks, *price))
        {
            changes.asks.insert(0, old);
        }
        changes
    }

    pub fn status(&self) -> VenuePair {
        let book = match self.source {
            BookSource::Generated(_) | BookSource::Ladder(_) => "generated",
            BookSource::Recorded(_) => "recorded",
        };
        let last_trade_id = self.numbering.id(self.last_published_trade).1;
        VenuePair { last_trade_id, book_steps: self.step, book: book.into() }
    }
}
