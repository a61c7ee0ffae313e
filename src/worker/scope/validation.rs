//! Schedules the validation of a scope's copy, and keeps the latest results.
//!
//! A tier's [`Validator`] checks recent data at startup, when a promotion requests it, after a partition and on a
//! schedule, and more often while a check fails. Its scrub covers older data, using a bounded share of one core.

mod enhanced_alerting;

use crate::replication::peers::Regions;
use crate::replication::protocol::COMPARE_ROWS;
use crate::replication::server::{CallHandler, DataService};
use crate::storage::codec::{decode, encode};
use crate::storage::fenced_log::fence::Sink;
use crate::storage::findings::Findings;
use crate::storage::scrub_pace::ScrubPass;
use crate::supervisor::TaskHealth;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::checks::{Check, CheckResult, ValidationProgress};
use cryptorun_core::model::report::ScopeReport;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::net::{Peer, ServiceError};
use cryptorun_platform::{Platform, boxed, lock};
use enhanced_alerting::EnhancedAlerting;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The interval between validations while an integrity check is failing, and after a network partition until this
/// region's copy is verified.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The validation interval once a minute of retries has not cleared a fault.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
const RETRIES_BEFORE_BACKOFF: u32 = 30;
/// A worker that starts within this time after forks were merged also turns on enhanced alerting, in which checks run
/// more often and a failure pages.
const RECENT_MERGE_WINDOW: Millis = Millis::mins(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The integrity checks that a tier runs on this region's copy of a scope.
#[async_trait]
pub trait Validator: Send + Sync + 'static {
    /// Checks recent data and any known unrepaired damage, repairs what it can, and records the results. Returns false
    /// if the data could not yet be compared with a region that is reachable.
    async fn validate(&self) -> bool;

    /// Checks the stored data that `pass` has not reached yet, at its pace.
    async fn scrub(&self, pass: &mut ScrubPass);

    /// Restores damaged rows of the store from the tier's other files; returns whether there were any.
    async fn restore_rows(&self) -> bool {
        false
    }

    /// Waits until a read or a scan detects damage, or repairs it.
    async fn wait_for_damage(&self);

    /// Responds to another region's [`PeerRegions::compare`].
    async fn handle_comparison(&self, request: &[u8]) -> Result<Bytes, ServiceError>;

    /// Adds the tier's own fields to the scope's status report to the cluster.
    async fn extend_report(&self, report: &mut ScopeReport);
}

/// The latest results of one scope's checks.
pub struct CheckResults {
    scope: ScopeId,
    region: RegionName,
    metrics: Metrics,
    state: Mutex<CheckState>,
    /// Notified when a check stops failing.
    cleared: Notify,
}

#[derive(Default)]
struct CheckState {
    latest: BTreeMap<Check, CheckResult>,
    /// Failures that have not been reported yet. A failure that is repaired immediately must still reach the audit log.
    unreported_failures: BTreeMap<Check, CheckResult>,
    validation_progress: Option<ValidationProgress>,
    /// Checks that each fail for as long as the associated [`Findings`] list unrepaired damage.
    damage_checks: Vec<(Check, Findings)>,
    tasks: Vec<TaskHealth>,
    enhanced_alerting: Option<EnhancedAlerting>,
    is_disk_hung: bool,
}

impl CheckResults {
    pub fn new(scope: ScopeId, region: RegionName, metrics: Metrics) -> Arc<Self> {
        // Initialize the counters to zero, because a metric that first appears at 1 shows no increase.
        for label in Check::ALL.into_iter().filter_map(error_label) {
            metrics.data_consistency_errors_total.add([label], 0);
        }
        Arc::new(Self { scope, region, metrics, state: Mutex::default(), cleared: Notify::new() })
    }

