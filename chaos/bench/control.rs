//! Benchmarks the control plane against etcd. Both clusters run at the same time; each round loads one and then the
//! other, and the order alternates between rounds.

use crate::cluster::{BenchCluster, BenchLabArgs};
use crate::etcd::{self, Etcd};
use crate::load::{self, Client, LoadResult};
use crate::report::{PerfThreshold, Ratios, Report, Rounds, Row};
use crate::{BenchError, ResultExt, host};
use clap::{Args, ValueEnum};
use std::time::Duration;

const DEFAULT_CLIENT_COUNTS: [usize; 3] = [1, 16, 64];
/// Round-trip times between the regions, in ms. The first value is the time between the leader and its nearest peer.
const WAN_RTT_MS: [u64; 3] = [70, 130, 140];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// A group of benchmarks that `--rows` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RowGroup {
    /// Committed writes on loopback.
    Write,
    /// Linearizable reads on loopback, confirmed by a quorum.
    Read,
    /// Linearizable reads on loopback, served under the leader's lease.
    LeaseRead,
    /// Writes and quorum reads over HTTP/2, compared with etcd's gRPC.
    Streams,
    /// Committed writes over simulated WAN links.
    Wan,
}

impl RowGroup {
    const ALL: [Self; 5] = [Self::Write, Self::Read, Self::LeaseRead, Self::Streams, Self::Wan];
}

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of measurements of each system under each load
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 4)]
    secs: u64,
    /// Numbers of concurrent clients to measure
    #[arg(long, value_delimiter = ',', default_values_t = DEFAULT_CLIENT_COUNTS)]
    clients: Vec<usize>,
    /// Benchmarks to run
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = RowGroup::ALL)]
    rows: Vec<RowGroup>,
    #[command(flatten)]
    lab_args: BenchLabArgs,
    #[arg(long, short, value_enum, default_value = "table")]
    output: Output,
}

/// Runs the selected benchmarks and prints the report. Returns false if a threshold was missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    std::fs::create_dir_all(&options.lab_args.data).context(options.lab_args.data.display())?;
    let sync = host::median_sync_time(&options.lab_args.data).context("the disk")?;
    let mut report = Report {
        peer: etcd::installed_version().map(|version| format!("etcd {version}")),
        rounds: options.rounds,
        seconds: options.secs,
        cores: cryptorun_platform::spawn::cores(),
        load: [host::load_average(); 2],
        sync_us: sync.as_secs_f64() * 1e6,
        rows: Vec::new(),
    };
    if report.peer.is_none() {
        eprintln!(
            "etcd is not installed (package etcd-server): its rows and the ratios are left out"
        );
    }
    if options.rows.iter().any(|rows| *rows != RowGroup::Wan) {
        report.rows.extend(run_on_loopback(&options).await?);
    }
    if options.rows.contains(&RowGroup::Wan) {
        report.rows.extend(run_on_wan(&options).await?);
    }
    report.load[1] = host::load_average();
    match options.output {
        Output::Table => print!("{}", report.table()),
        Output::Json => {
            println!("{}", serde_json::to_string_pretty(&report).context("the report")?)
        }
    }
    Ok(report.meets_thresholds())
}

struct Workload {
    group: RowGroup,
    label: &'static str,
    /// Builds the given number of load clients for cryptorun.
    cryptorun_clients: fn(&BenchCluster, usize) -> Vec<Client>,
    etcd_clients: fn(&Etcd, usize) -> Vec<Client>,
    threshold: fn(usize, &Ratios) -> Option<PerfThreshold>,
}

async fn run_on_loopback(options: &Options) -> Result<Vec<Row>, BenchError> {
    let ours = start_cluster(options, "loopback", [0; 3]).await?;
    let measured = compare_with_etcd(options, &ours).await;
    ours.lab.stop().await;
    measured
}

