//! Computes factors for past times, with the same function as the latest ones, and marks the rows whose inputs changed
//! after their time.

use super::fine::resolution;
use super::funding::FundingInputs;
use super::inputs::{self, SourceRequest, WINDOW_US};
use super::known_at::ClosingTimes;
use super::replay::Replay;
use super::{Factors, IMPORTED, Memberships, TRADING, add_liquidity};
use crate::ingest::model::Source;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView};
use crate::tiers::cold::versions::SourceChanges;
use crate::tiers::hot::HotTier;
use crate::tiers::sources::SourceSet;
use crate::tiers::warm::store::late_changes::{LateChange, RecordTimes};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, Quality, UnprovenReason};
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The most rows, and roughly the most one-minute candles, that one chunk holds in memory.
const CHUNK_ROWS: u64 = 20_000;
const CHUNK_MINUTES: u64 = 200_000;
/// About how many hourly candles are read at once. Reading fewer would decode the same files again.
const HOURS_PER_READ: u64 = 100_000;
/// The longest time between a chunk's first and last row, which bounds its hourly candles.
const CHUNK_SPAN_US: Micros = Micros::days(7);

/// A time and its rows.
pub type RowsAt = (WallTime, Vec<FactorRow>);

/// Yields the rows of the selected sources for the multiples of an interval, oldest first.
pub struct PastFactors {
    reader: CandleReader,
    hot: Arc<HotTier>,
    members: Arc<SourceSet>,
    /// The sources, and the times that remain.
    selection: Selection,
    every: Interval,
    /// How far before a requested time a source's data may end.
    tolerance_us: Micros,
    revisions: Revisions,
    closing_times: ClosingTimes,
    hours: SlidingHours,
    funding: FundingInputs,
    replays: Vec<Arc<Replay>>,
}

/// The hourly candles of each source around the current chunk, so that every hour is read once.
#[derive(Default)]
struct SlidingHours {
    times: Range<Micros>,
    /// In the order of venue and symbol.
    by_source: Vec<Vec<IntervalCandle>>,
}

/// When the selected sources' stored data changed after its own time.
#[derive(Default)]
struct Revisions {
    imports: Arc<BTreeMap<String, SourceChanges>>,
    late: BTreeMap<Source, Vec<LateChange>>,
}

impl PastFactors {
    /// Prepares the rows for the boundaries of `every` in `selection.times`. If `every` is `None`, the start of that
    /// range is the only time. Blocks.
    pub fn new(
        reader: CandleReader,
        hot: Arc<HotTier>,
        members: Arc<SourceSet>,
        selection: &Selection,
        every: Option<Interval>,
    ) -> Result<Self, QueryError> {
        let first_us = reader.first_times(selection).into_values().min().unwrap_or(Micros::MAX);
        let (times, end) = (&selection.times, selection.times.end.min(reader.now_us() + Micros(1)));
        let times = match every {
            Some(every) => every.ceil(times.start.max(first_us))..end,
            None => Interval::Minute.floor(times.start)..end.min(times.start + Micros(1)),
        };
        let selection = selection.during(times);
        let revisions = Revisions::read(&reader, &selection)?;
        let tolerance_us = every.unwrap_or(Interval::Day).micros();
        Ok(Self {
            reader,
            hot,
            members,
            selection,
            every: every.unwrap_or(Interval::Minute),
            tolerance_us,
            revisions,
            closing_times: ClosingTimes::default(),
            hours: SlidingHours::default(),
            funding: FundingInputs::default(),
            replays: Vec::new(),
        })
    }

    /// Gives the rows from before the universe was recorded their membership in `replays`.
    pub fn with_replays(self, replays: Vec<Arc<Replay>>) -> Self {
        Self { replays, ..self }
    }

