//! Crash test of the worker's event log: appended events stay readable until a consumer acknowledges them, and the
//! feeds' resume points survive.

use super::part::{Part, Wrong, block, chain};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::{Keep, SimDisk};
use cryptorun_platform::segments::{Driver, Owner};
use cryptorun_platform::spawn::TokioSpawn;
use cryptorun_worker::ingest::feed::{FeedEvent, Gap, Via};
use cryptorun_worker::ingest::model::{IdRange, Side, Source, Symbol, Trade, VenueId};
use cryptorun_worker::storage::event_log::{
    Consumer, EventLog, EventLogError, EventLogSettings, LoggedEvent, MakeDriver,
};
use std::sync::Arc;
use std::time::Duration;

const CONSUMER: &str = "warm/global";
const ROUNDS: u64 = 14;
const ALL: usize = 1 << 30;

pub struct WorkerQueue;

/// The workload's progress, counted in trades. Trade ids are consecutive from 0.
#[derive(Clone, Default)]
pub struct Knows {
    sent: u64,
    appended: u64,
    /// The consumer has acknowledged every trade with a lower id.
    done: u64,
}

impl Part for WorkerQueue {
    type Knows = Knows;

    fn name(&self) -> &'static str {
        "queue"
    }

    fn run(&self, disk: &SimDisk) -> Knows {
        let mut knows = Knows::default();
        block(async {
            drop(run(disk, &mut knows).await);
        });
        knows
    }

    fn check(&self, disk: &SimDisk, knows: &Knows) -> Result<(), Wrong> {
        let sent = block(check(disk, knows))?;
        if !knows.appended.is_multiple_of(3) {
            return Ok(());
        }
        disk.crash(Keep::Nothing);
        let knows = Knows { sent, appended: sent, done: knows.done };
        block(check(&disk.restarted(), &knows)).map(drop)
    }
}

async fn run(disk: &SimDisk, knows: &mut Knows) -> Result<(), EventLogError> {
    let queue = open(disk)?;
    let mut consumer = queue.consumer(CONSUMER)?;
    for round in 0..ROUNDS {
        let more = 3 + round * 5 % 7;
        let ids = knows.sent..knows.sent + more;
        let mut events: Vec<FeedEvent> = ids.clone().map(trade).collect();
        if round % 4 == 1 {
            let gap = Gap::Trades(IdRange { first: ids.start, last: ids.start });
            events.push(FeedEvent::GapOpened { source: source(), gap });
            events.push(FeedEvent::Watermark { source: source(), at_us: ids.start });
        }
        knows.sent = ids.end;
        queue.append(&events).await?;
        knows.appended = ids.end;
        if round % 2 == 1 {
            let queued = consumer.poll(ALL)?;
            if let Some(half) = queued.get(queued.len() / 2) {
                consumer.acknowledge(half.next);
                let read = trade_ids(&queued[..=queued.len() / 2]);
                knows.done = read.last().map_or(knows.done, |last| last + 1);
                consumer.rewind();
            }
        }
        if round % 5 == 2 {
            queue.prove().await?;
        }
    }
    drop(queue.close().await);
    Ok(())
}

/// Reopens the event log, checks its content and appends one trade. Returns the resulting number of trades.
async fn check(disk: &SimDisk, knows: &Knows) -> Result<u64, Wrong> {
    let lost = |what: String| Err(Wrong::Lost(what));
    let queue = open(disk).map_err(|error| Wrong::Refused(chain(&error)))?;
    let failed = |error: EventLogError| Wrong::Lost(chain(&error));
    let mut consumer = queue.consumer(CONSUMER).map_err(failed)?;
    let found = read(&mut consumer).map_err(failed)?;
    super::part::ensure_undamaged(queue.findings())?;
    let first = found.first().copied().unwrap_or(knows.done);
    let dense = found.iter().copied().eq(first..first + found.len() as u64);
    let end = first + found.len() as u64;
    if !dense || first > knows.done || end < knows.appended || end > knows.sent {
        let Knows { sent, appended, done } = knows;
        return lost(format!(
            "reads {first} to {end}; {done} were done, {appended} appended, {sent} sent"
        ));
    }
    let resume = queue.resume(VenueId::Kraken);
    let last = resume.values().next().map(|resume| resume.last.id + 1);
    if knows.appended > 0 && last.is_none_or(|last| last < knows.appended) {
        return lost(format!("the feed goes on behind {last:?}, {} were appended", knows.appended));
    }
    queue.append(&[trade(end)]).await.map_err(failed)?;
    let now = read(&mut consumer).map_err(failed)?;
    if now != [end] {
        return lost(format!("a new trade {end} reads back as {now:?}"));
    }
    Ok(end + 1)
}

fn read(consumer: &mut Consumer) -> Result<Vec<u64>, EventLogError> {
    let mut ids = Vec::new();
    loop {
        let queued = consumer.poll(ALL)?;
        if queued.is_empty() {
            return Ok(ids);
        }
        ids.extend(trade_ids(&queued));
    }
}

fn trade_ids(queued: &[LoggedEvent]) -> Vec<u64> {
    let id = |queued: &LoggedEvent| match &queued.event {
        FeedEvent::Trade(trade, _) => Some(trade.id),
        _ => None,
    };
    queued.iter().filter_map(id).collect()
}

fn open(disk: &SimDisk) -> Result<EventLog, EventLogError> {
    let driver: MakeDriver = Arc::new(|| Driver::Task {
        spawn: Arc::new(TokioSpawn),
        sync_delay: Arc::new(|| Duration::from_millis(1)),
    });
    let settings = EventLogSettings {
        segment_bytes: 4096,
        ..EventLogSettings::new("queue", Owner::new(1, 2))
    };
    EventLog::open(
        Arc::new(ManualClock::new(WallTime(0))),
        Arc::new(disk.clone()),
        settings,
        driver,
    )
}

fn source() -> Source {
    let symbol: Result<Symbol, _> = "BTC/USD".parse();
    match symbol {
        Ok(symbol) => Source { venue: VenueId::Kraken, symbol },
        Err(_) => unreachable!("a symbol like any other"),
    }
}

fn trade(id: u64) -> FeedEvent {
    let trade = Trade {
        source: source(),
        id,
        price: 1_000_000 + id.cast_signed(),
        qty: 1 + id.cast_signed(),
        price_scale: 1,
        qty_scale: 8,
        taker: Side::Buy,
        at_us: id * 1_000_000,
    };
    FeedEvent::Trade(trade, Via::Log)
}