    /// Records a check's result. A failure is logged and counted only when the check starts to fail.
    pub fn set(&self, check: Check, result: CheckResult) {
        let (scope, fails) = (&self.scope, result.is_failure());
        let mut state = self.state();
        let failed = state.latest.insert(check, result.clone()).is_some_and(|it| it.is_failure());
        if fails && !failed {
            tracing::warn!(%scope, %check, cause = result.cause(), "check failed");
            error_label(check)
                .inspect(|label| self.metrics.data_consistency_errors_total.inc([label]));
            state.unreported_failures.insert(check, result);
        } else if failed && !fails {
            tracing::info!(%scope, %check, "check no longer fails");
            self.cleared.notify_one();
        }
        let labels =
            [scope.tier.as_str(), scope.group.as_str(), self.region.as_str(), check.as_str()];
        self.metrics.check_failing.set(labels, f64::from(u8::from(fails)));
    }

    pub fn set_disk_hung(&self, is_hung: bool) {
        self.state().is_disk_hung = is_hung;
    }

    /// Returns whether the worker's disk hung when the last report was built.
    pub fn is_disk_hung(&self) -> bool {
        self.state().is_disk_hung
    }

    /// Makes `check` fail while `findings` has unrepaired damage.
    pub fn watch(&self, check: Check, findings: &Findings) {
        self.state().damage_checks.push((check, findings.clone()));
    }

    /// Makes the check `tasks` fail while one of these tasks keeps failing.
    pub fn supervise(&self, tasks: &TaskHealth) {
        self.state().tasks.push(tasks.clone());
    }

    /// Updates the checks registered with [`Self::watch`] and [`Self::supervise`].
    pub fn refresh(&self) {
        let failures =
            Vec::from_iter(self.state().tasks.iter().flat_map(TaskHealth::lasting_failures));
        let is_working = failures.is_empty();
        self.set(
            Check::Tasks,
            if is_working { CheckResult::Pass } else { CheckResult::Fail(failures.join("; ")) },
        );
        let watched = self.state().damage_checks.clone();
        for (check, findings) in watched {
            if let Some(cause) = findings.take_unreported() {
                self.set(check, CheckResult::Fail(cause));
            }
            self.set(check, findings.result());
        }
    }

    pub fn latest(&self) -> BTreeMap<Check, CheckResult> {
        self.refresh();
        self.state().latest.clone()
    }

    /// Adds the check results to the scope's status report.
    pub fn add_to_report(&self, report: &mut ScopeReport) {
        self.refresh();
        let mut state = self.state();
        let mut unreported = std::mem::take(&mut state.unreported_failures);
        for (&check, result) in &state.latest {
            report.set_check(check, result);
            if let Some(past) = unreported.remove(&check).filter(|_| !result.is_failure()) {
                report.set_past_failure(check, past.cause());
            }
        }
        report.is_escalated = state.enhanced_alerting.is_some_and(EnhancedAlerting::is_escalated);
        report.validation = state.validation_progress;
    }

    fn set_enhanced_alerting(&self, enhanced: Option<EnhancedAlerting>) {
        let (scope, before) =
            (&self.scope, std::mem::replace(&mut self.state().enhanced_alerting, enhanced));
        match (before, enhanced) {
            (None, Some(_)) => {
                tracing::info!(%scope, "enhanced alerting begins after a rejoin or a merge")
            }
            (Some(_), None) => tracing::info!(%scope, "enhanced alerting ends"),
            _ => {}
        }
        let labels = [scope.tier.as_str(), scope.group.as_str(), self.region.as_str()];
        self.metrics.enhanced_alerting.set(labels, f64::from(u8::from(enhanced.is_some())));
    }

    /// Records one validation's outcome for enhanced alerting, the period of closer checking that ends after several
    /// consecutive passes.
    fn count_validation(&self, is_compared: bool) {
        let is_failing =
            self.latest().iter().any(|(check, it)| check.is_about_integrity() && it.is_failure());
        let enhanced = self.state().enhanced_alerting;
        self.set_enhanced_alerting(
            enhanced.and_then(|it| it.after_validation(is_compared, is_failing)),
        );
    }

    fn has_damage(&self) -> bool {
        let is_own = |check: &Check| {
            check.is_about_integrity()
                && !matches!(check, Check::Coverage | Check::EventLog | Check::Tasks)
        };
        self.state().latest.iter().any(|(check, result)| is_own(check) && result.is_failure())
    }

