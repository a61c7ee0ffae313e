//! Crash test of a sink: its batch log, its highest fencing token, its forks, and the store that is rebuilt from the
//! log.

use super::component::{Component, RecoveryError, block_on_paused};
use crate::spawn::task_writer;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::model::scope::{Epoch, ScopeId, Tier};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Stamp, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::Platform;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::segments::Owner;
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_worker::storage::fenced_log::fence::{
    LeaseCheck, Sink, SinkConfig, SinkError, SinkOpenError,
};
use cryptorun_worker::storage::fenced_log::record::{BatchHeader, BatchKind, position_after};
use cryptorun_worker::storage::fenced_log::store::Store as _;
use cryptorun_worker::tiers::warm::batch::{self, CandleBatch};
use cryptorun_worker::tiers::warm::candle::{Candle, CandleState};
use cryptorun_worker::tiers::warm::candles::CandleStoreHandle;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const REGION: &str = "us-east-1";
/// The size of a log segment. It is small, so that an epoch spans several segments.
const SEGMENT_BYTES: u64 = 4096;
const EPOCHS: u64 = 4;

pub struct ScopeSink;

#[derive(Clone, Default)]
pub struct SinkProgress {
    /// The positions of the records that became visible. They must survive a restart.
    visible_positions: Vec<Position>,
    /// The highest token whose seal was acknowledged.
    highest_token: Token,
    /// The number of rejected rows that the sink must have kept in forks.
    forked_rows: u64,
    epochs: Vec<Epoch>,
}

impl Component for ScopeSink {
    type Expected = SinkProgress;

    fn name(&self) -> &'static str {
        "sink"
    }

    fn run(&self, disk: &SimDisk) -> SinkProgress {
        let mut expected = SinkProgress::default();
        block_on_paused(async {
            if let Ok((sink, _)) = open(disk) {
                drop(run(&sink, &mut expected).await);
                drop(sink.close().await);
            }
        });
        expected
    }

    fn check(&self, disk: &SimDisk, expected: &SinkProgress) -> Result<(), RecoveryError> {
        block_on_paused(check(disk, expected))?;
        disk.crash(CrashSurvival::Nothing);
        block_on_paused(check(&disk.restarted(), expected))
    }
}

