//! Passes import and revert jobs from the API to the table writer.

use crate::tiers::cold::errors::WriterError;
use cryptorun_archive::delta::note::{ImportNote, VersionNote};
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::import::candle_batch::{CandleGroup, InvalidCandles};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::ImportedRows;
use cryptorun_platform::lock;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

/// Maximum number of jobs queued for the writer.
const QUEUED_JOBS_MAX: usize = 4;
/// How many recent imports and reverts are remembered, to avoid duplicate audit entries and to show them as running.
const REMEMBERED_IMPORTS_MAX: usize = 64;
/// How long a batch waits for the one before it, which may still be on its way.
const ORDER_TIMEOUT: Duration = Duration::from_secs(25);

/// The reason why an import job failed. The job is safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum BatchImportError {
    #[error("other imports are in progress")]
    Busy,
    #[error("nothing was changed, because the audit entry could not be written: {0}")]
    AuditFailed(String),
    /// The cluster's refusal, which holds the permit that users must approve.
    #[error("{}", _0.detail)]
    ApprovalRequired(Box<cryptorun_core::wire::Problem>),
    #[error(
        "no second region has confirmed these rows, so a failover could lose them: bring another region's worker \
         back and import again; rows that are stored are not stored twice"
    )]
    NotReplicated,
    #[error(
        "batch {0} of this import was not stored here, so the one after it was refused: send both again"
    )]
    OutOfOrder(u64),
    #[error("the scope has another holder now")]
    NotWriter,
    #[error(
        "{source_name}: {why}. Check --source, or revert the earlier import; --without-ids identifies trades by \
         time, and --skip-conflicts keeps the stored trades"
    )]
    ConflictingTrade { source_name: String, why: String },
    #[error(
        "{source_name}, {interval}: {why}. Check --source, or revert the earlier import; --skip-conflicts keeps the \
         stored candles"
    )]
    ConflictingCandle { source_name: String, interval: Interval, why: String },
    #[error(transparent)]
    InvalidCandles(#[from] InvalidCandles),
    #[error("the import {0} was reverted, and accepts no more rows: start a new one")]
    Reverted(String),
    #[error(
        "the new rows of {0} alternate too often with stored ones: import the file in smaller parts"
    )]
    Interleaved(String),
    #[error("there is no import {0}; list them with: cryptorun cold imports")]
    UnknownImport(String),
    #[error(transparent)]
    Failed(#[from] WriterError),
}

pub enum ImportJob {
    /// A batch of trades.
    Batch(ImportBatch),
    Candles(CandleBatch),
    /// Records an import's start, end or plan, or a decision about a price break.
    Note(VersionNote),
    /// One step of removing an import's rows.
    Revert(ImportNote),
    /// One step of rebuilding the candles of imported trades.
    Rebuild,
}

impl ImportJob {
    /// Returns the import that the job belongs to.
    pub(super) fn note(&self) -> Option<&ImportNote> {
        match self {
            Self::Batch(batch) => Some(&batch.note),
            Self::Candles(CandleBatch { note, .. }) | Self::Revert(note) => Some(note),
            Self::Note(note) => note.import(),
            Self::Rebuild => None,
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        matches!(
            self,
            Self::Batch(ImportBatch { is_dry_run: true, .. })
                | Self::Candles(CandleBatch { is_dry_run: true, .. })
        )
    }

    /// Refuses invalid candles.
    pub(super) fn validate(&self, session: &SessionState) -> Result<(), BatchImportError> {
        let (Self::Candles(batch), now_us) = (self, session.cluster_time().micros()) else {
            return Ok(());
        };
        Ok(batch.groups.iter().try_for_each(|group| group.validate(now_us))?)
    }
}

/// A batch's place among those of its import, for a client that has several in flight.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchOrder<'a> {
    /// The import's id.
    pub import: &'a str,
    pub number: Option<u64>,
    /// The number of the batch that this worker must have written last.
    pub after: Option<u64>,
}

/// Fetched or imported candles for the table `external_candles`.
#[derive(Clone)]
pub struct CandleBatch {
    pub groups: Vec<CandleGroup>,
    /// `Venue` or `File`. It replaces the rows' own origin.
    pub origin: CandleOrigin,
    pub note: ImportNote,
    /// Whether to count the rows without storing them.
    pub is_dry_run: bool,
    pub skips_conflicts: bool,
}