    fn state(&self) -> MutexGuard<'_, CheckState> {
        lock(&self.state)
    }
}

/// Returns the value of the `check` metric label under which this check's failures are counted.
fn error_label(check: Check) -> Option<&'static str> {
    match check {
        Check::Writable | Check::Tasks => None,
        Check::Structure | Check::Files | Check::Storage | Check::EventLog => Some("corrupt"),
        other => Some(other.as_str()),
    }
}

/// Runs a validator's checks and scrubs until it is stopped.
pub struct ValidationSchedule {
    pub platform: Platform,
    pub sink: Sink,
    pub validator: Arc<dyn Validator>,
    pub results: Arc<CheckResults>,
    pub session: Arc<SessionState>,
    pub validate_every: Duration,
    /// The interval between the starts of two scrubs, unless a scrub takes longer.
    pub scrub_every: Duration,
}

impl ValidationSchedule {
    #[boxed]
    pub async fn run(self, stop: CancellationToken) {
        self.results.state().validation_progress = Some(ValidationProgress::default());
        let scrub = async {
            let mut pass =
                ScrubPass::resume(&self.platform, &format!("{}-data", self.sink.scope())).await;
            loop {
                let next = Instant::now() + self.scrub_every;
                self.validator.scrub(&mut pass).await;
                pass.finish().await;
                sleep_until(next).await;
            }
        };
        let all = async { tokio::join!(self.validation_loop(), scrub, self.report_repairs()) };
        stop.run_until_cancelled(all).await;
    }

    /// Reports at once that a check has stopped failing. Until the cluster knows, it refuses moves to this region.
    async fn report_repairs(&self) {
        loop {
            tokio::select! {
                () = self.sink.findings().repaired() => self.results.refresh(),
                () = self.results.cleared.notified() => self.session.renew_now(),
            }
        }
    }

    async fn validation_loop(&self) {
        let (mut validated, mut retries) = (ValidationProgress::default(), 0);
        let mut directives = self.session.watch_directives();
        let requested_round =
            || self.session.directive(&self.results.scope).and_then(|it| it.validate).unwrap_or(0);
        let mut divergence = DivergenceDetector::of(&self.sink);
        loop {
            let validation_round_number = requested_round().max(validated.validation_round_number);
            let is_compared = self.validator.validate().await;
            let is_current = !self.session.is_cut_off() && (validated.is_current || is_compared);
            let before = std::mem::replace(
                &mut validated,
                ValidationProgress { validation_round_number, is_current },
            );
            self.results.state().validation_progress = Some(validated);
            self.results.count_validation(is_current && is_compared);
            if validated != before {
                self.session.renew_now();
            }
            retries = if is_current && !self.results.has_damage() { 0 } else { retries + 1 };
            let due = Instant::now() + self.interval(retries);
            while requested_round() <= validation_round_number && Instant::now() < due {
                tokio::select! {
                    _ = directives.changed() => {}
                    () = sleep_until(due.min(Instant::now() + RETRY_INTERVAL)) => {}
                    () = self.validator.wait_for_damage() => break,
                }
                if divergence.needs_enhanced_alerting(&self.sink, &self.session) {
                    self.results.set_enhanced_alerting(Some(EnhancedAlerting::default()));
                    break;
                }
                // The first status report after a network partition must not claim that this region's copy is verified.
                if self.session.is_cut_off() {
                    (validated.is_current, retries) = (false, 0);
                    self.results.state().validation_progress = Some(validated);
                } else if !validated.is_current && retries == 0 {
                    break;
                }
            }
        }
    }

    fn interval(&self, retries: u32) -> Duration {
        let enhanced = self
            .results
            .state()
            .enhanced_alerting
            .map_or(Duration::MAX, |_| enhanced_alerting::VALIDATION_INTERVAL);
        self.validate_every.min(enhanced).min(match retries {
            0 => Duration::MAX,
            1..=RETRIES_BEFORE_BACKOFF => RETRY_INTERVAL,
            _ => RETRY_INTERVAL_MAX,
        })
    }
}

