//! This node's on-disk history of reports and state, for replay: `history/2025-01-01.jsonl`.
//!
//! Each day has one file with one JSON object per line: this node's reports (committed or not), late reports from other
//! nodes, and changes to the state machine records that affect decisions. `simulate` rebuilds past states from them.
//! Lines are delta-encoded, and past days are compressed.
//!
//! Invariants:
//!  1. A crash can only truncate the last line of a file, and readers skip that line.
//!  2. The first records in a file are a full snapshot, so no day depends on the previous one.
//!  3. No decision depends on the history. A full disk loses history and logs a warning, but stops nothing.
//!  4. The oldest files are removed beyond [`DAYS_MAX`] days or the size limit.

mod compression;
mod delta;
mod difference;
pub mod recorder;
pub mod refusals;
pub(crate) mod replay;
pub mod simulate;

use cryptorun_core::machine::Machine;
use cryptorun_core::model::config::Cluster;
use cryptorun_core::model::promotion::Promotion;
use cryptorun_core::model::record::Clock as MachineClock;
use cryptorun_core::model::report::{RegionRecord, RegionReport};
use cryptorun_core::model::scope::Scope;
use cryptorun_core::model::session::{Session, SessionKey};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::{Disk, DiskFile, OpenMode};
use cryptorun_platform::lock;
use delta::DeltaBase;
use serde::{Deserialize, Serialize};
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

pub const DAYS_MAX: usize = 90;
const DIR: &str = "history";
const DAY_MS: u64 = 86_400_000;
const READ_BUFFER_BYTES: usize = 1 << 20;
/// This JSON key, or the one in [`RECORD_CHANGES_KEY`], follows the timestamp in a delta-encoded line.
const REPORT_CHANGES_KEY: &[u8] = b",\"report_changes\":";
const RECORD_CHANGES_KEY: &[u8] = b",\"changes\":";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLine {
    /// The time at which this node recorded the line.
    pub at: WallTime,
    #[serde(flatten)]
    pub what: LineBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LineBody {
    /// A health report that this node made about its region.
    Report(Box<OwnReport>),
    /// A health report that another node could not commit, and sent to this node after the quorum returned.
    Late(Box<OwnReport>),
    /// State machine records that have changed. The first such line in a file has all records.
    Records(Box<Records>),
}

/// A line's time and kind, parsed from its first bytes without decoding the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineHeader {
    pub at: WallTime,
    pub kind: LineKind,
}

/// The variant of a line's [`LineBody`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineKind {
    Report,
    Late,
    /// [`LineBody::Records`] with only the changed records.
    Records,
    /// [`LineBody::Records`] with a full snapshot.
    Snapshot,
}

impl LineHeader {
    /// Parses a header. Returns `None` if it is truncated or of an unknown kind.
    fn of(line: &[u8]) -> Option<Self> {
        let rest = line.strip_prefix(b"{\"at\":")?;
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (at, rest) = rest.split_at(digits);
        let at = WallTime(std::str::from_utf8(at).ok()?.parse().ok()?);
        let kinds: [(&[u8], LineKind); 5] = [
            (REPORT_CHANGES_KEY, LineKind::Report),
            (RECORD_CHANGES_KEY, LineKind::Records),
            (b",\"report\":", LineKind::Report),
            (b",\"late\":", LineKind::Late),
            (b",\"records\":{\"index\":", LineKind::Records),
        ];
        let (rest, kind) = kinds
            .into_iter()
            .find_map(|(prefix, kind)| Some((rest.strip_prefix(prefix)?, kind)))?;
        let index = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let whole = kind == LineKind::Records && rest[index..].starts_with(b",\"whole\":true");
        Some(Self { at, kind: if whole { LineKind::Snapshot } else { kind } })
    }
}

/// A region's health report, as recorded by the node that made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnReport {
    pub region: RegionName,
    pub report: RegionReport,
    /// The report's log index, or `None` if it was not committed.
    pub committed: Option<u64>,
}

/// State machine records at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    pub index: u64,
    /// Whether this is a full snapshot, in which an unlisted record is deleted rather than unchanged.
    pub whole: bool,
    /// The state machine's time and counters.
    pub clock: MachineClock,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Cluster>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionRecord>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<Session>,
    /// Sessions that were removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<SessionKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Scope>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub promotions: Vec<Promotion>,
}

