//! Computes factors for past times, with the same function as the latest ones, and marks the rows whose inputs changed
//! after their time.

use super::inputs::{self, FactorRequest, WINDOW_US};
use super::known_at::ClosingTimes;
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
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{Quality, UnprovenReason};
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most rows, and roughly the most one-minute candles, that one chunk holds in memory.
const CHUNK_ROWS: u64 = 20_000;
const CHUNK_MINUTES: u64 = 200_000;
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
        })
    }

    /// Returns the rows of the next times. Each time has its rows in the order of venue and symbol.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<RowsAt>>, QueryError> {
        let times = self.next_times();
        let Some((first, last)) = times.first().zip(times.last()) else { return Ok(None) };
        let mut sources: Vec<_> = self.reader.sources(&self.selection).collect();
        sources.sort_by_key(|it| (it.venue, it.symbol));
        let (mut requests, mut indexes) = (Vec::new(), Vec::new());
        for (index, at_us) in times.iter().enumerate() {
            for &source in &sources {
                let as_of_us = self.as_of(source, *at_us);
                if as_of_us + self.tolerance_us > *at_us {
                    requests.push(FactorRequest { source, as_of_us });
                    indexes.push(index);
                }
            }
        }
        let sampled = self.selection.during(
            requests.iter().map(|it| it.as_of_us).fold(*first, Micros::min)..last + Micros(1),
        );
        let stored = self.reader.history.as_ref().map(|it| it.liquidity(&sampled)).transpose()?;
        let stored: BTreeMap<_, _> =
            stored.iter().flatten().map(|(name, it)| ((name.as_str(), it.at_us), it)).collect();
        let members = Memberships::new(&self.members);
        let mut chunk: Vec<_> = times.iter().map(|it| (it.wall(), Vec::new())).collect();
        let rows = inputs::compute(&self.reader, &members, &requests)?;
        for ((FactorRequest { source, as_of_us }, index), row) in
            requests.into_iter().zip(indexes).zip(rows)
        {
            let (time, rows) = &mut chunk[index];
            let Some(mut row) = row.filter(is_recorded) else { continue };
            let (name, standing) = (source.name(), members.standing_at(source, *time, as_of_us));
            let recent = source.live.and_then(|it| self.hot.liquidity.at(&it.source, as_of_us));
            if let Some(sample) =
                recent.as_ref().or(stored.get(&(name.as_str(), as_of_us)).copied())
            {
                add_liquidity(&mut row, sample);
            }
            row.revised = self.revisions.affect(&self.reader, source, &name, &row);
            row.known_at = self.closing_times.of(&self.reader, source, as_of_us)?;
            // Imported history has no feed that could have been late.
            let (as_of, is_traded) = (row.as_of, [TRADING, IMPORTED].contains(&standing.status));
            rows.push(Factors::new(row, source, standing, is_traded, as_of).row_at(*time));
        }
        Ok(Some(chunk))
    }

    fn next_times(&mut self) -> Vec<Micros> {
        let sources = self.reader.sources(&self.selection).count().max(1) as u64;
        // Each time needs the minutes of up to an hour. Unless it is a full hour, each of its returns does too.
        let minutes = if self.every < Interval::Hour { 6 * self.every.minutes() } else { 60 };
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
        inputs::resolution(&self.reader, source, at_us).floor(at_us)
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

/// Returns whether the row's time lies within the source's data, rather than before, between or after its parts.
fn is_recorded(row: &FactorRow) -> bool {
    let absent = [UnprovenReason::NotRecorded, UnprovenReason::Expired].map(UnprovenReason::as_str);
    !row.doubts().any(|(reason, factors)| absent.contains(&reason) && factors.contains(&"price"))
}
