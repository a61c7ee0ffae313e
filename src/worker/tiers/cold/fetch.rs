//! Fetches history from the venues: a scope's look-back, and the candles and trades that users request.
//!
//! Each fetch is an import, and its request is a note in a table version. The holder works in rounds (`holder`): it
//! reads what the tables have (`survey`), derives what is left (`progress`, `needs`, `ranks`), asks the venues (`requests`), and
//! stores the responses in as few batches as possible.
//!
//! Invariant: only the tables say what is done. A restart or a failover therefore loses at most one round.

mod absences;
mod doubts;
mod holder;
mod needs;
mod progress;
mod ranks;
mod requests;
mod survey;

use super::import::{BatchImportError, ImportJob, ImportJobResult};
use super::scope::ColdScope;
use super::versions::ImportRecord;
use crate::ingest::model::Source;
use crate::storage::fenced_log::fence::Sink;
use crate::storage::fenced_log::store::StoreError;
use crate::supervisor::Job;
use crate::tiers::context::TierContext;
use crate::tiers::ledger::Ledger;
use crate::tiers::sources::ScopeSources;
use cryptorun_archive::delta::note::{ImportNote, VersionNote};
use cryptorun_archive::fetch::{FetchKind, FetchPlan, FetchState, FetchStatus};
use cryptorun_archive::imports::{ImportKind, ImportPhase};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::lock;
use progress::Progress;
use std::sync::Arc;
use survey::Survey;

/// The key of the look-back among the running fetches, whose other keys are import ids.
const LOOKBACK: &str = "";
/// More missed trades than this delay a requested fetch noticeably.
const BACKLOG_TRADES_MIN: u64 = 50_000;

/// The parts of a cold scope that fetches use.
pub struct FetchScope {
    pub sink: Sink,
    pub session: Arc<SessionState>,
    pub cold: Arc<ColdScope>,
    pub ledger: Arc<Ledger>,
    pub sources: ScopeSources,
}

/// Returns the job that carries out the scope's fetches while this worker holds its lease.
pub(super) fn job(context: &TierContext<'_>, cold: Arc<ColdScope>) -> (&'static str, Job) {
    let scope = FetchScope {
        sink: context.sink.clone(),
        session: Arc::clone(context.session),
        cold,
        ledger: Arc::clone(context.hot.ledger()),
        sources: context.sources.clone(),
    };
    let holder = holder::Holder {
        scope,
        history: Arc::clone(context.history),
        client: Arc::clone(context.client),
        random: Arc::clone(&context.platform.random),
    };
    crate::supervisor::job("fetch", |stop| async move {
        stop.run_until_cancelled(holder.run()).await;
    })
}

impl FetchScope {
    /// Returns the look-back and then the requested fetches, newest first. Returns `None` if the holder has not
    /// examined the look-back yet.
    pub async fn list(&self) -> Result<Option<Vec<FetchStatus>>, StoreError> {
        let (records, mut all) = (self.records().await?, Vec::new());
        let running = lock(&self.cold.fetches.running).clone();
        let missing =
            |it: &Source| self.ledger.overdue_ids(it).without(&self.ledger.lost(it)).count();
        let trades_left: u64 = self.sources.current().iter().map(missing).sum();
        let backlog = (trades_left > BACKLOG_TRADES_MIN)
            .then(|| format!("{trades_left} missed trades are fetched first"));
        if self.lookback().is_some() {
            let record = lookback_record(&records);
            let idle =
                || status_of(&FetchPlan { kind: FetchKind::Lookback, ..FetchPlan::default() });
            let status = match running.get(LOOKBACK) {
                _ if record.is_some_and(|it| stopped_state(it).is_some()) => idle(),
                Some(status) => status.clone(),
                None => return Ok(None),
            };
            let status = FetchStatus { trades_left, ..status };
            all.push(record.map_or(status.clone(), |record| with_record(status, record)));
        }
        for record in records.iter().filter(|it| it.status.kind == ImportKind::Fetch) {
            let stored = record.fetch.as_ref().map(status_of);
            let current =
                running.get(&record.status.id).filter(|_| stopped_state(record).is_none());
            // A fetch is done only when its last note is stored.
            let current = current.map(|it| FetchStatus {
                state: FetchState::Running,
                problem: it.problem.clone().or(backlog.clone()),
                ..it.clone()
            });
            all.extend(current.or(stored).map(|status| with_record(status, record)));
        }
        Ok(Some(all))
    }