    /// Returns the rows of the next times. Each time has its rows in the order of venue and symbol.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<RowsAt>>, QueryError> {
        let times = self.next_times();
        let Some((first, last)) = times.first().zip(times.last()) else { return Ok(None) };
        let mut sources: Vec<_> = self.reader.sources(&self.selection).collect();
        sources.sort_by_key(|it| (it.venue, it.symbol));
        // For each source, the `as_of` of its rows and the indexes of their times.
        let rows_of = |source: &SourceView<'_>| -> (Vec<Micros>, Vec<usize>) {
            let all = times.iter().map(|at_us| self.as_of(*source, *at_us)).zip(0..);
            all.filter(|(as_of_us, index)| *as_of_us + self.tolerance_us > times[*index]).unzip()
        };
        let (as_ofs, indexes): (Vec<_>, Vec<_>) = sources.iter().map(rows_of).unzip();
        let first_us = as_ofs.iter().flatten().copied().fold(*first, Micros::min);
        self.hours.slide(
            &self.reader,
            &self.selection,
            &sources,
            inputs::window_of(first_us, *last),
        )?;
        let requests = sources.iter().zip(as_ofs).zip(&self.hours.by_source).map(
            |((source, times_us), all)| {
                let start = window_start(times_us.first().copied().unwrap_or(Micros::MAX));
                SourceRequest {
                    source: *source,
                    times_us,
                    hours: &all[all.partition_point(|it| it.candle.open_us < start)..],
                }
            },
        );
        let members = Memberships::new(&self.members).with_replays(&self.replays);
        let computed = inputs::compute(&self.reader, &members, &Vec::from_iter(requests))?;

        let sampled = self.selection.during(first_us..last + Micros(1));
        self.funding.load(self.reader.history.as_ref(), &sampled)?;
        let stored = self.reader.history.as_ref().map(|it| it.liquidity(&sampled)).transpose()?;
        let stored: BTreeMap<_, _> =
            stored.iter().flatten().map(|(name, it)| ((name.as_str(), it.at_us), it)).collect();
        let names: Vec<String> = sources.iter().map(SourceView::name).collect();
        let mut pending: Vec<_> = indexes
            .into_iter()
            .zip(computed)
            .map(|(at, rows)| at.into_iter().zip(rows).peekable())
            .collect();
        let mut chunk = Vec::with_capacity(times.len());
        for (index, time) in times.iter().map(|it| it.wall()).enumerate() {
            let mut rows = Vec::with_capacity(sources.len());
            for ((&source, name), own) in sources.iter().zip(&names).zip(&mut pending) {
                let row = own.next_if(|it| it.0 == index).and_then(|it| it.1);
                let Some((mut row, _)) = row.filter(|(_, price)| is_recorded(*price)) else {
                    continue;
                };
                let (as_of, as_of_us) = (row.as_of, row.as_of.micros());
                let standing = members.standing_at(source, time, as_of_us);
                let recent = source.live.and_then(|it| self.hot.liquidity.at(&it.source, as_of_us));
                if let Some(sample) =
                    recent.as_ref().or(stored.get(&(name.as_str(), as_of_us)).copied())
                {
                    add_liquidity(&mut row, sample);
                }
                self.funding.add_to(&mut row);
                row.revised = self.revisions.affect(&self.reader, source, name, &row);
                row.known_at = self.closing_times.of(&self.reader, source, as_of_us)?;
                // Imported history has no feed that could have been late.
                let is_traded = [TRADING, IMPORTED].contains(&standing.status);
                rows.push(Factors::new(row, source, standing, is_traded, as_of).into_row_at(time));
            }
            chunk.push((time, rows));
        }
        Ok(Some(chunk))
    }

    fn next_times(&mut self) -> Vec<Micros> {
        let sources = self.reader.sources(&self.selection).count().max(1) as u64;
        // Each time needs the minutes of up to an hour. Unless it is a full hour, each of its returns does too.
        let minutes = match self.every.base() < Interval::Hour {
            true => 7 * self.every.minutes().min(60),
            false => 60,
        };
        let count = (CHUNK_ROWS / sources)
            .min(CHUNK_MINUTES / sources / minutes)
            .min(CHUNK_SPAN_US / self.every.micros());

        let count = usize::try_from(count.max(1)).unwrap_or(1);
        let times: Vec<Micros> =
            Micros::steps(self.selection.times.clone(), self.every.micros()).take(count).collect();
        self.selection.times.start =
            times.last().map_or(Micros::MAX, |it| it + self.every.micros());
        times
    }

    /// Returns the last time up to `at_us` at which the source's price is known.
    fn as_of(&self, source: SourceView<'_>, at_us: Micros) -> Micros {
        let covered_to_us =
            source.timeline.external().and_then(|it| it.extent()).map_or(Micros::ZERO, |it| it.end);
        let is_live = at_us > source.timeline.live_from_us();
        let at_us = match is_live {
            true => source
                .timeline
                .last_time_with_known_data(at_us.min(source.closed_to_us.max(covered_to_us))),
            false => at_us,
        };
        resolution(&self.reader, source, at_us).floor(at_us)
    }
}

