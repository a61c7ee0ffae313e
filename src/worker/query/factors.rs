//! Computes the factors of the selected sources, for the latest time or for past times.

pub mod breaks;
mod fine;
pub mod funding;
mod inputs;
mod known_at;
mod membership;
pub mod past;
pub mod replay;
mod windows;

pub use membership::Memberships;

use super::QueryError;
use super::candles::{CandleReader, SourceView, selection_of};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::Source;
use crate::tiers::quality::ExternalCover;
use crate::tiers::sources::SourceSet;
use cryptorun_archive::break_decisions::BreakDecision;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::tables::liquidity::Liquidity;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{Quality, UnprovenReason};
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::{Millis, WallTime};
use inputs::{PRICE_LOOKBACK_US, SourceRequest};
use membership::Standing;
use std::collections::BTreeMap;
use std::sync::Arc;
use windows::{FactorRequest, HourlyWindows};

/// Factors older than this are marked incomplete. The limit is the sum of one minute, the longest batch interval and a
/// margin.
pub const AS_OF_AGE_MAX: Millis = Millis::secs(150);

/// The latest factors are computed for this many sources at a time, which bounds the memory of their candles.
const SOURCES_PER_BATCH: usize = 128;

pub const TRADING: &str = "trading";
const HALTED: &str = "halted";
const UNFOLLOWED: &str = "unfollowed";
const DELISTED: &str = "delisted";
const IMPORTED: &str = "imported";
/// The values of a row's `status`.
pub const STATUSES: [&str; 5] = [TRADING, HALTED, DELISTED, UNFOLLOWED, IMPORTED];

/// A source's factors, computed at one position of the warm log.
#[derive(Clone)]
pub struct Factors {
    pub row: FactorRow,
    pub symbol: Symbol,
    /// The source, if it was ever recorded live.
    pub live: Option<Source>,
    /// The time up to which the source's prices are [known](known_to). For a pair that is trading, this is at most
    /// a minute after `row.as_of`, because later trades are not in a closed candle yet.
    pub proven_to: WallTime,
}

/// Computes the latest factors again and again. It keeps the hourly candles of recorded sources. Of the others it keeps the
/// rows, which rarely change and may each need other files.
#[derive(Default)]
pub struct LatestFactors {
    windows: HourlyWindows,
    unrecorded: BTreeMap<String, (StoredHistory, Option<FactorRow>)>,
}

/// Everything that the factors of a source that is not recorded depend on.
#[derive(PartialEq)]
struct StoredHistory {
    closed_to_us: Option<Micros>,
    kept_from_day_us: Micros,
    /// The trade ids in the tables.
    ids: Option<IdSet>,
    stale_minutes: Option<MinuteSet>,
    external: Option<Arc<ExternalCover>>,
    break_decisions: Vec<(BreakDecision, String)>,
}

impl Factors {
    /// Returns whether the source's trades are still being recorded and the venue has not halted trading in the pair.
    pub fn is_trading(&self) -> bool {
        self.row.status == TRADING
    }

    /// Returns whether the scope still records the source's trades.
    pub fn is_recorded(&self) -> bool {
        [TRADING, HALTED].contains(&self.row.status.as_str())
    }

    /// Returns the row as of `now`. Factors older than [`AS_OF_AGE_MAX`] are neither complete nor current.
    pub fn row_at(&self, now: WallTime) -> FactorRow {
        Self::aged(self.row.clone(), self.proven_to, now)
    }

    fn into_row_at(self, now: WallTime) -> FactorRow {
        Self::aged(self.row, self.proven_to, now)
    }

    fn aged(mut row: FactorRow, proven_to: WallTime, now: WallTime) -> FactorRow {
        (row.staleness, row.time) = (now.since(proven_to), Some(now));
        if now.since(row.as_of) > AS_OF_AGE_MAX {
            let reason = format!("{}: as_of", UnprovenReason::Overdue.as_str());
            row.reason =
                if row.reason.is_empty() { reason } else { format!("{reason}; {}", row.reason) };
            row.current = Some(false);
            for quality in row.qualities.each_mut() {
                *quality = (*quality).max(Some(Quality::Unknown));
            }
            (row.complete, row.quality) = (false, row.quality.max(Some(Quality::Unknown)));
        }
        row
    }

