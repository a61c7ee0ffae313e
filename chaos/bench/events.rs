//! Benchmarks the cost of live trades: first the event log alone, then three workers that ingest a busy market.

use crate::cluster::{self, BenchLabArgs};
use crate::host::{cpu_us, elapsed_ms, load_average, own_pid, resident_mib};
use crate::report::{PerfThreshold, check_thresholds};
use crate::{BenchError, ResultExt};
use clap::Args;
use cryptorun_archive::tables::liquidity::HotLiquidity;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{HotQuote, HotStream};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{DemoOptions, Lab, tiers};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::RealDisk;
use cryptorun_platform::segments::{Owner, WriterMode};
use cryptorun_worker::ingest::feed::{FeedEvent, Via};
use cryptorun_worker::ingest::model::{Side, Source, Trade, VenueId};
use cryptorun_worker::storage::event_log::{Consumer, EventLog, EventLogError, EventLogSettings};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Number of events in the event log benchmark: more than an hour of a busy market.
const EVENTS: u64 = 2_000_000;
const EVENTS_PER_MINUTE: u64 = EVENTS / 60;
/// Events per append, about as many as a feed receives during one disk sync.
const BATCH_SIZE: u64 = 1_024;
const READ_BYTES: usize = 1 << 20;
/// Time allowed for the workers to load their order books after starting.
const BOOK_LOAD_TIMEOUT: Duration = Duration::from_secs(180);
/// The trade rate, per second, at which a worker stores about 100 MB an hour.
const TRADE_RATE_FOR_100_MB_PER_HOUR: u32 = 620;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Approximate trades per second while traffic between regions is measured
    #[arg(long, default_value_t = 1_000)]
    trades: u32,
    /// How long to measure the workers, in seconds
    #[arg(long, default_value_t = 30)]
    secs: u64,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if a threshold is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load_average();
    let log = options.lab_args.data.join("events");
    let EventLogResults { events_per_cpu_sec, open_ms: [minute_ms, hour_ms] } =
        measure_event_log(&log).await.context("the log")?;
    let busy = measure_at_trade_rate(&options, options.trades).await?;
    let usual = measure_at_trade_rate(&options, TRADE_RATE_FOR_100_MB_PER_HOUR).await?;
    let (stored, percent) = (usual.stored_mb_per_hour, 100.0 * usual.cpu_cores_used);
    println!("| what | |\n|---|---|");
    println!("| events a second through the event log, one core | {events_per_cpu_sec:.0} |");
    println!("| it opens after a minute, after an hour | {minute_ms:.1} ms, {hour_ms:.1} ms |");
    println!("| events that a worker stores, MB an hour | {:.0} |", busy.stored_mb_per_hour);
    println!(
        "| sent between two regions, both ways | {:.1} % of that |",
        100.0 * busy.sent_per_stored_byte
    );
    println!("| CPU of a worker at {stored:.0} MB an hour | {percent:.1} % of a core |");
    let bounds = [
        PerfThreshold::at_least(
            "events a second through the log ≥ 100 000",
            1e5,
            events_per_cpu_sec,
        ),
        PerfThreshold::at_most("an hour's log opens in ≤ 100 ms", 100.0, hour_ms).aim_only(),
        PerfThreshold::at_most("sent beside stored ≤ 0.1", 0.1, busy.sent_per_stored_byte),
        PerfThreshold::at_most("cores at 100 MB an hour ≤ 0.02", 0.02, usual.cpu_cores_used)
            .aim_only(),
    ];
    Ok(check_thresholds(before, &bounds))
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
    let (mut took, mut open_ms) = (0, [0.0; 2]);
    for (ids, open_ms) in
        [0..EVENTS_PER_MINUTE, EVENTS_PER_MINUTE..EVENTS].into_iter().zip(&mut open_ms)
    {
        let event_log = open(folder)?;
        let mut consumer = event_log.consumer("warm/global")?;
        let begun = cpu_us(&[own_pid()]);
        for first in ids.clone().step_by(usize::try_from(BATCH_SIZE)?) {
            let batch = first..ids.end.min(first + BATCH_SIZE);
            let events: Vec<_> =
                batch.map(|id| trade(id, 1_766_000_000_000_000 + id * 100)).collect();
            event_log.append(&events).await?;
            let read = read_all(&mut consumer)?;
            assert_eq!(read, events.len(), "every appended event is read");
        }
        took += cpu_us(&[own_pid()]) - begun;
        event_log.close().await?;
        let begun = SystemClock.boot();
        let event_log = open(folder)?;
        *open_ms = elapsed_ms(begun);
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
    Ok(event_log)
}

