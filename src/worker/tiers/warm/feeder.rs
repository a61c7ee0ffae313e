//! Builds a warm scope's candles from the event log, and acknowledges the events that are no longer needed.
//!
//! The holder seeds its aggregator from the store, rereads events from the last acknowledged offset, and deduplicates
//! by trade id, so no trade counts twice across holders. A replica retains its events until its store holds those
//! trades.

mod isolated_writer;
mod revisions;

use super::retention::{CandleArchive, DEFAULT_RETENTION, is_archived};
use crate::ingest::feed::FeedEvent;
use crate::ingest::history::TradeHistory;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, Trade};
use crate::replication::forks;
use crate::scope::ScopeContext;
use crate::scope::refill::Refill;
use crate::scope::tier::{
    EventReader, ForkMergeResult, ForkMerger, Input, PendingWrite, PromptWriter, TierError,
    TierWriter,
};
use crate::storage::event_log::{Consumer, EventLogError, LoggedEvent, trades_of};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::ROWS_MAX;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::coverage::StoredIds;
use crate::tiers::prover::Prover;
use crate::tiers::sources::ScopeSources;
use crate::tiers::warm::batch::encode_rows;
use crate::tiers::warm::candle::{
    Aggregator, ApplyError, ApplyOutcome, Candle, CandleSettings, CandleState, SeedError,
};
use crate::tiers::warm::candles::CandleStoreHandle;
use crate::tiers::warm::reconcile::{self, CandleMergeInput, MinuteMerge};
use crate::tiers::warm::schedule::WriteSchedule;
use async_trait::async_trait;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::model::reconcile::Order;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::segments::LogOffset;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Bytes per read from the event log.
const READ_BYTES: usize = 256 << 10;
/// The maximum time range of candles that one record removes as expired. This bounds the work of applying the record.
const EXPIRY_STEP_MS: u64 = 15 * 60_000;

/// A function that adds a trade to the aggregator: either [`Aggregator::apply`] or [`Aggregator::restore`].
type AddTrade = fn(&mut Aggregator, &Trade) -> Result<ApplyOutcome, ApplyError>;

