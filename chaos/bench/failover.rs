//! Benchmarks recovery times: from killing the leader to the next commit (compared with etcd), from losing a region to
//! the next grant, and from that grant to fresh candles.
//!
//! After a leader is killed, the clock stops at the first acknowledged write. Each surviving node has its own client,
//! which retries after a short timeout because both systems hold requests while they have no leader.

mod fresh_candles;

use crate::cluster::{self, BenchCluster, BenchLabArgs};
use crate::etcd::Etcd;
use crate::report::{PerfThreshold, check_thresholds};
use crate::{BenchError, ResultExt, host};
use clap::Args;
use cryptorun_lab::protocol::KillSignal;
use cryptorun_lab::supervisor::Supervisor;
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::future::select_all;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// Timeout of one write attempt by a [`Probe`].
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(120);
/// Time after which a cluster without a new leader is considered broken.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of times to kill the leader of each system
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of region losses; each takes half a minute
    #[arg(long, default_value_t = 3)]
    regions: usize,
    /// Number of failovers with production timers, timed from the grant to fresh candles; each takes two minutes
    #[arg(long, default_value_t = 3)]
    fresh: usize,
    #[command(flatten)]
    lab_args: BenchLabArgs,
}

/// A future that retries a write on one surviving node until it is acknowledged.
pub type Probe = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs the benchmarks and prints the results. Returns false if a target is missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    let before = host::load_average();
    let mut thresholds = Vec::new();
    if options.rounds > 0 {
        thresholds.push(measure_leader_loss(&options).await?);
    }
    if options.regions > 0 {
        thresholds.push(measure_region_loss(&options).await?);
    }
    if options.fresh > 0 {
        thresholds.push(measure_fresh_candles(&options).await?);
    }
    Ok(check_thresholds(before, &thresholds))
}

async fn measure_leader_loss(options: &Options) -> Result<PerfThreshold, BenchError> {
    let ours = BenchCluster::start(options.lab_args.lab_options("failover"), [0; 3], 1).await?;
    let measured = kill_leaders(options, &ours).await;
    ours.lab.stop().await;
    let (own, peer) = measured?;
    let own = print_median("leader killed to next commit, profile local", &own);
    if !peer.is_empty() {
        print_median("the same of etcd, defaults", &peer);
    }
    // The wait before an election is random. A second election would exceed the limit.
    Ok(PerfThreshold::at_most("leader killed ≤ 500 ms", 500.0, own).failing_beyond(600.0))
}

type RecoveryTimes = Vec<Duration>;

async fn kill_leaders(
    options: &Options,
    ours: &BenchCluster,
) -> Result<(RecoveryTimes, RecoveryTimes), BenchError> {
    let mut peer = Etcd::start_in_lab(&ours.lab).await?;
    let supervisor = &ours.lab.supervisor;
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for round in 0..options.rounds {
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                let (process, probes) = ours.leader_and_probes().await?;
                own.push(time_recovery(supervisor, &process, probes).await?);
                ours.wait_for_recovery().await?;
            } else if let Some(peer) = &mut peer {
                let (process, probes) = peer.leader_and_probes();
                others.push(time_recovery(supervisor, &process, probes).await?);
                peer.wait_for_recovery().await?;
            }
        }
    }
    Ok((own, others))
}

/// Kills `process`, returns the time until the first probe succeeds, and restarts the process.
async fn time_recovery(
    supervisor: &Supervisor,
    process: &str,
    probes: Vec<Probe>,
) -> Result<Duration, BenchError> {
    let lost = SystemClock.boot();
    supervisor.kill(process, KillSignal::Kill, true).context(process)?;
    let first = tokio::time::timeout(RECOVERY_TIMEOUT, select_all(probes)).await;
    let took = SystemClock.boot() - lost;
    supervisor.start_again(process).context(process)?;
    first.map(|_| took).map_err(|_| BenchError::bad_response(process, "no new leader took over"))
}

/// Measures failover after the loss of the leader's whole region, in mode `auto` with the minimum detection time.
async fn measure_region_loss(options: &Options) -> Result<PerfThreshold, BenchError> {
    let mut took = Vec::new();
    for _ in 0..options.regions {
        took.push(cluster::time_region_failover(options.lab_args.lab_options("region")).await?);
    }
    let took =
        print_median("region lost to new authority, profile near, auto, detection 5 s", &took);
    // The wait before an election is random. A second election would exceed the limit.
    Ok(PerfThreshold::at_most("region lost ≤ 6 300 ms", 6_300.0, took).failing_beyond(7_500.0))
}

/// Measures the time from a failover's lease grant until fresh candles are served.
async fn measure_fresh_candles(options: &Options) -> Result<PerfThreshold, BenchError> {
    let mut own = Vec::new();
    for _ in 0..options.fresh {
        own.push(fresh_candles::measure(options.lab_args.lab_options("fresh")).await?);
    }
    let own =
        print_median("grant to fresh candles in both remaining regions, shipped timers", &own);
    Ok(PerfThreshold::at_most("fresh candles ≤ 3 000 ms", 3_000.0, own))
}

/// Prints the median and range of `took`, which must not be empty, and returns the median in ms.
fn print_median(label: &str, took: &[Duration]) -> f64 {
    let mut ms: Vec<f64> = took.iter().map(|took| took.as_secs_f64() * 1e3).collect();
    ms.sort_by(f64::total_cmp);
    let (least, most) = (ms[0], ms[ms.len() - 1]);
    let median = crate::report::median(ms);
    println!("{label}: median {median:.0} ms of {}, {least:.0} to {most:.0}", took.len());
    median
}
