//! Compaction: the holder of a cold scope merges each day's small files into a few large ones.
//!
//! The current day is compacted whenever it has a few dozen small files, and once more after it ends. Each row is
//! therefore written about three times, and a reader opens a few dozen files for today and a few for each earlier day.
//!
//! Compaction runs in the background. Its result is an ordinary version under the holder's token. No file is replaced
//! until that version is written, and an interrupted compaction is repeated.

use crate::storage::fenced_log::store::StoreError;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::partition_date;
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::versions::TableFile;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_core::types::time::WallTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The number of small files in one day that triggers compaction: about 90 minutes of commits.
const COMPACTION_THRESHOLD: usize = 32;
/// Maximum number of input files per merge, which are all open at the same time.
const INPUT_FILES_MAX: usize = 48;
/// Maximum size of the compacted files in one version. Other regions must copy them before applying later records, and
/// this size suits readers.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of compacted files per version. The version lists every replaced file and must fit in one record.
const COMPACTED_FILES_MAX: usize = 20;
/// How long a past day must be unchanged before its final compaction, because backfills can add late trades.
const QUIET_PERIOD: Duration = Duration::from_secs(60 * 60);

/// A compacted file, and the files of one day that it replaces.
#[derive(Debug, PartialEq, Eq)]
pub struct CompactedFile {
    pub replaced: Vec<DataFile>,
    pub file: DataFile,
}

/// Compacts some tables in turn while this worker holds the lease.
pub struct Compactor {
    cold: Arc<ColdScope>,
    tables: Vec<&'static str>,
    /// Notified when a compaction has a result.
    on_result: Option<Arc<Notify>>,
    /// Index in `tables` of the table that is being compacted.
    table_index: usize,
    running: Option<RunningCompaction>,
}

struct RunningCompaction {
    done: oneshot::Receiver<(Vec<CompactedFile>, Result<(), FileError>)>,
    /// Cancels the compaction on drop.
    _stop: DropGuard,
}

impl Compactor {
    pub fn new(cold: Arc<ColdScope>, tables: Vec<&'static str>) -> Self {
        Self { cold, tables, on_result: None, table_index: 0, running: None }
    }

    #[must_use]
    pub fn notifying(self, on_result: Arc<Notify>) -> Self {
        Self { on_result: Some(on_result), ..self }
    }

    pub fn stop(&mut self) {
        self.running = None;
    }

    /// Returns the finished compaction's table and files, and starts on the next table that needs one. Returns no
    /// files while a compaction is running.
    pub async fn take_finished(
        &mut self,
        now: WallTime,
    ) -> Result<(&'static str, Vec<CompactedFile>), StoreError> {
        let (table, mut merged) = (self.tables[self.table_index], Vec::new());
        if let Some(running) = &mut self.running {
            match running.done.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return Ok((table, merged)),
                Ok((done, result)) => {
                    self.cold
                        .tasks
                        .record(BackgroundTask::Writer(WriterTask::Compaction(table)), result);
                    merged = done;
                }
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
        }
        self.running = None;
        for _ in 0..self.tables.len() {
            self.table_index = (self.table_index + 1) % self.tables.len();
            let next = self.tables[self.table_index];
            let mut files =
                self.cold.versions.run_query(move |store| store.live_files(next)).await?;
            // The caller is about to replace the inputs of the finished compaction.
            files.retain(|it| !merged.iter().any(|done| done.replaced.contains(&it.file)));
            if select_inputs(&files, now, OUTPUT_BYTES_MAX).is_some() {
                self.start(next, files, now);
                break;
            }
            self.cold.tasks.succeeded(BackgroundTask::Writer(WriterTask::Compaction(next)));
        }
        Ok((table, merged))
    }

    fn start(&mut self, table: &'static str, files: Vec<TableFile>, now: WallTime) {
        let (stop, (reply, done)) = (CancellationToken::new(), oneshot::channel());
        let (folder, is_cancelled) = (Arc::clone(&self.cold.folder), stop.clone());
        let on_result = self.on_result.clone();
        let compact = move || {
            let merged = merge(&folder, table, files, now, &|| is_cancelled.is_cancelled());
            // A failure is retried at the next commit, not at once.
            let has_result = !merged.0.is_empty();
            drop(reply.send(merged));
            on_result.iter().filter(|_| has_result).for_each(|it| it.notify_one());
        };
        drop(self.cold.versions.spawn_blocking("merge", compact));
        self.running = Some(RunningCompaction { done, _stop: stop.drop_guard() });
    }
}

/// Compacts a table's files, oldest day first, up to the limits of one version. Also returns a day's failure.
fn merge(
    folder: &Folder,
    table: &str,
    mut files: Vec<TableFile>,
    now: WallTime,
    is_cancelled: &dyn Fn() -> bool,
) -> (Vec<CompactedFile>, Result<(), FileError>) {
    let (mut merged, mut bytes_left, mut result) = (Vec::new(), OUTPUT_BYTES_MAX, Ok(()));
    while merged.len() < COMPACTED_FILES_MAX
        && let Some(replaced) = select_inputs(&files, now, bytes_left)
    {
        files.retain(|stored| !replaced.contains(&stored.file));
        match folder.merge(table, &replaced, is_cancelled) {
            Ok(file) => {
                bytes_left = bytes_left.saturating_sub(file.bytes);
                merged.push(CompactedFile { replaced, file });
            }
            Err(FileError::Cancelled) => break,
            // A damaged file is repaired from another region. Continue with the other days meanwhile.
            Err(error) => result = Err(error),
        }
    }
    (merged, result)
}

