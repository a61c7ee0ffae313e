//! Scrubs a scope's store, log and forks, and repairs them from the cheapest intact source.
//!
//! A store is repaired from its own rows if they allow it. Otherwise it is rebuilt from the log, from another region,
//! or, if no other region keeps the scope, from the rows that can still be read.

use crate::replication::peers::FetchError;
use crate::replication::protocol::{self, ROWS, RowsRequest};
use crate::scope::validation::{PeerRegions, Validator};
use crate::storage::fenced_log::fence::{Sink, SinkError};
use crate::storage::fenced_log::store::{ExaminedTo, StepResult, StoreFault};
use crate::storage::findings::StoredPart;
use crate::storage::scrub_pace::{LOCAL_SCRUB_EVERY, ScrubPass};
use crate::supervisor::BackgroundTask;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::Platform;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::boxed;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Timeout for a page of rows, and for the log to reach the position of the copied rows.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Scrubber {
    pub sink: Sink,
    pub peers: PeerRegions,
    pub validator: Option<Arc<dyn Validator>>,
    pub platform: Platform,
    pub scrub_every: Duration,
}

impl Scrubber {
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        let work = async { tokio::join!(self.scrub_loop(), self.retry_rejected_records()) };
        stop.run_until_cancelled(work).await;
    }

    /// Retries the records that the store rejected. A replica would otherwise retry only when the next record arrives.
    async fn retry_rejected_records(&self) {
        let mut view = self.sink.watch();
        while view.wait_for(|view| view.degraded.is_some()).await.is_ok() {
            sleep(RETRY_INTERVAL).await;
            drop(self.sink.ensure_stored().await); // The error can be ignored here, because the sink marks itself as degraded.
        }
    }

    async fn scrub_loop(&self) {
        let (findings, mut view, mut retries) = (self.sink.findings(), self.sink.watch(), 0);
        let is_damaged = || {
            let parts = [StoredPart::Store, StoredPart::BatchLog, StoredPart::Fork];
            parts.into_iter().any(|part| findings.damage(part).is_some())
        };
        // A store may reject records because of damage that no read has detected.
        let is_rejecting = || self.sink.store_failure().is_some();
        let mut pass =
            ScrubPass::resume(&self.platform, &format!("{}-store", self.sink.scope())).await;
        let (mut due, mut was_rejecting) = (pass.due(), false);
        loop {
            if is_damaged() || is_rejecting() && !was_rejecting {
                self.sink.tasks().record(BackgroundTask::StoreScrub, self.sink.scrub_log().await);
                self.log_failure(self.scrub_store().await);
            } else if Instant::now() >= due {
                self.scrub_step(&mut pass).await;
                due = match (
                    self.sink.tasks().retry_delay(BackgroundTask::StoreScrub),
                    pass.position(),
                ) {
                    (Some(delay), _) => Instant::now() + delay,
                    (None, Some(_)) => pass.due(),
                    (None, None) => {
                        pass.due().max(Instant::now() + self.scrub_every.min(LOCAL_SCRUB_EVERY))
                    }
                };
            } else {
                tokio::select! {
                    () = sleep_until(due) => {}
                    () = findings.changed() => {}
                    _ = view.changed() => {}
                }
                continue;
            }
            was_rejecting = is_rejecting();
            retries = if is_damaged() {
                sleep(exponential_delay(RETRY_INTERVAL, retries, RETRY_INTERVAL_MAX)).await;
                retries.saturating_add(1)
            } else {
                0
            };
        }
    }

    /// Checks the next range of the store. A pass begins with the log, whose size is bounded.
    async fn scrub_step(&self, pass: &mut ScrubPass<ExaminedTo>) {
        let (begun, from) = (self.platform.clock.boot(), pass.position().cloned());
        let step = async {
            if from.is_none() {
                self.sink.scrub_log().await?;
            }
            self.sink.examine_range(from.unwrap_or_default()).await
        };
        let Some(result) = self.sink.tasks().record(BackgroundTask::StoreScrub, step.await) else {
            return;
        };
        let (work, mut next) = (self.platform.clock.boot() - begun, None);
        match result {
            StepResult::Reached(position) => next = Some(position),
            StepResult::Intact => {}
            StepResult::Damaged(_) => self.log_failure(self.scrub_store().await),
        }
        pass.advance(next, work).await;
    }

    /// Logs a failed repair. The check `storage` fails until a later one succeeds.
    fn log_failure(&self, result: Result<(), FetchError>) {
        if let Err(error) = result {
            tracing::warn!(scope = %self.sink.scope(), error = error.to_string(), "cannot repair the copy yet");
        }
    }

    /// Checks the whole store at once, and repairs it.
    async fn scrub_store(&self) -> Result<(), FetchError> {
        let findings = self.sink.findings();
        let was_reported = findings.damage(StoredPart::Store).is_some();
        let Some(mut fault) = self.sink.examine_store().await? else {
            // The check found no damage through its own fresh SQLite connection. Rebuild the store anyway if the
            // connection in use has reported damage.
            return if was_reported { self.rebuild().await } else { Ok(()) };
        };
        findings.found(StoredPart::Store, fault.cause());
        if let (StoreFault::Tables(_), Some(validator)) = (&fault, &self.validator)
            && validator.restore_rows().await
        {
            match self.sink.examine_store().await? {
                Some(remaining) => fault = remaining,
                None => {
                    findings.record_repair(StoredPart::Store, "restored rows from the tables");
                    return Ok(());
                }
            }
        }
        match self.sink.repair_store(fault).await {
            Err(SinkError::Store(error)) if error.is_damage() => self.rebuild().await,
            repaired => Ok(repaired?),
        }
    }

    async fn rebuild(&self) -> Result<(), FetchError> {
        let rebuilt = self.rebuild_from_any_source().await;
        self.sink.drop_replacement().await;
        rebuilt
    }

    async fn rebuild_from_any_source(&self) -> Result<(), FetchError> {
        let replacement = self.sink.replace_store().await?;
        let Err(error) = replacement.finish("rebuilt from the log".to_owned()).await else {
            return Ok(());
        };
        let mut causes = vec![error.to_string()];
        for region in self.peers.reachable() {
            match self.copy_from(&region).await {
                Ok(()) => return Ok(()),
                Err(error) => causes.push(format!("{region}: {error}")),
            }
        }
        if self.peers.count() != Some(0) {
            let text = format!("no other region has supplied the store: {}", causes.join("; "));
            return Err(FetchError::NoSource(text));
        }
        let replacement = self.sink.replace_store().await?;
        replacement.salvage().await?;
        Ok(replacement.finish("rebuilt from its readable rows".to_owned()).await?)
    }

    async fn copy_from(&self, region: &RegionName) -> Result<(), FetchError> {
        let (scope, mut copy) = (self.sink.scope(), None);
        let replacement = self.sink.replace_store().await?;
        let at = loop {
            let is_first = copy.is_none();
            let request = RowsRequest { scope: scope.clone(), copy };
            let (_, page) =
                self.peers.regions.request(scope, region, ROWS, request, COPY_TIMEOUT).await?;
            let (head, _, rows) = protocol::decode_page(page)?;
            replacement.stage(rows, is_first).await?;
            match head.next {
                Some(cursor) => copy = Some((head.copy, cursor)),
                None => break head.at,
            }
        };
        replacement.install_staged(at).await?;
        let mut view = self.sink.watch();
        drop(timeout(COPY_TIMEOUT, view.wait_for(|view| view.end.seq >= at.seq)).await);
        Ok(replacement.finish(format!("copied from {region}")).await?)
    }
}