#[derive(Debug, thiserror::Error)]
pub enum FeederError {
    #[error(transparent)]
    EventLog(#[from] EventLogError),
    #[error("stored candles contradict each other: {0}")]
    Seed(#[from] SeedError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<FeederError> for TierError {
    fn from(error: FeederError) -> Self {
        Self::Data(Box::new(error))
    }
}

pub struct Feeder {
    archive: Option<Arc<dyn CandleArchive>>,
    consumer: Consumer,
    sources: ScopeSources,
    settings: CandleSettings,
    stored: CandleStoreHandle,
    /// The venues' trade history, used to resolve minutes in which forks conflict.
    history: Arc<dyn TradeHistory>,
    /// The aggregator that builds the candles. It is `Some` only while this worker writes the scope.
    candles: Option<Aggregator>,
    /// Changed candles that are too old for the aggregator, waiting to be written.
    old_revisions: BTreeMap<(Source, Micros), Candle>,
    /// Minutes whose stored candle is damaged and not in memory, with the trades held back until it is repaired. A
    /// candle built from those trades alone would replace the intact candle in every region.
    awaiting_repair: BTreeMap<(Source, Micros), Vec<Trade>>,
    refills: mpsc::Receiver<Refill>,
    prover: Prover,
    schedule: WriteSchedule,
    /// Returns the state of this host's clock, which is recorded in each row.
    clock: Box<dyn Fn() -> ClockState + Send + Sync>,
}

/// Candles that are ready to be written.
pub struct DrainedCandles {
    pub rows: Vec<Candle>,
    pub watermark: WallTime,
    /// The event log offset to acknowledge once the rows are visible.
    pub acknowledge_up_to: LogOffset,
}

impl From<DrainedCandles> for PendingWrite {
    fn from(DrainedCandles { rows, watermark, acknowledge_up_to }: DrainedCandles) -> Self {
        let row_count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        Self { rows: encode_rows(&rows), row_count, watermark, proofs: None, acknowledge_up_to }
    }
}

impl Feeder {
    pub fn new(
        consumer: Consumer,
        sources: ScopeSources,
        prover: Prover,
        stored: CandleStoreHandle,
        history: Arc<dyn TradeHistory>,
        refills: mpsc::Receiver<Refill>,
        clock: Box<dyn Fn() -> ClockState + Send + Sync>,
    ) -> Self {
        Self {
            archive: None,
            consumer,
            sources,
            settings: CandleSettings::default(),
            prover,
            stored,
            history,
            candles: None,
            old_revisions: BTreeMap::new(),
            awaiting_repair: BTreeMap::new(),
            refills,
            schedule: WriteSchedule::default(),
            clock,
        }
    }

    pub fn stored(&self) -> &CandleStoreHandle {
        &self.stored
    }

    async fn apply_events(&mut self, mut events: Vec<LoggedEvent>) -> Result<(), FeederError> {
        self.prover.observe(&mut events, &self.sources);
        self.sources.retain_events(&mut events);
        if self.candles.is_none() {
            self.consumer.track_unconfirmed(trades_of(&events));
            return Ok(());
        }
        if events.iter().any(|it| matches!(it.event, FeedEvent::Watermark { .. })) {
            self.schedule.on_progress(self.prover.closing(), Instant::now());
        }
        self.consumer.skip_pause();
        let mut old = Vec::new();
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) => {
                    old.extend(self.add_trade(trade, Aggregator::apply)?);
                }
                FeedEvent::Watermark { source, at_us } => {
                    self.candles
                        .iter_mut()
                        .for_each(|candles| candles.advance_watermark(&source, at_us));
                }
                _ => {}
            }
        }
        self.add_to_evicted_candles(old).await
    }

    /// Adds a trade to its candle, or holds it back until that candle is repaired. Returns the trade if its candle is
    /// no longer in memory.
    fn add_trade(&mut self, trade: Trade, add: AddTrade) -> Result<Option<Trade>, FeederError> {
        if !self.awaiting_repair.is_empty()
            && let Some(waiting) = self.awaiting_repair.get_mut(&self.minute_of(&trade))
        {
            waiting.push(trade);
            return Ok(None);
        }
        let Some(candles) = &mut self.candles else { return Ok(None) };
        Ok(matches!(add(candles, &trade)?, ApplyOutcome::Evicted { .. }).then_some(trade))
    }

    async fn apply_fork(
        &mut self,
        forked: &CandleMergeInput,
    ) -> Result<ForkMergeResult, FeederError> {
        let Some(candles) = &mut self.candles else { return Ok(ForkMergeResult::default()) };
        let in_memory = |(source, open_us): &(Source, Micros)| candles.current(source, *open_us);
        let mut totals = ForkMergeResult::default();
        let minutes = reconcile::plan_minute_merges(&self.stored, forked, in_memory).await?;
        for MinuteMerge { current, outcome } in minutes {
            totals.row_counts += outcome.outcome_counts;
            totals.recovered_events += outcome.gained_trades;
            let Some(candle) = outcome.merged else { continue };
            if let Some(old) = candles.put(candle)? {
                let (state, revision) = match &current {
                    Some(current) => (CandleState::Revised, current.revision + 1),
                    None => (CandleState::Closed, 0),
                };
                self.old_revisions.insert(old.key(), Candle { state, revision, ..old });
            }
        }
        Ok(totals)
    }

    /// Computes and returns how far each source is known to be complete, counting the candles that
    /// [`Feeder::drain_candles`] returns next.
    pub async fn update_completeness_proofs(&mut self) -> Result<Arc<Proofs>, FeederError> {
        self.prove_except(&BTreeSet::new()).await
    }

    /// Counts only the stored candles of the `skipped` sources.
    async fn prove_except(
        &mut self,
        skipped: &BTreeSet<Source>,
    ) -> Result<Arc<Proofs>, FeederError> {
        // Candles written while this host's clock is too far off (quarantined) are withheld from readers, so the time
        // up to which the data counts as complete must not advance.
        if (self.clock)() == ClockState::Quarantined {
            return Ok(self.prover.proofs());
        }
        let (before, mut held) = (self.prover.proofs(), self.stored.stored_ids().await?);
        let Some(candles) = &mut self.candles else { return Ok(before) };
        for source in self.sources.snapshot().streamed.difference(skipped) {
            held.entry(source.clone()).or_default().insert_all(&candles.ids(source));
        }
        for candle in self.old_revisions.values() {
            held.entry(candle.source.clone()).or_default().insert_all(&candle.ids());
        }
        let held_of = |source: &Source| held.get(source).cloned().unwrap_or_default();
        let proofs = self.prover.prove(&self.sources, held_of);
        let mut unissued = Vec::new();
        for (source, proof) in proofs.sources() {
            let not_issued = self.prover.ledger().not_issued(source);
            let passed = before.get(source).and_then(|it| it.last_id).zip(proof.last_id);
            let passed = passed.map(|(from, to)| IdSet::span(from + 1, to)).unwrap_or_default();
            unissued.extend(passed.within(&not_issued).ranges().map(|ids| (source.clone(), ids)));
            candles.set_proof(source, not_issued, proof.proven_to);
        }
        self.complete_evicted_neighbours(unissued, &held).await?;
        Ok(proofs)
    }

    /// Gives the scope a default retention for the candles that `archive` has.
    #[must_use]
    pub fn with_archive(self, archive: Option<Arc<dyn CandleArchive>>) -> Self {
        Self { archive, ..self }
    }

    /// Advances the next record's expiry time by one step, if the retention allows it.
    async fn advance_expiry(&mut self) -> Result<(), FeederError> {
        let default = self.archive.clone().zip(self.prover.default_cutoff(DEFAULT_RETENTION));
        let (archive, default_due) = default.unzip();
        let Some(due) = self.prover.retention_cutoff().or(default_due) else { return Ok(()) };
        let done = match self.prover.proofs().expired_before().0 {
            0 => self
                .stored
                .query(|store| store.time_span())
                .await?
                .map_or(due.0, |it| it.0.wall().0),
            done => done,
        };
        let next = (done / EXPIRY_STEP_MS + 1) * EXPIRY_STEP_MS;
        let step = WallTime(done)..WallTime(next);
        let is_due = match archive {
            _ if next > due.0 => false,
            // A fault of the cold store must not stop the candles.
            Some(archive) => is_archived(&*archive, &self.stored, step).await.unwrap_or(false),
            None => true,
        };
        if is_due {
            self.prover.expire_before(WallTime(next));
        }
        Ok(())
    }

    /// Returns the candles changed since the last call, and the watermark that they have reached.
    pub fn drain_candles(&mut self, before: WallTime) -> DrainedCandles {
        self.drain_except(before, &BTreeSet::new())
    }

    fn drain_except(&mut self, before: WallTime, skipped: &BTreeSet<Source>) -> DrainedCandles {
        self.schedule.on_written(&self.prover.proofs(), Instant::now());
        // The event log has the only copy of the skipped sources' new trades.
        let acknowledge_up_to =
            if skipped.is_empty() { self.consumer.position() } else { LogOffset::default() };
        let Some(candles) = &mut self.candles else {
            return DrainedCandles { rows: Vec::new(), watermark: before, acknowledge_up_to };
        };
        let sources = self.sources.snapshot();
        // If the list comes from `worker.yaml`, the next holder may continue a source that this one does not know.
        let may_continue = |source: &Source| !sources.is_from_cluster && !sources.knows(source);
        candles.close_unless(|source| sources.streamed.contains(source) || may_continue(source));
        let mut rows = candles.drain_except(true, skipped);
        let room = ROWS_MAX.saturating_sub(rows.len());
        let old = std::iter::from_fn(|| self.old_revisions.pop_first());
        rows.extend(old.take(room).map(|(_, row)| row));
        let clock = (self.clock)();
        rows.iter_mut().for_each(|row| row.clock = clock);
        let watermark = before.max(self.prover.watermark(&self.sources));
        DrainedCandles { rows, watermark, acknowledge_up_to }
    }
}

