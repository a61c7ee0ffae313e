//! Groups a file's trades by source, and gives them ids.
//!
//! Rows without ids are compared by time, so all rows of one second of a source go into the same group.

use super::batch::{Group, ROWS_MAX};
use super::source::VenueName;
use crate::tables::trades::synthetic_ids::synthetic_id_at;
use crate::tables::trades::{TableTrade, TradeColumns, id_spans};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::IdSpan;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem::{replace, take};

/// How far out of time order a file's rows may be. Programs that record trades write them in order of arrival.
const REORDER_WINDOW_US: Micros = Micros::MINUTE;
/// The maximum number of rows that are buffered for reordering.
const BUFFERED_ROWS_MAX: usize = 10 * ROWS_MAX;
/// The maximum number of ranges of consecutive trade ids. It is limited because the table's log entry lists every
/// range.
const ID_RUNS_MAX: usize = 2_000;
/// A file may repeat a trade a few times, but a large batch with more than this many copies per trade on average is
/// rejected.
const COPIES_PER_TRADE_MAX: usize = 1_000;

type SourceKey = (Cow<'static, str>, Symbol);

/// The reason why a file's rows cannot be given unique ids.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CollectError {
    #[error("{at} is more than a minute out of order: sort the file by time")]
    OutOfOrder { at: WallTime },
    #[error("too many rows have about the time {at}: is that column their time?")]
    TooDense { at: WallTime },
    #[error("nearly all rows of {source_name} repeat an earlier row")]
    Repetitive { source_name: String },
    #[error(
        "two different trades of {source_name} have the id {id}; --without-ids identifies them by time"
    )]
    SameId { source_name: String, id: TradeId },
    #[error(
        "the ids of {source_name} have too many gaps to identify trades; --without-ids identifies them by time"
    )]
    Sparse { source_name: String },
}

/// The time order of the rows in a file without ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RowOrder {
    OldestFirst,
    NewestFirst,
}

/// Detects the time order of a file without ids.
#[derive(Default)]
struct OrderDetector {
    /// The time of the first row that contradicts oldest-first order, and of the first that contradicts newest-first.
    first_out_of_order_us: [Option<Micros>; 2],
}

/// The time range of one source's rows read so far, and how closely those rows are spaced.
struct SourceTimes {
    oldest_us: Micros,
    newest_us: Micros,
    /// For each entry of [`DENSITY_LIMITS`], a reference time and the number of consecutive rows within that entry's
    /// time span of the reference time.
    densities: [(Micros, usize); 2],
}

/// Pairs of a time span and the maximum number of rows that a [`Collector`] accepts within it.
const DENSITY_LIMITS: [(Micros, usize); 2] =
    [(Micros::SECOND, ROWS_MAX), (REORDER_WINDOW_US, BUFFERED_ROWS_MAX)];

impl OrderDetector {
    /// Adds a row, and fails as soon as the file cannot be imported.
    fn add(&mut self, of_source: &mut SourceTimes, at: Micros) -> Result<(), CollectError> {
        let SourceTimes { oldest_us: oldest, newest_us: newest, densities } = of_source;
        for ((near, rows), (span, most)) in densities.iter_mut().zip(DENSITY_LIMITS) {
            let distance = (at / Micros::SECOND).abs_diff(*near / Micros::SECOND);
            (*near, *rows) =
                if distance < span / Micros::SECOND { (*near, *rows + 1) } else { (at, 1) };
            if *rows > most {
                return Err(CollectError::TooDense { at: at.wall() });
            }
        }
        (*oldest, *newest) = (at.min(*oldest), at.max(*newest));
        let [behind, before] = &mut self.first_out_of_order_us;
        if *newest - at > REORDER_WINDOW_US {
            behind.get_or_insert(at);
        }
        if at - *oldest > REORDER_WINDOW_US {
            before.get_or_insert(at);
        }
        match self.first_out_of_order_us {
            [Some(at), Some(_)] => Err(CollectError::OutOfOrder { at: at.wall() }),
            _ => Ok(()),
        }
    }