    /// Adds a source's standing to its factors. `is_traded` says whether they follow its market.
    fn new(
        mut row: FactorRow,
        source: SourceView<'_>,
        Standing { status, in_universe, is_reconstructed }: Standing,
        is_traded: bool,
        proven_to: WallTime,
    ) -> Self {
        row.complete &= is_traded;
        (row.status, row.in_universe, row.reconstructed) =
            (status.to_owned(), in_universe, is_reconstructed);
        row.current = Some(is_traded && in_universe != Some(false));
        Self {
            row,
            symbol: source.symbol.clone(),
            live: source.live.map(|it| it.source.clone()),
            proven_to,
        }
    }
}

/// Returns the latest factors by venue and symbol, for a scope without a rule.
pub fn compute_latest(reader: &CandleReader) -> Result<Vec<Factors>, QueryError> {
    LatestFactors::default().compute(reader, &Memberships::new(&SourceSet::default()))
}

impl LatestFactors {
    /// Returns how many hours of recorded sources were read so far.
    pub fn hours_read(&self) -> u64 {
        self.windows.hours_read
    }

    /// Returns the factors by venue and symbol.
    pub fn compute(
        &mut self,
        reader: &CandleReader,
        members: &Memberships<'_>,
    ) -> Result<Vec<Factors>, QueryError> {
        let (everything, mut known) =
            (Selection::everything(), std::mem::take(&mut self.unrecorded));
        let (mut rows, mut due) = (Vec::new(), Vec::new());
        for source in reader.sources(&everything) {
            if source.timeline.proof.is_some() {
                due.push(source);
                continue;
            }
            let (name, history) = (source.name(), StoredHistory::of(reader, source));
            let row = match known.remove(&name).filter(|it| it.0 == history) {
                Some((_, row)) => row,
                None => {
                    due.push(source);
                    None
                }
            };
            rows.extend(row.clone().map(|row| (source, row)));
            self.unrecorded.insert(name, (history, row));
        }
        let computed = compute_due(reader, members, due, &mut self.windows)
            .inspect_err(|_| *self = Self::default())?;
        for (source, row) in computed {
            if let Some((_, kept)) = self.unrecorded.get_mut(&source.name()) {
                *kept = Some(row.clone());
            }
            rows.push((source, row));
        }
        rows.sort_by_key(|(source, _)| (source.venue, source.symbol));
        let now = reader.now_us().wall();
        let with_status = |(source, row): (SourceView<'_>, FactorRow)| {
            let standing = members.standing_at(source, now, Micros::MAX);
            let is_traded = standing.status == TRADING;
            let mut proven_to = known_to(source).unwrap_or(row.as_of);
            if is_traded {
                proven_to = proven_to.min(row.as_of + Millis::mins(1));
            }
            Factors::new(row, source, standing, is_traded, proven_to)
        };
        Ok(rows.into_iter().map(with_status).collect())
    }
}

impl StoredHistory {
    fn of(reader: &CandleReader, source: SourceView<'_>) -> Self {
        let (history, name) = (reader.history.as_ref(), source.name());
        let kept_from_us = history.map_or(reader.expired_before_us, |it| it.kept_from_us());
        Self {
            closed_to_us: source
                .live
                .map(|it| it.timeline.last_time_with_known_data(it.closed_to_us)),
            kept_from_day_us: Interval::Day.floor(kept_from_us),
            ids: history.and_then(|it| it.ids.get(&name).cloned()),
            stale_minutes: history.and_then(|it| it.stale_minutes.get(&name).cloned()),
            external: history.and_then(|it| it.external.get(&name).cloned()),
            break_decisions: breaks::decisions_of(reader, &name).to_vec(),
        }
    }
}

/// Returns the time up to which a live source's trades are proven, or else the venue's candles reach. An earlier hole
/// does not make its factors older, because those that need the hole are null.
pub fn known_to(source: SourceView<'_>) -> Option<WallTime> {
    let proven_to = source.timeline.proven_to()?;
    Some(proven_to).max(source.timeline.fetched_to())
}

/// Adds a sample of spread and depth to a row.
pub fn add_liquidity(
    row: &mut FactorRow,
    Liquidity { spread_bps, spread_mean_bps, depths, .. }: &Liquidity,
) {
    (row.spread_bps, row.spread_mean_bps) = (Some(*spread_bps), *spread_mean_bps);
    [row.bid_depth_0_5, row.bid_depth_1, row.bid_depth_2] = depths.map(|it| Some(it.bid));
    [row.ask_depth_0_5, row.ask_depth_1, row.ask_depth_2] = depths.map(|it| Some(it.ask));
    [row.depth_complete_0_5, row.depth_complete_1, row.depth_complete_2] =
        depths.map(|it| Some(it.is_complete()));
}

