//! Reads candles of any interval from the warm tier's one-minute candles and the cold tables.
//!
//! A longer candle is taken from a table if it is complete there and none of its minutes has been revised since.
//! Otherwise it is aggregated from its one-minute candles. [`super::origins`] adds fetched and imported candles.

use super::QueryError;
use super::history::TableSnapshot;
use super::import_doubts::ImportedSource;
use super::timelines::{self, QualitySummary};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::Source;
use crate::storage::fenced_log::proofs::Closing;
use crate::tiers::cold;
use crate::tiers::cold::closed::{self, to_table_candle};
use crate::tiers::hot::HotTier;
use crate::tiers::quality::{Timeline, minutes_of, times_between};
use crate::tiers::warm::candle::Candle;
use crate::tiers::warm::candles::CandleStoreHandle;
use cryptorun_archive::breaks::Interruption;
use cryptorun_archive::file::scan::{Selection, parse_source};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::quality::{DataVerdict, UnprovenReason};
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::OnceLock;

pub struct CandleReader {
    pub(super) warm: Option<CandleStoreHandle>,
    /// Whether the candles that this region wrote without a lease replace the stored ones.
    pub(super) with_fork: bool,
    pub(super) history: Option<TableSnapshot>,
    /// The selected sources that the warm tier has.
    pub live_sources: Vec<LiveSource>,
    /// The selected sources that only the tables have.
    table_sources: Vec<TableSource>,
    /// The warm scope's log position when the quality of each source was determined. The candles read later are at
    /// least this new.
    pub position: Position,
    /// How far the minutes had closed then.
    closing: Closing,
    /// Whether the warm scope's records state how far each source's trades are complete. Records of releases before
    /// 0.4.0 do not.
    has_completeness_proofs: bool,
    /// By source, the minutes that the tables lack or have in an older revision; `None` if too many to list.
    revised_minutes: OnceLock<Option<BTreeMap<Source, MinuteSet>>>,
    /// The current time. For a source that exists only in the cold tables, a candle counts as closed if it ends by this
    /// time.
    now_us: Micros,
    /// The warm tier's retention cutoff: candles before this time may have been deleted from the warm tier.
    pub(super) expired_before_us: Micros,
}

#[derive(Clone)]
pub struct LiveSource {
    pub source: Source,
    first_us: Micros,
    /// Every one-minute candle before this time has closed.
    pub closed_to_us: Micros,
    pub timeline: Timeline,
    ids_skipped_by_venue: IdSet,
    pub(super) interruptions: Vec<Interruption>,
}

struct TableSource {
    venue: String,
    symbol: Symbol,
    timeline: Timeline,
}

/// A selected source of any tier.
#[derive(Clone, Copy)]
pub struct SourceView<'a> {
    pub venue: &'a str,
    pub symbol: &'a Symbol,
    pub timeline: &'a Timeline,
    /// Every candle that ends by this time has closed.
    pub closed_to_us: Micros,
    pub live: Option<&'a LiveSource>,
}

impl CandleReader {
    /// Opens a reader. `warm` holds the warm scope's candle store and the sources that this worker subscribes to for
    /// that scope.
    pub fn open(
        hot: &HotTier,
        warm: Option<(CandleStoreHandle, BTreeSet<Source>)>,
        with_fork: bool,
        history: Option<TableSnapshot>,
        selection: &Selection,
        now: WallTime,
    ) -> Result<Self, QueryError> {
        let (mut live_sources, mut position, mut has_completeness_proofs) =
            (Vec::new(), Position::START, false);
        let (mut expired_before_us, mut closing) = Default::default();
        if let Some((candles, followed)) = &warm {
            let extents = candles.extents(hot.ledger())?;
            (position, has_completeness_proofs) =
                (extents.position, extents.proofs.newest().is_some());
            expired_before_us = extents.proofs.expired_before().micros();
            let fork = candles.isolated_rows().freshness().filter(|_| with_fork);
            let proofs = fork.as_ref().map_or(&extents.proofs, |(proofs, _)| proofs);
            closing = proofs.closing();
            let sources: BTreeSet<&Source> = extents.sources.keys().chain(followed).collect();
            for source in sources.into_iter().filter(|it| is_source_selected(selection, it)) {
                let (extent, proof) = (extents.sources.get(source), proofs.get(source));
                let damaged = candles.damage().open_times(source, &(Micros::ZERO..Micros::MAX));
                let by_watermark = proof.map_or(Micros::ZERO, |it| it.closed_before().start());
                let stored = (extent, proofs);
                let timeline = timelines::of_candles(
                    hot,
                    source,
                    stored,
                    (candles.damage(), damaged),
                    history.as_ref(),
                    now,
                );
                live_sources.push(LiveSource {
                    source: source.clone(),
                    first_us: extent.map_or(now.micros(), |it| it.first_us),
                    closed_to_us: extent
                        .map_or(Micros::ZERO, |it| it.closed_to_us)
                        .max(by_watermark),
                    timeline,
                    ids_skipped_by_venue: hot.ledger().not_issued(source),
                    interruptions: hot.ledger().interruptions(source),
                });
            }
        }
        live_sources.sort_by(|a, b| a.key().cmp(&b.key()));
        let mut table_sources = Vec::new();
        if let Some(history) = &history {
            table_sources = sources_of_tables(history, selection, &live_sources);
            add_import_doubts(hot, history, &mut live_sources, &mut table_sources)?;
        }
        let (warm, now_us) = (warm.map(|(candles, _)| candles), now.micros());
        let revised_minutes = OnceLock::new();
        Ok(Self {
            warm,
            with_fork,
            history,
            live_sources,
            table_sources,
            position,
            closing,
            has_completeness_proofs,
            revised_minutes,
            now_us,
            expired_before_us,
        })
    }

