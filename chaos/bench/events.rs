//! Benchmarks the cost of live trades: first the event log alone, then three workers that ingest a busy market.

use crate::BenchError;
use crate::machine::{cpu_us, load_average, resident_mib};
use crate::ours::{self, BenchLabArgs};
use crate::report::PerfThreshold;
use clap::Args;
use cryptorun_core::wire::{HotQuote, HotStream};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{DemoOptions, Lab, tiers};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::RealDisk;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_worker::ingest::feed::{FeedEvent, Via};
use cryptorun_worker::ingest::model::{Side, Source, Trade, VenueId};
use cryptorun_worker::storage::event_log::{EventLog, EventLogError, EventLogSettings};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Number of events in the event log benchmark: more than an hour of a busy market.
const EVENTS: u64 = 2_000_000;
const EVENTS_PER_MINUTE: u64 = EVENTS / 60;
/// Events per append, about as many as a feed receives during one disk sync.
const BATCH_SIZE: u64 = 1_024;
const READ_BYTES: usize = 1 << 20;
const SECS_PER_HOUR: f64 = 3600.0;
/// Time allowed for the workers to load their order books after starting.
const BOOK_LOAD_TIMEOUT: Duration = Duration::from_secs(180);
/// The trade rate, per second, at which a worker stores about 100 MB an hour.
const TRADE_RATE_FOR_100_MB: u32 = 620;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Approximate trades per second while traffic between regions is measured
    #[arg(long, default_value_t = 1_000)]
    trades: u32,
    /// How long to measure the workers, in seconds
    #[arg(long, default_value_t = 30)]
    secs: u64,
    #[command(flatten)]
    place: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if a threshold is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load_average();
    let log = options.place.data.join("events");
    let EventLogResults { events_per_cpu_sec, open_ms: [young, old] } =
        measure_event_log(&log).await.map_err(|e| BenchError::failed("the log", e))?;
    let WorkerUsage { stored_bytes_per_sec, sent_bytes_per_sec, .. } =
        measure_at_trade_rate(&options, options.trades).await?;
    let WorkerUsage { stored_bytes_per_sec: less, cores, .. } =
        measure_at_trade_rate(&options, TRADE_RATE_FOR_100_MB).await?;
    let megabytes = |stored_bytes_per_sec: f64| stored_bytes_per_sec * SECS_PER_HOUR / 1e6;
    println!("| what | |\n|---|---|");
    println!("| events a second through the event log, one core | {events_per_cpu_sec:.0} |");
    println!("| it opens after a minute, after an hour | {young:.1} ms, {old:.1} ms |");
    println!(
        "| events that a worker stores, MB an hour | {:.0} |",
        megabytes(stored_bytes_per_sec)
    );
    println!(
        "| sent between two regions, both ways | {:.1} % of that |",
        100.0 * sent_bytes_per_sec / stored_bytes_per_sec
    );
    println!(
        "| CPU of a worker at {:.0} MB an hour | {:.1} % of a core |",
        megabytes(less),
        100.0 * cores
    );
    println!("load {before:.1} before and {:.1} after", load_average());
    let bounds = [
        PerfThreshold::at_least(
            "events a second through the log ≥ 100 000",
            100_000.0,
            events_per_cpu_sec,
        ),
        PerfThreshold::at_most("an hour's log opens in ≤ 100 ms", 100.0, old),
        PerfThreshold::at_most(
            "sent beside stored ≤ 0.1",
            0.1,
            sent_bytes_per_sec / stored_bytes_per_sec,
        ),
        PerfThreshold::at_most("cores at 100 MB an hour ≤ 0.02", 0.02, cores),
    ];
    for bound in bounds.iter().filter(|bound| !bound.holds) {
        println!("missed: {}: {:.3}", bound.text, bound.reached);
    }
    Ok(bounds.iter().all(|bound| bound.holds))
}

struct EventLogResults {
    /// Events appended, read and acknowledged per second of CPU time.
    events_per_cpu_sec: f64,
    /// Time to open the log with one minute of events, and with all events.
    open_ms: [f64; 2],
}

async fn measure_event_log(folder: &Path) -> Result<EventLogResults, Box<dyn std::error::Error>> {
    drop(std::fs::remove_dir_all(folder));
    std::fs::create_dir_all(folder)?;
    let own = i32::try_from(std::process::id())?;
    let (mut took, mut open_ms) = (0, [0.0; 2]);
    for (ids, open_ms) in
        [0..EVENTS_PER_MINUTE, EVENTS_PER_MINUTE..EVENTS].into_iter().zip(&mut open_ms)
    {
        let event_log = open(folder)?;
        let mut consumer = event_log.consumer("warm/global")?;
        let begun = cpu_us(&[own]);
        for first in ids.clone().step_by(usize::try_from(BATCH_SIZE)?) {
            let events: Vec<FeedEvent> =
                (first..ids.end.min(first + BATCH_SIZE)).map(trade).collect();
            event_log.append(&events).await?;
            let read = read_all(&mut consumer)?;
            assert_eq!(read, events.len(), "every appended event is read");
        }
        took += cpu_us(&[own]) - begun;
        event_log.close().await?;
        let begun = SystemClock.boot();
        let event_log = open(folder)?;
        *open_ms = (SystemClock.boot() - begun).as_secs_f64() * 1e3;
        event_log.close().await?;
    }
    std::fs::remove_dir_all(folder)?;
    Ok(EventLogResults { events_per_cpu_sec: EVENTS as f64 * 1e6 / took.max(1) as f64, open_ms })
}