fn read_all(consumer: &mut Consumer) -> Result<usize, EventLogError> {
    let mut count = 0;
    loop {
        let events = consumer.poll(READ_BYTES)?;
        let Some(last) = events.last() else { return Ok(count) };
        consumer.acknowledge(last.next_offset);
        count += events.len();
    }
}

/// Returns the source of all generated trades.
pub fn btc_usd() -> Source {
    let symbol = "BTC/USD".parse().unwrap_or_else(|_| unreachable!("the symbol is valid"));
    Source { venue: VenueId::Kraken, symbol }
}

pub fn trade(id: u64, at_us: u64) -> FeedEvent {
    let trade = Trade {
        source: btc_usd(),
        id: TradeId(id),
        at_us: Micros(at_us),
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
    /// Megabytes that a worker stores per hour, averaged over the workers.
    pub stored_mb_per_hour: f64,
    /// Bytes sent between one pair of regions, in both directions, per byte that a worker stores.
    pub sent_per_stored_byte: f64,
    /// Average number of CPU cores that a worker uses.
    pub cpu_cores_used: f64,
    /// Resident memory of the largest worker.
    pub max_resident_mib: f64,
    /// Number of sources for which the first region has at least one trade and no gap.
    pub sources_without_gaps: usize,
    pub sources: usize,
    /// The number of books that have a spread and depth, and of those that reach 2 % on both sides.
    pub measured_books: usize,
    pub complete_books: usize,
}

async fn measure_at_trade_rate(options: &Options, trades: u32) -> Result<WorkerUsage, BenchError> {
    let default_rate = 8; // The venue's default trades per second, summed over both trading pairs.
    let trade_rate_factor = (trades / default_rate).max(1);
    let lab = DemoOptions { trade_rate_factor, pairs: 2, ..options.lab_args.lab_options("market") };
    run_and_measure_workers(lab, Duration::from_secs(options.secs)).await
}

/// Starts a lab and measures its workers for `span`. The lab's shortened timers are not used, because lease renewals
/// would then be most of the measured work.
pub async fn run_and_measure_workers(
    lab: DemoOptions,
    span: Duration,
) -> Result<WorkerUsage, BenchError> {
    let lab = cluster::start_full_lab(DemoOptions { fast: false, ..lab }).await?;
    let watched = measure_workers(&lab, span).await;
    lab.stop().await;
    watched
}

/// Waits until each region has loaded its order books: over 80% of the books are fresh, and the number of fresh books
/// is stable. The books of trading pairs that the venue has suspended never become fresh.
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
    let workers = cluster::pids_of(lab, "worker");
    wait_for_books(lab, &ana).await?;
    tokio::time::sleep(Duration::from_secs(10)).await; // Let the workers finish their remaining startup work.
    let sample = async || {
        (tiers::stored_and_sent_bytes(lab, &ana).await, cpu_us(&workers), SystemClock.boot())
    };
    let ((stored, sent), cpu, begun) = sample().await;
    tokio::time::sleep(span).await;
    let ((stored_after, sent_after), cpu_after, ended) = sample().await;
    let worker = lab.sites[0].worker_api.to_string();
    let streams = ana.get_from_worker::<Vec<HotStream>>(&worker, "/v1/hot/streams").await;
    let streams = streams.response_context("a worker")?;
    let sources_without_gaps =
        streams.iter().filter(|it| it.last.is_some() && it.missing.is_empty()).count();
    let books = ana.get_from_worker::<Vec<HotLiquidity>>(&worker, "/v1/hot/liquidity").await;
    let books = books.response_context("a worker")?;
    let is_complete =
        |it: &&HotLiquidity| (it.bid_complete_2, it.ask_complete_2) == (Some(true), Some(true));
    let (secs, count) = ((ended - begun).as_secs_f64(), workers.len().max(1) as f64);
    // There are as many pairs of regions as workers (three), so total bytes sent divided by total bytes stored equals
    // the traffic of one pair of regions divided by the storage of one worker.
    Ok(WorkerUsage {
        stored_mb_per_hour: (stored_after - stored) as f64 / secs / count * 3600.0 / 1e6,
        sent_per_stored_byte: (sent_after - sent) as f64 / (stored_after - stored) as f64,
        cpu_cores_used: (cpu_after - cpu) as f64 / 1e6 / secs / count,
        sources_without_gaps,
        sources: books.len(),
        measured_books: books.iter().filter(|it| it.spread_bps.is_some()).count(),
        complete_books: books.iter().filter(is_complete).count(),
        max_resident_mib: workers.iter().filter_map(|pid| resident_mib(*pid)).fold(0.0, f64::max),
    })
}
