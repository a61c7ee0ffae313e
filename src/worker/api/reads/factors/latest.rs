//! The tasks that recompute the latest factors after every change, so that requests are served from memory.
//!
//! A worker runs one for each warm scope from its start. A caller who may not read the group's cold scope, or who gets the
//! candles of a fork, gets another, which ends when its requests stop.
//!
//! Invariant: a request waits for the minutes that had closed when it arrived, so it shows none older than an event did.

use super::{ReadableScopes, WorkerApi};
use crate::query::QueryError;
use crate::query::budget::ReadSize;
use crate::query::candles::CandleReader;
use crate::query::factors::funding::FundingInputs;
use crate::query::factors::{
    AS_OF_AGE_MAX, Factors, LatestFactors, Memberships, add_liquidity, known_to,
};
use crate::query::history::TableSnapshot;
use crate::query::timelines::QualitySummary;
use crate::storage::fenced_log::proofs::Closing;
use crate::tiers::cold::last_replicated_seq;
use cryptorun_archive::factors::WINDOW_HOURS;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// A task is idle if nobody has requested its factors for this long.
const IDLE_AFTER: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After computing the factors, a task pauses for this many times as long as the computation took, or until a
/// minute closes.
const PAUSE_FACTOR: u32 = 4;
const IDLE_PAUSE_FACTOR: u32 = 40;
/// The longest wait for a computation. It is shorter than a client's timeout.
const COMPUTATION_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a new task waits for the tables to become readable. After that, their part of each row is `unknown`.
const TABLES_WAIT_MAX: Duration = Duration::from_secs(3);

pub struct FactorSnapshot {
    /// The response metadata, including the log position and table versions that the rows were computed from.
    pub origin: DataOrigin,
    pub reader: CandleReader,
    pub history: Option<TableSnapshot>,
    pub rows: Vec<Factors>,
    /// The quality of all sources together.
    summary: QualitySummary,
}

#[derive(Default)]
struct Computed {
    snapshot: Option<Result<Arc<FactorSnapshot>, Arc<QueryError>>>,
    /// Whether the inputs have changed since, and the task left the snapshot as it was because it was idle.
    is_postponed: bool,
    /// How far the minutes had closed when the computation began.
    closing: Closing,
}

/// Identifies a task: its scope, whether it also reads the cold tables, and whether it includes a fork.
type TaskKey = (ScopeId, bool, bool);

#[derive(Default)]
pub struct FactorTasks(Mutex<BTreeMap<TaskKey, FactorTask>>);

struct FactorTask {
    requested_at: Option<Instant>,
    computed: watch::Receiver<Computed>,
    wake: Arc<Notify>,
}

impl FactorSnapshot {
    /// Returns the quality of the selected sources within the factors' window.
    pub fn quality_summary(&self, selection: &Selection) -> QualitySummary {
        match *selection == Selection::everything() {
            true => self.summary.clone(),
            false => summarize(&self.reader, selection),
        }
    }
}

impl WorkerApi {
    /// Computes the factors of every warm scope from now until `stop`, so that requests rarely wait for them.
    pub fn keep_factors_ready(&self, stop: CancellationToken) {
        for (id, warm) in self.handles.iter().filter(|(id, _)| id.tier == Tier::Warm) {
            let cold = self.handles.get(&ScopeId::new(Tier::Cold, id.group.as_str())).cloned();
            let key = (id.clone(), cold.is_some(), false);
            let scopes = ReadableScopes {
                main: warm.clone(),
                warm: Some(warm.clone()),
                cold,
                with_fork: false,
            };
            let task = self.start_factor_task(key.clone(), scopes, Some(stop.clone()));
            lock(&self.factor_tasks.0).insert(key, task);
        }
    }

    pub(super) async fn latest_factors(
        &self,
        scopes: ReadableScopes,
    ) -> Result<Arc<FactorSnapshot>, Arc<QueryError>> {
        let key = (scopes.main.sink.scope().clone(), scopes.cold.is_some(), scopes.with_fork);
        let (mut computed, wake) = {
            let mut tasks = lock(&self.factor_tasks.0);
            let task = tasks
                .entry(key.clone())
                .or_insert_with(|| self.start_factor_task(key, scopes.clone(), None));
            task.requested_at = Some(Instant::now());
            (task.computed.clone(), Arc::clone(&task.wake))
        };
        let is_current = |it: &Computed| !it.is_postponed && it.closing == scopes.closing();
        if !is_current(&computed.borrow()) {
            wake.notify_one();
            // After the timeout, the earlier snapshot is served with its age.
            _ = timeout(COMPUTATION_WAIT_MAX, computed.wait_for(is_current)).await;
        }
        let computed = computed.wait_for(|it| it.snapshot.is_some()).await.ok();
        let snapshot = computed.and_then(|it| it.snapshot.clone());
        snapshot.unwrap_or_else(|| Err(Arc::new(QueryError::Stopped)))
    }

