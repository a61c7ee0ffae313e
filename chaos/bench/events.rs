//! Benchmarks the cost of live trades: first the event log alone, then three workers that ingest a busy market.

use crate::BenchError;
use crate::machine::{cpu_us, load, resident_mib};
use crate::ours::{self, Place};
use crate::report::Floor;
use clap::Args;
use cryptorun_core::wire::{HotQuote, HotStream};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{DemoOptions, Lab, tiers};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::RealDisk;
use cryptorun_platform::segments::{Driver, Owner};
use cryptorun_worker::ingest::feed::{FeedEvent, Via};
use cryptorun_worker::ingest::model::{Side, Source, Trade, VenueId};
use cryptorun_worker::storage::event_log::{EventLog, EventLogError, EventLogSettings};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Number of events in the event log benchmark: more than an hour of a busy market.
const EVENTS: u64 = 2_000_000;
const A_MINUTE: u64 = EVENTS / 60;
/// Events per append, about as many as a feed receives during one disk sync.
const TOGETHER: u64 = 1_024;
const READ_BYTES: usize = 1 << 20;
const HOUR: f64 = 3600.0;
/// Time allowed for the workers to load their order books after starting.
const PRICED_WITHIN: Duration = Duration::from_secs(180);
/// The trade rate, per second, at which a worker stores about 100 MB an hour.
const A_HUNDRED_MB: u32 = 620;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Approximate trades per second while traffic between regions is measured
    #[arg(long, default_value_t = 1_000)]
    trades: u32,
    /// How long to measure the workers, in seconds
    #[arg(long, default_value_t = 30)]
    secs: u64,
    #[command(flatten)]
    place: Place,
}

/// Runs the benchmark and prints the results. Returns false if a threshold in `docs/performance.md` is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load();
    let log = options.place.data.join("events");
    let Log { per_core, opened: [young, old] } =
        through_the_log(&log).await.map_err(|e| BenchError::cannot("the log", e))?;
    let Market { stored, between, .. } = market(&options, options.trades).await?;
    let Market { stored: less, cores, .. } = market(&options, A_HUNDRED_MB).await?;
    let megabytes = |stored: f64| stored * HOUR / 1e6;
    println!("| what | |\n|---|---|");
    println!("| events a second through the event log, one core | {per_core:.0} |");
    println!("| it opens after a minute, after an hour | {young:.1} ms, {old:.1} ms |");
    println!("| events that a worker stores, MB an hour | {:.0} |", megabytes(stored));
    println!("| sent between two regions, both ways | {:.1} % of that |", 100.0 * between / stored);
    println!(
        "| CPU of a worker at {:.0} MB an hour | {:.1} % of a core |",
        megabytes(less),
        100.0 * cores
    );
    println!("load {before:.1} before and {:.1} after", load());
    let bounds = [
        Floor::at_least("events a second through the log ≥ 100 000", 100_000.0, per_core),
        Floor::at_most("an hour's log opens in ≤ 100 ms", 100.0, old),
        Floor::at_most("sent beside stored ≤ 0.1", 0.1, between / stored),
        Floor::at_most("cores at 100 MB an hour ≤ 0.02", 0.02, cores),
    ];
    for bound in bounds.iter().filter(|bound| !bound.holds) {
        println!("missed: {}: {:.3}", bound.text, bound.reached);
    }
    Ok(bounds.iter().all(|bound| bound.holds))
}

struct Log {
    /// Events appended, read and acknowledged per second of CPU time.
    per_core: f64,
    /// Time to open the log with one minute of events, and with all events.
    opened: [f64; 2],
}

async fn through_the_log(folder: &Path) -> Result<Log, Box<dyn std::error::Error>> {
    drop(std::fs::remove_dir_all(folder));
    std::fs::create_dir_all(folder)?;
    let own = i32::try_from(std::process::id())?;
    let (mut took, mut opened) = (0, [0.0; 2]);
    for (ids, opened) in [0..A_MINUTE, A_MINUTE..EVENTS].into_iter().zip(&mut opened) {
        let queue = open(folder)?;
        let mut consumer = queue.consumer("warm/global")?;
        let begun = cpu_us(&[own]);
        for first in ids.clone().step_by(usize::try_from(TOGETHER)?) {
            let events: Vec<FeedEvent> =
                (first..ids.end.min(first + TOGETHER)).map(trade).collect();
            queue.append(&events).await?;
            let read = read_all(&mut consumer)?;
            assert_eq!(read, events.len(), "every appended event is read");
        }
        took += cpu_us(&[own]) - begun;
        queue.close().await?;
        let begun = SystemClock.boot();
        let queue = open(folder)?;
        *opened = (SystemClock.boot() - begun).as_secs_f64() * 1e3;
        queue.close().await?;
    }
    std::fs::remove_dir_all(folder)?;
    Ok(Log { per_core: EVENTS as f64 * 1e6 / took.max(1) as f64, opened })
}

