//! Scenarios that run the built program in three regions and inject faults.
//!
//! Each scenario starts its own labs (`world.rs`) and prints one line per check (`verdict.rs`). Checks use journals,
//! the audit log and API responses. The exit code is 1 if a check failed, 8 if a lab did not start, and 77 if
//! checks were skipped. No process outlives its scenario.
//!
//! `chaos.rs` injects random faults, `day_two.rs` types the runbooks, and each other scenario has its own file.

mod candle_check;
mod day_two;
mod diagnosis;
mod drain;
mod feeds;
mod history;
mod indicators;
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
mod soak;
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
use cryptorun_platform::shutdown::Shutdown;
use std::path::PathBuf;
use std::process::ExitCode;
use verdict::Verdicts;
use world::Trouble;

/// Three regions of the built program, hurt on purpose
#[derive(Clone, Debug, Parser)]
pub struct Arguments {
    /// Which
    #[arg(value_enum)]
    scenario: Scenario,
    /// The program to hurt
    #[arg(long, default_value = "target/release/cryptorun", value_name = "FILE")]
    program: PathBuf,
    /// Folder for data and logs of each lab; by default one in the system's temporary folder
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// First port of each lab's block of 64
    #[arg(long, default_value_t = 21_000, value_name = "PORT")]
    base_port: u16,
    /// A released program to upgrade from; without it that case is skipped
    #[arg(long, value_name = "FILE")]
    older: Option<PathBuf>,
    /// `program` is an earlier release.
    #[arg(skip)]
    is_released: bool,
    /// Run a soak without Prometheus, and so without checking alerts
    #[arg(long)]
    no_prometheus: bool,
    /// Folder of recorded frames, for `recorded`
    #[arg(
        long,
        env = "CRYPTORUN_SAMPLES",
        default_value = "../shared/samples",
        value_name = "DIR"
    )]
    samples: PathBuf,
    /// Only cases whose name contains this, or one of several texts separated by `|`
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Shorter cuts and stops; fewer rounds
    #[arg(long)]
    quick: bool,
    /// Profile near, round trips 70/130/140 ms, detection after 60 s, approvals after 2, 3 and 6 min
    #[arg(long)]
    real_times: bool,
    /// Keep the folders of labs whose checks all passed, too
    #[arg(long)]
    keep: bool,
    /// How long `soak` (30m) or `chaos` (3m) goes on, or a region in `feeds` hears neither its venue nor the others
    #[arg(long = "for", value_name = "SPAN", value_parser = span)]
    span: Option<Millis>,
    /// What `chaos` draws its order and targets from
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    seed: u64,
}

/// `90s`, `20m`.
fn span(text: &str) -> Result<Millis, String> {
    cryptorun_platform::settings::parse_duration(text).map(Millis::from)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Nodes killed while they write; every acknowledged write is looked up afterwards
    KilledNodes,
    /// Floods, endless requests, silent connections; leases and good clients do not notice
    Overload,
    /// A whole region gone, its approvals given early and late
    RegionLost,
    /// The primary stopped longer than its lease and woken in the middle of a burst
    StoppedPrimary,
    /// Switchovers there and back under load, every trade counted by the venue's own history
    BackAndForth,
    /// A region drained, restarted and taken back by its runbook
    Drain,
    /// Lost frames, a silent venue and a cut link; every region's trades against the venue's own list
    Feeds,
    /// A second worker joins each region and takes a share of the symbols over
    Shares,
    /// Venues that lie, are silent or gone; what readers of prices get meanwhile
    Prices,
    /// History files lost and damaged, their writer moved and killed
    History,
    /// History that may not leave a region, looked for everywhere else
    Residency,
    /// Clients follow the writer through a real HAProxy and a real DNS server
    Traffic,
    /// The holder's region cut off where it may go on for its own readers
    Apart,
    /// One fault after the other, and what each is called
    Diagnosis,
    /// Each SLO row, validation check and error label fires under its fault and clears afterwards
    Indicators,
    /// Those who may not come in
    Strangers,
    /// Upgrade, certificates, replacement, restore and lost quorum, each by its runbook
    DayTwo,
    /// One fault after the other for a given time, regions in network namespaces
    Chaos,
    /// Restarts, crashes and a duplicate certificate
    Operators,
    /// Recorded frames of real venues, replayed through real workers
    Recorded,
    /// Shipped timers, mode auto, 100 pairs at four venues and Prometheus: nothing may raise an alarm
    Soak,
    /// The soak with each venue fault in turn: only the matching alert fires
    SoakFaults,
    /// The soak with the primary region killed: it fails over by itself and loses no trade
    SoakFailover,
    /// One after the other, without `chaos`, `indicators`, `recorded` and the soaks
    All,
}

