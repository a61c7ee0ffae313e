//! Builds a warm scope's candles from the event log, and acknowledges the events that are no longer needed.
//!
//! The holder seeds its aggregator from the store, rereads events from the last acknowledged offset, and deduplicates
//! by trade id, so no trade counts twice across holders. A replica retains its events until its store holds those
//! trades.

mod revisions;

use crate::ingest::feed::FeedEvent;
use crate::ingest::history::History;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{Source, Trade};
use crate::replication::forks;
use crate::scope::ScopeParts;
use crate::scope::refill::Refill;
use crate::scope::tier::{
    EventReader, ForkMergeResult, ForkMerger, Input, PendingWrite, Tier, TierError,
};
use crate::storage::event_log::{Consumer, EventLogError, LoggedEvent, trades_of};
use crate::storage::fenced_log::proofs::Proofs;
use crate::storage::fenced_log::record::ROWS_MAX;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::coverage::StoredIds;
use crate::tiers::quality::Prover;
use crate::tiers::warm::batch::encode_rows;
use crate::tiers::warm::candle::{
    Aggregator, ApplyError, Candle, CandleSettings, CandleState, Outcome, SeedError,
};
use crate::tiers::warm::candles::Candles;
use crate::tiers::warm::isolated_writer;
use crate::tiers::warm::reconcile::{self, Minute, Prepared};
use async_trait::async_trait;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::segments::LogOffset;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Bytes per read from the event log.
const READ_BYTES: usize = 256 << 10;
/// Maximum time range that one record expires, which bounds the work of applying the record.
const EXPIRY_STEP_MS: u64 = 15 * 60_000;

/// [`Aggregator::apply`] or [`Aggregator::restore`].
type AddTrade = fn(&mut Aggregator, &Trade) -> Result<Outcome, ApplyError>;

#[derive(Debug, thiserror::Error)]
pub enum FeederError {
    #[error(transparent)]
    Queue(#[from] EventLogError),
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
    consumer: Consumer,
    sources: BTreeSet<Source>,
    settings: CandleSettings,
    stored: Candles,
    /// The venues' trade history, used to resolve minutes in which forks conflict.
    history: Arc<dyn History>,
    /// `Some` while this worker writes the scope.
    candles: Option<Aggregator>,
    /// Changed candles that are too old for the aggregator, waiting to be written.
    past: BTreeMap<(Source, u64), Candle>,
    /// Minutes whose stored candle is damaged and not in memory, with the trades held back until it is repaired. A
    /// candle built from those trades alone would replace the intact candle in every region.
    awaiting_repair: BTreeMap<(Source, u64), Vec<Trade>>,
    refills: mpsc::Receiver<Refill>,
    prover: Prover,
    /// Returns the state of this host's clock, which is recorded in each row.
    clock: Box<dyn Fn() -> ClockState + Send + Sync>,
}

/// Candles that are ready to be written.
pub struct Drained {
    pub rows: Vec<Candle>,
    pub watermark: WallTime,
    /// The event log offset to acknowledge once the rows are visible.
    pub upto: LogOffset,
}

impl Feeder {
    pub fn new(
        consumer: Consumer,
        sources: BTreeSet<Source>,
        prover: Prover,
        stored: Candles,
        history: Arc<dyn History>,
        refills: mpsc::Receiver<Refill>,
        clock: Box<dyn Fn() -> ClockState + Send + Sync>,
    ) -> Self {
        Self {
            consumer,
            sources,
            settings: CandleSettings::default(),
            prover,
            stored,
            history,
            candles: None,
            past: BTreeMap::new(),
            awaiting_repair: BTreeMap::new(),
            refills,
            clock,
        }
    }

    pub fn stored(&self) -> &Candles {
        &self.stored
    }