fn open(folder: &Path) -> Result<EventLog, EventLogError> {
    let settings = EventLogSettings::new("queue", Owner::new(1, 1));
    let disk = Arc::new(RealDisk::new(folder));
    let queue = EventLog::open(Arc::new(SystemClock), disk, settings, Arc::new(|| Driver::Thread))?;
    queue.enable_provenance();
    Ok(queue)
}

fn read_all(
    consumer: &mut cryptorun_worker::storage::event_log::Consumer,
) -> Result<usize, EventLogError> {
    let mut count = 0;
    loop {
        let events = consumer.poll(READ_BYTES)?;
        let Some(last) = events.last() else { return Ok(count) };
        consumer.acknowledge(last.next);
        count += events.len();
    }
}

fn trade(id: u64) -> FeedEvent {
    let symbol = "BTC/USD".parse().unwrap_or_else(|_| unreachable!("a symbol"));
    let trade = Trade {
        source: Source { venue: VenueId::Kraken, symbol },
        id,
        at_us: 1_766_000_000_000_000 + id * 100,
        price: 871_234 + (id % 1_000) as i64,
        qty: 1_500_000,
        price_scale: 1,
        qty_scale: 8,
        taker: Side::Buy,
    };
    FeedEvent::Trade(trade, Via::Feed)
}

/// Resource use of the workers while they ingest the simulated market.
pub struct Market {
    /// Average over the workers.
    pub stored: f64,
    /// Bytes sent per second between one pair of regions, in both directions.
    pub between: f64,
    /// Average number of CPU cores that a worker uses.
    pub cores: f64,
    /// Resident memory of the largest worker.
    pub resident: f64,
    /// Number of sources for which the first region has at least one trade and no gap.
    pub whole: usize,
}

async fn market(options: &Options, trades: u32) -> Result<Market, BenchError> {
    let usual = 8; // Default trades per second of both pairs together.
    let busy = (trades / usual).max(1);
    let lab = DemoOptions { busy, pairs: 2, ..options.place.lab("market") };
    watched(lab, Duration::from_secs(options.secs)).await
}

/// Starts a lab and measures its workers for `span`. Does not use the fast timers, with which most of the work would be
/// lease renewals.
pub async fn watched(lab: DemoOptions, span: Duration) -> Result<Market, BenchError> {
    let lab = ours::at_work(DemoOptions { fast: false, ..lab }).await?;
    let watched = watch(&lab, span).await;
    lab.stop().await;
    watched
}

/// Waits until each region has loaded its order books: over 80% are fresh and the count is stable. Pairs that the venue
/// has suspended stay stale.
async fn until_priced(lab: &Lab, ana: &Operator) -> Result<(), BenchError> {
    let priced = async {
        for site in &lab.sites {
            let (worker, mut before) = (site.worker_api.to_string(), 0);
            loop {
                let quotes = ana.of_worker::<Vec<HotQuote>>(&worker, "/v1/hot/quotes").await;
                let quotes = quotes.unwrap_or_default();
                let fresh = quotes.iter().filter(|it| !it.stale).count();
                if fresh == before && fresh * 5 > quotes.len() * 4 {
                    break;
                }
                before = fresh;
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
    };
    let priced = tokio::time::timeout(PRICED_WITHIN, priced).await;
    priced.map_err(|_| BenchError::answer("a worker", "over a fifth of its books are still stale"))
}

async fn watch(lab: &Lab, span: Duration) -> Result<Market, BenchError> {
    let ana = Operator::new(lab, "ana")?;
    let children = lab.supervisor.status().into_iter();
    let workers: Vec<i32> =
        children.filter(|it| it.role == "worker").filter_map(|it| it.pid).collect();
    until_priced(lab, &ana).await?;
    tokio::time::sleep(Duration::from_secs(10)).await; // Lets the remaining startup work finish.
    let look = async || (tiers::traffic(lab, &ana).await, cpu_us(&workers), SystemClock.boot());
    let ((stored, sent), cpu, begun) = look().await;
    tokio::time::sleep(span).await;
    let ((stored_after, sent_after), cpu_after, ended) = look().await;
    let worker = lab.sites[0].worker_api.to_string();
    let streams = ana.of_worker::<Vec<HotStream>>(&worker, "/v1/hot/streams").await;
    let streams = streams.map_err(|why| BenchError::answer("a worker", why))?;
    let whole = streams.iter().filter(|it| it.last.is_some() && it.missing.is_empty()).count();
    let (secs, count) = ((ended - begun).as_secs_f64(), workers.len().max(1) as f64);
    // Three regions form three pairs, so `count` is also the number of region pairs.
    Ok(Market {
        stored: (stored_after - stored) as f64 / secs / count,
        between: (sent_after - sent) as f64 / secs / count,
        cores: (cpu_after - cpu) as f64 / 1e6 / secs / count,
        whole,
        resident: workers.iter().filter_map(|pid| resident_mib(*pid)).fold(0.0, f64::max),
    })
}
