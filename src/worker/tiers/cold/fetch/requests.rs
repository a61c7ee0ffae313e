//! Sends one round of requests to a venue, and gathers the responses into batches for the tables.

use super::needs::minutes;
use crate::ingest::candles::{CandleRequest, UnusableCandle, VenueCandle};
use crate::ingest::history::{HistoryError, TradeHistory, TradeWalk};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::{Source, Trade};
use crate::ingest::rest::{Priority, RestError};
use crate::tiers::cold::to_table_trade;
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::import::candle_batch::{CandleGroup, check_candle};
use cryptorun_archive::import::source::VenueName;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The requests in flight per venue. It fills the venues' budgets at a round trip of up to a second.
const IN_FLIGHT_MAX: usize = 8;
/// A round sends no further request once it has this many rows. With those in flight, they fit one batch.
const ROWS_MAX: usize = 40_000;
/// The maximum number of requests in a round, each of which may add a group to the batch.
const REQUESTS_MAX: usize = 1_000;
/// A round ends after this many consecutive outages, instead of failing once for every pair.
const OUTAGES_MAX: usize = 8;
/// How long a round waits for its last responses. More urgent requests can delay them without limit.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(15);

/// One request.
#[derive(Clone)]
pub(super) struct Task {
    pub source: Source,
    pub work: Work,
    pub priority: Priority,
}

#[derive(Clone)]
pub(super) enum Work {
    /// The candles of the `wanted` minutes, which fit one page.
    Candles { interval: Interval, wanted: MinuteSet },
    /// The next page of `walk`, without the trades in `stored`.
    Trades { walk: TradeWalk, stored: IdSet },
}

#[derive(Default)]
pub(super) struct Response {
    /// The wanted minutes that have no candle besides `candles`.
    pub covers: MinuteSet,
    /// The minute before which the venue has no candle, if some wanted minutes are earlier.
    pub listed_from: Option<Minute>,
    /// The first wanted candle that was left out as unusable.
    pub unusable: Option<UnusableCandle>,
    candles: Vec<TableCandle>,
    trades: Vec<Trade>,
}

/// The finished requests of a round in their order, with each walk advanced.
pub(super) struct Round(pub Vec<(Task, Result<Response, HistoryError>)>);

impl Task {
    pub fn interval(&self) -> Option<Interval> {
        match self.work {
            Work::Candles { interval, .. } => Some(interval),
            Work::Trades { .. } => None,
        }
    }

    async fn send(mut self, history: &dyn TradeHistory) -> (Self, Result<Response, HistoryError>) {
        let result = match &mut self.work {
            Work::Candles { interval, wanted } => {
                fetch_candles(history, &self.source, (*interval, wanted), self.priority).await
            }
            Work::Trades { walk, stored } => {
                let trades = history.walk_trades(&self.source, walk, stored).await;
                trades.map(|trades| Response { trades, ..Response::default() })
            }
        };
        (self, result)
    }
}

impl Response {
    fn rows(&self) -> usize {
        self.candles.len() + self.trades.len()
    }
}

impl Round {
    /// Sends `tasks` in order until `deadline`, one at a time for each source.
    pub async fn run(history: &dyn TradeHistory, tasks: Vec<Task>, deadline: Instant) -> Self {
        let (mut queue, mut in_flight) = (VecDeque::from(tasks), FuturesUnordered::new());
        let (mut busy, mut finished) = (BTreeSet::new(), Vec::new());
        let (mut rows, mut outages) = (0, 0);
        loop {
            while busy.len() < IN_FLIGHT_MAX
                && rows < ROWS_MAX
                && finished.len() < REQUESTS_MAX
                && Instant::now() < deadline
                && let Some(at) = queue.iter().position(|it| !busy.contains(&it.source))
                && let Some(task) = queue.remove(at)
            {
                busy.insert(task.source.clone());
                in_flight.push(task.send(history));
            }
            let next = timeout_at(deadline + LAST_RESPONSES_TIMEOUT, in_flight.next()).await;
            let Ok(Some((task, result))) = next else { return Self(finished) };
            busy.remove(&task.source);
            outages = if result.as_ref().is_err_and(HistoryError::is_temporary) {
                outages + 1
            } else {
                0
            };
            rows += result.as_ref().map_or(0, Response::rows);
            match (&task.work, &result) {
                (_, Err(HistoryError::Rest(RestError::RateLimited { .. }))) => queue.clear(),
                _ if outages >= OUTAGES_MAX => queue.clear(),
                (Work::Trades { walk, .. }, Ok(_)) if !walk.is_done() => {
                    queue.push_front(task.clone())
                }
                (_, Err(_) | Ok(Response { listed_from: Some(_), .. })) => {
                    queue.retain(|it| it.source != task.source || it.interval() != task.interval());
                }
                (_, Ok(_)) => {}
            }
            finished.push((task, result));
        }
    }

