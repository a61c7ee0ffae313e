//! Computes a batch of factor rows: prepares each source's hours once, and reads all shorter candles together.

use super::Memberships;
use super::breaks::{BreakFinder, has_suspicious};
use super::fine::{FineCandles, Lookups};
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView, selection_of};
use cryptorun_archive::factors::{self, Bars, FactorInput, NearbyCandles, WINDOW_HOURS};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::DataVerdict;
use std::ops::Range;

/// The time before `as_of`'s hour whose hourly candles the factors use.
pub const WINDOW_US: Micros = Micros::hours(WINDOW_HOURS);
/// For a pair that rarely trades, how far before that window to search for the last price.
pub const PRICE_LOOKBACK_US: Micros = Micros::days(30);

/// The rows that are wanted of one source.
pub struct SourceRequest<'a> {
    pub source: SourceView<'a>,
    /// Each row's `as_of`, in ascending order.
    pub times_us: Vec<Micros>,
    /// The source's hourly candles, from the window of the first row on.
    pub hours: &'a [IntervalCandle],
}

/// A row with the verdict of its price, or `None` if the source had no price then.
pub type ComputedRow = Option<(FactorRow, DataVerdict)>;

/// Returns the hours whose candles are needed for the rows of `first_us..=last_us`.
pub fn window_of(first_us: Micros, last_us: Micros) -> Range<Micros> {
    Interval::Hour.floor(first_us).saturating_sub(WINDOW_US)..Interval::Hour.floor(last_us)
}

/// Returns the rows of each request.
pub fn compute<'a>(
    reader: &'a CandleReader,
    members: &'a Memberships<'a>,
    requests: &[SourceRequest<'a>],
) -> Result<Vec<Vec<ComputedRow>>, QueryError> {
    let earlier = read_earlier_hours(reader, requests)?;
    let (mut fine, mut lookups) = (FineCandles::default(), Vec::new());
    for request @ SourceRequest { source, times_us, .. } in requests {
        let spacing_us = times_us.get(1).map_or(Micros::MAX, |it| *it - times_us[0]);
        let look_up = |as_of_us: &Micros| {
            let (window, before) = request.window(*as_of_us, &earlier);
            fine.request(reader, *source, *as_of_us, window.last().or(before), spacing_us)
        };
        lookups.push(times_us.iter().map(look_up).collect::<Result<Vec<_>, _>>()?);
    }
    fine.read(reader)?;
    let mut finder = BreakFinder::new(reader, members);
    for (request, lookups) in requests.iter().zip(&lookups) {
        // With an earlier candle, the first hour needs other minutes.
        if let Some((as_of_us, lookups)) = request.times_us.last().zip(lookups.last())
            && let (window, None) = request.window(*as_of_us, &earlier)
        {
            let latest = fine.nearby(request.source, lookups)[0].ended_by(*as_of_us).last();
            let in_hour = latest.filter(|it| it.candle.open_us >= Interval::Hour.floor(*as_of_us));
            finder.announce(request.source, window, in_hour);
        }
    }
    let rows = |(request, lookups): (&SourceRequest<'_>, &Vec<_>)| {
        request.compute(reader, &earlier, (&fine, lookups), &mut finder)
    };
    requests.iter().zip(&lookups).map(rows).collect()
}

