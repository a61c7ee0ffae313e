//! The job that works on a scope's fetches while this worker holds the lease.

use super::progress::Progress;
use super::requests::{Round, Task};
use super::survey::Survey;
use super::{FetchScope, LOOKBACK, lookback_record, note_of, stopped_state};
use crate::ingest::history::TradeHistory;
use crate::ingest::model::VenueId;
use crate::supervisor::{BackgroundTask, WriterTask};
use crate::tiers::cold::errors::WriterError;
use crate::tiers::cold::import::{BatchImportError, CandleBatch, ImportBatch, ImportJob};
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::fetch::{FetchKind, FetchPlan, FetchState, FetchStatus};
use cryptorun_archive::import::batch::format_import_id;
use cryptorun_archive::imports::{ImportKind, ImportPhase};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_client::session::client::SessionClient;
use cryptorun_core::model::data_act::{BY_HOLDER, DataAct, IMPORT};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{ImportedRows, RestLimit};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::lock;
use cryptorun_platform::random::Random;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TASK: BackgroundTask = BackgroundTask::Writer(WriterTask::Fetch);
/// The first round is short, so that rows appear at once. Each further one is twice as long, to write few files.
const ROUND_FIRST: Duration = Duration::from_secs(2);
const ROUND_MAX: Duration = Duration::from_secs(10);
/// How often the job checks the lease, and work that waits for a retry or for the end of a minute.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the job looks for new work when everything is done.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause after the tables failed to take a batch.
const STORE_RETRY_MAX: Duration = Duration::from_secs(60);

pub(super) struct Holder {
    pub scope: FetchScope,
    pub history: Arc<dyn TradeHistory>,
    pub client: Arc<SessionClient>,
    pub random: Arc<dyn Random>,
}

/// A fetch that has not ended.
struct OpenFetch {
    /// The import id, or [`LOOKBACK`].
    key: String,
    plan: FetchPlan,
    /// `None` for a look-back that has no import yet.
    note: Option<ImportNote>,
}

/// The job's state during one epoch.
#[derive(Default)]
struct EpochState {
    progress: BTreeMap<String, Progress>,
    /// The look-back's import, between its audit entry and its first version.
    new_lookback: Option<ImportNote>,
    /// The number of consecutive rounds with requests.
    rounds: u32,
    /// The number of consecutive rounds that the tables failed.
    failures: u32,
}

impl Holder {
    pub async fn run(self) {
        let (mut sources, board) = (self.scope.sources.clone(), &self.scope.cold.fetches);
        let (mut token, mut state, tasks) = (None, EpochState::default(), &self.scope.cold.tasks);
        loop {
            if token != self.token() {
                (token, state) = (self.token(), EpochState::default());
                lock(&board.running).clear();
                tasks.succeeded(TASK);
            }
            let pause = match token {
                None => POLL_INTERVAL,
                Some(_) => match self.run_round(&mut state).await {
                    Ok(pause) => {
                        state.failures = 0;
                        tasks.succeeded(TASK);
                        pause
                    }
                    Err(error) => {
                        let pause = self.report_failure(&error, &mut state.failures);
                        // Other errors are the cluster's, or a conflict among the rows.
                        let own =
                            if let BatchImportError::Failed(it) = error { Err(it) } else { Ok(()) };
                        tasks.record(TASK, own);
                        pause
                    }
                },
            };
            let lease_changed = async {
                while token == self.token() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = sleep(pause) => {}
                () = board.requested.notified() => {}
                () = sources.changed() => {}
                () = lease_changed => {}
            }
        }
    }

    fn token(&self) -> Option<Token> {
        self.scope.session.holds(self.scope.sink.scope()).map(|held| held.token)
    }

