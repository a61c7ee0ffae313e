//! Measures the records that one sink has and others lack, by reading the sink instead of trusting the product's
//! reports.

use crate::invariants::Violation;
use crate::market::{self, MINUTE_US};
use crate::reader::Reader;
use crate::worker::WorkerHandle;
use crate::world::World;
use bytes::Bytes;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::storage::fenced_log::record::decode_header;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The time after the end of a minute by which all of that minute's trades must be counted in its candle.
const MAX_COUNT_DELAY: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);

/// The records of a chain after a given position.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub records: Vec<Bytes>,
    pub rows: u64,
    pub from_seq: u64,
    pub to_seq: u64,
    /// The token of the last record.
    pub token: Token,
    pub end: Position,
}

impl Tail {
    /// Reads the records that a worker's sink currently has after position `after`.
    pub async fn of(worker: &WorkerHandle, after: Position) -> Result<Self, Violation> {
        let end = worker.sink.view().end;
        let read = worker.sink.read(after, usize::MAX).await;
        let records = read.map_err(|error| error.to_string())?.unwrap_or_default();
        let mut tail = Self { from_seq: after.seq + 1, to_seq: after.seq, end, ..Self::default() };
        for record in &records {
            let header = decode_header(record).map_err(|error| error.to_string())?;
            (tail.to_seq, tail.token) = (header.seq(), header.token);
            tail.rows += u64::from(header.rows);
        }
        tail.records = records;
        Ok(tail)
    }

    pub fn count(&self) -> u64 {
        self.records.len() as u64
    }

    /// Checks that a fork on the worker's disk contains each record, byte for byte.
    pub fn check_kept_in_fork(&self, worker: &WorkerHandle) -> Result<(), Violation> {
        let Some(last) = self.records.last() else { return Ok(()) };
        let forks = worker.sink.view().forks;
        let fork = forks.iter().find(|fork| fork.token == self.token);
        let fork = fork.ok_or_else(|| format!("{last:?} is in no fork of {forks:?}"))?;
        let (from, to) = (fork.from_seq, fork.to_seq);
        if from > self.from_seq || to < self.to_seq || fork.rows < self.rows {
            let (own, rows) = ((self.from_seq, self.to_seq), self.rows);
            return Err(format!("the fork has less than {own:?}, {rows} rows: {fork:?}"));
        }
        let path = Path::new("warm-global/forks").join(format!("{}.fork", fork.name));
        let disk: &dyn cryptorun_platform::disk::Disk = &worker.disk;
        let kept = disk.read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let lost = self
            .records
            .iter()
            .find(|record| !kept.windows(record.len()).any(|part| part == record.as_ref()));
        match lost {
            Some(lost) => Err(format!("{lost:?} is not in {}", fork.name)),
            None => Ok(()),
        }
    }
}

/// Returns whether a sink's chain contains a position, and therefore all records before it.
pub(super) async fn is_on_chain(worker: &WorkerHandle, at: Position) -> bool {
    at.seq <= worker.sink.view().end.seq && worker.sink.read(at, 1).await.is_ok()
}

/// Waits until the current minute has ended and its trades must have been counted.
pub(super) async fn wait_for_minute_close() {
    tokio::time::sleep(MINUTE + MAX_COUNT_DELAY).await;
}

/// Checks that every trade of every past minute is counted once, from the first trade that the worker received.
pub(super) async fn check_all_trades_counted(
    world: &Arc<World>,
    worker: &WorkerHandle,
) -> Result<(), Violation> {
    let mut reader = Reader::new(world.clone(), worker.clone());
    let (logged, counted) = (reader.event_log_trades()?, reader.candle_trades().await?);
    let settled_us =
        market::now_us(world) - u64::try_from(MAX_COUNT_DELAY.as_micros()).unwrap_or(0);
    for source in market::sources() {
        let first = logged.get(&source).and_then(IdSet::first).unwrap_or(TradeId(1));
        let from_us = market::trade(&source, first.0).at_us;
        let wanted = market::ids_within(&source, from_us.0..settled_us - settled_us % MINUTE_US);
        let missing = wanted.without(&counted.get(&source).cloned().unwrap_or_default());
        if !missing.is_empty() {
            let address = worker.address;
            return Err(format!("{address} does not count trades {missing:?} of {source}"));
        }
    }
    Ok(())
}