    pub fn now_us(&self) -> Micros {
        self.now_us
    }

    /// Returns the end of the last minute that is finished for the whole warm scope.
    pub fn finished_to(&self) -> Option<WallTime> {
        Some(self.closing.finished.start().wall()).filter(|it| it.0 > 0)
    }

    /// Returns the latest time up to which a selected source's candles have closed.
    pub fn closed_to_us(&self, selection: &Selection) -> Option<Micros> {
        self.sources(selection).map(|it| it.closed_to_us).max()
    }

    /// Returns the selected sources of all tiers: the live ones, then the others.
    pub fn sources<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = SourceView<'a>> {
        let stored =
            candidates(&self.table_sources, selection, |it| (&it.venue, it.symbol.as_str()));
        let stored = stored.iter().filter(|it| selection.has_source(&it.venue, &it.symbol));
        let live = self.selected_live_sources(selection).map(LiveSource::view);
        live.chain(stored.map(|it| self.view_of(it)))
    }

    /// Returns the source of a candle, unless the candle is all that remains of it.
    pub(super) fn source_of(&self, candle: &TableCandle) -> Option<SourceView<'_>> {
        self.find_source(&candle.venue, &candle.symbol)
    }

    pub(super) fn find_source(&self, venue: &str, symbol: &Symbol) -> Option<SourceView<'_>> {
        let key = (venue, symbol.as_str());
        if let Ok(at) = self.live_sources.binary_search_by(|it| it.key().cmp(&key)) {
            return Some(self.live_sources[at].view());
        }
        let found =
            self.table_sources.binary_search_by(|it| (&*it.venue, it.symbol.as_str()).cmp(&key));
        found.ok().map(|at| self.view_of(&self.table_sources[at]))
    }

    fn view_of<'a>(
        &self,
        TableSource { venue, symbol, timeline }: &'a TableSource,
    ) -> SourceView<'a> {
        SourceView { venue, symbol, timeline, closed_to_us: self.now_us, live: None }
    }

    /// Returns the quality of the selected sources' candles of `interval` during the selected times.
    pub fn quality_summary(&self, interval: Interval, selection: &Selection) -> QualitySummary {
        let (times, history) = (&selection.times, self.history.as_ref());
        let live = self.selected_live_sources(selection).map(|it| (&it.source, &it.timeline));
        let others = self.sources(selection).filter(|it| it.live.is_none()).map(|it| {
            let verdict = it.timeline.verdict_at(interval, times.clone(), false);
            // Whether imported trades are complete shows only in their candles.
            let has_trades = history.is_some_and(|all| all.ids.contains_key(&it.name()));
            if has_trades {
                DataVerdict::from(UnprovenReason::Imported)
                    .with_doubt(verdict.doubt().filter(|it| *it == UnprovenReason::Contradicted))
            } else {
                verdict
            }
        });
        let summary = timelines::summarize(live, interval, selection, history, others.collect());
        QualitySummary {
            proven_to: summary.proven_to.filter(|_| self.has_completeness_proofs),
            ..summary
        }
    }

    /// Returns the selected sources of all tiers, each with a time before which it has no candle.
    pub fn first_times(&self, selection: &Selection) -> BTreeMap<String, Micros> {
        let first_time =
            |it: SourceView<'_>| Some((it.name(), self.first_time(it, Interval::Week)?));
        self.sources(selection).filter_map(first_time).collect()
    }

    /// Returns a time before which a source has no candle of `interval`.
    pub fn first_time(&self, source: SourceView<'_>, interval: Interval) -> Option<Micros> {
        let external =
            source.timeline.external().and_then(|it| it.minutes(None, interval)?.first());
        self.first_trade_time(source).into_iter().chain(external.map(|minute| minute.start())).min()
    }

    /// Returns a time before which a source has no candle that was computed from trades.
    pub(super) fn first_trade_time(&self, source: SourceView<'_>) -> Option<Micros> {
        let tables = self.history.as_ref().filter(|it| it.ids.contains_key(&source.name()));
        source.live.map(|it| it.first_us).into_iter().chain(tables.and_then(|it| it.first_us)).min()
    }

    /// Returns the one-minute candles in `span`, and the last one before it in that hour. They come straight from the warm
    /// tier, which is much cheaper than [`Self::read`], so the result is `None` if the tables may have different ones.
    pub(super) fn last_warm_minutes(
        &self,
        source: SourceView<'_>,
        span: Range<Micros>,
    ) -> Result<Option<Vec<IntervalCandle>>, QueryError> {
        let Some((warm, live)) = self.warm.as_ref().zip(source.live) else { return Ok(None) };
        let times = Interval::Hour.floor(span.start.saturating_sub(Micros(1)))..span.end;
        let is_live = times.start >= live.timeline.live_from_us().max(self.expired_before_us);
        let has_external = || {
            live.timeline.external().is_some_and(|it| it.overlaps(None, Interval::Minute, &times))
        };
        if !is_live || has_external() || self.has_imported_trades(source, &times) {
            return Ok(None);
        }
        // One more candle shows whether ids are missing before the first.
        let limit = usize::try_from((span.end - span.start) / Micros::MINUTE).unwrap_or(0) + 2;
        let rows = warm.query_blocking(|store| {
            store.candles_latest(&live.source, times.start, times.end, limit)
        })?;
        let rows = self.overlay_fork(rows, live, &times, limit);
        let assess = |it| assess(Interval::Minute, it, &live.timeline, live.closed_to_us);
        Ok(Some(live.served_minutes(warm, rows, times).0.into_iter().map(assess).collect()))
    }

    /// Returns whether imported trades may lie in `times`.
    pub(super) fn has_imported_trades(
        &self,
        source: SourceView<'_>,
        times: &Range<Micros>,
    ) -> bool {
        let imported =
            self.history.as_ref().map(|it| &it.imported_minutes).filter(|it| !it.is_empty());
        imported
            .and_then(|it| it.get(&source.name()))
            .is_some_and(|it| it.contains_any(minutes_of(times)))
    }

    /// Returns the selected candles that were computed from trades, by source and time. The interval must be stored.
    pub(super) fn read_from_trades(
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
            let in_tables;
            let (timeline, closed_to_us) = match self.source_of(&first) {
                Some(source) => (source.timeline, source.closed_to_us),
                None => {
                    let of_history = |history| timelines::of_history(history, &first.source());
                    in_tables = self
                        .history
                        .as_ref()
                        .map_or_else(Timeline::without_live_record, of_history);
                    (&in_tables, self.now_us)
                }
            };
            while let Some(candle) = candles.next_if(|it| it.has_same_source(&first)) {
                rows.push(assess(interval, candle, timeline, closed_to_us));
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
        let imported = imported.filter_map(|(_, minutes)| minutes.last()).map(|last| last.end());
        let warm_from = self.selected_live_sources(selection).map(|it| it.first_us).max();
        let until = warm_from.map_or(Micros::MAX, |it| imported.fold(it, Micros::max));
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
            (Vec::new(), BTreeMap::<Micros, (Vec<TableCandle>, Selection)>::new());
        // Collects the intervals whose candle is incomplete because one of its minutes is withheld from readers or has
        // expired.
        let mut partial = BTreeSet::new();
        let revised = if stored.is_empty() { None } else { self.revised_minutes()? };
        let is_revised = |source: &Source, open_us: Micros| {
            let first = open_us.minute();
            let minutes = MinuteSpan { first, last: first + interval.minutes() - 1 };
            revised.is_none_or(|all| all.get(source).is_some_and(|it| it.contains_any(minutes)))
        };
        for live in self.selected_live_sources(selection) {
            let name = live.source.to_string();
            let imported = self.history.as_ref().and_then(|it| it.imported_minutes.get(&name));
            let own = live.view().rows_in(&stored, |it| it);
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
                        MinuteSet::span(start.minute(), start.minute() + interval.minutes() - 1);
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

    fn revised_minutes(&self) -> Result<Option<&BTreeMap<Source, MinuteSet>>, QueryError> {
        let Some((warm, history)) = self.warm.as_ref().zip(self.history.as_ref()) else {
            return Ok(None);
        };
        if self.revised_minutes.get().is_none() {
            let (batches, is_all) = warm
                .query_blocking(|store| closed::unarchived_batches(store, &history.warm_records))?;
            let mut revised = BTreeMap::<Source, MinuteSet>::new();
            for row in batches.into_iter().flat_map(|it| it.rows) {
                revised.entry(row.source).or_default().insert(row.open_us.minute());
            }
            self.revised_minutes.get_or_init(|| is_all.then_some(revised));
        }
        Ok(self.revised_minutes.get().and_then(Option::as_ref))
    }

    /// Returns a source's one-minute candles from the warm tier, and the open times of the candles that are withheld
    /// from readers.
    fn warm_minutes(
        &self,
        live: &LiveSource,
        times: Range<Micros>,
    ) -> Result<(Vec<TableCandle>, Vec<Micros>), QueryError> {
        let Some(warm) = self.warm.as_ref().filter(|_| times.end > live.first_us) else {
            return Ok(Default::default());
        };
        let rows = warm.query_blocking(|store| {
            store.candles(&live.source, times.start, times.end, usize::MAX)
        })?;
        let rows = self.overlay_fork(rows, live, &times, usize::MAX);
        Ok(live.served_minutes(warm, rows, times))
    }

    fn overlay_fork(
        &self,
        rows: Vec<Candle>,
        live: &LiveSource,
        times: &Range<Micros>,
        limit: usize,
    ) -> Vec<Candle> {
        match self.warm.as_ref().filter(|_| self.with_fork) {
            Some(warm) => {
                warm.isolated_rows().overlay(rows, &live.source, (times.start, times.end), limit)
            }
            None => rows,
        }
    }

    fn selected_live_sources<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = &'a LiveSource> + Clone {
        let live = candidates(&self.live_sources, selection, LiveSource::key);
        live.iter().filter(|it| is_source_selected(selection, &it.source))
    }
}

impl SourceView<'_> {
    /// Returns the name by which the tables know the source, such as `kraken:BTC/USD`.
    pub fn name(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    /// Returns this source's slice of `rows`, which must be sorted by source.
    pub fn rows_in<'a, R>(&self, rows: &'a [R], candle: impl Fn(&R) -> &TableCandle) -> &'a [R] {
        let order =
            |row: &R| (&*candle(row).venue, &candle(row).symbol).cmp(&(self.venue, self.symbol));
        let rest = &rows[rows.partition_point(|it| order(it).is_lt())..];
        &rest[..rest.partition_point(|it| order(it).is_eq())]
    }
}

