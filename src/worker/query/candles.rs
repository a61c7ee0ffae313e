//! Reads candles of any interval from the warm tier's one-minute candles and the cold tables.
//!
//! A longer candle is taken from a table if it is complete there and none of its minutes has been revised since.
//! Otherwise it is aggregated from its one-minute candles.

use super::QueryError;
use super::history::TableSnapshot;
use super::timelines::{self, QualitySummary};
use crate::ingest::ids::IdSet;
use crate::ingest::model::{IdRange, Source};
use crate::tiers::cold::closed::{self, first_unclosed_minute, to_table_candle};
use crate::tiers::hot::HotTier;
use crate::tiers::quality::Timeline;
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_archive::candles::TableCandle;
use cryptorun_archive::export::IntervalCandle;
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::scan::Selection;
use cryptorun_archive::series;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::OnceLock;

const MINUTE_US: u64 = 60_000_000;

pub struct CandleReader {
    warm: Option<CandleStoreHandle>,
    history: Option<TableSnapshot>,
    /// The selected sources that the warm tier has.
    pub live_sources: Vec<LiveSource>,
    /// The warm scope's log position when the quality of each source was determined. The candles read later are at
    /// least this new.
    pub position: Position,
    /// Whether the warm scope's records state how far each source's trades are complete. Records of older cluster
    /// versions do not.
    has_completeness_proofs: bool,
    /// By source, the closed minutes that the tables lack or have in an older revision; `None` if too many to list.
    revised_minutes: OnceLock<Option<BTreeMap<Source, IdSet>>>,
    /// The current time. For a source that exists only in the cold tables, a candle counts as closed if it ends by this
    /// time.
    now_us: u64,
    /// The warm tier's retention cutoff: candles before this time may have been deleted from the warm tier.
    expired_before_us: u64,
}

pub struct LiveSource {
    pub source: Source,
    first_us: u64,
    /// Every one-minute candle before this time has closed.
    pub closed_to_us: u64,
    pub timeline: Timeline,
    ids_skipped_by_venue: IdSet,
}

impl CandleReader {
    /// Opens a reader. `warm` holds the warm scope's candle store and the sources that this worker subscribes to for
    /// that scope.
    pub fn open(
        hot: &HotTier,
        warm: Option<(CandleStoreHandle, BTreeSet<Source>)>,
        history: Option<TableSnapshot>,
        selection: &Selection,
        now: WallTime,
    ) -> Result<Self, QueryError> {
        let (mut live_sources, mut position, mut has_completeness_proofs) =
            (Vec::new(), Position::START, false);
        let mut expired_before_us = 0;
        if let Some((candles, followed)) = &warm {
            let extents = candles.extents(hot.ledger())?;
            (position, has_completeness_proofs) =
                (extents.position, extents.proofs.newest().is_some());
            expired_before_us = extents.proofs.expired_before().0 * 1000;
            let sources: BTreeSet<&Source> = extents.sources.keys().chain(followed).collect();
            for source in sources.into_iter().filter(|it| is_source_selected(selection, it)) {
                let (extent, proof) = (extents.sources.get(source), extents.proofs.get(source));
                let damaged = candles.damage().open_times(source, &(0..u64::MAX));
                let by_watermark =
                    proof.map_or(0, |it| first_unclosed_minute(it.watermark) * MINUTE_US);
                let stored = (extent, &extents.proofs);
                let timeline =
                    timelines::of_candles(hot, source, stored, damaged, history.as_ref(), now);
                live_sources.push(LiveSource {
                    source: source.clone(),
                    first_us: extent.map_or(now.0 * 1000, |it| it.first_us),
                    closed_to_us: extent.map_or(0, |it| it.closed_to_us).max(by_watermark),
                    timeline,
                    ids_skipped_by_venue: hot.ledger().not_issued(source),
                });
            }
        }
        live_sources.sort_by(|a, b| a.key().cmp(&b.key()));
        let (warm, now_us) = (warm.map(|(candles, _)| candles), now.0 * 1000);
        let revised_minutes = OnceLock::new();
        Ok(Self {
            warm,
            history,
            live_sources,
            position,
            has_completeness_proofs,
            revised_minutes,
            now_us,
            expired_before_us,
        })
    }

    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Returns the quality of the selected sources during the selected times.
    pub fn quality_summary(&self, selection: &Selection) -> QualitySummary {
        let timelines = self.selected_live_sources(selection).map(|it| (&it.source, &it.timeline));
        let has_others =
            self.first_times(selection).len() > self.selected_live_sources(selection).count();
        let summary =
            timelines::summarize(timelines, &selection.times, self.history.as_ref(), has_others);
        QualitySummary {
            proven_to: summary.proven_to.filter(|_| self.has_completeness_proofs),
            ..summary
        }
    }

