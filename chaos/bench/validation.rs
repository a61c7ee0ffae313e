//! Benchmarks the cost of validation by running three regions with empty candle stores, and then with a month of
//! candles in each.
//!
//! Checks of an empty store read nothing, so the difference between the runs is the cost of validating and scrubbing
//! the month, plus any other cost that depends on the store's size.

use crate::cluster::{self, BenchLabArgs};
use crate::growth::worker::{MINUTE_US, candle};
use crate::host::{cpu_us, load_average};
use crate::report::{PerfThreshold, check_thresholds, median};
use crate::{BenchError, ResultExt};
use clap::Args;
use cryptorun_core::model::promotion::{PromotionOutcome, State};
use cryptorun_core::wire::PromotionStatus;
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{DemoOptions, Lab, REGIONS};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_worker::storage::fenced_log::store::Store as _;
use cryptorun_worker::tiers::warm::store::CandleStore;
use std::error::Error;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PROMOTION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FIRST_MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Days of one-minute candles in each region
    #[arg(long, default_value_t = 30)]
    days: u64,
    /// Symbols with a candle in every minute
    #[arg(long, default_value_t = 300)]
    symbols: usize,
    /// Switchovers in each run; the median is shown
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Seconds over which CPU time is measured; 300 seconds include one scheduled validation
    #[arg(long, default_value_t = 300)]
    secs: u64,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

struct ValidationMetrics {
    write_pause_ms: f64,
    /// Time from the last approval to the end of the promotion, including both validation rounds.
    total_ms: f64,
    /// CPU time of a worker until a minute after the cluster is ready.
    startup_cpu_secs: f64,
    /// Average number of CPU cores that a worker uses after that.
    cpu_cores_used: f64,
}

/// Runs the benchmark and prints the results. Returns false if a target is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = load_average();
    let empty = measure(&options, 0).await?;
    let full = measure(&options, options.days).await?;
    let Options { days, symbols, .. } = options;
    println!("| what | empty store | {days} days of {symbols} symbols |\n|---|---|---|");
    println!(
        "| write pause of a switchover, ms | {:.0} | {:.0} |",
        empty.write_pause_ms, full.write_pause_ms
    );
    println!("| the whole switchover, ms | {:.0} | {:.0} |", empty.total_ms, full.total_ms);
    println!(
        "| CPU of a worker's first minute, s | {:.1} | {:.1} |",
        empty.startup_cpu_secs, full.startup_cpu_secs
    );
    let percent = [empty.cpu_cores_used * 100.0, full.cpu_cores_used * 100.0];
    println!("| CPU of a worker, % of a core | {:.2} | {:.2} |", percent[0], percent[1]);
    let targets = [
        PerfThreshold::at_most(
            "added write pause ≤ 100 ms",
            100.0,
            full.write_pause_ms - empty.write_pause_ms,
        ),
        PerfThreshold::at_most("first minute ≤ 5 s of CPU", 5.0, full.startup_cpu_secs)
            .failing_beyond(30.0),
        PerfThreshold::at_most("added CPU ≤ 2 % of a core", 2.0, percent[1] - percent[0]),
    ];
    Ok(check_thresholds(before, &targets))
}

async fn measure(options: &Options, days: u64) -> Result<ValidationMetrics, BenchError> {
    let settings = options.lab_args.lab_options("validation");
    let lab = Lab::prepare(&DemoOptions { fast: false, shipped_timers: true, ..settings }).await?;
    let measured = async {
        write_candles_to_all_regions(&lab, days, options.symbols).context("the candles")?;
        // List the symbols in the cluster configuration, so that stored symbols without a feed do not block a
        // switchover.
        let listed = "  warm/global:\n    symbols: [BTC/USD, ETH/USD]\n";
        cluster::edit_cluster_config(&lab, |text| text.replacen("  warm/global:\n", listed, 1))?;
        cluster::start_prepared_lab(&lab).await?;
        measure_running_lab(&lab, options).await
    };
    let measured = measured.await;
    lab.stop().await;
    if measured.is_ok() {
        drop(std::fs::remove_dir_all(&lab.folder)); // Delete the lab's directory, because the candle stores take gigabytes.
        // Wait for the deletion, which would otherwise stall the syncs of the next cluster.
        std::process::Command::new("sync").status().context("sync")?;
    }
    measured
}