impl LiveSource {
    /// Returns the times at which the same stored rows may be served differently than with `earlier`.
    pub(super) fn changes_since(&self, earlier: &Self) -> Vec<Range<Micros>> {
        let Self {
            source: _,
            first_us,
            closed_to_us,
            timeline,
            ids_skipped_by_venue,
            interruptions: _,
        } = self;
        let mut changes = timeline.changes_since(&earlier.timeline);
        let moved = [(*first_us, earlier.first_us), (*closed_to_us, earlier.closed_to_us)];
        changes.extend(moved.into_iter().filter_map(times_between));
        changes.extend(
            (*ids_skipped_by_venue != earlier.ids_skipped_by_venue)
                .then_some(Micros::ZERO..Micros::MAX),
        );
        changes
    }

    fn view(&self) -> SourceView<'_> {
        let (venue, symbol) = (self.source.venue.as_str(), &self.source.symbol);
        SourceView {
            venue,
            symbol,
            timeline: &self.timeline,
            closed_to_us: self.closed_to_us,
            live: Some(self),
        }
    }

    /// Converts stored rows from `times` to the candles that readers may see, and lists the minutes that are withheld.
    ///
    /// If the source's [`Timeline`] already accounts for a candle being incomplete, the candle is returned as
    /// `complete`. Longer candles aggregated from these then inherit only the problems that the timeline does not know
    /// about.
    fn served_minutes(
        &self,
        warm: &CandleStoreHandle,
        rows: Vec<Candle>,
        times: Range<Micros>,
    ) -> (Vec<TableCandle>, Vec<Micros>) {
        let (rows, withheld) =
            warm.filter_for_reader(rows, &self.source, &self.ids_skipped_by_venue, times);
        let flagged = |it: &Candle| TableCandle {
            complete: it.complete || self.timeline.accounts_for(it.open_us),
            ..to_table_candle(it)
        };
        (rows.iter().map(flagged).collect(), withheld)
    }

    /// Returns the sort key that the tables use for this source.
    fn key(&self) -> (&str, &str) {
        (self.source.venue.as_str(), self.source.symbol.as_str())
    }
}

