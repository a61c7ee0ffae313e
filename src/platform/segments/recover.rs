//! Log recovery: classifies batches as valid, torn or corrupt when a log is opened. The parent module explains the
//! rules.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::error::{FileFailure, IoContext};
use super::format::{
    self, BATCH_OVERHEAD, BEGIN_SIZE, END, FORMAT, HEADER_BYTES, MAX_KIND, RECORD_OVERHEAD, Salt,
    SegmentHeader, all_zero, file_name, find_begin_above, segment_of,
};
use super::{
    LogOffset, Owner, Replay, SegmentOpenError, SegmentReadError, SegmentRecord, Settings,
};
use crate::disk::{BLOCK_BYTES, Disk, DiskFile, DiskLock, OpenMode};

/// Bytes read initially from a segment that is not fully replayed. Most first batches fit.
const INITIAL_READ_BYTES: usize = 64 << 10;

/// A recovered log, with its directory locked.
pub struct Recovered {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub lock: Box<dyn DiskLock>,
    pub segments: BTreeMap<u64, Segment>,
    /// The last segment, open for writing. `None` for a new log.
    pub last_segment: Option<ActiveSegment>,
    pub next_batch: u64,
}

/// In-memory metadata of one segment file.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    pub size: u64,
    /// End of the last batch, excluding padding. Equals the file size until the segment has been verified.
    pub end: u64,
    /// Whether the whole segment has been read and verified.
    pub is_verified: bool,
    /// Whether the segment contains records. It may be empty after a crash right after its creation.
    pub has_records: bool,
}

/// The log's last segment, to which the writer appends.
pub struct ActiveSegment {
    pub header: SegmentHeader,
    pub file: Box<dyn DiskFile>,
    /// Offset at which the next batch is written.
    pub next_offset: u64,
    pub has_records: bool,
    /// Whether the last batch is empty, so that closing the log need not append its final empty batch.
    pub sealed: bool,
}

pub fn recover(
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    settings: &Settings,
    mut visit: impl FnMut(SegmentRecord),
) -> Result<Recovered, SegmentOpenError> {
    let d = disk.as_ref();
    d.create_dir_all(&dir).file_context(d, "make", &dir)?;
    let lock = lock_directory(d, &dir.join("LOCK"))?;
    let names = d.list(&dir).file_context(d, "list", &dir)?;
    let numbers: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    if let Some(gap) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return Err(SegmentOpenError::Missing { dir: d.display_path(&dir), segment: gap[0] + 1 });
    }

    let mut segments = BTreeMap::new();
    let mut next_batch = None;
    let mut last_segment = None;
    let (old, newest) = match settings.replay {
        Replay::All => (&[][..], &numbers[..]),
        Replay::Newest => numbers.split_at(numbers.len().saturating_sub(2)),
    };
    for &number in old {
        let path = dir.join(file_name(number));
        let size = replay_first_batch(d, &path, number, settings.owner, &mut visit)?;
        let segment = Segment { size, end: size, is_verified: false, has_records: true };
        segments.insert(number, segment);
    }
    for &number in newest {
        let path = dir.join(file_name(number));
        let bytes = d.read(&path).file_context(d, "read", &path)?;
        let scan = Scan::whole(d, &path, &bytes, number);
        let header = scan.header(settings.owner, next_batch)?;
        let is_last = Some(&number) == numbers.last();
        let found = scan.batches(&header, is_last, &mut visit)?;
        next_batch = Some(found.next_batch);
        let (size, end, has_records) = (header.size, found.end as u64, found.has_records);
        segments.insert(number, Segment { size, end, is_verified: true, has_records });
        if is_last {
            let sealed = found
                .last_batch_range
                .as_ref()
                .is_none_or(|last_segment| last_segment.len() == BATCH_OVERHEAD);
            let file = scan.finalize_tail(&found)?;
            last_segment = Some(ActiveSegment {
                header,
                file,
                next_offset: found.next_offset as u64,
                has_records,
                sealed,
            });
        }
    }

    // Remove temporary files left by an unfinished segment creation or file replacement.
    for name in names.iter().filter(|name| name.ends_with(".new")) {
        let path = dir.join(name);
        d.remove(&path).file_context(d, "remove", &path)?;
    }
    // A rename by the previous process may be visible but not yet durable.
    d.sync_dir(&dir).file_context(d, "sync", &dir)?;
    let next_batch = next_batch.unwrap_or(0);
    Ok(Recovered { disk, dir, lock, segments, last_segment, next_batch })
}