/// Reads the hours before the windows, for the sources that need them for the starting price of a return.
fn read_earlier_hours(
    reader: &CandleReader,
    requests: &[SourceRequest<'_>],
) -> Result<Vec<IntervalCandle>, QueryError> {
    let (mut lacking, mut starts) = (Vec::new(), Vec::new());
    for SourceRequest { source, times_us, hours } in requests {
        let Some(&first_us) = times_us.first() else { continue };
        let start = window_of(first_us, first_us).start;
        if lacks_oldest_price(hours, first_us)
            && reader.first_time(*source, Interval::Hour).is_some_and(|it| it < start)
        {
            lacking.push(*source);
            starts.push(start);
        }
    }
    let Some((first, last)) = starts.iter().min().zip(starts.iter().max()) else {
        return Ok(Vec::new());
    };
    reader.read(
        Interval::Hour,
        &selection_of(lacking, first.saturating_sub(PRICE_LOOKBACK_US)..*last),
    )
}

fn lacks_oldest_price(hours: &[IntervalCandle], as_of_us: Micros) -> bool {
    let [.., oldest_us] = factors::reference_times(as_of_us);
    hours.first().is_none_or(|it| it.candle.open_us >= Interval::Hour.floor(oldest_us))
}

impl SourceRequest<'_> {
    fn compute(
        &self,
        reader: &CandleReader,
        earlier: &[IntervalCandle],
        (fine, lookups): (&FineCandles<'_>, &[Lookups]),
        finder: &mut BreakFinder<'_>,
    ) -> Result<Vec<ComputedRow>, QueryError> {
        let Self { source, ref times_us, hours: all_hours } = *self;
        // A complete candle does not vouch for earlier ones that have expired or cannot be read.
        let tables = reader.history.as_ref().filter(|it| !it.is_hidden);
        let linked_from_us =
            tables.and_then(|it| Some(it.first_us?.max(it.kept_from_us()))).unwrap_or(Micros::MAX);
        let gap_verdict = &|interval, times: Range<Micros>, is_linked| {
            let is_linked = is_linked && times.start >= linked_from_us;
            source.timeline.verdict_at(interval, times, is_linked)
        };
        let end_us = Interval::Hour.floor(times_us.last().copied().unwrap_or_default());
        let all_hours = &all_hours[..all_hours.partition_point(|it| it.candle.open_us < end_us)];
        let bars = &Bars::new(all_hours, end_us, gap_verdict);
        let (name, is_suspicious) = (source.name(), has_suspicious(all_hours));
        let row = |(&as_of_us, lookups): (&Micros, &Lookups)| {
            let (hours, earlier_candle) = self.window(as_of_us, earlier);
            let nearby @ [NearbyCandles { interval, .. }, ..] = fine.nearby(source, lookups);
            let (ended, joined) = (nearby[0].ended_by(as_of_us), &mut Vec::new());
            let (closed, latest) =
                match earlier_candle.filter(|_| lacks_oldest_price(hours, as_of_us)) {
                    _ if interval > Interval::Hour => (ended, None),
                    Some(earlier) => {
                        joined.extend([earlier].into_iter().chain(hours).cloned());
                        (&joined[..], ended.last())
                    }
                    None if is_suspicious => (hours, ended.last()),
                    None => (&hours[hours.len().saturating_sub(1)..], ended.last()),
                };
            let breaks = finder.last_breaks((source, &name), closed, latest, as_of_us)?;
            let recent = fine.recent(source, lookups);
            let input = FactorInput {
                as_of_us,
                hours,
                bars,
                earlier_candle,
                nearby,
                recent,
                gap_verdict,
                breaks,
            };
            let mut computed = factors::compute(&input);
            if let Some((row, _)) = &mut computed {
                row.last_trade = row.last_trade.max(fine.last_trade(source, lookups));
            }
            Ok(computed)
        };
        times_us.iter().zip(lookups).map(row).collect()
    }

    /// Returns the hourly candles of a row's window, and the last candle before it. `earlier` has candles of any source
    /// from before the source's own.
    fn window<'b>(
        &'b self,
        as_of_us: Micros,
        earlier: &'b [IntervalCandle],
    ) -> (&'b [IntervalCandle], Option<&'b IntervalCandle>) {
        let Range { start, end } = window_of(as_of_us, as_of_us);
        let until = |all: &'b [IntervalCandle], at_us| {
            &all[..all.partition_point(|it| it.candle.open_us < at_us)]
        };
        let own = until(self.hours, end);
        let (before, window) = own.split_at(until(own, start).len());
        let last = before
            .last()
            .or_else(|| until(self.source.rows_in(earlier, |it| &it.candle), start).last());
        (window, last.filter(|it| it.candle.open_us + PRICE_LOOKBACK_US >= start))
    }
}
