//! The status report that a worker sends with each session renewal.

use crate::ingest::feed::FeedReport;
use crate::ingest::session::Feed;
use crate::query::read_health::ReadHealth;
use crate::query::timelines::candles_overdue_after;
use crate::replication::peers::Regions;
use crate::scope::roster::RosterGuard;
use crate::storage::event_log::EventLog;
use crate::storage::fenced_log::proofs::Proofs;
use crate::tiers::handle::ScopeHandle;
use crate::tiers::quality::overdue_after;
use cryptorun_client::session::client::Reporter;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::backup_state::BackupState;
use cryptorun_core::model::disk_space::DiskSpace;
use cryptorun_core::model::fresh_pairs::FreshPairs;
use cryptorun_core::model::report::{DiskState, FeedState, ScopeReport, WorkerReport};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::disk::SpaceWatch;
use cryptorun_platform::lock;
use cryptorun_platform::spawn::Spawn;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a session renewal waits for the test write that checks the disk. The event log keeps timing a slower write,
/// and reports the disk as unhealthy if the write does not finish.
const DISK_PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the disk is reported as full after a "no space" error. Writers retry every second.
const DISK_FULL_WINDOW: Duration = Duration::from_secs(5);
/// How long a venue that has just got its first pair may take to connect before it is reported as down.
const CONNECT_ALLOWANCE: Duration = Duration::from_secs(20);

/// The worker components from which status reports are built.
pub struct ReportSources {
    pub clock: Arc<dyn Clock>,
    pub spawn: Arc<dyn Spawn>,
    pub session: Arc<SessionState>,
    pub roster: Arc<RosterGuard>,
    pub regions: Arc<Regions>,
    pub event_log: EventLog,
    /// The worker's scopes. They are set after construction, because the scopes need the session client, which needs
    /// this struct.
    pub scopes: OnceLock<Arc<BTreeMap<ScopeId, ScopeHandle>>>,
    pub feeds: BTreeMap<String, Feed>,
    /// When each feed that has not been live since was last seen without pairs.
    pub idle_at: Mutex<BTreeMap<String, BootTime>>,
    /// The last backup of each scope, if this worker takes backups.
    pub backups: Mutex<BTreeMap<ScopeId, BackupState>>,
    /// Whether a disk write probe is in progress.
    pub is_probing_disk: Arc<AtomicBool>,
    pub disk_space: SpaceWatch,
    pub latest_space: Arc<Mutex<Option<DiskSpace>>>,
    pub reads: Arc<ReadHealth>,
}

#[async_trait::async_trait]
impl Reporter for ReportSources {
    async fn report(&self) -> WorkerReport {
        self.probe_disk().await;
        let now = self.clock.boot();
        let queue = self.event_log.status();
        let clock = self.session.clock_offset();
        let venue_clocks = self.feeds.values().filter_map(|feed| feed.report.borrow().venue_clock);
        self.session.set_venue_clocks(venue_clocks.collect());
        let scopes = || self.scopes.get().into_iter().flat_map(|scopes| scopes.iter());
        let mut reports = BTreeMap::new();
        for (id, handle) in scopes() {
            handle.check_results.set_disk_hung(queue.is_disk_hung);
            reports.insert(id.clone(), self.scope_report(handle, now).await);
        }
        let is_full = self.disk_space.last_full().is_some_and(|at| now - at < DISK_FULL_WINDOW)
            || scopes().any(|(_, handle)| handle.sink.view().is_store_full);
        let is_full = is_full && queue.disk != DiskState::Failed;
        WorkerReport {
            scopes: reports,
            disk: if is_full { DiskState::Full } else { queue.disk },
            clock_offset_ms: clock.ms,
            clock_within_ms: clock.within_ms,
            queue_bytes: queue.waiting_bytes,
            queue_syncs: queue.syncs,
            space: *lock(&self.latest_space),
            failed_reads: self.reads.failures(now),
            roster: self.roster.last_hash(),
            feeds: self.feed_states(now),
            arrived_ago: self.regions.time_since_arrival(),
            reach: self.regions.link_statuses(),
            fenced: scopes().map(|(id, it)| (id.clone(), it.sink.view().rejected_writes)).collect(),
        }
    }
}

impl ReportSources {
    /// Returns the state of each feed that should be delivering. A venue without pairs is not down.
    fn feed_states(&self, now: BootTime) -> BTreeMap<String, FeedState> {
        let (mut states, mut idle_at) = (BTreeMap::new(), lock(&self.idle_at));
        for (venue, feed) in &self.feeds {
            let state = feed.report.borrow().summary(now);
            if feed.is_idle() {
                idle_at.insert(venue.clone(), now);
            } else if state.live
                || idle_at.get(venue).is_none_or(|at| now - *at > CONNECT_ALLOWANCE)
            {
                idle_at.remove(venue);
                states.insert(venue.clone(), state);
            }
        }
        states
    }

    async fn scope_report(&self, handle: &ScopeHandle, now: BootTime) -> ScopeReport {
        let mut report = base_scope_report(handle, now);
        handle.refresh_checks(&self.session, now);
        handle.check_results.add_to_report(&mut report);
        if handle.sink.scope().tier == Tier::Warm {
            let proofs = handle.sink.view().proofs;
            for (venue, feed) in &self.feeds {
                let pairs = count_fresh_pairs(&proofs, venue, &feed.report.borrow(), |to| {
                    self.session.age_of(to)
                });
                report.fresh_pairs.extend(pairs);
            }
        }
        report.backup = lock(&self.backups).get(handle.sink.scope()).cloned();
        report.is_excluded = handle.is_excluded();
        if let Some(validator) = &handle.validator {
            validator.extend_report(&mut report).await;
        }
        report
    }