impl Records {
    /// Returns a full snapshot of the records that affect decisions.
    pub fn all(machine: &Machine, index: u64) -> Self {
        Self {
            index,
            whole: true,
            clock: machine.clock(),
            cluster: machine.cluster().cloned(),
            regions: machine.regions().values().cloned().collect(),
            sessions: machine.sessions().values().cloned().collect(),
            ended: Vec::new(),
            scopes: machine.scopes().values().cloned().collect(),
            promotions: machine.promotions().values().cloned().collect(),
        }
    }
}

/// Reads and writes the daily history files.
pub struct ReportHistory {
    disk: Arc<dyn Disk>,
    bytes_max: u64,
    current: Mutex<Option<OpenDay>>,
    /// Cancelling this token aborts the history reads that are in progress.
    cancel: CancellationToken,
}

struct OpenDay {
    day: String,
    file: Box<dyn DiskFile>,
    end: u64,
    /// Whether a full snapshot has been written since the file was opened.
    has_snapshot: bool,
    /// The previously written values, against which the next line is delta-encoded.
    delta_base: DeltaBase,
}

impl ReportHistory {
    /// Opens the history folder, creating it if necessary.
    pub fn open(disk: Arc<dyn Disk>, bytes_max: u64) -> io::Result<Self> {
        disk.create_dir_all(&PathBuf::from(DIR))?;
        let this = Self { bytes_max, ..Self::for_reading(disk) };
        for day in this.days()? {
            // A crash after compressing a day left the uncompressed file behind.
            if this.disk.exists(&compressed_path(&day))? && this.disk.exists(&path_of(&day))? {
                this.disk.remove(&path_of(&day))?;
            }
        }
        Ok(this)
    }

    /// Returns whether the next records must be a full snapshot, because the day's file has had none since it was
    /// opened.
    pub fn needs_full_records(&self, at: WallTime) -> bool {
        let day = day_of(at);
        self.current().as_ref().is_none_or(|current| current.day != day || !current.has_snapshot)
    }

    /// Opens existing history for reading, such as an incident exported by another node.
    pub fn for_reading(disk: Arc<dyn Disk>) -> Self {
        let cancel = CancellationToken::new();
        Self { disk, bytes_max: u64::MAX, current: Mutex::new(None), cancel }
    }

    /// Returns a reader of the same files whose reads fail once the token is cancelled.
    pub fn with_cancellation(&self, cancel: CancellationToken) -> Self {
        Self { cancel, ..Self::for_reading(Arc::clone(&self.disk)) }
    }

    pub fn append(&self, line: &HistoryLine) -> io::Result<()> {
        let day = day_of(line.at);
        let mut current = self.current();
        if current.as_ref().is_none_or(|current| current.day != day) {
            *current = Some(self.open_day(&day)?);
            self.prune(&day)?;
        }
        let Some(open) = current.as_mut() else { return Ok(()) };
        let written = open.write(line);
        if written.is_err() {
            // The line may be partly written. Reopen the file, so that the next write starts a new line.
            *current = None;
        }
        written
    }

    /// Compresses past days. This blocks for seconds, so call it on a blocking thread.
    ///
    /// # Errors
    /// Fails on a disk error, without losing any day.
    pub fn compress_past_days(&self, now: WallTime) -> io::Result<()> {
        let open = self.current().as_ref().map(|current| current.day.clone());
        let over = |day: &String| *day < day_of(now) && Some(day) != open.as_ref();
        for day in self.days()?.into_iter().filter(over) {
            let (plain, compressed) = (path_of(&day), compressed_path(&day));
            if self.disk.exists(&plain)? && !self.disk.exists(&compressed)? {
                compression::compress(&*self.disk, &plain, &compressed)?;
            }
        }
        Ok(())
    }

    fn open_day(&self, day: &str) -> io::Result<OpenDay> {
        let path = path_of(day);
        let exists = self.disk.exists(&path)?;
        let mut file =
            self.disk.open(&path, if exists { OpenMode::Write } else { OpenMode::Create })?;
        let mut end = file.len()?;
        if end > 0 {
            // Start a new line, in case a crash truncated the last one.
            file.write_at(b"\n", end)?;
            end += 1;
        }
        let (day, delta_base) = (day.to_owned(), DeltaBase::default());
        Ok(OpenDay { day, file, end, has_snapshot: false, delta_base })
    }

