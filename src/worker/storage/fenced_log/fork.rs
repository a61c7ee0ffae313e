//! Fork storage. A fork holds an older token's records beyond the start of the next epoch; they are kept and counted,
//! but never served.
//!
//! Each token has one fork file, named after scope, token and region. A long fork continues in further files, and
//! adding a record rewrites only the last one. The file is durable before its records leave the chain, so a crash in
//! between leaves both, and repeating the cut produces the same file. Records that were written but never became
//! visible go into the same fork. Records written without a lease (`isolated_writer.rs`) form a separate chain, in
//! the fork of `Token::NONE`.
//!
//! Merging a fork does not delete it.

use crate::storage::fenced_log::record::{self, BatchKind, FieldReader, LogFileError};
use crate::storage::findings::{Findings, StoredPart};
use bytes::Bytes;
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::{Epoch, ScopeId};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::token::Token;
use cryptorun_platform::disk::{self, Disk};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"crfork 2";
/// The magic bytes of version 1 of the fork file format, which has no checksum.
const LAYOUT_1_MAGIC: &[u8; 8] = b"crfork 1";

/// Once a fork file has this many bytes of records, the next record starts a new file.
const FORK_FILE_BYTES: usize = 256 << 10;

/// A sink's forks, on disk and in memory.
pub struct ForkStore {
    dir: PathBuf,
    scope: ScopeId,
    region: RegionName,
    by_token: BTreeMap<Token, StoredFork>,
    /// For each file, its token and the index range of its records within that token's fork.
    files: BTreeMap<PathBuf, (Token, Range<usize>)>,
}

/// Counts a record's rows in the unit that the tier shows to users.
pub type RowCounter = fn(&[u8]) -> u64;

struct StoredFork {
    summary: Fork,
    /// Distinct records, in the order in which they were added.
    records: Vec<Bytes>,
    /// The number of this fork's files that are full and no longer rewritten. `completed_records` is the number of
    /// records in those files.
    completed_files: usize,
    completed_records: usize,
}

