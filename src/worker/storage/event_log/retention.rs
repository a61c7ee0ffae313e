//! The event log's retention: decides which segments are deleted, and when.

use super::{Inner, codec, lock};
use crate::supervisor::BackgroundTask;
use cryptorun_platform::segments::{LogOffset, SegmentedLog, WriterMode};
use std::sync::Arc;
use std::time::Duration;

impl Inner {
    /// Returns the unacknowledged bytes of the slowest consumer, and the end of the log.
    pub(super) fn backlog(&self) -> (u64, LogOffset) {
        let log = self.log();
        let end = log.end();
        let oldest = lock(&self.summary).acknowledged.values().min().copied().unwrap_or_default();
        (self.bytes_from(oldest, &log), end)
    }

    pub(super) fn bytes_from(&self, at: LogOffset, log: &SegmentedLog) -> u64 {
        let (end, first) = (log.end(), LogOffset { segment: log.first_segment(), offset: 0 });
        let at = at.max(first);
        let segments = end.segment.saturating_sub(at.segment);
        let whole = segments.saturating_mul(self.settings.segment_bytes).saturating_add(end.offset);
        whole.saturating_sub(at.offset)
    }

    /// Frees space by making the consumers that lag by more than half the size limit skip their oldest events. Does
    /// nothing if all consumers lag that far. Returns whether any consumer was moved.
    pub(super) fn skip_lagging_consumers(self: &Arc<Self>) -> bool {
        let log = self.log();
        let (end, half) = (log.end(), self.settings.bytes_max / 2);
        let segments = half.saturating_sub(end.offset) / self.settings.segment_bytes.max(1);
        let from = LogOffset { segment: end.segment.saturating_sub(segments), offset: 0 };
        let behind: Vec<String> = {
            let summary = lock(&self.summary);
            let behind =
                summary.acknowledged.iter().filter(|(_, at)| self.bytes_from(**at, &log) > half);
            let behind: Vec<_> = behind.map(|(name, _)| name.clone()).collect();
            if behind.len() == summary.acknowledged.len() {
                return false;
            }
            behind
        };
        for name in &behind {
            self.record_skip(name, from);
            if let Some(at) = lock(&self.summary).acknowledged.get_mut(name) {
                *at = from.max(*at);
            }
            let fill = |to: &mut Vec<u8>| codec::write_acknowledged(name, from, to);
            log.append(codec::ACKNOWLEDGED, fill, None);
        }
        self.delete_acknowledged(Duration::ZERO);
        !behind.is_empty()
    }

    /// Starts to delete the segments before [`Self::first_kept`]. A deletion syncs the folder, so it runs on a thread
    /// if the log's writer does: a hung disk must not stop the caller's runtime.
    pub(super) fn delete_acknowledged(self: &Arc<Self>, keep: Duration) {
        self.space_freed.notify_waiters();
        let Some(kept) = self.first_kept(&self.log(), keep) else {
            return self.tasks.succeeded(BackgroundTask::EventLogRetention);
        };
        match &mut *lock(&self.deleting_below) {
            Some(below) => {
                *below = kept.max(*below);
                return;
            }
            idle => *idle = Some(kept),
        }
        let (inner, thread) = (Arc::clone(self), std::thread::Builder::new());
        let is_started = matches!((self.make_writer_mode)(), WriterMode::Thread)
            && thread.name("retention".to_owned()).spawn(move || inner.delete_below(kept)).is_ok();
        if !is_started {
            self.delete_below(kept);
        }
    }

    /// Returns the oldest segment to keep, if there are older ones. Fully acknowledged segments go, oldest first, while
    /// they are older than `keep` or the log uses more than half the size limit.
    fn first_kept(&self, log: &SegmentedLog, keep: Duration) -> Option<u64> {
        let done = lock(&self.summary).acknowledged.values().min().copied()?;
        let (first, end) = (log.first_segment(), log.current_segment());
        let segments_max = self.settings.bytes_max / 2 / self.settings.segment_bytes.max(1);
        let now = self.clock.wall();
        let kept = lock(&self.segment_starts).first_kept(
            first,
            done.segment,
            end,
            segments_max,
            keep,
            now,
        );
        (kept > first).then_some(kept)
    }

    /// Deletes the segments before `kept`, and those whose deletion is requested in the meantime. Blocks.
    fn delete_below(&self, mut kept: u64) {
        loop {
            // After a failure, the next acknowledgement tries again.
            if self
                .tasks
                .record(BackgroundTask::EventLogRetention, self.log().remove_segments_below(kept))
                .is_some()
            {
                lock(&self.segment_starts).forget_below(kept);
            }
            let mut requested = lock(&self.deleting_below);
            *requested = requested.filter(|below| *below > kept);
            let Some(next) = *requested else { return };
            kept = next;
        }
    }

    /// Counts and logs the unprocessed bytes that a consumer is about to skip by moving to `to`.
    pub(super) fn record_skip(&self, name: &str, to: LogOffset) {
        let (log, at) = (self.log(), lock(&self.summary).acknowledged.get(name).copied());
        let needed = self.bytes_from(at.unwrap_or(to), &log);
        let bytes = needed.saturating_sub(self.bytes_from(to, &log));
        *lock(&self.status).skipped_bytes.entry(name.to_owned()).or_default() += bytes;
        tracing::error!(
            consumer = name,
            bytes,
            "consumer is too far behind; the event log skips its oldest events"
        );
    }
}