/// Returns the part of `sorted` from the first selected source to the last, so that a read of one source does not visit all.
fn candidates<'a, T>(
    sorted: &'a [T],
    selection: &Selection,
    key: fn(&T) -> (&str, &str),
) -> &'a [T] {
    let Selection { venues, symbols, .. } = selection;
    let ends = venues.first().zip(symbols.first()).zip(venues.last().zip(symbols.last()));
    let Some((first, last)) = ends else { return sorted };
    let rest = &sorted[sorted.partition_point(|it| key(it) < (first.0, first.1.as_str()))..];
    &rest[..rest.partition_point(|it| key(it) <= (last.0, last.1.as_str()))]
}

pub fn is_source_selected(selection: &Selection, source: &Source) -> bool {
    selection.has_source(source.venue.as_str(), &source.symbol)
}

/// Returns a selection that has these sources, and all other combinations of their venues and symbols.
pub(super) fn selection_of<'a>(
    sources: impl IntoIterator<Item = SourceView<'a>>,
    times: Range<Micros>,
) -> Selection {
    let (venues, symbols): (BTreeSet<&str>, _) =
        sources.into_iter().map(|it| (it.venue, it.symbol.clone())).unzip();
    Selection {
        venues: venues.into_iter().map(str::to_owned).collect(),
        symbols,
        times,
        ..Selection::everything()
    }
}

