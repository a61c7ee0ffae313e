//! From the event log to candles: what a scope's holder writes, and what everyone else may let go.
//!
//! A holder seeds its candles from the store, reads its events again from what was acknowledged, and
//! lets trade ids decide what is new: nothing is counted twice, whoever counted it first. Others
//! only watch the events: once the chain they follow is past a trade's minute, it is safe elsewhere.

use crate::events::{Consumer, EventLogError, LoggedEvent};
use crate::fenced_log::record::ROWS_MAX;
use crate::fenced_log::store::StoreError;
use crate::ingest::feed::FeedEvent;
use crate::ingest::history::History;
use crate::ingest::model::Source;
use crate::replication::forks;
use crate::scope::ScopeParts;
use crate::scope::tier::{ForkMergeResult, PendingWrite, Tier, TierError};
use crate::warm::batch::encode_rows;
use crate::warm::candle::{
    Aggregator, ApplyError, Candle, CandleSettings, CandleState, Outcome, SeedError,
};
use crate::warm::candles::Candles;
use crate::warm::isolated_writer;
use crate::warm::reconcile::{self, Minute, Prepared};
use crate::warm::store::CandleStore;
use async_trait::async_trait;
use cryptorun_core::position::Hash;
use cryptorun_core::region::RegionName;
use cryptorun_core::time::WallTime;
use cryptorun_core::token::Token;
use cryptorun_platform::segments::Position;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Read from the queue at once.
const READ_BYTES: usize = 256 << 10;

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
    /// What is written already.
    stored: Candles,
    /// What the venue says of minutes about which regions contradict each other.
    history: Arc<dyn History>,
    /// While it writes.
    candles: Option<Aggregator>,
    /// Changed, and too old to be kept among the candles.
    past: Vec<Candle>,
    newest_us: u64,
}

/// Candles that are ready to be written.
pub struct Drained {
    pub rows: Vec<Candle>,
    pub watermark: WallTime,
    /// To be acknowledged once the rows are visible.
    pub upto: Position,
}

impl Feeder {
    pub fn new(
        consumer: Consumer,
        sources: BTreeSet<Source>,
        settings: CandleSettings,
        stored: Candles,
        history: Arc<dyn History>,
    ) -> Self {
        let (candles, past, newest_us) = (None, Vec::new(), 0);
        Self { consumer, sources, settings, stored, history, candles, past, newest_us }
    }

    /// What this region's readers get.
    pub fn stored(&self) -> &Candles {
        &self.stored
    }

    async fn read_in(&mut self, events: Vec<LoggedEvent>) -> Result<(), FeederError> {
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) if self.sources.contains(&trade.source) => {
                    self.newest_us = self.newest_us.max(trade.at_us);
                    let Some(candles) = &mut self.candles else { continue };
                    if let Outcome::Forgotten { open_us } = candles.apply(&trade)? {
                        let source = trade.source.clone();
                        let minute = move |store: &mut CandleStore| {
                            store.candles(&source, open_us, open_us + 1, 1)
                        };
                        let stored = self.stored.ask(minute).await?;
                        // A minute before anything stored is history that nobody has; it stays so.
                        if !stored.is_empty() {
                            candles.seed(stored)?;
                            candles.apply(&trade)?;
                        }
                    }
                }
                FeedEvent::Watermark { source, at_us } if self.sources.contains(&source) => {
                    if let Some(candles) = &mut self.candles {
                        candles.advance(&source, at_us);
                    }
                }
                _ => {}
            }
        }
        if self.candles.is_none() {
            self.consumer.mark(self.newest_us);
        }
        Ok(())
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
                self.past.push(Candle { state, revision, ..old });
            }
        }
        Ok(taken)
    }

    /// What changed since the last time, with the watermark behind it.
    pub fn drain_candles(&mut self, before: WallTime) -> Drained {
        let upto = self.consumer.position();
        let Some(candles) = &mut self.candles else {
            return Drained { rows: Vec::new(), watermark: before, upto };
        };
        let mut rows = candles.drain(true);
        let room = ROWS_MAX.saturating_sub(rows.len()).min(self.past.len());
        rows.extend(self.past.drain(..room));
        let marks: Option<Vec<u64>> =
            self.sources.iter().map(|source| candles.watermark(source)).collect();
        let watermark = marks.and_then(|marks| marks.into_iter().min()).unwrap_or(0) / 1000;
        Drained { rows, watermark: before.max(WallTime(watermark)), upto }
    }
}

#[async_trait]
impl Tier for Feeder {
    type Input = Vec<LoggedEvent>;
    type Forked = Prepared;

    async fn begin(&mut self) -> Result<(), TierError> {
        let keep = self.settings.keep;
        let stored = self.stored.ask(move |store| store.newest(keep)).await;
        let mut candles = Aggregator::new(self.settings);
        candles.seed(stored.map_err(FeederError::from)?).map_err(FeederError::from)?;
        self.candles = Some(candles);
        self.consumer.rewind();
        Ok(())
    }

    fn end(&mut self) {
        self.candles = None;
        self.past.clear();
        self.consumer.rewind();
    }

    async fn next(&mut self) -> Result<Vec<LoggedEvent>, TierError> {
        Ok(self.consumer.next(READ_BYTES).await.map_err(FeederError::from)?)
    }

    async fn take(&mut self, events: Vec<LoggedEvent>) -> Result<(), TierError> {
        Ok(self.read_in(events).await?)
    }

    async fn take_all(&mut self) -> Result<(), TierError> {
        loop {
            let events = self.consumer.poll(READ_BYTES).map_err(FeederError::from)?;
            if events.is_empty() {
                return Ok(());
            }
            self.read_in(events).await?;
        }
    }

    async fn drain(&mut self, before: WallTime, _: Token) -> Result<PendingWrite, TierError> {
        Ok(self.in_flight(before))
    }

    fn in_flight(&mut self, before: WallTime) -> PendingWrite {
        let Drained { rows, watermark, upto } = self.drain_candles(before);
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        PendingWrite { rows: encode_rows(&rows), count, watermark, upto }
    }

    fn owes(&self) -> bool {
        !self.past.is_empty()
    }

    fn written(&mut self, upto: Position) {
        self.consumer.acknowledge(upto);
    }

    /// What is well before the watermark is safe elsewhere.
    fn followed(&mut self, watermark: WallTime) {
        self.consumer.followed(watermark);
    }

    fn has_room(&self) -> bool {
        self.consumer.has_room()
    }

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

    async fn take_in(&mut self, forked: &Prepared) -> Result<ForkMergeResult, TierError> {
        Ok(self.compare(forked).await?)
    }

    async fn go_on_isolated(&mut self, parts: &ScopeParts, stop: &CancellationToken) {
        isolated_writer::run(parts, self, stop).await;
    }
}