impl ForkStore {
    /// Loads the existing fork files. A damaged file is renamed and skipped, because there is no other copy to repair
    /// it from.
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        scope: &ScopeId,
        region: &RegionName,
        findings: &Findings,
    ) -> io::Result<Self> {
        disk.create_dir_all(dir)?;
        let (scope, region) = (scope.clone(), region.clone());
        let mut parts = BTreeMap::new();
        for name in disk.list(dir)?.iter().filter_map(|name| name.strip_suffix(".fork")) {
            let path = dir.join(format!("{name}.fork"));
            let (token, records) = match decode_fork_file(&disk.read(&path)?) {
                Ok(read) => read,
                Err(error) => {
                    let shown = disk.display_path(&path);
                    findings.found(StoredPart::Fork, format!("{}: {error}", shown.display()));
                    disk.rename(&path, &path.with_extension("fork.damaged"))?;
                    findings
                        .record_repair(StoredPart::Fork, "set aside; its records cannot be merged");
                    continue;
                }
            };
            let part = name.rsplit_once('+').and_then(|(_, part)| part.parse().ok()).unwrap_or(0);
            parts.insert((token, part), (path, records));
        }
        let (by_token, files) = Default::default();
        let mut forks = Self { dir: dir.to_owned(), scope, region, by_token, files };
        for ((token, part), (path, records)) in parts {
            let new = forks.summary(token, &records);
            let by_token = forks.by_token.entry(token).or_insert_with(|| StoredFork::new(&new));
            (by_token.completed_files, by_token.completed_records) = (part, by_token.records.len());
            by_token.add(new, records);
            forks.files.insert(path, (token, by_token.completed_records..by_token.records.len()));
        }
        Ok(forks)
    }

    /// Durably adds `records`, all written under `token`, to that token's fork. Skips records that it already has.
    pub fn save(&mut self, disk: &dyn Disk, token: Token, records: &[Bytes]) -> io::Result<Fork> {
        let kept = self.by_token.get(&token);
        let existing = kept.map_or(&[][..], |kept| &kept.records);
        let new: Vec<Bytes> =
            records.iter().filter(|record| !existing.contains(record)).cloned().collect();
        let summary = self.summary(token, &new);
        let (mut done, mut in_done) =
            kept.map_or((0, 0), |kept| (kept.completed_files, kept.completed_records));
        if existing[in_done..].iter().map(Bytes::len).sum::<usize>() >= FORK_FILE_BYTES {
            (done, in_done) = (done + 1, existing.len());
        }
        let last: Vec<Bytes> = existing[in_done..].iter().chain(&new).cloned().collect();
        let name = match done {
            0 => format!("{}.fork", summary.name),
            part => format!("{}+{part}.fork", summary.name),
        };
        if !new.is_empty() || kept.is_none() {
            let path = self.dir.join(name);
            disk::replace(disk, &path, &encode_fork_file(token, &last))?;
            self.files.insert(path, (token, in_done..in_done + last.len()));
        }
        let kept = self.by_token.entry(token).or_insert_with(|| StoredFork::new(&summary));
        (kept.completed_files, kept.completed_records) = (done, in_done);
        kept.add(summary, new);
        Ok(kept.summary.clone())
    }

    /// Rewrites every file that is missing or differs from the records in memory.
    pub fn scrub(&self, disk: &dyn Disk, findings: &Findings) -> io::Result<()> {
        for (path, (token, range)) in &self.files {
            let records = self.by_token.get(token).and_then(|kept| kept.records.get(range.clone()));
            let records = records.unwrap_or_default();
            let stored = disk.read(path).ok().and_then(|bytes| decode_fork_file(&bytes).ok());
            if stored.is_none_or(|stored| stored.0 != *token || stored.1 != records) {
                let cause = format!("{} is damaged or missing", disk.display_path(path).display());
                findings.found(StoredPart::Fork, cause);
                disk::replace(disk, path, &encode_fork_file(*token, records))?;
                findings.record_repair(StoredPart::Fork, "written again from memory");
            }
        }
        findings.dismiss(StoredPart::Fork);
        Ok(())
    }

    /// Returns the summary of each fork, like [`ForkStore::list`]. If `count` is given, it is used to count the rows.
    pub fn list_recounted(&self, count: Option<&RowCounter>) -> Vec<Fork> {
        let counted = |kept: &StoredFork| recount_rows(kept.summary.clone(), &kept.records, count);
        self.by_token.values().map(counted).collect()
    }

    /// Returns the last position of the records that were written without a lease, and whether that writing is still in
    /// progress, which means that no barrier record has ended it.
    pub fn isolated_chain(&self) -> (Position, bool) {
        let last = self.by_token.get(&Token::NONE).and_then(|kept| kept.records.last());
        let header = last.and_then(|last| Some((last, record::decode_header(last).ok()?)));
        header.map_or((Position::START, false), |(last, header)| {
            (record::position_after(header.prev, last), header.kind != BatchKind::Barrier)
        })
    }

    /// Returns the summary of each fork, ordered by token.
    pub fn list(&self) -> Vec<Fork> {
        self.by_token.values().map(|kept| kept.summary.clone()).collect()
    }

    /// Returns all fork records, ordered by token and then by when they were added.
    pub fn records(&self) -> Vec<Bytes> {
        self.by_token.values().flat_map(|kept| kept.records.iter().cloned()).collect()
    }

    fn summary(&self, token: Token, records: &[Bytes]) -> Fork {
        summary(&self.scope, &self.region, token, records)
    }
}

impl StoredFork {
    /// Creates an empty fork with the name and token of `of`.
    fn new(of: &Fork) -> Self {
        let summary = Fork { from_seq: 0, to_seq: 0, rows: 0, bytes: 0, ..of.clone() };
        Self { summary, records: Vec::new(), completed_files: 0, completed_records: 0 }
    }

    fn add(&mut self, new: Fork, records: Vec<Bytes>) {
        if records.is_empty() {
            return;
        }
        let sum = &mut self.summary;
        let first = if self.records.is_empty() { new.from_seq } else { sum.from_seq };
        sum.from_seq = first.min(new.from_seq);
        sum.to_seq = sum.to_seq.max(new.to_seq);
        sum.rows += new.rows;
        sum.bytes += new.bytes;
        self.records.extend(records);
    }
}