#[derive(Default)]
pub struct ImportBatch {
    pub groups: Vec<Group>,
    pub note: ImportNote,
    /// Whether to count the rows without storing them.
    pub is_dry_run: bool,
    pub skips_conflicts: bool,
    /// For each source, the time from which its trades come from the live feed.
    pub live_from_us: BTreeMap<String, Micros>,
}

#[derive(Debug, Default)]
pub struct ImportJobResult {
    pub rows: Vec<ImportedRows>,
    /// Whether the job needs another step.
    pub has_more: bool,
}

pub type ImportResultSender = oneshot::Sender<Result<ImportJobResult, BatchImportError>>;

#[derive(Default)]
pub struct ImportQueue {
    waiting: Mutex<VecDeque<(ImportJob, ImportResultSender)>>,
    /// Wakes the writer when there is import work to do.
    pub work_available: Arc<Notify>,
    /// The imports and reverts that were most recently written to the audit log, as `(import id, user, is_revert)`.
    recently_audited: Mutex<VecDeque<(String, String, bool)>>,
    /// When each of the most recent imports last sent a job. A batch of known rows leaves no trace in a table.
    recently_active: Mutex<VecDeque<(String, WallTime)>>,
    /// The number of the batch that each of the most recent imports wrote last.
    last_batches: watch::Sender<VecDeque<(String, u64)>>,
}

impl ImportQueue {
    pub fn add(&self, work: ImportJob, answer: ImportResultSender) -> Result<(), BatchImportError> {
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= QUEUED_JOBS_MAX {
            return Err(BatchImportError::Busy);
        }
        waiting.push_back((work, answer));
        self.work_available.notify_one();
        Ok(())
    }

    pub fn next(&self) -> Option<(ImportJob, ImportResultSender)> {
        let mut waiting = lock(&self.waiting);
        let next = waiting.pop_front();
        if !waiting.is_empty() {
            self.work_available.notify_one();
        }
        next
    }

    pub fn has_waiting_job(&self) -> bool {
        !lock(&self.waiting).is_empty()
    }

    /// Drops the queued jobs. Their clients then retry with the next writer.
    pub fn clear(&self) {
        lock(&self.waiting).clear();
        self.last_batches.send_modify(VecDeque::clear);
    }

    /// Returns when this worker last received a job of an import.
    pub fn last_job_at(&self, id: &str) -> Option<WallTime> {
        lock(&self.recently_active).iter().find(|it| it.0 == id).map(|it| it.1)
    }

    pub(super) fn record_job(&self, id: &str, at: WallTime) {
        remember(&mut lock(&self.recently_active), id, at);
    }

    /// Waits until `number` is the last batch of the import `id` that was written.
    pub(super) async fn wait_for_batch(
        &self,
        id: &str,
        number: u64,
    ) -> Result<(), BatchImportError> {
        let mut last = self.last_batches.subscribe();
        let is_written = last.wait_for(|all| all.iter().any(|it| (&*it.0, it.1) == (id, number)));
        timeout(ORDER_TIMEOUT, is_written)
            .await
            .map(drop)
            .map_err(|_| BatchImportError::OutOfOrder(number))
    }

    pub(super) fn record_batch(&self, id: &str, number: u64) {
        self.last_batches.send_modify(|all| remember(all, id, number));
    }

    /// Runs `audit`, unless this user's import or revert already has an audit entry.
    pub(super) async fn audit_once(
        &self,
        note: Option<&ImportNote>,
        audit: impl AsyncFnOnce() -> Result<(), BatchImportError>,
    ) -> Result<(), BatchImportError> {
        let key = note.map(|note| (note.id.clone(), note.by.clone(), note.reverts));
        if key.as_ref().is_some_and(|key| lock(&self.recently_audited).contains(key)) {
            return Ok(());
        }
        audit().await?;
        let mut audited = lock(&self.recently_audited);
        audited.truncate(REMEMBERED_IMPORTS_MAX);
        key.into_iter().for_each(|key| audited.push_front(key));
        Ok(())
    }
}

/// Sets an import's value in a list of the most recent imports.
fn remember<T>(recent: &mut VecDeque<(String, T)>, id: &str, value: T) {
    recent.retain(|it| it.0 != id);
    recent.push_front((id.to_owned(), value));
    recent.truncate(REMEMBERED_IMPORTS_MAX);
}
