//! Recovers a log that has lost entries to damage, and rewrites it from memory.
//!
//! Lost records are restored from the store, which verifies them against the hash chain. A sink that loses more is no
//! worse off than one that lost its disk: it replicates from other regions, and the cluster's directives restore its
//! fence and cuts.

use super::{
    ChainEntry, FILLER, LogError, MemoryState, NewRecord, Origin, RECORD, RecordLog, encode_entry,
};
use crate::storage::fenced_log::journal::Timestamp;
use crate::storage::fenced_log::record::decode_header;
use crate::storage::fenced_log::start::LogStart;
use bytes::Bytes;
use cryptorun_platform::segments::{LogOffset, SegmentReadError};

/// Returns some of the store's intact records after a sequence number, oldest first.
pub type StoredRecords<'a> = &'a dyn Fn(u64) -> Vec<Vec<u8>>;

impl RecordLog {
    /// Returns whether entries were missing from the log's files when the log was opened.
    pub fn was_incomplete(&self) -> bool {
        self.memory().is_incomplete
    }

    /// Verifies every segment and repairs the damaged ones. Returns the first damage found. Blocks.
    pub fn scrub(&self) -> Result<Option<String>, LogError> {
        let mut damage = None;
        for number in self.log.first_segment()..=self.log.current_segment() {
            match self.log.verify(number) {
                Err(error @ SegmentReadError::Corrupt { segment, .. }) => {
                    // The segment may have been deleted in the meantime.
                    if segment >= self.log.first_segment() {
                        damage.get_or_insert(error.to_string());
                        self.log.repair(segment, FILLER)?;
                    }
                }
                verified => verified?,
            }
        }
        Ok(damage)
    }

    /// Appends the intact records at the chain's end to the log again, and returns a [`LogStart`] that points to these intact copies.
    /// No other record may be appended meanwhile.
    pub async fn rewrite(&self) -> Result<LogStart, LogError> {
        // If a crash occurs before the new `LogStart` is saved, this padding entry makes the replay treat the log as
        // damaged and skip the repeated records.
        self.log.append(FILLER, |_| {}, None);
        let entries = self.load_entries_after(0);
        {
            let mut memory = self.memory();
            let lost = memory.entries.len() - entries.len();
            memory.forget_oldest(lost);
        }
        let start = self.next_start().await?;
        for entry in &entries {
            self.log.wait_for_capacity().await;
            self.log.append(RECORD, |out| encode_entry(out, entry), None);
        }
        self.log.flush().await?;
        Ok(LogStart { from: start.journal_from, ..start })
    }

    /// Makes the log begin at the [`LogStart`] returned by [`RecordLog::rewrite`], which must already be saved durably.
    pub fn finish_rewrite(&self, start: &LogStart) {
        let mut memory = self.memory();
        (memory.replay_from, memory.journal_from, memory.is_incomplete) =
            (start.from, start.journal_from, false);
        memory.entries.iter_mut().for_each(|entry| entry.log_offset = start.from);
    }
}

impl MemoryState {
    /// Adds a record to the chain, tolerating lost or repeated entries before it.
    pub(super) fn push_recovered(&mut self, mut entry: ChainEntry) {
        let ChainEntry { position, header, .. } = entry;
        if position.seq <= self.base.seq || self.position_at(position.seq) == Some(position) {
            return;
        }
        self.highest_token = self.highest_token.max(header.token);
        let follows = self.position_at(header.prev.seq) == Some(header.prev);
        self.cut(header.prev.seq);
        entry.total_rows = self.rows() + u64::from(header.rows);
        if follows {
            self.push(entry);
            self.trim();
        } else {
            self.cut(0);
            (self.base, self.base_rows, self.base_header) =
                (position, entry.total_rows, Some(header));
        }
    }

    /// Extends the chain with the store's records, up to sequence number `to`. Returns whether any were added.
    pub(super) fn fill_from_store(
        &mut self,
        stored: StoredRecords<'_>,
        to: u64,
        log_offset: LogOffset,
    ) -> bool {
        let before = self.end();
        while self.end().seq < to {
            let end = self.end();
            for bytes in stored(end.seq).into_iter().map(Bytes::from) {
                let Ok(header) = decode_header(&bytes) else { break };
                let is_fork = header.prev.seq == self.end().seq && header.prev != self.end();
                if is_fork || header.seq() > to {
                    break;
                }
                let (origin, at) = (Origin::Replicated, Timestamp::default());
                let draft = NewRecord { bytes, origin, presented_token: header.token, at };
                self.push_recovered(ChainEntry::new(draft, header, 0, log_offset));
            }
            if self.end() == end {
                break;
            }
        }
        self.end() != before
    }
}
