//! Rows of files into batches for the writer.
//!
//! Rows without numbers are known by their time, so rows wait until none of their time can follow, and a batch says
//! of which times it has all. Where a file has a hole it says nothing: another file may fill it.

use super::batch::{Group, ROWS_MAX, by_time};
use super::source::Venue;
use crate::trades::Trade;
use cryptorun_core::symbol::Symbol;
use cryptorun_core::time::WallTime;
use cryptorun_core::wire::IdSpan;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// How far rows of one file may be out of the order of time: recorders write them as they came.
const LATE_US: u64 = 60 * 1_000_000;
/// Rows that wait at once.
const HELD_MAX: usize = 10 * ROWS_MAX;
/// Days of a batch: each becomes a file, and live trades wait meanwhile.
const DAYS_MAX: usize = 200;
const DAY_US: u64 = 24 * 60 * 60 * 1_000_000;
/// Time without rows is a hole from there on; of more than so many in a batch the longest are.
const HOLE_US: u64 = 60 * 60 * 1_000_000;
const HOLES_MAX: usize = 32;
/// Runs of numbers in a batch, each of which its version names.
const RUNS_MAX: usize = 2_000;

/// Why rows cannot be told apart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CollectError {
    #[error("{at} is more than a minute out of order: sort the file by time")]
    OutOfOrder { at: WallTime },
    #[error("{HELD_MAX} rows are within a minute of {at}: is that column their time?")]
    Crowded { at: WallTime },
    #[error("two different trades of {source_name} have the id {id}")]
    SameId { source_name: String, id: u64 },
    #[error(
        "the ids of {source_name} have too many gaps to identify trades; --without-ids identifies them by time"
    )]
    Sparse { source_name: String },
}

/// Which way rows without numbers go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

/// Finds out which way the rows of a file go, before any is sent.
#[derive(Default)]
pub struct OrderDetector {
    /// The oldest and the newest time of each source.
    ends: BTreeMap<(Cow<'static, str>, Symbol), (u64, u64)>,
    /// The first time that is too late for each order.
    late: [Option<u64>; 2],
}

impl OrderDetector {
    pub fn add(&mut self, trade: &Trade) {
        let (at, source) = (trade.at_us, (trade.venue.clone(), trade.symbol.clone()));
        let (oldest, newest) = self.ends.entry(source).or_insert((at, at));
        (*oldest, *newest) = (at.min(*oldest), at.max(*newest));
        let [behind, before] = &mut self.late;
        if *newest - at > LATE_US {
            behind.get_or_insert(at);
        }
        if at - *oldest > LATE_US {
            before.get_or_insert(at);
        }
    }

    pub fn order(&self) -> Result<Order, CollectError> {
        match self.late {
            [None, _] => Ok(Order::OldestFirst),
            [_, None] => Ok(Order::NewestFirst),
            [Some(at), _] => Err(CollectError::OutOfOrder { at: WallTime(at / 1000) }),
        }
    }
}

/// Collects the rows of one file.
pub struct Collector {
    /// None where rows have numbers.
    order: Option<Order>,
    held: BTreeMap<(Venue, Symbol), Held>,
    rows: usize,
    /// Rows that are enough to look through them again.
    enough: usize,
}

#[derive(Default)]
struct Held {
    /// In the order of the file.
    trades: Vec<Trade>,
    /// What went out: the time where it ended, and the numbers there.
    edge: Option<(u64, IdSpan)>,
}

impl Collector {
    pub fn new(order: Option<Order>) -> Self {
        Self { order, held: BTreeMap::new(), rows: 0, enough: ROWS_MAX }
    }

    /// Takes a row in; gives batches once there are enough.
    pub fn add(&mut self, trade: Trade) -> Result<Vec<Vec<Group>>, CollectError> {
        let at = trade.at_us;
        let Some(venue) = Venue::exact(&trade.venue) else { return Ok(Vec::new()) }; // Rows have no other.
        let held = self.held.entry((venue, trade.symbol.clone())).or_default();
        let is_late = held.edge.is_some_and(|(edge, _)| match self.order {
            Some(Order::OldestFirst) => at <= edge,
            Some(Order::NewestFirst) => at >= edge,
            None => false,
        });
        if is_late {
            return Err(CollectError::OutOfOrder { at: WallTime(at / 1000) });
        }
        held.trades.push(trade);
        self.rows += 1;
        if self.rows < self.enough {
            return Ok(Vec::new());
        }
        let batches = self.take(false)?;
        if self.rows >= HELD_MAX {
            return Err(CollectError::Crowded { at: WallTime(at / 1000) });
        }
        self.enough = ROWS_MAX.max(self.rows * 2);
        Ok(batches)
    }

    /// The rest.
    pub fn end(&mut self) -> Result<Vec<Vec<Group>>, CollectError> {
        self.take(true)
    }

