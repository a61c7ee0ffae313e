//! Scenarios that run the built program in three regions and inject faults.
//!
//! Each scenario starts its own labs (`world/launch.rs`) and prints one line per check (`verdict.rs`). Checks use journals,
//! the audit log and API responses. The exit code is 1 if a check failed, 8 if a lab did not start, and 77 if checks
//! were skipped. No process outlives its scenario.

mod candle_check;
mod day_two;
mod drain;
mod drills;
mod faults;
mod feeds;
mod history;
mod invalid_clients;
mod isolated_writes;
mod judge;
mod killed_nodes;
mod operators;
mod overload;
mod prices;
mod random_faults;
mod reader;
mod recorded;
mod region_lost;
mod residency;
mod runbook;
mod shares;
mod signatures;
mod soak;
mod start;
mod stopped_primary;
mod stored;
mod switchovers;
mod traffic;
mod unauthenticated;
mod venue;
mod verdict;
mod world;
mod writes;

use clap::{Parser, ValueEnum};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::cli::listen_for_signals;
use cryptorun_lab::probe::{Result, fail};
use cryptorun_platform::settings::{InvalidValue, parse_duration};
use std::path::PathBuf;
use std::process::ExitCode;
use verdict::{Tally, tally};

/// Run the built program in three regions and inject faults
#[derive(Clone, Debug, Parser)]
pub struct Arguments {
    /// Scenario to run
    #[arg(value_enum)]
    scenario: Scenario,
    /// Binary under test
    #[arg(long, default_value = "target/release/cryptorun", value_name = "FILE")]
    program: PathBuf,
    /// Folder for each lab's data and logs; defaults to a temporary folder
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// First of the 64 ports that each lab uses; defaults to a free block
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Released binary to upgrade from; without it the upgrade case is skipped
    #[arg(long, value_name = "FILE")]
    older: Option<PathBuf>,
    /// Give each lab a scheduled job, and keep eu-west-1's tables in the bucket `history` of this S3 server on loopback
    #[arg(long, value_name = "URL")]
    bucket: Option<String>,
    /// Run a soak without Prometheus, and so without checking alerts
    #[arg(long)]
    no_prometheus: bool,
    /// Folder of recorded venue frames, for the `recorded` scenario
    #[arg(
        long,
        env = "CRYPTORUN_SAMPLES",
        default_value = "../shared/samples",
        value_name = "DIR"
    )]
    samples: PathBuf,
    /// Run only cases whose name contains this text; separate alternatives with `|`
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Print the names of the faults that `faults` or `chaos` injects, and exit
    #[arg(long)]
    list: bool,
    /// Run only the fault table's group with this index; `faults` sets it for each of its child processes
    #[arg(long, hide = true)]
    group: Option<usize>,
    /// Use shorter faults and fewer rounds
    #[arg(long)]
    quick: bool,
    /// Use realistic times: the timing profile `near`, round trips of 70/130/140 ms, failure detection after 60 s, and
    /// approvals after 2, 3 and 6 min
    #[arg(long)]
    real_times: bool,
    /// Keep a lab's folder even if all its checks passed
    #[arg(long)]
    keep: bool,
    /// Duration of `soak` (default 30m), of `chaos` (default 3m), or of a region's total isolation in `feeds`
    #[arg(long = "for", value_name = "SPAN", value_parser = parse_span)]
    span: Option<Millis>,
    /// Number of pairs that `start` follows (default 200)
    #[arg(long, value_name = "N")]
    pairs: Option<usize>,
    /// Seed for the order and targets of the faults in `chaos`
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    seed: u64,
}

