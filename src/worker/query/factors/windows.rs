//! Keeps each recorded source's closed hourly candles between two computations of the latest factors.
//!
//! An hour is read again only if one of its inputs has changed: a warm candle, a file of the tables, or what the source's
//! timeline says about it. So a new minute costs no read of older hours, and a new hour costs one.
//!
//! Invariant: a window has the candles that [`CandleReader::read`] would return for its `current` hours.

use super::inputs;
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::Source;
use crate::ingest::range_set::RangeSet;
use crate::ingest::range_set::Span;
use crate::query::QueryError;
use crate::query::candles::{CandleReader, LiveSource, SourceView, selection_of};
use crate::tiers::quality::{times_between, times_of};
use crate::tiers::warm::store::changes::StoreRevision;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::series::IntervalCandle;
use cryptorun_archive::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::quality::DataVerdict;
use std::collections::BTreeMap;
use std::ops::Range;

/// One read covers at most a day, which bounds its memory. The tables' files end with days too.
const HOURS_PER_READ: u64 = 24;

#[derive(Clone, Copy)]
pub struct FactorRequest<'a> {
    pub source: SourceView<'a>,
    pub as_of_us: Micros,
}

#[derive(Default)]
pub struct HourlyWindows {
    windows: BTreeMap<Source, Window>,
    /// The inputs that all sources share, as of the last update.
    warm: Option<StoreRevision>,
    files: BTreeMap<Hash, DataFile>,
    kept_from_us: Micros,
    /// The hours that were read so far, summed over the sources.
    pub hours_read: u64,
}

struct Window {
    live: LiveSource,
    imported_minutes: Option<MinuteSet>,
    /// The hours since 1970 that need not be read again.
    current: RangeSet<u64>,
    candles: Vec<KeptCandle>,
}

/// The part of an hourly candle that factors and price breaks use. It takes less than half the memory.
struct KeptCandle {
    open_us: Micros,
    prices: [i128; 4],
    volume: i128,
    /// Zero unless `has_quote_volume`. An `Option` would take 16 more bytes.
    quote_volume: i128,
    has_quote_volume: bool,
    origin: CandleOrigin,
    closed: bool,
    verdict: DataVerdict,
}

