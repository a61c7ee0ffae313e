//! Compares a batch of an import with the proven candles that are stored, before it is written.

use super::QueryError;
use super::candles::{CandleReader, SourceView, selection_of};
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::tiers::quality::{minutes_of, times_of, whole_intervals};
use cryptorun_archive::agreement::{
    Agreement, Contradiction, FileSeries, KnownInterval, SHIFT_MAX_US,
};
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use std::ops::Range;

/// The rows of one source in a batch.
pub trait FileRows: Send + 'static {
    /// Whether recorded candles count as evidence. The table's writer compares trades with the recorded trades.
    const USES_RECORDED: bool;

    fn venue_and_symbol(&self) -> (&str, &Symbol);
    fn interval(&self) -> Interval;
    fn times_us(&self) -> impl ExactSizeIterator<Item = Micros>;
    fn series(&self) -> FileSeries;
    /// Removes the rows in the `contradicted` minutes. In those and in the `incomplete` ones, a time without a row no
    /// longer counts as quiet.
    fn withdraw(&mut self, contradicted: &MinuteSet, incomplete: &MinuteSet);
}

impl CandleReader {
    /// Compares `rows` with the stored candles, and returns how many it has left out. That needs `skips_conflicts`, and
    /// is never done for a fault of the whole file.
    pub fn check_import<R: FileRows>(
        &self,
        rows: &mut R,
        skips_conflicts: bool,
    ) -> Result<Result<u64, Contradiction>, QueryError> {
        let known = self.known_around(rows)?;
        if known.is_empty() {
            return Ok(Ok(0));
        }
        let (series, count) = (rows.series(), rows.times_us().len());
        let found = series.find_contradiction(&known);
        if let Some(found) = found.filter(|it| !skips_conflicts || it.cause.affects_all_rows()) {
            return Ok(Err(found));
        }
        let [contradicted, incomplete] =
            [Agreement::Contradicts, Agreement::Partial].map(|agreement| {
                known
                    .iter()
                    .filter(|it| series.compare(it) == agreement)
                    .map(|it| minutes_of(&it.times))
                    .collect()
            });
        rows.withdraw(&contradicted, &incomplete);
        Ok(Ok((count - rows.times_us().len()) as u64))
    }

    /// Returns the shortest proven intervals near the rows that they can be summed to.
    fn known_around<R: FileRows>(&self, rows: &R) -> Result<Vec<KnownInterval>, QueryError> {
        let (venue, symbol) = rows.venue_and_symbol();
        let Some(source) = self.find_source(venue, symbol) else { return Ok(Vec::new()) };
        let Some((first_us, last_us)) = rows.times_us().min().zip(rows.times_us().max()) else {
            return Ok(Vec::new());
        };
        let unit = rows.interval().max(Interval::Day);
        let near = unit.floor(first_us.saturating_sub(SHIFT_MAX_US))
            ..unit.ceil(last_us.saturating_add(SHIFT_MAX_US));
        let (mut left, mut known) = (MinuteSet::from(vec![minutes_of(&near)]), Vec::new());
        for interval in Interval::ALL.into_iter().filter(|it| *it >= rows.interval()) {
            let fetched = source
                .timeline
                .external()
                .and_then(|it| it.minutes(Some(CandleOrigin::Venue), interval));
            let mut stored = fetched.cloned().unwrap_or_default();
            let recorded = self.first_time(source, Interval::Minute).unwrap_or(Micros::MAX)
                ..source.closed_to_us;
            if R::USES_RECORDED && source.live.is_some() && !recorded.is_empty() {
                stored.insert_range(minutes_of(&recorded));
            }
            let before = known.len();
            for times in whole_intervals(&left.within(&stored), interval) {
                self.add_known(source, interval, times, &mut known)?;
            }
            known[before..].iter().for_each(|it| left.remove_range(minutes_of(&it.times)));
        }
        Ok(known)
    }

    fn add_known(
        &self,
        source: SourceView<'_>,
        interval: Interval,
        times: Range<Micros>,
        known: &mut Vec<KnownInterval>,
    ) -> Result<(), QueryError> {
        let candles = self.read(interval, &selection_of([source], times.clone()))?;
        let mut candles = candles.iter().peekable();
        for start in Micros::steps(times, interval.micros()) {
            let (times, candle) = (
                start..start + interval.micros(),
                candles.next_if(|it| it.candle.open_us == start),
            );
            let of_gap = || source.timeline.verdict_at(interval, times.clone(), false);
            if candle.map_or_else(of_gap, |it| it.verdict).is_proven() {
                known.push(KnownInterval { times, candle: candle.map(|it| (&it.candle).into()) });
            }
        }
        Ok(())
    }
}

impl FileRows for Group {
    const USES_RECORDED: bool = false;

    fn venue_and_symbol(&self) -> (&str, &Symbol) {
        (self.venue.as_str(), &self.symbol)
    }

    fn interval(&self) -> Interval {
        Interval::Minute
    }

    fn times_us(&self) -> impl ExactSizeIterator<Item = Micros> {
        self.trades.times_us().iter().copied()
    }

    fn series(&self) -> FileSeries {
        FileSeries::of_trades(self.trades.iter())
    }

    fn withdraw(&mut self, contradicted: &MinuteSet, _: &MinuteSet) {
        if !contradicted.is_empty() {
            self.trades.edit(|all| all.retain(|it| !contradicted.contains(it.at_us.minute())));
        }
    }
}

impl FileRows for CandleGroup {
    const USES_RECORDED: bool = true;

    fn venue_and_symbol(&self) -> (&str, &Symbol) {
        (&self.venue, &self.symbol)
    }

    fn interval(&self) -> Interval {
        self.interval
    }

    fn times_us(&self) -> impl ExactSizeIterator<Item = Micros> {
        self.rows.iter().map(|it| it.open_us)
    }

    fn series(&self) -> FileSeries {
        FileSeries::of_candles(self.interval, &self.rows)
    }

    fn withdraw(&mut self, contradicted: &MinuteSet, incomplete: &MinuteSet) {
        let length = self.interval.micros();
        let minutes = |open_us: Micros| -> MinuteSpan { minutes_of(&(open_us..open_us + length)) };
        self.rows.retain(|it| !contradicted.contains_any(minutes(it.open_us)));
        let covered: MinuteSet =
            self.covers.iter().filter(|it| !it.is_empty()).map(minutes_of).collect();
        let mut covered = covered.without(contradicted).without(incomplete);
        self.times_us().for_each(|it| covered.insert_range(minutes(it)));
        self.covers = covered.ranges().map(times_of).collect();
    }
}
