//! Coverage tracking: which trade ids each tier of this region holds.
//!
//! ```text
//! ids the venue issued  ⊇  ids in the event log  ⊇  ids in candles, ids in tables
//! ```
//!
//! A difference that outlasts the tier's grace period is a hole. Feeds, comparisons and scrubs only report missing ids;
//! `holes.rs` collects them, and `repair.rs` fills them from the event logs and the venue.

pub mod exchange;
mod facts;
mod holes;
pub mod log_scrubber;
mod repair;

use crate::ingest::feed::FeedEvent;
use crate::ingest::history::TradeHistory;
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source};
use crate::ingest::range_set::Span;
use crate::ingest::range_set::Unit;
use crate::replication::peers::Regions;
use crate::scope::conflict::Conflict;
use crate::scope::refill::Refill;
use crate::scope::validation::CheckResults;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::store::StoreError;
use crate::storage::save_file;
use crate::supervisor::TaskHealth;
use crate::tiers::hot::HotTier;
use crate::tiers::ledger::{LEDGER_FILE, Ledger};
use crate::tiers::sources::ScopeSources;
use async_trait::async_trait;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::model::loss::format_row_count;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{CoverageState, IdSpan, MissingTrades, SourceCoverage};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::{Platform, boxed, lock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Capacity of the channel that carries missing and corrected trades to a tier's writer.
pub const REFILLS_MAX: usize = 4;

/// How long a trade that another region has may be absent from this event log before it counts as a hole.
const HOT_GRACE: Duration = Duration::from_secs(2);
/// The longest time between two evaluations of the `coverage` check.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Time between saves of the coverage ledger, which records the received trade ids. After a crash, the unsaved part is
/// restored from the newest event log segments.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// How much longer than the tier's grace period an added source is left out of the `coverage` check. Regions subscribe
/// at different times, and the holder must first fetch the earlier trades from the others.
const ADDED_SOURCE_GRACE: Millis = Millis::secs(60);
/// A source without a trade for this long is reported as quiet.
const QUIET_AFTER: Millis = Millis::mins(5);

/// Access to the trade ids that a tier's store holds.
#[async_trait]
pub trait StoredIds: Send + Sync + 'static {
    /// Returns the stored trade ids by source.
    async fn stored_ids(&self) -> Result<SourceIds, StoreError>;

    /// Returns the ids of the trades that the tier needs to apply a correction, or `None` if it cannot apply it yet.
    async fn ids_needed_for_correction(&self, _: &Conflict) -> Result<Option<IdSet>, StoreError> {
        Ok(Some(IdSet::new()))
    }
}

/// A warm or cold scope whose coverage is tracked.
pub struct CoveredScope {
    pub sources: ScopeSources,
    pub store: Arc<dyn StoredIds>,
    pub sink: Sink,
    pub refills: mpsc::Sender<Refill>,
    /// How long a trade may take from the event log to this region's replica of the scope.
    pub grace: Duration,
    pub results: Arc<CheckResults>,
}

impl CoveredScope {
    /// Sends missing or corrected trades to the scope's writer, and returns whether it took them in time. It takes them
    /// only between batches, and only while it holds the lease.
    async fn refill(&self, refill: Refill) -> bool {
        matches!(tokio::time::timeout(self.grace, self.refills.send(refill)).await, Ok(Ok(())))
    }
}

pub struct CoverageConfig {
    pub region: RegionName,
    pub worker: String,
    pub platform: Platform,
    pub tasks: TaskHealth,
    pub session: Arc<SessionState>,
    pub regions: Arc<Regions>,
    pub hot: Arc<HotTier>,
    pub history: Arc<dyn TradeHistory>,
    /// Sends recovered trades to the event log.
    pub events: mpsc::Sender<FeedEvent>,
    pub scopes: BTreeMap<ScopeId, CoveredScope>,
}

pub struct CoverageTracker {
    config: CoverageConfig,
    ledger: Arc<Ledger>,
    due_ids_by_scope: Mutex<BTreeMap<ScopeId, DueIds>>,
    /// When this worker last exchanged summaries of its trade ids with each other worker.
    last_exchange: Mutex<BTreeMap<(RegionName, u64), BootTime>>,
    /// Triggers an immediate exchange of trade id summaries with every other worker.
    exchange_now: Notify,
    started: Instant,
    /// Whether at least one other region has sent what it learned from the venues: latest trades, skipped ids and
    /// restarts of the trade numbering.
    has_venue_facts_from_peer: watch::Sender<bool>,
}

