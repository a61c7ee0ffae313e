//! What a tier adds to a scope: the rows that are written while its lease is held here, and what it does with
//! its input while it is not.

use crate::scope::ScopeParts;
use crate::scope::refill::Refill;
use crate::storage::event_log::LoggedEvent;
use crate::storage::fenced_log::fence::SinkError;
use crate::storage::fenced_log::proofs::Proofs;
use async_trait::async_trait;
use cryptorun_core::model::reconcile::Fates;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::segments::LogOffset;
use futures_util::future::BoxFuture;
use std::error::Error;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

#[derive(Debug, thiserror::Error)]
pub enum TierError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    /// Its input cannot be read, or contradicts what is stored.
    #[error(transparent)]
    Data(Box<dyn Error + Send + Sync>),
}

/// What is ready to be written.
#[derive(Default)]
pub struct PendingWrite {
    /// As their tier encodes them, one behind the other.
    pub rows: Vec<u8>,
    pub count: u32,
    /// Everything at or below it has been taken in.
    pub watermark: WallTime,
    /// `None` leaves those of the previous record in force.
    pub proofs: Option<Arc<Proofs>>,
    /// Of the event log, to be acknowledged once the rows are visible.
    pub upto: LogOffset,
}

/// What came of taking rows of forks in.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForkMergeResult {
    pub fates: Fates,
    /// Events that were missing.
    pub gained: u64,
}

impl ForkMergeResult {
    /// A row whose events decide alone: so many of them were missing.
    pub fn add(&mut self, gained: u64) {
        self.gained += gained;
        self.fates += match gained {
            0 => Fates { duplicate: 1, ..Fates::default() },
            _ => Fates { merged: 1, ..Fates::default() },
        };
    }
}

/// What every tier does while it holds a lease. Optional abilities are traits of their own.
#[async_trait]
pub trait Tier: Send + 'static {
    /// What [`ForkMerger::gather`] fetches.
    type Forked: Send + 'static;

    /// Begins an epoch: loads what is stored, and rewinds to the events that are not acknowledged.
    async fn begin(&mut self) -> Result<(), TierError> {
        Ok(())
    }

    /// Ends an epoch.
    fn end(&mut self) {}

    /// Returns what changed since the last call, to be written under `token`; `before` was the watermark then.
    async fn drain(&mut self, before: WallTime, token: Token) -> Result<PendingWrite, TierError>;

    /// Serves this region's readers without a lease, until the cluster answers again.
    async fn go_on_isolated(&mut self, parts: &ScopeParts, stop: &CancellationToken) {
        stop.run_until_cancelled(parts.session.heard()).await;
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        None
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<Self::Forked>> {
        None
    }

    fn upkeep(&mut self) -> Option<&mut dyn Upkeep> {
        None
    }
}

/// What a tier makes its rows of.
pub enum Input {
    Events(Vec<LoggedEvent>),
    Refill(Refill),
}

/// A tier whose rows are made of the event log's trades.
#[async_trait]
pub trait EventReader: Send {
    /// Waits for input. Safe to drop while it waits; what it returns must be passed to [`EventReader::take`].
    async fn next(&mut self) -> Result<Input, TierError>;

    async fn take(&mut self, input: Input) -> Result<(), TierError>;

    /// Takes all events that the log has now.
    async fn drain_input(&mut self) -> Result<(), TierError>;

    /// Returns whether more has changed than fitted into one record.
    fn has_backlog(&self) -> bool;

    /// Returns the rows that an expired lease leaves unwritten, unless the event log is enough to restore them.
    fn in_flight(&mut self, before: WallTime) -> Option<PendingWrite>;

    /// Acknowledges the events up to `upto`, whose rows are now visible.
    fn written(&mut self, upto: LogOffset);

    /// Acknowledges the events whose trades the followed chain now holds.
    async fn followed(&mut self) -> Result<(), TierError>;
}

/// A tier whose forks hold rows that can be merged back.
#[async_trait]
pub trait ForkMerger<F>: Send {
    /// Fetches the forks of these regions and its own, if they are still those that `looked_at` names.
    fn gather(
        &self,
        parts: &ScopeParts,
        others: Vec<RegionName>,
        looked_at: Hash,
    ) -> BoxFuture<'static, Result<F, String>>;

    /// Takes what the chain lacks of them; [`Tier::drain`] returns it next.
    async fn merge_fork(&mut self, forked: &F) -> Result<ForkMergeResult, TierError>;
}

/// A tier that also writes records which no event causes. They are never part of a barrier, because other regions
/// may take long to copy the files that they name.
#[async_trait]
pub trait Upkeep: Send {
    /// Returns the next compaction, correction or removal of a lost file.
    async fn tidy(&mut self, token: Token) -> Result<PendingWrite, TierError>;

    /// Returns what is notified when an import waits.
    fn import_waiting(&self) -> Arc<Notify>;

    /// Returns the next batch of an import.
    async fn import(&mut self, token: Token) -> Result<PendingWrite, TierError>;
}

/// Waits for a tier's input; forever where it reads no events.
pub async fn next_input(tier: &mut impl Tier) -> Result<Input, TierError> {
    match tier.reader() {
        Some(reader) => reader.next().await,
        None => std::future::pending().await,
    }
}

/// Passes on what [`next_input`] returned.
pub async fn take_input(tier: &mut impl Tier, input: Input) -> Result<(), TierError> {
    match tier.reader() {
        Some(reader) => reader.take(input).await,
        None => Ok(()),
    }
}