    async fn read_in(&mut self, mut events: Vec<LoggedEvent>) -> Result<(), FeederError> {
        self.prover.observe(&mut events);
        if self.candles.is_none() {
            self.consumer.await_trades(trades_of(&events, &self.sources));
            return Ok(());
        }
        let mut old = Vec::new();
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) if self.sources.contains(&trade.source) => {
                    old.extend(self.count(trade, Aggregator::apply)?);
                }
                FeedEvent::Watermark { source, at_us } if self.sources.contains(&source) => {
                    self.candles.iter_mut().for_each(|candles| candles.advance(&source, at_us));
                }
                _ => {}
            }
        }
        self.add_old(old).await
    }

    /// Adds a trade to its candle, or holds it back until that candle is repaired. Returns the trade if its candle is
    /// no longer in memory.
    fn count(&mut self, trade: Trade, add: AddTrade) -> Result<Option<Trade>, FeederError> {
        if !self.awaiting_repair.is_empty()
            && let Some(waiting) = self.awaiting_repair.get_mut(&self.minute_of(&trade))
        {
            waiting.push(trade);
            return Ok(None);
        }
        let Some(candles) = &mut self.candles else { return Ok(None) };
        Ok(matches!(add(candles, &trade)?, Outcome::Forgotten { .. }).then_some(trade))
    }

    async fn compare(&mut self, forked: &Prepared) -> Result<ForkMergeResult, FeederError> {
        let Some(candles) = &mut self.candles else { return Ok(ForkMergeResult::default()) };
        let standing = |(source, open_us): &(Source, u64)| candles.current(source, *open_us);
        let mut taken = ForkMergeResult::default();
        for Minute { leads, settled } in reconcile::compare(&self.stored, forked, standing).await? {
            taken.fates += settled.fates;
            taken.gained += settled.gained;
            let Some(candle) = settled.becomes else { continue };
            if let Some(old) = candles.put(candle)? {
                let (state, revision) = match &leads {
                    Some(leads) => (CandleState::Revised, leads.revision + 1),
                    None => (CandleState::Closed, 0),
                };
                self.past
                    .insert((old.source.clone(), old.open_us), Candle { state, revision, ..old });
            }
        }
        Ok(taken)
    }

    /// Extends the proofs over the candles that [`Feeder::drain_candles`] returns next, and returns them.
    pub async fn prove(&mut self) -> Result<Arc<Proofs>, FeederError> {
        // Candles written under a quarantined clock are withheld from readers, so the proofs must not advance.
        if (self.clock)() == ClockState::Quarantined {
            return Ok(self.prover.proofs());
        }
        let (before, mut held) = (self.prover.proofs(), self.stored.stored_ids().await?);
        let Some(candles) = &mut self.candles else { return Ok(before) };
        for source in &self.sources {
            held.entry(source.clone()).or_default().insert_all(&candles.ids(source));
        }
        for candle in self.past.values() {
            held.entry(candle.source.clone()).or_default().insert_all(&candle.ids());
        }
        let proofs = self
            .prover
            .prove(&self.sources, |source| held.get(source).cloned().unwrap_or_default());
        let mut skipped = Vec::new();
        for (source, proof) in proofs.sources() {
            let not_issued = self.prover.ledger().not_issued(source);
            let passed = before.get(source).and_then(|it| it.last_id).zip(proof.last_id);
            let passed = passed.map(|(from, to)| IdSet::span(from + 1, to)).unwrap_or_default();
            skipped.extend(passed.within(&not_issued).ranges().map(|ids| (source.clone(), ids)));
            candles.set_proof(source, not_issued, proof.proven_to);
        }
        self.complete_old_neighbours(skipped, &held).await?;
        Ok(proofs)
    }

    /// Advances the next record's expiry time by one step, if the retention allows it.
    async fn advance_expiry(&mut self) -> Result<(), FeederError> {
        let Some(due) = self.prover.retained_from() else { return Ok(()) };
        let done = match self.prover.proofs().expired_before().0 {
            0 => self.stored.ask(|store| store.time_span()).await?.map_or(due.0, |it| it.0 / 1000),
            done => done,
        };
        let next = (done / EXPIRY_STEP_MS + 1) * EXPIRY_STEP_MS;
        if next <= due.0 {
            self.prover.expire_before(WallTime(next));
        }
        Ok(())
    }

    /// Returns the candles changed since the last call, and the watermark that they have reached.
    pub fn drain_candles(&mut self, before: WallTime) -> Drained {
        let upto = self.consumer.position();
        let Some(candles) = &mut self.candles else {
            return Drained { rows: Vec::new(), watermark: before, upto };
        };
        let mut rows = candles.drain(true);
        let room = ROWS_MAX.saturating_sub(rows.len());
        rows.extend(std::iter::from_fn(|| self.past.pop_first()).take(room).map(|(_, row)| row));
        let clock = (self.clock)();
        rows.iter_mut().for_each(|row| row.clock = clock);
        let marks: Option<Vec<u64>> =
            self.sources.iter().map(|source| candles.watermark(source)).collect();
        let watermark = marks.and_then(|marks| marks.into_iter().min()).unwrap_or(0) / 1000;
        Drained { rows, watermark: before.max(WallTime(watermark)), upto }
    }
}