impl Scenario {
    const EACH: [Self; 17] = [
        Self::Operators,
        Self::Strangers,
        Self::BackAndForth,
        Self::Drain,
        Self::Feeds,
        Self::Shares,
        Self::Prices,
        Self::History,
        Self::Residency,
        Self::Traffic,
        Self::KilledNodes,
        Self::Overload,
        Self::Apart,
        Self::Diagnosis,
        Self::StoppedPrimary,
        Self::RegionLost,
        Self::DayTwo,
    ];

    async fn run(self, arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
        match self {
            Self::KilledNodes => killed_nodes::run(arguments, verdicts).await,
            Self::Overload => overload::run(arguments, verdicts).await,
            Self::RegionLost => region_lost::run(arguments, verdicts).await,
            Self::StoppedPrimary => stopped_primary::run(arguments, verdicts).await,
            Self::Apart => isolated_writes::run(arguments, verdicts).await,
            Self::Diagnosis => diagnosis::run(arguments, verdicts).await,
            Self::Indicators => indicators::run(arguments, verdicts).await,
            Self::Strangers => unauthenticated::run(arguments, verdicts).await,
            Self::BackAndForth => switchovers::run(arguments, verdicts).await,
            Self::Drain => drain::run(arguments, verdicts).await,
            Self::Feeds => feeds::run(arguments, verdicts).await,
            Self::Shares => shares::run(arguments, verdicts).await,
            Self::Prices => prices::run(arguments, verdicts).await,
            Self::History => history::run(arguments, verdicts).await,
            Self::Residency => residency::run(arguments, verdicts).await,
            Self::Traffic => traffic::run(arguments, verdicts).await,
            Self::DayTwo => day_two::run(arguments, verdicts).await,
            Self::Chaos => random_faults::run(arguments, verdicts).await,
            Self::Operators => operators::run(arguments, verdicts).await,
            Self::Recorded => recorded::run(arguments, verdicts).await,
            Self::Soak => soak::quiet(arguments, verdicts).await,
            Self::SoakFaults => soak::faults::run(arguments, verdicts).await,
            Self::SoakFailover => soak::failover::run(arguments, verdicts).await,
            Self::All => {
                for one in Self::EACH {
                    Box::pin(one.run(arguments, verdicts)).await?;
                }
                Ok(())
            }
        }
    }
}

impl Arguments {
    /// Whether a case was asked for.
    pub fn wants(&self, case: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split('|').any(|text| case.contains(text)))
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: no runtime: {error}");
            return ExitCode::from(8);
        }
    };
    runtime.block_on(async {
        let shutdown = match Shutdown::on_signals() {
            Ok(shutdown) => shutdown,
            Err(error) => {
                eprintln!("error: cannot listen for signals: {error}");
                return ExitCode::from(8);
            }
        };
        let mut verdicts = Verdicts::default();
        let ended = tokio::select! {
            ended = arguments.scenario.run(&arguments, &mut verdicts) => ended,
            // Labs are dropped with the run, and with them every process.
            () = shutdown.draining() => Err(Trouble::new("stopped by a signal")),
        };
        let (passed, failed) = verdicts.count();
        println!("\n{passed} of {} checks passed", passed + failed);
        match ended {
            Err(trouble) => {
                eprintln!("error: {trouble}");
                ExitCode::from(8)
            }
            Ok(()) if failed == 0 && verdict::has_skipped() => ExitCode::from(77),
            Ok(()) if failed > 0 || passed == 0 => ExitCode::FAILURE,
            Ok(()) => ExitCode::SUCCESS,
        }
    })
}
