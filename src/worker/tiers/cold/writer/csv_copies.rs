//! Maintains a CSV copy of each trades file of past days.
//!
//! The copies form a separate table, so they are replicated, verified and repaired like other files.

use super::{TableWriter, WriterError};
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::versions::{TableFile, VersionEntry, VersionStore};
use crate::tiers::cold::{TRADES, TRADES_CSV, partition_date};
use cryptorun_archive::delta::note::VersionNote;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use std::collections::BTreeSet;
use std::time::Duration;

/// Retention of replaced CSV copies. Short, because CSV readers load every file in a folder.
pub(super) const CSV_RETENTION: Duration = Duration::from_secs(60);
/// Limits the work per step, because live trades wait while copies are written.
const ROWS_PER_STEP: u64 = 1_000_000;
const FILES_PER_STEP: usize = 100;
const TASK: BackgroundTask = BackgroundTask::Writer(WriterTask::CsvCopy);

impl TableWriter {
    /// Enables CSV copies of past days that have not changed for `quiet`.
    #[must_use]
    pub fn with_csv(self, quiet: Duration) -> Self {
        Self { csv_after: Some(quiet), ..self }
    }

    /// Returns the version that adds missing copies and removes outdated ones.
    pub(super) async fn build_csv_version(
        &self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        let Some(quiet) = self.csv_after else { return Ok(None) };
        let read = |store: &mut VersionStore| {
            Ok((store.live_files(TRADES)?, store.live_files(TRADES_CSV)?))
        };
        let (originals, copies) = self.versions().run_query(read).await?;
        let (missing, outdated) = plan_csv_copies(&originals, copies, self.clock.wall(), quiet);
        if missing.is_empty() && outdated.is_empty() {
            self.cold.tasks.succeeded(TASK);
            return Ok(None);
        }
        let written = self.cold.run_on_folder(move |folder| {
            let copies = missing.iter().map(|file| folder.copy_as_csv(file));
            copies.collect::<Result<Vec<_>, _>>().map_err(std::io::Error::other)
        });
        let Some(files) = self.cold.tasks.record(TASK, written.await) else { return Ok(None) };
        let note = VersionNote::correction_if(!outdated.is_empty());
        self.build_replacement(TRADES_CSV, token, note, outdated, files).await.map(Some)
    }
}

/// Returns the next files to copy, and the copies whose original is gone.
fn plan_csv_copies(
    originals: &[TableFile],
    copies: Vec<TableFile>,
    now: WallTime,
    quiet: Duration,
) -> (Vec<DataFile>, Vec<DataFile>) {
    let live: BTreeSet<_> = originals.iter().map(|it| Some(it.file.hash)).collect();
    let copied: BTreeSet<_> = copies.iter().map(|it| it.file.csv_of).collect();
    let (today, mut rows) = (partition_date(now), 0);
    let is_over = |day: &&[TableFile]| {
        day.iter().all(|it| it.file.date < today && now.since(it.since).to_duration() >= quiet)
    };
    let over = originals.chunk_by(|a, b| a.file.date == b.file.date).filter(is_over).flatten();
    let missing = over.filter(|it| !copied.contains(&Some(it.file.hash)));
    let missing = missing.take(FILES_PER_STEP).take_while(|it| {
        rows += it.file.rows;
        rows - it.file.rows < ROWS_PER_STEP
    });
    let outdated = copies.into_iter().map(|it| it.file).filter(|it| !live.contains(&it.csv_of));
    (missing.map(|it| it.file.clone()).collect(), outdated.take(FILES_PER_STEP * 10).collect())
}