    /// Returns `None` while each source's rows lie within [`REORDER_WINDOW_US`], and so fit either order.
    fn order(&self) -> Option<RowOrder> {
        match self.first_out_of_order_us {
            [None, None] => None,
            [None, Some(_)] => Some(RowOrder::OldestFirst),
            [Some(_), _] => Some(RowOrder::NewestFirst),
        }
    }
}

/// The ranges of consecutive trade ids in an import, by source. They reveal an id that is used for trades at different
/// times, as happens when ids restart each day.
#[derive(Default)]
pub struct IdRuns(BTreeMap<String, Vec<IdRun>>);

#[derive(Clone, Copy)]
struct IdRun {
    ids: IdSpan,
    first_us: Micros,
    last_us: Micros,
}

impl IdRuns {
    pub fn add(&mut self, group: &Group) {
        let runs = self.0.entry(group.source()).or_default();
        let mut times_us = group.trades.times_us().iter().copied();
        for ids in id_spans(group.trades.ids()) {
            let times = times_us.by_ref().take((ids.last - ids.first) as usize + 1);
            let (first_us, last_us) =
                times.fold((Micros::MAX, Micros::ZERO), |(a, b), it| (a.min(it), b.max(it)));
            runs.push(IdRun { ids, first_us, last_us });
        }
    }

    pub fn check(&mut self) -> Result<(), CollectError> {
        for (source, runs) in &mut self.0 {
            runs.sort_by_key(|run| run.ids.first);
            let mut furthest: Option<IdRun> = None;
            for run in runs.iter() {
                let is_apart = |it: &IdRun| {
                    it.last_us + Micros::SECOND < run.first_us
                        || run.last_us + Micros::SECOND < it.first_us
                };
                if furthest.is_some_and(|it| it.ids.last >= run.ids.first && is_apart(&it)) {
                    let (source_name, id) = (source.clone(), TradeId(run.ids.first));
                    return Err(CollectError::SameId { source_name, id });
                }
                furthest = furthest.filter(|it| it.ids.last > run.ids.last).or(Some(*run));
            }
        }
        Ok(())
    }
}

/// Collects the rows of one file into groups of at most [`ROWS_MAX`].
#[derive(Default)]
pub struct Collector {
    /// `None` if the rows have venue ids, which makes their order irrelevant.
    order_detector: Option<OrderDetector>,
    buffers: Vec<SourceBuffer>,
    buffer_indexes: BTreeMap<SourceKey, usize>,
    /// The index of the previous row's buffer, which most rows share.
    current: usize,
    buffered_rows: usize,
    /// The number of buffered rows at which groups are produced.
    flush_threshold: usize,
    /// For each source, the number of rows that were dropped as exact repeats of an earlier row with the same id.
    pub repeated_rows: BTreeMap<String, u64>,
}

struct SourceBuffer {
    source: SourceKey,
    /// The buffered trades, in file order.
    trades: TradeColumns,
    times: SourceTimes,
    /// The time of the last row that was put into a group, in seconds since 1970.
    last_sent_second: Option<u64>,
}

impl Collector {
    pub fn new(has_ids: bool) -> Self {
        let order_detector = (!has_ids).then(OrderDetector::default);
        Self { order_detector, flush_threshold: ROWS_MAX, ..Self::default() }
    }

    /// Adds a row, and returns groups once enough rows are buffered. Fails as soon as the file cannot be imported.
    pub fn add(&mut self, trade: &TableTrade) -> Result<Vec<Group>, CollectError> {
        self.select_buffer(trade);
        let (buffer, at) = (&mut self.buffers[self.current], trade.at_us.wall());
        if let Some(detector) = &mut self.order_detector {
            detector.add(&mut buffer.times, trade.at_us)?;
            let second = trade.at_us / Micros::SECOND;
            let is_late = |sent: u64| match detector.order() {
                Some(RowOrder::NewestFirst) => second >= sent,
                _ => second <= sent,
            };
            if buffer.last_sent_second.is_some_and(is_late) {
                return Err(CollectError::OutOfOrder { at });
            }
        }
        buffer.trades.push(trade.into());
        self.buffered_rows += 1;
        if self.buffered_rows < self.flush_threshold {
            return Ok(Vec::new());
        }
        let groups = self.flush(false)?;
        if self.buffered_rows >= BUFFERED_ROWS_MAX {
            return Err(CollectError::TooDense { at });
        }
        self.flush_threshold = ROWS_MAX.max(self.buffered_rows * 2);
        Ok(groups)
    }

