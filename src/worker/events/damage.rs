//! Repairs the event log. A reader that finds a damaged segment has it mended and continues. The scrub then removes
//! the lost trades from the coverage record, so that gap repair fetches them from other regions or the venue.

use super::{EventLog, EventLogError, Inner, codec};
use crate::coverage::{Ledger, SourceIds};
use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::IdSet;
use crate::validation::{Findings, LOCAL_SCRUB_EVERY, StoredPart, rest_after};
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::segments::{LogOffset, ReadError, Record};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Stands where events were lost. Every release skips this kind, whatever its body.
pub(super) const FILLER: u8 = codec::PROOF;
/// Between two reads of a megabyte while lost trades are looked for: live trades come first.
const READ_PAUSE: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl EventLog {
    /// Returns the damage to the event log and the coverage record, and its repairs.
    pub fn findings(&self) -> &Findings {
        &self.inner.findings
    }

    /// Verifies one segment, and mends it if it is damaged. Blocks.
    fn scrub_segment(&self, number: u64) -> Result<(), EventLogError> {
        let log = self.inner.log();
        let Err(error) = log.verify(number) else { return Ok(()) };
        if self.inner.mend(&error)? {
            return Ok(());
        }
        // A reader may have mended it, or it may have been deleted.
        Ok(log
            .verify(number)
            .inspect_err(|it| self.inner.findings.found(StoredPart::EventLog, it))?)
    }
}

impl Inner {
    /// Reads records from `from` on, past any damage. Blocks.
    pub(super) fn read(
        &self,
        from: LogOffset,
        max_bytes: usize,
    ) -> Result<Vec<Record>, EventLogError> {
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
                Err(error) if self.mend(&error)? => {}
                // Another reader has mended it, and `from` may be the offset of a record that is filler now.
                Err(ReadError::Corrupt { .. }) if !is_retry => (at.offset, is_retry) = (0, true),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns whether the error was damage that has been mended.
    fn mend(&self, error: &ReadError) -> Result<bool, EventLogError> {
        let ReadError::Corrupt { segment, path, .. } = error else { return Ok(false) };
        let mended = self.log().mend(*segment, FILLER).map_err(|source| {
            self.findings.found(StoredPart::EventLog, error);
            ReadError::Io { path: path.clone(), source }
        })?;
        if let Some(mended) = &mended {
            self.has_lost_events.store(true, Ordering::Relaxed);
            self.findings.found(StoredPart::EventLog, mended);
        }
        Ok(mended.is_some())
    }
}

/// Verifies the event log in the background, and has the trades that damage took fetched again.
pub struct EventLogScrubber {
    pub log: EventLog,
    pub ledger: Arc<Ledger>,
    pub platform: Platform,
    pub scrub_every: Duration,
}

impl EventLogScrubber {
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(async {
            tokio::join!(self.keep_scrubbing(), self.keep_refilling())
        })
        .await;
    }

    async fn keep_scrubbing(&self) {
        loop {
            let next = Instant::now() + self.scrub_every.min(LOCAL_SCRUB_EVERY);
            let segments = self.log.first_segment()..=self.log.inner.log().current_segment();
            for number in segments.rev() {
                let begun = self.platform.clock.boot();
                if let Err(error) = self.blocking(move |log| log.scrub_segment(number)).await {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot scrub the event log"
                    );
                }
                rest_after(self.platform.clock.boot() - begun).await;
            }
            sleep_until(next).await;
        }
    }

    async fn keep_refilling(&self) {
        let (findings, has_lost) = (self.log.findings(), &self.log.inner.has_lost_events);
        let (mut lost, mut is_listed) = (SourceIds::new(), false);
        loop {
            let is_damaged = findings.damage(StoredPart::EventLog).is_some();
            if has_lost.swap(false, Ordering::Relaxed) || is_damaged && !is_listed {
                let Ok(absent) = self.absent_trades().await else {
                    has_lost.store(true, Ordering::Relaxed);
                    sleep(30 * RETRY_INTERVAL).await; // The scrub logs the cause.
                    continue;
                };
                self.ledger.forget(&absent);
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
                findings
                    .repaired(StoredPart::EventLog, "set the damage aside and refilled its trades");
                is_listed = false;
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns the ids that the coverage record claims and the log does not have.
    async fn absent_trades(&self) -> Result<SourceIds, EventLogError> {
        let sources = self.ledger.first_received().into_keys();
        let mut absent: SourceIds =
            sources.map(|it| (it.clone(), self.ledger.retained(&it))).collect();
        let (mut at, end) = (LogOffset::default(), self.log.status().end);
        while at < end {
            let from = at.max(LogOffset { segment: self.log.first_segment(), offset: 0 });
            let (events, next) = self.blocking(move |log| log.read(from)).await?;
            for event in events {
                if let FeedEvent::Trade(trade, _) = event {
                    absent.get_mut(&trade.source).map(|ids| ids.remove(trade.id));
                }
            }
            at = if next == from { end } else { next };
            sleep(READ_PAUSE).await;
        }
        for (source, last) in self.blocking(EventLog::complete_after).await? {
            absent.entry(source).and_modify(|ids| *ids = ids.without(&IdSet::span(0, last)));
        }
        Ok(absent)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EventLog) -> Result<T, EventLogError> + Send + 'static,
    ) -> Result<T, EventLogError> {
        let (log, (done, result)) = (self.log.clone(), oneshot::channel());
        self.platform.spawn.blocking(Box::new(move || drop(done.send(work(&log))))).await;
        result
            .await
            .unwrap_or_else(|_| Err(EventLogError::Failed(std::io::ErrorKind::Interrupted.into())))
    }
}