impl SlidingHours {
    /// Makes the candles cover `wanted`. The selection's times are those of the rows that remain.
    fn slide(
        &mut self,
        reader: &CandleReader,
        selection: &Selection,
        sources: &[SourceView<'_>],
        wanted: Range<Micros>,
    ) -> Result<(), QueryError> {
        if !(self.times.start..=self.times.end).contains(&wanted.start) || self.by_source.is_empty()
        {
            *self = Self {
                times: wanted.start..wanted.start,
                by_source: vec![Vec::new(); sources.len()],
            };
        }
        if self.times.end >= wanted.end {
            return Ok(());
        }
        let ahead_us = self.times.end + HOURS_PER_READ / sources.len().max(1) as u64 * Micros::HOUR;
        let end = ahead_us.min(Interval::Hour.floor(selection.times.end)).max(wanted.end);
        let mut read =
            reader.read(Interval::Hour, &selection.during(self.times.end..end))?.into_iter();
        for (source, own) in sources.iter().zip(&mut self.by_source) {
            own.drain(..own.partition_point(|it| it.candle.open_us < wanted.start));
            let key = (source.venue, source.symbol, Micros::ZERO);
            let others = read.as_slice().partition_point(|it| it.candle.sort_key() < key);
            let count = source.rows_in(read.as_slice(), |it| &it.candle).len();
            own.extend(read.by_ref().take(others + count).skip(others));
        }
        self.times = wanted.start..end;
        Ok(())
    }
}

impl Revisions {
    fn read(reader: &CandleReader, selection: &Selection) -> Result<Self, QueryError> {
        let imports =
            reader.history.as_ref().map(|it| it.import_changes()).transpose()?.unwrap_or_default();
        let (mut late, mut record_times) = (BTreeMap::new(), RecordTimes::new());
        let Some(warm) = reader.warm.as_ref().filter(|_| !selection.times.is_empty()) else {
            return Ok(Self { imports, late });
        };
        // Later candles are read too, because they show which earlier ones were written late.
        let times = window_start(selection.times.start)
            ..selection.times.end.saturating_add(Interval::Day.micros());
        for live in reader.sources(selection).filter_map(|it| it.live) {
            let changes = warm.query_blocking(|store| {
                store.late_changes(&live.source, times.clone(), &mut record_times)
            })?;
            late.insert(live.source.clone(), changes);
        }
        Ok(Self { imports, late })
    }

    /// Returns whether an input of `row` may have been stored or changed after the row's time.
    fn affect(
        &self,
        reader: &CandleReader,
        source: SourceView<'_>,
        name: &str,
        row: &FactorRow,
    ) -> bool {
        let as_of_us = row.as_of.micros();
        let window = window_start(as_of_us)..as_of_us;
        let uses_imports = window.start < source.timeline.live_from_us()
            || row.origin != CandleOrigin::Trades
            || row.quality > Some(Quality::Provisional)
            || reader.has_imported_trades(source, &window);
        let late =
            source.live.and_then(|it| self.late.get(&it.source)).map_or(&[][..], Vec::as_slice);
        let late = &late[late.partition_point(|it| it.open_us >= window.end)..];
        // The warm tier has the only record of late trades.
        let has_expired = source.live.is_some() && as_of_us <= reader.expired_before_us;
        has_expired
            || uses_imports && self.imports.get(name).is_some_and(|it| it.revise(row.as_of))
            || late
                .iter()
                .take_while(|it| it.open_us >= window.start)
                .any(|it| it.written_us > as_of_us)
    }
}

fn window_start(as_of_us: Micros) -> Micros {
    Interval::Hour.floor(as_of_us).saturating_sub(WINDOW_US)
}

/// Returns whether a price with this verdict lies within the source's data, rather than before, between or after its parts.
fn is_recorded(price: DataVerdict) -> bool {
    !matches!(price.doubt(), Some(UnprovenReason::NotRecorded | UnprovenReason::Expired))
}
