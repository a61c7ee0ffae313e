//! Removes days that are older than the scope's retention from the tables.
//!
//! A record announces the cutoff before any version applies it, so coverage never reports the removed trades as a hole.

use super::{TableWriter, WriterError, to_id_spans};
use crate::ingest::ids::MinuteSet;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::cast_sets;
use crate::tiers::cold::versions::{IdsBySource, VersionEntry, VersionStore};
use crate::tiers::cold::{CANDLES, EXTERNAL, PARQUET_TABLES, TRADES, partition_date};
use cryptorun_archive::delta::note::VersionNote;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;

/// Limits the work per step, because live trades wait while the expired ids are collected.
const DAYS_PER_STEP: usize = 7;
const TASK: BackgroundTask = BackgroundTask::Writer(WriterTask::Expiry);

impl TableWriter {
    /// Makes the next record state the retention cutoff, which is the start of the first day that is kept.
    pub(super) fn advance_expiry(&mut self) {
        if let Some((first_day, prover)) = self.first_retained_day().zip(self.prover.as_mut()) {
            prover.expire_before(first_day);
        }
    }

    /// Returns the version that removes a table's oldest expired days. The table also forgets those days' trade ids, so
    /// that the trades can be imported again under a longer retention.
    pub(super) async fn build_expiry_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        let stated = self.prover.as_ref().map(|it| it.proofs().expired_before());
        let Some(before) = self.first_retained_day().min(stated) else { return Ok(None) };
        for table in PARQUET_TABLES {
            let times = Micros::ZERO..before.micros();
            let old = move |store: &mut VersionStore| {
                store.files_during(table, WallTime(u64::MAX), &times)
            };
            let old = self.versions().run_query(old).await?;
            let files = old.chunk_by(|a, b| a.date == b.date).take(DAYS_PER_STEP).flatten();
            let files: Vec<DataFile> = files.cloned().collect();
            let Some(last_us) = files.iter().map(|it| it.last_us).max() else {
                if table == EXTERNAL {
                    self.cold.tasks.succeeded(TASK);
                }
                continue;
            };
            if table == EXTERNAL {
                let version = self.build_external_expiry_version(files, before.micros(), token);
                // The partition of the cutoff is rewritten, and its file may be waiting for a repair.
                match self.cold.tasks.record(TASK, version.await) {
                    None => continue,
                    built => return Ok(built),
                }
            }
            let released = match table {
                TRADES => self.ids_only_in_lost_files(&files).await?,
                CANDLES => cast_sets(self.minutes_up_to(last_us).await?),
                _ => IdsBySource::new(),
            };
            if let Some(writing) = self.writing.as_mut().filter(|_| table == TRADES) {
                writing.release_ids(&released);
                writing.removal = None;
            }
            let through = partition_date(last_us.wall());
            tracing::info!(scope = %self.cold.id, table, through, "removing days past the retention");
            let note = VersionNote::removal(to_id_spans(released));
            return self.build_replacement(table, token, note, files, Vec::new()).await.map(Some);
        }
        Ok(None)
    }

    fn first_retained_day(&self) -> Option<WallTime> {
        let from = self.prover.as_ref()?.retention_cutoff()?;
        Some(Interval::Day.floor(from.micros()).wall())
    }

    /// Returns, by source, the minutes that the warm tier has supplied up to the end of the day containing `at_us`.
    async fn minutes_up_to(&self, at_us: Micros) -> Result<MinutesBySource, WriterError> {
        let end = Interval::Day.floor(at_us).minute() + Interval::Day.minutes();
        let mut all = self.versions().run_query(|store| store.sets(CANDLES)).await?;
        all.retain(|name, _| name.parse::<Token>().is_err());
        all.values_mut()
            .for_each(|minutes| *minutes = minutes.within(&MinuteSet::span(Minute::ZERO, end - 1)));
        Ok(all)
    }
}
