//! Benchmarks the control plane against etcd. Both clusters run at the same time; each round loads one and then the
//! other, and the order alternates between rounds.

use crate::BenchError;
use crate::etcd::{self, Etcd};
use crate::load::{self, Client, Measured};
use crate::machine;
use crate::ours::{Ours, Place, Settings, write_bytes};
use crate::report::{Floor, Report, Rounds, Row};
use clap::{Args, ValueEnum};
use cryptorun_lab::demo::RegionLinks;
use std::time::Duration;

const CLIENTS: [usize; 3] = [1, 16, 64];
/// Round-trip times between the regions, in ms. The first is to the leader's nearest peer.
const WIDE: [u64; 3] = [70, 130, 140];
/// Number of clients that share one HTTP/2 connection.
const STREAMS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// A group of benchmarks that `--rows` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Rows {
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

impl Rows {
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
    #[arg(long, value_delimiter = ',', default_values_t = CLIENTS)]
    clients: Vec<usize>,
    /// Benchmarks to run
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Rows::ALL)]
    rows: Vec<Rows>,
    #[command(flatten)]
    place: Place,
    #[arg(long, short, value_enum, default_value = "table")]
    output: Output,
}

/// Runs the selected benchmarks and prints the report. Returns false if a threshold was missed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    std::fs::create_dir_all(&options.place.data)
        .map_err(|e| BenchError::cannot(&options.place.data.display().to_string(), e))?;
    let sync =
        machine::sync_cost(&options.place.data).map_err(|e| BenchError::cannot("the disk", e))?;
    let mut report = Report {
        peer: etcd::installed().map(|version| format!("etcd {version}")),
        rounds: options.rounds,
        seconds: options.secs,
        cores: machine::cores(),
        load: [machine::load(); 2],
        sync_us: sync.as_secs_f64() * 1e6,
        rows: Vec::new(),
    };
    if report.peer.is_none() {
        eprintln!(
            "etcd is not installed (package etcd-server): its rows and the ratios are left out"
        );
    }
    if options.rows.iter().any(|rows| *rows != Rows::Wan) {
        report.rows.extend(loopback(&options).await?);
    }
    if options.rows.contains(&Rows::Wan) {
        report.rows.extend(wide(&options).await?);
    }
    report.load[1] = machine::load();
    match options.output {
        Output::Table => print!("{}", report.table()),
        Output::Json => match serde_json::to_string_pretty(&report) {
            Ok(text) => println!("{text}"),
            Err(error) => return Err(BenchError::cannot("the report", error)),
        },
    }
    Ok(report.holds())
}

/// Builds the given number of clients for one workload on one system.
type Load<'a> = Box<dyn Fn(usize) -> Vec<Client> + 'a>;

struct Kind<'a> {
    rows: Rows,
    what: &'static str,
    ours: Load<'a>,
    peer: Load<'a>,
    floor: fn(usize, &crate::report::Ratios) -> Option<Floor>,
}

async fn loopback(options: &Options) -> Result<Vec<Row>, BenchError> {
    let ours = start(options, "loopback", [0; 3]).await?;
    let measured = beside(options, &ours).await;
    ours.lab.stop().await;
    measured
}