    /// Returns the selected sources of all tiers, each with a time before which it has no candle.
    pub fn first_times(&self, selection: &Selection) -> BTreeMap<String, u64> {
        let mut firsts: BTreeMap<_, _> = self
            .selected_live_sources(selection)
            .map(|it| (it.source.to_string(), it.first_us))
            .collect();
        let Some(history) = &self.history else { return firsts };
        let Some(first_us) = history.first_us else { return firsts };
        for source in history.ids.keys().filter(|it| selection.has_named_source(it)) {
            let earliest = firsts.entry(source.clone()).or_insert(first_us);
            *earliest = first_us.min(*earliest);
        }
        firsts
    }

    /// Returns the selected candles by source and time. The times must be multiples of the interval.
    pub fn read(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<IntervalCandle>, QueryError> {
        let candles = match interval {
            Interval::Minute => self.minutes(selection)?,
            _ => self.read_aggregated(interval, selection)?,
        };
        let mut rows = Vec::with_capacity(candles.len());
        let mut candles = candles.into_iter().peekable();
        while let Some(first) = candles.peek().cloned() {
            let key = (&*first.venue, first.symbol.as_str());
            let live = self.live_sources.binary_search_by(|it| it.key().cmp(&key));
            let in_tables;
            let (timeline, closed_to_us) = match (live, &self.history) {
                (Ok(at), _) => {
                    (&self.live_sources[at].timeline, self.live_sources[at].closed_to_us)
                }
                (Err(_), history) => {
                    let of_history = |history| timelines::of_history(history, &first.source());
                    in_tables =
                        history.as_ref().map_or_else(Timeline::without_live_record, of_history);
                    (&in_tables, self.now_us)
                }
            };
            while let Some(candle) = candles.next_if(|it| it.has_same_source(&first)) {
                let times = candle.open_us..candle.open_us + interval.micros();
                let closed = times.end <= closed_to_us;
                let unproven_reason =
                    timeline.candle_unproven_reason(times, closed, candle.complete);
                let candle = TableCandle { complete: unproven_reason.is_none(), ..candle };
                rows.push(IntervalCandle { interval, candle, closed, unproven_reason });
            }
        }
        Ok(rows)
    }

    fn minutes(&self, selection: &Selection) -> Result<Vec<TableCandle>, QueryError> {
        let mut minutes = Vec::new();
        for live in self.selected_live_sources(selection) {
            minutes.extend(self.warm_minutes(live, selection.times.clone())?.0);
        }
        let Some(history) = &self.history else { return Ok(minutes) };
        // Read from the cold table only the minutes that are older than the warm tier's, the imported minutes, and the
        // sources that the warm tier does not have.
        let imported = history.imported_minutes.iter();
        let imported = imported.filter(|(source, _)| selection.has_named_source(source));
        let imported =
            imported.filter_map(|(_, minutes)| minutes.last()).map(|last| (last + 1) * MINUTE_US);
        let warm_from = self.selected_live_sources(selection).map(|it| it.first_us).max();
        let until = warm_from.map_or(u64::MAX, |it| imported.fold(it, u64::max));
        let older = selection.during(selection.times.start..selection.times.end.min(until));
        Ok(merge_minutes(minutes, history.candles(Interval::Minute, &older)?))
    }

    fn read_aggregated(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, QueryError> {
        let stored = self.history.as_ref().map(|it| it.candles(interval, selection));
        let stored = stored.transpose()?.unwrap_or_default();
        let (mut summed, mut mixed) =
            (Vec::new(), BTreeMap::<u64, (Vec<TableCandle>, Selection)>::new());
        // Collects the intervals whose candle is incomplete because one of its minutes is withheld from readers or has
        // expired.
        let mut partial = BTreeSet::new();
        let revised = if stored.is_empty() { None } else { self.revised_minutes()? };
        let is_revised = |source: &Source, open_us: u64| {
            let first = open_us / MINUTE_US;
            let minutes = IdRange { first, last: first + interval.minutes() - 1 };
            revised.is_none_or(|all| all.get(source).is_some_and(|it| it.contains_any(minutes)))
        };
        for live in self.selected_live_sources(selection) {
            let name = live.source.to_string();
            let imported = self.history.as_ref().and_then(|it| it.imported_minutes.get(&name));
            let own = live.rows_in(&stored, |it| it);
            let (mut from, end) =
                (selection.times.start.max(interval.floor(live.first_us)), selection.times.end);
            let mut complete = own
                .iter()
                .filter(|it| it.complete && !is_revised(&live.source, it.open_us))
                .map(|it| it.open_us)
                .peekable();
            while from < end {
                while complete.next_if(|open_us| *open_us < from).is_some() {}
                if complete.peek() == Some(&from) {
                    from += interval.micros();
                    continue;
                }
                // Read at most one day at a time, because the read holds the store's lock.
                let to =
                    complete.peek().map_or(end, |next| *next).min(from + Interval::Day.micros());
                let (minutes, withheld) = self.warm_minutes(live, from..to)?;
                partial.extend(withheld.iter().map(|at_us| (name.clone(), interval.floor(*at_us))));
                for minutes in
                    minutes.chunk_by(|a, b| interval.floor(a.open_us) == interval.floor(b.open_us))
                {
                    let start = interval.floor(minutes[0].open_us);
                    let span =
                        IdSet::span(start / MINUTE_US, start / MINUTE_US + interval.minutes() - 1);
                    if start < self.expired_before_us {
                        partial.insert((name.clone(), start));
                    }
                    if imported.is_none_or(|it| it.within(&span).is_empty()) {
                        summed.extend(series::roll_up(interval, minutes));
                        continue;
                    }
                    let times = start..start + interval.micros();
                    let entry = mixed
                        .entry(start)
                        .or_insert_with(|| (Vec::new(), Selection::everything().during(times)));
                    entry.0.extend_from_slice(minutes);
                    entry.1.venues.insert(live.source.venue.to_string());
                    entry.1.symbols.insert(live.source.symbol.clone());
                }
                from = to;
            }
        }
        for ((minutes, selection), history) in mixed.into_values().zip(self.history.iter().cycle())
        {
            let sources: BTreeSet<String> =
                minutes.chunk_by(TableCandle::has_same_source).map(|it| it[0].source()).collect();
            let minutes = merge_minutes(minutes, history.candles(Interval::Minute, &selection)?);
            let sums = series::roll_up(interval, &minutes);
            summed.extend(sums.into_iter().filter(|it| sources.contains(&it.source())));
        }
        if !partial.is_empty() {
            for sum in &mut summed {
                sum.complete &= !partial.contains(&(sum.source(), sum.open_us));
            }
        }
        // If the candle aggregated from warm minutes is incomplete and has fewer trades than the cold table's candle,
        // use the table's, because the warm tier may have lost minutes.
        let has_fewer_trades = |sum: &TableCandle| {
            let found = stored.binary_search_by(|it| it.sort_key().cmp(&sum.sort_key()));
            found.is_ok_and(|at| stored[at].trades > sum.trades)
        };
        summed.retain(|sum| sum.complete || !has_fewer_trades(sum));
        Ok(merge_preferring_first(summed, stored))
    }

    fn revised_minutes(&self) -> Result<Option<&BTreeMap<Source, IdSet>>, QueryError> {
        let Some((warm, history)) = self.warm.as_ref().zip(self.history.as_ref()) else {
            return Ok(None);
        };
        if self.revised_minutes.get().is_none() {
            let (batches, is_all) = warm
                .query_blocking(|store| closed::unarchived_batches(store, &history.warm_records))?;
            let mut revised = BTreeMap::<Source, IdSet>::new();
            let rows = batches.into_iter().flat_map(|it| it.rows);
            for row in rows.filter(|it| it.state != CandleState::Open) {
                revised.entry(row.source).or_default().insert(row.open_us / MINUTE_US);
            }
            self.revised_minutes.get_or_init(|| is_all.then_some(revised));
        }
        Ok(self.revised_minutes.get().and_then(Option::as_ref))
    }

    /// Returns a source's one-minute candles from the warm tier, and the open times of the candles that are withheld
    /// from readers.
    ///
    /// If the source's [`Timeline`] already accounts for a candle being incomplete, the candle is returned as
    /// `complete`. Longer candles aggregated from these then inherit only the problems that the timeline does not know
    /// about.
    fn warm_minutes(
        &self,
        live: &LiveSource,
        times: Range<u64>,
    ) -> Result<(Vec<TableCandle>, Vec<u64>), QueryError> {
        let Some(warm) = self.warm.as_ref().filter(|_| times.end > live.first_us) else {
            return Ok(Default::default());
        };
        let rows = warm.query_blocking(|store| {
            store.candles(&live.source, times.start, times.end, usize::MAX)
        })?;
        let (rows, withheld) =
            warm.filter_for_reader(rows, &live.source, &live.ids_skipped_by_venue, times);
        let flagged = |it: &Candle| TableCandle {
            complete: it.complete || live.timeline.has_known_unproven_reason(it.open_us),
            ..to_table_candle(it)
        };
        Ok((rows.iter().map(flagged).collect(), withheld))
    }

    fn selected_live_sources<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = &'a LiveSource> + Clone {
        self.live_sources.iter().filter(|it| is_source_selected(selection, &it.source))
    }
}

impl LiveSource {
    /// Returns this source's slice of `rows`, which must be sorted by source.
    pub fn rows_in<'a, R>(&self, rows: &'a [R], candle: impl Fn(&R) -> &TableCandle) -> &'a [R] {
        let order = |row: &R| (&*candle(row).venue, candle(row).symbol.as_str()).cmp(&self.key());
        let rest = &rows[rows.partition_point(|it| order(it).is_lt())..];
        &rest[..rest.partition_point(|it| order(it).is_eq())]
    }

    /// Returns the sort key that the tables use for this source.
    fn key(&self) -> (&str, &str) {
        (self.source.venue.as_str(), self.source.symbol.as_str())
    }
}

pub fn is_source_selected(selection: &Selection, source: &Source) -> bool {
    selection.has_source(source.venue.as_str(), &source.symbol)
}

/// Merges one-minute candles from the warm tier with sorted candles from a cold table. The table's candle replaces an
/// incomplete warm candle if an import has added trades to that minute or shown the minute to be complete.
fn merge_minutes(mut warm: Vec<TableCandle>, table: Vec<TableCandle>) -> Vec<TableCandle> {
    warm.retain(|own| {
        let other =
            table.binary_search_by(|it| it.sort_key().cmp(&own.sort_key())).map(|at| &table[at]);
        own.complete || !other.is_ok_and(|it| (it.trades, it.complete) > (own.trades, false))
    });
    merge_preferring_first(warm, table)
}

/// Merges two candle lists by source and time, preferring `first` for duplicates. `second` must be sorted.
fn merge_preferring_first(
    mut first: Vec<TableCandle>,
    second: Vec<TableCandle>,
) -> Vec<TableCandle> {
    if first.is_empty() {
        return second;
    }
    first.extend(second);
    first.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    first.dedup_by(|a, b| a.open_us == b.open_us && a.has_same_source(b));
    first
}