fn open(folder: &Path) -> Result<EventLog, EventLogError> {
    let settings = EventLogSettings::new("queue", Owner::new(1, 1));
    let disk = Arc::new(RealDisk::new(folder));
    let event_log =
        EventLog::open(Arc::new(SystemClock), disk, settings, Arc::new(|| WriterMode::Thread))?;
    event_log.enable_provenance();
    Ok(event_log)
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
pub struct WorkerUsage {
    /// Average over the workers.
    pub stored_bytes_per_sec: f64,
    /// Bytes sent per second between one pair of regions, in both directions.
    pub sent_bytes_per_sec: f64,
    /// Average number of CPU cores that a worker uses.
    pub cores: f64,
    /// Resident memory of the largest worker.
    pub max_resident_mib: f64,
    /// Number of sources for which the first region has at least one trade and no gap.
    pub complete_sources: usize,
}

async fn measure_at_trade_rate(options: &Options, trades: u32) -> Result<WorkerUsage, BenchError> {
    let default_rate = 8; // Default trades per second of both pairs together.
    let trade_rate_factor = (trades / default_rate).max(1);
    let lab = DemoOptions { trade_rate_factor, pairs: 2, ..options.place.lab("market") };
    run_and_measure_workers(lab, Duration::from_secs(options.secs)).await
}

/// Starts a lab and measures its workers for `span`. Does not use the fast timers, with which most of the work would be
/// lease renewals.
pub async fn run_and_measure_workers(
    lab: DemoOptions,
    span: Duration,
) -> Result<WorkerUsage, BenchError> {
    let lab = ours::start_full_lab(DemoOptions { fast: false, ..lab }).await?;
    let watched = measure_workers(&lab, span).await;
    lab.stop().await;
    watched
}

/// Waits until each region has loaded its order books: over 80% are fresh and the count is stable. Pairs that the venue
/// has suspended stay stale.
async fn wait_for_books(lab: &Lab, ana: &Operator) -> Result<(), BenchError> {
    let priced = async {
        for site in &lab.sites {
            let (worker, mut before) = (site.worker_api.to_string(), 0);
            loop {
                let quotes = ana.get_from_worker::<Vec<HotQuote>>(&worker, "/v1/hot/quotes").await;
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
    let priced = tokio::time::timeout(BOOK_LOAD_TIMEOUT, priced).await;
    priced.map_err(|_| {
        BenchError::bad_response("a worker", "over a fifth of its books are still stale")
    })
}

async fn measure_workers(lab: &Lab, span: Duration) -> Result<WorkerUsage, BenchError> {
    let ana = Operator::new(lab, "ana")?;
    let children = lab.supervisor.status().into_iter();
    let workers: Vec<i32> =
        children.filter(|it| it.role == "worker").filter_map(|it| it.pid).collect();
    wait_for_books(lab, &ana).await?;
    tokio::time::sleep(Duration::from_secs(10)).await; // Lets the remaining startup work finish.
    let sample = async || (tiers::traffic(lab, &ana).await, cpu_us(&workers), SystemClock.boot());
    let ((stored_bytes_per_sec, sent), cpu, begun) = sample().await;
    tokio::time::sleep(span).await;
    let ((stored_after, sent_after), cpu_after, ended) = sample().await;
    let worker = lab.sites[0].worker_api.to_string();
    let streams = ana.get_from_worker::<Vec<HotStream>>(&worker, "/v1/hot/streams").await;
    let streams = streams.map_err(|error| BenchError::bad_response("a worker", error))?;
    let complete_sources =
        streams.iter().filter(|it| it.last.is_some() && it.missing.is_empty()).count();
    let (secs, count) = ((ended - begun).as_secs_f64(), workers.len().max(1) as f64);
    // Three regions form three pairs, so `count` is also the number of region pairs.
    Ok(WorkerUsage {
        stored_bytes_per_sec: (stored_after - stored_bytes_per_sec) as f64 / secs / count,
        sent_bytes_per_sec: (sent_after - sent) as f64 / secs / count,
        cores: (cpu_after - cpu) as f64 / 1e6 / secs / count,
        complete_sources,
        max_resident_mib: workers.iter().filter_map(|pid| resident_mib(*pid)).fold(0.0, f64::max),
    })
}
