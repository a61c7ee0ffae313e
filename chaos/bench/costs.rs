//! Measures what a calm cluster costs: the CPU time, memory, disk writes and traffic of the leader's region, which also
//! holds the global scopes. It runs until the worker's memory is level.

use crate::BenchError;
use crate::cluster::{self, BenchLabArgs};
use crate::host::{cpu_us, load_average, resident_mib, written_bytes};
use crate::report::{PerfThreshold, check_thresholds};
use clap::Args;
use cryptorun_lab::demo::{DemoOptions, Lab, REGIONS};
use std::time::Duration;
use tokio::time::sleep;

/// The time in which books load and logs get their first segments.
const WARM_UP: Duration = Duration::from_secs(60);
/// Memory is level once its mean over this many minutes is less than [`LEVEL_GROWTH`] above that of the time before.
const LEVEL_MINUTES: usize = 20;
const LEVEL_GROWTH: f64 = 0.02;
/// The aims are for this many pairs at each venue, and for a whole market.
const FEW_PAIRS: u16 = 8;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Pairs at each of four venues
    #[arg(long, default_value_t = FEW_PAIRS)]
    pairs: u16,
    /// End after this many minutes, even if memory is still growing
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u16).range(1..))]
    minutes_max: u16,
    /// With more than 8 pairs, also store the optional table of quotes; fewer pairs always have it
    #[arg(long)]
    quotes: bool,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if a limit is exceeded.
pub async fn run(
    Options { pairs, minutes_max, quotes, lab_args }: Options,
) -> Result<bool, BenchError> {
    let before = load_average();
    let lab = Lab::prepare(&DemoOptions {
        fast: false,
        shipped_timers: true,
        rtt: None,
        all_venues: true,
        cold_tables: true,
        feed_failover: true,
        whole_market: pairs > FEW_PAIRS,
        pairs,
        ..lab_args.lab_options("costs")
    })
    .await?;
    if pairs > FEW_PAIRS && !quotes {
        cluster::edit_cluster_config(&lab, |text| text.replace("quotes: true", "quotes: false"))?;
    }
    if let Err(error) = cluster::start_prepared_lab(&lab).await {
        lab.stop().await;
        return Err(error);
    }
    let pid = |role: &str| {
        let name = format!("{role}-{}", REGIONS[0]);
        lab.supervisor.status().into_iter().find(|it| it.name == name).and_then(|it| it.pid)
    };
    let pids = ["node", "worker"].map(|role| pid(role).unwrap_or_default());
    let sample =
        || [cpu_us(&pids), pids.iter().filter_map(|it| written_bytes(*it)).sum(), sent_bytes(&lab)];
    sleep(WARM_UP).await;
    let first = sample();
    let mut memory: Vec<f64> = Vec::new();
    while memory.len() < minutes_max.into() && growth(&memory) >= LEVEL_GROWTH {
        sleep(Duration::from_secs(60)).await;
        let Some(worker) = resident_mib(pids[1]) else { break };
        memory.push(worker);
        eprintln!("minute {}: the worker has {worker:.0} MiB", memory.len());
    }
    let (last, node, worker) = (sample(), resident_mib(pids[0]), resident_mib(pids[1]));
    lab.stop().await;
    let (node, _) =
        node.zip(worker).ok_or_else(|| BenchError::failed(REGIONS[0], "a process has stopped"))?;
    let (secs, worker) =
        (memory.len() * 60, mean(&memory[memory.len().saturating_sub(LEVEL_MINUTES)..]));
    let [cores, written, sent] =
        [0, 1, 2].map(|at| (last[at] - first[at]) as f64 / 1e6 / secs as f64);
    let (written, sent) = (written * 3600.0, sent * 3600.0);
    println!("| the leader's region, {pairs} pairs at each of four venues | |\n|---|---|");
    println!(
        "| CPU | {:.1} % of a core |\n| memory | worker {worker:.0} MiB, node {node:.0} MiB |",
        cores * 100.0
    );
    println!(
        "| written to disk | {written:.0} MB an hour |\n| sent to other regions | {sent:.0} MB an hour |"
    );
    let mut aims = match pairs > FEW_PAIRS {
        true => {
            vec![PerfThreshold::at_most("MB sent an hour ≤ 100", 100.0, sent).failing_beyond(200.0)]
        }
        false => vec![
            PerfThreshold::at_most("MB written an hour ≤ 100", 100.0, written)
                .failing_beyond(200.0),
            PerfThreshold::at_most("MB sent an hour ≤ 30", 30.0, sent),
        ],
    };
    let (aim, text) = match pairs {
        ..=250 => (250.0, "worker's MB ≤ 250"),
        _ => (600.0, "worker's MB ≤ 600"),
    };
    aims.push(PerfThreshold::at_most(text, aim, worker * 1.048_576).failing_beyond(1.5 * aim));
    aims.push(PerfThreshold::at_most(
        "% growth of memory ≤ 2",
        LEVEL_GROWTH * 100.0,
        growth(&memory) * 100.0,
    ));
    Ok(check_thresholds(before, &aims))
}

/// Returns the relative growth between the last two periods of these samples, of which there is one a minute.
fn growth(samples: &[f64]) -> f64 {
    let mut periods = samples.rchunks_exact(LEVEL_MINUTES).map(mean);
    periods.next().zip(periods.next()).map_or(f64::INFINITY, |(last, before)| last / before - 1.0)
}

fn mean(samples: &[f64]) -> f64 {
    samples.iter().sum::<f64>() / samples.len() as f64
}

/// Returns the bytes of TLS that the first region has sent to the others.
fn sent_bytes(lab: &Lab) -> u64 {
    lab.links.status().iter().filter(|it| it.from == REGIONS[0]).map(|it| it.bytes).sum()
}
