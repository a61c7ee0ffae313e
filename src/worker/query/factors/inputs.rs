//! Reads the candles that a batch of factor rows needs, with few reads.

use super::Memberships;
use super::breaks::BreakFinder;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView, selection_of};
use cryptorun_archive::factors::{self, FactorInput, NearbyCandles, WINDOW_HOURS};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_core::types::market_time::Micros;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

/// The time before `as_of`'s hour whose hourly candles the factors use.
pub const WINDOW_US: Micros = Micros::hours(WINDOW_HOURS);
/// For a pair that rarely trades, how far before that window to search for the last price.
pub const PRICE_LOOKBACK_US: Micros = Micros::days(30);

#[derive(Clone, Copy)]
pub struct FactorRequest<'a> {
    pub source: SourceView<'a>,
    pub as_of_us: Micros,
}

/// The finest candles around one time, or where to find them.
enum Lookup {
    /// The last minute before that time in its hour, from the warm tier.
    Warm(Box<Option<IntervalCandle>>),
    /// The candles of this interval in the window that contains this time.
    Read(Interval, Micros),
    /// For an hour in which short candles begin: these if they have a price before the time, and else longer ones.
    Either { short: Interval, long: Interval, hour_us: Micros, at_us: Micros },
}

/// The windows of fine candles that a batch needs, and then their content.
#[derive(Default)]
struct FineCandles<'a> {
    /// By interval and by the start and end of a window.
    wanted: BTreeMap<(Interval, Micros, Micros), Vec<SourceView<'a>>>,
    /// By interval and by the start of a run of adjacent windows.
    found: BTreeMap<(Interval, Micros), Vec<IntervalCandle>>,
}