/// Writes the same candles, up to the current minute, to every region.
fn write_candles_to_all_regions(
    lab: &Lab,
    days: u64,
    symbols: usize,
) -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for site in &lab.sites {
        let folder = lab.folder.join(site.worker_process_name()).join("warm-global");
        std::fs::create_dir_all(&folder)?;
        files.push(folder.join("candles.sqlite"));
    }
    let now = SystemClock.wall().0 * 1000 / MINUTE_US;
    let store = CandleStore::open(&files[0])?;
    for symbol in 0..symbols {
        let rows = (now - days * 24 * 60..now).filter_map(|minute| candle(symbol, minute));
        let patch = rows.map(|row| ((row.source.clone(), row.open_us), Some(row))).collect();
        store.repair(store.position(), &patch, None)?;
    }
    drop(store);
    for copy in &files[1..] {
        std::fs::copy(&files[0], copy)?;
    }
    // Flush to disk, or the workers' first writes would wait for this data.
    std::process::Command::new("sync").status()?;
    Ok(())
}

async fn measure_running_lab(
    lab: &Lab,
    options: &Options,
) -> Result<ValidationMetrics, BenchError> {
    let workers = cluster::pids_of(lab, "worker");
    let cpu_secs = || cpu_us(&workers) as f64 / 1e6 / workers.len() as f64;
    sleep(FIRST_MINUTE).await;
    let startup_cpu_secs = cpu_secs();
    sleep(Duration::from_secs(options.secs)).await;
    let cpu_cores_used = (cpu_secs() - startup_cpu_secs) / options.secs as f64;
    let (ana, ben) = (Operator::new(lab, "ana")?, Operator::new(lab, "ben")?);
    let (mut pauses, mut totals) = (Vec::new(), Vec::new());
    for to in [REGIONS[1], REGIONS[0]].into_iter().cycle().take(options.rounds) {
        let moved = timeout(PROMOTION_TIMEOUT, switch_over(&ana, &ben, to)).await;
        let moved = moved.unwrap_or_else(|_| Err("it did not end in time".into()));
        let (pause_ms, total_ms) = moved.response_context("a switchover")?;
        pauses.push(pause_ms as f64);
        totals.push(total_ms as f64);
        sleep(Duration::from_secs(5)).await;
    }
    Ok(ValidationMetrics {
        write_pause_ms: median(pauses),
        total_ms: median(totals),
        startup_cpu_secs,
        cpu_cores_used,
    })
}

/// Runs a switchover. Returns the write pause and the time from approval to completion, in milliseconds.
async fn switch_over(
    ana: &Operator,
    ben: &Operator,
    to: &str,
) -> Result<(u64, u64), Box<dyn Error>> {
    let newest = async || -> Result<PromotionStatus, Box<dyn Error>> {
        let all = ana.promotions().await?.into_iter();
        Ok(all.max_by_key(|it| it.promotion.id).ok_or("no promotion was opened")?)
    };
    let target = ["--tier", "warm", "--to", to, "--execute", "--reason", "benchmark"];
    let output = ana.run_cli(&[&["replication", "switchover"], &target[..]].concat()).await?;
    if output.code != 6 {
        return Err(format!("{}{}", output.stdout, output.stderr).into());
    }
    let id = newest().await?.promotion.id.to_string();
    ben.run_cli(&["replication", "approve", &id, "--yes", "--reason", "benchmark"]).await?;
    loop {
        let promotion = newest().await?.promotion;
        let times = promotion.agreed.zip(promotion.ended);
        match (&promotion.state, promotion.measured.write_pause_ms, times) {
            (State::Ended(PromotionOutcome::Done), Some(pause), Some((agreed, ended))) => {
                return Ok((pause, ended.log.since(agreed.log).0));
            }
            (State::Ended(outcome), ..) => return Err(format!("{id} ended: {outcome:?}").into()),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}