    /// Returns whether the responses of both rounds fit one batch.
    pub fn has_room_for(&self, other: &Self) -> bool {
        let responses =
            self.0.iter().chain(&other.0).filter_map(|(_, result)| result.as_ref().ok());
        self.0.len() + other.0.len() <= REQUESTS_MAX
            && responses.map(Response::rows).sum::<usize>() <= ROWS_MAX
    }

    /// Moves the fetched candles into one group per source and interval.
    pub fn take_candles(&mut self) -> Vec<CandleGroup> {
        let mut all = BTreeMap::<(&Source, Interval), (MinuteSet, Vec<TableCandle>)>::new();
        for (task, result) in &mut self.0 {
            if let (Some(interval), Ok(response)) = (task.interval(), result)
                && !response.covers.is_empty()
            {
                let (covers, rows) = all.entry((&task.source, interval)).or_default();
                covers.insert_all(&response.covers);
                rows.append(&mut response.candles);
            }
        }
        let mut groups = Vec::new();
        for ((source, interval), (covers, mut rows)) in all {
            rows.sort_by_key(|it| it.open_us);
            let covers = covers.ranges().map(|it| it.first.start()..it.last.end());
            let (venue, symbol) = (source.venue.to_string(), source.symbol.clone());
            groups.push(CandleGroup { venue, symbol, interval, covers: covers.collect(), rows });
        }
        groups
    }

    /// Moves the fetched trades into one group per source.
    pub fn take_trades(&mut self) -> Vec<Group> {
        let mut all = BTreeMap::<&Source, Vec<_>>::new();
        for (task, result) in &mut self.0 {
            for trade in result.iter_mut().flat_map(|it| it.trades.drain(..)) {
                all.entry(&task.source).or_default().push(to_table_trade(&trade));
            }
        }
        let groups = all.into_iter().filter_map(|(source, mut trades)| {
            trades.sort_by_key(|it| it.id);
            let (venue, symbol) =
                (VenueName::parse_canonical(source.venue.as_str())?, source.symbol.clone());
            let trades = trades.iter().collect();
            Some(Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades })
        });
        groups.collect()
    }
}

async fn fetch_candles(
    history: &dyn TradeHistory,
    source: &Source,
    (interval, wanted): (Interval, &MinuteSet),
    priority: Priority,
) -> Result<Response, HistoryError> {
    let Some((first, last)) = wanted.first().zip(wanted.last()) else {
        return Ok(Response::default());
    };
    let times_us = first.start()..last.end();
    let request = CandleRequest { minutes: interval.minutes(), times_us };
    let page = history.candles(source, request, priority).await?;
    let (mut covers, mut unusable) = (wanted.within(&page.covered_minutes), page.unusable);
    let mut candles: Vec<_> =
        page.candles.into_iter().map(|it| to_table_candle(source, it)).collect();
    candles.retain(|it| covers.contains(it.open_us.minute()));
    // A candle that the table refuses would fail the batch of all other pairs too.
    for bad in candles.extract_if(.., |it| check_candle(it, interval, Micros::MAX).is_err()) {
        let first = bad.open_us.minute();
        covers = covers.without(&minutes(first..first + interval.minutes()));
        let (at, fault) = (bad.open_us.wall(), "its numbers do not fit the table");
        unusable.get_or_insert(UnusableCandle { at, fault });
    }
    let listed_from = page.offered_from_us.map(|at_us| at_us.minute());
    Ok(Response { covers, listed_from, unusable, candles, trades: Vec::new() })
}

fn to_table_candle(source: &Source, candle: VenueCandle) -> TableCandle {
    TableCandle {
        venue: source.venue.as_str().into(),
        symbol: source.symbol.clone(),
        open_us: candle.open_us,
        open: candle.open,
        high: candle.high,
        low: candle.low,
        close: candle.close,
        volume: candle.volume,
        quote_volume: candle.quote_volume,
        trades: candle.trades,
        taker_buy_volume: candle.taker_buy_volume,
        origin: CandleOrigin::Venue,
        complete: true,
        revision: 0,
    }
}
