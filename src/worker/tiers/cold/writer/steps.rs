//! Runs the steps of reverts and candle rebuilds beside the writer, which goes on with live trades and lease changes.
//!
//! The writer plans a step, a blocking thread reads and writes its files, and the writer turns the result into
//! versions. Import jobs wait meanwhile.
//!
//! Invariant: a result is used only if the partitions that its step read still have the same files. Otherwise the step
//! is repeated while the writer waits, so that frequent commits cannot starve it.

use super::{TableWriter, WriterError};
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{BatchImportError, ImportJobResult, ImportResultSender};
use crate::tiers::cold::versions::{VersionEntry, VersionStore};
use async_trait::async_trait;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The time budget for one step, which limits how long other imports wait and how much work a failover loses. Each step
/// also costs a commit and its copies, so a much shorter one makes a long job slower.
const STEP_TIME: Duration = Duration::from_secs(1);
/// The time budget for work that the writer waits for.
pub(super) const BLOCKING_STEP_TIME: Duration = Duration::from_millis(250);

/// The versions to write for an import job, and the job's reply.
pub(super) type JobOutput = (Vec<VersionEntry>, ImportJobResult);

/// Work that is done in steps.
pub(super) enum LongJob {
    Revert(Box<ImportNote>),
    /// Removes the imported rows whose ids live trades have.
    RemoveReplaced,
    Rebuild,
}

/// The name of a table and the date of one of its partitions.
pub(super) type Partition = (&'static str, String);
type FilesByPartition = BTreeMap<Partition, Vec<Hash>>;
type WorkResult = Result<Box<dyn StepResult>, WriterError>;
/// Does a step's file work within a time budget.
type Work = Box<dyn FnOnce(&Folder, Duration) -> WorkResult + Send>;

pub(super) struct PlannedStep {
    /// The partitions on whose files the result may depend.
    partitions: BTreeSet<Partition>,
    work: Work,
}

impl PlannedStep {
    pub fn new<R: StepResult + 'static>(
        partitions: BTreeSet<Partition>,
        work: impl FnOnce(&Folder, Duration) -> Result<R, WriterError> + Send + 'static,
    ) -> Self {
        Self { partitions, work: Box::new(|folder, budget| Ok(Box::new(work(folder, budget)?))) }
    }
}

/// The result of a step whose files are written.
#[async_trait]
pub(super) trait StepResult: Send {
    /// Returns whether the result depends on the planned partitions of a date.
    fn depends_on(&self, _date: &str) -> bool {
        true
    }

    /// Builds the step's versions, and updates the writer's state.
    async fn commit(
        self: Box<Self>,
        writer: &mut TableWriter,
        token: Token,
    ) -> Result<JobOutput, WriterError>;
}

pub(super) struct RunningStep {
    job: LongJob,
    /// `None` for work that no client waits for.
    answer: Option<ImportResultSender>,
    planned_files: FilesByPartition,
    done: oneshot::Receiver<WorkResult>,
    /// Whether the writer was woken for other work, which had to wait.
    has_deferred_work: bool,
}

/// The outcome of a job, and the client that waits for it.
pub(super) struct FinishedJob {
    pub output: Result<JobOutput, BatchImportError>,
    pub answer: Option<ImportResultSender>,
}

impl TableWriter {
    #[cfg(test)]
    pub(crate) fn is_step_running(&self) -> bool {
        self.running_step.is_some()
    }

    /// Starts a job's next step. Returns the job's outcome at once if it has no step or cannot be planned.
    pub(super) async fn start_step(
        &mut self,
        job: LongJob,
        answer: Option<ImportResultSender>,
    ) -> Option<FinishedJob> {
        let plan = async {
            let Some(step) = self.plan_step(&job).await? else { return Ok(None) };
            Ok(Some((step.work, self.files_of(step.partitions).await?)))
        };
        let (work, planned_files) = match plan.await {
            Ok(Some(planned)) => planned,
            unplanned => {
                return Some(FinishedJob { output: unplanned.map(|_| Default::default()), answer });
            }
        };
        let (cold, (reply, done)) = (Arc::clone(&self.cold), oneshot::channel());
        drop(self.versions().spawn_blocking("import step", move || {
            drop(reply.send(work(&cold.folder, STEP_TIME)));
            cold.imports.work_available.notify_one();
        }));
        self.running_step =
            Some(RunningStep { job, answer, planned_files, done, has_deferred_work: false });
        None
    }

    /// Returns the outcome of a step, or keeps the step running if it has not ended.
    pub(super) async fn finish_step(
        &mut self,
        mut step: RunningStep,
        token: Token,
    ) -> Option<FinishedJob> {
        let result = match step.done.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Closed) => Err(WriterError::Stopped),
            Err(TryRecvError::Empty) => {
                self.running_step = Some(RunningStep { has_deferred_work: true, ..step });
                return None;
            }
        };
        if step.has_deferred_work || self.cold.imports.has_waiting_job() {
            self.cold.imports.work_available.notify_one();
        }
        let mut read = step.planned_files;
        read.retain(|(_, date), _| result.as_ref().map_or(true, |it| it.depends_on(date)));
        let commit = async {
            let result = match self.files_of(read.keys().cloned().collect()).await? == read {
                true => result?,
                false => match self.plan_step(&step.job).await? {
                    Some(PlannedStep { work, .. }) => {
                        self.run_blocking(move |folder| work(folder, BLOCKING_STEP_TIME)).await??
                    }
                    None => return Ok(Default::default()),
                },
            };
            Ok(result.commit(self, token).await?)
        };
        Some(FinishedJob { output: commit.await, answer: step.answer })
    }

    async fn plan_step(&self, job: &LongJob) -> Result<Option<PlannedStep>, BatchImportError> {
        Ok(match job {
            LongJob::Revert(note) => self.plan_revert(ImportNote::clone(note)).await?,
            LongJob::RemoveReplaced => Some(self.plan_removal_of_replaced().await?),
            LongJob::Rebuild => self.plan_rebuild().await?,
        })
    }

    async fn files_of(
        &self,
        partitions: BTreeSet<Partition>,
    ) -> Result<FilesByPartition, WriterError> {
        let read = move |store: &mut VersionStore| {
            let list = |(table, date): Partition| {
                let files = store.live_files_of(table, &date)?;
                Ok(((table, date), files.iter().map(|it| it.file.hash).collect()))
            };
            partitions.into_iter().map(list).collect::<Result<_, StoreError>>()
        };
        Ok(self.versions().run_query(read).await?)
    }
}