pub fn lock_directory(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskLock>, SegmentOpenError> {
    match disk.lock(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(SegmentOpenError::InUse { path: disk.display_path(path) })
        }
        other => Ok(other.file_context(disk, "lock", path)?),
    }
}

/// Passes the records of a segment's first batch to `visit`, and returns the file size.
fn replay_first_batch(
    disk: &dyn Disk,
    path: &Path,
    number: u64,
    owner: Owner,
    visit: &mut impl FnMut(SegmentRecord),
) -> Result<u64, SegmentOpenError> {
    let file = disk.open(path, OpenMode::Read).file_context(disk, "open", path)?;
    let size = file.len().file_context(disk, "read", path)?;
    let read = |len: usize| {
        let mut bytes = vec![0; len];
        let read = file.read_at(&mut bytes, 0).file_context(disk, "read", path)?;
        bytes.truncate(read);
        Ok::<_, FileFailure>(bytes)
    };
    let mut bytes = read(INITIAL_READ_BYTES)?;
    let header = Scan { disk, path, bytes: &bytes, size, number }.header(owner, None)?;
    let (start, salt) = (header.start as usize, header.salt());
    // Decode only the batch's BEGIN record, which gives the batch's length, to learn whether more bytes must be read.
    if let Some(begin) = salt.decode_begin(&bytes, start)
        && start + begin.bytes as usize > bytes.len()
    {
        bytes = read(start + begin.bytes as usize)?;
    }
    let scan = Scan { disk, path, bytes: &bytes, size, number };
    match scan.batch(salt, start, header.first_batch) {
        Ok((_, records)) => records.into_iter().for_each(visit),
        Err(bad) => return Err(scan.corrupt(bad.offset, bad.why)),
    }
    Ok(size)
}

/// Fully verifies a segment that was skipped when the log was opened. It must not be the last segment.
pub fn verify_segment(
    disk: &dyn Disk,
    dir: &Path,
    number: u64,
    owner: Owner,
) -> Result<Segment, SegmentReadError> {
    let (path, following) = (dir.join(file_name(number)), dir.join(file_name(number + 1)));
    let failed =
        |path: &Path, source| SegmentReadError::Io { path: disk.display_path(path), source };
    let bytes = disk
        .read(&path)
        .map_err(|it| SegmentReadError::of(disk.display_path(&path), number, it))?;
    let scan = Scan::whole(disk, &path, &bytes, number);
    let checked = scan
        .header(owner, None)
        .and_then(|header| Ok((header, scan.batches(&header, false, &mut |_| {})?)));
    let (header, found) = checked.map_err(|error| match error {
        SegmentOpenError::Corrupt { path, segment, offset, why } => {
            SegmentReadError::Corrupt { path, segment, offset, why }
        }
        other => failed(&path, io::Error::other(other)),
    })?;
    let mut next = [0; HEADER_BYTES];
    let open = disk.open(&following, OpenMode::Read);
    let read = open.and_then(|file| file.read_at(&mut next, 0));
    read.map_err(|source| SegmentReadError::of(disk.display_path(&following), number + 1, source))?;
    if SegmentHeader::decode(&next).is_some_and(|next| next.first_batch != found.next_batch) {
        let (path, offset) = (disk.display_path(&path), found.end as u64);
        let why = "batches are missing between this segment and the next";
        return Err(SegmentReadError::Corrupt { path, segment: number, offset, why });
    }
    let (end, has_records) = (found.end as u64, found.has_records);
    Ok(Segment { size: header.size, end, is_verified: true, has_records })
}

/// Parser for the bytes of one segment.
struct Scan<'a> {
    disk: &'a dyn Disk,
    path: &'a Path,
    /// The whole file, or a prefix of it.
    bytes: &'a [u8],
    /// Size of the whole file.
    size: u64,
    number: u64,
}

struct ScanResult {
    next_batch: u64,
    /// End offset of the last valid batch.
    end: usize,
    /// Offset at which the next batch is written.
    next_offset: usize,
    /// Byte range of the last valid batch.
    last_batch_range: Option<Range<usize>>,
    has_records: bool,
}