impl HourlyWindows {
    /// Brings the windows of the requested live sources up to date, and forgets all others. After an error, the windows
    /// must be discarded.
    pub fn update(
        &mut self,
        reader: &CandleReader,
        requests: &[FactorRequest<'_>],
    ) -> Result<(), QueryError> {
        self.forget_changed_hours(reader, requests)?;
        let mut reads = BTreeMap::<u64, (Span<u64>, Vec<&FactorRequest<'_>>)>::new();
        for request in requests {
            let Some(window) = self.window_of(request.source) else { continue };
            for missing in window.current.missing_in(hours_of(&window_times(request))) {
                for day in missing.first / HOURS_PER_READ..=missing.last / HOURS_PER_READ {
                    let first = missing.first.max(day * HOURS_PER_READ);
                    let last = missing.last.min((day + 1) * HOURS_PER_READ - 1);
                    let (hours, of_day) =
                        reads.entry(day).or_insert((Span { first, last }, Vec::new()));
                    *hours = Span { first: hours.first.min(first), last: hours.last.max(last) };
                    of_day.push(request);
                }
            }
        }
        for (hours, of_day) in reads.into_values() {
            let times = hours.first * Micros::HOUR..(hours.last + 1) * Micros::HOUR;
            let rows = reader.read(
                Interval::Hour,
                &selection_of(of_day.iter().map(|it| it.source), times.clone()),
            )?;
            self.hours_read += (hours.last + 1 - hours.first) * of_day.len() as u64;
            for FactorRequest { source, .. } in of_day {
                let Some(window) = self.window_of(*source) else { continue };
                let new = source.rows_in(&rows, |it| &it.candle);
                let [from, to] = [times.start, times.end]
                    .map(|at_us| window.candles.partition_point(|it| it.open_us < at_us));
                window.candles.reserve_exact(new.len().saturating_sub(to - from));
                window.candles.splice(from..to, new.iter().map(KeptCandle::of));
                window.current.insert_range(hours);
            }
        }
        for request in requests {
            let (times, Some(window)) = (window_times(request), self.window_of(request.source))
            else {
                continue;
            };
            window.candles.retain(|it| times.contains(&it.open_us));
            window.current = [hours_of(&times)].into_iter().collect();
        }
        Ok(())
    }

    /// Returns the hourly candles of a source of the last update, oldest first.
    pub fn candles(&self, source: SourceView<'_>) -> Vec<IntervalCandle> {
        let window = source.live.and_then(|it| self.windows.get(&it.source));
        window.map_or_else(Vec::new, |it| {
            it.candles.iter().map(|kept| kept.to_candle(&it.live.source)).collect()
        })
    }

    fn window_of(&mut self, source: SourceView<'_>) -> Option<&mut Window> {
        self.windows.get_mut(&source.live?.source)
    }

    fn forget_changed_hours(
        &mut self,
        reader: &CandleReader,
        requests: &[FactorRequest<'_>],
    ) -> Result<(), QueryError> {
        // The revision is taken before any candle is read, so a record that arrives meanwhile is listed next time. The
        // store does not list the candles of a fork.
        let since = self.warm.take();
        let changed_minutes = match reader.warm.as_ref().filter(|_| !reader.with_fork) {
            Some(warm) => warm.query_blocking(|store| {
                self.warm = Some(store.revision());
                since.map_or(Ok(None), |it| store.changed_minutes(it))
            })?,
            None => None,
        };
        let history = reader.history.as_ref();
        let from_us = requests.iter().map(|it| window_times(it).start).min().unwrap_or(Micros::MAX);
        let changed_files = self.take_changed_files(reader, from_us)?;
        let kept_from_us = history.map_or(reader.expired_before_us, |it| it.kept_from_us());
        let expired =
            times_between((kept_from_us, std::mem::replace(&mut self.kept_from_us, kept_from_us)));

        let mut known = std::mem::take(&mut self.windows);
        for FactorRequest { source, .. } in requests {
            let Some(live) = source.live else { continue };
            let imported_minutes =
                history.and_then(|it| it.imported_minutes.get(&source.name()).cloned());
            let earlier =
                known.remove(&live.source).filter(|it| it.imported_minutes == imported_minutes);
            let (mut current, mut candles) = Default::default();
            if let Some((earlier, minutes)) = earlier.zip(changed_minutes.as_ref()) {
                (current, candles) = (earlier.current, earlier.candles);
                let in_warm =
                    minutes.get(&live.source).into_iter().flat_map(MinuteSet::ranges).map(times_of);
                let symbol = source.symbol.as_str();
                let may_have_source = |it: &&DataFile| {
                    it.symbols
                        .as_ref()
                        .is_none_or(|(low, high)| (low.as_str()..=high.as_str()).contains(&symbol))
                };
                let in_tables = changed_files
                    .iter()
                    .filter(may_have_source)
                    .map(|it| it.first_us..it.last_us.saturating_add(Micros(1)));
                for times in in_warm
                    .chain(in_tables)
                    .chain(expired.clone())
                    .chain(live.changes_since(&earlier.live))
                {
                    RangeSet::remove_range(&mut current, hours_of(&times));
                }
            }
            self.windows.insert(
                live.source.clone(),
                Window { live: live.clone(), imported_minutes, current, candles },
            );
        }
        Ok(())
    }

    /// Returns the files with candles from `from_us` on that were added or removed since the last call.
    fn take_changed_files(
        &mut self,
        reader: &CandleReader,
        from_us: Micros,
    ) -> Result<Vec<DataFile>, QueryError> {
        let files =
            reader.history.as_ref().map(|it| it.candle_files(from_us..Micros::MAX)).transpose()?;
        let files = files.into_iter().flatten().map(|it| (it.hash, it)).collect();
        let mut earlier = std::mem::replace(&mut self.files, files);
        let added = Vec::from_iter(
            self.files.values().filter(|it| earlier.remove(&it.hash).is_none()).cloned(),
        );
        Ok(earlier.into_values().chain(added).collect())
    }
}

impl KeptCandle {
    fn of(IntervalCandle { candle, closed, verdict, .. }: &IntervalCandle) -> Self {
        Self {
            open_us: candle.open_us,
            prices: [candle.open, candle.high, candle.low, candle.close],
            volume: candle.volume,
            quote_volume: candle.quote_volume.unwrap_or(0),
            has_quote_volume: candle.quote_volume.is_some(),
            origin: candle.origin,
            closed: *closed,
            verdict: *verdict,
        }
    }

    fn to_candle(&self, source: &Source) -> IntervalCandle {
        let [open, high, low, close] = self.prices;
        let candle = TableCandle {
            venue: source.venue.as_str().into(),
            symbol: source.symbol.clone(),
            open_us: self.open_us,
            open,
            high,
            low,
            close,
            volume: self.volume,
            quote_volume: self.has_quote_volume.then_some(self.quote_volume),
            trades: None,
            taker_buy_volume: None,
            origin: self.origin,
            complete: false,
            revision: 0,
        };
        IntervalCandle::new(Interval::Hour, candle, self.closed, self.verdict)
    }
}

fn window_times(request: &FactorRequest<'_>) -> Range<Micros> {
    inputs::window_of(request.as_of_us, request.as_of_us)
}

/// Returns the hours that `times` touch.
fn hours_of(times: &Range<Micros>) -> Span<u64> {
    let last = times.end.saturating_sub(Micros(1)) / Micros::HOUR;
    Span { first: (times.start / Micros::HOUR).min(last), last }
}
