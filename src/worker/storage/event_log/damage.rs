//! Repairs the event log. A reader that finds a damaged segment repairs it and continues. The periodic scrub then
//! removes the lost trades from the record of received trade ids, so that they are fetched again from other regions or
//! the venue.

use super::{EventLog, EventLogError, Inner, codec};
use crate::storage::findings::{Findings, StoredPart};
use crate::supervisor::TaskHealth;
use cryptorun_platform::segments::{LogOffset, SegmentReadError, SegmentRecord};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

/// The record kind that is written over lost events as padding. Every release skips records of this kind, whatever
/// their body.
pub(super) const FILLER: u8 = codec::DISK_PROBE;

impl EventLog {
    /// Returns the known damage to the event log and to `coverage.json`, and the counts of repairs.
    pub fn findings(&self) -> &Findings {
        &self.inner.findings
    }

    pub fn tasks(&self) -> &TaskHealth {
        &self.inner.tasks
    }

    /// Returns the numbers of the segments that exist.
    pub(crate) fn segment_numbers(&self) -> RangeInclusive<u64> {
        self.first_segment()..=self.inner.log().current_segment()
    }

    /// Returns the flag that is set whenever a segment repair loses events.
    pub(crate) fn has_lost_events(&self) -> &AtomicBool {
        &self.inner.has_lost_events
    }

    /// Verifies one segment, and repairs it if it is damaged. Blocks.
    pub(crate) fn scrub_segment(&self, number: u64) -> Result<(), EventLogError> {
        let log = self.inner.log();
        let Err(error) = log.verify(number) else { return Ok(()) };
        if self.inner.repair_segment(&error)? {
            return Ok(());
        }
        // In the meantime, a reader may have repaired the segment, or the segment may have been deleted.
        Ok(log
            .verify(number)
            .inspect_err(|it| self.inner.findings.found(StoredPart::EventLog, it))?)
    }
}

impl Inner {
    /// Reads records starting at `from`, repairing and skipping any damage. Blocks.
    pub(super) fn read(
        &self,
        from: LogOffset,
        max_bytes: usize,
    ) -> Result<Vec<SegmentRecord>, EventLogError> {
        let (log, mut at, mut is_retry) = (self.log(), from, false);
        loop {
            match log.read(at, max_bytes) {
                Ok(mut records) => match records.last() {
                    Some(last) if last.at < from => at = last.next,
                    _ => {
                        records.retain(|record| record.at >= from);
                        return Ok(records);
                    }
                },
                Err(error) if self.repair_segment(&error)? => {}
                // Another reader has repaired the segment, so `from` may now point into the padding that replaced the
                // lost events. Retry from the segment's start.
                Err(SegmentReadError::Corrupt { .. }) if !is_retry => {
                    (at.offset, is_retry) = (0, true)
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Repairs the segment if `error` reports damage. Returns whether it was repaired.
    fn repair_segment(&self, error: &SegmentReadError) -> Result<bool, EventLogError> {
        let SegmentReadError::Corrupt { segment, path, .. } = error else { return Ok(false) };
        let repaired = self.log().repair(*segment, FILLER).map_err(|source| {
            self.findings.found(StoredPart::EventLog, error);
            SegmentReadError::Io { path: path.clone(), source }
        })?;
        if let Some(repaired) = &repaired {
            self.has_lost_events.store(true, Ordering::Relaxed);
            self.findings.found(StoredPart::EventLog, repaired);
        }
        Ok(repaired.is_some())
    }
}