    /// Returns the remaining groups.
    pub fn finish(&mut self) -> Result<Vec<Group>, CollectError> {
        self.flush(true)
    }

    fn select_buffer(&mut self, &TableTrade { ref venue, ref symbol, at_us, .. }: &TableTrade) {
        let is_own = |it: &SourceBuffer| (&it.source.0, &it.source.1) == (venue, symbol);
        if self.buffers.get(self.current).is_some_and(is_own) {
            return;
        }
        let index = self.buffer_indexes.entry((venue.clone(), symbol.clone()));
        self.current = *index.or_insert_with_key(|source| {
            let times =
                SourceTimes { oldest_us: at_us, newest_us: at_us, densities: [(at_us, 0); 2] };
            let (source, trades) = (source.clone(), TradeColumns::default());
            self.buffers.push(SourceBuffer { source, trades, times, last_sent_second: None });
            self.buffers.len() - 1
        });
    }

    fn flush(&mut self, is_end: bool) -> Result<Vec<Group>, CollectError> {
        let mut groups = Vec::new();
        for index in self.buffer_indexes.values() {
            let buffer = &mut self.buffers[*index];
            let trades = match self.order_detector.as_ref().map(OrderDetector::order) {
                // No second is complete before the order is known.
                Some(None) if !is_end => continue,
                Some(order) => buffer.take_ready(order.unwrap_or(RowOrder::OldestFirst), is_end),
                None => {
                    let source_name = format!("{}:{}", buffer.source.0, buffer.source.1);
                    let count = buffer.trades.len();
                    let trades = sort_and_deduplicate(take(&mut buffer.trades), &source_name)?;
                    if count > ROWS_MAX / 2 && count > trades.len() * COPIES_PER_TRADE_MAX {
                        return Err(CollectError::Repetitive { source_name });
                    }
                    *self.repeated_rows.entry(source_name).or_default() +=
                        (count - trades.len()) as u64;
                    trades
                }
            };
            add_groups(&mut groups, &buffer.source, trades, self.order_detector.is_some())?;
        }
        self.buffered_rows = self.buffers.iter().map(|buffer| buffer.trades.len()).sum();
        Ok(groups)
    }
}

/// Splits one source's rows, which are sorted by id, into groups that fit a batch.
fn add_groups(
    groups: &mut Vec<Group>,
    (venue, symbol): &SourceKey,
    mut trades: TradeColumns,
    has_synthetic_ids: bool,
) -> Result<(), CollectError> {
    let group_of = |trades| Group::of(&VenueName::parse_canonical(venue)?, symbol, trades);
    while let Some(&beyond_us) = trades.times_us.get(ROWS_MAX) {
        let count = match has_synthetic_ids {
            true => trades
                .times_us
                .partition_point(|it| it / Micros::SECOND < beyond_us / Micros::SECOND),
            false => ROWS_MAX,
        };
        if count == 0 {
            return Err(CollectError::TooDense { at: beyond_us.wall() });
        }
        let rest = trades.split_off(count);
        groups.extend(group_of(replace(&mut trades, rest)));
    }
    groups.extend(group_of(trades));
    Ok(())
}