    fn take(&mut self, is_end: bool) -> Result<Vec<Vec<Group>>, CollectError> {
        let (mut batches, mut rows, mut days, mut runs) = (vec![Vec::new()], 0, BTreeSet::new(), 0);
        for ((venue, symbol), held) in &mut self.held {
            let trades = match self.order {
                Some(order) => held.ready(order, is_end),
                None => {
                    let (trades, count) =
                        numbered(std::mem::take(&mut held.trades)).map_err(|id| {
                            CollectError::SameId { source_name: format!("{venue}:{symbol}"), id }
                        })?;
                    runs += count;
                    if runs > RUNS_MAX {
                        return Err(CollectError::Sparse {
                            source_name: format!("{venue}:{symbol}"),
                        });
                    }
                    trades
                }
            };
            let mut part = Vec::new();
            let mut close = |part: &mut Vec<Trade>, batch: &mut Vec<Group>| {
                if !part.is_empty() {
                    let mut trades = std::mem::take(part);
                    let covers = self.order.map(|order| held.cover(order, &mut trades));
                    let (venue, symbol) = (venue.clone(), symbol.clone());
                    batch.push(Group { venue, symbol, covers: covers.unwrap_or_default(), trades });
                }
            };
            for trade in trades {
                let day = trade.at_us / DAY_US;
                if rows == ROWS_MAX || days.len() == DAYS_MAX && !days.contains(&day) {
                    batches.last_mut().into_iter().for_each(|batch| close(&mut part, batch));
                    batches.push(Vec::new());
                    (rows, days) = (0, BTreeSet::new());
                }
                days.insert(day);
                rows += 1;
                part.push(trade);
            }
            batches.last_mut().into_iter().for_each(|batch| close(&mut part, batch));
        }
        self.rows = self.held.values().map(|held| held.trades.len()).sum();
        batches.retain(|batch| !batch.is_empty());
        Ok(batches)
    }
}

/// In the order of their numbers, each once, with the number of runs; or the number that two have.
fn numbered(mut trades: Vec<Trade>) -> Result<(Vec<Trade>, usize), u64> {
    trades.sort_by_key(|trade| trade.id);
    trades.dedup();
    if let Some(same) = trades.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(same[0].id);
    }
    let runs = trades.chunk_by(|a, b| a.id + 1 == b.id).count();
    Ok((trades, runs))
}

impl Held {
    /// Rows of whose time none can follow, numbered and in the order of the file.
    fn ready(&mut self, order: Order, is_end: bool) -> Vec<Trade> {
        // Rows of one time keep their order, from the oldest on.
        if order == Order::NewestFirst {
            self.trades.reverse();
        }
        self.trades.sort_by_key(|trade| trade.at_us);
        let (oldest, newest) = match &self.trades[..] {
            [first, .., last] => (first.at_us, last.at_us),
            [only] => (only.at_us, only.at_us),
            [] => return Vec::new(),
        };
        let mut ready = match order {
            _ if is_end => std::mem::take(&mut self.trades),
            Order::OldestFirst => {
                let until = newest.saturating_sub(LATE_US);
                let waits = self.trades.partition_point(|trade| trade.at_us < until);
                let rest = self.trades.split_off(waits);
                std::mem::replace(&mut self.trades, rest)
            }
            Order::NewestFirst => {
                let waits = self.trades.partition_point(|trade| trade.at_us <= oldest + LATE_US);
                let ready = self.trades.split_off(waits);
                self.trades.reverse();
                ready
            }
        };
        let mut next = 0;
        for trade in &mut ready {
            trade.id = by_time(trade.at_us).max(next);
            next = trade.id + 1;
        }
        if order == Order::NewestFirst {
            ready.reverse();
        }
        ready
    }

