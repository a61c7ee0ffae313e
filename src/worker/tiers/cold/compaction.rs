//! Compaction: the holder of a cold scope merges each day's small files into a few large ones.
//!
//! The current day is compacted whenever it has a few dozen small files, and once more after it ends. Each row is
//! therefore written about three times, and a reader opens a few dozen files for today and a few for each earlier day.
//!
//! Compaction runs in the background. Its result is an ordinary version under the holder's token. No file is replaced
//! until that version is written, and an interrupted compaction is repeated.

use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::copier::Copier;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::versions::TableFile;
use crate::tiers::cold::{PARQUET_TABLES, partition_date};
use cryptorun_archive::file::FileError;
use cryptorun_archive::version::DataFile;
use cryptorun_core::types::time::WallTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The number of small files in one day that triggers compaction: about 90 minutes of commits.
const COMPACTION_THRESHOLD: usize = 32;
/// Maximum number of input files per merge, which are all open at the same time.
const FILES_MAX: usize = 48;
/// Maximum size of the compacted files in one version. Other regions must copy them before applying later records, and
/// this size suits readers.
const BYTES_MAX: u64 = 64 << 20;
/// Maximum number of compacted files per version. The version lists every replaced file and must fit in one record.
const MERGED_MAX: usize = 20;
/// How long a past day must be unchanged before its final compaction, because backfills can add late trades.
const QUIET_PERIOD: Duration = Duration::from_secs(60 * 60);

/// A compacted file, and the files of one day that it replaces.
#[derive(Debug, PartialEq, Eq)]
pub struct Merged {
    pub replaced: Vec<DataFile>,
    pub file: DataFile,
}

/// Compacts the tables in turn while this worker holds the lease.
pub struct Merger {
    copier: Arc<Copier>,
    /// Index of the current table in `PARQUET_TABLES`.
    table: usize,
    running: Option<RunningMerge>,
}

struct RunningMerge {
    done: oneshot::Receiver<Result<Vec<Merged>, FileError>>,
    /// Cancels the compaction on drop.
    _stop: DropGuard,
}

impl Merger {
    pub fn new(copier: Arc<Copier>) -> Self {
        Self { copier, table: 0, running: None }
    }

    pub fn stop(&mut self) {
        self.running = None;
    }

    /// Returns the finished compaction's table and files, and starts on the next table. Returns no files while a
    /// compaction is running.
    pub async fn next(&mut self, now: WallTime) -> Result<(&'static str, Vec<Merged>), StoreError> {
        let (table, mut merged) = (PARQUET_TABLES[self.table], Vec::new());
        if let Some(running) = &mut self.running {
            match running.done.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return Ok((table, merged)),
                Ok(Ok(done)) => merged = done,
                Ok(Err(error)) => tracing::warn!(table, %error, "compaction failed"),
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
            self.table = (self.table + 1) % PARQUET_TABLES.len();
        }
        let (next, stop) = (PARQUET_TABLES[self.table], CancellationToken::new());
        let files = self.copier.versions.run_query(move |store| store.live_files(next)).await?;
        let (folder, is_cancelled) = (Arc::clone(&self.copier.folder), stop.clone());
        let merge = move || merge(&folder, next, files, now, &|| is_cancelled.is_cancelled());
        let done = self.copier.versions.spawn_blocking("merge", merge);
        self.running = Some(RunningMerge { done, _stop: stop.drop_guard() });
        Ok((table, merged))
    }
}