    fn prune(&self, today: &str) -> io::Result<()> {
        let mut days = self.days()?;
        days.retain(|day| day != today);
        let mut sizes = Vec::new();
        for day in &days {
            let files = self.files(day)?;
            let size = |path: &PathBuf| self.disk.open(path, OpenMode::Read)?.len();
            sizes.push(files.iter().map(size).sum::<io::Result<u64>>()?);
        }
        let mut total: u64 = sizes.iter().sum();
        let mut count = days.len() + 1;
        for (day, size) in days.iter().zip(sizes) {
            if count <= DAYS_MAX && total <= self.bytes_max {
                break;
            }
            self.files(day)?.iter().try_for_each(|path| self.disk.remove(path))?;
            total -= size;
            count -= 1;
        }
        Ok(())
    }

    fn days(&self) -> io::Result<Vec<String>> {
        let names = self.disk.list(&PathBuf::from(DIR))?;
        let day = |name: &String| {
            let plain = name.strip_suffix(".gz").unwrap_or(name);
            plain.strip_suffix(".jsonl").map(str::to_owned)
        };
        let mut days: Vec<String> = names.iter().filter_map(day).collect();
        days.dedup(); // Remove duplicates: a day has two files if the clock was set back to that day after its file was compressed.
        Ok(days)
    }

