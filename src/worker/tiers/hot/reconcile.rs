//! Anti-entropy for the hot tier: compares the event logs of each pair of regions, periodically and on demand.
//!
//! Missing ids are reported to the ledger, and conflicting trades are resolved. Live replication relies on the ids that
//! each region believes it has; this comparison reads the logs on disk.

mod conflict;
mod digest;
mod session;
#[cfg(test)]
mod tests;

use super::{HotTier, POLL_INTERVAL};
use crate::ingest::model::{IdRange, Source, Trade};
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::lock;
use cryptorun_platform::net::Duplex;
use session::{CompareError, CompareSession};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use conflict::ConflictPolicy;
pub use session::CompareProgress;

/// Time between comparisons with the same region, whichever side started the last one.
pub const COMPARISON_INTERVAL: Duration = Duration::from_secs(4 * 60 * 60);
/// Regions stagger their comparisons by the comparison interval divided by this number, so that they do not start
/// together.
const STAGGER_DIVISOR: u32 = 16;

/// The state of the running or most recent comparison run.
#[derive(Default)]
pub struct Comparisons {
    last_run: Mutex<ComparisonRun>,
    /// When each region was last compared successfully.
    last_compared: Mutex<BTreeMap<RegionName, BootTime>>,
}

/// One round of comparisons with other regions, made one region at a time.
#[derive(Clone, Default)]
pub struct ComparisonRun {
    /// When the run began, or `None` before the first run.
    pub began: Option<WallTime>,
    pub ended: Option<WallTime>,
    pub comparisons: Vec<Comparison>,
}

#[derive(Clone)]
pub struct Comparison {
    pub region: RegionName,
    pub progress: watch::Receiver<CompareProgress>,
    /// The error that ended the comparison early.
    pub error: Option<String>,
}

impl ComparisonRun {
    fn is_running(&self) -> bool {
        self.began.is_some() && self.ended.is_none()
    }

    /// Returns the result to report to the cluster, or `None` if no comparison succeeded.
    fn summary(&self) -> Option<ComparedTrades> {
        let mut all = ComparedTrades::default();
        for comparison in self.comparisons.iter().filter(|it| it.error.is_none()) {
            let CompareProgress { compared_trades, received, sent, bytes, conflicts } =
                &*comparison.progress.borrow();
            if !all.with.contains(&comparison.region) {
                all.with.push(comparison.region.clone());
            }
            all.compared = all.compared.max(*compared_trades);
            all.received += received;
            all.sent += sent;
            all.bytes += bytes;
            conflicts.iter().for_each(|conflict| all.add_conflict(conflict));
        }
        (!all.with.is_empty()).then_some(all)
    }
}

impl HotTier {
    /// Returns the running or most recent comparison run.
    pub fn comparison(&self) -> ComparisonRun {
        lock(&self.comparisons.last_run).clone()
    }

    /// Starts comparing with every other region, unless a run is in progress.
    pub fn begin_comparing(self: &Arc<Self>) {
        if self.begin_run() {
            let (hot, others) = (Arc::clone(self), self.partner_workers());
            let run = async move { hot.compare_with_all(others).await };
            drop(self.config.platform.spawn.spawn("compare", Box::pin(run)));
        }
    }

    /// Periodically compares with each region whose last comparison is older than the interval.
    pub(super) async fn run_anti_entropy(self: Arc<Self>, stop: CancellationToken) {
        let (began, every) = (self.now(), self.config.compare_every);
        let poll_interval = POLL_INTERVAL.max(every / 1_000);
        while stop.run_until_cancelled(tokio::time::sleep(poll_interval)).await.is_some() {
            let mut due = self.partner_workers();
            let before = due.iter().filter(|(region, _)| *region < self.config.region).count();
            let wait = every + every / STAGGER_DIVISOR * u32::try_from(before).unwrap_or_default();
            due.retain(|(region, _)| {
                let last =
                    lock(&self.comparisons.last_compared).get(region).copied().unwrap_or(began);
                self.now() - last >= wait
            });
            if !due.is_empty() && self.begin_run() {
                let compared = self.compare_with_all(due);
                if stop.run_until_cancelled(compared).await.is_none() {
                    return;
                }
            }
        }
    }