/// Runs successive epochs. Each one seals its predecessor, writes records, and ends with a write whose lease expires
/// midway.
async fn run(sink: &Sink, expected: &mut SinkProgress) -> Result<(), SinkError> {
    for epoch in 1..=EPOCHS {
        let token = token(epoch);
        sink.seal(token).await?;
        expected.highest_token = token;
        if epoch > 1 {
            // The previous holder writes once more, unaware of the seal.
            let refused =
                write(sink, epoch - 1, BatchKind::Data, 900 + epoch, always_valid()).await;
            if matches!(refused, Err(SinkError::Fenced { .. })) {
                expected.forked_rows += 1;
            }
        }
        expected.epochs.push(epoch_of(epoch, sink.view().end));
        sink.apply_epochs(expected.epochs.clone()).await?;
        expected
            .visible_positions
            .push(write(sink, epoch, BatchKind::EpochStart, 0, always_valid()).await?);
        for minute in 0..4 {
            let written = write(sink, epoch, BatchKind::Data, epoch * 10 + minute, always_valid());
            expected.visible_positions.push(written.await?);
        }
        match write(sink, epoch, BatchKind::Data, 800 + epoch, valid_for_checks(1)).await {
            Err(SinkError::Late { .. }) => expected.forked_rows += 1,
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Ok(())
}

async fn check(disk: &SimDisk, expected: &SinkProgress) -> Result<(), RecoveryError> {
    let lost = |what: String| Err(RecoveryError::DataLost(what));
    let (sink, candles) = open(disk).map_err(RecoveryError::refused)?;
    super::component::ensure_undamaged(sink.findings())?;
    let view = sink.view();
    if view.highest_token < expected.highest_token {
        let (highest, sealed) = (view.highest_token, expected.highest_token);
        return lost(format!("highest token {highest}, {sealed} was sealed"));
    }
    let records = sink.read(Position::START, usize::MAX).await.map_err(RecoveryError::lost)?;
    let mut end = Position::START;
    let mut chain = Vec::new();
    for record in records.unwrap_or_default() {
        end = position_after(end, &record);
        chain.push(end);
    }
    if !chain.starts_with(&expected.visible_positions) {
        let (has, had) = (chain.len(), expected.visible_positions.len());
        return lost(format!("{has} records are in the chain, {had} were visible"));
    }
    let rows: u64 = view.forks.iter().map(|fork| fork.rows).sum();
    if rows < expected.forked_rows {
        return lost(format!("{rows} rows are in forks, {} were kept", expected.forked_rows));
    }
    let stored = candles.query(|store| Ok(store.position())).await;
    let stored = stored.map_err(|error| RecoveryError::DataLost(error.to_string()))?;
    if stored != view.end {
        return lost(format!("the store is at {}, the chain at {}", stored.seq, view.end.seq));
    }
    // A new seal must fence the previous holder, and the new holder must be able to write.
    let next = token(view.highest_token.epoch + 1);
    sink.seal(next).await.map_err(RecoveryError::lost)?;
    if let Some(epoch) = next.epoch.checked_sub(1).filter(|epoch| *epoch > 0) {
        let old = write(&sink, epoch, BatchKind::Data, 700, always_valid()).await;
        if !matches!(old, Err(SinkError::Fenced { .. })) {
            return lost(format!("a sealed token was not rejected: {:?}", old.map(|p| p.seq)));
        }
    }
    let mut epochs = expected.epochs.clone();
    let start = sink.view().end;
    epochs.push(epoch_of(next.epoch, start));
    sink.apply_epochs(epochs).await.map_err(RecoveryError::lost)?;
    write(&sink, next.epoch, BatchKind::EpochStart, 0, always_valid())
        .await
        .map_err(RecoveryError::lost)?;
    Ok(())
}

async fn write(
    sink: &Sink,
    epoch: u64,
    kind: BatchKind,
    minute: u64,
    lease_check: LeaseCheck,
) -> Result<Position, SinkError> {
    let rows = if kind == BatchKind::Data { vec![row(minute)] } else { Vec::new() };
    let make = move |prev: Position| {
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        let (opened_at, sealed_at) = (WallTime(1), WallTime(1000 + prev.seq));
        let watermark = WallTime(900);
        let token = token(epoch);
        let header =
            BatchHeader { token, prev, kind, opened_at, sealed_at, watermark, rows: count };
        CandleBatch { header, proofs: Vec::new(), rows }
    };
    sink.write(token(epoch), make, lease_check).await.map(|entry| entry.position)
}

fn open(disk: &SimDisk) -> Result<(Sink, CandleStoreHandle), SinkOpenError> {
    let platform = Platform {
        clock: Arc::new(ManualClock::new(WallTime(1_000_000))),
        random: Arc::new(SeededRandom::new(1)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(disk.clone()),
    };
    let scope = ScopeId::new(Tier::Warm, "global");
    let candles = CandleStoreHandle::open(&platform.spawn, None)
        .map_err(|source| SinkOpenError::Store { scope: scope.clone(), source })?;
    let place = SinkConfig {
        dir: Path::new("sink"),
        store: candles.store(),
        validate_record: batch::validate_record,
        owner: Owner([7; 16]),
        segment_bytes: SEGMENT_BYTES,
    };
    let sink = Sink::open(&platform, place, &scope, &RegionName::from(REGION), task_writer())?;
    Ok((sink, candles))
}

fn token(epoch: u64) -> Token {
    Token { incarnation: 0, epoch }
}

fn epoch_of(epoch: u64, start: Position) -> Epoch {
    let (region, at) = (RegionName::from(REGION), Stamp::default());
    Epoch { token: token(epoch), region, start, at, promotion: None }
}

fn always_valid() -> LeaseCheck {
    Arc::new(|| true)
}

/// Returns a lease check that passes `checks` times and then fails.
fn valid_for_checks(checks: u32) -> LeaseCheck {
    let left = AtomicU32::new(checks);
    Arc::new(move || {
        left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok()
    })
}

fn row(minute: u64) -> Candle {
    Candle {
        source: crate::market::busiest_source(),
        interval_us: Micros::MINUTE,
        open_us: Micros(minute * 60_000_000),
        price_scale: 1,
        qty_scale: 8,
        open: 10,
        high: 12,
        low: 9,
        close: 11,
        volume: 1_000,
        quote_volume: 10_000,
        taker_buy_volume: None,
        trades: 3,
        first_trade_id: TradeId(minute * 10),
        last_trade_id: TradeId(minute * 10 + 2),
        holes: Vec::new(),
        complete: true,
        state: CandleState::Open,
        revision: 0,
        clock: ClockState::Ok,
    }
}