#[async_trait]
impl Tier for Feeder {
    type Forked = Prepared;

    async fn begin(&mut self) -> Result<(), TierError> {
        let keep = self.settings.keep;
        let stored = self
            .stored
            .ask(move |store| Ok((store.newest(keep)?, store.ids()?, store.watch().damage.all())));
        let (newest, ids, damaged) = stored.await.map_err(FeederError::from)?;
        self.awaiting_repair = damaged.into_iter().map(|minute| (minute, Vec::new())).collect();
        let mut candles = Aggregator::new(self.settings);
        candles.seed(newest).map_err(FeederError::from)?;
        self.prover.begin();
        for (source, ids) in &ids {
            candles.seed_older_ids(source, ids);
            let proof = self.prover.proofs().get(source).filter(|it| it.last_id.is_some());
            let proven_to = proof.unwrap_or_default().proven_to;
            candles.set_proof(source, self.prover.ledger().not_issued(source), proven_to);
        }
        self.candles = Some(candles);
        self.consumer.rewind();
        Ok(())
    }

    fn end(&mut self) {
        self.candles = None;
        self.past.clear();
        self.awaiting_repair.clear();
        self.consumer.rewind();
    }

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        self.continue_repaired().await?;
        self.release_quarantined().await?;
        self.advance_expiry().await?;
        let proofs = Some(self.prove().await?);
        Ok(PendingWrite { proofs, ..self.in_flight(before).unwrap_or_default() })
    }

    async fn go_on_isolated(&mut self, parts: &ScopeParts, stop: &CancellationToken) {
        isolated_writer::run(parts, self, stop).await;
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        Some(self)
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<Prepared>> {
        Some(self)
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

    async fn take(&mut self, input: Input) -> Result<(), TierError> {
        Ok(match input {
            Input::Events(events) => self.read_in(events).await,
            Input::Refill(Refill::Missing(trades)) => {
                self.count_all(trades, Aggregator::restore).await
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
            self.read_in(events).await?;
        }
    }

    fn has_backlog(&self) -> bool {
        !self.past.is_empty()
    }

    fn in_flight(&mut self, before: WallTime) -> Option<PendingWrite> {
        let Drained { rows, watermark, upto } = self.drain_candles(before);
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        Some(PendingWrite { rows: encode_rows(&rows), count, watermark, proofs: None, upto })
    }

    fn written(&mut self, upto: LogOffset) {
        if !self.has_backlog() {
            self.consumer.acknowledge(upto);
        }
    }

    async fn followed(&mut self) -> Result<(), TierError> {
        let stored = self.stored.stored_ids().await.map_err(FeederError::from)?;
        self.consumer.confirm(&self.prover.with_expired(stored, &self.sources));
        Ok(())
    }
}

#[async_trait]
impl ForkMerger<Prepared> for Feeder {
    fn gather(
        &self,
        parts: &ScopeParts,
        others: Vec<RegionName>,
        looked_at: Hash,
    ) -> BoxFuture<'static, Result<Prepared, String>> {
        let (sink, regions) = (parts.sink.clone(), Arc::clone(&parts.regions));
        let (stored, history) = (self.stored.clone(), Arc::clone(&self.history));
        let clock = Arc::clone(&parts.platform.clock);
        Box::pin(async move {
            let gathered = forks::gather(&sink, &regions, &others).await;
            reconcile::prepare(gathered, &stored, looked_at, &*history, clock.wall()).await
        })
    }

    async fn merge_fork(&mut self, forked: &Prepared) -> Result<ForkMergeResult, TierError> {
        Ok(self.compare(forked).await?)
    }
}
