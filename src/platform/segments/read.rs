//! Reads durable records from a log while it is being written.

use std::path::PathBuf;

use super::driver::SharedLogState;
use super::format::{
    BEGIN, END, HEADER_BYTES, MAX_KIND, RecordFrame, SegmentHeader, all_zero, declared_size,
    file_name,
};
use super::recover::{Segment, record, verify_segment};
use super::{LogOffset, SegmentReadError, SegmentRecord};
use crate::disk::{BLOCK_BYTES, DiskFile, OpenMode};

/// Number of bytes read from the disk at a time.
const READ_AHEAD_BYTES: usize = 256 << 10;

pub fn read(
    shared: &SharedLogState,
    from: LogOffset,
    max: usize,
) -> Result<Vec<SegmentRecord>, SegmentReadError> {
    let (first, end) = {
        let view = shared.view();
        (view.first_segment(), view.end)
    };
    if from.segment < first && from != LogOffset::default() {
        return Err(SegmentReadError::Removed { segment: from.segment, oldest: first });
    }
    let mut records = Vec::new();
    let mut left = max;
    let mut at = from.max(LogOffset { segment: first, offset: 0 });
    while at < end {
        let Some(mut segment) = shared.view().segments.get(&at.segment).copied() else {
            let oldest = shared.view().first_segment();
            return Err(SegmentReadError::Removed { segment: at.segment, oldest });
        };
        if !segment.is_verified {
            segment = verify_segment(shared.disk.as_ref(), &shared.dir, at.segment, shared.owner)?;
            if let Some(known) = shared.view().segments.get_mut(&at.segment) {
                *known = segment;
            }
        }
        let mut reader = Reader::open(shared, at, segment)?;
        while let Some(found) = reader.next()? {
            left = left.saturating_sub(found.body.len());
            records.push(found);
            if left == 0 {
                return Ok(records);
            }
        }
        at = LogOffset { segment: at.segment + 1, offset: 0 };
    }
    Ok(records)
}

/// Verifies all durable records of a segment, even if it was verified before.
pub fn verify(shared: &SharedLogState, number: u64) -> Result<(), SegmentReadError> {
    let (segment, last) = {
        let view = shared.view();
        (view.segments.get(&number).copied(), view.end.segment)
    };
    match segment {
        Some(_) if number < last => {
            verify_segment(shared.disk.as_ref(), &shared.dir, number, shared.owner).map(drop)
        }
        Some(segment) => {
            let from = LogOffset { segment: number, offset: 0 };
            let mut reader = Reader::open(shared, from, segment)?;
            while reader.next()?.is_some() {}
            match reader.file.len() {
                Ok(len) if len < segment.size => Err(reader.corrupt("the file is truncated")),
                _ => Ok(()),
            }
        }
        None => Ok(()),
    }
}

struct Reader {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    header: SegmentHeader,
    /// End of the segment's last durable batch.
    end: u64,
    at: u64,
    /// Read-ahead buffer. `window[used..]` holds the bytes starting at `at`.
    window: Vec<u8>,
    used: usize,
    /// Number of the current batch, or `None` until a batch's BEGIN record has been read.
    batch: Option<u64>,
    /// Whether the next record must be a BEGIN. `None` until the first record is read.
    expects_begin: Option<bool>,
}

impl Reader {
    fn open(
        shared: &SharedLogState,
        from: LogOffset,
        segment: Segment,
    ) -> Result<Self, SegmentReadError> {
        let path = shared.dir.join(file_name(from.segment));
        let shown = shared.disk.display_path(&path);
        let io = |source| SegmentReadError::of(shown.clone(), from.segment, source);
        let file = shared.disk.open(&path, OpenMode::Read).map_err(io)?;
        let mut bytes = [0; HEADER_BYTES];
        file.read_at(&mut bytes, 0).map_err(io)?;
        let mine = |h: &SegmentHeader| h.owner == shared.owner && h.segment == from.segment;
        let Some(header) = SegmentHeader::decode(&bytes).filter(mine) else {
            let (segment, why) = (from.segment, "the header has changed");
            return Err(SegmentReadError::Corrupt { path: shown, segment, offset: 0, why });
        };
        Ok(Self {
            path: shown,
            file,
            header,
            end: segment.end,
            at: from.offset.max(header.start.into()),
            window: Vec::new(),
            used: 0,
            batch: None,
            expects_begin: None,
        })
    }