/// Compacts a table's files, oldest day first, up to the limits of one version.
fn merge(
    folder: &Folder,
    table: &str,
    mut files: Vec<TableFile>,
    now: WallTime,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Vec<Merged>, FileError> {
    let (mut merged, mut room) = (Vec::new(), BYTES_MAX);
    while merged.len() < MERGED_MAX
        && let Some(replaced) = plan(&files, now, room)
    {
        files.retain(|kept| !replaced.contains(&kept.file));
        match folder.merge(table, &replaced, is_cancelled) {
            Ok(file) => {
                room = room.saturating_sub(file.bytes);
                merged.push(Merged { replaced, file });
            }
            Err(FileError::Cancelled) => return Err(FileError::Cancelled),
            // A damaged file is repaired from another region. Continue with the other days meanwhile.
            Err(error) => tracing::warn!(table, %error, "compaction failed"),
        }
    }
    Ok(merged)
}

/// Selects files of one day to merge, totaling at most `room` bytes. Returns `None` if no day needs compaction. `files`
/// must be sorted by day and then by row time.
fn plan(files: &[TableFile], now: WallTime, room: u64) -> Option<Vec<DataFile>> {
    let (today, quiet) =
        (partition_date(now), now.0.saturating_sub(QUIET_PERIOD.as_millis() as u64));
    files.chunk_by(|a, b| a.file.date == b.file.date).find_map(|day| {
        let small = || day.iter().filter(|kept| kept.file.bytes < BYTES_MAX / 2);
        let is_over = day.iter().all(|kept| kept.file.date < today && kept.since.0 <= quiet);
        let some = |files: Vec<&TableFile>, from: usize| {
            let mut bytes = 0;
            let fits = |kept: &&TableFile| {
                bytes += kept.file.bytes;
                bytes <= room
            };
            let fit = files.iter().copied().take(FILES_MAX).take_while(fits);
            let fit: Vec<DataFile> = fit.map(|kept| kept.file.clone()).collect();
            (files.len() >= from && fit.len() > 1).then_some(fit)
        };
        let of = |merged: bool| small().filter(|kept| kept.merged == merged).collect::<Vec<_>>();
        let many =
            some(of(false), COMPACTION_THRESHOLD).or_else(|| some(of(true), COMPACTION_THRESHOLD));
        many.or_else(|| some(small().collect(), 2).filter(|_| is_over))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiers::cold::tests::data_file;
    use cryptorun_core::types::position::Hash;

    const NOON: u64 = 1_768_046_400_000; // 2026-01-10
    const MINUTE: u64 = 60_000;

    fn file(date: &str, at: u64, bytes: u64, merged: bool) -> TableFile {
        let hash = Hash::of(format!("{date} {at}").as_bytes());
        let (first_us, last_us) = (at * 1_000, at * 1_000 + 9);
        let file =
            DataFile { date: date.to_owned(), hash, bytes, first_us, last_us, ..data_file(b"") };
        TableFile { file, since: WallTime(at), merged, until: None }
    }

    /// Simulates `count` days of commits every three minutes, with compaction. Returns the final files, the peak file
    /// count of any day, and the bytes rewritten.
    fn simulate_days(count: u64, bytes: u64) -> (Vec<TableFile>, usize, u64) {
        let (mut files, mut most, mut written) = (Vec::<TableFile>::new(), 0, 0);
        let begin = NOON - 12 * 60 * MINUTE;
        for at in (begin..begin + count * 24 * 60 * MINUTE).step_by(3 * MINUTE as usize) {
            let date = partition_date(WallTime(at));
            files.push(file(&date, at, bytes, false));
            if let Some(replaced) = plan(&files, WallTime(at), BYTES_MAX) {
                let sum = replaced.iter().map(|file| file.bytes).sum();
                files.retain(|kept| !replaced.contains(&kept.file));
                let at = replaced[0].first_us / 1_000;
                files.push(file(&replaced[0].date, at, sum, true));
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
        let of = |date: &str| files.iter().filter(|kept| kept.file.date == date).count();
        assert_eq!((of("2026-01-10"), of("2026-01-11")), (1, 1));
        assert!(most < 50, "{most} files in one day");
        assert!(written <= 2 * 3 * 480 * 50_000, "each row is written twice more at most");
    }

    #[test]
    fn a_busy_day_ends_in_few_large_files_that_are_left_alone() {
        let (mut files, _, _) = simulate_days(2, 500_000); // 240 MB a day.
        files.retain(|kept| kept.file.date == "2026-01-10");
        assert!(files.len() < 9 && files.iter().all(|kept| kept.file.bytes <= BYTES_MAX));
        assert_eq!(plan(&files, WallTime(NOON + 90 * 24 * 60 * MINUTE), BYTES_MAX), None);
    }

    #[test]
    fn late_trades_are_compacted_after_the_quiet_period() {
        let late = NOON + 24 * 60 * MINUTE;
        let files = [file("2026-01-10", NOON, 9_000, true), file("2026-01-10", late, 90, false)];
        assert_eq!(plan(&files, WallTime(late + 59 * MINUTE), BYTES_MAX), None);
        assert_eq!(plan(&files, WallTime(late + 61 * MINUTE), BYTES_MAX).unwrap().len(), 2);
    }
}
