//! An in-memory cache for reads of the cold tables. Files and table versions are immutable.

use super::import_doubts::VenueComparisons;
use crate::tiers::quality::ExternalCover;
use cryptorun_archive::delta::external_spans::ExternalSpans;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// The capacity in candles, which is about 100 MB. The factors of 1,000 sources need most of it.
const CACHED_ROWS_MAX: usize = 450_000;
/// Hourly and longer candles are cached if a read spans at most this many of them.
const CACHED_INTERVALS_MAX: u64 = 300;
/// Shorter candles are cached if a read stays within an hour and selects at least this many symbols.
const CACHED_SYMBOLS_MIN: usize = 8;

/// The spans that fetched and imported candles cover, by the name of their source.
pub type ExternalCovers = BTreeMap<String, Arc<ExternalCover>>;

#[derive(Default)]
pub struct FileCache {
    /// Least recently used first.
    parts: Mutex<VecDeque<CachedPart>>,
    covers: Mutex<BTreeMap<ScopeId, CachedCovers>>,
    comparisons: Mutex<BTreeMap<ScopeId, Arc<VenueComparisons>>>,
}

/// A scope's spans, and the covers that were derived from them.
type CachedCovers = (Arc<ExternalSpans>, Arc<ExternalCovers>);

/// The candles of all sources that one file has for an interval and a time range.
struct CachedPart {
    key: (Hash, Interval),
    times: Range<Micros>,
    rows: Arc<Vec<TableCandle>>,
}

impl FileCache {
    /// Returns at least the selected candles of a file, from memory or by calling `read`.
    pub fn read(
        &self,
        file: &DataFile,
        interval: Interval,
        selection: &Selection,
        read: impl FnOnce(&Selection) -> Result<Vec<TableCandle>, FileError>,
    ) -> Result<Arc<Vec<TableCandle>>, FileError> {
        let (key, times) = ((file.hash, interval), &selection.times);
        let wanted =
            times.start.max(file.first_us)..times.end.min(file.last_us.saturating_add(Micros(1)));
        Ok(match (self.find(key, &wanted), cached_unit(interval, selection)) {
            (Some(rows), _) => rows,
            (None, Some(unit)) => {
                let times = unit.floor(wanted.start)..unit.ceil(wanted.end);
                let rows = Arc::new(read(&Selection::everything().during(times.clone()))?);
                self.insert(CachedPart { key, times, rows: Arc::clone(&rows) });
                rows
            }
            (None, None) => Arc::new(read(selection)?),
        })
    }

    /// Returns the covers of a scope's `spans`. A source's cover stays the same `Arc` until its spans change.
    pub fn covers(&self, scope: &ScopeId, spans: Arc<ExternalSpans>) -> Arc<ExternalCovers> {
        let mut all = lock(&self.covers);
        let (known_spans, known) = all.entry(scope.clone()).or_default();
        if !Arc::ptr_eq(known_spans, &spans) {
            let cover = |(source, own): (&String, &Vec<_>)| {
                let unchanged = known.get(source).filter(|_| known_spans.get(source) == Some(own));
                let cover = unchanged.cloned().unwrap_or_else(|| Arc::new(ExternalCover::new(own)));
                (source.clone(), cover)
            };
            *known = Arc::new(spans.iter().filter(|it| !it.1.is_empty()).map(cover).collect());
            *known_spans = spans;
        }
        Arc::clone(known)
    }

    pub(super) fn comparisons(&self, scope: &ScopeId) -> Arc<VenueComparisons> {
        Arc::clone(lock(&self.comparisons).entry(scope.clone()).or_default())
    }

    fn find(&self, key: (Hash, Interval), times: &Range<Micros>) -> Option<Arc<Vec<TableCandle>>> {
        let mut parts = lock(&self.parts);
        let has_all = |it: &CachedPart| {
            it.key == key && it.times.start <= times.start && times.end <= it.times.end
        };
        let found = parts.iter().rposition(has_all)?;
        let part = parts.remove(found)?;
        let rows = Arc::clone(&part.rows);
        parts.push_back(part);
        Some(rows)
    }

    fn insert(&self, part: CachedPart) {
        // Each part counts as 100 rows larger than it is, because it also makes searching the list slower.
        let size_of = |it: &CachedPart| it.rows.len() + 100;
        let mut parts = lock(&self.parts);
        parts.push_back(part);
        let mut size: usize = parts.iter().map(size_of).sum();
        while size > CACHED_ROWS_MAX
            && let Some(dropped) = parts.pop_front()
        {
            size -= size_of(&dropped);
        }
    }
}

/// Returns the selected candles of several files. Those of one source are in the order of the files.
pub fn select(mut files: Vec<Arc<Vec<TableCandle>>>, selection: &Selection) -> Vec<TableCandle> {
    let runs = files.iter().flat_map(|rows| rows.chunk_by(TableCandle::has_same_source));
    let mut runs: Vec<_> =
        runs.filter(|it| selection.has_source(&it[0].venue, &it[0].symbol)).collect();
    // Ordering the runs spares a later sort from moving the rows, which are large.
    runs.sort_by_key(|it| (&it[0].venue, &it[0].symbol));
    let rows = || runs.iter().copied().flatten().filter(|it| selection.times.contains(&it.open_us));
    let count = rows().count();
    if matches!(&files[..], [only] if only.len() == count) {
        return files.pop().map(Arc::unwrap_or_clone).unwrap_or_default();
    }
    let mut selected = Vec::with_capacity(count);
    selected.extend(rows().cloned());
    selected
}

/// Returns the unit to which a read's times are widened for the cache, or `None` if its rows should not be cached.
fn cached_unit(interval: Interval, selection: &Selection) -> Option<Interval> {
    let Selection { symbols, times, .. } = selection;
    if interval >= Interval::Hour {
        let is_short = times.end - times.start <= CACHED_INTERVALS_MAX * interval.micros();
        return is_short.then_some(Interval::Day);
    }
    let is_wide = symbols.is_empty() || symbols.len() >= CACHED_SYMBOLS_MIN;
    let is_short = times.end <= Interval::Hour.floor(times.start) + Micros::HOUR;
    (is_wide && is_short).then_some(Interval::Hour)
}
