//! Finds the price breaks among the candles of a response, and marks their rows.
//!
//! Every break is a large step between two candles or within one. Other candles are read only around such a step, so a
//! response without one costs a single further candle for each source.

use super::QueryError;
use super::candles::CandleReader;
use super::factors::Memberships;
use super::factors::breaks::{BreakFinder, decisions_of};
use cryptorun_archive::break_decisions::BreakVerdict;
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::factors::WINDOW_HOURS;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_archive::tables::external::DailyRanges;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::is_large_step;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The large steps in the candles that were added so far, by source.
#[derive(Default)]
pub struct LargeSteps(BTreeMap<String, SourceSteps>);

struct SourceSteps {
    /// From the end of the candle before the response to the end of the last one added.
    times: Range<Micros>,
    /// The start of the last candle, and the bounds of its close.
    last: (Micros, [i128; 2]),
    /// From the candle before the first large step to the candle of the last.
    suspicious: Option<Range<Micros>>,
}

/// The times of the breaks whose rows are still to come, by source.
#[derive(Default)]
pub struct BreakMarks(BTreeMap<String, VecDeque<Micros>>);

impl LargeSteps {
    /// Starts after `previous`, which has each source's last candle before the response.
    pub fn after<'a>(previous: impl IntoIterator<Item = &'a IntervalCandle>) -> Self {
        let entry =
            |it: &IntervalCandle| (it.candle.source(), SourceSteps::new(it, it.times_us().end));
        Self(previous.into_iter().map(entry).collect())
    }

    /// Adds the next candles, which are sorted by source and time.
    pub fn add(&mut self, rows: &[IntervalCandle]) {
        for own in rows.chunk_by(|a, b| a.candle.has_same_source(&b.candle)) {
            let first = || SourceSteps::new(&own[0], own[0].candle.open_us);
            let steps = self.0.entry(own[0].candle.source()).or_insert_with(first);
            own.iter().for_each(|it| steps.add(it));
        }
    }

    /// Adds days of which only the price ranges are known, and which lie within `times`. That finds every large step
    /// of their candles, and perhaps more.
    pub fn add_days(&mut self, days: DailyRanges, times: &Range<Micros>) {
        for ((source, day), range) in days {
            let (start, end) = (day.max(times.start), (day + Micros::days(1)).min(times.end));
            let first =
                || SourceSteps { times: start..start, last: (start, range), suspicious: None };
            self.0.entry(source).or_insert_with(first).add_prices(start..end, [range; 3]);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.values().all(|it| it.suspicious.is_none())
    }

    /// Returns the breaks before `end_us` that no user has dismissed, by source and time. Blocks.
    pub fn breaks(
        &self,
        reader: &CandleReader,
        members: &Memberships<'_>,
        end_us: Micros,
    ) -> Result<Vec<PriceBreak>, QueryError> {
        let (mut suspects, mut times) = (Vec::new(), None);
        for (name, steps) in &self.0 {
            // A user may also declare a break where the step is small.
            let declared = decisions_of(reader, name).iter().map(|(it, _)| it.time.micros());
            let declared =
                declared.filter(|it| steps.times.contains(it)).map(|it| it..it + Micros(1));
            for own in declared.chain(steps.suspicious.clone()) {
                times = Some(enclosing(times, own));
                suspects.push(name);
            }
        }
        let Some(times) = times else { return Ok(Vec::new()) };
        // The earlier candles show which pauses are usual, as they do for the factors.
        let start = times.start.saturating_sub(WINDOW_HOURS * Micros::HOUR);
        let selection = Selection::of_sources(suspects).during(start..times.end);
        let mut breaks = BreakFinder::new(reader, members).list(&selection)?;
        breaks.retain(|it| {
            let at_us = it.time.micros();
            it.verdict != Some(BreakVerdict::Dismissed)
                && at_us < end_us
                && self.0.get(&it.source()).is_some_and(|steps| steps.times.contains(&at_us))
        });
        Ok(breaks)
    }
}

impl SourceSteps {
    fn new(IntervalCandle { candle, .. }: &IntervalCandle, from_us: Micros) -> Self {
        let price = if from_us == candle.open_us { candle.open } else { candle.close };
        Self { times: from_us..from_us, last: (candle.open_us, [price; 2]), suspicious: None }
    }

    fn add(&mut self, row: &IntervalCandle) {
        let TableCandle { open, low, high, close, .. } = row.candle;
        self.add_prices(row.times_us(), [[open; 2], [low, high], [close; 2]]);
    }

    /// Takes the lower and upper bounds of a span's first price, of all its prices, and of its last price.
    fn add_prices(&mut self, times: Range<Micros>, [open, all, close]: [[i128; 2]; 3]) {
        let (last_us, before) = self.last;
        if is_large_step(before[0].min(open[0]), before[1].max(open[1]))
            || is_large_step(all[0], all[1])
        {
            self.suspicious =
                Some(enclosing(self.suspicious.take(), last_us.min(times.start)..times.end));
        }
        (self.last, self.times.end) = ((times.start, close), self.times.end.max(times.end));
    }
}

impl BreakMarks {
    pub fn new(breaks: &[PriceBreak]) -> Self {
        let mut marks = Self::default();
        for it in breaks {
            marks.0.entry(it.source()).or_default().push_back(it.time.micros());
        }
        marks
    }

    /// Marks the first row that ends after each break. Each source's rows must come in the order of their times.
    pub fn apply(&mut self, rows: &mut [IntervalCandle]) {
        if self.0.is_empty() {
            return;
        }
        for own in rows.chunk_by_mut(|a, b| a.candle.has_same_source(&b.candle)) {
            let Some(due) = self.0.get_mut(&own[0].candle.source()) else { continue };
            for row in own {
                let passed = due.partition_point(|at_us| *at_us < row.times_us().end);
                row.price_break = due.drain(..passed).len() > 0;
            }
        }
    }
}

fn enclosing(one: Option<Range<Micros>>, other: Range<Micros>) -> Range<Micros> {
    one.map_or(other.clone(), |one| one.start.min(other.start)..one.end.max(other.end))
}
