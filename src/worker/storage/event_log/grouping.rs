//! Appends the feeds' events to the log in groups.
//!
//! A sync writes a whole block, and a calm market delivers 200 bytes at a time. So events wait in memory for up to a
//! second, if a restart would fetch them again: it continues after the last stored trade of each source.
//!
//! Invariant: only [`FeedObserver::on_received`] gets an event before it is durable. Consumers, and so candles, tables
//! and brokers, read synced events alone.

use super::{EventLog, EventLogError, lock};
use crate::ingest::feed::{Fact, FeedEvent, Via};
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The interval between syncs of events that can wait. It is just below the shortest production interval between
/// renewals, so that they need no sync of their own to check the disk.
pub const GROUP_INTERVAL: Duration = Duration::from_millis(950);
/// The events of this first part of a minute are synced at once, because they close and prove the minute before.
const AWAITED_US: Micros = Micros(1_200_000);
/// A group of this size is synced at once.
pub(super) const GROUP_EVENTS_MAX: usize = 8_192;
/// The minimum interval between two reads of the channel when few events arrive. It is shorter than the time between two
/// reads of a venue's socket, so the events of one read are taken together and at once.
const MIN_RECEIVE_INTERVAL: Duration = Duration::from_millis(10);

/// Gets each event twice, in this order.
pub trait FeedObserver {
    /// The events may not be durable yet, so they must only change memory.
    fn on_received(&self, events: &[FeedEvent]);
    fn on_durable(&self, events: &[FeedEvent], bytes: u64);
}

/// While this exists, events are synced as they arrive, because a live reader waits for them.
pub struct PromptSyncs {
    _count: Arc<()>,
}

impl EventLog {
    pub fn sync_promptly(&self) -> PromptSyncs {
        PromptSyncs { _count: Arc::clone(&self.inner.live_readers) }
    }

    fn can_delay(&self, events: &[FeedEvent]) -> bool {
        let summary = lock(&self.inner.summary);
        let is_awaited = |at_us: Micros| at_us % Micros::MINUTE < AWAITED_US;
        let can_wait = |event: &FeedEvent| match event {
            FeedEvent::Trade(trade, Via::Feed) => {
                !is_awaited(trade.at_us) && summary.resume_points.contains_key(&trade.source)
            }
            FeedEvent::Watermark { at_us, .. } => !is_awaited(*at_us),
            FeedEvent::Evidence { fact: Fact::Latest(_), .. } => true,
            _ => false,
        };
        Arc::strong_count(&self.inner.live_readers) == 1 && events.iter().all(can_wait)
    }
}

/// Appends a feed's events to the log until the feed ends. No event waits once `stopping` is cancelled.
pub async fn append_feed(
    log: &EventLog,
    events: &mut mpsc::Receiver<FeedEvent>,
    observer: &(dyn FeedObserver + Sync),
    stopping: &CancellationToken,
) -> Result<(), EventLogError> {
    let (mut group, mut new, mut sync_at) = (Vec::new(), Vec::new(), Instant::now());
    loop {
        let has_ended = tokio::select! {
            biased;
            count = events.recv_many(&mut new, GROUP_EVENTS_MAX) => count == 0,
            _ = stopping.run_until_cancelled(sleep_until(sync_at)), if !group.is_empty() => false,
        };
        let (now, is_behind) = (Instant::now(), new.len() >= GROUP_EVENTS_MAX / 8);
        if log.can_delay(&new) {
            observer.on_received(&new);
            group.append(&mut new);
        }
        let is_due = now >= sync_at || group.len() >= GROUP_EVENTS_MAX || stopping.is_cancelled();
        if is_due || has_ended || !new.is_empty() {
            keep_last_watermarks(&mut group);
            let observed = group.len();
            group.append(&mut new);
            let bytes = log.append(&group).await?;
            observer.on_received(&group[observed..]);
            observer.on_durable(&group, bytes);
            group.clear();
            sync_at = now + GROUP_INTERVAL;
        }
        if has_ended {
            return Ok(());
        }
        match is_behind {
            // Renewals share this thread.
            true => tokio::task::yield_now().await,
            false => sleep_until(now + MIN_RECEIVE_INTERVAL).await,
        }
    }
}

/// Removes the watermarks that a later one of the same source replaces.
fn keep_last_watermarks(group: &mut Vec<FeedEvent>) {
    let mut seen = BTreeSet::new();
    group.reverse();
    group.retain(
        |it| !matches!(it, FeedEvent::Watermark { source, .. } if !seen.insert(source.clone())),
    );
    group.reverse();
}