async fn beside(options: &Options, ours: &Ours) -> Result<Vec<Row>, BenchError> {
    let peer = Etcd::beside(&ours.lab, options.place.base_port).await?;
    let peers = |load: fn(&Etcd, usize) -> Vec<Client>| -> Load<'_> {
        let peer = peer.as_ref();
        Box::new(move |count| peer.map(|peer| load(peer, count)).unwrap_or_default())
    };
    let kinds = [
        Kind {
            rows: Rows::Write,
            what: "committed write",
            ours: Box::new(|count| ours.writers(count)),
            peer: peers(|peer, count| peer.writers(count, write_bytes())),
            floor: |clients, ratios| match clients {
                1 => Some(Floor::at_most("p50 ≤ 0.8 ×", 0.8, ratios.p50)),
                64 => Some(Floor::at_least("op/s ≥ 3 ×", 3.0, ratios.per_second)),
                _ => None,
            },
        },
        Kind {
            rows: Rows::Read,
            what: "linearizable read, by quorum",
            ours: Box::new(|count| ours.readers(count, "linearizable")),
            peer: peers(|peer, count| peer.readers(count)),
            floor: |_, _| None,
        },
        Kind {
            rows: Rows::LeaseRead,
            what: "linearizable read, by lease",
            ours: Box::new(|count| ours.readers(count, "lease")),
            peer: peers(|peer, count| peer.readers(count)),
            floor: |_, _| None,
        },
        Kind {
            rows: Rows::Streams,
            what: "committed write, HTTP/2 beside gRPC",
            ours: Box::new(|count| ours.stream_writers(count, STREAMS)),
            peer: peers(|peer, count| peer.grpc_writers(count, write_bytes(), STREAMS)),
            floor: |_, _| None,
        },
        Kind {
            rows: Rows::Streams,
            what: "read by quorum, HTTP/2 beside gRPC",
            ours: Box::new(|count| ours.stream_readers(count, STREAMS, "linearizable")),
            peer: peers(|peer, count| peer.grpc_readers(count, STREAMS)),
            floor: |_, _| None,
        },
    ];
    let lasting = Duration::from_secs(options.secs);
    let mut rows = Vec::new();
    for kind in kinds.iter().filter(|kind| options.rows.contains(&kind.rows)) {
        for clients in &options.clients {
            let (mut of_ours, mut of_peer) = (Rounds::default(), Rounds::default());
            for round in 0..options.rounds {
                for turn in 0..2 {
                    if (round + turn) % 2 == 0 {
                        of_ours.0.push(
                            load::run((kind.ours)(*clients), lasting, ours.pids.clone()).await?,
                        );
                    } else if let Some(peer) = &peer {
                        of_peer.0.push(
                            load::run((kind.peer)(*clients), lasting, peer.pids.clone()).await?,
                        );
                    }
                }
            }
            let ratios = peer.as_ref().map(|_| of_ours.over(&of_peer));
            rows.push(Row {
                what: kind.what,
                clients: *clients,
                ours: of_ours.figures(),
                peer: peer.as_ref().map(|_| of_peer.figures()),
                ratios,
                floor: ratios.and_then(|ratios| (kind.floor)(*clients, &ratios)),
            });
            print_row(rows.last());
        }
    }
    Ok(rows)
}

/// Measures commits over WAN links. The clients are in the leader's region, so a commit waits for the nearest peer.
async fn wide(options: &Options) -> Result<Vec<Row>, BenchError> {
    let ours = start(options, "wide", WIDE).await?;
    let measured = across(options, &ours).await;
    ours.lab.stop().await;
    measured
}

async fn across(options: &Options, ours: &Ours) -> Result<Vec<Row>, BenchError> {
    let lasting = Duration::from_secs(options.secs);
    let mut rows = Vec::new();
    for clients in &options.clients {
        let mut rounds = Vec::<Measured>::new();
        for _ in 0..options.rounds {
            rounds.push(load::run(ours.writers(*clients), lasting, ours.pids.clone()).await?);
        }
        let figures = Rounds(rounds).figures();
        let nearest_us = WIDE[0] as f64 * 1e3;
        rows.push(Row {
            what: "committed write, RTT 70/130/140 ms",
            clients: *clients,
            ours: figures,
            peer: None,
            ratios: None,
            floor: Some(Floor::at_most("p50 ≤ 1.3 × nearest", 1.3, figures.p50_us / nearest_us)),
        });
        print_row(rows.last());
    }
    Ok(rows)
}

async fn start(options: &Options, name: &str, rtt_ms: [u64; 3]) -> Result<Ours, BenchError> {
    Ours::start(Settings {
        lab: options.place.lab(name),
        links: RegionLinks(rtt_ms.map(Duration::from_millis)),
        clients: options.clients.iter().copied().max().unwrap_or(1),
    })
    .await
}

/// Prints a result to stderr as progress, because the whole run takes minutes.
fn print_row(row: Option<&Row>) {
    if let Some(row) = row {
        let ratio = row.ratios.map_or(String::new(), |r| {
            format!("; beside the peer p50 {:.2} ×, op/s {:.2} ×", r.p50, r.per_second)
        });
        eprintln!(
            "{}, {} clients: p50 {:.2} ms, {:.0} op/s{ratio}",
            row.what,
            row.clients,
            row.ours.p50_us / 1e3,
            row.ours.per_second
        );
    }
}
