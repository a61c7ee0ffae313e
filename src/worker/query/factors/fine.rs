//! Finds the candles of other intervals than an hour that a batch of factor rows needs, with few reads.

use super::inputs::PRICE_LOOKBACK_US;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView, selection_of};
use cryptorun_archive::factors::{self, NearbyCandles, REFERENCES, VOLUME_SPANS_US};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::ops::Range;

/// Rows that are at least this far apart look up each earlier price by itself. Closer ones share reads of whole hours.
const SINGLE_PRICES_FROM_US: Micros = Micros::mins(5);

/// The windows of candles that a batch needs, and then their content.
#[derive(Default)]
pub(super) struct FineCandles<'a> {
    /// By interval and by the start and end of a window.
    wanted: BTreeMap<(Interval, Micros, Micros), Vec<SourceView<'a>>>,
    /// By interval and by the start of a run of adjacent windows.
    found: BTreeMap<(Interval, Micros), Vec<IntervalCandle>>,
}

/// Where to find the candles of one row.
pub(super) struct Lookups {
    /// The last minutes before `as_of`, if they were read from the warm tier.
    recent: Vec<IntervalCandle>,
    references: [Lookup; REFERENCES],
    volumes: [Lookup; VOLUME_SPANS_US.len()],
    /// The end of the last hour with trades, and its shorter candles.
    last_hour: Option<(Micros, Lookup)>,
}

/// The finest candles around one time, or where to find them.
enum Lookup {
    /// The row's recent minutes.
    Recent,
    /// The last minutes before that time in its hour, from the warm tier.
    Warm(Vec<IntervalCandle>),
    /// The candles of this interval in the window that contains this time.
    Read(Interval, Micros),
    /// For an hour in which short candles begin: these if they have a price before the time, and else longer ones.
    Either { short: Interval, long: Interval, hour_us: Micros, at_us: Micros },
}

/// Returns the shortest interval whose candles show the source's price before `at_us`.
pub(super) fn resolution(reader: &CandleReader, source: SourceView<'_>, at_us: Micros) -> Interval {
    let Some(cover) = source.timeline.external() else { return Interval::Minute };
    let last_minute = at_us.saturating_sub(Micros::MINUTE)..at_us;
    let has_trades = !source.timeline.verdict(last_minute.clone(), false).voids_values()
        || reader.has_imported_trades(source, &(at_us.saturating_sub(Micros::HOUR)..at_us))
            && !source.timeline.import_doubt(&last_minute).is_some_and(|it| it.voids_values());
    cover.finest_before(at_us).filter(|_| !has_trades).unwrap_or(Interval::Minute)
}