#[async_trait]
impl TierWriter for Feeder {
    type ForkData = CandleMergeInput;

    async fn begin(&mut self) -> Result<(), TierError> {
        let keep = self.settings.closed_candles_kept;
        let stored = self.stored.query(move |store| {
            Ok((store.newest(keep)?, store.ids()?, store.observer().damage.all()))
        });
        let (newest, ids, damaged) = stored.await.map_err(FeederError::from)?;
        self.awaiting_repair = damaged.into_iter().map(|minute| (minute, Vec::new())).collect();
        let mut candles = Aggregator::new(self.settings);
        // A removed source has no proof any more, but its last candle keeps the one that it had.
        let mut complete_to = BTreeMap::<Source, WallTime>::new();
        for candle in newest.iter().filter(|it| it.complete) {
            let end = complete_to.entry(candle.source.clone()).or_default();
            *end = candle.end_us().wall().max(*end);
        }
        candles.seed(newest).map_err(FeederError::from)?;
        self.prover.begin();
        for (source, ids) in &ids {
            candles.seed_older_ids(source, ids);
            let proof = self.prover.proofs().get(source).filter(|it| it.last_id.is_some());
            let proven_to =
                proof.map(|it| it.proven_to).or(complete_to.remove(source)).unwrap_or_default();
            candles.set_proof(source, self.prover.ledger().not_issued(source), proven_to);
        }
        (self.candles, self.schedule) = (Some(candles), WriteSchedule::default());
        self.consumer.rewind();
        Ok(())
    }