/// Computes one row for each request, or `None` if its source had no price then. Memory grows with the number of
/// sources times the hours from the first request to the last.
pub fn compute(
    reader: &CandleReader,
    members: &Memberships<'_>,
    requests: &[FactorRequest<'_>],
) -> Result<Vec<Option<FactorRow>>, QueryError> {
    let ends = requests.iter().map(|it| Interval::Hour.floor(it.as_of_us));
    let Some((first_end, last_end)) = ends.clone().min().zip(ends.max()) else {
        return Ok(Vec::new());
    };
    let start = first_end.saturating_sub(WINDOW_US);
    let hours = reader.read(
        Interval::Hour,
        &selection_of(requests.iter().map(|it| it.source), start..last_end),
    )?;
    compute_from_hours(reader, members, requests, &|source| {
        source.rows_in(&hours, |it| &it.candle).into()
    })
}

/// Works like [`compute`]. `hours` returns a source's hourly candles from the window of the earliest request on.
pub fn compute_from_hours<'h>(
    reader: &CandleReader,
    members: &Memberships<'_>,
    requests: &[FactorRequest<'_>],
    hours: &dyn Fn(SourceView<'_>) -> Cow<'h, [IntervalCandle]>,
) -> Result<Vec<Option<FactorRow>>, QueryError> {
    let first_us = requests.iter().map(|it| it.as_of_us).min().unwrap_or(Micros::ZERO);
    let start = Interval::Hour.floor(first_us).saturating_sub(WINDOW_US);
    let lacks_price = |it: &&FactorRequest<'_>| {
        let oldest_us = Interval::Hour
            .floor(factors::reference_times(it.as_of_us).min().unwrap_or(Micros::ZERO));
        hours(it.source).first().is_none_or(|it| it.candle.open_us >= oldest_us)
    };
    let lacking = requests.iter().filter(lacks_price).map(|it| it.source);
    let before = selection_of(lacking, start.saturating_sub(PRICE_LOOKBACK_US)..start);
    let earlier = if before.symbols.is_empty() {
        Vec::new()
    } else {
        reader.read(Interval::Hour, &before)?
    };

    let (mut fine, mut lookups) = (FineCandles::default(), Vec::with_capacity(requests.len()));
    for request in requests {
        let references = factors::reference_times(request.as_of_us);
        let references = references
            .map(|at_us| fine.request(reader, request.source, Interval::Hour.floor(at_us)..at_us));
        let references = references.collect::<Result<Vec<_>, _>>()?;
        let own = hours(request.source);
        let (window, earlier) = window_of(*request, &own, &earlier);
        let last_hour = window.last().or(earlier).map(|it| it.candle.open_us);
        let last_hour =
            last_hour.filter(|_| !matches!(&references[0], Lookup::Warm(it) if it.is_some()));
        let last_hour = last_hour
            .map(|it| fine.request(reader, request.source, it..it + Micros::HOUR))
            .transpose()?;
        lookups.push((references, last_hour));
    }
    fine.read(reader)?;
    let mut finder = BreakFinder::new(reader, members);
    for (request, (references, _)) in requests.iter().zip(&lookups) {
        let (own, nearby) =
            (hours(request.source), fine.get(request.source, &references[0]).candles);
        let in_hour = Interval::Hour.floor(request.as_of_us)..request.as_of_us;
        let latest = nearby[..nearby.partition_point(|it| it.candle.open_us < in_hour.end)].last();
        let latest = latest.filter(|it| in_hour.contains(&it.candle.open_us));
        // With an earlier candle, the first hour needs other minutes.
        if let (window, None) = window_of(*request, &own, &earlier) {
            finder.announce(request.source, window, latest);
        }
    }

    // A complete candle does not vouch for earlier ones that have expired or cannot be read.
    let tables = reader.history.as_ref().filter(|it| !it.is_hidden);
    let linked_from_us =
        tables.and_then(|it| Some(it.first_us?.max(it.kept_from_us()))).unwrap_or(Micros::MAX);
    let mut row = |(request, (references, last_hour)): (
        &FactorRequest<'_>,
        &(Vec<Lookup>, Option<Lookup>),
    )| {
        let (FactorRequest { source, as_of_us }, own) = (*request, hours(request.source));
        let (hours, earlier_candle) = window_of(*request, &own, &earlier);
        let nearby: [NearbyCandles<'_>; 6] =
            std::array::from_fn(|n| fine.get(source, &references[n]));
        let NearbyCandles { interval, candles } = nearby[0];
        let ended = &candles
            [..candles.partition_point(|it| it.candle.open_us + interval.micros() <= as_of_us)];
        let oldest_us =
            Interval::Hour.floor(factors::reference_times(as_of_us).min().unwrap_or(Micros::ZERO));
        let breaks = match earlier_candle
            .filter(|_| hours.first().is_none_or(|it| it.candle.open_us >= oldest_us))
        {
            _ if interval > Interval::Hour => finder.last_breaks(source, ended, None, as_of_us)?,
            Some(earlier) => {
                let hours = [std::slice::from_ref(earlier), hours].concat();
                finder.last_breaks(source, &hours, ended.last(), as_of_us)?
            }
            None => finder.last_breaks(source, hours, ended.last(), as_of_us)?,
        };
        let gap_verdict = &|interval, times: Range<Micros>, is_linked| {
            let is_linked = is_linked && times.start >= linked_from_us;
            source.timeline.verdict_at(interval, times, is_linked)
        };
        let input = FactorInput { as_of_us, hours, earlier_candle, nearby, gap_verdict, breaks };
        let Some(mut row) = factors::compute(&input) else { return Ok(None) };
        if let Some((lookup, hour)) = last_hour.as_ref().zip(hours.last().or(earlier_candle)) {
            let candles = fine.get(source, lookup).candles;
            let in_hour = &candles[..candles
                .partition_point(|it| it.candle.open_us < hour.candle.open_us + Micros::HOUR)];
            row.last_trade = row.last_trade.max(in_hour.last().map(|it| it.candle.open_us.wall()));
        }
        Ok(Some(row))
    };
    requests.iter().zip(&lookups).map(&mut row).collect()
}

/// Returns the part of a source's hourly candles `own` that is a request's window, and the last candle before it. `earlier`
/// has candles of any source from before `own`.
fn window_of<'a>(
    FactorRequest { source, as_of_us }: FactorRequest<'_>,
    own: &'a [IntervalCandle],
    earlier: &'a [IntervalCandle],
) -> (&'a [IntervalCandle], Option<&'a IntervalCandle>) {
    let end = Interval::Hour.floor(as_of_us);
    let until = |at_us| own.partition_point(|it| it.candle.open_us < at_us);
    let (before, window) = own[..until(end)].split_at(until(end.saturating_sub(WINDOW_US)));
    let last = before.last().or(source.rows_in(earlier, |it| &it.candle).last());
    (window, last.filter(|it| it.candle.open_us + WINDOW_US + PRICE_LOOKBACK_US >= end))
}

/// Returns the shortest interval whose candles show the source's price before `at_us`.
pub fn resolution(reader: &CandleReader, source: SourceView<'_>, at_us: Micros) -> Interval {
    let Some(cover) = source.timeline.external() else { return Interval::Minute };
    let last_minute = at_us.saturating_sub(Micros::MINUTE)..at_us;
    let has_trades = !source.timeline.verdict(last_minute.clone(), false).voids_values()
        || reader.has_imported_trades(source, &(at_us.saturating_sub(Micros::HOUR)..at_us))
            && !source.timeline.import_doubt(&last_minute).is_some_and(|it| it.voids_values());
    cover.finest_before(at_us).filter(|_| !has_trades).unwrap_or(Interval::Minute)
}

impl<'a> FineCandles<'a> {
    /// Prepares the search for the last candle in `times`, which begin with an hour and end within it.
    fn request(
        &mut self,
        reader: &CandleReader,
        source: SourceView<'a>,
        times: Range<Micros>,
    ) -> Result<Lookup, QueryError> {
        let interval = resolution(reader, source, times.end);
        if interval > Interval::Hour {
            let start = interval.floor(times.end.saturating_sub(PRICE_LOOKBACK_US));
            self.want(source, interval, start..interval.ceil(times.end));
            return Ok(Lookup::Read(interval, start));
        }
        if interval == Interval::Hour || times.is_empty() {
            return Ok(Lookup::Read(Interval::Hour, times.start));
        }
        if interval == Interval::Minute
            && let Some(last) = reader.last_warm_minute(source, times.clone())?
        {
            return Ok(Lookup::Warm(Box::new(last)));
        }
        let hour = times.start..times.start + Micros::HOUR;
        self.want(source, interval, hour.clone());
        let reaches_hour = |it: &Interval| {
            let before = times.start..it.floor(times.end);
            let verdict = source.timeline.verdict_at(*it, before.clone(), false);
            before.is_empty() || !verdict.voids_values()
        };
        let mut longer = Interval::ALL.into_iter().filter(|it| *it >= interval);
        let long = source.timeline.external().and_then(|_| longer.find(reaches_hour));
        let Some(long) = long.filter(|it| *it > interval) else {
            return Ok(Lookup::Read(interval, hour.start));
        };
        if long < Interval::Hour {
            self.want(source, long, hour);
        }
        Ok(Lookup::Either { short: interval, long, hour_us: times.start, at_us: times.end })
    }

    fn want(&mut self, source: SourceView<'a>, interval: Interval, window: Range<Micros>) {
        self.wanted.entry((interval, window.start, window.end)).or_default().push(source);
    }

    fn read(&mut self, reader: &CandleReader) -> Result<(), QueryError> {
        let mut wanted = std::mem::take(&mut self.wanted).into_iter().peekable();
        while let Some(((interval, start, mut end), mut sources)) = wanted.next() {
            while let Some(((_, _, next_end), more)) =
                wanted.next_if(|((it, from, _), _)| *it == interval && *from <= end)
            {
                end = end.max(next_end);
                sources.extend(more);
            }
            self.found.insert(
                (interval, start),
                reader.read(interval, &selection_of(sources, start..end))?,
            );
        }
        Ok(())
    }

    fn get<'b>(&'b self, source: SourceView<'_>, lookup: &'b Lookup) -> NearbyCandles<'b> {
        match lookup {
            Lookup::Warm(last) => {
                NearbyCandles { interval: Interval::Minute, candles: last.as_slice() }
            }
            &Lookup::Read(interval, at_us) => self.found_at(source, interval, at_us),
            &Lookup::Either { short, long, hour_us, at_us } => {
                let nearby = self.found_at(source, short, hour_us);
                let before = hour_us..short.floor(at_us);
                match nearby.candles.iter().any(|it| before.contains(&it.candle.open_us)) {
                    true => nearby,
                    false => self.found_at(source, long, hour_us),
                }
            }
        }
    }

    fn found_at(
        &self,
        source: SourceView<'_>,
        interval: Interval,
        at_us: Micros,
    ) -> NearbyCandles<'_> {
        let run = self.found.range((interval, Micros::ZERO)..=(interval, at_us)).next_back();
        let candles = run.map_or(&[][..], |(_, rows)| source.rows_in(rows, |it| &it.candle));
        NearbyCandles { interval, candles }
    }
}