    /// Serves a comparison that another region started.
    pub(super) async fn accept_comparison(&self, region: &RegionName, duplex: Duplex) {
        let progress = watch::Sender::new(CompareProgress::default());
        let result = CompareSession::new(self, region, duplex, &progress).run(false).await;
        self.record_result(region, &result);
    }

    fn begin_run(&self) -> bool {
        let mut run = lock(&self.comparisons.last_run);
        let begins = !run.is_running();
        if begins {
            let began = Some(self.config.platform.clock.wall());
            *run = ComparisonRun { began, ..ComparisonRun::default() };
        }
        begins
    }

    /// Compares event logs with each worker in turn. If a worker has trades that were missing here, the workers before
    /// it are compared again, because they may lack those trades too.
    async fn compare_with_all(&self, others: BTreeSet<(RegionName, u64)>) {
        let mut repeat_count = 0;
        for (at, (region, peer_id)) in others.iter().enumerate() {
            if self.compare(region, *peer_id).await > 0 {
                repeat_count = at;
            }
        }
        for (region, peer_id) in others.into_iter().take(repeat_count) {
            self.compare(&region, peer_id).await;
        }
        let summary = {
            let mut run = lock(&self.comparisons.last_run);
            run.ended = Some(self.config.platform.clock.wall());
            run.summary()
        };
        if let Some(summary) = summary {
            tracing::info!("{summary}");
            // Ignore a send error: the channel is closed if this worker does not report comparison results.
            let _ = self.config.comparison_results.send(summary);
        }
    }

    /// Compares with one worker, and returns the number of trades that were missing here.
    async fn compare(&self, region: &RegionName, peer_id: u64) -> u64 {
        let progress = watch::Sender::new(CompareProgress::default());
        let comparison =
            Comparison { region: region.clone(), progress: progress.subscribe(), error: None };
        lock(&self.comparisons.last_run).comparisons.push(comparison);
        let compared = async {
            let stream = self
                .config
                .regions
                .peers
                .stream(peer_id, super::message::COMPARE_STREAM_KIND)
                .await;
            let duplex = stream.map_err(|_| CompareError::Unreachable)?;
            CompareSession::new(self, region, duplex, &progress).run(true).await
        };
        let result = compared.await;
        self.record_result(region, &result);
        if let Some(this) = lock(&self.comparisons.last_run).comparisons.last_mut() {
            this.error = result.err().map(|error| error.to_string());
        }
        progress.borrow().received
    }

    /// Returns the id range to compare for each source that `region` may see. Each range starts after the event log's
    /// deleted segments, and ends at the last trade that arrived here at least the duration `settled` ago.
    async fn id_ranges_to_compare(
        &self,
        region: &RegionName,
        settled: Duration,
    ) -> Option<Vec<(Source, IdRange)>> {
        let deleted = self.with_log(|log| log.retained_after_ids()).await.ok()?;
        let then = BootTime(self.now().0.saturating_sub(settled.as_nanos() as u64));
        let sources = self.current_sources();
        let recent = self.recent();
        let span = |source: &Source| {
            let first = deleted.get(source).map_or(TradeId::ZERO, |last| last.saturating_add(1));
            let last = recent.last_before(source, then)?;
            (first <= last).then(|| (source.clone(), IdRange { first, last }))
        };
        let known =
            sources.iter().filter(|source| self.check_residency(source, region.as_str()).is_ok());
        Some(known.filter_map(span).collect())
    }

    /// Waits until a trade is on disk. Returns false after the timeout `within`.
    async fn wait_until_stored(&self, trade: Option<&Trade>, within: Duration) -> bool {
        let mut grown = self.end_offset.subscribe();
        let is_here = |_: &u64| {
            let recent = self.recent();
            let received = trade.and_then(|it| recent.get(recent.offset(&it.source, it.id)?));
            received.map(|received| &received.trade) == trade
        };
        tokio::time::timeout(within, grown.wait_for(is_here)).await.is_ok()
    }

    fn record_result(&self, region: &RegionName, result: &Result<(), CompareError>) {
        if let Err(error) = result {
            let error = error as &dyn std::error::Error;
            tracing::warn!(%region, error, "trade comparison failed");
        } else {
            lock(&self.comparisons.last_compared).insert(region.clone(), self.now());
        }
    }
}