    /// Gives each venue's round to the first fetch that has requests for it. Returns the pause before the next round.
    async fn run_round(&self, state: &mut EpochState) -> Result<Duration, BatchImportError> {
        let board = &self.scope.cold.fetches.running;
        let mut fetches = self.open_fetches().await?;
        if fetches.iter().all(|it| it.key == LOOKBACK) && self.begin_absence().await? {
            fetches = self.open_fetches().await?;
        }
        fetches.sort_by_key(|it| {
            it.key != LOOKBACK && it.note.as_ref().is_some_and(|it| it.by == BY_HOLDER)
        });
        state.progress.retain(|key, _| fetches.iter().any(|it| it.key == *key));
        lock(board).retain(|key, _| state.progress.contains_key(key));
        if fetches.is_empty() {
            return Ok(IDLE_INTERVAL);
        }
        let survey = Survey::read(&self.scope).await.map_err(WriterError::from)?;
        let (mut lanes, mut is_waiting) = (BTreeMap::<VenueId, (usize, Vec<Task>)>::new(), false);
        for (index, fetch) in fetches.iter_mut().enumerate() {
            let progress = state.progress.entry(fetch.key.clone()).or_default();
            if let Some(lookback) = self.scope.lookback().filter(|_| fetch.key == LOOKBACK) {
                (fetch.plan.since, fetch.plan.until) = (survey.now - lookback, survey.now);
                progress.retain_sources(|source| survey.sources.current.contains(source));
            }
            let mut outlook = progress.outlook(&fetch.plan, &survey);
            let tasks = outlook.tasks_by_venue();
            let mut status = outlook.status;
            status.problem = status.problem.or_else(|| self.describe_limit(tasks.keys()));
            let before = lock(board).insert(fetch.key.clone(), status.clone());
            is_waiting |= status.state == FetchState::Running;
            self.log_omissions(before.as_ref(), &status);
            if status.state == FetchState::Done && fetch.key != LOOKBACK {
                self.finish(fetch, status).await?;
            }
            if fetch.note.is_none() && !tasks.is_empty() {
                fetch.note = Some(self.begin_lookback(&fetch.plan, &mut state.new_lookback).await?);
            }
            for (venue, tasks) in tasks {
                lanes.entry(venue).or_insert((index, tasks));
            }
        }
        if lanes.is_empty() {
            state.rounds = 0;
            return Ok(if is_waiting { POLL_INTERVAL } else { IDLE_INTERVAL });
        }
        let deadline = Instant::now() + exponential_delay(ROUND_FIRST, state.rounds, ROUND_MAX);
        state.rounds = state.rounds.saturating_add(1);
        let send = |(index, tasks): (usize, Vec<Task>)| {
            let fetch = &fetches[index];
            state.progress.entry(fetch.key.clone()).or_default().problem = None;
            async move { (fetch, Round::run(&*self.history, tasks, deadline).await) }
        };
        let mut batches: Vec<(&OpenFetch, Round)> = Vec::new();
        for (fetch, round) in join_all(lanes.into_values().map(send).collect::<Vec<_>>()).await {
            match batches.iter_mut().find(|it| it.0.key == fetch.key && it.1.has_room_for(&round)) {
                Some((_, batch)) => batch.0.extend(round.0),
                None => batches.push((fetch, round)),
            }
        }
        let mut has_responses = false;
        for (fetch, round) in batches {
            has_responses |= round.0.iter().any(|(_, result)| result.is_ok());
            match self.store(fetch, round, state).await {
                Ok(()) | Err(BatchImportError::Reverted(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(if has_responses { Duration::ZERO } else { ROUND_FIRST })
    }

    /// Names the first of these venues that has lowered the pace of requests by more than half.
    fn describe_limit<'a>(&self, mut venues: impl Iterator<Item = &'a VenueId>) -> Option<String> {
        venues.find_map(|venue| {
            let RestLimit { per_minute, built_in_per_minute } = self.history.rest_limit(*venue)?;
            (per_minute < built_in_per_minute / 2).then(|| {
                format!(
                    "{venue} accepts only about {per_minute} of {built_in_per_minute} requests a minute; \
                     the candles for the scan come first"
                )
            })
        })
    }

    /// Returns the look-back, and then the requested fetches, oldest first.
    async fn open_fetches(&self) -> Result<Vec<OpenFetch>, BatchImportError> {
        let records = self.scope.records().await.map_err(WriterError::from)?;
        let (lookback, mut open) = (lookback_record(&records), Vec::new());
        if self.scope.lookback().is_some() && lookback.and_then(stopped_state).is_none() {
            let plan = FetchPlan { kind: FetchKind::Lookback, ..FetchPlan::default() };
            let note = lookback.map(|it| note_of(&it.status.id, &it.status.by, &plan));
            open.push(OpenFetch { key: LOOKBACK.to_owned(), plan, note });
        }
        for record in records.iter().rev().filter(|it| it.status.kind == ImportKind::Fetch) {
            if let (None, Some(plan)) = (stopped_state(record), &record.fetch) {
                let note = Some(note_of(&record.status.id, &record.status.by, plan));
                open.push(OpenFetch { key: record.status.id.clone(), plan: plan.clone(), note });
            }
        }
        Ok(open)
    }

    /// Stores a round's rows. Only then do its responses count, so that the rows of a failed batch are fetched again.
    async fn store(
        &self,
        fetch: &OpenFetch,
        mut round: Round,
        state: &mut EpochState,
    ) -> Result<(), BatchImportError> {
        let (candles, trades, mut counts) = (round.take_candles(), round.take_trades(), Vec::new());
        if let Some(note) = fetch.note.as_ref().filter(|_| candles.len() + trades.len() > 0) {
            let job = || match trades.is_empty() {
                true => ImportJob::Candles(CandleBatch {
                    groups: candles.clone(),
                    origin: CandleOrigin::Venue,
                    note: note.clone(),
                    is_dry_run: false,
                    skips_conflicts: true,
                }),
                false => ImportJob::Batch(ImportBatch {
                    groups: trades.clone(),
                    note: note.clone(),
                    skips_conflicts: true,
                    ..ImportBatch::default()
                }),
            };
            counts = self.submit_patiently(job).await?;
            state.new_lookback.take_if(|it| it.id == note.id);
        }
        let progress = state.progress.entry(fetch.key.clone()).or_default();
        progress
            .conflicting
            .extend(counts.into_iter().filter(|it| it.conflicting > 0).map(|it| it.source));
        round.0.into_iter().for_each(|(task, result)| progress.record(task, result));
        Ok(())
    }

    /// Returns the note of a look-back that has stored nothing yet, and writes its audit entry once.
    async fn begin_lookback(
        &self,
        plan: &FetchPlan,
        new_lookback: &mut Option<ImportNote>,
    ) -> Result<ImportNote, BatchImportError> {
        if let Some(note) = new_lookback {
            return Ok(note.clone());
        }
        let note = note_of(&format_import_id(self.random.next_u64()), BY_HOLDER, plan);
        self.audit(&note).await?;
        Ok(new_lookback.insert(note).clone())
    }

    /// Begins the fetch of a pair's absence. Returns `false` if none is due.
    async fn begin_absence(&self) -> Result<bool, BatchImportError> {
        let records = self.scope.records().await.map_err(WriterError::from)?;
        let note = super::absences::next_absence(&self.scope, &records).await;
        let Some(note) = note.map_err(WriterError::from)? else { return Ok(false) };
        self.audit(&note).await?;
        self.submit_patiently(|| ImportJob::Note(note.clone().into())).await.map(|_| true)
    }

    async fn audit(&self, note: &ImportNote) -> Result<(), BatchImportError> {
        let (scope, detail) =
            (self.scope.sink.scope().clone(), format!("{} {}", note.id, note.name));
        let act = DataAct { scope, action: IMPORT.to_owned(), by: note.by.clone(), detail };
        self.client.audit(&act).await.map_err(BatchImportError::AuditFailed)
    }

    /// Repeats a job while the writer is busy or no second region is reachable, so that its rows are fetched only once.
    async fn submit_patiently(
        &self,
        job: impl Fn() -> ImportJob,
    ) -> Result<Vec<ImportedRows>, BatchImportError> {
        let (token, mut failures) = (self.token(), 0);
        loop {
            match self.scope.submit(job()).await {
                Err(error @ (BatchImportError::Busy | BatchImportError::NotReplicated)) => {
                    sleep(self.report_failure(&error, &mut failures).min(IDLE_INTERVAL)).await;
                }
                result => return result.map(|it| it.rows),
            }
            if token != self.token() {
                return Err(BatchImportError::NotWriter);
            }
        }
    }

    /// Builds the candles of fetched trades, and stores the end of the fetch with its omissions.
    async fn finish(&self, fetch: &OpenFetch, status: FetchStatus) -> Result<(), BatchImportError> {
        let Some(note) = fetch.note.clone() else { return Ok(()) };
        while fetch.plan.kind == FetchKind::Trades
            && self.scope.submit(ImportJob::Rebuild).await?.has_more
        {}
        let has_failed = status.omissions.iter().any(|it| it.is_failure);
        let phase = Some(if has_failed { ImportPhase::Stopped } else { ImportPhase::Finished });
        let plan = Some(FetchPlan { omissions: status.omissions, ..fetch.plan.clone() });
        tracing::info!(scope = %self.scope.sink.scope(), id = note.id, has_failed, "fetch ended");
        self.scope
            .submit(ImportJob::Note(ImportNote { phase, fetch: plan, ..note }.into()))
            .await
            .map(drop)
    }

    /// Shows an error of the tables in the status of every running fetch, and returns the pause before the next attempt.
    fn report_failure(&self, error: &BatchImportError, failures: &mut u32) -> Duration {
        let problem = match error {
            BatchImportError::NotWriter | BatchImportError::Reverted(_) => return POLL_INTERVAL,
            BatchImportError::NotReplicated => "waiting for a worker in a second region".to_owned(),
            error => format!("cannot store the fetched rows: {error}"),
        };
        if *failures == 0 {
            tracing::warn!(scope = %self.scope.sink.scope(), problem, "a fetch is delayed; retrying");
        }
        let mut running = lock(&self.scope.cold.fetches.running);
        for status in running.values_mut().filter(|it| it.state == FetchState::Running) {
            (status.problem, status.time_left) = (Some(problem.clone()), None);
        }
        *failures = failures.saturating_add(1);
        exponential_delay(POLL_INTERVAL, *failures - 1, STORE_RETRY_MAX)
    }

    fn log_omissions(&self, before: Option<&FetchStatus>, status: &FetchStatus) {
        let known = before.map_or(&[][..], |it| &it.omissions);
        for omission in status.omissions.iter().filter(|it| it.is_failure) {
            if known.iter().all(|it| it.reason != omission.reason) {
                let (scope, sources) = (self.scope.sink.scope(), omission.sources.join(", "));
                tracing::warn!(%scope, sources, cause = omission.reason, "cannot fetch history");
            }
        }
    }
}