/// Selects files of one day to merge, totaling at most `bytes_left`. Returns `None` if no day needs compaction. `files`
/// must be sorted by day and then by row time.
fn select_inputs(files: &[TableFile], now: WallTime, bytes_left: u64) -> Option<Vec<DataFile>> {
    let (today, quiet) =
        (partition_date(now), now.0.saturating_sub(QUIET_PERIOD.as_millis() as u64));
    files.chunk_by(|a, b| a.file.date == b.file.date).find_map(|day| {
        let small = || day.iter().filter(|stored| stored.file.bytes < OUTPUT_BYTES_MAX / 2);
        let is_finished =
            day.iter().all(|stored| stored.file.date < today && stored.since.0 <= quiet);
        let some = |files: Vec<&TableFile>, from: usize| {
            let mut bytes = 0;
            let fits = |stored: &&TableFile| {
                bytes += stored.file.bytes;
                bytes <= bytes_left
            };
            let fit = files.iter().copied().take(INPUT_FILES_MAX).take_while(fits);
            let fit: Vec<DataFile> = fit.map(|stored| stored.file.clone()).collect();
            (files.len() >= from && fit.len() > 1).then_some(fit)
        };
        let of = |merged: bool| {
            small().filter(|stored| stored.is_compacted == merged).collect::<Vec<_>>()
        };
        let many =
            some(of(false), COMPACTION_THRESHOLD).or_else(|| some(of(true), COMPACTION_THRESHOLD));
        many.or_else(|| some(small().collect(), 2).filter(|_| is_finished))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::cold::tests::data_file;
    use cryptorun_core::types::market_time::Micros;
    use cryptorun_core::types::position::Hash;

    const NOON: u64 = 1_768_046_400_000; // Noon UTC on 2026-01-10, in milliseconds since the Unix epoch.
    const MINUTE: u64 = 60_000;

    fn file(date: &str, at: u64, bytes: u64, is_compacted: bool) -> TableFile {
        let hash = Hash::of(format!("{date} {at}").as_bytes());
        let (first_us, last_us) = (at * 1_000, at * 1_000 + 9);
        let file = DataFile {
            date: date.to_owned(),
            hash,
            bytes,
            first_us: Micros(first_us),
            last_us: Micros(last_us),
            ..data_file(b"")
        };
        TableFile { file, since: WallTime(at), is_compacted, until: None }
    }

    /// Simulates `count` days of commits every three minutes, with compaction. Returns the final files, the peak file
    /// count of any day, and the bytes rewritten.
    fn simulate_days(count: u64, bytes: u64) -> (Vec<TableFile>, usize, u64) {
        let (mut files, mut most, mut written) = (Vec::<TableFile>::new(), 0, 0);
        let begin = NOON - 12 * 60 * MINUTE;
        for at in (begin..begin + count * 24 * 60 * MINUTE).step_by(3 * MINUTE as usize) {
            let date = partition_date(WallTime(at));
            files.push(file(&date, at, bytes, false));
            if let Some(replaced) = select_inputs(&files, WallTime(at), OUTPUT_BYTES_MAX) {
                let sum = replaced.iter().map(|file| file.bytes).sum();
                files.retain(|stored| !replaced.contains(&stored.file));
                let at = replaced[0].first_us.wall();
                files.push(file(&replaced[0].date, at.0, sum, true));
                files.sort_by_key(|it| (it.file.date.clone(), it.file.first_us));
                written += sum;
            }
            let days = files.chunk_by(|a, b| a.file.date == b.file.date);
            most = most.max(days.map(<[_]>::len).max().unwrap());
        }
        (files, most, written)
    }

    #[test]
    fn day_compacts_to_one_file_with_bounded_file_count() {
        let (files, most, written) = simulate_days(3, 50_000);
        let of = |date: &str| files.iter().filter(|stored| stored.file.date == date).count();
        assert_eq!((of("2026-01-10"), of("2026-01-11")), (1, 1));
        assert!(most < 50, "{most} files in one day");
        assert!(written <= 2 * 3 * 480 * 50_000, "each row is written twice more at most");
    }

    #[test]
    fn a_busy_day_ends_in_few_large_files_that_are_left_alone() {
        let (mut files, _, _) = simulate_days(2, 500_000); // This commit size adds up to 240 MB a day.
        files.retain(|stored| stored.file.date == "2026-01-10");
        assert!(
            files.len() < 9 && files.iter().all(|stored| stored.file.bytes <= OUTPUT_BYTES_MAX)
        );
        assert_eq!(
            select_inputs(&files, WallTime(NOON + 90 * 24 * 60 * MINUTE), OUTPUT_BYTES_MAX),
            None
        );
    }

    #[test]
    fn late_trades_are_compacted_after_the_quiet_period() {
        let late = NOON + 24 * 60 * MINUTE;
        let files = [file("2026-01-10", NOON, 9_000, true), file("2026-01-10", late, 90, false)];
        assert_eq!(select_inputs(&files, WallTime(late + 59 * MINUTE), OUTPUT_BYTES_MAX), None);
        assert_eq!(
            select_inputs(&files, WallTime(late + 61 * MINUTE), OUTPUT_BYTES_MAX).unwrap().len(),
            2
        );
    }
}
