//! Measures what a calm cluster costs: the CPU time, memory, disk writes and traffic of the leader's region, which also
//! holds the global scopes.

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
/// The aims are for this many pairs at each venue, and for a whole market.
const FEW_PAIRS: u16 = 8;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Pairs at each of four venues
    #[arg(long, default_value_t = FEW_PAIRS)]
    pairs: u16,
    /// How long to measure, in seconds; a short run misses snapshots, checkpoints and new segments
    #[arg(long, default_value_t = 1800)]
    secs: u64,
    /// With more than 8 pairs, also store the optional table of quotes; fewer pairs always have it
    #[arg(long)]
    quotes: bool,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// Runs the benchmark and prints the results. Returns false if a limit is exceeded.
pub async fn run(Options { pairs, secs, quotes, lab_args }: Options) -> Result<bool, BenchError> {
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
    let processes = lab.supervisor.status().into_iter().filter(|it| it.name.ends_with(REGIONS[0]));
    let pids: Vec<i32> = processes.filter_map(|it| it.pid).collect();
    let sample =
        || [cpu_us(&pids), pids.iter().filter_map(|it| written_bytes(*it)).sum(), sent_bytes(&lab)];
    sleep(WARM_UP).await;
    let first = sample();
    sleep(Duration::from_secs(secs)).await;
    let (last, memory) = (sample(), pids.iter().map(|it| resident_mib(*it)).sum::<Option<f64>>());
    lab.stop().await;
    let memory = memory.ok_or_else(|| BenchError::failed(REGIONS[0], "a process has stopped"))?;
    let [cores, written, sent] =
        [0, 1, 2].map(|at| (last[at] - first[at]) as f64 / 1e6 / secs as f64);
    let (written, sent) = (written * 3600.0, sent * 3600.0);
    println!("| the leader's region, {pairs} pairs at each of four venues | |\n|---|---|");
    println!("| CPU | {:.1} % of a core |\n| memory | {memory:.0} MiB |", cores * 100.0);
    println!(
        "| written to disk | {written:.0} MB an hour |\n| sent to other regions | {sent:.0} MB an hour |"
    );
    let aims = match pairs > FEW_PAIRS {
        true => {
            vec![PerfThreshold::at_most("MB sent an hour ≤ 100", 100.0, sent).failing_beyond(200.0)]
        }
        false => vec![
            PerfThreshold::at_most("MB written an hour ≤ 100", 100.0, written)
                .failing_beyond(200.0),
            PerfThreshold::at_most("MB sent an hour ≤ 30", 30.0, sent),
        ],
    };
    Ok(check_thresholds(before, &aims))
}

/// Returns the bytes of TLS that the first region has sent to the others.
fn sent_bytes(lab: &Lab) -> u64 {
    lab.links.status().iter().filter(|it| it.from == REGIONS[0]).map(|it| it.bytes).sum()
}
