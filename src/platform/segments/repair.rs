//! Repair of corrupt segments, for owners that can restore the lost records from elsewhere.
//!
//! Intact batches keep their offsets and numbers. Each corrupt range is replaced with the same number of batches, which
//! together hold one filler record of a kind that the owner chooses. The original file is kept as `*.seg.damaged`.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::error::IoContext;
use super::format::{
    BATCH_OVERHEAD, BEGIN, BEGIN_SIZE, BatchBegin, END, FORMAT, HEADER_BYTES, MAX_KIND,
    NONZERO_END_BYTE, Owner, RECORD_OVERHEAD, Salt, SegmentHeader, all_zero, file_name, find_begin,
    push_record,
};
use super::recover::{Segment, lock_directory};
use super::writer::first_batch_offset;
use super::{SegmentOpenError, Settings};
use crate::disk::{self, BLOCK_BYTES, Disk, OpenMode};

/// Describes a segment that was corrupt and has been repaired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} was damaged at offset {offset}")]
pub struct RepairedSegment {
    pub path: PathBuf,
    pub segment: u64,
    pub offset: u64,
}

/// Repairs the segments that prevented a log from opening. The caller should then open the log again.
///
/// # Errors
/// Returns `error` unchanged if it does not report corruption or a missing segment, or if repair is impossible.
pub fn repair_closed_log(
    disk: &dyn Disk,
    dir: &Path,
    settings: &Settings,
    filler_kind: u8,
    error: SegmentOpenError,
) -> Result<Vec<RepairedSegment>, SegmentOpenError> {
    let (SegmentOpenError::Corrupt { segment, .. } | SegmentOpenError::Missing { segment, .. }) =
        error
    else {
        return Err(error);
    };
    let _lock = lock_directory(disk, &dir.join("LOCK"))?;
    let repairer = SegmentRepairer { disk, dir, layout: Layout::of(settings), filler_kind };
    let names = disk.list(dir).file_context(disk, "list", dir)?;
    let numbers = || names.iter().filter_map(|name| super::format::segment_of(name));
    let (first, last) = (numbers().min().unwrap_or(0), numbers().max().unwrap_or(0));
    let mut repaired = Vec::new();
    // Include the previous segment: batches missing from its end are detected only when the next segment is read.
    for number in segment.saturating_sub(1).max(first)..=segment {
        let tail = if number == last { SegmentPosition::Last } else { SegmentPosition::Followed };
        let path = dir.join(file_name(number));
        let done = repairer.repair(number, tail).file_context(disk, "mend", &path)?;
        repaired.extend(done.map(|(repaired, _)| repaired));
    }
    if repaired.is_empty() { Err(error) } else { Ok(repaired) }
}

/// Returns the file name for the backup copy of a corrupt segment.
pub(super) fn damaged_file_name(segment: u64) -> String {
    format!("{}.damaged", file_name(segment))
}

/// The settings that determine a segment's encoding.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    owner: Owner,
    segment_bytes: u64,
    first_batch_offset: u32,
    record_version: u8,
}

impl Layout {
    pub fn of(settings: &Settings) -> Self {
        Self {
            owner: settings.owner,
            segment_bytes: settings.segment_bytes.max(1).next_multiple_of(BLOCK_BYTES),
            first_batch_offset: first_batch_offset(settings.layout),
            record_version: settings.record_version,
        }
    }
}

/// A segment's position in the log, which determines where its last batch must end.
#[derive(Clone, Copy)]
pub(super) enum SegmentPosition {
    /// The segment is not the last one in the log.
    Followed,
    /// The last segment of a closed log.
    Last,
    /// The active segment. The writer continues at `end` with batch `next_batch`.
    Active { end: u64, size: u64, next_batch: u64 },
}

pub(super) struct SegmentRepairer<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub layout: Layout,
    pub filler_kind: u8,
}

/// The parts of a segment that are still readable.
struct ReadableParts {
    bytes: Vec<u8>,
    header: Option<SegmentHeader>,
    batches: Vec<(Range<usize>, BatchBegin)>,
}

