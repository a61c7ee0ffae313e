//! A read snapshot of a cold scope's tables at fixed versions.

use super::QueryError;
use super::cache::{self, ExternalCovers, FileCache};
use super::import_doubts::VenueComparisons;
use crate::storage::fenced_log::proofs::Proofs;
use crate::tiers::cold::closed::RecordsByToken;
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::versions::{BreakDecisions, IdsBySource, MinutesBySource, SourceChanges};
use crate::tiers::cold::{CANDLES, EXTERNAL, INTERVALS, OPEN_INTEREST, RATES, TRADES};
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_archive::file::input::InputFile;
use cryptorun_archive::file::scan::{Scanner, Selection};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_archive::tables::external::{self, DailyRanges};
use cryptorun_archive::tables::funding::{self, FundingRow, FundingSeries};
use cryptorun_archive::tables::liquidity::{self, Liquidity};
use cryptorun_archive::{RecordBatch, export, series};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone)]
pub struct TableSnapshot {
    cold: Arc<ColdScope>,
    cache: Arc<FileCache>,
    /// Shared by the snapshots of the latest versions.
    pub(super) comparisons: Arc<VenueComparisons>,
    /// The number and time of each table's version.
    pub versions: BTreeMap<&'static str, (u64, WallTime)>,
    /// The ids of the trades that the tables hold at the snapshot's versions, by source.
    pub ids: Arc<IdsBySource>,
    /// For each source, the time up to which the tables are known to have every trade. Empty for a snapshot of an
    /// earlier time.
    pub proofs: Arc<Proofs>,
    /// The sequence numbers of the warm log records whose candles the snapshot's tables include, keyed by fencing
    /// token.
    pub warm_records: Arc<RecordsByToken>,
    pub imported_minutes: Arc<MinutesBySource>,
    /// The minutes whose candles have not been rebuilt since an import or a revert.
    pub stale_minutes: Arc<MinutesBySource>,
    /// The spans that fetched and imported candles cover, by source.
    pub external: Arc<ExternalCovers>,
    pub break_decisions: Arc<BreakDecisions>,
    /// The time of the oldest candle that was computed from trades.
    pub first_us: Option<Micros>,
    /// Whether there are versions, but none is known to be in a second region, as just after a start.
    pub is_hidden: bool,
}

/// Reads the selected trades one batch at a time.
pub struct TradeBatches {
    history: TableSnapshot,
    selection: Selection,
    files: std::vec::IntoIter<DataFile>,
    open_file: Option<Scanner<InputFile>>,
}

impl TableSnapshot {
    /// Opens a snapshot of the latest table versions that the log records up to `replicated_seq` contain. If `at` is
    /// given, uses the last versions before that time instead.
    pub(crate) fn open(
        cold: Arc<ColdScope>,
        cache: Arc<FileCache>,
        replicated_seq: u64,
        at: Option<WallTime>,
    ) -> Result<Self, QueryError> {
        cold.ensure_allowed().map_err(FileError::from)?;
        cold.versions.run_query_blocking(|store| {
            let mut versions = BTreeMap::new();
            for table in
                [TRADES, CANDLES, INTERVALS, EXTERNAL, liquidity::TABLE, RATES, OPEN_INTEREST]
            {
                let Some(mut last) = store.last_up_to_seq(table, replicated_seq)? else { continue };
                if let Some(at) = at {
                    let since = store.retained_range(&last, last.version.at)?.since;
                    // Most scopes get the other tables later than their first trades.
                    let is_new = ![TRADES, CANDLES, INTERVALS].contains(&table)
                        && versions.contains_key(TRADES);
                    if at < since && !is_new {
                        return Err(QueryError::Expired(since));
                    }
                    let Some(earlier) = store.last_at(table, last.version.number + 1, at)? else {
                        continue;
                    };
                    last = earlier;
                }
                versions.insert(table, (last.version.number, last.version.at));
            }
            // The store's sets include versions that are not replicated yet. A read of an earlier time needs no exact ids.
            let next = |table| versions.get(table).map_or(0, |(number, _)| number + 1);
            let sets = store.visible_sets(at.is_none().then(|| [TRADES, CANDLES].map(next)))?;
            let proofs = if at.is_none() {
                Proofs::read_from_store(&*store, replicated_seq)?
            } else {
                Proofs::default()
            };
            let spans = store.external_spans(next(EXTERNAL))?;
            Ok(Self {
                is_hidden: replicated_seq == 0 && !store.tables()?.is_empty(),
                comparisons: if at.is_none() {
                    cache.comparisons(&cold.id)
                } else {
                    Arc::default()
                },
                external: cache.covers(&cold.id, spans),
                break_decisions: store.break_decisions()?,
                cold: Arc::clone(&cold),
                cache,
                versions,
                ids: sets.ids,
                proofs: Arc::new(proofs),
                warm_records: sets.warm_records,
                imported_minutes: sets.imported_minutes,
                stale_minutes: sets.stale_minutes,
                first_us: store.first_time(CANDLES)?,
            })
        })
    }

    /// Returns the names of the sources that have trades or candles, such as `kraken:BTC/USD`. A name may repeat.
    pub fn source_names(&self) -> impl Iterator<Item = &String> {
        self.ids.keys().chain(self.external.keys())
    }

    /// Returns, by source, when an import, a fetch or a revert last changed its rows.
    pub fn import_changes(&self) -> Result<Arc<BTreeMap<String, SourceChanges>>, QueryError> {
        Ok(self.cold.versions.run_query_blocking(|store| store.import_changes())?)
    }

