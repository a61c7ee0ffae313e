//! What a tier adds to a scope: the rows that are written while its lease is held here, and what it does with
//! its input while it is not.

use crate::fenced_log::fence::SinkError;
use crate::scope::ScopeParts;
use async_trait::async_trait;
use cryptorun_core::position::Hash;
use cryptorun_core::reconcile::Fates;
use cryptorun_core::region::RegionName;
use cryptorun_core::time::WallTime;
use cryptorun_core::token::Token;
use cryptorun_platform::segments::Position;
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
    /// Of the event log, to be acknowledged once the rows are visible.
    pub upto: Position,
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

#[async_trait]
pub trait Tier: Send + 'static {
    /// What comes in.
    type Input: Send;
    /// What forks have, fetched and read.
    type Forked: Send + 'static;

    /// Begins an epoch: what is stored is known, everything not acknowledged is read again.
    async fn begin(&mut self) -> Result<(), TierError>;

    /// Ends an epoch.
    fn end(&mut self);

    /// What has come; waits while there is nothing. Safe to drop while it waits; what it gave must be taken in.
    async fn next(&mut self) -> Result<Self::Input, TierError>;

    async fn take(&mut self, input: Self::Input) -> Result<(), TierError>;

    /// Takes in all that there is now.
    async fn take_all(&mut self) -> Result<(), TierError>;

    /// What changed since the last time, to be written under `token`; `before` was the watermark then.
    async fn drain(&mut self, before: WallTime, token: Token) -> Result<PendingWrite, TierError>;

    /// What is to be written as well, and brings nothing new. In a record of its own, and never at a barrier: other
    /// regions may take long to copy what it names.
    async fn tidy(&mut self, _: Token) -> Result<PendingWrite, TierError> {
        Ok(PendingWrite::default())
    }

    /// Told of what people bring, which [`Tier::take_brought`] takes.
    fn brought(&self) -> Arc<Notify> {
        Arc::default()
    }

    /// What is to be written of it, one part at a time and in a record of its own.
    async fn take_brought(&mut self, _: Token) -> Result<PendingWrite, TierError> {
        Ok(PendingWrite::default())
    }

    /// What a lease that is over leaves behind; nothing where the event log is enough.
    fn in_flight(&mut self, before: WallTime) -> PendingWrite;

    /// Whether there is more than fitted into one record.
    fn owes(&self) -> bool;

    /// What was drained up to there is visible.
    fn written(&mut self, upto: Position);

    /// Another region's records are applied here, up to this watermark.
    fn followed(&mut self, watermark: WallTime);

    /// Whether more may be taken in while another region writes.
    fn has_room(&self) -> bool;

    /// Fetches the forks of these regions and its own, if they are still those that were looked at.
    fn gather(
        &self,
        parts: &ScopeParts,
        others: Vec<RegionName>,
        looked_at: Hash,
    ) -> BoxFuture<'static, Result<Self::Forked, String>>;

    /// Takes in what the chain lacks of it: [`Tier::drain`] hands that out next.
    async fn take_in(&mut self, forked: &Self::Forked) -> Result<ForkMergeResult, TierError>;

    /// Goes on for this region's readers, without any lease, until the cluster is heard again.
    async fn go_on_isolated(&mut self, parts: &ScopeParts, stop: &CancellationToken);
}