impl<'a> FineCandles<'a> {
    /// Prepares the lookups of one row. `last_hour` is its last hourly candle, and `spacing_us` the time between the
    /// source's rows.
    pub fn request(
        &mut self,
        reader: &CandleReader,
        source: SourceView<'a>,
        as_of_us: Micros,
        last_hour: Option<&IntervalCandle>,
        spacing_us: Micros,
    ) -> Result<Lookups, QueryError> {
        let starts = VOLUME_SPANS_US.map(|span_us| as_of_us.saturating_sub(span_us));
        let is_whole_hour =
            |start: Micros| [start, as_of_us].map(|it| it % Micros::HOUR) == [Micros::ZERO; 2];
        let first_us =
            starts.into_iter().filter(|it| !is_whole_hour(*it)).fold(as_of_us, Micros::min);
        let recent = match spacing_us >= as_of_us - first_us {
            true => reader.last_warm_minutes(source, first_us..as_of_us)?,
            false => None,
        };
        let is_recent = |at_us: Micros| recent.is_some() && at_us >= first_us;

        let mut references = [const { Lookup::Recent }; REFERENCES];
        for (lookup, at_us) in references.iter_mut().zip(factors::reference_times(as_of_us)) {
            let times = Interval::Hour.floor(at_us)..at_us;
            let is_single = spacing_us >= SINGLE_PRICES_FROM_US && at_us < first_us;
            *lookup = match resolution(reader, source, at_us) {
                Interval::Minute if is_recent(at_us) && !times.is_empty() => Lookup::Recent,
                interval => self.request_price(reader, source, (interval, times), is_single)?,
            };
        }
        let finest = resolution(reader, source, as_of_us);
        let volumes = starts.map(|start| match () {
            () if is_whole_hour(start) => Lookup::Read(Interval::Hour, start),
            () if is_recent(start) => Lookup::Recent,
            () => {
                let interval = finest.max(resolution(reader, source, start + Micros::MINUTE));
                let hours = Interval::Hour.floor(start)..Interval::Hour.ceil(as_of_us);
                if interval < Interval::Hour {
                    Micros::steps(hours.clone(), Micros::HOUR)
                        .for_each(|it| self.want(source, interval, it..it + Micros::HOUR));
                }
                Lookup::Read(interval, hours.start)
            }
        });
        let recent = recent.unwrap_or_default();
        let last_hour = last_hour.filter(|_| recent.is_empty()).map(|hour| {
            let times = hour.times_us();
            let (end_us, interval) = (times.end, resolution(reader, source, times.end));
            let is_single = spacing_us >= SINGLE_PRICES_FROM_US;
            Ok::<_, QueryError>((
                end_us,
                self.request_price(reader, source, (interval, times), is_single)?,
            ))
        });
        Ok(Lookups { recent, references, volumes, last_hour: last_hour.transpose()? })
    }

    /// Prepares the search for the last candle in `times`, which begin with an hour and end within it. `interval` is
    /// the source's resolution there.
    fn request_price(
        &mut self,
        reader: &CandleReader,
        source: SourceView<'a>,
        (interval, times): (Interval, Range<Micros>),
        is_single: bool,
    ) -> Result<Lookup, QueryError> {
        if interval > Interval::Hour {
            let start = interval.floor(times.end.saturating_sub(PRICE_LOOKBACK_US));
            self.want(source, interval, start..interval.ceil(times.end));
            return Ok(Lookup::Read(interval, start));
        }
        if interval == Interval::Hour || times.is_empty() {
            return Ok(Lookup::Read(Interval::Hour, times.start));
        }
        if interval == Interval::Minute
            && is_single
            && let Some(last) = reader.last_warm_minutes(source, times.end..times.end)?
        {
            return Ok(Lookup::Warm(last));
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
        let sources = self.wanted.entry((interval, window.start, window.end)).or_default();
        if sources.last().is_none_or(|it| !std::ptr::eq(it.timeline, source.timeline)) {
            sources.push(source);
        }
    }

    pub fn read(&mut self, reader: &CandleReader) -> Result<(), QueryError> {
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

    pub fn nearby<'b>(
        &'b self,
        source: SourceView<'_>,
        of: &'b Lookups,
    ) -> [NearbyCandles<'b>; REFERENCES] {
        of.references.each_ref().map(|it| self.get(source, of, it))
    }

    pub fn recent<'b>(
        &'b self,
        source: SourceView<'_>,
        of: &'b Lookups,
    ) -> [NearbyCandles<'b>; VOLUME_SPANS_US.len()] {
        of.volumes.each_ref().map(|it| self.get(source, of, it))
    }

    /// Returns the start of a row's last short candle, if that may be before the hour of its price.
    pub fn last_trade(&self, source: SourceView<'_>, of: &Lookups) -> Option<WallTime> {
        let last = match &of.last_hour {
            Some((end_us, lookup)) => self.get(source, of, lookup).ended_by(*end_us).last(),
            None => of.recent.last(),
        };
        last.map(|it| it.candle.open_us.wall())
    }

    fn get<'b>(
        &'b self,
        source: SourceView<'_>,
        of: &'b Lookups,
        lookup: &'b Lookup,
    ) -> NearbyCandles<'b> {
        match lookup {
            Lookup::Recent => NearbyCandles { interval: Interval::Minute, candles: &of.recent },
            Lookup::Warm(candles) => NearbyCandles { interval: Interval::Minute, candles },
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