    /// Returns the retention cutoff: no data from this time on has expired.
    pub fn kept_from_us(&self) -> Micros {
        self.proofs.expired_before().micros()
    }

    /// Returns the latest revision of the selected candles, by source and time.
    pub fn candles(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, QueryError> {
        let mut parts = Vec::new();
        for file in self.files(interval.table(), selection)? {
            let read = |it: &Selection| self.scan(interval.table(), &file)?.candles(interval, it);
            parts.push(self.cache.read(&file, interval, selection, read)?);
        }
        let mut candles = cache::select(parts, selection);
        series::keep_latest_revisions(&mut candles);
        Ok(candles)
    }

    /// Returns the selected candles that were fetched or imported in this interval, by source, time and origin.
    pub fn external_candles(
        &self,
        interval: Interval,
        selection: &Selection,
    ) -> Result<Vec<TableCandle>, QueryError> {
        let mut parts = Vec::new();
        for file in self.files(EXTERNAL, selection)? {
            let read = |it: &Selection| {
                external::read(self.cold.folder.open_file(EXTERNAL, &file)?, interval, it)
            };
            parts.push(self.cache.read(&file, interval, selection, read)?);
        }
        let mut candles = cache::select(parts, selection);
        candles.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()).then(a.origin.cmp(&b.origin)));
        candles.dedup_by(|a, b| {
            (a.open_us, a.origin) == (b.open_us, b.origin) && a.has_same_source(b)
        });
        Ok(candles)
    }

    /// Returns the daily price ranges of the selected candles that were fetched or imported.
    pub fn external_price_ranges(&self, selection: &Selection) -> Result<DailyRanges, QueryError> {
        let mut ranges = DailyRanges::new();
        for file in self.files(EXTERNAL, selection)? {
            external::add_price_ranges(
                self.cold.folder.open_file(EXTERNAL, &file)?,
                selection,
                &mut ranges,
            )?;
        }
        Ok(ranges)
    }

    /// Returns the stored samples of spread and depth, each with its source.
    pub fn liquidity(&self, selection: &Selection) -> Result<Vec<(String, Liquidity)>, QueryError> {
        let mut samples = Vec::new();
        for file in self.files(liquidity::TABLE, selection)? {
            let file = self.cold.folder.open_file(liquidity::TABLE, &file)?;
            samples.extend(liquidity::read(file, selection)?);
        }
        Ok(samples)
    }

    /// Passes each selected row of a funding table to `visit`, file by file.
    pub fn funding(
        &self,
        series: FundingSeries,
        selection: &Selection,
        visit: &mut dyn FnMut(FundingRow),
    ) -> Result<(), QueryError> {
        for file in self.files(series.table(), selection)? {
            funding::read(
                series,
                self.cold.folder.open_file(series.table(), &file)?,
                selection,
                visit,
            )?;
        }
        Ok(())
    }

    /// Returns the starts of the days on which a table may have selected rows.
    pub fn days(&self, table: &str, selection: &Selection) -> Result<BTreeSet<Micros>, QueryError> {
        Ok(self
            .files(table, selection)?
            .iter()
            .map(|it| Interval::Day.floor(it.first_us))
            .collect())
    }

    pub fn trades(&self, selection: Selection) -> Result<TradeBatches, QueryError> {
        let files = self.files(TRADES, &selection)?.into_iter();
        Ok(TradeBatches { history: self.clone(), selection, files, open_file: None })
    }

    /// Returns the files of all tables of candles that have rows in `times`.
    pub(super) fn candle_files(&self, times: Range<Micros>) -> Result<Vec<DataFile>, QueryError> {
        let selection = Selection::everything().during(times);
        let tables =
            [CANDLES, INTERVALS, EXTERNAL].iter().map(|table| self.files(table, &selection));
        Ok(tables.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn files(&self, table: &str, selection: &Selection) -> Result<Vec<DataFile>, QueryError> {
        let times = &selection.times;
        let Some((_, at)) = self.versions.get(table).filter(|_| !times.is_empty()) else {
            return Ok(Vec::new());
        };
        let versions = &self.cold.versions;
        let files = versions.run_query_blocking(|store| store.files_during(table, *at, times))?;
        Ok(files.into_iter().filter(|file| selection.may_be_in_file(file)).collect())
    }

    fn scan(&self, table: &str, file: &DataFile) -> Result<Scanner<InputFile>, FileError> {
        Scanner::open(self.cold.folder.open_file(table, file)?)
    }
}

impl TradeBatches {
    /// Returns about how many rows are decoded, if each file's rows are spread evenly over its time.
    pub fn estimate_rows(&self) -> u64 {
        let times = &self.selection.times;
        let rows = |file: &DataFile| {
            let selected = times
                .end
                .min(file.last_us + Micros(1))
                .saturating_sub(times.start.max(file.first_us));
            file.rows.div_ceil((file.last_us + Micros(1) - file.first_us) / selected.max(Micros(1)))
        };
        self.files.as_slice().iter().map(rows).sum()
    }

    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, QueryError> {
        loop {
            if let Some(file) = &mut self.open_file
                && let Some(rows) = file.next_rows(&self.selection, None)?
            {
                return Ok(Some(export::stored_trades(&rows)?));
            }
            let Some(file) = self.files.next() else { return Ok(None) };
            self.open_file = Some(self.history.scan(TRADES, &file)?);
        }
    }
}
