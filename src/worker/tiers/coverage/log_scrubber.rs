//! Background verification of the event log, and recovery of trades lost to corruption.

use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::run_blocking;
use crate::storage::event_log::{EventLog, EventLogError};
use crate::storage::findings::StoredPart;
use crate::storage::scrub_pace::{LOCAL_SCRUB_EVERY, ScrubKey, ScrubPass};
use crate::supervisor::BackgroundTask;
use crate::tiers::ledger::Ledger;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::segments::LogOffset;
use cryptorun_platform::{Platform, boxed};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Verifies the event log in the background, and marks corrupted trades as missing so that they are refetched.
pub struct EventLogScrubber {
    pub log: EventLog,
    pub ledger: Arc<Ledger>,
    pub platform: Platform,
    pub scrub_every: Duration,
}

impl EventLogScrubber {
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(async { tokio::join!(self.scrub_loop(), self.refill_loop()) })
            .await;
    }

    async fn scrub_loop(&self) {
        let mut pass = ScrubPass::resume(&self.platform, "events").await;
        loop {
            let next = Instant::now() + self.scrub_every.min(LOCAL_SCRUB_EVERY);
            for number in self.log.segment_numbers().rev() {
                let scrub = || self.run_blocking(move |log| log.scrub_segment(number));
                let scrub = self.log.tasks().retry(BackgroundTask::EventLogScrub, scrub);
                pass.step(ScrubKey::new("segment", number, 0), scrub).await;
            }
            pass.finish().await;
            sleep_until(next).await;
        }
    }

    async fn refill_loop(&self) {
        let (findings, has_lost) = (self.log.findings(), self.log.has_lost_events());
        let (mut lost, mut is_listed) = (SourceIds::new(), false);
        loop {
            let is_damaged = findings.damage(StoredPart::EventLog).is_some();
            if has_lost.swap(false, Ordering::Relaxed) || is_damaged && !is_listed {
                let Ok(absent) = self.absent_trades().await else {
                    has_lost.store(true, Ordering::Relaxed);
                    sleep(30 * RETRY_INTERVAL).await; // `scrub_loop` reports an unreadable log.
                    continue;
                };
                self.ledger.mark_not_received(&absent);
                absent
                    .into_iter()
                    .for_each(|(source, ids)| lost.entry(source).or_default().insert_all(&ids));
                is_listed = is_damaged;
            }
            lost.retain(|source, ids| {
                *ids = ids.within(&self.ledger.missing(source)).without(&self.ledger.lost(source));
                !ids.is_empty()
            });
            if !is_damaged {
                findings.changed().await;
            } else if lost.is_empty() && !has_lost.load(Ordering::Relaxed) {
                findings.record_repair(
                    StoredPart::EventLog,
                    "set the damage aside and refilled its trades",
                );
                is_listed = false;
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns the ids that the ledger lists as retained but the event log does not contain.
    async fn absent_trades(&self) -> Result<SourceIds, EventLogError> {
        let sources = self.ledger.recording_starts().into_keys();
        let mut absent: SourceIds =
            sources.map(|it| (it.clone(), self.ledger.retained(&it))).collect();
        let (mut at, end) = (LogOffset::default(), self.log.status().end);
        while at < end {
            let from = at.max(LogOffset { segment: self.log.first_segment(), offset: 0 });
            let (events, next) = self.run_blocking(move |log| log.read(from)).await?;
            for event in events {
                if let FeedEvent::Trade(trade, _) = event {
                    absent.get_mut(&trade.source).map(|ids| ids.remove(trade.id));
                }
            }
            at = if next == from { end } else { next };
            sleep(READ_PAUSE).await;
        }
        for (source, last) in self.run_blocking(EventLog::retained_after_ids).await? {
            absent
                .entry(source)
                .and_modify(|ids| *ids = ids.without(&IdSet::span(TradeId::ZERO, last)));
        }
        Ok(absent)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EventLog) -> Result<T, EventLogError> + Send + 'static,
    ) -> Result<T, EventLogError> {
        let log = self.log.clone();
        let done = run_blocking(&*self.platform.spawn, move || work(&log)).await;
        done.ok_or_else(|| EventLogError::Failed(std::io::ErrorKind::Interrupted.into()))?
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Pause between 1 MB reads while searching for lost trades, so that live trades have priority.
const READ_PAUSE: Duration = Duration::from_millis(10);