    /// The times of which these rows are all, together with what went out before. Sorts them by time.
    fn cover(&mut self, order: Order, trades: &mut [Trade]) -> Vec<IdSpan> {
        trades.sort_by_key(|trade| trade.id);
        let (Some(first), Some(last)) = (trades.first(), trades.last()) else { return Vec::new() };
        let between = |pair: &[Trade]| pair[1].at_us - pair[0].at_us;
        let mut holes: Vec<u64> =
            trades.windows(2).map(between).filter(|it| *it >= HOLE_US).collect();
        holes.sort_unstable_by(|a, b| b.cmp(a));
        let hole = holes.get(HOLES_MAX).map_or(HOLE_US, |too_many| too_many + 1);
        let runs = trades.chunk_by(|a, b| b.at_us - a.at_us < hole);
        let ends = |run: &[Trade]| Some(IdSpan { first: run.first()?.id, last: run.last()?.id });
        let mut covers: Vec<IdSpan> = runs.filter_map(ends).collect();
        if let (Some((edge, out)), Some(begins), ..) = (self.edge, covers.first_mut())
            && order == Order::OldestFirst
            && first.at_us - edge < HOLE_US
        {
            begins.first = out.last + 1;
        }
        if let (Some((edge, out)), Some(ends)) = (self.edge, covers.last_mut())
            && order == Order::NewestFirst
            && edge - last.at_us < HOLE_US
        {
            ends.last = out.first - 1;
        }
        let edge = if order == Order::OldestFirst { last.at_us } else { first.at_us };
        self.edge = Some((edge, IdSpan { first: first.id, last: last.id }));
        covers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::batch::{decode, encode};
    use crate::trades::tests::trade;
    use proptest::prelude::*;

    fn at(at_us: u64) -> Trade {
        Trade { id: 0, at_us, quantity: i128::from(at_us), ..trade(0) }
    }

    fn all(order: Option<Order>, trades: &[Trade]) -> Result<Vec<Vec<Group>>, CollectError> {
        let (mut collector, mut batches) = (Collector::new(order), Vec::new());
        for trade in trades {
            batches.extend(collector.add(trade.clone())?);
        }
        batches.extend(collector.end()?);
        Ok(batches)
    }

    #[test]
    fn numbers_that_tell_nothing_apart_are_refused() {
        let of = |ids: &[u64]| ids.iter().map(|id| trade(*id)).collect::<Vec<_>>();
        let batches = all(None, &of(&[3, 1, 2, 2])).unwrap();
        assert_eq!(batches[0][0].trades, of(&[1, 2, 3]), "a row that is there twice is one trade");
        let mut other = of(&[3, 1, 3]);
        other[2].price += 1;
        assert!(matches!(all(None, &other), Err(CollectError::SameId { id: 3, .. })));
        let sparse: Vec<u64> = (0..2 * RUNS_MAX as u64).map(|id| id * 2).collect();
        assert!(matches!(all(None, &of(&sparse)), Err(CollectError::Sparse { .. })));
    }

    #[test]
    fn a_hole_in_a_file_may_be_filled_by_another() {
        let hour = HOLE_US;
        let begin = 1_700_000_000_000_000;
        let times = [0, 10, hour - 10, 3 * hour, 3 * hour + 5].map(|it| at(begin + it));
        let batches = all(Some(Order::OldestFirst), &times).unwrap();
        let covers = &batches[0][0].covers;
        assert_eq!(covers.len(), 2);
        assert_eq!(covers[0], IdSpan { first: by_time(begin), last: by_time(begin + hour - 10) });
        assert!(matches!(
            all(
                Some(Order::OldestFirst),
                &(0..=ROWS_MAX as u64)
                    .map(|it| at(begin + it * 1000))
                    .chain([at(begin)])
                    .collect::<Vec<_>>()
            ),
            Err(CollectError::OutOfOrder { .. })
        ));
    }

    proptest! {
        /// Each row goes out once, whichever way a file goes and however it is cut, and its number tells its time and
        /// its place among rows of that time.
        #[test]
        fn rows_have_the_same_numbers_in_every_file(
            steps in prop::collection::vec(0_u64..4, 1..60),
            second in prop::sample::select(vec![1_u64, 1_000_000, 40_000_000, 4_000_000_000]),
        ) {
            let mut now = 1_700_000_000_000_000;
            let times: Vec<Trade> = steps.iter().enumerate().map(|(n, step)| {
                now += step * second;
                Trade { quantity: n as i128, ..at(now) }
            }).collect();
            let sent = |order, trades: &[Trade], enough| {
                let mut collector = Collector { enough, ..Collector::new(Some(order)) };
                let mut batches = Vec::new();
                for trade in trades {
                    batches.extend(collector.add(trade.clone()).unwrap());
                    collector.enough = collector.rows + enough;
                }
                batches.extend(collector.end().unwrap());
                let bytes = batches.iter().map(|batch| encode(batch));
                let groups: Vec<Group> = bytes.flat_map(|it| decode(&it).unwrap()).collect();
                let mut rows: Vec<Trade> = groups.iter().flat_map(|it| it.trades.clone()).collect();
                rows.sort_by_key(|it| it.id);
                let mut covers: Vec<IdSpan> = groups.into_iter().flat_map(|it| it.covers).collect();
                covers.sort_by_key(|it| it.first);
                assert!(covers.windows(2).all(|it| it[0].last < it[1].first), "times are covered once");
                rows
            };
            let whole = sent(Order::OldestFirst, &times, 1_000);
            prop_assert_eq!(whole.iter().map(|it| it.quantity).collect::<Vec<_>>(), (0..times.len() as i128).collect::<Vec<_>>());
            prop_assert_eq!(&sent(Order::OldestFirst, &times, 7), &whole);
            let back: Vec<Trade> = times.into_iter().rev().collect();
            prop_assert_eq!(&sent(Order::NewestFirst, &back, 7), &whole);
        }
    }
}