    /// Returns a day's files, oldest first.
    fn files(&self, day: &str) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for path in [compressed_path(day), path_of(day)] {
            if self.disk.exists(&path)? {
                files.push(path);
            }
        }
        Ok(files)
    }

    /// Calls `each` for every readable line that `wanted` accepts in the days from `start` to `end`, oldest first.
    /// State machine records are delta-encoded, so to read any of them, `wanted` must accept a full snapshot and all
    /// record lines after it.
    pub fn read(
        &self,
        (start, end): (WallTime, WallTime),
        wanted: impl Fn(LineHeader) -> bool,
        mut each: impl FnMut(HistoryLine),
    ) -> io::Result<()> {
        let (first, last) = (day_of(start), day_of(end));
        let days = self.days()?;
        for day in days.iter().filter(|day| **day >= first && **day <= last) {
            let mut known = DeltaBase::default();
            self.lines(day, |line| {
                let Some(head) = LineHeader::of(line) else { return };
                let wanted = wanted(head);
                // Decode unwanted reports too, because the next report may be a delta against this one.
                let line = (wanted || head.kind == LineKind::Report).then(|| known.read(line));
                if let Some(line) = line.flatten().filter(|_| wanted) {
                    each(line);
                }
            })?;
        }
        Ok(())
    }

    /// Returns the time of the newest full snapshot up to `at`, searching back to the day of `since`.
    pub fn last_snapshot_time(
        &self,
        since: WallTime,
        at: WallTime,
    ) -> io::Result<Option<WallTime>> {
        let (first, last) = (day_of(since), day_of(at));
        let days = self.days()?;
        for day in days.iter().rev().filter(|day| **day >= first && **day <= last) {
            let mut found = None;
            self.lines(day, |line| {
                let whole =
                    LineHeader::of(line).filter(|h| h.kind == LineKind::Snapshot && h.at <= at);
                found = whole.map(|head| head.at).or(found);
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Streams a day's lines through one buffer, because a busy day has hundreds of megabytes.
    fn lines(&self, day: &str, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        for path in self.files(day)? {
            self.lines_of(compression::open(&*self.disk, &path)?, &mut each)?;
        }
        Ok(())
    }

    fn lines_of(&self, mut file: impl Read, each: &mut impl FnMut(&[u8])) -> io::Result<()> {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        let mut filled = 0;
        loop {
            if self.cancel.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            if filled == buffer.len() {
                buffer.resize(2 * filled, 0); // The line is longer than the buffer.
            }
            let read = file.read(&mut buffer[filled..])?;
            if read == 0 {
                each(&buffer[..filled]);
                return Ok(());
            }
            let unread = filled;
            filled += read;
            let mut begun = 0;
            for at in unread..filled {
                if buffer[at] == b'\n' {
                    each(&buffer[begun..at]);
                    begun = at + 1;
                }
            }
            buffer.copy_within(begun..filled, 0);
            filled -= begun;
        }
    }

    fn current(&self) -> MutexGuard<'_, Option<OpenDay>> {
        lock(&self.current)
    }
}

impl OpenDay {
    fn write(&mut self, line: &HistoryLine) -> io::Result<()> {
        let mut bytes = self.delta_base.write(line)?;
        bytes.push(b'\n');
        self.file.write_at(&bytes, self.end)?;
        self.end += bytes.len() as u64;
        self.has_snapshot |= matches!(&line.what, LineBody::Records(records) if records.whole);
        Ok(())
    }
}

fn path_of(day: &str) -> PathBuf {
    PathBuf::from(DIR).join(format!("{day}.jsonl"))
}

fn compressed_path(day: &str) -> PathBuf {
    PathBuf::from(DIR).join(format!("{day}.jsonl.gz"))
}

/// Formats the UTC date, such as `2025-01-01`.
pub(crate) fn day_of(at: WallTime) -> String {
    WallTime(at.0 - at.0 % DAY_MS).to_string()[..10].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::world::region_record;
    use cryptorun_core::model::report::RegionFault;
    use cryptorun_core::types::time::LogTime;
    use cryptorun_platform::disk::RealDisk;

    fn own_report(region: &str, committed: Option<u64>) -> Box<OwnReport> {
        Box::new(OwnReport { region: region.into(), report: RegionReport::default(), committed })
    }

    fn report(at: u64) -> HistoryLine {
        HistoryLine { at: WallTime(at), what: LineBody::Report(own_report("us-east-1", None)) }
    }

    fn all(history: &ReportHistory, start: u64, end: u64) -> Vec<HistoryLine> {
        let mut lines = Vec::new();
        history.read((WallTime(start), WallTime(end)), |_| true, |line| lines.push(line)).unwrap();
        lines
    }

    #[test]
    fn lines_are_read_by_day_and_torn_lines_are_skipped() {
        let (dir, history) = history_in_temp_folder();
        for at in [1, DAY_MS - 1, DAY_MS, 3 * DAY_MS] {
            history.append(&report(at)).unwrap();
        }
        let path = dir.path().join("history/1970-01-04.jsonl");
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, [&whole[..], b"{\"at\":2592"].concat()).unwrap();
        let again = ReportHistory::open(history.disk.clone(), u64::MAX).unwrap();
        again.append(&report(3 * DAY_MS + 5)).unwrap();
        assert_eq!(all(&again, 0, 4 * DAY_MS).len(), 5);
        assert_eq!(all(&again, 2 * DAY_MS, 4 * DAY_MS).len(), 2);
        assert_eq!(all(&again, 5 * DAY_MS, 6 * DAY_MS), vec![]);
    }

    fn records(at: u64, whole: bool) -> HistoryLine {
        let records = Records { index: 7, whole, ..Records::default() };
        HistoryLine { at: WallTime(at), what: LineBody::Records(Box::new(records)) }
    }

    fn history_in_temp_folder() -> (tempfile::TempDir, ReportHistory) {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk::new(dir.path().to_owned()));
        (dir, ReportHistory::open(disk, u64::MAX).unwrap())
    }

    #[test]
    fn region_with_faults_is_recorded() {
        let (_dir, history) = history_in_temp_folder();
        let troubles =
            [RegionFault::Disk, RegionFault::Errors, RegionFault::Clock, RegionFault::Load];
        let venue = RegionFault::Venue("kraken".to_owned());
        let since = |trouble| (trouble, LogTime(7));
        let troubles = troubles.into_iter().chain([venue]).map(since).collect();
        let region = RegionRecord { troubles, reported_at: None, ..region_record("us-east-1", 0) };
        let records = Records { whole: true, regions: vec![region], ..Records::default() };
        let line = HistoryLine { at: WallTime(1_000), what: LineBody::Records(Box::new(records)) };
        history.append(&line).unwrap();
        let text = serde_json::to_string(&line).unwrap();
        assert_eq!(serde_json::from_str::<HistoryLine>(&text).unwrap(), line);
    }

    #[test]
    fn new_day_needs_a_snapshot_even_after_a_report() {
        let (_dir, history) = history_in_temp_folder();
        assert!(history.needs_full_records(WallTime(1)));
        history.append(&records(1, true)).unwrap();
        assert!(!history.needs_full_records(WallTime(2)));
        history.append(&report(DAY_MS)).unwrap();
        assert!(history.needs_full_records(WallTime(DAY_MS + 1)), "the file has only a report");
        history.append(&records(DAY_MS + 1, false)).unwrap();
        assert!(history.needs_full_records(WallTime(DAY_MS + 2)), "only what changed");
        history.append(&records(DAY_MS + 2, true)).unwrap();
        assert!(!history.needs_full_records(WallTime(DAY_MS + 3)));
        let last = |at: u64| history.last_snapshot_time(WallTime(0), WallTime(at)).unwrap();
        assert_eq!(last(DAY_MS + 2), Some(WallTime(DAY_MS + 2)));
        assert_eq!(last(DAY_MS + 1), Some(WallTime(1)), "from the day before");
        let same_day = history.last_snapshot_time(WallTime(DAY_MS), WallTime(DAY_MS + 1));
        assert_eq!(same_day.unwrap(), None);
    }

    #[test]
    fn header_is_parsed_from_the_first_bytes() {
        let late =
            HistoryLine { what: LineBody::Late(own_report("us-east-1", Some(1))), ..report(9) };
        for (line, kind) in [
            (report(9), LineKind::Report),
            (late, LineKind::Late),
            (records(9, false), LineKind::Records),
            (records(9, true), LineKind::Snapshot),
        ] {
            let bytes = serde_json::to_vec(&line).unwrap();
            assert_eq!(LineHeader::of(&bytes), Some(LineHeader { at: WallTime(9), kind }));
            assert_eq!(LineHeader::of(&bytes[..12]), None, "cut off");
        }
        assert_eq!(LineHeader::of(b""), None);
        assert_eq!(LineHeader::of(br#"{"at":9,"another":{}}"#), None);
    }

    #[test]
    fn lines_longer_than_the_buffer_are_read_intact() {
        let (_dir, history) = history_in_temp_folder();
        let what = LineBody::Report(own_report(&"r".repeat(3 * READ_BUFFER_BYTES), None));
        let (long, short) = (HistoryLine { at: WallTime(1), what }, report(2));
        for line in [&short, &long, &short] {
            history.append(line).unwrap();
        }
        assert_eq!(all(&history, 0, 5), [short.clone(), long, short]);
    }

    #[test]
    fn past_day_is_compressed_and_reads_the_same() {
        let (dir, history) = history_in_temp_folder();
        for second in 0..2_000 {
            history.append(&report(1_000 * second)).unwrap();
        }
        history.append(&report(DAY_MS)).unwrap();
        let (lines, path) = (all(&history, 0, 2 * DAY_MS), dir.path().join(path_of("1970-01-01")));
        assert_eq!(lines.len(), 2_001);
        let plain = std::fs::metadata(&path).unwrap().len();
        history.compress_past_days(WallTime(DAY_MS)).unwrap();
        assert!(!path.exists() && dir.path().join(path_of("1970-01-02")).exists());
        let compressed =
            std::fs::metadata(dir.path().join(compressed_path("1970-01-01"))).unwrap().len();
        assert!(compressed < plain / 5, "{compressed} of {plain} bytes");
        assert_eq!(all(&history, 0, 2 * DAY_MS), lines);

        std::fs::write(&path, b"left by a crash").unwrap();
        let again = ReportHistory::open(history.disk.clone(), u64::MAX).unwrap();
        assert!(!path.exists());
        assert_eq!(all(&again, 0, 2 * DAY_MS), lines);
    }

    #[test]
    fn cancellation_interrupts_a_read() {
        let (_dir, history) = history_in_temp_folder();
        history.append(&report(1)).unwrap();
        let left = CancellationToken::new();
        let reader = history.with_cancellation(left.clone());
        assert_eq!(all(&reader, 0, 2).len(), 1);
        left.cancel();
        let read = reader.read((WallTime(0), WallTime(2)), |_| true, |_| {});
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::Interrupted);
    }

    #[test]
    fn oldest_days_are_removed_at_the_retention_limit() {
        let (_dir, history) = history_in_temp_folder();
        for day in 0..DAYS_MAX as u64 + 5 {
            history.append(&report(day * DAY_MS)).unwrap();
        }
        let lines = all(&history, 0, DAY_MS * 1000);
        assert_eq!(lines.len(), DAYS_MAX);
        assert_eq!(lines[0].at, WallTime(5 * DAY_MS));
    }
}