impl SegmentRepairer<'_> {
    /// Repairs one segment. Returns `None`, and changes nothing, if the segment is intact or its batches are
    /// inconsistent with the adjacent segments.
    pub fn repair(
        &self,
        number: u64,
        tail: SegmentPosition,
    ) -> io::Result<Option<(RepairedSegment, Segment)>> {
        let limit = match tail {
            SegmentPosition::Active { end, .. } => end as usize,
            SegmentPosition::Followed | SegmentPosition::Last => usize::MAX,
        };
        let old = self.read(number, limit)?;
        let Some((new, end)) = self.rebuild(number, &old, tail)? else { return Ok(None) };
        let (path, known) = (self.dir.join(file_name(number)), new.len().min(limit));
        let differs = (0..known).find(|at| old.bytes.get(*at) != new.get(*at));
        let resized = (old.bytes.len() != new.len()).then(|| old.bytes.len().min(new.len()));
        let Some(offset) = differs.or(resized) else { return Ok(None) };
        // Saving the corrupt copy is best effort, so that a full disk does not prevent the repair.
        drop(disk::replace(self.disk, &self.dir.join(damaged_file_name(number)), &old.bytes));
        if let SegmentPosition::Active { .. } = tail {
            let mut file = self.disk.open(&path, OpenMode::Write)?;
            file.write_at(&new[..known], 0)?;
            if old.bytes.len() < new.len() && known < new.len() {
                file.write_at(&[0], new.len() as u64 - 1)?;
            }
            file.sync_data()?;
        } else {
            disk::replace(self.disk, &path, &new)?;
        }
        let path = self.disk.display_path(&path);
        let repaired = RepairedSegment { path, segment: number, offset: offset as u64 };
        let (size, end) = (new.len() as u64, end as u64);
        Ok(Some((repaired, Segment { size, end, is_verified: true, has_records: true })))
    }

    /// Returns whether the active segment's file was deleted or replaced, so that the writer's batches no longer reach
    /// it.
    pub fn is_file_deleted_or_replaced(
        &self,
        number: u64,
        end: u64,
        size: u64,
    ) -> io::Result<bool> {
        let path = self.dir.join(file_name(number));
        if !self.disk.exists(&path)? {
            return Ok(true);
        }
        let (file, mut last) = (self.disk.open(&path, OpenMode::Read)?, [0; BATCH_OVERHEAD]);
        file.read_at(&mut last, end.saturating_sub(BATCH_OVERHEAD as u64))?;
        Ok(end > u64::from(self.layout.first_batch_offset)
            && file.len()? == size
            && all_zero(&last))
    }

    fn read(&self, number: u64, limit: usize) -> io::Result<ReadableParts> {
        let bytes = match self.disk.read(&self.dir.join(file_name(number))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let header = SegmentHeader::decode(&bytes).filter(|header| header.segment == number);
        let salt = Salt::new(self.layout.owner, number);
        let searched = &bytes[..bytes.len().min(limit)];
        let (mut batches, mut from) = (Vec::new(), HEADER_BYTES);
        while let Some((at, begin)) = find_begin(searched, salt, from) {
            let range = at..at + begin.bytes as usize;
            from = at + 1;
            if is_intact(searched, salt, range.clone()) {
                from = range.end;
                batches.push((range, begin));
            }
        }
        Ok(ReadableParts { bytes, header, batches })
    }

    /// Returns the repaired contents of the segment and the end offset of its last batch.
    fn rebuild(
        &self,
        number: u64,
        old: &ReadableParts,
        tail: SegmentPosition,
    ) -> io::Result<Option<(Vec<u8>, usize)>> {
        let Layout { owner, segment_bytes, first_batch_offset, .. } = self.layout;
        if old.header.is_some_and(|header| header.owner != owner || header.format > FORMAT) {
            return Ok(None);
        }
        let following = match tail {
            SegmentPosition::Followed => {
                self.read(number + 1, usize::MAX)?.first_batch(first_batch_offset)
            }
            SegmentPosition::Last => None,
            SegmentPosition::Active { next_batch, .. } => Some(next_batch),
        };
        let mut first_batch = old.first_batch(first_batch_offset);
        if first_batch.is_none() && number > 0 {
            let before = self.read(number - 1, usize::MAX)?;
            first_batch = before.batches.last().map(|(_, begin)| begin.number + 1);
        }
        let later = old.batches.first().map(|(_, begin)| begin.number).or(following);
        let guessed = later.filter(|_| number > 0).unwrap_or(0).saturating_sub(1);
        let size = match tail {
            SegmentPosition::Active { size, .. } => size,
            _ => segment_bytes.max((old.bytes.len() as u64).next_multiple_of(BLOCK_BYTES)),
        };
        let first_batch = first_batch.unwrap_or(guessed);
        let made = SegmentHeader {
            format: FORMAT,
            start: first_batch_offset,
            owner,
            segment: number,
            size,
            first_batch,
        };
        Ok(self.assemble(old.header.unwrap_or(made), old, tail, following))
    }

    fn assemble(
        &self,
        header: SegmentHeader,
        old: &ReadableParts,
        tail: SegmentPosition,
        following: Option<u64>,
    ) -> Option<(Vec<u8>, usize)> {
        let mut new = vec![0; usize::try_from(header.size).ok()?];
        new.get_mut(..HEADER_BYTES)?.copy_from_slice(&header.encode());
        let (mut next, mut end, mut number) =
            (header.start as usize, header.start as usize, header.first_batch);
        for (range, begin) in &old.batches {
            self.fill(&mut new, &header, next..range.start, number..begin.number)?;
            new.get_mut(range.clone())?.copy_from_slice(&old.bytes[range.clone()]);
            (end, number) = (range.end, begin.number + 1);
            next = if begin.padded { end.next_multiple_of(BLOCK_BYTES as usize) } else { end };
        }
        // If the number of batches lost at the end is unknown, add one filler batch to signal that records may be
        // missing.
        let is_clean = old.bytes.len() == new.len() && all_zero(&old.bytes[end..]);
        let has_room = next + BATCH_OVERHEAD <= new.len();
        let unknown = number + u64::from(!is_clean && has_room);
        let numbers = number..following.unwrap_or(unknown);
        let empty = next + BATCH_OVERHEAD * numbers.clone().count();
        let until = match tail {
            _ if numbers.is_empty() => return (numbers.start == numbers.end).then_some((new, end)),
            SegmentPosition::Active { end, .. } => end as usize,
            _ if empty + RECORD_OVERHEAD <= new.len() => empty + RECORD_OVERHEAD,
            _ => empty,
        };
        self.fill(&mut new, &header, next..until, numbers)?;
        Some((new, until))
    }

    /// Fills `span` exactly with filler batches numbered `numbers`. Returns `None` if they do not fit.
    fn fill(
        &self,
        segment: &mut [u8],
        header: &SegmentHeader,
        span: Range<usize>,
        numbers: Range<u64>,
    ) -> Option<()> {
        let count = usize::try_from(numbers.end.checked_sub(numbers.start)?).ok()?;
        let mut spare = span.end.checked_sub(span.start + count.checked_mul(BATCH_OVERHEAD)?)?;
        let mut at = span.start;
        let mut put = |kind: u8, version: u8, body: &[u8]| {
            let mut record = Vec::new();
            push_record(&mut record, kind, version, body);
            header.salt().write_checksum(&mut record, at as u64);
            segment.get_mut(at..at + record.len())?.copy_from_slice(&record);
            at += record.len();
            Some(())
        };
        for number in numbers.clone() {
            let bytes = u32::try_from(BATCH_OVERHEAD + spare).ok()?;
            let padded = number + 1 == numbers.end && u64::from(header.start) == BLOCK_BYTES;
            put(BEGIN, 1, &BatchBegin { number, bytes, padded }.body())?;
            if spare > 0 {
                let body = vec![0; std::mem::take(&mut spare).checked_sub(RECORD_OVERHEAD)?];
                put(self.filler_kind, self.layout.record_version, &body)?;
            }
            put(END, 1, &[NONZERO_END_BYTE])?;
        }
        (spare == 0).then_some(())
    }
}

impl ReadableParts {
    fn first_batch(&self, start: u32) -> Option<u64> {
        let first = self.batches.first().filter(|(range, _)| range.start == start as usize);
        self.header.map(|header| header.first_batch).or(first.map(|(_, begin)| begin.number))
    }
}

fn is_intact(segment: &[u8], salt: Salt, batch: Range<usize>) -> bool {
    let mut at = batch.start + BEGIN_SIZE;
    while let Some(frame) =
        segment.get(at..batch.end).and_then(|it| salt.decode_record(it, at as u64))
    {
        at += frame.size;
        if frame.kind > MAX_KIND {
            return frame.kind == END && at == batch.end;
        }
    }
    false
}