/// Returns the selected sources of the tables that are not in `live`, in the tables' order.
fn sources_of_tables(
    history: &TableSnapshot,
    selection: &Selection,
    live: &[LiveSource],
) -> Vec<TableSource> {
    let names = history.source_names().filter_map(|name| Some((parse_source(name)?, name)));
    let is_wanted = |((venue, symbol), _): &((&str, Symbol), &String)| {
        selection.has_source(venue, symbol)
            && live.binary_search_by(|it| it.key().cmp(&(venue, symbol.as_str()))).is_err()
    };
    let sorted: BTreeMap<_, _> = names.filter(is_wanted).collect();
    let source = |((venue, symbol), name): ((&str, Symbol), &String)| TableSource {
        venue: venue.to_owned(),
        symbol,
        timeline: timelines::of_history(history, name),
    };
    sorted.into_iter().map(source).collect()
}

fn add_import_doubts(
    hot: &HotTier,
    history: &TableSnapshot,
    live: &mut [LiveSource],
    stored: &mut [TableSource],
) -> Result<(), QueryError> {
    let live = live.iter_mut().map(|it| (it.source.to_string(), &mut it.timeline));
    let stored =
        stored.iter_mut().map(|it| (format!("{}:{}", it.venue, it.symbol), &mut it.timeline));
    let imported: Vec<_> =
        live.chain(stored).filter(|it| history.imported_minutes.contains_key(&it.0)).collect();
    let mut doubts = history.import_doubts(imported.iter().map(|(name, _)| {
        let times_us = cold::parse_source(name).map(|it| hot.ledger().id_evidence(&it).times_us);
        ImportedSource {
            name: name.clone(),
            first_live: times_us.and_then(|mut it| it.pop_first()),
        }
    }))?;
    for (name, timeline) in imported {
        timeline.import_doubts = doubts.remove(&name).unwrap_or_default();
    }
    Ok(())
}

/// Adds its quality to a candle that was computed from trades.
fn assess(
    interval: Interval,
    candle: TableCandle,
    timeline: &Timeline,
    closed_to_us: Micros,
) -> IntervalCandle {
    let times = candle.open_us..candle.open_us + interval.micros();
    let closed = times.end <= closed_to_us;
    let verdict = timeline.candle_verdict(times, closed, candle.complete);
    IntervalCandle::new(interval, candle, closed, verdict)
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