/// Summarizes a region's fork records, all written under `token`.
pub fn summary(scope: &ScopeId, region: &RegionName, token: Token, records: &[Bytes]) -> Fork {
    let headers = || records.iter().filter_map(|bytes| record::decode_header(bytes).ok());
    let token_label = if token == Token::NONE { "apart".to_owned() } else { token.to_string() };
    Fork {
        name: format!("{}-{}-{token_label}-{region}", scope.tier, scope.group),
        token,
        from_seq: headers().map(|h| h.seq()).min().unwrap_or(0),
        to_seq: headers().map(|h| h.seq()).max().unwrap_or(0),
        rows: headers().map(|h| u64::from(h.rows)).sum(),
        bytes: records.iter().map(|bytes| bytes.len() as u64).sum(),
    }
}

/// Returns `fork` with its number of rows recomputed from `records` by `count`, or unchanged if `count` is `None`.
pub fn recount_rows(fork: Fork, records: &[Bytes], count: Option<&RowCounter>) -> Fork {
    let rows = count.map_or(fork.rows, |count| records.iter().map(|record| count(record)).sum());
    Fork { rows, ..fork }
}

/// Returns the sequence number after which the chain must be cut, so that no record of an older token remains beyond
/// the start of a later epoch. `tokens` yields each record's `(seq, token)`, in any order.
pub fn cut_point(epochs: &[Epoch], tokens: impl Iterator<Item = (u64, Token)>) -> Option<u64> {
    tokens
        .filter_map(|(seq, token)| {
            let start = committed_end(epochs, token)?;
            (seq > start).then_some(start)
        })
        .min()
}

/// Returns the last sequence number that is valid for `token`: the lowest start of any later epoch, if there is one.
pub fn committed_end(epochs: &[Epoch], token: Token) -> Option<u64> {
    epochs.iter().filter(|epoch| epoch.token > token).map(|epoch| epoch.start.seq).min()
}