    /// Returns the work that a plan would take, and the history that the venues are known not to offer.
    pub async fn estimate(&self, plan: &FetchPlan) -> Result<FetchStatus, StoreError> {
        let survey = Survey::read(self).await?;
        let status = Progress::default().outlook(plan, &survey).status;
        Ok(FetchStatus { state: FetchState::Planned, ..status })
    }

    /// Stores a note without rows, and returns once a second region has it.
    pub async fn write_note(&self, note: impl Into<VersionNote>) -> Result<(), BatchImportError> {
        let note = note.into();
        let is_lookback = note.import().is_some_and(|it| it.kind == Some(ImportKind::Lookback));
        let written = self.submit(ImportJob::Note(note)).await;
        if is_lookback {
            // The last status may be that of the look-back before it was reverted.
            lock(&self.cold.fetches.running).remove(LOOKBACK);
        }
        self.cold.fetches.requested.notify_one();
        written.map(drop)
    }

    /// Returns the scope's imports, newest first.
    pub async fn records(&self) -> Result<Vec<ImportRecord>, StoreError> {
        self.cold.versions.run_query(|store| store.import_records()).await
    }

    pub fn lookback(&self) -> Option<Millis> {
        self.sources.snapshot().listing.as_ref()?.lookback.filter(|it| *it > Millis::ZERO)
    }

    /// Submits a job of a fetch that already has its audit entry.
    async fn submit(&self, job: ImportJob) -> Result<ImportJobResult, BatchImportError> {
        self.cold.submit(&self.sink, &self.session, job, async || Ok(())).await
    }
}

/// Returns the note that each version of a fetch carries.
pub fn note_of(id: &str, by: &str, plan: &FetchPlan) -> ImportNote {
    let kind =
        if plan.kind == FetchKind::Lookback { ImportKind::Lookback } else { ImportKind::Fetch };
    let (id, by, name) = (id.to_owned(), by.to_owned(), describe(plan));
    ImportNote { id, by, name, kind: Some(kind), ..ImportNote::default() }
}

/// Returns the import that the look-back adds to. It keeps one id until it is cancelled or reverted.
pub fn lookback_record(records: &[ImportRecord]) -> Option<&ImportRecord> {
    records.iter().find(|it| it.status.kind == ImportKind::Lookback)
}

/// Returns the final state of a fetch, or `None` if the holder still works on it.
pub fn stopped_state(record: &ImportRecord) -> Option<FetchState> {
    let is_cancelled = record.fetch.as_ref().is_some_and(|it| it.cancelled_by.is_some());
    match record.phase {
        _ if record.status.reverted_by.is_some() => Some(FetchState::Reverted),
        None | Some(ImportPhase::Open) => None,
        Some(_) if is_cancelled => Some(FetchState::Cancelled),
        Some(_) => Some(FetchState::Done),
    }
}

/// Describes a plan without naming pairs, because the audit log reaches regions that residency may exclude.
fn describe(plan: &FetchPlan) -> String {
    let FetchPlan { kind, since, until, interval, sources, .. } = plan;
    if *kind == FetchKind::Lookback {
        return "candles for the scope's look-back".to_owned();
    }
    let interval = interval.as_ref().map_or(String::new(), |it| format!("{it} "));
    let pairs = if sources.len() == 1 { "pair" } else { "pairs" };
    format!("{interval}{} of {} {pairs} from {since} to {until}", kind.as_str(), sources.len())
}

fn status_of(plan: &FetchPlan) -> FetchStatus {
    FetchStatus {
        kind: plan.kind,
        since: plan.since,
        until: plan.until,
        interval: plan.interval.clone(),
        sources: plan.sources.len() as u64,
        omissions: plan.omissions.clone(),
        ..FetchStatus::default()
    }
}

/// Adds the facts that the tables keep about a fetch.
fn with_record(mut status: FetchStatus, record: &ImportRecord) -> FetchStatus {
    status.id.clone_from(&record.status.id);
    status.by.clone_from(&record.status.by);
    status.rows = record.status.rows.values().sum();
    let Some(state) = stopped_state(record) else { return status };
    let cancelled_by = record.fetch.as_ref().and_then(|it| it.cancelled_by.as_ref());
    let resume = match status.kind {
        FetchKind::Lookback => "; resume it with: cryptorun cold fetch --lookback",
        _ => "",
    };
    let by = record.status.reverted_by.as_ref().or(cancelled_by);
    status.problem = by.map(|by| format!("{} by {by}{resume}", state.as_str()));
    status.sources_ready = if state == FetchState::Done { status.sources } else { 0 };
    FetchStatus { state, ..status }
}
