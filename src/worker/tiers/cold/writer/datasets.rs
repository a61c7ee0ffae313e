//! Builds versions of the tables other than `trades`: candles of all intervals, samples of order books, and funding.

use super::{TableWriter, WriterError, contains, write_daily_files};
use crate::ingest::model::Quote;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::closed::NewClosedCandles;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::rollup::RollupOutput;
use crate::tiers::cold::samples::PeriodsByPair;
use crate::tiers::cold::samples::{SampleCursors, TableSample};
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::cast_sets;
use crate::tiers::cold::versions::{IMPORTED_MINUTES, IdsBySource, VersionEntry};
use crate::tiers::cold::{CANDLES, INTERVALS, LIQUIDITY, QUOTES};
use cryptorun_archive::delta::note::VersionNote;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::TableCandle;
use cryptorun_archive::tables::funding::{self, FundingSeries};
use cryptorun_archive::tables::liquidity::Liquidity;
use cryptorun_archive::tables::{candles, intervals};
use cryptorun_core::types::token::Token;

impl TableWriter {
    /// Enables writing the tables `quotes` and `liquidity`.
    #[must_use]
    pub fn with_samples(mut self, samples: SampleCursors) -> Self {
        self.samples = Some(samples);
        self
    }

    /// Resumes the candle and sample readers from the tables' current contents.
    pub(super) async fn begin_datasets(&mut self) -> Result<(), WriterError> {
        self.begin_candles().await?;
        if let Some(SampleCursors { quotes, liquidity, schedule }) = &mut self.samples {
            schedule.make_due();
            quotes.resume(&self.cold.versions.run_query(|store| store.sets(QUOTES)).await?);
            liquidity.resume(&self.cold.versions.run_query(|store| store.sets(LIQUIDITY)).await?);
        }
        for series in FundingSeries::ALL {
            let covered =
                self.cold.versions.run_query(move |store| store.sets(series.table())).await?;
            self.cold.funding.resume(series, covered);
        }
        Ok(())
    }

    async fn begin_candles(&mut self) -> Result<(), WriterError> {
        let Some(closed) = &mut self.closed_candles else { return Ok(()) };
        let known = self.cold.versions.run_query(|store| store.sets::<u64>(CANDLES)).await?;
        let is_token = |name: &String| name.parse::<Token>().is_ok();
        let (records, whole) = known.into_iter().partition(|(name, _)| is_token(name));
        closed.resume(records);
        self.rollup.resume(cast_sets(whole));
        Ok(())
    }

    /// Builds the pending versions of the tables of one-minute and longer candles.
    pub(super) async fn build_candle_versions(
        &mut self,
        token: Token,
    ) -> Result<Vec<VersionEntry>, WriterError> {
        let Some(closed) = &mut self.closed_candles else { return Ok(Vec::new()) };
        let Some(NewClosedCandles { rows, records, progress }) = closed.take().await? else {
            return Ok(Vec::new());
        };
        let imported = self.cold.versions.run_query(|store| store.sets(IMPORTED_MINUTES)).await?;
        let summed = match self.rollup.add_minutes(rows, progress, &imported, &self.copier).await {
            Err(error @ (WriterError::Store(_) | WriterError::Stopped)) => return Err(error),
            summed => {
                self.cold.tasks.record(BackgroundTask::Writer(WriterTask::CandleArchive), summed)
            }
        };
        let Some(summed) = summed else {
            // Retry later and let the other tables proceed. The warm scope retains its records for a week.
            self.begin_candles().await?;
            return Ok(Vec::new());
        };
        let RollupOutput { minutes, longer_candles, complete_minutes } = summed;
        self.mark_boundary_minutes(&minutes, &imported);
        let ids = cast_sets(records).into_iter().chain(cast_sets(complete_minutes)).collect();
        let write = move |folder: &Folder| write_minute_candles(folder, minutes);
        let mut built =
            vec![self.build_version(CANDLES, token, ids, VersionNote::Plain, vec![], write).await?];
        if !longer_candles.is_empty() {
            let (ids, write) = (IdsBySource::new(), |folder: &Folder| {
                write_longer_candles(folder, longer_candles)
            });
            built.push(
                self.build_version(INTERVALS, token, ids, VersionNote::Plain, vec![], write)
                    .await?,
            );
        }
        Ok(built)
    }

    /// Marks incomplete minutes near imported trades for a rebuild, because the warm tier does not have those trades.
    fn mark_boundary_minutes(&mut self, minutes: &[TableCandle], imported: &MinutesBySource) {
        let Some(writing) = &mut self.writing else { return };
        for candle in minutes.iter().filter(|it| !it.complete) {
            let (source, minute) = (candle.source(), candle.open_us.minute());
            if contains(imported, &source, minute) {
                writing.boundary_minutes.entry(source).or_default().insert(minute);
            }
        }
    }

    /// Builds the pending versions of the tables `quotes` and `liquidity`.
    pub(super) async fn build_sample_versions(
        &mut self,
        token: Token,
    ) -> Result<Vec<VersionEntry>, WriterError> {
        let (now, mut built) = (self.clock.wall(), Vec::new());
        if !self.samples.as_mut().is_some_and(|it| it.schedule.take_turn(self.clock.boot())) {
            return Ok(built);
        }
        if let Some(new) = self.samples.as_mut().and_then(|it| it.quotes.take(now)) {
            built.push(self.build_sample_version::<Quote>(token, new).await?);
        }
        if let Some(new) = self.samples.as_mut().and_then(|it| it.liquidity.take(now)) {
            built.push(self.build_sample_version::<Liquidity>(token, new).await?);
        }
        Ok(built)
    }

    /// Builds the pending versions of the tables `funding_rates` and `open_interest`.
    pub(super) async fn build_funding_versions(
        &self,
        token: Token,
    ) -> Result<Vec<VersionEntry>, WriterError> {
        let mut built = Vec::new();
        for series in FundingSeries::ALL {
            let Some((rows, covered)) = self.cold.funding.take(series) else { continue };
            let (table, ids) = (series.table(), cast_sets(covered));
            let write = move |folder: &Folder| {
                write_daily_files(
                    folder,
                    table,
                    rows,
                    |it| it.at_us,
                    |it| funding::write(series, it),
                )
            };
            built.push(
                self.build_version(table, token, ids, VersionNote::Plain, Vec::new(), write)
                    .await?,
            );
        }
        Ok(built)
    }

    async fn build_sample_version<T: TableSample>(
        &mut self,
        token: Token,
        (rows, periods): (Vec<T::Row>, PeriodsByPair),
    ) -> Result<VersionEntry, WriterError> {
        let write =
            move |folder: &Folder| write_daily_files(folder, T::TABLE, rows, T::time_of, T::write);
        self.build_version(
            T::TABLE,
            token,
            cast_sets(periods),
            VersionNote::Plain,
            Vec::new(),
            write,
        )
        .await
    }
}

pub(super) fn write_minute_candles(
    folder: &Folder,
    rows: Vec<TableCandle>,
) -> Result<Vec<DataFile>, WriterError> {
    write_daily_files(folder, CANDLES, rows, |candle| candle.open_us, candles::write)
}

pub(super) fn write_longer_candles(
    folder: &Folder,
    rows: Vec<(Interval, TableCandle)>,
) -> Result<Vec<DataFile>, WriterError> {
    write_daily_files(folder, INTERVALS, rows, |(_, candle)| candle.open_us, intervals::write)
}