    /// Probes the disk with a small write, one probe at a time. A probe runs to completion even after this call times
    /// out.
    async fn probe_disk(&self) {
        if self.is_probing_disk.swap(true, Ordering::Relaxed) {
            return;
        }
        let (queue, proving) = (self.event_log.clone(), Arc::clone(&self.is_probing_disk));
        let (done_tx, done_rx) = oneshot::channel();
        let proof = Box::pin(async move {
            // The error can be ignored here: another task stops the process on a disk failure, and the status report
            // reads the disk's state separately.
            let _ = queue.probe_disk().await;
            proving.store(false, Ordering::Relaxed);
            let _ = done_tx.send(());
        });
        drop(self.spawn.spawn("proof", proof));
        let _ = tokio::time::timeout(DISK_PROBE_TIMEOUT, done_rx).await;
    }
}

/// Counts a venue's fresh pairs. Pairs that the venue does not trade are left out, but not those that it has never
/// confirmed.
fn count_fresh_pairs(
    proofs: &Proofs,
    venue: &str,
    feed: &FeedReport,
    age_of: impl Fn(WallTime) -> Millis,
) -> Option<FreshPairs> {
    let traded = proofs.sources().filter(|(source, proof)| {
        let is_listed = match feed.symbols.get(&source.symbol).filter(|it| it.is_listing_known) {
            Some(pair) => pair.set_aside.as_ref().is_none_or(|it| !it.cause.is_venue_wide()),
            None => proof.last_id.is_some(),
        };
        source.venue.as_str() == venue && is_listed && !proof.is_halted
    });
    let allowed = candles_overdue_after(overdue_after(feed.symbols.len()));
    let (fresh, mut stale): (Vec<WallTime>, Vec<_>) =
        traded.map(|(_, it)| it.proven_to).partition(|to| age_of(*to) <= allowed);
    stale.sort_unstable();
    let (all, stale_since) =
        ((fresh.len() + stale.len()) as u64, stale.get(stale.len() / 2).copied());
    (all > 0).then(|| FreshPairs {
        venue: venue.to_owned(),
        fresh: fresh.len() as u64,
        all,
        stale_since,
    })
}

fn base_scope_report(ScopeHandle { sink, status, .. }: &ScopeHandle, now: BootTime) -> ScopeReport {
    let (view, status) = (sink.view(), status.borrow().clone());
    let visible = sink.visible_period(status.token);
    let watermark =
        view.proofs.newest().or(view.last_header.map(|last| last.watermark)).unwrap_or_default();
    // The control plane considers the writer stalled if the report's `input` time is after its `watermark`, so `input`
    // is set later only by how overdue the next batch is. An old watermark alone does not show a stall, because the
    // watermark also stops when the venues are down.
    let due = status.write_deadline.filter(|(token, _)| *token >= view.highest_token);
    let late = due.map_or(0, |(_, due)| Millis::from(now - due).0);
    ScopeReport {
        role: status.role,
        rev: status.rev,
        token: status.token,
        highest: view.highest_token,
        end: view.end,
        rows: view.rows,
        sealed_at: view.last_header.map(|last| last.sealed_at).unwrap_or_default(),
        watermark,
        input: WallTime(watermark.0.saturating_add(late)),
        sealed: view.sealed,
        barrier: status.barrier,
        forks: view.forks,
        first_visible: visible.map(|(first, _)| first),
        // A former lease holder keeps reporting the time of its last write, even after it has become a replica under a
        // newer token.
        last_visible: sink.last_visible(),
        carried: status.last_merge,

        ..ScopeReport::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::feed::SymbolReport;
    use crate::ingest::model::{Source, VenueId};
    use crate::storage::fenced_log::proofs::SourceProof;
    use cryptorun_core::types::trade_id::TradeId;

    #[test]
    fn unconfirmed_pair_is_stale_and_halted_pair_does_not_count() {
        let (mut proofs, mut feed) = (BTreeMap::new(), FeedReport::default());
        for (symbol, last_id, second, is_halted) in [
            ("BTC/USD", Some(1), 990, false),
            ("ETH/USD", None, 800, false),
            ("XMR/USD", Some(1), 1, true),
        ] {
            let source = Source { venue: VenueId::Kraken, symbol: symbol.parse().unwrap() };
            feed.symbols.insert(
                source.symbol.clone(),
                SymbolReport { is_listing_known: true, ..Default::default() },
            );
            let proven_to = WallTime(second * 1000);
            proofs.insert(
                source,
                SourceProof {
                    last_id: last_id.map(TradeId),
                    proven_to,
                    is_halted,
                    ..Default::default()
                },
            );
        }
        let pairs = count_fresh_pairs(&Proofs::new(proofs), "kraken", &feed, |to| {
            WallTime(1_000_000).since(to)
        })
        .unwrap();
        assert_eq!((pairs.fresh, pairs.all, pairs.stale_since), (1, 2, Some(WallTime(800_000))));
    }
}
