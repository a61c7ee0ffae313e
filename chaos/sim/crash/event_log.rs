//! Crash test of the worker's event log. Appended events must stay readable until a consumer acknowledges them, and the
//! positions from which the venue feeds resume must survive.

use super::component::{Component, RecoveryError, block_on_paused};
use crate::market::busiest_source;
use crate::spawn::task_writer;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{CrashSurvival, SimDisk};
use cryptorun_platform::segments::Owner;
use cryptorun_worker::ingest::feed::{FeedEvent, FeedGap, Via};
use cryptorun_worker::ingest::model::{IdRange, Side, Trade, VenueId};
use cryptorun_worker::storage::event_log::{
    Consumer, EventLog, EventLogError, EventLogSettings, LoggedEvent,
};
use std::sync::Arc;

const CONSUMER: &str = "warm/global";
const ROUNDS: u64 = 14;
const POLL_LIMIT: usize = 1 << 30;

pub struct WorkerEventLog;

/// The workload's progress, counted in trades. Trade ids are consecutive from 0.
#[derive(Clone, Default)]
pub struct EventLogProgress {
    sent: u64,
    appended: u64,
    /// The consumer has acknowledged every trade with a lower id.
    acknowledged: u64,
}

impl Component for WorkerEventLog {
    type Expected = EventLogProgress;

    fn name(&self) -> &'static str {
        "queue"
    }

    fn run(&self, disk: &SimDisk) -> EventLogProgress {
        let mut expected = EventLogProgress::default();
        drop(block_on_paused(run(disk, &mut expected)));
        expected
    }

    fn check(&self, disk: &SimDisk, expected: &EventLogProgress) -> Result<(), RecoveryError> {
        let sent = block_on_paused(check(disk, expected))?;
        if !expected.appended.is_multiple_of(3) {
            return Ok(());
        }
        disk.crash(CrashSurvival::Nothing);
        let expected =
            EventLogProgress { sent, appended: sent, acknowledged: expected.acknowledged };
        block_on_paused(check(&disk.restarted(), &expected)).map(drop)
    }
}

async fn run(disk: &SimDisk, expected: &mut EventLogProgress) -> Result<(), EventLogError> {
    let event_log = open(disk)?;
    let mut consumer = event_log.consumer(CONSUMER)?;
    for round in 0..ROUNDS {
        let more = 3 + round * 5 % 7;
        let ids = expected.sent..expected.sent + more;
        let mut events: Vec<FeedEvent> = ids.clone().map(trade).collect();
        if round % 4 == 1 {
            let gap =
                FeedGap::Trades(IdRange { first: TradeId(ids.start), last: TradeId(ids.start) });
            events.push(FeedEvent::GapOpened { source: busiest_source(), gap });
            events
                .push(FeedEvent::Watermark { source: busiest_source(), at_us: Micros(ids.start) });
        }
        expected.sent = ids.end;
        event_log.append(&events).await?;
        expected.appended = ids.end;
        if round % 2 == 1 {
            let logged = consumer.poll(POLL_LIMIT)?;
            if let Some(half) = logged.get(logged.len() / 2) {
                consumer.acknowledge(half.next_offset);
                let read = trade_ids(&logged[..=logged.len() / 2]);
                expected.acknowledged = read.last().map_or(expected.acknowledged, |last| last + 1);
                consumer.rewind();
            }
        }
        if round % 5 == 2 {
            event_log.probe_disk().await?;
        }
    }
    drop(event_log.close().await);
    Ok(())
}

/// Reopens the event log, checks its content and appends one trade. Returns the resulting number of trades.
async fn check(disk: &SimDisk, expected: &EventLogProgress) -> Result<u64, RecoveryError> {
    let lost = |what: String| Err(RecoveryError::DataLost(what));
    let event_log = open(disk).map_err(RecoveryError::refused)?;
    let mut consumer = event_log.consumer(CONSUMER).map_err(RecoveryError::lost)?;
    let found = read(&mut consumer).map_err(RecoveryError::lost)?;
    super::component::ensure_undamaged(event_log.findings())?;
    let first = found.first().copied().unwrap_or(expected.acknowledged);
    let dense = found.iter().copied().eq(first..first + found.len() as u64);
    let end = first + found.len() as u64;
    if !dense || first > expected.acknowledged || end < expected.appended || end > expected.sent {
        let EventLogProgress { sent, appended, acknowledged } = expected;
        return lost(format!(
            "reads {first} to {end}; {acknowledged} were done, {appended} appended, {sent} sent"
        ));
    }
    let resume = event_log.resume_points(VenueId::Kraken);
    let last = resume.values().next().map(|resume| resume.last.id + 1);
    if expected.appended > 0 && last.is_none_or(|last| last < TradeId(expected.appended)) {
        let appended = expected.appended;
        return lost(format!("the feed goes on behind {last:?}, {appended} were appended"));
    }
    event_log.append(&[trade(end)]).await.map_err(RecoveryError::lost)?;
    let now = read(&mut consumer).map_err(RecoveryError::lost)?;
    if now != [end] {
        return lost(format!("a new trade {end} reads back as {now:?}"));
    }
    Ok(end + 1)
}

fn read(consumer: &mut Consumer) -> Result<Vec<u64>, EventLogError> {
    let mut ids = Vec::new();
    loop {
        let logged = consumer.poll(POLL_LIMIT)?;
        if logged.is_empty() {
            return Ok(ids);
        }
        ids.extend(trade_ids(&logged));
    }
}

fn trade_ids(logged: &[LoggedEvent]) -> Vec<u64> {
    let id = |logged: &LoggedEvent| match &logged.event {
        FeedEvent::Trade(trade, _) => Some(trade.id),
        _ => None,
    };
    logged.iter().filter_map(id).map(u64::from).collect()
}

fn open(disk: &SimDisk) -> Result<EventLog, EventLogError> {
    let settings = EventLogSettings {
        segment_bytes: 4096,
        ..EventLogSettings::new("queue", Owner::new(1, 2))
    };
    let clock = Arc::new(ManualClock::new(WallTime(0)));
    EventLog::open(clock, Arc::new(disk.clone()), settings, Arc::new(task_writer))
}

fn trade(id: u64) -> FeedEvent {
    let trade = Trade {
        source: busiest_source(),
        id: TradeId(id),
        price: 1_000_000 + id.cast_signed(),
        qty: 1 + id.cast_signed(),
        price_scale: 1,
        qty_scale: 8,
        taker: Side::Buy,
        at_us: Micros(id * 1_000_000),
    };
    FeedEvent::Trade(trade, Via::Log)
}