struct BatchError {
    /// Offset of the first unreadable record.
    offset: usize,
    why: &'static str,
    /// Whether the batch looks like an incomplete write rather than corruption.
    unfinished: bool,
}

impl<'a> Scan<'a> {
    fn whole(disk: &'a dyn Disk, path: &'a Path, bytes: &'a [u8], number: u64) -> Self {
        Self { disk, path, bytes, size: bytes.len() as u64, number }
    }

    fn corrupt(&self, offset: usize, why: &'static str) -> SegmentOpenError {
        let path = self.disk.display_path(self.path);
        SegmentOpenError::Corrupt { path, segment: self.number, offset: offset as u64, why }
    }

    fn header(&self, owner: Owner, batch: Option<u64>) -> Result<SegmentHeader, SegmentOpenError> {
        let path = || self.disk.display_path(self.path);
        let Some(header) = SegmentHeader::decode(self.bytes) else {
            return Err(self.corrupt(0, SegmentHeader::decode_failure_reason(self.bytes)));
        };
        if header.format > FORMAT {
            let (found, supported) = (header.format, FORMAT);
            return Err(SegmentOpenError::Newer { path: path(), found, supported });
        }
        if header.owner != owner {
            let (found, expected) = (header.owner.to_string(), owner.to_string());
            return Err(SegmentOpenError::Foreign { path: path(), found, expected });
        }
        if header.segment != self.number {
            return Err(self.corrupt(0, "the header has another segment's number"));
        }
        if header.size != self.size {
            let end = usize::try_from(self.size).unwrap_or(usize::MAX);
            return Err(self.corrupt(end, "the file's length differs from its header"));
        }
        let starts = [HEADER_BYTES as u64, BLOCK_BYTES];
        if !starts.contains(&u64::from(header.start)) || u64::from(header.start) > header.size {
            return Err(self.corrupt(12, "the header has an invalid start offset"));
        }
        if batch.is_some_and(|batch| batch != header.first_batch) {
            return Err(self.corrupt(0, "batches are missing between this segment and the last"));
        }
        Ok(header)
    }

    /// Passes the records of all valid batches to `visit`. Fails unless the remainder is zeros or a torn tail.
    fn batches(
        &self,
        header: &SegmentHeader,
        is_last: bool,
        visit: &mut impl FnMut(SegmentRecord),
    ) -> Result<ScanResult, SegmentOpenError> {
        let salt = header.salt();
        let start = usize::try_from(header.start).unwrap_or(usize::MAX).min(self.bytes.len());
        let mut found = ScanResult {
            next_batch: header.first_batch,
            end: start,
            next_offset: start,
            last_batch_range: None,
            has_records: false,
        };
        if let Some(i) = self.bytes[HEADER_BYTES..start].iter().position(|b| *b != 0) {
            return Err(self.corrupt(HEADER_BYTES + i, "there is data after the header"));
        }
        loop {
            if all_zero(&self.bytes[found.end..]) {
                return Ok(found);
            }
            let number = found.next_batch;
            if let Some(i) = self.bytes[found.end..found.next_offset].iter().position(|b| *b != 0) {
                // Data in the padding may come from an interrupted write of the next batch. It is corruption only if a
                // later batch or segment exists.
                let offset = found.end + i;
                let above = number.saturating_sub(1);
                if !is_last || find_begin_above(self.bytes, salt, offset, above).is_some() {
                    return Err(self.corrupt(offset, "there is data in the padding"));
                }
                return Ok(found);
            }
            match self.batch(salt, found.next_offset, number) {
                Ok((begin, records)) => {
                    found.has_records |= !records.is_empty();
                    records.into_iter().for_each(&mut *visit);
                    let end = found.next_offset + begin.bytes as usize;
                    found.last_batch_range = Some(found.next_offset..end);
                    found.end = end;
                    found.next_offset = if begin.padded {
                        round_up_to_block(end).min(self.bytes.len())
                    } else {
                        end
                    };
                    found.next_batch += 1;
                }
                Err(bad) => {
                    let followed = || {
                        find_begin_above(self.bytes, salt, found.next_offset + 1, number).is_some()
                    };
                    if !is_last || !bad.unfinished || followed() {
                        return Err(self.corrupt(bad.offset, bad.why));
                    }
                    return Ok(found);
                }
            }
        }
    }

