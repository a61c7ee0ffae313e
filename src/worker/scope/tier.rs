//! The interface between a scope and its tier: the rows to write while this worker holds the lease, and the handling of
//! input while it does not.

use crate::replication::forks::ForkReviewError;
use crate::scope::ScopeContext;
use crate::scope::refill::Refill;
use crate::storage::event_log::LoggedEvent;
use crate::storage::fenced_log::fence::SinkError;
use crate::storage::fenced_log::proofs::Proofs;
use async_trait::async_trait;
use cryptorun_core::model::reconcile::{Fates, Order};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::segments::LogOffset;
use futures_util::future::BoxFuture;
use std::error::Error;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

#[derive(Debug, thiserror::Error)]
pub enum TierError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Forks(#[from] ForkReviewError),
    /// The tier's input is unreadable or contradicts the stored data.
    #[error(transparent)]
    Data(Box<dyn Error + Send + Sync>),
}

/// Rows that are ready to be written as one record.
#[derive(Default)]
pub struct PendingWrite {
    /// The concatenated rows, in the tier's encoding.
    pub rows: Vec<u8>,
    pub row_count: u32,
    /// All input up to and including this time has been processed.
    pub watermark: WallTime,
    /// For each source, how far its trades are complete once this record is written. `None` repeats the values of the
    /// previous record.
    pub proofs: Option<Arc<Proofs>>,
    /// The event log position to acknowledge once the rows are visible.
    pub acknowledge_up_to: LogOffset,
}

/// The outcome of merging the rows of forks into the scope's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForkMergeResult {
    pub row_counts: Fates,
    /// The number of missing events that the merge recovered.
    pub recovered_events: u64,
}

impl ForkMergeResult {
    /// Counts a fork row as merged if it supplied any missing events (`gained` is their number), and as a duplicate
    /// otherwise.
    pub fn count_row(&mut self, gained: u64) {
        self.recovered_events += gained;
        self.row_counts += match gained {
            0 => Fates { duplicate: 1, ..Fates::default() },
            _ => Fates { merged: 1, ..Fates::default() },
        };
    }
}

/// The operations that every tier provides while it holds a lease. Optional capabilities are separate traits.
#[async_trait]
pub trait TierWriter: Send + 'static {
    /// The fork data that [`ForkMerger::gather`] fetches.
    type ForkData: Send + 'static;

    /// Begins an epoch: loads the stored state, and rewinds to the first unacknowledged event.
    async fn begin(&mut self) -> Result<(), TierError> {
        Ok(())
    }

    fn end(&mut self) {}

    /// Makes the next [`TierWriter::drain`] hold nothing back, because the worker is about to stop.
    fn prepare_release(&mut self) {}

    /// Returns the rows that changed since the last call, to be written under `token`. `before` is the previous
    /// watermark.
    async fn drain(&mut self, before: WallTime, token: Token) -> Result<PendingWrite, TierError>;

    /// While this region is cut off from the cluster, keeps serving the region's own readers without a lease. Returns
    /// when the cluster is reachable again.
    async fn run_isolated(&mut self, context: &ScopeContext, stop: &CancellationToken) {
        stop.run_until_cancelled(context.session.heard()).await;
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        None
    }

    fn prompt_writer(&mut self) -> Option<&mut dyn PromptWriter> {
        None
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<Self::ForkData>> {
        None
    }

    fn maintenance(&mut self) -> Option<&mut dyn Maintenance> {
        None
    }
}

/// Input from which a tier builds its rows.
pub enum Input {
    Events(Vec<LoggedEvent>),
    Refill(Refill),
}

/// A tier that builds its rows from the event log's trades.
#[async_trait]
pub trait EventReader: Send {
    /// Waits for input. Safe to cancel while it waits; the result must be passed to [`EventReader::process`].
    async fn next(&mut self) -> Result<Input, TierError>;

    async fn process(&mut self, input: Input) -> Result<(), TierError>;

    /// Processes all events that are currently in the event log.
    async fn drain_input(&mut self) -> Result<(), TierError>;

    /// Returns whether changed rows remain that did not fit into one record.
    fn has_backlog(&self) -> bool;

    /// Returns the rows that are still unwritten when the lease ends, or `None` if the event log alone is enough to
    /// restore them.
    fn pending_rows(&mut self, before: WallTime) -> Option<PendingWrite>;

    /// Acknowledges the events up to `up_to`, whose rows are now visible.
    fn acknowledge_written(&mut self, up_to: LogOffset);

    /// Acknowledges the events whose trades are now in the replicated chain.
    async fn acknowledge_replicated(&mut self) -> Result<(), TierError>;
}

/// A tier whose readers wait for some rows, which are therefore written between the periodic batches.
#[async_trait]
pub trait PromptWriter: Send {
    fn next_write_at(&self) -> Option<Instant>;

    /// Works like [`TierWriter::drain`] for the awaited rows alone. Returns `None` if a whole batch is awaited.
    async fn drain_awaited(&mut self, before: WallTime) -> Result<Option<PendingWrite>, TierError>;
}

/// A tier whose forks hold rows that can be merged back.
#[async_trait]
pub trait ForkMerger<F>: Send {
    /// Fetches the forks of this region and of the regions in `others`. Fails if the forks have changed since the user
    /// reviewed them, as shown by `reviewed_digest`.
    fn gather(
        &self,
        context: &ScopeContext,
        others: Vec<RegionName>,
        order: Order,
    ) -> BoxFuture<'static, Result<F, TierError>>;

    /// Merges the fork data that the chain lacks. The next [`TierWriter::drain`] returns the resulting rows.
    async fn merge_fork(&mut self, forked: &F) -> Result<ForkMergeResult, TierError>;
}

/// A tier that also writes records for maintenance and imports. That work is never put into a barrier, the final record
/// before a handover, because other regions may need a long time to copy the files that it refers to.
#[async_trait]
pub trait Maintenance: Send {
    /// Returns the next compaction, correction or removal of a lost file.
    async fn next_maintenance_write(&mut self, token: Token) -> Result<PendingWrite, TierError>;

    /// Returns the notifier that fires when an import is waiting.
    fn import_waiting(&self) -> Arc<Notify>;

    /// Returns the next batch of an import.
    async fn import(&mut self, token: Token) -> Result<PendingWrite, TierError>;
}

/// Waits for a tier's input. Never returns for a tier that reads no events.
pub async fn next_input(tier: &mut impl TierWriter) -> Result<Input, TierError> {
    let Some(reader) = tier.reader() else { return std::future::pending().await };
    reader.next().await
}

/// Passes the result of [`next_input`] to the tier.
pub async fn process_input(tier: &mut impl TierWriter, input: Input) -> Result<(), TierError> {
    let Some(reader) = tier.reader() else { return Ok(()) };
    reader.process(input).await
}

/// Why an automatic merge changes nothing.
pub const UNCONFIRMED_FORK: &str =
    "the forks have rows that the venue does not confirm, so a user must decide";
