//! Computes the latest factors of every live source.

use super::QueryError;
use super::candles::{CandleReader, LiveSource};
use cryptorun_archive::export::IntervalCandle;
use cryptorun_archive::factors::{self, FactorInput, WINDOW_HOURS};
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::scan::Selection;
use cryptorun_core::types::quality::{Quality, UnprovenReason};
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

/// Factors older than this are marked incomplete. The limit is the sum of one minute, the time allowed for late trades,
/// the longest batch interval and a margin.
const AS_OF_AGE_MAX: Millis = Millis::secs(150);
/// For a pair that rarely trades, how far before the factors' window of hourly candles to search for the last price.
const PRICE_LOOKBACK_US: u64 = 30 * 24 * 3_600_000_000;
const TRADING: &str = "trading";

/// A source's factors, computed at one position of the warm log.
#[derive(Clone)]
pub struct Factors {
    row: FactorRow,
    /// The time up to which all the source's trades are known to be stored. For a pair that is trading, this is at most
    /// a minute after `row.as_of`, because later trades are not in a closed candle yet.
    pub proven_to: WallTime,
}

impl Factors {
    /// Returns whether the source's trades are still being recorded and the venue has not halted trading in the pair.
    pub fn is_trading(&self) -> bool {
        self.row.status == TRADING
    }

    /// Returns the row as of `now`. Factors older than [`AS_OF_AGE_MAX`] are marked incomplete.
    pub fn row_at(&self, now: WallTime) -> FactorRow {
        let mut row = FactorRow { staleness: now.since(self.proven_to), ..self.row.clone() };
        if now.since(row.as_of) > AS_OF_AGE_MAX {
            let reason =
                format!("{}: as_of", UnprovenReason::reason(Some(UnprovenReason::Overdue)));
            row.reason =
                if row.reason.is_empty() { reason } else { format!("{reason}; {}", row.reason) };
            (row.complete, row.quality) = (false, row.quality.max(Some(Quality::Unknown)));
        }
        row
    }

    pub fn source(&self) -> (&str, &str) {
        (&self.row.venue, &self.row.symbol)
    }
}

/// Returns the factors by venue and symbol.
pub fn compute_latest(reader: &CandleReader) -> Result<Vec<Factors>, QueryError> {
    let mut by_time = BTreeMap::<u64, Vec<&LiveSource>>::new();
    for live in &reader.live_sources {
        by_time
            .entry(live.timeline.last_time_with_known_data(live.closed_to_us))
            .or_default()
            .push(live);
    }
    let mut rows = Vec::new();
    for (as_of_us, sources) in by_time {
        let end = Interval::Hour.floor(as_of_us);
        let start = end.saturating_sub(WINDOW_HOURS * Interval::Hour.micros());
        let hours = reader.read(Interval::Hour, &selection(sources.iter()).during(start..end))?;
        let mut minutes = Vec::new();
        for at_us in factors::reference_times(as_of_us) {
            let of_hour = selection(sources.iter()).during(Interval::Hour.floor(at_us)..at_us);
            minutes.extend(last_candle_per_source(&reader.read(Interval::Minute, &of_hour)?));
        }
        minutes.sort_by(|a, b| a.candle.sort_key().cmp(&b.candle.sort_key()));
        let oldest_us = Interval::Hour.floor(factors::reference_times(as_of_us).min().unwrap_or(0));
        let lacks_price = |source: &&&LiveSource| {
            let first = source.rows_in(&hours, |it| &it.candle).first();
            first.is_none_or(|it| it.candle.open_us >= oldest_us)
        };
        let earlier = match sources.iter().any(|it| lacks_price(&it)) {
            true => {
                let before = selection(sources.iter().filter(lacks_price))
                    .during(start.saturating_sub(PRICE_LOOKBACK_US)..start);
                last_candle_per_source(&reader.read(Interval::Hour, &before)?).collect()
            }
            false => Vec::new(),
        };
        for source in sources {
            let [hours, earlier, minutes] =
                [&hours, &earlier, &minutes].map(|rows| source.rows_in(rows, |it| &it.candle));
            let gap_doubt = |times, is_linked| source.timeline.unproven_reason(times, is_linked);
            let input = FactorInput {
                as_of_us,
                hours,
                earlier_candle: earlier.last(),
                minutes,
                gap_unproven_reason: &gap_doubt,
            };
            rows.extend(factors::compute(&input).map(|row| with_status(row, source)));
        }
    }
    rows.sort_by(|a, b| a.source().cmp(&b.source()));
    Ok(rows)
}

fn with_status(row: FactorRow, LiveSource { timeline, .. }: &LiveSource) -> Factors {
    let status = match timeline.proof {
        Some(proof) if proof.is_halted => "halted",
        Some(_) => TRADING,
        None => "unfollowed",
    };
    let mut proven_to = timeline.proven_to().unwrap_or_default();
    if status == TRADING {
        proven_to = proven_to.min(row.as_of + Millis::mins(1));
    }
    let complete = row.complete && status == TRADING;
    Factors { row: FactorRow { complete, status: status.to_owned(), ..row }, proven_to }
}

fn selection<'a>(sources: impl Iterator<Item = &'a &'a LiveSource>) -> Selection {
    let (venues, symbols) =
        sources.map(|it| (it.source.venue.to_string(), it.source.symbol.clone())).unzip();
    Selection { venues, symbols, ..Selection::everything() }
}

fn last_candle_per_source(rows: &[IntervalCandle]) -> impl Iterator<Item = IntervalCandle> {
    rows.chunk_by(|a, b| a.candle.has_same_source(&b.candle)).filter_map(|it| it.last().cloned())
}