    /// Decodes and verifies the batch at offset `at`, which must have the given `number`.
    fn batch(
        &self,
        salt: Salt,
        at: usize,
        number: u64,
    ) -> Result<(format::BatchBegin, Vec<SegmentRecord>), BatchError> {
        let byte = |at: usize| self.bytes.get(at).copied().unwrap_or(0);
        let Some(begin) = salt.decode_begin(self.bytes, at) else {
            let unfinished = byte(at) == 0 || byte(at + BEGIN_SIZE - 1) == 0;
            let why = "the batch has an invalid start";
            return Err(BatchError { offset: at, why, unfinished });
        };
        let bad = |offset, why| Err(BatchError { offset, why, unfinished: false });
        if begin.number != number {
            return bad(at, "the batch has the wrong number");
        }
        let end = at + begin.bytes as usize;
        if end > self.bytes.len() || (begin.bytes as usize) < BATCH_OVERHEAD {
            return bad(at, "the batch does not fit its segment");
        }
        let unfinished = || byte(end - 1) == 0 || has_zeroed_sector(self.bytes, at..end);
        let mut records = Vec::new();
        let mut next = at + BEGIN_SIZE;
        while next < end {
            let offset = next;
            let Some(frame) = salt.decode_record(&self.bytes[offset..end], offset as u64) else {
                let why = "the record's checksum is wrong";
                return Err(BatchError { offset, why, unfinished: unfinished() });
            };
            next += frame.size;
            match frame.kind {
                END if next == end => return Ok((begin, records)),
                0..=MAX_KIND => records.push(record(self.number, offset as u64, &frame)),
                _ => return bad(offset, "the batch ends too early"),
            }
        }
        bad(end, "the batch does not end")
    }

    /// Zeroes a torn tail, then rewrites and syncs the last batch. That batch may exist only in the page cache, and
    /// after a failed sync the kernel considers its pages clean.
    fn finalize_tail(&self, found: &ScanResult) -> Result<Box<dyn DiskFile>, FileFailure> {
        let (disk, path) = (self.disk, self.path);
        let mut file = disk.open(path, OpenMode::Write).file_context(disk, "open", path)?;
        let tail = &self.bytes[found.end..];
        if !all_zero(tail) {
            let used = found.end + tail.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1);
            tracing::warn!(
                path = %disk.display_path(path).display(),
                offset = found.end,
                bytes = used - found.end,
                "truncated a torn tail"
            );
            let zeros = vec![0; used - found.end];
            let zeroed = file.write_at(&zeros, found.end as u64);
            zeroed.file_context(disk, "cut the torn tail of", path)?;
        }
        if let Some(last) = found.last_batch_range.clone() {
            let again = &self.bytes[last.clone()];
            file.write_at(again, last.start as u64).file_context(disk, "write", path)?;
        }
        file.sync_data().file_context(disk, "sync", path)?;
        Ok(file)
    }
}

/// Rounds `at` up to a block boundary.
fn round_up_to_block(at: usize) -> usize {
    at.next_multiple_of(BLOCK_BYTES as usize)
}

/// Returns whether the batch's bytes within any one disk sector are all zeros. This is never true of an intact batch's
/// first or last sector, because a batch starts and ends with a nonzero byte.
fn has_zeroed_sector(bytes: &[u8], batch: Range<usize>) -> bool {
    /// The smallest unit that a device writes atomically.
    const SECTOR: usize = 512;
    let part = |sector: usize| batch.start.max(sector)..batch.end.min(sector + SECTOR);
    (batch.start / SECTOR * SECTOR..batch.end).step_by(SECTOR).any(|at| all_zero(&bytes[part(at)]))
}

pub fn record(segment: u64, offset: u64, frame: &format::RecordFrame<'_>) -> SegmentRecord {
    debug_assert_eq!(frame.size, frame.body.len() + RECORD_OVERHEAD);
    SegmentRecord {
        at: LogOffset { segment, offset },
        next: LogOffset { segment, offset: offset + frame.size as u64 },
        kind: frame.kind,
        version: frame.version,
        body: Bytes::copy_from_slice(frame.body),
    }
}
