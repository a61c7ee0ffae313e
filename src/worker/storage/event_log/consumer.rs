//! A reader of the event log with a durable position.

use super::unconfirmed::UnconfirmedTrades;
use super::{EventLog, EventLogError, LoggedEvent, codec, decode_event, lock};
use crate::ingest::ids::SourceIds;
use crate::ingest::model::Trade;
use crate::supervisor::TaskHealth;
use cryptorun_platform::boxed;
use cryptorun_platform::segments::LogOffset;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between reads by a consumer that is caught up, because each read opens a file and wakes a
/// scope's task. Before a lease holder writes a batch, it reads all pending events regardless of this interval.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(250);

/// Reads events in order, starting at its last acknowledged position.
pub struct Consumer {
    event_log: EventLog,
    name: String,
    at: LogOffset,
    /// The earliest time for the next read in [`Consumer::next`].
    next_read_at: Instant,
    /// The trades that this consumer has read and that the lease holder in another region is expected to write.
    unconfirmed: UnconfirmedTrades,
}

impl Consumer {
    pub(super) fn new(event_log: EventLog, name: &str, at: LogOffset) -> Self {
        let (name, unconfirmed) = (name.to_owned(), UnconfirmedTrades::default());
        Self { event_log, name, at, next_read_at: Instant::now(), unconfirmed }
    }

    pub fn tasks(&self) -> &TaskHealth {
        self.event_log.tasks()
    }

    /// Returns the next events, up to about `max_bytes`. Waits if there are none.
    #[boxed]
    pub async fn next(&mut self, max_bytes: usize) -> Result<Vec<LoggedEvent>, EventLogError> {
        let inner = self.event_log.inner.clone();
        loop {
            tokio::time::sleep_until(self.next_read_at).await;
            let grown = inner.events_appended.notified();
            let begun = self.at;
            let found = self.poll(max_bytes)?;
            if !found.is_empty() {
                let is_behind = self.at.segment > begun.segment
                    || self.at.offset - begun.offset >= max_bytes as u64;
                self.next_read_at =
                    Instant::now() + if is_behind { Duration::ZERO } else { MIN_READ_INTERVAL };
                return Ok(found);
            }
            grown.await;
        }
    }

    /// Lets the next call of [`Consumer::next`] return as soon as there is an event.
    pub fn skip_pause(&mut self) {
        self.next_read_at = Instant::now();
    }

    /// Like [`Consumer::next`], but does not wait for events. Blocks on the disk read.
    pub fn poll(&mut self, max_bytes: usize) -> Result<Vec<LoggedEvent>, EventLogError> {
        loop {
            let kept = lock(&self.event_log.inner.summary).acknowledged.get(&self.name).copied();
            self.at = self.at.max(kept.unwrap_or_default()); // If this consumer lagged too far, the log has moved its acknowledged position forward, so continue from there.
            let records = self.event_log.inner.read(self.at, max_bytes)?;
            let Some(last) = records.last() else { return Ok(Vec::new()) };
            self.at = last.next;
            let mut events = Vec::new();
            for record in &records {
                let next_offset = record.next;
                events
                    .extend(decode_event(record)?.map(|event| LoggedEvent { event, next_offset }));
            }
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    /// Acknowledges that all events before `next` are stored elsewhere. This becomes durable with the next sync, so a
    /// crash may lose the latest acknowledgements.
    pub fn acknowledge(&self, next: LogOffset) {
        let inner = &self.event_log.inner;
        {
            let mut summary = lock(&inner.summary);
            let Some(at) = summary.acknowledged.get_mut(&self.name) else { return };
            if *at >= next {
                return;
            }
            *at = next;
        }
        let fill = |to: &mut Vec<u8>| codec::write_acknowledged(&self.name, next, to);
        inner.log().append(codec::ACKNOWLEDGED, fill, None);
        inner.delete_acknowledged(inner.settings.retention);
        inner.log_level_change();
    }

    /// Remembers the trades that were just read and that another region is expected to write.
    pub fn track_unconfirmed<'a>(&mut self, trades: impl Iterator<Item = &'a Trade>) {
        self.unconfirmed.add(self.at, trades);
    }

    /// Acknowledges the events whose trades are all among the `stored` ids.
    pub fn confirm(&mut self, stored: &SourceIds) {
        if let Some(position) = self.unconfirmed.confirm(stored) {
            self.acknowledge(position);
        }
        // Give up on old trades that no lease holder has written, so that they cannot fill the log and stop the feeds.
        // They are still reported as missing from the scope.
        let inner = &self.event_log.inner;
        let is_too_old = |at| inner.bytes_from(at, &inner.log()) > inner.settings.bytes_max / 2;
        if let Some(position) = self.unconfirmed.drop_too_old(is_too_old) {
            inner.record_skip(&self.name, position);
            self.acknowledge(position);
        }
    }

    /// Returns to the last acknowledged position, so that a new holder reads all unacknowledged events again.
    pub fn rewind(&mut self) {
        self.unconfirmed = UnconfirmedTrades::default();
        let summary = lock(&self.event_log.inner.summary);
        self.at = summary.acknowledged.get(&self.name).copied().unwrap_or_default();
    }

    pub fn position(&self) -> LogOffset {
        self.at
    }
}