    fn end(&mut self) {
        self.candles = None;
        self.old_revisions.clear();
        self.awaiting_repair.clear();
        self.consumer.rewind();
    }

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        self.reload_repaired().await?;
        self.release_quarantined().await?;
        self.advance_expiry().await?;
        let proofs = Some(self.update_completeness_proofs().await?);
        Ok(PendingWrite { proofs, ..self.pending_rows(before).unwrap_or_default() })
    }

    async fn run_isolated(&mut self, context: &ScopeContext, stop: &CancellationToken) {
        isolated_writer::run(context, self, stop).await;
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        Some(self)
    }

    fn prompt_writer(&mut self) -> Option<&mut dyn PromptWriter> {
        Some(self)
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<CandleMergeInput>> {
        Some(self)
    }
}

#[async_trait]
impl PromptWriter for Feeder {
    fn next_write_at(&self) -> Option<Instant> {
        self.schedule.due()
    }

    /// Skips the sources whose closed candles are all written and proven.
    async fn drain_awaited(&mut self, before: WallTime) -> Result<Option<PendingWrite>, TierError> {
        let (Some(candles), written) = (&self.candles, self.prover.proofs()) else {
            return Ok(None);
        };
        let settled = written.sources().filter(|(source, proof)| {
            self.schedule.is_settled(proof) && !candles.has_closed_changes(source)
        });
        let settled: BTreeSet<Source> = settled.map(|(source, _)| source.clone()).collect();
        if settled.is_empty() || self.has_backlog() {
            return Ok(None);
        }
        let proofs = Some(self.prove_except(&settled).await?);
        Ok(Some(PendingWrite { proofs, ..self.drain_except(before, &settled).into() }))
    }
}

#[async_trait]
impl EventReader for Feeder {
    async fn next(&mut self) -> Result<Input, TierError> {
        tokio::select! {
            events = self.consumer.next(READ_BYTES) => Ok(Input::Events(events.map_err(FeederError::from)?)),
            Some(refill) = self.refills.recv() => Ok(Input::Refill(refill)),
        }
    }

    async fn process(&mut self, input: Input) -> Result<(), TierError> {
        Ok(match input {
            Input::Events(events) => self.apply_events(events).await,
            Input::Refill(Refill::Missing(trades)) => {
                self.add_trades(trades, Aggregator::restore).await
            }
            Input::Refill(Refill::Corrected { conflict, neighbours }) => {
                self.correct(*conflict, neighbours).await
            }
        }?)
    }

    async fn drain_input(&mut self) -> Result<(), TierError> {
        loop {
            let events = self.consumer.poll(READ_BYTES).map_err(FeederError::from)?;
            if events.is_empty() {
                return Ok(());
            }
            self.apply_events(events).await?;
        }
    }

    fn has_backlog(&self) -> bool {
        !self.old_revisions.is_empty()
    }

    fn pending_rows(&mut self, before: WallTime) -> Option<PendingWrite> {
        Some(self.drain_candles(before).into())
    }

    fn acknowledge_written(&mut self, upto: LogOffset) {
        if !self.has_backlog() {
            self.consumer.acknowledge(upto);
        }
    }

    async fn acknowledge_replicated(&mut self) -> Result<(), TierError> {
        let stored = self.stored.stored_ids().await.map_err(FeederError::from)?;
        self.consumer.confirm(&self.prover.with_expired_ids(stored, &self.sources));
        Ok(())
    }
}

#[async_trait]
impl ForkMerger<CandleMergeInput> for Feeder {
    fn gather(
        &self,
        context: &ScopeContext,
        others: Vec<RegionName>,
        order: Order,
    ) -> BoxFuture<'static, Result<CandleMergeInput, TierError>> {
        let (sink, regions) = (context.sink.clone(), Arc::clone(&context.regions));
        let (stored, history) = (self.stored.clone(), Arc::clone(&self.history));
        let clock = Arc::clone(&context.platform.clock);
        Box::pin(async move {
            let gathered = forks::gather(&sink, &regions, &others).await;
            reconcile::prepare_merge_input(gathered, &stored, order, &*history, clock.wall()).await
        })
    }

    async fn merge_fork(
        &mut self,
        forked: &CandleMergeInput,
    ) -> Result<ForkMergeResult, TierError> {
        Ok(self.apply_fork(forked).await?)
    }
}