/// Sorts rows by id and drops exact repeats.
fn sort_and_deduplicate(
    mut trades: TradeColumns,
    source: &str,
) -> Result<TradeColumns, CollectError> {
    let repeated_id =
        |ids: &[TradeId]| ids.windows(2).find(|pair| pair[0] == pair[1]).map(|it| it[0]);
    trades.sort_by_id();
    if repeated_id(&trades.ids).is_some() {
        trades.edit(Vec::dedup);
        if let Some(id) = repeated_id(&trades.ids) {
            return Err(CollectError::SameId { source_name: source.to_owned(), id });
        }
    }
    if id_spans(&trades.ids).count() > ID_RUNS_MAX {
        return Err(CollectError::Sparse { source_name: source.to_owned() });
    }
    Ok(trades)
}

impl SourceBuffer {
    /// Removes and returns the rows of every second for which the file can have no further rows. The rows are returned
    /// oldest first, each with a synthetic id derived from its time.
    fn take_ready(&mut self, order: RowOrder, is_end: bool) -> TradeColumns {
        if order == RowOrder::NewestFirst || !self.trades.times_us.is_sorted() {
            self.trades.edit(|rows| {
                // Reverse first, so that the stable sort leaves rows with equal times in chronological order.
                if order == RowOrder::NewestFirst {
                    rows.reverse();
                }
                rows.sort_by_key(|trade| trade.at_us);
            });
        }
        let (times_us, second_of) =
            (&self.trades.times_us, |at_us: &Micros| at_us / Micros::SECOND);
        let Some((oldest, newest)) =
            times_us.first().map(second_of).zip(times_us.last().map(second_of))
        else {
            return TradeColumns::default();
        };
        let late = REORDER_WINDOW_US / Micros::SECOND;
        let mut ready = match order {
            _ if is_end => take(&mut self.trades),
            RowOrder::OldestFirst => {
                let end = times_us.partition_point(|it| second_of(it) + late < newest);
                let rest = self.trades.split_off(end);
                replace(&mut self.trades, rest)
            }
            RowOrder::NewestFirst => {
                let start = times_us.partition_point(|it| second_of(it) <= oldest + late);
                let ready = self.trades.split_off(start);
                self.trades.edit(|rows| rows.reverse());
                ready
            }
        };
        let mut next = TradeId::ZERO;
        for (id, at_us) in ready.ids.iter_mut().zip(&ready.times_us) {
            *id = synthetic_id_at(*at_us).max(next);
            next = *id + 1;
        }
        let edge = match order {
            RowOrder::OldestFirst => ready.times_us.last(),
            RowOrder::NewestFirst => ready.times_us.first(),
        };
        self.last_sent_second = edge.map(second_of).or(self.last_sent_second);
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::batch::{decode, encode};
    use crate::tables::trades::tests::trade;
    use proptest::prelude::*;

    const START_US: Micros = Micros::secs(1700000000);

    fn at(at_us: Micros) -> TableTrade {
        TableTrade { id: TradeId::ZERO, at_us, quantity: i128::from(at_us.0), ..trade(0) }
    }

    fn collect_groups(has_ids: bool, trades: &[TableTrade]) -> Result<Vec<Group>, CollectError> {
        let (mut collector, mut groups) = (Collector::new(has_ids), Vec::new());
        for trade in trades {
            groups.extend(collector.add(trade)?);
        }
        groups.extend(collector.finish()?);
        let sent: usize = groups.iter().map(|group| group.trades.len()).sum();
        assert_eq!(
            sent as u64 + collector.repeated_rows.values().sum::<u64>(),
            trades.len() as u64
        );
        Ok(groups)
    }

    #[test]
    fn conflicting_or_sparse_ids_are_rejected() {
        let of = |ids: &[u64]| ids.iter().map(|id| trade(*id)).collect::<Vec<_>>();
        let groups = collect_groups(true, &of(&[3, 1, 2, 2])).unwrap();
        assert_eq!(
            groups[0].trades,
            of(&[1, 2, 3]).iter().collect(),
            "a repeated row is one trade"
        );
        let mut other = of(&[3, 1, 3]);
        other[2].price += 1;
        assert!(matches!(
            collect_groups(true, &other),
            Err(CollectError::SameId { id: TradeId(3), .. })
        ));
        let sparse: Vec<u64> = (0..2 * ID_RUNS_MAX as u64).map(|id| id * 2).collect();
        assert!(matches!(collect_groups(true, &of(&sparse)), Err(CollectError::Sparse { .. })));

        let (mut runs, mut day) = (IdRuns::default(), groups[0].clone());
        runs.add(&day);
        runs.add(&day);
        assert_eq!(runs.check(), Ok(()), "the same file twice");
        day.trades.times_us.iter_mut().for_each(|at_us| *at_us += Micros::DAY);
        runs.add(&day);
        assert!(matches!(runs.check(), Err(CollectError::SameId { id: TradeId(1), .. })));
    }

    #[test]
    fn endless_equal_rows_are_refused_early() {
        let refused_at = |apart_us: Micros| {
            let mut collector = Collector::new(false);
            (0..2 * BUFFERED_ROWS_MAX)
                .find(|n| collector.add(&at(START_US + *n as u64 % 2 * apart_us)).is_err())
        };
        assert_eq!(refused_at(Micros::ZERO), Some(ROWS_MAX));
        assert_eq!(refused_at(30 * Micros::SECOND), Some(BUFFERED_ROWS_MAX));
        assert_eq!(refused_at(Micros::DAY), Some(2));
        let numbered = vec![trade(1); ROWS_MAX];
        assert!(matches!(collect_groups(true, &numbered), Err(CollectError::Repetitive { .. })));
    }

    #[test]
    fn a_second_is_never_split_between_groups() {
        let mut rows: Vec<TableTrade> =
            (0..2 * ROWS_MAX as u64).map(|it| at(START_US + it / 7_000 * Micros::SECOND)).collect();
        let groups = collect_groups(false, &rows).unwrap();
        assert!(groups.len() > 2 && groups[..2].iter().all(|it| it.trades.len() % 7_000 == 0));
        rows.iter_mut().zip(0..).for_each(|(row, n)| row.at_us = START_US + Micros(n * 1_000));
        rows.push(at(START_US));
        let unordered = collect_groups(false, &rows);
        assert!(matches!(unordered, Err(CollectError::OutOfOrder { .. })));
    }

    proptest! {
        #[test]
        fn rows_have_the_same_ids_in_either_order_and_in_any_groups(
            steps in prop::collection::vec(0_u64..4, 1..60),
            second in prop::sample::select(vec![1_u64, 1_000_000, 40_000_000, 4_000_000_000]),
        ) {
            let mut now = START_US;
            let times: Vec<TableTrade> = steps.iter().enumerate().map(|(n, step)| {
                now += Micros(step * second);
                TableTrade { quantity: n as i128, ..at(now) }
            }).collect();
            let sent = |trades: &[TableTrade], enough| {
                let mut collector = Collector { flush_threshold: enough, ..Collector::new(false) };
                let mut groups = Vec::new();
                for trade in trades {
                    groups.extend(collector.add(trade).unwrap());
                    collector.flush_threshold = collector.buffered_rows + enough;
                }
                groups.extend(collector.finish().unwrap());
                let groups = groups.chunks(1).flat_map(|batch| decode(&encode(batch)).unwrap());
                let mut rows: Vec<_> = groups.flat_map(|it| it.trades.iter().collect::<Vec<_>>()).collect();
                rows.sort_by_key(|it| it.id);
                rows
            };
            let whole = sent(&times, 1_000);
            prop_assert_eq!(whole.iter().map(|it| it.quantity).collect::<Vec<_>>(), (0..times.len() as i128).collect::<Vec<_>>());
            prop_assert_eq!(&sent(&times, 7), &whole);
            // The rows of a shorter time are taken to be oldest first.
            if now - times[0].at_us > REORDER_WINDOW_US {
                let back: Vec<TableTrade> = times.into_iter().rev().collect();
                prop_assert_eq!(&sent(&back, 7), &whole);
            }
        }
    }
}