/// Parses a duration such as `90s` or `20m`.
fn parse_span(text: &str) -> Result<Millis, InvalidValue> {
    parse_duration(text).map(Millis::from)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Kill nodes during writes, and verify every acknowledged write afterwards
    KilledNodes,
    /// Overload a node with floods, endless requests and idle connections; leases and other clients are unaffected
    Overload,
    /// Kill a whole region, and approve the failover early or late
    RegionLost,
    /// Freeze the primary for longer than its lease, and resume it during a burst of trades
    StoppedPrimary,
    /// Switch over repeatedly under load, and compare the candles with the venue's history
    BackAndForth,
    /// Run a recurring drill twenty times under load, and then fail its target
    Drills,
    /// Drain, restart and undrain a region by its runbook
    Drain,
    /// Drop frames, stall a feed and cut a link, and compare each region's trades with the venue's list
    Feeds,
    /// Add a second worker to each region, which takes over some of the symbols
    Shares,
    /// Check the prices that readers get while venues send bad data or stall
    Prices,
    /// Delete and corrupt cold-tier files, and move and kill their writer
    History,
    /// Check that data which is restricted to one region never leaves that region
    Residency,
    /// Clients follow the writer through a real HAProxy and a real DNS server
    Traffic,
    /// Isolate the holder's region, which keeps serving its local readers from a fork
    IsolatedWrites,
    /// Inject each fault of the fault table once, and check its diagnosis, indicators, alerts and pages, and the data
    Faults,
    /// Check that unauthenticated and unauthorized clients are rejected
    Unauthenticated,
    /// Check that forged, replayed and single-handed approvals are refused and audited
    Signatures,
    /// Follow the runbooks for upgrades, certificates, node replacement, restores and a lost quorum
    DayTwo,
    /// Inject random faults for a given time, with each region in its own network namespace
    Chaos,
    /// Check worker restarts, crash loops, and a second worker that uses the same certificate
    Operators,
    /// Recorded frames of real venues, replayed through real workers
    Recorded,
    /// Run with production timers, automatic failover, 100 pairs at four venues and Prometheus; no alarm may fire
    Soak,
    /// Run the soak test and kill the primary region; the cluster must fail over by itself and lose no trade
    SoakFailover,
    /// Run the soak test under the rule `*/USD`, and list and delist pairs; each is followed in time, and no alarm may fire
    Universe,
    /// Run `cryptorun start --simulated` in a fresh home folder, time the first scan, and restart it
    Start,
    /// Run all scenarios except `chaos`, `faults`, `recorded`, `start`, `universe` and the soaks
    All,
}

impl Scenario {
    const INCLUDED_IN_ALL: [Self; 18] = [
        Self::Operators,
        Self::Unauthenticated,
        Self::Signatures,
        Self::BackAndForth,
        Self::Drain,
        Self::Drills,
        Self::Feeds,
        Self::Shares,
        Self::Prices,
        Self::History,
        Self::Residency,
        Self::Traffic,
        Self::KilledNodes,
        Self::Overload,
        Self::IsolatedWrites,
        Self::StoppedPrimary,
        Self::RegionLost,
        Self::DayTwo,
    ];

    async fn run(self, arguments: &Arguments) -> Result {
        match self {
            Self::KilledNodes => killed_nodes::run(arguments).await,
            Self::Overload => overload::run(arguments).await,
            Self::RegionLost => region_lost::run(arguments).await,
            Self::StoppedPrimary => stopped_primary::run(arguments).await,
            Self::IsolatedWrites => isolated_writes::run(arguments).await,
            Self::Faults => faults::run(arguments).await,
            Self::Unauthenticated => unauthenticated::run(arguments).await,
            Self::Signatures => signatures::run(arguments).await,
            Self::BackAndForth => switchovers::run(arguments).await,
            Self::Drain => drain::run(arguments).await,
            Self::Drills => drills::run(arguments).await,
            Self::Feeds => feeds::run(arguments).await,
            Self::Shares => shares::run(arguments).await,
            Self::Prices => prices::run(arguments).await,
            Self::History => history::run(arguments).await,
            Self::Residency => residency::run(arguments).await,
            Self::Traffic => traffic::run(arguments).await,
            Self::DayTwo => day_two::run(arguments).await,
            Self::Chaos => random_faults::run(arguments).await,
            Self::Operators => operators::run(arguments).await,
            Self::Recorded => recorded::run(arguments).await,
            Self::Soak => soak::run_without_faults(arguments).await,
            Self::SoakFailover => soak::failover::run(arguments).await,
            Self::Universe => soak::universe::run(arguments).await,
            Self::Start => start::run(arguments).await,
            Self::All => {
                for one in Self::INCLUDED_IN_ALL {
                    Box::pin(one.run(arguments)).await?;
                }
                Ok(())
            }
        }
    }
}

impl Arguments {
    /// Returns whether `--only` selects the case.
    pub fn selects(&self, case: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split('|').any(|text| case.contains(text)))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        match arguments.scenario {
            Scenario::Faults => faults::names().for_each(|name| println!("{name}")),
            Scenario::Chaos => random_faults::KINDS.iter().for_each(|it| println!("{}", it.name)),
            _ => {}
        }
        return ExitCode::SUCCESS;
    }
    let Some(shutdown) = listen_for_signals() else { return ExitCode::from(8) };
    let ended = tokio::select! {
        ended = arguments.scenario.run(&arguments) => ended,
        // Cancelling the scenario drops its test clusters, which kills their processes.
        () = shutdown.draining() => fail("stopped by a signal"),
    };
    let Tally { passed, failed, has_skipped, .. } = *tally();
    println!("\n{passed} of {} checks passed", passed + failed);
    match ended {
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::from(8)
        }
        Ok(()) if failed == 0 && has_skipped => ExitCode::from(77),
        Ok(()) if failed > 0 || passed == 0 => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
    }
}