/// Computes each source's factors at the end of its data.
fn compute_due<'a>(
    reader: &'a CandleReader,
    members: &Memberships<'_>,
    sources: Vec<SourceView<'a>>,
    windows: &mut HourlyWindows,
) -> Result<Vec<(SourceView<'a>, FactorRow)>, QueryError> {
    let (mut by_hour, mut rows) = (BTreeMap::<(bool, Micros), Vec<_>>::new(), Vec::new());
    for (source, imported_us) in sources.iter().zip(ends_of_imported_trades(reader, &sources)?) {
        let stored_us = source.timeline.external().and_then(ExternalCover::extent).map(|it| it.end);
        let live_us = source.live.map(|it| it.timeline.last_time_with_known_data(it.closed_to_us));
        let recorded_us = live_us.filter(|it| *it >= source.timeline.live_from_us());
        let Some(as_of_us) = recorded_us.max(stored_us).max(imported_us).or(live_us) else {
            continue;
        };
        by_hour
            .entry((source.timeline.proof.is_some(), Interval::Hour.floor(as_of_us)))
            .or_default()
            .push(FactorRequest { source: *source, as_of_us });
    }
    windows.update(
        reader,
        &Vec::from_iter(by_hour.range((true, Micros::ZERO)..).flat_map(|it| it.1).copied()),
    )?;
    for ((is_recorded, hour_us), requests) in by_hour {
        for batch in requests.chunks(SOURCES_PER_BATCH) {
            let sources = batch.iter().map(|it| it.source);
            let hours: Vec<_> = match is_recorded {
                true => sources.map(|it| windows.candles(it)).collect(),
                false => {
                    let selection =
                        selection_of(sources.clone(), inputs::window_of(hour_us, hour_us));
                    let all = reader.read(Interval::Hour, &selection)?;
                    sources.map(|it| it.rows_in(&all, |it| &it.candle).to_vec()).collect()
                }
            };
            let requests = batch.iter().zip(&hours).map(|(it, hours)| SourceRequest {
                source: it.source,
                times_us: vec![it.as_of_us],
                hours,
            });
            let computed = inputs::compute(reader, members, &Vec::from_iter(requests))?;
            let computed = batch.iter().zip(computed.into_iter().flatten());
            rows.extend(computed.filter_map(|(it, row)| Some((it.source, row?.0))));
        }
    }
    Ok(rows)
}

/// Returns, for each source that is not live, the start of its last minute with imported trades. The minute itself is
/// left out, because the file may have ended within it.
fn ends_of_imported_trades(
    reader: &CandleReader,
    sources: &[SourceView<'_>],
) -> Result<Vec<Option<Micros>>, QueryError> {
    let mut ends = vec![None; sources.len()];
    let Some(history) = &reader.history else { return Ok(ends) };
    let mut by_day = BTreeMap::<Micros, Vec<usize>>::new();
    for (index, source) in sources.iter().enumerate().filter(|(_, it)| it.live.is_none()) {
        let name = source.name();
        let has_trades = history.ids.get(&name).is_some_and(|it| !it.is_empty());
        if let Some(last) =
            history.imported_minutes.get(&name).and_then(MinuteSet::last).filter(|_| has_trades)
        {
            by_day.entry(Interval::Day.ceil(last.end())).or_default().push(index);
        }
    }
    // Narrow each source's last candle down from a day to an hour to a minute.
    let mut windows: BTreeMap<(Micros, Micros), Vec<usize>> = by_day
        .into_iter()
        .map(|(end, it)| ((end.saturating_sub(PRICE_LOOKBACK_US), end), it))
        .collect();
    for interval in [Interval::Day, Interval::Hour, Interval::Minute] {
        for ((start, end), indexes) in std::mem::take(&mut windows) {
            let selection = selection_of(indexes.iter().map(|it| sources[*it]), start..end);
            let candles = reader.read_from_trades(interval, &selection)?;
            for index in indexes {
                let Some(last) = sources[index].rows_in(&candles, |it| &it.candle).last() else {
                    continue;
                };
                let open_us = last.candle.open_us;
                windows.entry((open_us, open_us + interval.micros())).or_default().push(index);
                ends[index] = Some(open_us);
            }
        }
    }
    Ok(ends)
}