async fn compare_with_etcd(options: &Options, ours: &BenchCluster) -> Result<Vec<Row>, BenchError> {
    let peer = Etcd::start_in_lab(&ours.lab).await?;
    let kinds = [
        Workload {
            group: RowGroup::Write,
            label: "committed write",
            cryptorun_clients: BenchCluster::writers,
            etcd_clients: Etcd::writers,
            threshold: |clients, ratios| match clients {
                1 => Some(PerfThreshold::at_most("p50 ≤ 0.8 ×", 0.8, ratios.p50)),
                // Without shared syncs, 64 clients would commit about as much as one, which is less than etcd's rate.
                64 => Some(
                    PerfThreshold::at_least("op/s ≥ 3 ×", 3.0, ratios.per_second)
                        .failing_beyond(2.0),
                ),
                _ => None,
            },
        },
        Workload {
            group: RowGroup::Read,
            label: "linearizable read, by quorum",
            cryptorun_clients: |ours, count| ours.readers(count, "linearizable"),
            etcd_clients: Etcd::readers,
            threshold: |_, _| None,
        },
        Workload {
            group: RowGroup::LeaseRead,
            label: "linearizable read, by lease",
            cryptorun_clients: |ours, count| ours.readers(count, "lease"),
            etcd_clients: Etcd::readers,
            threshold: |_, _| None,
        },
        Workload {
            group: RowGroup::Streams,
            label: "committed write, HTTP/2 beside gRPC",
            cryptorun_clients: BenchCluster::http2_writers,
            etcd_clients: Etcd::grpc_writers,
            threshold: |clients, ratios| {
                (clients == 64)
                    .then(|| PerfThreshold::at_least("op/s ≥ 2 ×", 2.0, ratios.per_second))
            },
        },
        Workload {
            group: RowGroup::Streams,
            label: "read by quorum, HTTP/2 beside gRPC",
            cryptorun_clients: BenchCluster::http2_readers,
            etcd_clients: Etcd::grpc_readers,
            threshold: |_, _| None,
        },
    ];
    let duration = Duration::from_secs(options.secs);
    let mut rows = Vec::new();
    for kind in kinds.iter().filter(|kind| options.rows.contains(&kind.group)) {
        for clients in &options.clients {
            let (mut our_rounds, mut peer_rounds) = (Rounds::default(), Rounds::default());
            for round in 0..options.rounds {
                for turn in 0..2 {
                    if (round + turn) % 2 == 0 {
                        let load = (kind.cryptorun_clients)(ours, *clients);
                        our_rounds.0.push(load::run(load, duration, ours.pids.clone()).await?);
                    } else if let Some(peer) = &peer {
                        let load = (kind.etcd_clients)(peer, *clients);
                        peer_rounds.0.push(load::run(load, duration, peer.pids.clone()).await?);
                    }
                }
            }
            let ratios = peer.as_ref().map(|_| our_rounds.ratios_to(&peer_rounds));
            rows.push(print_progress(Row {
                what: kind.label,
                clients: *clients,
                ours: our_rounds.medians(),
                peer: peer.as_ref().map(|_| peer_rounds.medians()),
                ratios,
                floor: ratios.and_then(|ratios| (kind.threshold)(*clients, &ratios)),
            }));
        }
    }
    Ok(rows)
}

/// Measures commits over WAN links. The clients are in the leader's region, so a commit waits for the nearest peer.
async fn run_on_wan(options: &Options) -> Result<Vec<Row>, BenchError> {
    let ours = start_cluster(options, "wide", WAN_RTT_MS).await?;
    let measured = measure_wan_writes(options, &ours).await;
    ours.lab.stop().await;
    measured
}

async fn measure_wan_writes(
    options: &Options,
    ours: &BenchCluster,
) -> Result<Vec<Row>, BenchError> {
    let duration = Duration::from_secs(options.secs);
    let mut rows = Vec::new();
    for clients in &options.clients {
        let mut rounds = Vec::<LoadResult>::new();
        for _ in 0..options.rounds {
            rounds.push(load::run(ours.writers(*clients), duration, ours.pids.clone()).await?);
        }
        let figures = Rounds(rounds).medians();
        let slowdown = figures.p50_us / (WAN_RTT_MS[0] as f64 * 1e3);
        rows.push(print_progress(Row {
            what: "committed write, RTT 70/130/140 ms",
            clients: *clients,
            ours: figures,
            peer: None,
            ratios: None,
            floor: Some(PerfThreshold::at_most("p50 ≤ 1.3 × nearest", 1.3, slowdown)),
        }));
    }
    Ok(rows)
}

async fn start_cluster(
    options: &Options,
    name: &str,
    rtt_ms: [u64; 3],
) -> Result<BenchCluster, BenchError> {
    let clients = options.clients.iter().copied().max().unwrap_or(1);
    BenchCluster::start(options.lab_args.lab_options(name), rtt_ms, clients).await
}

/// Prints a result to stderr, because the whole run takes minutes, and returns it.
fn print_progress(row: Row) -> Row {
    let ratio = row.ratios.map_or(String::new(), |r| {
        format!("; beside the peer p50 {:.2} ×, op/s {:.2} ×", r.p50, r.per_second)
    });
    let (p50_ms, per_second) = (row.ours.p50_us / 1e3, row.ours.per_second);
    eprintln!(
        "{}, {} clients: p50 {p50_ms:.2} ms, {per_second:.0} op/s{ratio}",
        row.what, row.clients
    );
    row.floor.iter().for_each(|floor| eprintln!("{floor}"));
    row
}