    /// Returns the next record, or `None` at the end of the segment.
    fn next(&mut self) -> Result<Option<SegmentRecord>, SegmentReadError> {
        while self.at < self.end {
            let Some((found, batch)) = self.record()? else {
                self.skip_padding()?;
                continue;
            };
            self.check_batch_sequence(found.kind, batch)?;
            self.skip(found.next.offset - found.at.offset);
            if found.kind <= MAX_KIND {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Decodes the record at `at` if it is valid. For a BEGIN, also returns the batch number.
    fn record(&mut self) -> Result<Option<(SegmentRecord, Option<u64>)>, SegmentReadError> {
        self.fill(4)?;
        match declared_size(self.rest()) {
            Some(size) if self.at + size <= self.end => self.fill(size as usize)?,
            _ => return Ok(None),
        }
        let frame = self.header.salt().decode_record(self.rest(), self.at);
        Ok(frame.map(|f| (record(self.header.segment, self.at, &f), begin_number(&f))))
    }

    /// Skips the zero padding between the end of a batch and the next block boundary.
    fn skip_padding(&mut self) -> Result<(), SegmentReadError> {
        let left = self.at.next_multiple_of(BLOCK_BYTES) - self.at;
        self.fill(left as usize)?;
        let zeros = self.rest().get(..left as usize).is_some_and(all_zero);
        if left == 0 || !zeros || self.expects_begin == Some(false) {
            return Err(self.corrupt("there is no record here, or a damaged one"));
        }
        self.expects_begin = Some(true);
        self.skip(left);
        Ok(())
    }

    /// Tracks batch boundaries, and fails if a batch or its BEGIN is missing.
    fn check_batch_sequence(
        &mut self,
        kind: u8,
        number: Option<u64>,
    ) -> Result<(), SegmentReadError> {
        match (kind, number) {
            (BEGIN, Some(number)) => {
                let follows = self.batch.is_none_or(|batch| batch + 1 == number);
                if self.expects_begin == Some(false) || !follows {
                    return Err(self.corrupt("a batch is missing before this"));
                }
                (self.batch, self.expects_begin) = (Some(number), Some(false));
            }
            (END, _) => self.expects_begin = Some(true),
            _ if self.expects_begin == Some(true) => {
                return Err(self.corrupt("a batch has no start record"));
            }
            _ => self.expects_begin = Some(false),
        }
        Ok(())
    }

    fn rest(&self) -> &[u8] {
        &self.window[self.used..]
    }

    fn skip(&mut self, bytes: u64) {
        self.at += bytes;
        self.used = self.window.len().min(self.used + bytes as usize);
    }

    /// Buffers at least `need` bytes starting at `at`, or all that remain in the segment.
    fn fill(&mut self, need: usize) -> Result<(), SegmentReadError> {
        if self.rest().len() >= need {
            return Ok(());
        }
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let mut window = vec![0; need.max(READ_AHEAD_BYTES).min(left)];
        let read = self.file.read_at(&mut window, self.at);
        let n = read.map_err(|source| SegmentReadError::Io { path: self.path.clone(), source })?;
        window.truncate(n);
        (self.window, self.used) = (window, 0);
        Ok(())
    }

    fn corrupt(&self, why: &'static str) -> SegmentReadError {
        let (path, segment, offset) = (self.path.clone(), self.header.segment, self.at);
        SegmentReadError::Corrupt { path, segment, offset, why }
    }
}

fn begin_number(frame: &RecordFrame<'_>) -> Option<u64> {
    (frame.kind == BEGIN).then(|| frame.begin().map(|begin| begin.number))?
}