/// The ids of each source that a scope should hold by now.
#[derive(Default)]
struct DueIds {
    due: BTreeMap<Source, IdRange>,
    /// A time, and the id ranges that were known to exist at that time. These ranges replace `due` once the grace
    /// period has passed.
    next: Option<(BootTime, BTreeMap<Source, IdRange>)>,
}

/// The expected, missing and lost trade ids of one source in one scope.
struct IdCoverage {
    source: Source,
    expected: Option<IdRange>,
    holes: IdSet,
    lost: IdSet,
    /// The missing ids from times when the source was not followed.
    not_recorded: IdSet,
}

impl CoverageTracker {
    pub fn new(config: CoverageConfig) -> Arc<Self> {
        let ledger = Arc::clone(config.hot.ledger());
        let (due_ids_by_scope, last_exchange, exchange_now, has_venue_facts_from_peer) =
            Default::default();
        let started = Instant::now();
        Arc::new(Self {
            config,
            ledger,
            due_ids_by_scope,
            last_exchange,
            exchange_now,
            started,
            has_venue_facts_from_peer,
        })
    }

    /// Checks coverage, exchanges summaries, repairs holes and saves the ledger until `stop` is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let all = async {
            tokio::join!(
                self.check_loop(),
                self.summary_exchange_loop(),
                self.venue_facts_exchange_loop(),
                self.repair_loop(),
                self.save_loop()
            )
        };
        stop.run_until_cancelled(all).await;
        self.save().await;
    }

    /// Returns the scope under which this region's event log is reported.
    pub fn hot_scope(&self) -> ScopeId {
        ScopeId::new(Tier::Hot, self.config.region.as_str())
    }

    /// Returns the coverage of every source in every scope. Fails if a tier's store cannot be read.
    pub async fn report(&self) -> Result<Vec<(Source, SourceCoverage)>, StoreError> {
        let hot = self.hot_scope();
        let mut rows =
            Vec::from_iter(self.log_coverage().into_iter().map(|it| self.describe(&hot, it)));
        for (id, scope) in &self.config.scopes {
            let coverages = self.tier_coverage(id, scope, &scope.sources.current()).await?;
            rows.extend(coverages.into_iter().map(|it| self.describe(id, it)));
        }
        Ok(rows)
    }

    /// Returns the trades for which two regions had different payloads.
    pub fn conflicts(&self) -> Vec<Conflict> {
        self.ledger.conflicts()
    }

    async fn check_loop(&self) {
        let graces = self.config.scopes.values().map(|scope| scope.grace / 2);
        let interval = graces.fold(CHECK_INTERVAL_MAX, Duration::min);
        let (mut checked, mut starts) = (None, BTreeMap::new());
        loop {
            // Live replication sends only trades after this region's first one. When that first trade changes, exchange
            // id summaries at once, so that earlier trades reach the lease holder within the grace period.
            let current = self.ledger.recording_starts();
            if current != starts {
                starts = current;
                self.exchange_now.notify_one();
            }
            let now = self.now();
            let known = self.ledger.advance_expected_ranges(now);
            self.advance_due_ids(&self.hot_scope(), HOT_GRACE, now, &known);
            for (id, scope) in &self.config.scopes {
                self.advance_due_ids(id, scope.grace, now, &known);
            }
            if checked.is_none_or(|at| now - at >= interval) {
                checked = Some(now);
                for (id, scope) in &self.config.scopes {
                    scope.results.set(Check::Coverage, self.check(id, scope).await);
                }
            }
            sleep(interval.min(HOT_GRACE)).await;
        }
    }

    fn advance_due_ids(
        &self,
        id: &ScopeId,
        grace: Duration,
        now: BootTime,
        known: &BTreeMap<Source, IdRange>,
    ) {
        let mut all = lock(&self.due_ids_by_scope);
        let ids = all.entry(id.clone()).or_default();
        if let Some((_, due)) = ids.next.take_if(|(at, _)| now - *at >= grace) {
            ids.due = due;
        }
        ids.next.get_or_insert_with(|| (now, known.clone()));
    }

    /// Evaluates a scope's `coverage` check. Ignores holes that the event log also has, which the hot tier reports.
    async fn check(&self, id: &ScopeId, scope: &CoveredScope) -> CheckResult {
        let (set, now) = (scope.sources.snapshot(), self.config.session.cluster_time());
        let grace = Millis(Millis::from(scope.grace).0 + ADDED_SOURCE_GRACE.0);
        let is_due = |it: &&Source| set.changes.added.get(it).is_none_or(|at| now >= *at + grace);
        let sources = set.current.iter().filter(is_due).cloned().collect();
        let coverages = match self.tier_coverage(id, scope, &sources).await {
            Ok(coverages) => coverages,
            Err(error) => return CheckResult::Inconclusive(error.to_string()),
        };
        let own = |it: &IdCoverage| it.holes.without(&self.ledger.missing(&it.source)).count();
        let holes: Vec<(u64, &Source)> = coverages.iter().map(|it| (own(it), &it.source)).collect();
        match holes.iter().max() {
            Some((1.., worst)) => {
                let trades =
                    format_row_count(Tier::Hot, holes.iter().map(|(count, _)| count).sum());
                CheckResult::Fail(format!("{trades} missing, most of {worst}"))
            }
            _ if coverages.iter().any(|it| it.expected.is_some()) => CheckResult::Pass,
            _ => CheckResult::Inconclusive("no trade is due yet".to_owned()),
        }
    }

    fn due_ids(&self, id: &ScopeId, source: &Source) -> Option<IdRange> {
        lock(&self.due_ids_by_scope).get(id)?.due.get(source).copied()
    }

    fn log_coverage(&self) -> Vec<IdCoverage> {
        let scope = self.hot_scope();
        let coverage_of = |source: &Source| {
            let first = self.ledger.first_in_log(source);
            let last = self.due_ids(&scope, source).map(|due| due.last);
            self.id_coverage(source, first.zip(last), &self.ledger.received(source))
        };
        self.config.hot.current_sources().iter().map(coverage_of).collect()
    }

    async fn tier_coverage(
        &self,
        id: &ScopeId,
        scope: &CoveredScope,
        sources: &BTreeSet<Source>,
    ) -> Result<Vec<IdCoverage>, StoreError> {
        let (stored, none) = (scope.store.stored_ids().await?, IdSet::new());
        let (expired_before, current) =
            (scope.sink.view().proofs.expired_before(), scope.sources.current());
        let residents = Arc::clone(&scope.sources.snapshot().residents);
        let coverage_of = |source: &Source| {
            let stored = stored.get(source).unwrap_or(&none);
            let expected = self.due_ids(id, source).and_then(|due| {
                let is_private = residents.get(source).is_some_and(|it| it.scope.group != id.group);
                let first = self.ledger.first_in_tier(id, source, stored, due.first, is_private)?;
                let expired = self.ledger.last_expired_id(source, stored, expired_before);
                // The event log has trades from after the end of a removed source, which the scope does not record.
                let last =
                    if current.contains(source) { due.last } else { due.last.min(stored.last()?) };
                Some((expired.map_or(first, |last| first.max(last + 1)), last))
            });
            self.id_coverage(source, expected, stored)
        };
        Ok(sources.iter().map(coverage_of).collect())
    }

    fn id_coverage(
        &self,
        source: &Source,
        expected: Option<(TradeId, TradeId)>,
        stored: &IdSet,
    ) -> IdCoverage {
        let expected = expected.filter(|(first, due)| first <= due);
        let expected = expected
            .map(|(first, due)| IdRange { first, last: self.contiguous_end(source, due, stored) });
        let missing: IdSet = expected.into_iter().flat_map(|it| stored.missing_in(it)).collect();
        let (mut holes, mut lost, mut not_recorded) = (IdSet::new(), IdSet::new(), IdSet::new());
        if !missing.is_empty() {
            let not_issued = self.ledger.not_issued(source);
            lost = missing.within(&self.ledger.lost(source));
            holes = missing.without(&not_issued).without(&lost);
            not_recorded = lost.within(&self.ledger.not_recorded(source));
            lost = lost.without(&not_recorded);
        }
        IdCoverage { source: source.clone(), expected, holes, lost, not_recorded }
    }

    /// Returns the last id of the gap-free run of stored ids that follows the id `due`. Trades therefore count as
    /// covered as soon as they are stored, even before they are due.
    fn contiguous_end(&self, source: &Source, due: TradeId, stored: &IdSet) -> TradeId {
        let Some(last) = stored.last().filter(|last| *last > due) else { return due };
        let missing = IdSet::from(stored.missing_in(IdRange { first: due + 1, last }));
        let holes =
            missing.without(&self.ledger.not_issued(source)).without(&self.ledger.lost(source));
        holes.first().map_or(last, |hole| hole - 1)
    }

    fn describe(&self, scope: &ScopeId, ids: IdCoverage) -> (Source, SourceCoverage) {
        let IdCoverage { source, expected, holes, lost, not_recorded } = ids;
        // A row describes the ids since the source's last absence, so that it never claims those of the absence.
        let resumed = not_recorded.last().map_or(TradeId::ZERO, |id| id.saturating_add(1));
        let expected = expected.map(|it| IdRange { first: it.first.max(resumed), ..it });
        let expected = expected.filter(|it| it.first <= it.last);
        let now = self.config.session.reader_time();
        let last_trade =
            self.ledger.last_trade(&source).map_or(WallTime(0), |(_, at_us)| at_us.wall());
        let in_log = self.config.hot.completeness_proof(&source).proven_to;
        let allowed = self.config.hot.overdue_after(source.venue);
        // A scope that has not written this source yet cannot be late. In that case, use the time up to which the event
        // log is known to be complete.
        let in_tier = self.config.scopes.get(scope).and_then(|tier| {
            let view = tier.sink.view();
            let proof = view.proofs.newest().and_then(|_| view.proofs.get(&source))?;
            Some((proof.proven_to, Millis(allowed.0 + Millis::from(tier.grace).0)))
        });
        let (confirmed_to, allowed) = in_tier.unwrap_or((in_log, allowed));
        let is_late = now.since(confirmed_to) > allowed;
        let state = match () {
            () if !holes.is_empty() => CoverageState::Repairing,
            () if is_late || self.config.hot.is_overdue(&source, in_log) => CoverageState::Unknown,
            () if !lost.is_empty() => CoverageState::Lost,
            () if now.since(last_trade) > QUIET_AFTER => CoverageState::Quiet,
            () => CoverageState::Complete,
        };
        let quality = match state {
            _ if !lost.is_empty() => Quality::Lost,
            CoverageState::Complete | CoverageState::Quiet => Quality::Proven,
            CoverageState::Repairing | CoverageState::Unknown | CoverageState::Lost => {
                Quality::Unknown
            }
        };
        let missing = |ids: IdRange| {
            let times = self.ledger.times_around(&source, ids);
            let to = WallTime(times.end().div_ceil(Micros(1000))).min(now);
            MissingTrades { ids: to_id_span(ids), from: times.start().wall(), to }
        };
        let coverage = SourceCoverage {
            region: self.config.region.clone(),
            scope: scope.clone(),
            venue: source.venue.to_string(),
            symbol: source.symbol.to_string(),
            state,
            expected: expected.map(to_id_span),
            holes: holes.ranges().map(missing).collect(),
            lost: lost.ranges().map(missing).collect(),
            confirmed_to,
            staleness: Some(now.since(confirmed_to)),
            quality: Some(quality),
        };
        (source, coverage)
    }

    fn now(&self) -> BootTime {
        self.config.platform.clock.boot()
    }

    async fn save_loop(&self) {
        sleep(SAVE_INTERVAL).await;
        loop {
            sleep(if self.save().await { SAVE_INTERVAL } else { CHECK_INTERVAL_MAX }).await;
        }
    }

    async fn save(&self) -> bool {
        let (CoverageConfig { platform, tasks, .. }, ledger) =
            (&self.config, Arc::clone(&self.ledger));
        save_file(platform, tasks, LEDGER_FILE, move |disk| ledger.save(disk)).await
    }
}

/// Converts a range of ids or minutes to its form in the API and in table versions.
pub(crate) fn to_id_span<T: Unit>(ids: Span<T>) -> IdSpan {
    IdSpan { first: ids.first.into(), last: ids.last.into() }
}