/// Detects events after which a copy may differ from other regions' copies.
struct DivergenceDetector {
    was_cut_off: bool,
    fork_bytes: u64,
    merged_at: Option<WallTime>,
}

impl DivergenceDetector {
    fn of(sink: &Sink) -> Self {
        let fork_bytes = sink.view().forks.iter().map(|fork| fork.bytes).sum();
        Self { was_cut_off: false, fork_bytes, merged_at: None }
    }

    /// Returns whether, since the last call, this region has reconnected after being cut off, stored a fork, or learned
    /// that forks were merged.
    fn needs_enhanced_alerting(&mut self, sink: &Sink, session: &SessionState) -> bool {
        if session.is_cut_off() {
            // A starting worker that has never reached the cluster does not count as having been cut off.
            self.was_cut_off |= session.answered_ago().is_some();
            return false;
        }
        let merged_at =
            session.directive(sink.scope()).and_then(|it| it.merged_at).max(self.merged_at);
        let before = std::mem::replace(self, Self { merged_at, ..Self::of(sink) });
        let is_recent = |at| {
            before.merged_at.is_some() || session.cluster_time().since(at) < RECENT_MERGE_WINDOW
        };
        before.was_cut_off
            || before.fork_bytes != self.fork_bytes
            || before.merged_at != merged_at && merged_at.is_some_and(is_recent)
    }
}

/// The other member regions of a scope.
pub struct PeerRegions {
    pub scope: ScopeId,
    pub region: RegionName,
    pub regions: Arc<Regions>,
    pub session: Arc<SessionState>,
}

/// Another region's response to a row comparison.
pub enum ComparisonResponse<T> {
    /// The region is at the same position, so its rows should be equal.
    Comparable(T),
    OtherPosition,
    NoResponse,
}

impl PeerRegions {
    /// Returns the regions that are currently reachable, nearest first.
    pub fn reachable(&self) -> Vec<RegionName> {
        let mut regions = self.regions.nearest_first(&self.scope);
        regions.retain(|region| {
            *region != self.region && self.regions.is_reachable(&self.scope, region)
        });
        regions
    }

    /// Returns the number of other members, or `None` before the scope's first directive.
    pub fn count(&self) -> Option<usize> {
        let directive = self.session.directive(&self.scope)?;
        Some(directive.members.len().saturating_sub(1).max(directive.peers.len()))
    }

    /// Returns the check result to report when no other region could be compared with.
    pub fn inconclusive_result(&self, is_catching_up: bool) -> CheckResult {
        CheckResult::Inconclusive(String::from(match self.count() {
            Some(0) => "no other region keeps this scope",
            _ if is_catching_up => "no other region is at the same record",
            _ => "no other region answers",
        }))
    }

    /// Sends a request to a region's [`Validator::handle_comparison`], which returns its position and a `T`.
    pub async fn compare<T: DeserializeOwned>(
        &self,
        region: &RegionName,
        request: &impl Serialize,
        at: Position,
    ) -> ComparisonResponse<T> {
        let body = encode(&(&self.scope, encode(request).to_vec()));
        let answer =
            self.regions.call(&self.scope, region, COMPARE_ROWS, body, RESPONSE_TIMEOUT).await;
        match answer.ok().and_then(|body| decode::<(Position, T)>(&body).ok()) {
            Some((position, answer)) if position == at => ComparisonResponse::Comparable(answer),
            Some(_) => ComparisonResponse::OtherPosition,
            None => ComparisonResponse::NoResponse,
        }
    }
}

/// Serves [`COMPARE_ROWS`] from each scope's validator.
pub struct RowComparisons(pub BTreeMap<ScopeId, Arc<dyn Validator>>);

#[async_trait]
impl CallHandler for RowComparisons {
    async fn handle_call(
        &self,
        port: &DataService,
        from: &Peer,
        _: u8,
        body: &Bytes,
    ) -> Result<Bytes, ServiceError> {
        let (scope, request): (ScopeId, Vec<u8>) = decode(body)?;
        port.authorize(from, &scope)?;
        let validator = self.0.get(&scope).ok_or_else(|| format!("{scope} has no rows"))?;
        validator.handle_comparison(&request).await
    }
}