/// Encodes a fork file in version 2 of the format, which is version 1 followed by a checksum of all preceding bytes.
fn encode_fork_file(token: Token, records: &[Bytes]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    record::put_token(&mut out, token);
    for record in records {
        out.extend(u32::try_from(record.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend(record.iter());
    }
    record::with_checksum(out)
}

pub(crate) fn decode_fork_file(bytes: &[u8]) -> Result<(Token, Vec<Bytes>), LogFileError> {
    let bytes = match bytes.split_first_chunk() {
        Some((MAGIC, _)) => record::strip_checksum(bytes)?,
        Some((LAYOUT_1_MAGIC, _)) => bytes,
        _ => return Err(LogFileError::WrongMagic),
    };
    let mut reader = FieldReader { bytes, at: MAGIC.len() };
    let token = reader.token()?;
    let mut records = Vec::new();
    while reader.at < bytes.len() {
        let len = reader.u32("record length")? as usize;
        records.push(Bytes::copy_from_slice(reader.slice(len, "record")?));
    }
    Ok((token, records))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::fixtures::{epoch_of, token};
    use crate::tiers::warm::batch::tests::{batch, row};
    use cryptorun_core::model::scope::Tier;
    use cryptorun_platform::disk::SimDisk;

    fn epoch(epoch: u64, start: u64) -> Epoch {
        epoch_of(epoch, "us-east-1", Position { seq: start, ..Position::START })
    }

    fn open_forks(disk: &SimDisk) -> ForkStore {
        let (scope, region) = (ScopeId::new(Tier::Warm, "global"), "us-west-2".into());
        ForkStore::open(disk, Path::new("forks"), &scope, &region, &Findings::default()).unwrap()
    }

    #[test]
    fn records_beyond_the_start_of_any_later_epoch_are_cut() {
        let epochs = [epoch(1, 0), epoch(2, 8), epoch(3, 20)];
        let chain = |last: u64| (1..=last).map(|seq| (seq, token(1)));
        assert_eq!(cut_point(&epochs, chain(8)), None);
        assert_eq!(cut_point(&epochs, chain(10)), Some(8));
        // Epoch 2's own records end where epoch 3 starts.
        let mixed = (1..=8).map(|s| (s, token(1))).chain((9..=22).map(|s| (s, token(2))));
        assert_eq!(cut_point(&epochs, mixed), Some(20));
        // No epoch after 3 is known, so its records stay.
        assert_eq!(cut_point(&epochs, (21..=30).map(|s| (s, token(3)))), None);
    }

    #[test]
    fn fork_survives_a_restart_and_saving_twice_adds_nothing() {
        let disk = SimDisk::new();
        let open = || open_forks(&disk);
        let rows = vec![row("BTC/USD", 1, 2), row("ETH/USD", 1, 2)];
        let record = Bytes::from(batch(token(3), Position::START, BatchKind::Data, rows).encode());
        let mut forks = open();
        forks.save(&disk, token(3), std::slice::from_ref(&record)).unwrap();
        forks.save(&disk, token(3), std::slice::from_ref(&record)).unwrap();
        let kept = open().list();
        assert_eq!(kept, forks.list());
        assert_eq!(kept[0].name, "warm-global-0.3-us-west-2");
        assert_eq!((kept[0].from_seq, kept[0].to_seq, kept[0].rows), (1, 1, 2));
    }

    #[test]
    fn appending_to_a_long_fork_rewrites_only_its_last_file() {
        let disk = SimDisk::new();
        let open = || open_forks(&disk);
        let mut forks = open();
        let rows: Vec<_> = (0..300).map(|minute| row("BTC/USD", minute, 1)).collect();
        let keep = |forks: &mut ForkStore| {
            let record =
                batch(Token::NONE, forks.isolated_chain().0, BatchKind::Data, rows.clone())
                    .encode();
            forks.save(&disk, Token::NONE, &[Bytes::from(record)]).unwrap();
        };
        (0..40).for_each(|_| keep(&mut forks));
        let files = || -> BTreeMap<String, Vec<u8>> {
            let read = |name: String| {
                let bytes = disk.read(&Path::new("forks").join(&name)).unwrap();
                (name, bytes)
            };
            disk.list(Path::new("forks")).unwrap().into_iter().map(read).collect()
        };
        let before = files();
        keep(&mut forks);
        let changed = files().into_iter().filter(|(name, now)| before.get(name) != Some(now));
        let written: usize = changed.map(|(_, now)| now.len()).sum();
        assert!(written < 2 * FORK_FILE_BYTES, "{written} bytes of {}", forks.list()[0].bytes);
        let mut again = open();
        assert_eq!(again.list(), forks.list());
        assert_eq!(again.records(), forks.records());
        keep(&mut again);
        assert_eq!(open().list()[0].to_seq, 42);
        assert_eq!(open().isolated_chain(), again.isolated_chain());
    }

    #[test]
    fn isolated_writes_form_one_chain_across_repeated_partitions() {
        let disk = SimDisk::new();
        let open = || open_forks(&disk);
        let mut forks = open();
        assert_eq!(forks.isolated_chain(), (Position::START, false));
        for (turn, kind) in
            (1..).zip([BatchKind::EpochStart, BatchKind::Barrier, BatchKind::EpochStart])
        {
            let (end, _) = forks.isolated_chain();
            let record = Bytes::from(batch(Token::NONE, end, kind, vec![]).encode());
            forks.save(&disk, Token::NONE, &[record]).unwrap();
            assert_eq!(open().isolated_chain(), forks.isolated_chain());
            let (end, is_open) = forks.isolated_chain();
            assert_eq!((end.seq, is_open), (turn, kind != BatchKind::Barrier));
        }
        let [fork] = &open().list()[..] else { panic!("one file") };
        assert_eq!((fork.name.as_str(), fork.is_isolated()), ("warm-global-apart-us-west-2", true));
    }

    #[test]
    fn corrupt_fork_file_is_rejected_and_layout_1_is_readable() {
        let record =
            Bytes::from(batch(token(3), Position::START, BatchKind::Data, vec![]).encode());
        let written = encode_fork_file(token(3), std::slice::from_ref(&record));
        assert_eq!(decode_fork_file(&written), Ok((token(3), vec![record.clone()])));
        for at in 0..written.len() {
            let mut changed = written.clone();
            changed[at] ^= 0x10;
            assert!(decode_fork_file(&changed).is_err(), "byte {at} changed");
            assert!(decode_fork_file(&written[..at]).is_err(), "cut at {at}");
        }
        let mut first = written[..written.len() - 4].to_vec();
        first[..8].copy_from_slice(LAYOUT_1_MAGIC);
        assert_eq!(decode_fork_file(&first), Ok((token(3), vec![record])));
    }
}