    /// Starts a task that runs until `stop`, or without that until it is idle.
    fn start_factor_task(
        &self,
        key: TaskKey,
        scopes: ReadableScopes,
        stop: Option<CancellationToken>,
    ) -> FactorTask {
        let (sender, computed) = watch::channel(Computed::default());
        let wake = Arc::new(Notify::new());
        let mut api = self.clone();
        api.worker.budget = self.budget.of("factors", ReadSize::Large);
        let task = api.run_factor_task(key, scopes, sender, Arc::clone(&wake), stop.is_none());
        let task = stop.unwrap_or_default().run_until_cancelled_owned(task);
        drop(self.platform.spawn.spawn("factors", Box::pin(async { _ = task.await })));
        FactorTask { requested_at: None, computed, wake }
    }

    async fn run_factor_task(
        self,
        key: TaskKey,
        scopes: ReadableScopes,
        computed: watch::Sender<Computed>,
        wake: Arc<Notify>,
        ends_when_idle: bool,
    ) {
        let (mut changes, mut done, latest) = (scopes.main.sink.watch(), None, Arc::default());
        let inputs = || {
            let tables =
                scopes.cold.as_ref().map(|it| last_replicated_seq(&it.sink, &self.session));
            let authority = self.provenance(&scopes.main).authority;
            (
                scopes.main.sink.view().end,
                scopes.fork_watermark(),
                authority,
                tables,
                scopes.main.sources.snapshot(),
            )
        };
        let is_idle = |tasks: &BTreeMap<TaskKey, FactorTask>| {
            tasks
                .get(&key)
                .and_then(|it| it.requested_at)
                .is_none_or(|at| at.elapsed() > IDLE_AFTER)
        };
        if let Some(cold) = &scopes.cold {
            let (mut views, session) = (cold.sink.watch(), &self.session);
            if cold.sink.view().end.seq > 0 && last_replicated_seq(&cold.sink, session) == 0 {
                _ = timeout(TABLES_WAIT_MAX, views.wait_for(|it| it.replicated_seq > 0)).await;
            }
        }
        let (mut last_begun, mut took) = (Instant::now(), Duration::ZERO);
        loop {
            let (closing, before, now) = (scopes.closing(), inputs(), Instant::now());
            let is_idle_now = is_idle(&lock(&self.factor_tasks.0));
            let due = match &*computed.borrow() {
                _ if is_idle_now => last_begun + took * IDLE_PAUSE_FACTOR,
                it if it.is_postponed || it.closing != closing => now,
                _ => last_begun + took * (1 + PAUSE_FACTOR),
            };
            let is_outdated =
                done.as_ref() != Some(&before) || computed.borrow().closing != closing;
            let mut next = now + POLL_INTERVAL;
            if is_outdated && now >= due {
                let snapshot = self.compute_factors(&scopes, Arc::clone(&latest)).await;
                done = snapshot.is_ok().then_some(before);
                let snapshot = Some(snapshot.map(Arc::new).map_err(Arc::new));
                computed.send_replace(Computed { snapshot, is_postponed: false, closing });
                (last_begun, took) = (now, now.elapsed());
            } else if is_outdated {
                computed.send_modify(|it| it.is_postponed = is_idle_now);
                next = next.min(due);
            }
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = wake.notified() => {}
                () = sleep_until(next) => {}
            }
            let mut tasks = lock(&self.factor_tasks.0);
            if ends_when_idle && is_idle(&tasks) {
                tasks.remove(&key);
                return;
            }
        }
    }

    async fn compute_factors(
        &self,
        scopes: &ReadableScopes,
        latest: Arc<Mutex<(LatestFactors, FundingInputs)>>,
    ) -> Result<FactorSnapshot, QueryError> {
        let (reader, history) = self.candle_reader(scopes, &Selection::everything(), None).await?;
        let mut origin = DataOrigin {
            position: reader.position,
            finished_to: reader.finished_to(),
            ..self.data_origin(scopes, history.as_ref(), QualitySummary::default())
        };
        let (hot, sources) = (Arc::clone(&self.hot), scopes.main.sources.snapshot());
        let compute = move || {
            let (latest, funding) = &mut *lock(&latest);
            let mut rows = latest.compute(&reader, &Memberships::new(&sources))?;
            let now_us = reader.now_us();
            let current = Selection::everything()
                .during(now_us.saturating_sub(AS_OF_AGE_MAX.micros())..now_us + Micros::MINUTE);
            if let Err(error) = funding.load(history.as_ref(), &current) {
                origin.warnings.push(format!("the funding factors are null: {error}"));
            }
            for Factors { row, live, .. } in &mut rows {
                funding.add_to(row);
                let sample = live.as_ref().and_then(|it| hot.liquidity_at(it, row.as_of.micros()));
                sample.iter().for_each(|it| add_liquidity(row, it));
            }
            let summary = summarize(&reader, &Selection::everything());
            Ok(FactorSnapshot { origin, reader, history, rows, summary })
        };
        self.budget.run(compute).await
    }
}

fn summarize(reader: &CandleReader, selection: &Selection) -> QualitySummary {
    let window = reader.now_us().saturating_sub(WINDOW_HOURS * Micros::HOUR)..Micros::MAX;
    let summary = reader.quality_summary(Interval::Hour, &selection.during(window));
    let followed = reader.sources(selection).filter(|it| it.timeline.proof.is_some());
    let proven_to = summary.proven_to.map(|it| followed.filter_map(known_to).min().unwrap_or(it));
    QualitySummary { proven_to, ..summary }
}
